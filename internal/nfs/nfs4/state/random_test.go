package state

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"testing"

	"holdfast/internal/volume"
)

// randomOps drives tables with seeded random operations, most of them valid. It keeps the IDs that
// it has received, including stale ones.
type randomOps struct {
	*world
	rng      *rand.Rand
	clients  []ClientID
	sessions []SessionID
	sids     []StateID
	log      []string // outcomes, for comparing replicas
	v3       bool     // NFSv3 clients take part
	now      int64
}

func pick[T any](r *randomOps, from []T) (v T) {
	if len(from) == 0 {
		return v
	}
	// Prefer recent IDs, because old ones are likely to be stale.
	return from[max(len(from)-1-r.rng.IntN(12), 0)]
}

func (r *randomOps) note(args ...any) { r.log = append(r.log, fmt.Sprint(args...)) }

func (r *randomOps) keep(sid StateID, st Status) {
	if st == OK {
		r.sids = append(r.sids, sid)
	}
}

func (r *randomOps) exchangeAndCreate() {
	a := exchange(fmt.Sprint("owner", r.rng.IntN(6)), byte(r.rng.IntN(3)))
	a.Update = r.rng.IntN(8) == 0
	a.Principal.UID = uint32(r.rng.IntN(8) / 7)
	x, st := r.ExchangeID(r.kv, a)
	r.note("exchange", x, st)
	if st != OK || r.rng.IntN(4) == 0 {
		return
	}
	r.clients = append(r.clients, x.Client)
	seq := x.Sequence - uint32(r.rng.IntN(5)/4)
	v, _, st := r.BeginCreateSession(x.Client, seq)
	r.note("begin create", v, st)
	if st != OK || v != New {
		return
	}
	attrs := chanAttrs
	attrs.MaxRequests = uint32(1 + r.rng.IntN(5))
	c, st := r.CreateSession(r.kv, &CreateSessionArgs{Client: x.Client, Principal: a.Principal, Flags: uint32(r.rng.IntN(8)), Fore: attrs, Back: attrs, CBProgram: r.rng.Uint32(), CBSec: []byte("x")})
	r.note("create", c, st)
	r.RecordCreateSession(r.kv, x.Client, seq, c.Session[:])
	if st == OK {
		r.sessions = append(r.sessions, c.Session)
	}
	if r.rng.IntN(8) > 0 {
		r.note("complete", r.ReclaimComplete(r.kv, x.Client))
	}
}

func (r *randomOps) slot() {
	id, slot, seq := pick(r, r.sessions), uint32(r.rng.IntN(6)), uint32(r.rng.IntN(40))
	fingerprint := uint32(r.rng.IntN(2))
	v, reply, st := r.BeginMutating(id, slot, seq, fingerprint)
	r.note("mutating", v, reply, st)
	if v == New && st == OK {
		r.Record(r.kv, id, slot, seq, fingerprint, make([]byte, r.rng.IntN(300)))
	}
}

func (r *randomOps) lock() {
	a := &LockArgs{
		Client: pick(r, r.clients), Ino: volume.Ino(r.rng.IntN(5)), Handle: []byte("fh"), Type: LockType(1 + r.rng.IntN(4)),
		Offset: uint64(r.rng.IntN(50)), Length: uint64(1 + r.rng.IntN(20)), NewOwner: r.rng.IntN(3) > 0,
		StateID: pick(r, r.sids), Owner: []byte{byte('a' + r.rng.IntN(4))},
	}
	if r.rng.IntN(10) == 0 {
		a.Length = toEOF
	}
	r.aim(a.StateID, &a.Client, &a.Ino)
	a.StateID.Seqid = 0
	res, st := r.Lock(r.kv, a)
	r.note("lock", res, st)
	r.keep(res.StateID, st)
}

// aim usually sets the client and inode to match the stateid. Otherwise hardly any request would
// succeed.
func (r *randomOps) aim(sid StateID, id *ClientID, ino *volume.Ino) {
	o := r.Tables.opens[stateCounter(sid)]
	if l := r.Tables.locks[stateCounter(sid)]; l != nil {
		o = l.open
	}
	if o != nil && r.rng.IntN(10) > 0 {
		*id, *ino = o.client.id, o.file.ino
	}
}

