package state

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"net/netip"
	"slices"
	"testing"

	"holdfast/internal/nfs/locks"
	"holdfast/internal/wire/nfsstatus"
)

// randomOps drives tables with seeded random operations, most of them valid.
type randomOps struct {
	*world
	rng      *rand.Rand
	clients  []locks.ClientID
	sessions []SessionID
	log      []string // outcomes, for comparing replicas
}

// pick prefers recent IDs, because old ones are likely to be stale.
func pick[T any](r *randomOps, from []T) (v T) {
	if len(from) == 0 {
		return v
	}

	age := r.rng.IntN(12)
	return from[max(len(from)-1-age, 0)]
}

func (r *randomOps) note(args ...any) { r.log = append(r.log, fmt.Sprint(args...)) }

// exchangeAndCreate goes through the steps of a mount, and sometimes stops early.
func (r *randomOps) exchangeAndCreate() {
	args := exchange(fmt.Sprint("owner", r.rng.IntN(6)), byte(r.rng.IntN(3)))
	args.Update = r.rng.IntN(8) == 0
	args.Principal.UID = uint32(r.rng.IntN(8) / 7) // another user, one time in eight
	exchanged, status := r.ExchangeID(r.kv, args)
	r.note("exchange", exchanged, status)
	if status != nfsstatus.OK || r.rng.IntN(4) == 0 {
		return
	}
	r.clients = append(r.clients, exchanged.Client)

	seq := exchanged.Sequence - uint32(r.rng.IntN(5)/4) // the previous number, one time in five
	verdict, _, status := r.BeginCreateSession(exchanged.Client, seq)
	r.note("begin create", verdict, status)
	if status != nfsstatus.OK || verdict != New {
		return
	}

	attrs := chanAttrs
	attrs.MaxRequests = uint32(1 + r.rng.IntN(5))
	created, status := r.CreateSession(r.kv, &CreateSessionArgs{
		Client:    exchanged.Client,
		Principal: args.Principal,
		Flags:     uint32(r.rng.IntN(8)),
		Fore:      attrs,
		Back:      attrs,
		CBProgram: r.rng.Uint32(),
		CBSec:     []byte("x"),
	})
	r.note("create", created, status)
	r.RecordCreateSession(r.kv, exchanged.Client, seq, created.Session[:])
	if status == nfsstatus.OK {
		r.sessions = append(r.sessions, created.Session)
	}

	if r.rng.IntN(8) > 0 {
		r.note("complete", r.ReclaimComplete(r.kv, exchanged.Client))
	}
}

// slot sends a mutating request on a random slot.
func (r *randomOps) slot() {
	id := pick(r, r.sessions)
	slot := uint32(r.rng.IntN(6))
	seq := uint32(r.rng.IntN(40))
	fingerprint := uint32(r.rng.IntN(2))

	verdict, reply, st := r.BeginMutating(id, slot, seq, fingerprint)
	r.note("mutating", verdict, reply, st)
	if verdict == New && st == nfsstatus.OK {
		r.Record(r.kv, id, slot, seq, fingerprint, make([]byte, r.rng.IntN(300)))
	}
}

func (r *randomOps) step() {
	id := pick(r, r.clients)
	switch r.rng.IntN(12) {
	case 0, 1, 2:
		r.exchangeAndCreate()
	case 3:
		r.note("destroy session", r.DestroySession(r.kv, pick(r, r.sessions)))
	case 4:
		r.note("destroy client", r.destroyClient(id))
	case 5:
		r.Lapse(r.kv, id, 1)
		_, evicted := r.locks.EvictCourtesyClient(r.kv, netip.MustParseAddr("10.0.0.1"))
		r.note("evict", evicted, r.locks.Budget.TakeLimit())
	default:
		r.slot()
	}

	r.locks.Budget.TakeLimit()
}

// TestReplicasAgree checks that a replica that restarts from its KV now and then stays
// identical to one that does not, and that nothing is left once all clients are gone.
func TestReplicasAgree(t *testing.T) {
	for seed := range uint64(30) {
		var replicas [2]*randomOps
		for i := range replicas {
			r := &randomOps{rng: rand.New(rand.NewPCG(seed, 7)), world: newWorld(t, func(l *Limits) {
				l.Clients = 24
				l.Sessions = 8
				l.SessionsPerClient = 3
				l.ReplyBytes = 3000
				l.ReplyPerClient = 1000
			})}

			for step := range 400 {
				r.step()
				if i == 1 && step%37 == 36 {
					r.Tables = r.check()
				}
			}
			replicas[i] = r
		}

		one, two := replicas[0], replicas[1]
		if !slices.Equal(one.log, two.log) || !maps.Equal(one.kv.m, two.kv.m) {
			t.Fatalf("seed %d: the replica that restarts has other outcomes or records, want the same", seed)
		}

		for _, c := range two.Clients() {
			two.locks.ExpireClient(two.kv, c.ID)
		}
		if _, used := two.locks.Budget.Usage(); used != 0 || len(two.owners) != 0 || len(two.kv.m) != 1 {
			t.Fatalf("seed %d: left %d bytes, %d owners, %d keys; want 0, 0, 1",
				seed, used, len(two.owners), len(two.kv.m))
		}
	}
}
