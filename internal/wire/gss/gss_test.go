package gss

import (
	"bytes"
	"encoding/binary"
	"errors"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"holdfast/internal/wire/krb5"
	"holdfast/internal/wire/krb5/krb5test"
	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/xdr"
)

// client is the initiator of one context.
type client struct {
	*krb5.Context
	server *Server
	keytab *krb5.Keytab
	init   []byte // the call that has established the context
	handle []byte
}

// header encodes the start of a call with the XID 77, up to and including its credential.
func header(proc uint32, c credential) *xdr.Encoder {
	var cred, e xdr.Encoder
	for _, v := range []uint32{c.version, c.proc, c.seq, c.service} {
		cred.Uint32(v)
	}
	cred.Opaque(c.handle)

	for _, v := range []uint32{77, 0, 2, rpc.ProgNFS, 4, proc, rpc.AuthGSS} {
		e.Uint32(v)
	}
	e.Opaque(cred.Bytes())
	return &e
}

// initCall returns the call that establishes a context with token.
func initCall(token []byte) []byte {
	e := header(0, credential{version: version, proc: procInit})
	e.Uint64(0) // an empty verifier
	e.Opaque(token)
	return e.Bytes()
}

// newClient establishes a context for alice with a new server.
func newClient(t testing.TB) *client {
	kdc := krb5test.New(t)
	keytab, err := krb5.ParseKeytab(kdc.Keytab())
	if err != nil {
		t.Fatal(err)
	}

	token, context := kdc.Token(krb5test.Request{Client: "alice"})
	c := &client{Context: context, server: new(Server), keytab: keytab, init: initCall(token)}
	c.server.SetKeytab(keytab)

	d := c.accepted(t, c.server.Open(c.init, time.Now()).Reply, windowSize, rpc.Success)
	c.handle = d.Opaque(400)
	statuses := d.Uint64() // major and minor
	granted := d.Uint32()
	if statuses != 0 || granted != windowSize {
		t.Fatalf("establishing a context: got status %#x and window %d, want 0 and %d", statuses, granted, windowSize)
	}
	return c
}

// accepted checks that the verifier of a reply covers a number, and returns the results.
func (c *client) accepted(t testing.TB, reply []byte, number uint32, stat rpc.AcceptStat) *xdr.Decoder {
	t.Helper()
	d := xdr.NewDecoder(reply)
	xid := d.Uint32()
	kind := d.Uint64()
	flavor := d.Uint32()
	const acceptedReply = 1 << 32 // REPLY, then MSG_ACCEPTED
	if xid != 77 || kind != acceptedReply || flavor != rpc.AuthGSS {
		t.Fatalf("got the reply %x, want an accepted one for XID 77 with a GSS verifier", reply)
	}

	if err := c.VerifyMIC(d.Opaque(400), binary.BigEndian.AppendUint32(nil, number)); err != nil {
		t.Fatalf("the verifier of the reply %x: got %v, want it to cover %d", reply, err, number)
	}
	if got := d.Uint32(); got != uint32(stat) {
		t.Fatalf("the accept status of the reply %x: got %d, want %d", reply, got, stat)
	}
	return d
}

func (c *client) cred(seq, service uint32) credential {
	return credential{version: version, seq: seq, service: service, handle: c.handle}
}

// call returns a call whose arguments carry the sequence number inner.
func (c *client) call(cred credential, inner uint32, args []byte) []byte {
	proc := uint32(1)
	if cred.proc == procDestroy {
		proc = 0
	}

	e := header(proc, cred)
	signed := e.Bytes()
	e.Uint32(rpc.AuthGSS)
	c.PutMIC(extendOpaque(e, c.MICBytes()), signed)

	body := append(binary.BigEndian.AppendUint32(nil, inner), args...)
	switch cred.service {
	case serviceIntegrity:
		e.Opaque(body)
		c.PutMIC(extendOpaque(e, c.MICBytes()), body)
	case servicePrivacy:
		token := extendOpaque(e, c.SealedBytes(len(body)))
		copy(token[krb5.SealOffset:], body)
		c.Seal(token)
	default:
		e.Raw(args)
	}
	return e.Bytes()
}