// lockV3 sends a request from one of a few NFSv3 clients.
func (r *randomOps) lockV3() {
	ino := volume.Ino(r.rng.IntN(5))
	addr, name := fmt.Sprint("10.0.1.", r.rng.IntN(2)), fmt.Sprint("ws", r.rng.IntN(2), ".example")
	l := V3Lock{V3Owner{addr, name, int32(r.rng.IntN(3))}, ino, r.rng.IntN(2) == 0, uint64(r.rng.IntN(50)), uint64(r.rng.IntN(20))}
	state := int32(1 + 2*r.rng.IntN(2))
	share := V3Share{Addr: addr, Name: name, Ino: ino, OH: []byte{byte(l.Svid)}, Access: uint32(r.rng.IntN(4)), Deny: uint32(r.rng.IntN(8) / 6)}
	switch n := r.rng.IntN(100); {
	case n < 50:
		d, freed, st := r.LockV3(r.kv, &V3Request{V3Lock: l, State: state, Wait: r.rng.IntN(2) == 0, Handle: []byte("fh"), OH: []byte("oh")})
		r.note("v3 lock", d, freed, st)
	case n < 70:
		d, st := r.UnlockV3(r.kv, &l)
		r.note("v3 unlock", d, st)
	case n < 75:
		d, st := r.CancelV3(r.kv, &l)
		r.note("v3 cancel", d, st)
	case n < 80:
		d, svid, st := r.TestV3(&l)
		r.note("v3 test", d, svid, st)
	case n < 85:
		r.note("v3 share", r.ShareV3(r.kv, &share))
	case n < 90:
		r.note("v3 unshare", r.UnshareV3(r.kv, &share))
	case n < 93:
		r.note("v3 restart", r.RestartedV3(r.kv, addr, name[:3], state))
	default:
		grants := r.Grants()
		r.note("v3 grants", grants)
		if len(grants) == 0 {
			break
		}
		if id := grants[r.rng.IntN(len(grants))].ID; n < 97 {
			r.AckGrant(r.kv, id)
		} else {
			r.note("v3 take back", r.RevokeGrant(r.kv, id))
		}
	}
}

// delegation grants, recalls, returns or revokes a delegation.
func (r *randomOps) delegation() {
	r.now += int64(r.rng.IntN(20e9))
	id, ino := pick(r, r.clients), volume.Ino(r.rng.IntN(5))
	switch n := r.rng.IntN(100); {
	case n < 55:
		give := r.Delegate
		if n < 25 {
			give = func(kv KV, id ClientID, ino volume.Ino, fh []byte, now int64) (StateID, bool) {
				return r.DelegateWrite(kv, id, ino, fh, uint64(now), now)
			}
		}
		sid, ok := give(r.kv, id, ino, []byte("fh"), r.now)
		r.note("delegate", sid, ok)
		if ok {
			r.keep(sid, OK)
		}
	case n < 58:
		for _, held := range r.Held(id) {
			r.Recall(r.kv, held)
		}
		r.note("recall", r.Recalls())
	case n < 62:
		r.Lapse(r.kv, id, r.now)
		r.note("lapse", r.Courtesy())
		d, ok := r.RevokeOpens(r.kv, &OpenArgs{Ino: ino, Access: AccessBoth, Deny: uint32(n % 4)})
		r.note("revoke opens", d, ok)
		for _, l := range r.Locks() {
			d, ok := r.RevokeLock(r.kv, l.Ino, &Denied{Client: id, Owner: l.Owner})
			r.note("revoke lock", d, ok)
		}
	case n < 70:
		out, d := r.BreakDelegations(r.kv, id, ino, r.now)
		r.note("disturb", out, d)
	case n < 85:
		sid := pick(r, r.sids)
		if del := r.delegations[stateCounter(sid)]; del != nil && del.file != nil {
			id, ino = del.client.id, del.file.ino
		}
		d, st := r.ReturnDelegation(r.kv, id, ino, sid)
		r.note("give back", d, st)
	case n < 90:
		r.Lapse(r.kv, id, r.now)
		r.note("lapse", r.Courtesy())
	case n < 93:
		r.note("return", r.Reinstate(r.kv, id))
	default:
		recalls := r.Recalls()
		r.note("recalls", recalls, r.TakeRecalling(), r.StatusFlags(id))
		if len(recalls) == 0 {
			break
		}
		if one := recalls[r.rng.IntN(len(recalls))]; one.Revoked {
			r.ForgetRevoked(r.kv, one.ID)
		} else {
			r.MarkOverdue(r.kv, one.ID)
			r.note("overdue", r.Recalls())
		}
	}
}

