package queue

import (
	"bufio"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"os"
	"sync/atomic"

	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/xdr"
)

const (
	markBytes      = 4 // of the record mark (RFC 5531 section 11)
	lastFragment   = 1 << 31
	maxRecordBytes = LargeBytes + 1024
	readAheadBytes = 64 << 10
	// slotBits is the number of low bits of an XID that hold the slot of its request.
	slotBits = 8
)

var (
	rootUser = rpc.Auth{Flavor: rpc.AuthSys}
	// clients counts the client IDs of this process, to give each its own name.
	clients atomic.Int64
)

// session is an NFSv4.1 session on one connection. It encodes one request and decodes one reply at
// a time, in buffers that it reuses.
type session struct {
	conn   io.Writer
	reader *bufio.Reader

	established bool
	id          [16]byte
	clientID    uint64
	sequences   []uint32 // of the last request in each slot
	requests    uint32

	request xdr.Encoder
	reply   []byte
	results xdr.Decoder // of reply
}

func newSession(conn io.ReadWriter, slots int) *session {
	return &session{
		conn:      conn,
		reader:    bufio.NewReaderSize(conn, readAheadBytes),
		sequences: make([]uint32, slots),
		reply:     make([]byte, maxRecordBytes),
	}
}

// words appends integers to the request.
func (s *session) words(values ...uint32) {
	for _, value := range values {
		s.request.Uint32(value)
	}
}

// begin starts a COMPOUND with the given number of operations.
func (s *session) begin(slot int, operations uint32) {
	const version, minorVersion, procCompound = 4, 1, 1

	s.requests++
	s.request.Truncate(0)
	s.request.Extend(markBytes)
	rpc.AppendCall(&s.request, s.requests<<slotBits|uint32(slot), rpc.ProgNFS, version, procCompound, &rootUser)
	s.words(0 /* tag */, minorVersion, operations)
}

// beginAt starts a COMPOUND in which the given number of operations follow SEQUENCE and PUTFH. A
// nil handle means the server's root.
func (s *session) beginAt(slot int, handle []byte, operations uint32, cacheReply bool) {
	s.begin(slot, 2+operations)

	s.sequences[slot]++
	s.words(opSequence)
	s.request.Fixed(s.id[:])
	s.words(s.sequences[slot], uint32(slot), uint32(len(s.sequences)-1))
	s.request.Bool(cacheReply)

	if handle == nil {
		s.words(opPutRootFH)
		return
	}
	s.words(opPutFH)
	s.request.Opaque(handle)
}

// send sends the request, followed by a payload that needs no padding.
func (s *session) send(payload []byte) error {
	s.request.PutUint32(0, lastFragment|uint32(s.request.Len()-markBytes+len(payload)))
	if payload == nil {
		_, err := s.conn.Write(s.request.Bytes())
		return err
	}

	record := net.Buffers{s.request.Bytes(), payload}
	_, err := record.WriteTo(s.conn)
	return err
}

// receive reads the next reply, and leaves s.results at its first result. It fails unless all
// operations have succeeded.
func (s *session) receive() (slot int, err error) {
	size, err := readMark(s.reader)
	if err != nil {
		return 0, err
	}
	if _, err := io.ReadFull(s.reader, s.reply[:size]); err != nil {
		return 0, err
	}
	xid, results, err := rpc.ParseReply(s.reply[:size])
	if err != nil {
		return 0, err
	}

	s.results.Reset(results)
	status := nfsstatus.Status(s.results.Uint32())
	s.results.Opaque(0) // the empty tag
	count := s.results.Uint32()
	if status != nfsstatus.OK {
		return 0, fmt.Errorf("operation %d of a request failed: %w", count, status)
	}

	slot = int(xid % (1 << slotBits))
	if slot >= len(s.sequences) {
		return 0, fmt.Errorf("a reply has the unknown XID %#x", xid)
	}
	return slot, s.results.Err()
}

// readMark returns the size of the next record, which must have only one fragment.
func readMark(reader *bufio.Reader) (int, error) {
	mark, err := reader.Peek(markBytes)
	if err != nil {
		return 0, err
	}
	size := binary.BigEndian.Uint32(mark) ^ lastFragment
	if size > maxRecordBytes {
		return 0, fmt.Errorf("the record with the mark %x is fragmented or too long", mark)
	}

	_, err = reader.Discard(markBytes)
	return int(size), err
}

// call sends the request and receives its reply. No other request may be in flight.
func (s *session) call() error {
	if err := s.send(nil); err != nil {
		return err
	}
	_, err := s.receive()
	return err
}

// establish creates the client ID and the session. Without a back channel, it gets no delegations.
func (s *session) establish() error {
	s.begin(0, 1)
	s.words(opExchangeID)
	s.request.Uint64(1) // verifier
	s.request.String(fmt.Sprintf("queue %d %d", os.Getpid(), clients.Add(1)))
	s.words(0 /* flags */, 0 /* SP4_NONE */, 0 /* implementation IDs */)
	if err := s.call(); err != nil {
		return err
	}
	s.results.Fixed(resultHeadBytes)
	s.clientID = s.results.Uint64()
	sequence := s.results.Uint32()

	if err := s.createSession(sequence); err != nil {
		return err
	}
	s.established = true

	s.beginAt(0, nil /* the root */, 1, false /* cacheReply */)
	s.words(opReclaimComplete, 0 /* for all file systems */)
	return s.call()
}

func (s *session) createSession(sequence uint32) error {
	// These are the values of Linux.
	const cachedReplyBytes, maxOperations, callbackBytes, callbackProgram = 7584, 16, 4096, 0x40000000
	slots := uint32(len(s.sequences))

	s.begin(0, 1)
	s.words(opCreateSession)
	s.request.Uint64(s.clientID)
	s.words(sequence, 0 /* flags */)
	s.words(0 /* padding */, maxRecordBytes, maxRecordBytes, cachedReplyBytes, maxOperations, slots, 0 /* RDMA */)
	s.words(0 /* padding */, callbackBytes, callbackBytes, 0, 2 /* operations */, 1 /* slots */, 0 /* RDMA */)
	s.words(callbackProgram, 1 /* flavors */, rpc.AuthNone)
	if err := s.call(); err != nil {
		return err
	}

	s.results.Fixed(resultHeadBytes)
	copy(s.id[:], s.results.Fixed(len(s.id)))
	s.results.Fixed(7 * wordBytes) // the sequence, the flags, and the channel's other limits
	if granted := s.results.Uint32(); granted < slots {
		return fmt.Errorf("the server grants %d of %d slots", granted, slots)
	}
	return nil
}

// destroy undoes establish. All files must be closed.
func (s *session) destroy() error {
	s.begin(0, 1)
	s.words(opDestroySession)
	s.request.Fixed(s.id[:])
	if err := s.call(); err != nil {
		return err
	}

	s.begin(0, 1)
	s.words(opDestroyClientID)
	s.request.Uint64(s.clientID)
	return s.call()
}
