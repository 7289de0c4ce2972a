package nfsclient

import (
	"context"
	"sync"
	"testing"
	"time"

	"holdfast/internal/base/platform/platformtest"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/xdr"
)

// fakeServer implements just enough of both versions to test how the client handles lost
// connections. Its single file holds the written data in order of execution.
type fakeServer struct {
	ctx context.Context
	*rpc.Server
	addr string

	mu        sync.Mutex // guards the fields below
	slots     map[uint32]*fakeSlot
	xids      map[uint32]bool
	executed  []string // payloads of WRITE
	resent    int      // requests answered from the slot or XID cache
	misorders int
	committed uint32
	mounts    int // the length of MOUNT's list
	// fault is called for each request, numbered from 0.
	fault    func(n int) fault
	requests int
	held     chan struct{} // closed to release the hold fault
}

type fakeSlot struct {
	seq   uint32
	reply []byte
}

// A fault says how the fake server treats a request.
type fault int

const (
	serve        fault = iota
	cutBefore          // close the connection, execute nothing
	cutAfter           // execute, then close the connection instead of answering
	badSession         // answer SEQUENCE with BADSESSION
	delaySeq           // answer SEQUENCE with DELAY
	delayOp            // answer the operation with DELAY
	hold               // answer only after held is closed
	stateRevoked       // set a flag of SEQUENCE
	rubbish            // reply with invalid bytes
)

func newFakeServer(t *testing.T) *fakeServer {
	t.Helper()
	server := &fakeServer{
		ctx:       platformtest.Local(t),
		slots:     make(map[uint32]*fakeSlot),
		xids:      make(map[uint32]bool),
		held:      make(chan struct{}),
		committed: fileSync,
	}
	server.Server = rpc.NewServer(rpc.ServerConfig{Conn: rpc.ConnConfig{Handler: rpc.HandlerFunc(server.handle)}})
	ln := platformtest.Listen(server.ctx, t, "127.0.0.1:0")
	server.addr = ln.Addr().String()

	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		_ = server.Serve(ctx, ln)
	}()
	t.Cleanup(func() {
		cancel()
		<-ended
	})
	return server
}

// handle chooses the fault for a request, and serves the request accordingly.
func (s *fakeServer) handle(conn *rpc.Conn, rec rpc.Record) {
	var call rpc.Call
	if err := rpc.ParseCall(rec.Bytes(), &call); err != nil {
		conn.Fail(err)
		rec.Done()
		return
	}

	s.mu.Lock()
	n := s.requests
	s.requests++
	injected := serve
	if s.fault != nil {
		injected = s.fault(n)
	}
	s.mu.Unlock()

	// Requests run concurrently, so that a held request does not block others.
	go func() {
		defer rec.Done()
		if injected == hold {
			<-s.held
		}
		if injected == cutBefore {
			conn.Reset()
			return
		}

		reply := s.execute(&call, injected)
		if injected == cutAfter {
			conn.Reset()
			return
		}
		_ = conn.Send(reply)
	}()
}

// execute runs a call and returns its reply.
func (s *fakeServer) execute(call *rpc.Call, injected fault) []byte {
	s.mu.Lock()
	defer s.mu.Unlock()

	e := xdr.NewEncoder(nil)
	rpc.AppendAccepted(e, call.XID, rpc.Success)
	d := xdr.NewDecoder(call.Args)
	switch {
	case injected == rubbish:
		e.Uint32(0)
		e.Uint32(9999)
	case call.Vers == 4:
		d.String(100) // tag
		d.Uint32()    // minor version
		ops := d.Uint32()
		s.compound(d, e, ops, injected)
	default:
		s.version3(call, d, e, injected)
	}
	return e.Bytes()
}

// compound runs the operations of a COMPOUND, or repeats the slot's reply for a retry.
func (s *fakeServer) compound(d *xdr.Decoder, e *xdr.Encoder, ops uint32, injected fault) {
	e.Uint32(0) // status
	e.Uint32(0) // an empty tag
	e.Uint32(ops)
	body := e.Len()

	var slot *fakeSlot
	for range ops {
		op := d.Uint32()
		e.Uint32(op)
		if op == opSequence {
			var done bool
			if slot, done = s.sequence(d, e, injected); done {
				e.PutUint32(body-4, 1) // the number of results
				return
			}
			if slot.reply != nil {
				s.resent++
				e.Truncate(body)
				e.Raw(slot.reply)
				return
			}
			continue
		}

		if injected == delayOp && (op == opWrite || op == opGetAttr) {
			e.Uint32(uint32(nfsstatus.ErrDelay))
			break
		}
		s.op(op, d, e)
	}

	if slot != nil {
		slot.reply = append([]byte(nil), e.Bytes()[body:]...)
	}
}

