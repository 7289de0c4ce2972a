package core

import (
	"container/heap"
	"net/netip"

	"holdfast/internal/storage/wal"
)

// FairQueue holds the proposals that Raft has no capacity for yet. It shares capacity among senders
// by bytes (self-clocked fair queueing, Golestani 1994). An entry of n bytes waits for only about n
// bytes of another sender's backlog, however large that backlog is. Each sender's entries stay in
// order.
type FairQueue struct {
	// Sender returns the client that sent an entry, or the unspecified address for the leader's
	// own. If it is nil, all entries have the same sender.
	Sender func(entry []byte) netip.Addr

	waiting      fairHeap
	lastFinish   map[netip.Addr]uint64 // virtual finish time of each sender's last queued entry
	virtualNow   uint64                // virtual finish time of the last dequeued entry
	entriesAdded uint64
	bulkSender   netip.Addr // sender of the last large entry
	sums         preparedSums
}

// fairEntry is a queued entry. A sender's entries lie end to end on a virtual time axis measured in
// bytes, starting at the current virtual time. The entry that finishes first is dequeued next.
type fairEntry struct {
	entry  []byte
	sender netip.Addr
	finish uint64
	number uint64 // breaks ties
}

type fairHeap []fairEntry

func (h fairHeap) Len() int { return len(h) }

func (h fairHeap) Less(i, j int) bool {
	if h[i].finish != h[j].finish {
		return h[i].finish < h[j].finish
	}
	return h[i].number < h[j].number
}

func (h fairHeap) Swap(i, j int) { h[i], h[j] = h[j], h[i] }
func (h *fairHeap) Push(x any)   { *h = append(*h, x.(fairEntry)) }

func (h *fairHeap) Pop() any {
	last := len(*h) - 1
	entry := (*h)[last]
	(*h)[last] = fairEntry{} // lets the garbage collector free the data
	*h = (*h)[:last]
	return entry
}

// Len returns the number of queued entries.
func (q *FairQueue) Len() int { return len(q.waiting) }

// Drop discards all queued entries.
func (q *FairQueue) Drop() { *q = FairQueue{Sender: q.Sender} }

// AddSums supplies the results of SumsFor for entries of the next call of Propose. Checksums that
// are not supplied are computed when Raft accepts their entries.
func (q *FairQueue) AddSums(sums wal.Sums) {
	if q.sums == nil {
		q.sums = make(preparedSums)
	}
	for _, sum := range sums {
		q.sums[&sum.Data[0]] = sum
	}
}

// Propose adds entries to the queue and passes as many to Raft as it has capacity for. It returns
// the number of bytes that Raft accepted.
func (q *FairQueue) Propose(core *Core, now int64, entries [][]byte) (bytes int64) {
	// Flow control shortens Raft's queue while one client's small entries wait behind another's
	// large ones. The leader's own entries, whose address is unspecified, do not count.
	for _, entry := range entries {
		sender := q.sender(entry)
		otherClient := sender != q.bulkSender && !sender.IsUnspecified()
		if len(entry) > SmallBytes {
			q.bulkSender = sender
		} else if q.bulkSender.IsValid() && otherClient {
			core.flowControl.noteContention(now)
		}
	}

	// In the common case nothing is waiting, and Raft accepts everything. The errors of Propose can
	// be ignored: either a LeaderLost event follows, or the transfer ends and proposing resumes.
	if len(q.waiting) == 0 {
		taken, _ := core.propose(now, entries, q.sums)
		q.add(entries[taken:])
		return totalBytes(entries[:taken])
	}

	q.add(entries)
	next := q.take(core.admits)
	if len(next) == 0 {
		return 0
	}

	batch := make([][]byte, len(next))
	for i := range next {
		batch[i] = next[i].entry
	}

	taken, _ := core.propose(now, batch, q.sums)
	for _, refused := range next[taken:] {
		q.put(refused)
	}
	return totalBytes(batch[:taken])
}

func totalBytes(entries [][]byte) (bytes int64) {
	for _, e := range entries {
		bytes += int64(len(e))
	}
	return bytes
}

func (q *FairQueue) sender(entry []byte) netip.Addr {
	if q.Sender == nil {
		return netip.Addr{}
	}
	return q.Sender(entry)
}

// add queues new entries, each behind the earlier ones of its sender.
func (q *FairQueue) add(entries [][]byte) {
	for _, entry := range entries {
		sender := q.sender(entry)
		// A sender that was idle starts at the current virtual time. Otherwise its idle period
		// would let a whole backlog of its entries overtake those of the other senders.
		start := max(q.lastFinish[sender], q.virtualNow)
		q.entriesAdded++
		q.put(fairEntry{entry: entry, sender: sender, finish: start + uint64(len(entry)), number: q.entriesAdded})
	}
}

// put queues an entry that already has its finish time.
func (q *FairQueue) put(queued fairEntry) {
	if q.lastFinish == nil {
		q.lastFinish = make(map[netip.Addr]uint64)
	}
	q.lastFinish[queued.sender] = max(q.lastFinish[queued.sender], queued.finish)
	heap.Push(&q.waiting, queued)
}

// take dequeues entries for as long as the callback returns true. The callback receives the bytes
// taken so far and the size of the next entry.
func (q *FairQueue) take(fits func(bytes uint64, size int) bool) []fairEntry {
	var next []fairEntry
	var bytes uint64
	for len(q.waiting) > 0 && fits(bytes, len(q.waiting[0].entry)) {
		queued := heap.Pop(&q.waiting).(fairEntry)
		q.virtualNow = queued.finish
		if q.lastFinish[queued.sender] == queued.finish {
			delete(q.lastFinish, queued.sender) // the sender has no other queued entries
		}

		next = append(next, queued)
		bytes += uint64(len(queued.entry))
	}
	return next
}
