// Package tenant is a hostile NFS client for tests. It stays within the protocol, but chooses the
// names, trees, attributes and compounds that cost a server most.
package tenant

import (
	"context"
	"math/rand/v2"
	"slices"
	"strconv"
	"testing"
	"time"

	"holdfast/internal/base/wait"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsclient"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/xdr"
	"holdfast/test/seed"
)

// Sizes says how much a Tenant does.
type Sizes struct {
	Depth, Links, Locks int
	// A heavy file has the largest extended attributes, and a crowded file the most.
	HeavyFiles, CrowdedFiles int
	// Each of the Rounds has that many ModeChanges.
	Rounds, ModeChanges int
}

// Tenant is a client that takes everything to the limits of the protocol.
type Tenant struct {
	*session
	sizes  Sizes
	random *rand.Rand
	client *nfsclient.V4

	dir   nfsclient.Handle // has the longest path that a node looks up
	file  nfsclient.Handle // is in dir, and has the links and the locks
	heavy []nfsclient.Handle
}

const ownerBytes = 1024 // NFS4_OPAQUE_LIMIT

// New mounts an export at an address, which is host:port. ctx returns the context for one call,
// whose platform makes the connections. A failure of any method stops the test.
func New(t testing.TB, ctx func() context.Context, address, export string, sizes Sizes) *Tenant {
	h := &Tenant{sizes: sizes, random: seed.Rand(t)}
	h.session = &session{t: t, ctx: ctx, address: address}
	h.open(h.text(ownerBytes))

	client, err := nfsclient.Mount(ctx(), nfsclient.Config{Address: address, Export: export, Name: h.text(ownerBytes)})
	h.must(err)
	// The test's context is over by then, so Close only disconnects.
	t.Cleanup(func() { _ = client.Close(t.Context()) })
	h.client = client.(*nfsclient.V4)
	return h
}

// Delays returns how often the server has made the tenant send a compound again.
func (h *Tenant) Delays() int { return h.delays }

// text returns random characters that take six bytes each in JSON.
func (h *Tenant) text(length int) string {
	const alphabet = "\x01\x02\x03\x07\x1b\x1f"
	text := make([]byte, length)
	for i := range text {
		text[i] = alphabet[h.random.IntN(len(alphabet))]
	}
	return string(text)
}

func (h *Tenant) name() string { return h.text(schema.MaxNameBytes) }

func (h *Tenant) create() *nfsclient.V4File {
	options := nfsclient.OpenOptions{Create: nfsclient.Guarded}
	file, err := h.client.OpenFile(h.ctx(), h.dir, h.name(), options)
	h.must(err)
	return file
}

// Build creates the tenant's files.
func (h *Tenant) Build() {
	h.buildTree()
	h.buildLinksAndLocks()
	for range h.sizes.HeavyFiles {
		h.buildHeavyFile()
	}

	for range h.sizes.CrowdedFiles {
		const mostXattrs = schema.MaxXattrList / len("user.xxx\x00")
		h.repeat([]operation{putFH(h.create().Handle())}, mostXattrs, func(i int) operation {
			return setXattr(strconv.FormatInt(int64(i), 36), nil)
		})
	}
}

func (h *Tenant) buildTree() {
	const longestPathLevel = 250
	dir := h.client.Root()
	for level := range h.sizes.Depth {
		var err error
		dir, err = h.client.Mkdir(h.ctx(), dir, h.name(), 0o777)
		h.must(err)
		if level == longestPathLevel {
			h.dir = dir
		}
	}

	h.mustSend(putFH(h.dir), symlink(h.name(), h.text(schema.MaxSymlinkBytes-1)))
}

func (h *Tenant) buildLinksAndLocks() {
	file := h.create()
	h.file = file.Handle()
	h.must(file.Write(h.ctx(), seed.Bytes(h.t, 1<<20), 0))

	linking := []operation{putFH(h.file), saveFH(), putFH(h.dir)}
	h.repeat(linking, h.sizes.Links, func(int) operation { return link(h.name()) })

	owner := h.text(ownerBytes)
	for i := range uint64(h.sizes.Locks) {
		h.must(file.Lock(h.ctx(), owner, nfsclient.WriteLock, 2*i, 1))
	}
}