// sequence executes SEQUENCE. done means that its status is not OK. A slot that has a reply
// indicates a retry.
func (s *fakeServer) sequence(d *xdr.Decoder, e *xdr.Encoder, injected fault) (slot *fakeSlot, done bool) {
	id := d.Fixed(sessionIDBytes)
	seq := d.Uint32()
	slotID := d.Uint32()
	d.Uint32() // highest slot
	d.Bool()   // whether to cache the reply

	slot = s.slots[slotID]
	if slot == nil {
		slot = &fakeSlot{}
		s.slots[slotID] = slot
	}

	status := nfsstatus.OK
	switch {
	case injected == badSession:
		status = nfsstatus.ErrBadSession
	case injected == delaySeq:
		status = nfsstatus.ErrDelay
	case seq == slot.seq+1:
		slot.seq = seq
		slot.reply = nil
	case seq != slot.seq:
		s.misorders++
		status = nfsstatus.ErrSeqMisordered
	}
	e.Uint32(uint32(status))
	if status != nfsstatus.OK {
		return slot, true
	}

	e.Fixed(id)
	e.Uint32(seq)
	e.Uint32(slotID)
	e.Uint32(31) // highest slot
	e.Uint32(31) // target highest slot
	flags := uint32(0)
	if injected == stateRevoked {
		flags = 0x10 // SEQ4_STATUS_EXPIRED_SOME_STATE_REVOKED
	}
	e.Uint32(flags)
	return slot, false
}

// op runs an NFSv4 operation other than SEQUENCE, which always succeeds.
func (s *fakeServer) op(op uint32, d *xdr.Decoder, e *xdr.Encoder) {
	e.Uint32(uint32(nfsstatus.OK))
	switch op {
	case opExchangeID:
		e.Uint64(1)               // client ID
		e.Uint32(1)               // sequence ID
		e.Fixed(make([]byte, 24)) // flags, protection, and an empty owner and scope
	case opCreateSession:
		e.Fixed(make([]byte, sessionIDBytes))
		// The sequence ID and the flags precede the limits of the fore channel, which has 4 slots.
		for _, v := range []uint32{1, 0, 0, 1 << 21, 1 << 21, 4096, 16, 4, 0} {
			e.Uint32(v)
		}
	case opReclaimComplete:
		d.Bool()
	case opPutFH, opLookup:
		d.Opaque(maxHandleBytes)
	case opGetFH:
		e.String("handle")
	case opGetAttr:
		decodeBitmap(d)
		makeBitmap(attrSize).encode(e)
		e.Uint32(8) // length of the attributes
		e.Uint64(uint64(len(s.executed)))
	case opWrite:
		d.Fixed(4 + stateOtherBytes) // state ID
		d.Uint64()                   // offset
		d.Uint32()                   // stability
		s.write(d.Opaque(1<<20), e)
	}
}

// write records a WRITE, and encodes its count, stability and verifier.
func (s *fakeServer) write(data []byte, e *xdr.Encoder) {
	s.executed = append(s.executed, string(data))
	e.Uint32(uint32(len(data)))
	e.Uint32(s.committed)
	e.Fixed([]byte{0, 0, 0, 0, 0, 0, 0, 0})
}

// version3 runs a MOUNT or NFSv3 call. It recognizes a retried WRITE by its XID.
func (s *fakeServer) version3(call *rpc.Call, d *xdr.Decoder, e *xdr.Encoder, injected fault) {
	if call.Prog == rpc.ProgMount && call.Proc == procUmnt {
		s.mounts--
		return
	}
	if call.Prog == rpc.ProgMount {
		s.mounts++
		e.Uint32(0) // status
		e.String("handle")
		e.Uint32(0) // no flavors
		return
	}
	if injected == delayOp {
		e.Uint32(uint32(nfsstatus.ErrDelay))
		return
	}

	e.Uint32(0) // status
	d.Opaque(maxHandle3)
	switch call.Proc {
	case proc3FSInfo:
		e.Bool(false) // no attributes
		for range 10 {
			e.Uint32(1 << 20)
		}
	case proc3GetAttr:
		for range 21 { // the words of fattr3
			e.Uint32(0)
		}
	case proc3Write:
		d.Uint64()    // offset
		d.Uint32()    // count
		d.Uint32()    // stability
		e.Bool(false) // no attributes from before
		e.Bool(false) // no attributes from after

		if s.xids[call.XID] {
			s.resent++
			e.Uint32(uint32(len(d.Opaque(1 << 20))))
			e.Uint32(fileSync)
			e.Fixed(make([]byte, verifierBytes))
			return
		}
		s.xids[call.XID] = true
		s.write(d.Opaque(1<<20), e)
	}
}

// mountFake mounts the fake server and then enables faults.
func mountFake(t *testing.T, server *fakeServer, version string, faultFor func(n int) fault) Client {
	t.Helper()
	client, err := Mount(t.Context(), Config{
		Address:      server.addr,
		Export:       "/data",
		Version:      version,
		ReplyTimeout: time.Minute,
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		server.mu.Lock()
		server.fault = nil
		server.mu.Unlock()
		if err := client.Close(context.Background()); err != nil {
			t.Errorf("Close: %v", err)
		}
	})

	server.mu.Lock()
	server.requests = 0
	server.fault = faultFor
	server.mu.Unlock()
	return client
}

// openFake returns the fake server's file without sending a request.
func openFake(c Client) File {
	switch c := c.(type) {
	case *V4:
		return &V4File{client: c, handle: "handle", locks: make(map[string]stateID)}
	case *V3:
		return &v3File{client: c, handle: "handle"}
	}
	return nil
}

// faultAtFirst injects a fault into the first request, and serves all others.
func faultAtFirst(injected fault) func(n int) fault {
	return func(n int) fault {
		if n == 0 {
			return injected
		}
		return serve
	}
}
