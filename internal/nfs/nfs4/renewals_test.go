package nfs4

import (
	"math/rand/v2"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/buildbarn/go-xdr/pkg/protocols/nfsv4"

	"holdfast/internal/nfs/locks"
	"holdfast/internal/nfs/nfs4/state"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/rpc"
)

// linuxHolder has a delegation of the file "f", and treats slots and its lease as Linux does.
type linuxHolder struct {
	*leaderServer
	client     *client
	conn       *fakeConn
	fh         []byte
	delegation nfsv4.Stateid4
	principal  string

	seqs    [8]uint32 // the last number that each slot has used
	pending [8]bool   // the slot's renewal is unanswered
	// renewed is when the last answered request was sent, and timer when the lease is checked next.
	renewed, timer int64
	prompts        int
	longestHold    time.Duration
}

func newLinuxHolder(t *testing.T) *linuxHolder {
	h := &linuxHolder{leaderServer: newLeaderServer(t), conn: newFakeConn(t)}
	h.program.cfg.HoldsRenewals = true
	h.client = h.session(h.conn, "Linux NFSv4.2 holder")
	h.fh = h.client.create("f", "content")
	h.delegation = h.client.reader(t, "f")

	// The requests above have bypassed the Leader. A new one accepts the slots' sequence numbers.
	h.leader = NewLeader(h.program, h.volume, h.mono)
	h.leader.silence.leadsSince -= int64(time.Hour)
	h.bind(h.conn, h.client)
	h.seqs[0] = h.client.seq
	h.call(putrootfh())
	h.schedule()
	return h
}

func (h *linuxHolder) schedule() { h.timer = max(h.renewed+int64(40*time.Second/3), h.mono+5e9) }

func (h *linuxHolder) waiting() bool { return slices.Contains(h.pending[:], true) }

// transmit sends a compound with the current XID.
func (h *linuxHolder) transmit(slot int, seq uint32, ops ...nfsv4.NfsArgop4) nfsstatus.Status {
	args := nfsv4.Sequence4args{SaSessionid: h.client.session, SaSlotid: uint32(slot), SaSequenceid: seq}
	req := h.request(append([]nfsv4.NfsArgop4{&nfsv4.NfsArgop4_OP_SEQUENCE{Opsequence: args}}, ops...)...)
	req.Call.Auth.Principal = h.principal
	sum := summarize(req)
	if reply, done := h.leader.Admit(h.conn, req, sum, sum.Mutates, h.mono); done {
		_, results, _ := rpc.ParseReply(reply)
		return nfsstatus.Status(h.decode(results).Status)
	}

	sent := h.mono
	answered := func() {
		h.pending[slot] = false
		h.renewed = max(h.renewed, sent)
		h.longestHold = max(h.longestHold, time.Duration(h.mono-sent))
		if len(ops) == 0 {
			h.schedule()
		}
	}
	status := nfsstatus.Status(h.decode(h.raw(req.Call.Args)).Status)
	if sum.MayHold() {
		h.pending[slot] = true
		h.leader.HoldRenewal(sum, h.mono, answered)
	} else {
		answered()
	}
	return status
}

// call sends a compound on the lowest free slot until it is executed.
func (h *linuxHolder) call(ops ...nfsv4.NfsArgop4) {
	for range 3 {
		slot := slices.Index(h.pending[:], false)
		h.seqs[slot]++
		h.calls++
		switch h.transmit(slot, h.seqs[slot], ops...) {
		case state.PromptStatus:
			h.prompts++
		case nfsstatus.ErrSeqMisordered:
			h.seqs[slot]--
			h.calls++
			_ = h.transmit(slot, h.seqs[slot])
		default:
			return
		}
	}
	h.t.Fatal("a request was refused three times, want at most twice")
}

func (h *linuxHolder) stat() { h.call(putfh(h.fh), getattr(attrSize)) }