func (r *randomOps) step() {
	r.now += int64(r.rng.IntN(offerTimeout / 4))
	r.SetTime(r.now)
	id, ino, sid := pick(r, r.clients), volume.Ino(r.rng.IntN(5)), pick(r, r.sids)
	switch n := r.rng.IntN(100); {
	case r.rng.IntN(4) == 0:
		r.delegation()
	case r.v3 && r.rng.IntN(3) == 0:
		r.lockV3()
	case n < 8:
		r.exchangeAndCreate()
	case n < 28:
		r.slot()
	case n < 50:
		s, st := r.Open(r.kv, &OpenArgs{Client: id, Owner: []byte{byte('A' + r.rng.IntN(3))}, Ino: ino,
			Access: uint32(1 + r.rng.IntN(3)), Deny: uint32(r.rng.IntN(12) / 9), Reclaim: r.rng.IntN(20) == 0})
		r.note("open", s, st)
		r.keep(s, st)
	case n < 75:
		r.lock()
	case n < 85:
		r.aim(sid, &id, &ino)
		s, w, st := r.Unlock(r.kv, id, ino, sid, uint64(r.rng.IntN(50)), uint64(1+r.rng.IntN(30)))
		r.note("unlock", s, w, st)
		r.keep(s, st)
	case n < 88:
		r.aim(sid, &id, &ino)
		s, st := r.Downgrade(r.kv, id, ino, sid, uint32(1+r.rng.IntN(3)), 0)
		r.note("downgrade", s, st)
		r.keep(s, st)
	case n < 93:
		r.aim(sid, &id, &ino)
		sid.Seqid = 0
		c, st := r.Close(r.kv, id, ino, sid)
		r.note("close", c, st)
	case n < 94:
		offers := r.Offers()
		r.note("turns", offers)
		if len(offers) > 0 {
			r.note("pass over", r.SkipWaiter(r.kv, offers[r.rng.IntN(len(offers))].ID, r.rng.IntN(2) == 0))
		}
	case n < 96:
		r.note("free", r.FreeStateID(r.kv, id, sid))
	case n < 97:
		r.note("destroy session", r.DestroySession(r.kv, pick(r, r.sessions)))
	case n < 98:
		r.note("destroy client", r.DestroyClientID(r.kv, id))
	default:
		d, ok := r.ExpireClient(r.kv, id)
		r.note("expire", d, ok)
	}
}

func newRandomOps(t *testing.T, seed uint64) *randomOps { // every second seed includes NFSv3
	w := newWorld(t, func(l *Limits) {
		l.Clients, l.SessionsPerClient, l.OpensPerClient, l.LocksPerClient, l.WaitersPerFile, l.ReplyPerClient = 8, 3, 8, 12, 4, 1000
		l.Sessions, l.Opens, l.Locks, l.ReplyBytes, l.Waiters = 12, 25, 40, 3000, 6
		l.V3Waits, l.V3WaitsPerHost = 12, 8
		l.Delegations, l.DelegationsPerClient = 10, 4
	})
	return &randomOps{world: w, rng: rand.New(rand.NewPCG(seed, 7)), v3: seed%2 == 1}
}

// After any sequence of operations, Load from the mirror gives identical tables. A replica that
// continues from there, or runs the same operations from the start, stays byte-for-byte identical.
func TestReplicasAgree(t *testing.T) {
	done := map[string]int{}
	for seed := range uint64(60) {
		one, two := newRandomOps(t, seed), newRandomOps(t, seed)
		for step := range 400 {
			one.step()
			if step%37 == 36 { // two restarts
				two.Tables = checkLoad(t, two.Tables, two.kv)
				two.recalling = one.recalling
			}
			two.step()
			if got, want := two.log[len(two.log)-1:], one.log[len(one.log)-1:]; fmt.Sprint(got) != fmt.Sprint(want) {
				t.Fatalf("seed %d step %d: %v, on the other replica %v", seed, step, want, got)
			}
			if step%20 == 0 {
				if a, b := dump(t, one.Tables), dump(t, two.Tables); a != b {
					t.Fatalf("seed %d step %d: tables differ:\n%s\nand\n%s", seed, step, a, b)
				}
			}
			if t.Failed() {
				t.Fatalf("seed %d step %d: %v", seed, step, one.log[len(one.log)-1])
			}
		}
		if !maps.Equal(one.kv.m, two.kv.m) {
			t.Fatalf("seed %d: mirrors differ", seed)
		}
		checkLoad(t, one.Tables, one.kv)
		c := one.Counts()
		done["opens"] += c.Opens
		done["locks"] += c.LockStates
		done["sessions"] += c.Sessions
		done["delegations"] += len(one.delegations)
	}
	t.Logf("left at the end of all runs: %v", done)
	if done["opens"] == 0 || done["locks"] == 0 || done["sessions"] == 0 || done["delegations"] == 0 {
		t.Error("the operations hardly get anywhere: the test shows nothing")
	}
}

// An emptied volume leaves nothing behind in memory or mirror.
func TestNothingLeaks(t *testing.T) {
	for seed := range uint64(20) {
		r := newRandomOps(t, seed)
		for range 300 {
			r.step()
		}
		for _, c := range r.Clients() {
			r.ExpireClient(r.kv, c.ID)
		}
		for ino := range r.recentRecalls {
			r.clearRecentRecall(r.kv, ino)
		}
		for addr := range r.overdue {
			r.clearOverdue(r.kv, addr)
		}
		if c := r.Counts(); c != (Counts{}) || len(r.owners) != 0 || len(r.kv.m) != 1 {
			t.Fatalf("seed %d: left %+v, %d owners, %d keys", seed, c, len(r.owners), len(r.kv.m))
		}
	}
}
