package node_test

import (
	"math/rand/v2"
	"slices"
	"strconv"
	"time"

	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsclient"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/xdr"
	"holdfast/test/nodetest"
	"holdfast/test/seed"
)

// tenantSizes says how much a hostileTenant does.
type tenantSizes struct {
	depth, links, locks int
	// A heavy file has the largest extended attributes, and a crowded file the most.
	heavyFiles, crowdedFiles int
	// Each of the rounds has that many modeChanges.
	rounds, modeChanges int
}

// hostileTenant is a client of /data that takes everything to the limits of the protocol.
type hostileTenant struct {
	*tenantSession
	sizes  tenantSizes
	random *rand.Rand
	client *nfsclient.V4

	dir   nfsclient.Handle // has the longest path that a node looks up
	file  nfsclient.Handle // is in dir, and has the links and the locks
	heavy []nfsclient.Handle
}

const tenantOwnerBytes = 1024 // NFS4_OPAQUE_LIMIT

func newHostileTenant(c *testCluster, sizes tenantSizes) *hostileTenant {
	h := &hostileTenant{sizes: sizes, random: seed.Rand(c.T)}
	h.tenantSession = newTenantSession(c, h.text(tenantOwnerBytes))

	mount := nfsclient.Config{Export: "/data", Name: h.text(tenantOwnerBytes)}
	client, err := c.TryMount(c.Context(), mount)
	c.Must(err)
	h.client = client.(*nfsclient.V4)
	return h
}

// text returns random characters that take six bytes each in JSON.
func (h *hostileTenant) text(length int) string {
	const alphabet = "\x01\x02\x03\x07\x1b\x1f"
	text := make([]byte, length)
	for i := range text {
		text[i] = alphabet[h.random.IntN(len(alphabet))]
	}
	return string(text)
}

func (h *hostileTenant) name() string { return h.text(schema.MaxNameBytes) }

func (h *hostileTenant) create() *nfsclient.V4File {
	options := nfsclient.OpenOptions{Create: nfsclient.Guarded}
	file, err := h.client.OpenFile(h.c.Context(), h.dir, h.name(), options)
	h.c.Must(err)
	return file
}

func (h *hostileTenant) build() {
	h.buildTree()
	h.buildLinksAndLocks()
	for range h.sizes.heavyFiles {
		h.buildHeavyFile()
	}

	for range h.sizes.crowdedFiles {
		const mostXattrs = schema.MaxXattrList / len("user.xxx\x00")
		h.repeat([]tenantOp{tenantPutFH(h.create().Handle())}, mostXattrs, func(i int) tenantOp {
			return tenantSetXattr(strconv.FormatInt(int64(i), 36), nil)
		})
	}
}

func (h *hostileTenant) buildTree() {
	const longestPathLevel = 250
	dir := h.client.Root()
	for level := range h.sizes.depth {
		var err error
		dir, err = h.client.Mkdir(h.c.Context(), dir, h.name(), 0o777)
		h.c.Must(err)
		if level == longestPathLevel {
			h.dir = dir
		}
	}

	h.mustSend(tenantPutFH(h.dir), tenantSymlink(h.name(), h.text(schema.MaxSymlinkBytes-1)))
}

func (h *hostileTenant) buildLinksAndLocks() {
	file := h.create()
	h.file = file.Handle()
	h.c.Must(file.Write(h.c.Context(), seed.Bytes(h.c.T, 1<<20), 0))

	linking := []tenantOp{tenantPutFH(h.file), tenantSaveFH(), tenantPutFH(h.dir)}
	h.repeat(linking, h.sizes.links, func(int) tenantOp { return tenantLink(h.name()) })

	owner := h.text(tenantOwnerBytes)
	for i := range uint64(h.sizes.locks) {
		h.c.Must(file.Lock(h.c.Context(), owner, nfsclient.WriteLock, 2*i, 1))
	}
}