// second lets one second pass.
func (h *linuxHolder) second() {
	h.elapse(time.Second)
	switch {
	case h.timer == 0 || h.mono < h.timer:
	case h.mono-h.renewed > int64(20*time.Second/3):
		h.timer = 0
		h.call()
	default:
		h.schedule()
	}
}

// Whenever a failover comes, the holder awaits a reply or is about to renew its lease.
func TestHolderAwaitsAReply(t *testing.T) {
	const seconds = 1500
	for _, pause := range []int{1, 5, 15, 40, 200} {
		h := newLinuxHolder(t)
		random := rand.New(rand.NewPCG(1, uint64(pause)))
		h.stat()

		gaps := 0
		for now := range seconds {
			h.second()
			if random.IntN(pause) == 0 {
				h.stat()
			}
			if h.waiting() {
				continue
			}

			gaps++
			if next := time.Duration(h.timer - h.mono); next <= 0 || next > 5*time.Second {
				t.Fatalf("pauses of %d s, at %d s: the next renewal comes in %v, want 5s at most", pause, now, next)
			}
		}

		t.Logf("pauses of %d s: %d of %d s without a held renewal, %d prompts", pause, gaps, seconds, h.prompts)
		if gaps > seconds/5 || h.prompts > seconds/20 || h.longestHold > 35*time.Second {
			t.Errorf("pauses of %d s: got %d s of gaps, %d prompts and a hold of %v; want at most %d, %d and 35s",
				pause, gaps, h.prompts, h.longestHold, seconds/5, seconds/20)
		}
	}
}

func TestHeldRenewalIsReleased(t *testing.T) {
	for name, event := range map[string]func(h *linuxHolder){
		"the last delegation is returned": func(h *linuxHolder) {
			h.call(putfh(h.fh), delegReturn(h.delegation))
			h.second()
		},
		"the client is told to bind": func(h *linuxHolder) {
			h.leader.ConnClosed(h.conn)
			h.stat()
		},
		"the back channel closes": func(h *linuxHolder) {
			h.leader.ConnClosed(h.conn)
			h.second()
		},
		"the renewal is sent again": func(h *linuxHolder) { _ = h.transmit(0, h.seqs[0]) },
		"a SEQUENCE fails":          func(h *linuxHolder) { _ = h.transmit(1, h.seqs[1]-1) },
		"a connection is not bound": func(h *linuxHolder) {
			h.leader.sessions[h.client.session].machineCred = new(state.Principal)
			h.from = netip.MustParseAddrPort("192.0.2.9:700")
			h.stat()
		},
		"a stateid is refused": func(h *linuxHolder) {
			h.call(putfh(h.fh), read(nfsv4.Stateid4{Seqid: 1, Other: [12]byte{9}}, 0, 1))
			h.second()
		},
		"a recall is not answered": func(h *linuxHolder) {
			other := h.newClient("other")
			other.want(nfsstatus.ErrDelay, putfh(other.data()), remove("f"))
			h.elapse(2 * time.Second)
		},
		"the export is no longer delegated": func(h *linuxHolder) {
			h.program.cfg.Delegates = func(uint32) bool { return false }
			h.second()
		},
		"no client can write": func(h *linuxHolder) {
			h.program.cfg.Unwritable = func(uint32) bool { return true }
			h.second()
		},
	} {
		t.Run(name, func(t *testing.T) {
			h := newLinuxHolder(t)
			h.stat()
			h.second()
			if !h.waiting() {
				t.Fatal("no renewal is held after a request, want one")
			}

			event(h)
			if h.waiting() {
				t.Error("the renewal is still held, want it answered")
			}
		})
	}
}

// Opens wait for a SEQUENCE with which Linux checks its lease after an error or a timeout.
func TestOnlyPeriodicRenewalsAreHeld(t *testing.T) {
	for silence, want := range map[time.Duration]bool{0: false, 13 * time.Second: true, 20 * time.Second: false} {
		h := newLinuxHolder(t)
		h.elapse(silence)
		h.call()
		if got := h.waiting(); got != want {
			t.Errorf("a renewal after %v is held: %v, want %v", silence, got, want)
		}
	}
}

