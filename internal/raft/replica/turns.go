package replica

import (
	"container/heap"
	"net/netip"
)

// Turns are proposals that raft has no room for yet. Their senders take turns by bytes
// (self-clocked fair queueing, Golestani 1994): however many one sender has waiting, another's next
// waits for about as many of them as it has bytes itself. Those of one sender stay in order.
type Turns struct {
	// Sender says who sent an entry. nil: all are one's.
	Sender func(entry []byte) netip.Addr

	waiting turnHeap
	last    map[netip.Addr]uint64 // the end of each sender's last entry that waits
	now     uint64                // the end of the entry that left last
	added   uint64
}

// turnOf is an entry that waits. A sender's entries lie end to end on a scale of bytes, the first
// of them where others have got to; the first to end is the next.
type turnOf struct {
	entry  []byte
	sender netip.Addr
	end    uint64
	number uint64 // breaks ties
}

type turnHeap []turnOf

func (h turnHeap) Len() int { return len(h) }
func (h turnHeap) Less(i, j int) bool {
	return h[i].end < h[j].end || h[i].end == h[j].end && h[i].number < h[j].number
}
func (h turnHeap) Swap(i, j int) { h[i], h[j] = h[j], h[i] }
func (h *turnHeap) Push(x any)   { *h = append(*h, x.(turnOf)) }
func (h *turnHeap) Pop() any {
	last := len(*h) - 1
	t := (*h)[last]
	(*h)[last] = turnOf{}
	*h = (*h)[:last]
	return t
}

// Len returns how many entries wait.
func (t *Turns) Len() int { return len(t.waiting) }

// Drop forgets what waits.
func (t *Turns) Drop() { *t = Turns{Sender: t.Sender} }

// Propose hands entries to raft, after those that wait, as far as it has room; the rest waits. It
// returns how many bytes raft has taken.
func (t *Turns) Propose(c *Core, now int64, entries [][]byte) (bytes int64) {
	if len(t.waiting) == 0 { // mostly, and then there is room for all
		taken, _ := c.Propose(now, entries) // the error comes as an event, LeaderLost, or the transfer ends and we go on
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

func (t *Turns) add(entries [][]byte) {
	for _, e := range entries {
		var sender netip.Addr
		if t.Sender != nil {
			sender = t.Sender(e)
		}
		t.added++
		t.put(turnOf{e, sender, max(t.last[sender], t.now) + uint64(len(e)), t.added})
	}
}

func (t *Turns) put(e turnOf) {
	if t.last == nil {
		t.last = make(map[netip.Addr]uint64)
	}
	t.last[e.sender] = max(t.last[e.sender], e.end)
	heap.Push(&t.waiting, e)
}

// take returns the next entries, for as long as there is room for one more of its size after so
// many bytes.
func (t *Turns) take(room func(bytes uint64, size int) bool) (next []turnOf) {
	for bytes := uint64(0); len(t.waiting) > 0 && room(bytes, len(t.waiting[0].entry)); {
		e := heap.Pop(&t.waiting).(turnOf)
		if t.now = e.end; t.last[e.sender] == e.end {
			delete(t.last, e.sender) // it has nothing else waiting
		}
		next = append(next, e)
		bytes += uint64(len(e.entry))
	}
	return next
}
