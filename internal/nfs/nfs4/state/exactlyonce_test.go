package state

import (
	"fmt"
	"math/rand/v2"
	"testing"

	"holdfast/internal/wire/nfsstatus"
	"holdfast/test/tier"
)

// This test models nodes that lead one after another and share the replicated state (the stored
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
	stats    struct{ done, retries, replays, late, leaders int }
}

func newExactlyOnce(t *testing.T, seed uint64, slots int) *exactlyOnce {
	w := newWorld(t)
	_, session := w.client("a")
	model := &exactlyOnce{world: w, rng: rand.New(rand.NewPCG(seed, 3)), session: session, executed: map[int]int{}}

	// Half of the runs start close to sequence number wraparound.
	start := uint32(0)
	if seed%2 == 1 {
		start = ^uint32(0) - uint32(model.rng.IntN(60))
	}
	for slot := range slots {
		model.current = append(model.current, copyOfRequest{slot: slot, seq: start})
		model.answered = append(model.answered, true)
	}

	model.lead(int(start % 2))
	if start != 0 { // reads advanced the slots under an earlier leader
		model.tracker.firstOwnCounter = ^uint64(0)
	}
	return model
}

// lead makes a node the leader. It loads the replicated state and creates its own SessionTracker.
func (e *exactlyOnce) lead(node int) {
	e.node = node
	e.Tables = e.check()
	e.tracker = NewSessionTracker[int](TrackerConfig{}, e.NextCounter(), 0)
	e.stats.leaders++
}

// step makes one random event happen.
func (e *exactlyOnce) step() {
	slot := e.rng.IntN(len(e.current))
	switch percent := e.rng.IntN(100); {
	case percent < 25:
		e.send(slot)
	case percent < 60:
		if request, ok := takeOne(e.rng, &e.inSocket, e.node); ok {
			e.arrive(request)
		}
	case percent < 97:
		if request, ok := takeOne(e.rng, &e.pending, e.node); ok {
			e.propose(request)
		}
	default:
		e.lead(e.rng.IntN(3)) // possibly the same node
	}
}

// send sends the slot's request, or resends it if it is still unanswered.
func (e *exactlyOnce) send(slot int) {
	request := &e.current[slot]
	if e.answered[slot] {
		e.nextID++
		*request = copyOfRequest{slot: slot, seq: request.seq + 1, mutating: e.rng.IntN(3) == 0, id: e.nextID}
		e.answered[slot] = false
	} else {
		e.stats.retries++
	}

	request.node = e.node
	e.inSocket = append(e.inSocket, *request)
}

// takeOne takes a random copy that the node can see. Occasionally it also leaves the copy in place,
// to simulate a network duplicate.
func takeOne(rng *rand.Rand, from *[]copyOfRequest, node int) (copyOfRequest, bool) {
	if len(*from) == 0 {
		return copyOfRequest{}, false
	}

	i := rng.IntN(len(*from))
	request := (*from)[i]
	if request.node != node {
		return request, false
	}

	if rng.IntN(10) > 0 {
		*from = append((*from)[:i], (*from)[i+1:]...)
	}
	return request, true
}

// isCurrent reports whether the client waits for the answer to this copy's request.
func (e *exactlyOnce) isCurrent(request copyOfRequest) bool {
	return e.current[request.slot].id == request.id && !e.answered[request.slot]
}

// arrive passes a copy through the leader's SessionTracker. A read is answered at once.
func (e *exactlyOnce) arrive(request copyOfRequest) {
	args := SequenceArgs{Session: e.session, Slot: uint32(request.slot), Highest: 0, Seq: request.seq}
	status := e.tracker.Admit(e.Tables, args, 0, request.mutating, request.mutating)
	switch {
	case status != nfsstatus.OK && e.isCurrent(request):
		e.t.Fatalf("Admit of %+v, which the client waits for: got %v, want OK", request, status)
	case status != nfsstatus.OK:
		e.stats.late++
	case request.mutating:
		e.pending = append(e.pending, request)
	default:
		e.reply(request, request.id)
	}
}

// propose logs and applies the copy, unless the leader fails in between.
func (e *exactlyOnce) propose(request copyOfRequest) {
	if e.rng.IntN(20) == 0 {
		e.lead((e.node + 1) % 3)
		return
	}

	verdict, reply, status := e.BeginMutating(e.session, uint32(request.slot), request.seq, 0)
	switch {
	case status != nfsstatus.OK && e.isCurrent(request):
		e.t.Fatalf("BeginMutating of %+v, which the client waits for: got %v, want OK", request, status)
	case status != nfsstatus.OK:
		e.stats.late++
		return
	case verdict == Replay:
		e.stats.replays++
	default:
		e.executed[request.id]++
		if e.executed[request.id] > 1 {
			e.t.Fatalf("request %+v is executed twice, want at most once", request)
		}
		reply = fmt.Append(nil, request.id)
		e.Record(e.kv, e.session, uint32(request.slot), request.seq, 0, reply)
	}

	var id int
	_, _ = fmt.Sscan(string(reply), &id) // a damaged reply leaves 0, which is no request's ID
	e.reply(request, id)
}

// reply delivers a reply to the client, or loses it.
func (e *exactlyOnce) reply(request copyOfRequest, id int) {
	if e.rng.IntN(4) == 0 || !e.isCurrent(request) {
		return
	}

	if id != request.id {
		e.t.Fatalf("request %+v got the reply of request %d, want its own", request, id)
	}
	if request.mutating && e.executed[request.id] != 1 {
		e.t.Fatalf("the answered request %+v was executed %d times, want once", request, e.executed[request.id])
	}

	e.answered[request.slot] = true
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
				t.Fatalf("the failure above is from seed %d", seed)
			}
		}

		done += e.stats.done
		retries += e.stats.retries
		replays += e.stats.replays
		late += e.stats.late
		leaders += e.stats.leaders
	}

	t.Logf("%d requests answered, %d sent again, %d replayed, %d late copies refused, %d leaders",
		done, retries, replays, late, leaders)
	if done == 0 || replays == 0 || late == 0 {
		t.Errorf("got %d answers, %d replays and %d late copies, want some of each", done, replays, late)
	}
}