func TestServices(t *testing.T) {
	alice := newClient(t)
	args := []byte("the arguments...")
	results := []byte("the results.")
	for service := uint32(serviceNone); service <= servicePrivacy; service++ {
		record := alice.call(alice.cred(service, service), service, args)
		request := alice.server.Open(record, time.Now()).Request
		if request == nil || !bytes.Equal(request.Call.Args, args) || !bytes.HasSuffix(record[:request.End], args) {
			t.Fatalf("service %d: got %+v, want a request that ends with the arguments %q", service, request, args)
		}
		auth := &request.Call.Auth
		wantFlavor := rpc.AuthKrb5 + service - 1
		if auth.HasUser() || auth.Flavor != wantFlavor || auth.Principal != "alice@EXAMPLE.COM" {
			t.Fatalf("service %d: got %+v, want alice@EXAMPLE.COM with flavor %d and no user",
				service, auth, wantFlavor)
		}

		var plain xdr.Encoder
		rpc.AppendAccepted(&plain, 77, rpc.Success)
		plain.Raw(results)
		reply := request.Protect(plain.Bytes())
		if bytes.Contains(reply, results) == (service == servicePrivacy) {
			t.Errorf("service %d: got the reply %q, want clear text except with privacy", service, reply)
		}

		d := alice.accepted(t, reply, service, rpc.Success)
		want := append(binary.BigEndian.AppendUint32(nil, service), results...)

		var got []byte
		var err error
		switch service {
		case serviceNone:
			got = d.Rest()
			want = results
		case serviceIntegrity:
			got = d.Opaque(400)
			err = alice.VerifyMIC(d.Opaque(400), got)
		default:
			token := d.Opaque(400)
			var n int
			n, err = alice.Unseal(token)
			got = token[krb5.SealOffset:][:n]
		}
		if err != nil || !bytes.Equal(got, want) {
			t.Errorf("service %d: got the results %q, %v, want %q", service, got, err, want)
		}
	}
}

func TestRefusals(t *testing.T) {
	const dropped, garbage = 100, 101 // besides the values of auth_stat

	valid := func(c *client) []byte {
		return c.call(c.cred(windowSize+5, serviceIntegrity), windowSize+5, make([]byte, 8))
	}
	with := func(change func(*credential)) func(*client) []byte {
		return func(c *client) []byte {
			cred := c.cred(1, serviceNone)
			change(&cred)
			return c.call(cred, 1, nil)
		}
	}
	after := func(first func(*client), then func(*client) []byte) func(*client) []byte {
		return func(c *client) []byte {
			first(c)
			return then(c)
		}
	}
	// flip changes a byte of a valid call. A negative position counts from the end.
	flip := func(at int) func(*client) []byte {
		return func(c *client) []byte {
			b := valid(c)
			b[(at+len(b))%len(b)] ^= 1
			return b
		}
	}
	sent := func(c *client) { c.server.Open(valid(c), time.Now()) }
	destroyed := func(c *client) {
		destroy := with(func(c *credential) { c.proc = procDestroy })
		c.server.Open(destroy(c), time.Now())
	}
	spliced := func(c *client) []byte { return c.call(c.cred(2, servicePrivacy), 1, nil) }
	keytabRemoved := func(c *client) { c.server.SetKeytab(nil) }
	establish := func(c *client) []byte { return c.init }

	for name, tt := range map[string]struct {
		call  func(*client) []byte
		later time.Duration
		want  uint32
		why   error
	}{
		"replayed":           {after(sent, valid), 0, dropped, ErrReplay},
		"below the window":   {after(sent, with(func(*credential) {})), 0, dropped, ErrReplay},
		"changed header":     {flip(19), 0, CredProblem, ErrBadChecksum},
		"changed arguments":  {flip(-36), 0, garbage, ErrBadChecksum},
		"spliced arguments":  {spliced, 0, garbage, ErrReplay},
		"expired":            {valid, 2 * time.Hour, ContextProblem, krb5.ErrExpired},
		"numbers used up":    {with(func(c *credential) { c.seq = maxSeq }), 0, ContextProblem, nil},
		"another node":       {after(func(c *client) { c.server = newClient(t).server }, valid), 0, CredProblem, nil},
		"destroyed":          {after(destroyed, valid), 0, CredProblem, nil},
		"new keytab":         {after(func(c *client) { c.server.SetKeytab(c.keytab) }, valid), 0, CredProblem, nil},
		"no keytab":          {after(keytabRemoved, establish), 0, rpc.AuthRejected, ErrNoKeytab},
		"unknown version":    {with(func(c *credential) { c.version = 2 }), 0, rpc.AuthBadCred, ErrBadRequest},
		"unknown service":    {with(func(c *credential) { c.service = 4 }), 0, rpc.AuthBadCred, ErrBadRequest},
		"control with a job": {with(func(c *credential) { c.proc = procInit }), 0, rpc.AuthBadCred, ErrBadRequest},
	} {
		c := newClient(t)
		call := tt.call(c)
		outcome := c.server.Open(call, time.Now().Add(tt.later))

		got := uint32(dropped)
		if outcome.Reply != nil {
			got = binary.BigEndian.Uint32(outcome.Reply[len(outcome.Reply)-4:])
			accepted := outcome.Reply[11] == 0 // the last byte of reply_stat
			if accepted && got == uint32(rpc.GarbageArgs) {
				got = garbage
			}
		}
		if outcome.Request != nil || got != tt.want || !errors.Is(outcome.Err, tt.why) {
			t.Errorf("%s: %d, %v; want %d, %v", name, got, outcome.Err, tt.want, tt.why)
		}
	}
}