func (h *Tenant) buildHeavyFile() {
	const values = schema.MaxXattrsBytes/schema.MaxXattrBytes - 1 // their names count too
	file := h.create().Handle()
	h.heavy = append(h.heavy, file)

	h.repeat([]operation{putFH(file)}, values, func(int) operation {
		value := seed.Bytes(h.t, schema.MaxXattrBytes)
		return setXattr(h.text(schema.MaxXattrNameBytes), value)
	})
	h.mustSend(putFH(file), setLongACL(), setOwner(1+h.random.IntN(1<<30)))
}

// TouchHeavyFiles sends small compounds that make a snapshot keep as much as possible.
func (h *Tenant) TouchHeavyFiles() {
	for files := range slices.Chunk(h.heavy, maxOps/2) {
		var ops []operation
		for _, file := range files {
			ops = append(ops, putFH(file), h.changeMode(0))
		}
		h.mustSend(ops...)
	}
}

func (h *Tenant) changeMode(int) operation {
	return setMode(0o700 | h.random.Uint32N(0o100))
}

// Churn sends each kind of costly compound, in random order.
func (h *Tenant) Churn() {
	attacks := []func(){
		h.TouchHeavyFiles,
		func() { h.repeat([]operation{putFH(h.file)}, h.sizes.ModeChanges, h.changeMode) },
		func() { h.askTooMuch(h.file, read()) },
		func() { h.askTooMuch(h.dir, readDir()) },
	}
	for _, i := range h.random.Perm(len(attacks)) {
		attacks[i]()
		wait.Pause(h.t.Context(), 100*time.Millisecond)
	}
}

// askTooMuch fills a compound with an operation whose result alone can fill the reply.
func (h *Tenant) askTooMuch(file nfsclient.Handle, op operation) {
	ops := slices.Repeat([]operation{op}, maxOps)
	ops[0] = putFH(file)

	status, reply := h.send(false /* cache */, ops)
	if size := reply.Remaining(); size < maxBytes/2 || size > maxBytes {
		h.t.Errorf("a reply of %d bytes with %v, want a full one within the limit", size, status)
	}
}

// session is an NFSv4.2 session for the compounds that package nfsclient does not send.
type session struct {
	t       testing.TB
	ctx     func() context.Context
	address string

	conn     *rpc.Conn
	id       []byte
	sequence uint32
	delays   int // how often a compound had to be sent again
}

// These are the largest limits that a session is granted. maxOps excludes SEQUENCE.
const (
	maxOps   = 63
	maxBytes = 1<<20 + 8192
)