func TestPromptKeepsRequestsUnique(t *testing.T) {
	h := newLinuxHolder(t)
	undelegated := h.newClient("other").create("g", "content")
	change := []nfsv4.NfsArgop4{putfh(undelegated), write(nfsv4.Stateid4{}, 0, "x")}
	next := h.seqs[0] + 1

	for _, step := range []struct {
		what     string
		xid, seq uint32
		ops      []nfsv4.NfsArgop4
		want     nfsstatus.Status
	}{
		{"a new request", 1, next, change, state.PromptStatus},
		{"its second attempt", 2, next + 1, change, nfsstatus.ErrSeqMisordered},
		{"a late copy of the first", 1, next, change, state.PromptStatus},
		{"the renewal", 3, next, nil, nfsstatus.OK},
		{"a late copy of the second", 2, next + 1, change, nfsstatus.ErrSeqMisordered},
		{"the next request", 4, next + 1, change, nfsstatus.OK},
	} {
		h.calls = step.xid
		if got := h.transmit(0, step.seq, step.ops...); got != step.want {
			t.Fatalf("%s: got %v, want %v", step.what, got, step.want)
		}
	}

	h.elapse(5 * time.Second)
	if got := h.transmit(0, next+1, change...); got != nfsstatus.OK {
		t.Errorf("the retry of an executed request while a prompt is due: got %v, want its reply", got)
	}
}

func TestOtherReactionsToAPrompt(t *testing.T) {
	for _, oldKernel := range []bool{false, true} {
		h := newLinuxHolder(t)
		next := h.seqs[0] + 1
		for _, seq := range []uint32{next, next + 1} {
			_ = h.transmit(0, seq, putfh(h.fh), getattr(attrSize))
			h.calls++
		}

		if oldKernel {
			_ = h.transmit(0, 1, putfh(h.fh), getattr(attrSize))
			h.elapse(5 * time.Second)
			h.stat()
		} else {
			h.principal = "host/holder" // The state manager fills the gap.
			_ = h.transmit(0, next)
		}
		if h.waiting() || h.prompts > 0 {
			t.Errorf("old kernel: %v; got a held renewal or another prompt, want neither", oldKernel)
		}
	}
}

func TestIgnoredPromptsEnd(t *testing.T) {
	h := newLinuxHolder(t)
	for range 10 {
		h.elapse(5 * time.Second)
		h.calls++
		if h.transmit(0, h.seqs[0]+1, putfh(h.fh), getattr(attrSize)) == state.PromptStatus {
			h.prompts++
		} else {
			h.seqs[0]++
		}
	}
	if h.prompts != maxIgnoredPrompts {
		t.Errorf("got %d prompts, want %d", h.prompts, maxIgnoredPrompts)
	}
}

func TestOldFilesNeedAHeldRenewal(t *testing.T) {
	h := newLinuxHolder(t)
	h.program.cfg.Delegates = func(uint32) bool { return false }
	h.program.cfg.DelegatesOld = func(uint32) bool { return true }
	req := h.request(h.client.peekSequence(), putfh(h.fh), open("o", "f", 1|wantRead, 0, noCreate()))

	for _, prompted := range []bool{false, true} {
		if got := h.leader.ShouldDelegate(summarize(req), h.mono); got != prompted {
			t.Errorf("prompted: %v; ShouldDelegate returns %v, want the same", prompted, got)
		}
		h.stat()
	}
}

// BenchmarkSweepRenewals measures the leader's work in each second for 10,000 holders.
func BenchmarkSweepRenewals(b *testing.B) {
	s := newServer(b)
	s.program.cfg.HoldsRenewals = true
	leader := NewLeader(s.program, s.volume, 0)
	for client := range locks.ClientID(10_000) {
		leader.renewals.want(client)
	}

	for b.Loop() {
		leader.sweepRenewals(s.volume.Version(), 0)
	}
}