func (h *hostileTenant) buildHeavyFile() {
	const values = schema.MaxXattrsBytes/schema.MaxXattrBytes - 1 // their names count too
	file := h.create().Handle()
	h.heavy = append(h.heavy, file)

	h.repeat([]tenantOp{tenantPutFH(file)}, values, func(int) tenantOp {
		value := seed.Bytes(h.c.T, schema.MaxXattrBytes)
		return tenantSetXattr(h.text(schema.MaxXattrNameBytes), value)
	})
	h.mustSend(tenantPutFH(file), tenantSetLongACL(), tenantSetOwner(1+h.random.IntN(1<<30)))
}

// touchHeavyFiles sends small compounds that make a snapshot keep as much as possible.
func (h *hostileTenant) touchHeavyFiles() {
	for files := range slices.Chunk(h.heavy, tenantMaxOps/2) {
		var ops []tenantOp
		for _, file := range files {
			ops = append(ops, tenantPutFH(file), h.changeMode(0))
		}
		h.mustSend(ops...)
	}
}

func (h *hostileTenant) changeMode(int) tenantOp {
	return tenantSetMode(0o700 | h.random.Uint32N(0o100))
}

// churn sends each kind of costly compound, in random order.
func (h *hostileTenant) churn() {
	attacks := []func(){
		h.touchHeavyFiles,
		func() { h.repeat([]tenantOp{tenantPutFH(h.file)}, h.sizes.modeChanges, h.changeMode) },
		func() { h.askTooMuch(h.file, tenantRead()) },
		func() { h.askTooMuch(h.dir, tenantReadDir()) },
	}
	for _, i := range h.random.Perm(len(attacks)) {
		attacks[i]()
		time.Sleep(100 * time.Millisecond)
	}
}

// askTooMuch fills a compound with an operation whose result alone can fill the reply.
func (h *hostileTenant) askTooMuch(file nfsclient.Handle, op tenantOp) {
	ops := slices.Repeat([]tenantOp{op}, tenantMaxOps)
	ops[0] = tenantPutFH(file)

	status, reply := h.send(false /* cache */, ops)
	if size := reply.Remaining(); size < tenantMaxBytes/2 || size > tenantMaxBytes {
		h.c.T.Errorf("a reply of %d bytes with %v, want a full one within the limit", size, status)
	}
}

// tenantSession is an NFSv4.2 session for the compounds that package nfsclient does not send.
type tenantSession struct {
	c        *testCluster
	conn     *rpc.Conn
	id       []byte
	sequence uint32
	delays   int // how often a compound had to be sent again
}

// These are the largest limits that a session is granted. tenantMaxOps excludes SEQUENCE.
const (
	tenantMaxOps   = 63
	tenantMaxBytes = 1<<20 + 8192
)

func newTenantSession(c *testCluster, owner string) *tenantSession {
	const exchangeID, createSession, reclaimComplete = 42, 43, 58
	session := &tenantSession{c: c}
	alone := func(op tenantOp) *xdr.Decoder {
		status, reply := session.call([]tenantOp{op})
		if status != nfsstatus.OK {
			c.T.Fatalf("creating a session: got %v, want OK", status)
		}
		reply.Fixed(16) // the tag, the count, the operation and its status
		return reply
	}

	client := alone(tenantEncode(exchangeID, uint64(1), owner, 0, 0, 0))
	channel := tenantEncode(0, tenantMaxBytes, tenantMaxBytes, 64<<10, tenantMaxOps+1, 1, 0)
	id := client.Uint64()
	sequence := client.Uint32()
	session.id = alone(tenantEncode(createSession, id, sequence, 0, channel, channel, 0, 1, 0)).Fixed(16)
	session.mustSend(tenantEncode(reclaimComplete, 0))
	return session
}

// call sends a compound. Like any NFS client, it does so again if the connection is lost.
func (s *tenantSession) call(ops []tenantOp) (nfsstatus.Status, *xdr.Decoder) {
	const version, minorVersion, compound = 4, 2, 1
	args := tenantEncode("", minorVersion, len(ops), slices.Concat(ops...))
	auth := &rpc.Auth{Flavor: rpc.AuthSys, Machine: "tenant"}

	var reply []byte
	var err error
	nodetest.Await(s.c.T, func() bool {
		if err = s.connect(); err != nil {
			return false
		}
		reply, err = s.conn.Call(s.c.Context(), rpc.ProgNFS, version, compound, auth, args)
		if err != nil {
			s.conn = nil
		}
		return err == nil
	}, func() string { return err.Error() })

	d := xdr.NewDecoder(reply)
	return nfsstatus.Status(d.Uint32()), d
}