func (s *session) must(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

// open creates the session on the server.
func (s *session) open(owner string) {
	const exchangeID, createSession, reclaimComplete = 42, 43, 58
	alone := func(op operation) *xdr.Decoder {
		status, reply := s.call([]operation{op})
		if status != nfsstatus.OK {
			s.t.Fatalf("creating a session: got %v, want OK", status)
		}
		reply.Fixed(16) // the tag, the count, the operation and its status
		return reply
	}

	client := alone(encode(exchangeID, uint64(1), owner, 0, 0, 0))
	channel := encode(0, maxBytes, maxBytes, 64<<10, maxOps+1, 1, 0)
	id := client.Uint64()
	sequence := client.Uint32()
	s.id = alone(encode(createSession, id, sequence, 0, channel, channel, 0, 1, 0)).Fixed(16)
	s.mustSend(encode(reclaimComplete, 0))
}

// await repeats an attempt until it succeeds. why explains the last failure.
func (s *session) await(attempt func() bool, why func() string) {
	s.t.Helper()
	const timeout = 5 * time.Minute
	began := time.Now()
	for !attempt() {
		if time.Since(began) > timeout {
			s.t.Fatalf("waited %v: %s", timeout, why())
		}
		wait.Pause(s.t.Context(), min(5*time.Millisecond+time.Since(began)/4, time.Second))
	}
}

// call sends a compound. Like any NFS client, it does so again if the connection is lost.
func (s *session) call(ops []operation) (nfsstatus.Status, *xdr.Decoder) {
	const version, minorVersion, compound = 4, 2, 1
	args := encode("", minorVersion, len(ops), slices.Concat(ops...))
	auth := &rpc.Auth{Flavor: rpc.AuthSys, Machine: "tenant"}

	var reply []byte
	var err error
	s.await(func() bool {
		if err = s.connect(); err != nil {
			return false
		}
		reply, err = s.conn.Call(s.ctx(), rpc.ProgNFS, version, compound, auth, args)
		if err != nil {
			s.conn = nil
		}
		return err == nil
	}, func() string { return err.Error() })

	d := xdr.NewDecoder(reply)
	return nfsstatus.Status(d.Uint32()), d
}

func (s *session) connect() error {
	if s.conn != nil {
		return nil
	}

	conn, err := rpc.Dial(s.ctx(), s.address, rpc.ConnConfig{MaxRecord: 4 << 20})
	if err != nil {
		return err
	}

	go func() { _ = conn.Run() }() // Call returns its error
	s.t.Cleanup(conn.Close)
	s.conn = conn
	return nil
}

// send sends a compound in the session until it is no longer delayed.
func (s *session) send(cache bool, ops []operation) (nfsstatus.Status, *xdr.Decoder) {
	const sequence = 53
	var status nfsstatus.Status
	var reply *xdr.Decoder
	s.await(func() bool {
		first := encode(sequence, operation(s.id), s.sequence+1, 0, 0, cache)
		status, reply = s.call(append([]operation{first}, ops...))

		reply.Fixed(12) // the tag, the count and the operation
		if nfsstatus.Status(reply.Uint32()) == nfsstatus.OK {
			s.sequence++
		}
		if status == nfsstatus.ErrDelay {
			s.delays++
		}
		return status != nfsstatus.ErrDelay
	}, func() string { return "a compound makes no progress" })
	return status, reply
}

func (s *session) mustSend(ops ...operation) {
	s.t.Helper()
	if status, _ := s.send(true /* cache */, ops); status != nfsstatus.OK {
		s.t.Fatalf("a compound that ends with %.8x: got %v, want OK", ops[len(ops)-1], status)
	}
}

// repeat sends count operations in full compounds, each of which starts with prefix.
func (s *session) repeat(prefix []operation, count int, op func(i int) operation) {
	s.t.Helper()
	for i := 0; i < count; {
		ops := slices.Clone(prefix)
		for ; i < count && len(ops) < maxOps; i++ {
			ops = append(ops, op(i))
		}
		s.mustSend(ops...)
	}
}

// operation is an encoded operation, or a part of one. RFC 7863 and RFC 8276 have the layouts.
type operation []byte

// encode encodes values in XDR. An int takes 32 bits.
func encode(values ...any) operation {
	var e xdr.Encoder
	for _, value := range values {
		switch v := value.(type) {
		case bool:
			e.Bool(v)
		case int:
			e.Uint32(uint32(v))
		case uint32:
			e.Uint32(v)
		case uint64:
			e.Uint64(v)
		case string:
			e.String(v)
		default:
			e.Raw(v.(operation))
		}
	}
	return e.Bytes()
}

var noStateID = make(operation, 16)

// The numbers of attributes.
const (
	attrACL   = 12
	attrMode  = 33
	attrOwner = 36
)

func putFH(h nfsclient.Handle) operation { return encode(22, string(h)) }
func saveFH() operation                  { return encode(32) }
func link(name string) operation         { return encode(11, name) }
func read() operation                    { return encode(25, noStateID, uint64(0), 1<<20) }

func readDir() operation {
	return encode(26, uint64(0), uint64(0), 1<<20, 1<<20, bitmap(attrACL))
}

func symlink(name, target string) operation {
	return encode(6, uint32(nfsclient.TypeLink), target, name, 0, "")
}

func setXattr(name string, value []byte) operation {
	return encode(73, 0, name, string(value))
}

func bitmap(attribute int) operation {
	bits := uint64(1) << attribute
	return encode(2, uint32(bits), uint32(bits>>32))
}

func setAttr(attribute int, value any) operation {
	return encode(34, noStateID, bitmap(attribute), string(encode(value)))
}

func setMode(mode uint32) operation { return setAttr(attrMode, mode) }
func setOwner(uid int) operation    { return setAttr(attrOwner, strconv.Itoa(uid)) }

func setLongACL() operation {
	const entries, allow, noFlags, readData = 1000, 0, 0, 1
	list := encode(entries)
	for i := range entries {
		list = append(list, encode(allow, noFlags, readData, strconv.Itoa(2000+i))...)
	}
	return setAttr(attrACL, list)
}
