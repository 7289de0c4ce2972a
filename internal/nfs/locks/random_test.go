package locks

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"testing"

	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/test/tier"
)

// randomOps drives tables with seeded random operations, most of them valid. It keeps the IDs that
// it has received, including stale ones.
type randomOps struct {
	*world
	rng     *rand.Rand
	clients []ClientID
	sids    []StateID
	log     []string // outcomes, for comparing replicas
	v3      bool     // NFSv3 clients take part
	now     int64
}

func pick[T any](r *randomOps, from []T) (v T) {
	if len(from) == 0 {
		return v
	}
	// Prefer recent IDs, because old ones are likely to be stale.
	return from[max(len(from)-1-r.rng.IntN(12), 0)]
}

func (r *randomOps) note(args ...any) { r.log = append(r.log, fmt.Sprint(args...)) }

func (r *randomOps) keep(sid StateID, st nfsstatus.Status) {
	if st == nfsstatus.OK {
		r.sids = append(r.sids, sid)
	}
}

func (r *randomOps) lock() {
	a := &LockArgs{
		Client: pick(r, r.clients), Ino: schema.Ino(r.rng.IntN(5)), Handle: []byte("fh"), Type: LockType(1 + r.rng.IntN(4)),
		Offset: uint64(r.rng.IntN(50)), Length: uint64(1 + r.rng.IntN(20)), NewOwner: r.rng.IntN(3) > 0,
		StateID: pick(r, r.sids), Owner: []byte{byte('a' + r.rng.IntN(4))},
	}
	if r.rng.IntN(10) == 0 {
		a.Length = toEOF
	}
	r.aim(a.StateID, &a.Client, &a.Ino)
	a.StateID.Seqid = 0
	res, st := r.Opens.Lock(r.kv, a)
	r.note("lock", res, st)
	r.keep(res.StateID, st)
}

// aim usually sets the client and inode to match the stateid. Otherwise hardly any request would
// succeed.
func (r *randomOps) aim(sid StateID, id *ClientID, ino *schema.Ino) {
	o := r.Opens.byID[stateCounter(sid)]
	if l := r.Opens.lockStates[stateCounter(sid)]; l != nil {
		o = l.open
	}
	if o != nil && r.rng.IntN(10) > 0 {
		*id, *ino = o.client.id, o.file.ino
	}
}

// lockV3 sends a request from one of a few NFSv3 clients.
func (r *randomOps) lockV3() {
	ino := schema.Ino(r.rng.IntN(5))
	addr := fmt.Sprint("10.0.1.", r.rng.IntN(2))
	name := fmt.Sprint("ws", r.rng.IntN(2), ".example")
	l := V3Lock{V3Owner{addr, name, int32(r.rng.IntN(3))}, ino, r.rng.IntN(2) == 0, uint64(r.rng.IntN(50)), uint64(r.rng.IntN(20))}
	state := int32(1 + 2*r.rng.IntN(2))
	share := V3Share{Addr: addr, Name: name, Ino: ino, OH: []byte{byte(l.Svid)}, Access: uint32(r.rng.IntN(4)), Deny: uint32(r.rng.IntN(8) / 6)}
	switch n := r.rng.IntN(100); {
	case n < 50:
		d, freed, st := r.V3.LockV3(r.kv, &V3Request{V3Lock: l, State: state, Wait: r.rng.IntN(2) == 0, Handle: []byte("fh"), OH: []byte("oh")})
		r.note("v3 lock", d, freed, st)
	case n < 70:
		d, st := r.V3.UnlockV3(r.kv, &l)
		r.note("v3 unlock", d, st)
	case n < 75:
		d, st := r.V3.CancelV3(r.kv, &l)
		r.note("v3 cancel", d, st)
	case n < 80:
		d, svid, st := r.V3.TestV3(&l)
		r.note("v3 test", d, svid, st)
	case n < 85:
		r.note("v3 share", r.V3.ShareV3(r.kv, &share))
	case n < 90:
		r.note("v3 unshare", r.V3.UnshareV3(r.kv, &share))
	case n < 93:
		r.note("v3 restart", r.V3.RestartedV3(r.kv, addr, name[:3], state))
	default:
		grants := r.Queue.Grants()
		r.note("v3 grants", grants)
		if len(grants) == 0 {
			break
		}
		if id := grants[r.rng.IntN(len(grants))].ID; n < 97 {
			r.Queue.AckGrant(r.kv, id)
		} else {
			r.note("v3 take back", r.V3.RevokeGrant(r.kv, id))
		}
	}
}