func (s *tenantSession) connect() error {
	if s.conn != nil {
		return nil
	}

	conn, err := rpc.Dial(s.c.Context(), s.c.Addr, rpc.ConnConfig{MaxRecord: 4 << 20})
	if err != nil {
		return err
	}

	go func() { _ = conn.Run() }() // Call returns its error
	s.c.T.Cleanup(conn.Close)
	s.conn = conn
	return nil
}

// send sends a compound in the session until it is no longer delayed.
func (s *tenantSession) send(cache bool, ops []tenantOp) (nfsstatus.Status, *xdr.Decoder) {
	const sequence = 53
	var status nfsstatus.Status
	var reply *xdr.Decoder
	nodetest.Await(s.c.T, func() bool {
		first := tenantEncode(sequence, tenantOp(s.id), s.sequence+1, 0, 0, cache)
		status, reply = s.call(append([]tenantOp{first}, ops...))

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

func (s *tenantSession) mustSend(ops ...tenantOp) {
	s.c.T.Helper()
	if status, _ := s.send(true /* cache */, ops); status != nfsstatus.OK {
		s.c.T.Fatalf("a compound that ends with %.8x: got %v, want OK", ops[len(ops)-1], status)
	}
}

// repeat sends count operations in full compounds, each of which starts with prefix.
func (s *tenantSession) repeat(prefix []tenantOp, count int, op func(i int) tenantOp) {
	s.c.T.Helper()
	for i := 0; i < count; {
		ops := slices.Clone(prefix)
		for ; i < count && len(ops) < tenantMaxOps; i++ {
			ops = append(ops, op(i))
		}
		s.mustSend(ops...)
	}
}

// tenantOp is an encoded operation, or a part of one. RFC 7863 and RFC 8276 have the layouts.
type tenantOp []byte

// tenantEncode encodes values in XDR. An int takes 32 bits.
func tenantEncode(values ...any) tenantOp {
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
			e.Raw(v.(tenantOp))
		}
	}
	return e.Bytes()
}

var tenantNoStateID = make(tenantOp, 16)

// The numbers of attributes.
const (
	tenantAttrACL   = 12
	tenantAttrMode  = 33
	tenantAttrOwner = 36
)

func tenantPutFH(h nfsclient.Handle) tenantOp { return tenantEncode(22, string(h)) }
func tenantSaveFH() tenantOp                  { return tenantEncode(32) }
func tenantLink(name string) tenantOp         { return tenantEncode(11, name) }
func tenantRead() tenantOp                    { return tenantEncode(25, tenantNoStateID, uint64(0), 1<<20) }

func tenantReadDir() tenantOp {
	return tenantEncode(26, uint64(0), uint64(0), 1<<20, 1<<20, tenantBitmap(tenantAttrACL))
}

func tenantSymlink(name, target string) tenantOp {
	return tenantEncode(6, uint32(nfsclient.TypeLink), target, name, 0, "")
}

func tenantSetXattr(name string, value []byte) tenantOp {
	return tenantEncode(73, 0, name, string(value))
}

func tenantBitmap(attribute int) tenantOp {
	bits := uint64(1) << attribute
	return tenantEncode(2, uint32(bits), uint32(bits>>32))
}

func tenantSetAttr(attribute int, value any) tenantOp {
	return tenantEncode(34, tenantNoStateID, tenantBitmap(attribute), string(tenantEncode(value)))
}

func tenantSetMode(mode uint32) tenantOp { return tenantSetAttr(tenantAttrMode, mode) }
func tenantSetOwner(uid int) tenantOp    { return tenantSetAttr(tenantAttrOwner, strconv.Itoa(uid)) }

func tenantSetLongACL() tenantOp {
	const entries, allow, noFlags, readData = 1000, 0, 0, 1
	list := tenantEncode(entries)
	for i := range entries {
		list = append(list, tenantEncode(allow, noFlags, readData, strconv.Itoa(2000+i))...)
	}
	return tenantSetAttr(tenantAttrACL, list)
}