func TestRefusedTokens(t *testing.T) {
	c := newClient(t)
	token := func(r krb5test.Request) []byte {
		b, _ := krb5test.New(t).Token(r)
		return initCall(b)
	}

	for major, call := range map[uint32][]byte{
		majorFailure | majorDuplicateToken: c.init,
		majorDefectiveToken:                initCall([]byte("text")),
		majorExpired:                       token(krb5test.Request{Client: "alice", Lifetime: -time.Hour}),
		majorFailure:                       token(krb5test.Request{Client: "alice", Ahead: time.Hour}),
	} {
		outcome := c.server.Open(call, time.Now())
		_, results, err := rpc.ParseReply(outcome.Reply)
		d := xdr.NewDecoder(results)
		handle := d.Opaque(400)
		status := d.Uint32()
		refused := err == nil && outcome.Err != nil && len(handle) == 0
		if !refused || status != major {
			t.Errorf("got the reply %x, %v, want an error, no handle and the status %#x",
				outcome.Reply, outcome.Err, major)
		}
	}

	if ahead := c.server.ClientAhead(); ahead < 59*time.Minute {
		t.Errorf("ClientAhead: got %v, want at least 59 minutes", ahead)
	}
}

func TestContextsAreBounded(t *testing.T) {
	c := newClient(t)
	now := time.Now()
	for i := range maxContexts + 1000 {
		s := &krb5.Session{Expires: now.Add(time.Hour)}
		binary.BigEndian.PutUint32(s.Authenticator[:], uint32(i))
		c.server.add(c.keytab, s, now.Add(-time.Minute))
	}

	if len(c.server.contexts) != maxContexts || len(c.server.authenticators) != maxContexts {
		t.Errorf("got %d contexts and %d authenticators, want %d of each",
			len(c.server.contexts), len(c.server.authenticators), maxContexts)
	}
	if c.server.find(c.handle) == nil {
		t.Error("the most recently used context was evicted, want it kept")
	}
}

func TestWindow(t *testing.T) {
	var w window
	r := rand.New(rand.NewPCG(1, 2))
	seen := map[uint32]bool{}
	highest := 0
	for range 100_000 {
		reach := []int{4, 300, windowSize + 2, 3 * windowSize}[r.IntN(100)/33]
		seq := max(0, highest+r.IntN(reach+reach/8)-reach)
		if r.IntN(3000) == 0 {
			seq += 2 * reach
		}

		want := !seen[uint32(seq)] && seq > highest-windowSize
		if got := w.admit(uint32(seq)); got != want {
			t.Fatalf("admit(%d) after %d: got %t, want %t", seq, highest, got, want)
		}
		seen[uint32(seq)] = true
		highest = max(highest, seq)
	}
}

func FuzzOpen(f *testing.F) {
	alice := newClient(f)
	f.Add(alice.init, uint32(0))
	for service := range uint32(4) {
		f.Add(alice.call(alice.cred(1, service), 1, nil), service)
	}

	seq := uint32(1)
	f.Fuzz(func(t *testing.T, b []byte, service uint32) {
		alice.server.Open(slices.Clone(b), time.Now())

		// The same bytes as the body of a call with a genuine header.
		seq++
		e := header(1, alice.cred(seq, service%4))
		signed := e.Bytes()
		e.Uint32(rpc.AuthGSS)
		alice.PutMIC(extendOpaque(e, alice.MICBytes()), signed)
		e.Raw(b)
		if o := alice.server.Open(e.Bytes(), time.Now()); o.Request != nil && service%4 != serviceNone {
			t.Error("forged arguments were accepted, want a refusal")
		}
	})
}