// delegation grants, recalls, returns or revokes a delegation.
func (r *randomOps) delegation() {
	r.now += int64(r.rng.IntN(20e9))
	id := pick(r, r.clients)
	ino := schema.Ino(r.rng.IntN(5))
	switch n := r.rng.IntN(100); {
	case n < 55:
		sid, ok := r.Delegations.Delegate(r.kv, id, ino, []byte("fh"), r.now)
		r.note("delegate", sid, ok)
		if ok {
			r.keep(sid, nfsstatus.OK)
		}
	case n < 58:
		for _, held := range r.Delegations.Held(id) {
			r.Delegations.Recall(r.kv, held)
		}
		r.note("recall", r.Delegations.Recalls())
	case n < 62:
		r.Lapse(r.kv, id, r.now)
		r.note("lapse")
		r.note("lapse", r.CourtesyClientIDs())
		d, ok := r.RevokeOpens(r.kv, &OpenArgs{Ino: ino, Access: AccessBoth, Deny: uint32(n % 4)})
		r.note("revoke opens", d, ok)
		for _, l := range r.Locks() {
			d, ok := r.RevokeLock(r.kv, l.Ino, &LockConflict{Client: id, Owner: l.Owner})
			r.note("revoke lock", d, ok)
		}
	case n < 70:
		out, d := r.Delegations.BreakDelegations(r.kv, id, ino, r.now)
		r.note("disturb", out, d)
	case n < 85:
		sid := pick(r, r.sids)
		if del := r.Delegations.byID[stateCounter(sid)]; del != nil && del.file != nil {
			id, ino = del.client.id, del.file.ino
		}
		d, st := r.Delegations.ReturnDelegation(r.kv, id, ino, sid)
		r.note("give back", d, st)
	case n < 90:
		r.Lapse(r.kv, id, r.now)
		r.note("lapse", r.CourtesyClientIDs())
	case n < 93:
		r.note("return", r.Reinstate(r.kv, id))
	default:
		recalls := r.Delegations.Recalls()
		r.note("recalls", recalls, r.Delegations.TakeRecalling(), r.Delegations.StatusFlags(id))
		if len(recalls) == 0 {
			break
		}
		if one := recalls[r.rng.IntN(len(recalls))]; one.Revoked {
			r.Delegations.ForgetRevoked(r.kv, one.ID)
		} else {
			r.Delegations.MarkOverdue(r.kv, one.ID)
			r.note("overdue", r.Delegations.Recalls())
		}
	}
}

