package locks

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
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

// pick returns a random one of the last elements, or the zero value if there are none.
func pick[T any](r *randomOps, from []T) (v T) {
	if len(from) == 0 {
		return v
	}

	// Prefer recent IDs, because old ones are likely to be stale.
	age := r.rng.IntN(12)
	return from[max(len(from)-1-age, 0)]
}

func (r *randomOps) note(args ...any) { r.log = append(r.log, fmt.Sprint(args...)) }

// lastOutcome returns the end of the log: one outcome, or none at first.
func (r *randomOps) lastOutcome() []string {
	if len(r.log) == 0 {
		return nil
	}
	return r.log[len(r.log)-1:]
}

// keep remembers the stateid of a successful operation for later ones.
func (r *randomOps) keep(sid StateID, status nfsstatus.Status) {
	if status == nfsstatus.OK {
		r.sids = append(r.sids, sid)
	}
}

func (r *randomOps) lock() {
	args := &LockArgs{
		Client:   pick(r, r.clients),
		Ino:      schema.Ino(r.rng.IntN(5)),
		Handle:   []byte("fh"),
		Type:     LockType(1 + r.rng.IntN(4)),
		Offset:   uint64(r.rng.IntN(50)),
		Length:   uint64(1 + r.rng.IntN(20)),
		NewOwner: r.rng.IntN(3) > 0,
		StateID:  pick(r, r.sids),
		Owner:    []byte{byte('a' + r.rng.IntN(4))},
	}
	if r.rng.IntN(10) == 0 {
		args.Length = toEOF
	}

	r.aim(args.StateID, &args.Client, &args.Ino)
	args.StateID.Seqid = 0
	res, status := r.Opens.Lock(r.kv, args)
	r.note("lock", res, status)
	r.keep(res.StateID, status)
}

// aim usually sets the client and inode to match the stateid. Otherwise hardly any request would
// succeed.
func (r *randomOps) aim(sid StateID, id *ClientID, ino *schema.Ino) {
	open := r.Opens.byID[stateCounter(sid)]
	if lock := r.Opens.lockStates[stateCounter(sid)]; lock != nil {
		open = lock.open
	}

	if open != nil && r.rng.IntN(10) > 0 {
		*id = open.client.id
		*ino = open.file.ino
	}
}

