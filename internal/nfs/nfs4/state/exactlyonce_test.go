package state

import (
	"fmt"
	"math/rand/v2"
	"testing"

	"holdfast/internal/wire/nfsstatus"
	"holdfast/test/tier"
)

// This test models nodes that lead one after another and share the replicated state (the mirrored
// tables). A client with a few slots sends requests, some of them mutating. Each transmission is a
// copy that goes to the current leader. It may sit there, in a socket or an unscheduled goroutine,
// for a random time and across any number of leader changes. A copy that a leader receives passes
// its SessionTracker. A mutating copy is then pending until it is proposed, which may also be
// delayed, and is lost if the leader changes between proposal and commit. Replies get lost too. The
// client retries until it has the reply, and only then reuses the slot.

// copyOfRequest is one request in flight.
type copyOfRequest struct {
	node     int
	slot     int
	seq      uint32
	mutating bool
	id       int // identifies the request in its write and its reply
}

type exactlyOnce struct {
	*world
	rng     *rand.Rand
	node    int // the current leader
	tracker *SessionTracker[int]
	session SessionID

	inSocket []copyOfRequest
	pending  []copyOfRequest // admitted, to be proposed
	executed map[int]int     // by request id
	current  []copyOfRequest // the outstanding request on each of the client's slots
	answered []bool
	nextID   int
	stats    struct{ done, retries, replays, IsLateDuplicate, leaders int }
}

func newExactlyOnce(t *testing.T, seed uint64, slots int) *exactlyOnce {
	w := newWorld(t)
	_, s := w.client("a")
	e := &exactlyOnce{world: w, rng: rand.New(rand.NewPCG(seed, 3)), session: s, executed: map[int]int{}}
	// Half of the runs start close to sequence number wraparound.
	start := uint32(0)
	if seed%2 == 1 {
		start = ^uint32(0) - uint32(e.rng.IntN(60))
	}
	for slot := range slots {
		e.current = append(e.current, copyOfRequest{slot: slot, seq: start})
		e.answered = append(e.answered, true)
	}
	e.lead(int(start % 2))
	if start != 0 { // reads advanced the slots under an earlier leader
		e.tracker.next = ^uint64(0)
	}
	return e
}

// lead makes a node the leader. It loads the replicated state and creates its own SessionTracker.
func (e *exactlyOnce) lead(node int) {
	e.node = node
	e.Tables = e.check()
	e.tracker = NewSessionTracker[int](TrackerConfig{}, e.NextCounter(), 0)
	e.stats.leaders++
}

func (e *exactlyOnce) step() {
	slot := e.rng.IntN(len(e.current))
	switch n := e.rng.IntN(100); {
	case n < 25:
		e.send(slot)
	case n < 60:
		if c, ok := takeOne(e.rng, &e.inSocket, e.node); ok {
			e.arrive(c)
		}
	case n < 97:
		if c, ok := takeOne(e.rng, &e.pending, e.node); ok {
			e.propose(c)
		}
	default:
		e.lead(e.rng.IntN(3)) // possibly the same node
	}
}

// send sends the slot's request, or resends it if it is still unanswered.
func (e *exactlyOnce) send(slot int) {
	c := &e.current[slot]
	if e.answered[slot] {
		e.nextID++
		*c = copyOfRequest{slot: slot, seq: c.seq + 1, mutating: e.rng.IntN(3) == 0, id: e.nextID}
		e.answered[slot] = false
	} else {
		e.stats.retries++
	}
	c.node = e.node
	e.inSocket = append(e.inSocket, *c)
}

// takeOne takes a random copy that the node can see. Occasionally it also leaves the copy in place,
// to simulate a network duplicate.
func takeOne(rng *rand.Rand, from *[]copyOfRequest, node int) (copyOfRequest, bool) {
	if len(*from) == 0 {
		return copyOfRequest{}, false
	}
	i := rng.IntN(len(*from))
	c := (*from)[i]
	if c.node != node {
		return c, false
	}
	if rng.IntN(10) > 0 {
		*from = append((*from)[:i], (*from)[i+1:]...)
	}
	return c, true
}

// isCurrent reports whether the client waits for the answer to this copy's request.
func (e *exactlyOnce) isCurrent(c copyOfRequest) bool {
	return e.current[c.slot].id == c.id && !e.answered[c.slot]
}

func (e *exactlyOnce) arrive(c copyOfRequest) {
	st := e.tracker.Admit(e.Tables, SequenceArgs{Session: e.session, Slot: uint32(c.slot), Highest: 0, Seq: c.seq}, 0, c.mutating, c.mutating)
	switch {
	case st != nfsstatus.OK && e.isCurrent(c):
		e.t.Fatalf("the request that the client waits for is refused: %+v: %d", c, st)
	case st != nfsstatus.OK:
		e.stats.IsLateDuplicate++
	case c.mutating:
		e.pending = append(e.pending, c)
	default:
		e.reply(c, c.id)
	}
}

// propose logs and applies the copy, unless the leader fails in between.
func (e *exactlyOnce) propose(c copyOfRequest) {
	if e.rng.IntN(20) == 0 {
		e.lead((e.node + 1) % 3)
		return
	}
	v, reply, st := e.BeginMutating(e.session, uint32(c.slot), c.seq, 0)
	switch {
	case st != nfsstatus.OK && e.isCurrent(c):
		e.t.Fatalf("the request that the client waits for is refused in apply: %+v: %d", c, st)
	case st != nfsstatus.OK:
		e.stats.IsLateDuplicate++
		return
	case v == Replay:
		e.stats.replays++
	default:
		e.executed[c.id]++
		if e.executed[c.id] > 1 {
			e.t.Fatalf("request executed twice: %+v", c)
		}
		reply = fmt.Append(nil, c.id)
		e.Record(e.kv, e.session, uint32(c.slot), c.seq, 0, reply)
	}
	var id int
	fmt.Sscan(string(reply), &id)
	e.reply(c, id)
}

// reply delivers a reply to the client, or loses it.
func (e *exactlyOnce) reply(c copyOfRequest, id int) {
	if e.rng.IntN(4) == 0 || !e.isCurrent(c) {
		return
	}
	if id != c.id {
		e.t.Fatalf("request %+v got the reply of request %d", c, id)
	}
	if c.mutating && e.executed[c.id] != 1 {
		e.t.Fatalf("request answered but executed %d times: %+v", e.executed[c.id], c)
	}
	e.answered[c.slot] = true
	e.stats.done++
}

// Requests are delayed, duplicated and lost, and leaders change. Each mutating request must be
// executed exactly once if it is answered and at most once otherwise, and must get its own reply.
// The client must never be told that its slot is misordered.
func TestExactlyOnceAcrossFailovers(t *testing.T) {
	seeds := tier.Size[uint64](40, 300)
	var done, retries, replays, late, leaders int
	for seed := range seeds {
		e := newExactlyOnce(t, seed, 3)
		for range 1500 {
			e.step()
			if t.Failed() {
				t.Fatalf("seed %d", seed)
			}
		}
		done = done + e.stats.done
		retries = retries + e.stats.retries
		replays = replays + e.stats.replays
		late = late + e.stats.IsLateDuplicate
		leaders = leaders + e.stats.leaders
	}
	t.Logf("%d requests answered, %d sent again, %d replayed, %d late copies refused, %d leaders", done, retries, replays, late, leaders)
	if done == 0 || replays == 0 || late == 0 {
		t.Error("the dice never fell on a retry or a late copy: the test shows nothing")
	}
}