func (r *randomOps) step() {
	r.now += int64(r.rng.IntN(offerTimeout / 4))
	r.SetTime(r.now)
	id, ino, sid := pick(r, r.clients), schema.Ino(r.rng.IntN(5)), pick(r, r.sids)
	switch n := r.rng.IntN(100); {
	case r.rng.IntN(4) == 0:
		r.delegation()
	case r.v3 && r.rng.IntN(3) == 0:
		r.lockV3()
	case n < 8:
		l, _ := r.LimitForNewClient("10.0.0.1:700", 5)
		r.note("new client", l)
		if l == "" {
			r.clients = append(r.clients, r.client("owner"))
		}
	case n < 10:
		r.Lapse(r.kv, id, r.now)
	case n < 16:
		r.note("reinstate", r.Reinstate(r.kv, id))
	case n < 50:
		s, st := r.Opens.Open(r.kv, &OpenArgs{Client: id, Owner: []byte{byte('A' + r.rng.IntN(3))}, Ino: ino,
			Access: uint32(1 + r.rng.IntN(3)), Deny: uint32(r.rng.IntN(12) / 9), Reclaim: r.rng.IntN(20) == 0})
		r.note("open", s, st)
		r.keep(s, st)
	case n < 75:
		r.lock()
	case n < 85:
		r.aim(sid, &id, &ino)
		s, w, st := r.Opens.Unlock(r.kv, id, ino, sid, uint64(r.rng.IntN(50)), uint64(1+r.rng.IntN(30)))
		r.note("unlock", s, w, st)
		r.keep(s, st)
	case n < 88:
		r.aim(sid, &id, &ino)
		s, st := r.Opens.Downgrade(r.kv, id, ino, sid, uint32(1+r.rng.IntN(3)), 0)
		r.note("downgrade", s, st)
		r.keep(s, st)
	case n < 93:
		r.aim(sid, &id, &ino)
		sid.Seqid = 0
		c, st := r.Opens.Close(r.kv, id, ino, sid)
		r.note("close", c, st)
	case n < 94:
		offers := r.Queue.Offers()
		r.note("turns", offers)
		if len(offers) > 0 {
			r.note("pass over", r.Queue.SkipWaiter(r.kv, offers[r.rng.IntN(len(offers))].ID, r.rng.IntN(2) == 0))
		}
	case n < 96:
		r.note("free", r.Opens.FreeStateID(r.kv, id, sid))
	default:
		d, ok := r.ExpireClient(r.kv, id)
		r.note("expire", d, ok)
	}
}

func newRandomOps(t *testing.T, seed uint64) *randomOps { // every second seed includes NFSv3
	w := newWorld(t, func(l *Limits) {
		l.Clients = 24
		l.OpensPerClient = 8
		l.LocksPerClient = 12
		l.WaitersPerFile = 4
		l.Opens = 25
		l.Locks = 40
		l.Waiters = 6
		l.V3Waits = 12
		l.V3WaitsPerHost = 8
		l.Delegations = 10
		l.DelegationsPerClient = 4
	})
	return &randomOps{world: w, rng: rand.New(rand.NewPCG(seed, 7)), v3: seed%2 == 1}
}

// After any sequence of operations, Load from the mirror gives identical tables. A replica that
// continues from there, or runs the same operations from the start, stays byte-for-byte identical.
func TestReplicasAgree(t *testing.T) {
	done := map[string]int{}
	for seed := range tier.Size[uint64](30, 200) {
		one := newRandomOps(t, seed)
		two := newRandomOps(t, seed)
		for step := range 400 {
			one.step()
			if step%37 == 36 { // two restarts
				two.Table = checkLoad(t, two.Table, two.kv)
				two.Delegations.recalling = one.Delegations.recalling
			}
			two.step()
			if got, want := two.log[max(len(two.log)-1, 0):], one.log[max(len(one.log)-1, 0):]; fmt.Sprint(got) != fmt.Sprint(want) {
				t.Fatalf("seed %d step %d: %v, on the other replica %v", seed, step, want, got)
			}
			if step%20 == 0 {
				if a, b := dump(t, one.Table), dump(t, two.Table); a != b {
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
		checkLoad(t, one.Table, one.kv)
		c := one.Counts()
		done["opens"] += c.Opens
		done["locks"] += c.LockStates
		done["delegations"] += len(one.Delegations.byID)
	}
	t.Logf("left at the end of all runs: %v", done)
	if done["opens"] == 0 || done["locks"] == 0 || done["delegations"] == 0 {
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
		for ino := range r.Delegations.recentRecalls {
			r.Delegations.clearRecentRecall(r.kv, ino)
		}
		for addr := range r.Delegations.overdue {
			r.Delegations.clearOverdue(r.kv, addr)
		}
		if c := r.Counts(); c != (Counts{}) || len(r.kv.m) != 1 {
			t.Fatalf("seed %d: left %+v, %d keys", seed, c, len(r.kv.m))
		}
	}
}