// lockV3 sends a request from one of a few NFSv3 clients.
func (r *randomOps) lockV3() {
	ino := schema.Ino(r.rng.IntN(5))
	addr := fmt.Sprint("10.0.1.", r.rng.IntN(2))
	name := fmt.Sprint("ws", r.rng.IntN(2), ".example")
	lock := V3Lock{
		V3Owner: V3Owner{Addr: addr, Name: name, Svid: int32(r.rng.IntN(3))},
		Ino:     ino,
		Write:   r.rng.IntN(2) == 0,
		Offset:  uint64(r.rng.IntN(50)),
		Length:  uint64(r.rng.IntN(20)),
	}
	state := int32(1 + 2*r.rng.IntN(2))
	share := V3Share{
		Addr:   addr,
		Name:   name,
		Ino:    ino,
		OH:     []byte{byte(lock.Svid)},
		Access: uint32(r.rng.IntN(4)),
		Deny:   uint32(r.rng.IntN(8) / 6),
	}

	switch percent := r.rng.IntN(100); {
	case percent < 50:
		conflict, freed, status := r.V3.LockV3(r.kv, &V3Request{
			V3Lock:   lock,
			NSMState: state,
			Wait:     r.rng.IntN(2) == 0,
			Handle:   []byte("fh"),
			OH:       []byte("oh"),
		})
		r.note("v3 lock", conflict, freed, status)
	case percent < 70:
		d, status := r.V3.UnlockV3(r.kv, &lock)
		r.note("v3 unlock", d, status)
	case percent < 75:
		d, status := r.V3.CancelV3(r.kv, &lock)
		r.note("v3 cancel", d, status)
	case percent < 80:
		conflict, svid, status := r.V3.TestV3(&lock)
		r.note("v3 test", conflict, svid, status)
	case percent < 85:
		r.note("v3 share", r.V3.ShareV3(r.kv, &share))
	case percent < 90:
		r.note("v3 unshare", r.V3.UnshareV3(r.kv, &share))
	case percent < 93:
		r.note("v3 restart", r.V3.RestartedV3(r.kv, addr, name[:3], state))
	default:
		grants := r.Queue.Grants()
		r.note("v3 grants", grants)
		if len(grants) == 0 {
			break
		}

		id := grants[r.rng.IntN(len(grants))].ID
		if percent < 97 {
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

	switch percent := r.rng.IntN(100); {
	case percent < 55:
		sid, ok := r.Delegations.Delegate(r.kv, id, ino, []byte("fh"), Terms(ino), r.now)
		r.note("delegate", sid, ok)
		if ok {
			r.keep(sid, nfsstatus.OK)
		}
	case percent < 58:
		for _, held := range r.Delegations.Held(id) {
			r.Delegations.Recall(r.kv, held)
		}
		r.note("recall", r.Delegations.Recalls())
	case percent < 62:
		r.Lapse(r.kv, id, r.now)
		r.note("lapse")
		r.note("lapse", r.CourtesyClientIDs())

		d, ok := r.RevokeOpens(r.kv, &OpenArgs{Ino: ino, Access: AccessBoth, Deny: uint32(percent % 4)})
		r.note("revoke opens", d, ok)
		for _, l := range r.Locks() {
			d, ok := r.RevokeLock(r.kv, l.Ino, &LockConflict{Client: id, Owner: l.Owner})
			r.note("revoke lock", d, ok)
		}
	case percent < 70:
		waits, d := r.Delegations.BreakDelegations(r.kv, id, ino, r.now)
		r.note("disturb", waits, d)
	case percent < 85:
		sid := pick(r, r.sids)
		if del := r.Delegations.byID[stateCounter(sid)]; del != nil && del.file != nil {
			id = del.client.id
			ino = del.file.ino
		}
		d, status := r.Delegations.ReturnDelegation(r.kv, id, ino, sid)
		r.note("give back", d, status)
	case percent < 90:
		r.Lapse(r.kv, id, r.now)
		r.note("lapse", r.CourtesyClientIDs())
	case percent < 93:
		r.note("return", r.Reinstate(r.kv, id))
	default:
		recalls := r.Delegations.Recalls()
		r.note("recalls", recalls, r.Delegations.TakeRecalling(), r.Delegations.StatusFlags(id))
		if len(recalls) == 0 {
			break
		}

		recall := recalls[r.rng.IntN(len(recalls))]
		if recall.Revoked {
			r.Delegations.ForgetRevoked(r.kv, recall.ID)
		} else {
			r.Delegations.MarkOverdue(r.kv, recall.ID)
			r.note("overdue", r.Delegations.Recalls())
		}
	}
}

// step advances the time and runs one random operation.
func (r *randomOps) step() {
	r.now += int64(r.rng.IntN(offerTimeout / 4))
	r.SetTime(r.now)

	id := pick(r, r.clients)
	ino := schema.Ino(r.rng.IntN(5))
	sid := pick(r, r.sids)

	switch percent := r.rng.IntN(100); {
	case r.rng.IntN(4) == 0:
		r.delegation()
	case r.v3 && r.rng.IntN(3) == 0:
		r.lockV3()
	case percent < 8:
		limit, _ := r.LimitForNewClient("10.0.0.1:700", 5)
		r.note("new client", limit)
		if limit == "" {
			r.clients = append(r.clients, r.client("owner"))
		}
	case percent < 10:
		r.Lapse(r.kv, id, r.now)
	case percent < 16:
		r.note("reinstate", r.Reinstate(r.kv, id))
	case percent < 50:
		next, status := r.Opens.Open(r.kv, &OpenArgs{
			Client:  id,
			Owner:   []byte{byte('A' + r.rng.IntN(3))},
			Ino:     ino,
			Access:  uint32(1 + r.rng.IntN(3)),
			Deny:    uint32(r.rng.IntN(12) / 9), // DenyRead, one time in four
			Reclaim: r.rng.IntN(20) == 0,
		})
		r.note("open", next, status)
		r.keep(next, status)
	case percent < 75:
		r.lock()
	case percent < 85:
		r.aim(sid, &id, &ino)
		next, woken, status := r.Opens.Unlock(r.kv, id, ino, sid, uint64(r.rng.IntN(50)), uint64(1+r.rng.IntN(30)))
		r.note("unlock", next, woken, status)
		r.keep(next, status)
	case percent < 88:
		r.aim(sid, &id, &ino)
		next, status := r.Opens.Downgrade(r.kv, id, ino, sid, uint32(1+r.rng.IntN(3)), 0)
		r.note("downgrade", next, status)
		r.keep(next, status)
	case percent < 93:
		r.aim(sid, &id, &ino)
		sid.Seqid = 0
		closed, status := r.Opens.Close(r.kv, id, ino, sid)
		r.note("close", closed, status)
	case percent < 94:
		offers := r.Queue.Offers()
		r.note("turns", offers)
		if len(offers) > 0 {
			offer := offers[r.rng.IntN(len(offers))]
			r.note("pass over", r.Queue.SkipWaiter(r.kv, offer.ID, r.rng.IntN(2) == 0))
		}
	case percent < 96:
		r.note("free", r.Opens.FreeStateID(r.kv, id, sid))
	default:
		d, ok := r.ExpireClient(r.kv, id)
		r.note("expire", d, ok)
	}
}

// newRandomOps returns a driver of tables with low limits. Odd seeds include NFSv3.
func newRandomOps(t *testing.T, seed uint64) *randomOps {
	world := newWorld(t, func(limits *Limits) {
		limits.Clients = 24
		limits.OpensPerClient = 8
		limits.LocksPerClient = 12
		limits.WaitersPerFile = 4
		limits.Opens = 25
		limits.Locks = 40
		limits.Waiters = 6
		limits.V3Waits = 12
		limits.V3WaitsPerHost = 8
		limits.Delegations = 10
		limits.DelegationsPerClient = 4
	})
	return &randomOps{world: world, rng: rand.New(rand.NewPCG(seed, 7)), v3: seed%2 == 1}
}

// After any sequence of operations, Load from the KV gives identical tables. A replica that
// continues from there, or runs the same operations from the start, stays byte-for-byte identical.
func TestReplicasAgree(t *testing.T) {
	done := map[string]int{}
	for seed := range tier.Size[uint64](30, 200) {
		one := newRandomOps(t, seed)
		two := newRandomOps(t, seed)
		for step := range 400 {
			one.step()
			if step%37 == 36 { // the second replica restarts
				two.Table = checkLoad(t, two.Table, two.kv)
				two.Delegations.hasNewRecalls = one.Delegations.hasNewRecalls
			}
			two.step()

			if !slices.Equal(two.lastOutcome(), one.lastOutcome()) {
				t.Fatalf("seed %d step %d: the restarting replica got %v, want %v",
					seed, step, two.lastOutcome(), one.lastOutcome())
			}
			if step%20 == 0 {
				want := dump(t, one.Table)
				got := dump(t, two.Table)
				if got != want {
					t.Fatalf("seed %d step %d: the restarting replica has\n%s\nwant\n%s", seed, step, got, want)
				}
			}
			if t.Failed() {
				t.Fatalf("the failure above is from seed %d, step %d: %v", seed, step, one.lastOutcome())
			}
		}

		if !maps.Equal(one.kv.m, two.kv.m) {
			t.Fatalf("seed %d: the restarting replica has the KV %x, want %x", seed, two.kv.m, one.kv.m)
		}
		checkLoad(t, one.Table, one.kv)

		c := one.Counts()
		done["opens"] += c.Opens
		done["locks"] += c.LockStates
		done["delegations"] += len(one.Delegations.byID)
	}

	t.Logf("left at the end of all runs: %v", done)
	if done["opens"] == 0 || done["locks"] == 0 || done["delegations"] == 0 {
		t.Errorf("the runs ended with %v, want some of each", done)
	}
}

// An emptied volume leaves nothing behind in memory or in the KV.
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
		for addr := range r.Delegations.overdueAtByAddr {
			r.Delegations.endPenalty(r.kv, addr)
		}

		if c := r.Counts(); c != (Counts{}) || len(r.kv.m) != 1 {
			t.Fatalf("seed %d: left %+v and %d keys, want no state and 1 key", seed, c, len(r.kv.m))
		}
	}
}
