package core

import (
	"container/heap"
	"net/netip"
)

// FairQueue holds the proposals that Raft has no capacity for yet. It shares capacity among senders
// by bytes (self-clocked fair queueing, Golestani 1994). An entry of n bytes waits for only about n
// bytes of another sender's backlog, however large that backlog is. Each sender's entries stay in
// order.
type FairQueue struct {
	// Sender returns the client that sent an entry, or the unspecified address for the leader's
	// own. If it is nil, all entries have the same sender.
	Sender func(entry []byte) netip.Addr

	waiting fairHeap
	last    map[netip.Addr]uint64 // virtual finish time of each sender's last queued entry
	now     uint64                // virtual finish time of the last dequeued entry
	added   uint64
	bulk    netip.Addr // sender of the last large entry
}

// fairEntry is a queued entry. A sender's entries lie end to end on a virtual time axis measured in
// bytes, starting at the current virtual time. The entry that finishes first is dequeued next.
type fairEntry struct {
	entry  []byte
	sender netip.Addr
	end    uint64
	number uint64 // breaks ties
}

type fairHeap []fairEntry

func (h fairHeap) Len() int { return len(h) }
func (h fairHeap) Less(i, j int) bool {
	return h[i].end < h[j].end || (h[i].end == h[j].end && h[i].number < h[j].number)
}
func (h fairHeap) Swap(i, j int) { h[i], h[j] = h[j], h[i] }
func (h *fairHeap) Push(x any)   { *h = append(*h, x.(fairEntry)) }
func (h *fairHeap) Pop() any {
	last := len(*h) - 1
	t := (*h)[last]
	(*h)[last] = fairEntry{}
	*h = (*h)[:last]
	return t
}

// Len returns the number of queued entries.
func (t *FairQueue) Len() int { return len(t.waiting) }

// Drop discards all queued entries.
func (t *FairQueue) Drop() { *t = FairQueue{Sender: t.Sender} }

// Propose adds entries to the queue and passes as many to Raft as it has capacity for. It returns
// the number of bytes that Raft accepted.
func (t *FairQueue) Propose(c *Core, now int64, entries [][]byte) (bytes int64) {
	for _, e := range entries {
		if sender := t.sender(e); len(e) > SmallBytes {
			t.bulk = sender
		} else if t.bulk.IsValid() && sender != t.bulk && !sender.IsUnspecified() {
			c.flowControl.share(now)
		}
	}
	if len(t.waiting) == 0 { // the common case, in which Raft usually accepts everything
		taken, _ := c.Propose(now, entries) // the error can be ignored: either a LeaderLost event follows, or the transfer ends and proposing resumes
		t.add(entries[taken:])
		return size(entries[:taken])
	}
	t.add(entries)
	next := t.take(c.admits)
	if len(next) == 0 {
		return 0
	}
	entries = make([][]byte, len(next))
	for i := range next {
		entries[i] = next[i].entry
	}
	taken, _ := c.Propose(now, entries)
	for _, refused := range next[taken:] {
		t.put(refused)
	}
	return size(entries[:taken])
}

func size(entries [][]byte) (bytes int64) {
	for _, e := range entries {
		bytes += int64(len(e))
	}
	return bytes
}

func (t *FairQueue) sender(entry []byte) netip.Addr {
	if t.Sender == nil {
		return netip.Addr{}
	}
	return t.Sender(entry)
}

func (t *FairQueue) add(entries [][]byte) {
	for _, e := range entries {
		sender := t.sender(e)
		t.added++
		t.put(fairEntry{e, sender, max(t.last[sender], t.now) + uint64(len(e)), t.added})
	}
}

func (t *FairQueue) put(e fairEntry) {
	if t.last == nil {
		t.last = make(map[netip.Addr]uint64)
	}
	t.last[e.sender] = max(t.last[e.sender], e.end)
	heap.Push(&t.waiting, e)
}

// take dequeues entries for as long as the callback returns true. The callback receives the bytes
// taken so far and the size of the next entry.
func (t *FairQueue) take(room func(bytes uint64, size int) bool) (next []fairEntry) {
	for bytes := uint64(0); len(t.waiting) > 0 && room(bytes, len(t.waiting[0].entry)); {
		e := heap.Pop(&t.waiting).(fairEntry)
		t.now = e.end
		if t.last[e.sender] == e.end {
			delete(t.last, e.sender) // the sender has no other queued entries
		}
		next = append(next, e)
		bytes += uint64(len(e.entry))
	}
	return next
}
