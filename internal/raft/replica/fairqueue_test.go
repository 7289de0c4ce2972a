//go:build !race

package replica

import (
	"net/netip"
	"slices"
	"testing"
	"time"

	"go.etcd.io/raft/v3/raftpb"

	"holdfast/internal/raft/core"
	"holdfast/internal/raft/durable/durabletest"
	"holdfast/internal/raft/transport"
)

var greedy, modest = netip.MustParseAddr("10.0.0.1"), netip.MustParseAddr("10.0.0.2")

// senderByte derives the sender of a test entry.
func senderByte(entry []byte) netip.Addr {
	if entry[0] == 'g' {
		return greedy
	}
	return modest
}

// slowDisk is a group of one under a simulated clock, whose disk has a fixed cost per write and per
// byte.
type slowDisk struct {
	*Manual
	latency time.Duration
	rate    int64 // bytes per second
	// packLatency is the additional cost of a write with large entries.
	packLatency time.Duration
	// throttled means that the process cannot run during a write, as if that used up its CPU quota.
	throttled bool
	// skipsCommits means that a new commit index alone takes no time, as with a real log.
	skipsCommits bool

	limit   writeLimit
	now     int64
	turns   core.FairQueue
	queue   []core.AppendWork
	writing []core.AppendWork
	done    int64 // when the current write completes
	fresh   [][]byte
	applied func(entry []byte)
}

func newSlowDisk(t *testing.T, latency time.Duration, rate int64) *slowDisk {
	disk := &slowDisk{
		latency: latency,
		rate:    rate,
		now:     1,
		turns:   core.FairQueue{Sender: senderByte},
		applied: func([]byte) {},
	}
	var err error
	disk.Manual, err = NewManual(disk.now, Config{
		ID:           1,
		Peers:        []transport.MemberID{1},
		Fresh:        true,
		Log:          new(durabletest.MemLog),
		Meta:         new(durabletest.MemMeta),
		StateMachine: durabletest.NewToySM(),
		Transport:    noTransport{},
		Clock:        wallClock{},
		Applied:      func(uint64, []byte, []byte, bool) {},
		Fatal:        func(err error) { t.Error(err) },
		Logger:       quiet,
	}, 1)
	if err != nil {
		t.Fatal(err)
	}
	return disk
}

// run advances the clock to until, one millisecond at a time.
func (d *slowDisk) run(t *testing.T, until time.Duration, each func()) {
	for ; d.now < int64(until); d.now += int64(time.Millisecond) {
		if d.throttled && d.now < d.done {
			continue
		}
		d.Core.Tick(d.now)
		each()

		if d.writing != nil && d.now >= d.done {
			for i := range d.writing {
				d.Core.AppendDone(d.now, &d.writing[i])
			}
			d.writing = nil
		}

		if len(d.fresh) > 0 || d.turns.Len() > 0 {
			d.turns.Propose(d.Core, d.now, d.fresh)
			d.fresh = nil
		}

		for {
			out := d.Core.Take()
			if len(out.Appends)+len(out.Applies) == 0 {
				break
			}
			d.queue = append(d.queue, out.Appends...)
			for i := range out.Applies {
				d.apply(out.Applies[i].Entries)
				d.Core.ApplyDone(d.now, &out.Applies[i])
			}
		}

		if d.writing == nil && len(d.queue) > 0 {
			d.write(t)
		}
	}
}

// apply bypasses the state machine, which would hash gigabytes.
func (d *slowDisk) apply(entries []raftpb.Entry) {
	for _, entry := range entries {
		if entry.Type == raftpb.EntryNormal && len(entry.Data) > 0 {
			d.applied(entry.Data)
		}
	}
}

// write starts a write of the queued work, up to the limit of one write.
func (d *slowDisk) write(t *testing.T) {
	n, bytes := 0, int64(0)
	for ; n < len(d.queue) && bytes < int64(d.limit.bytes()); n++ {
		for _, e := range d.queue[n].Entries {
			bytes += int64(len(e.Data))
		}
	}

	d.writing = d.queue[:n:n]
	d.queue = d.queue[n:]
	if err := d.Append(d.writing); err != nil {
		t.Fatal(err)
	}

	took := d.latency + time.Duration(bytes*int64(time.Second)/d.rate)
	if bytes > core.SmallBytes {
		took += d.packLatency
	}
	mustSync := slices.ContainsFunc(d.writing, func(work core.AppendWork) bool { return work.Sync })
	if d.skipsCommits && !mustSync {
		took = 0
	}
	d.limit.record(int(bytes), took)
	d.done = d.now + int64(took)
}

// TestGreedySender keeps 128 MiB from one sender in flight. Another sender's small entries must
// hardly wait, and the disk must stay just as busy.
func TestGreedySender(t *testing.T) {
	for _, tt := range []struct {
		name    string
		latency time.Duration
		rate    int64
	}{
		{"a slow disk", 8 * time.Millisecond, 40 << 20},
		{"a faster one", time.Millisecond, 200 << 20},
		{"a long way", 80 * time.Millisecond, 400 << 20},
	} {
		t.Run(tt.name, func(t *testing.T) {
			disk := newSlowDisk(t, tt.latency, tt.rate)
			large := make([]byte, 1<<20)
			small := make([]byte, 4096)
			large[0] = 'g'
			small[0] = 'm'

			var sent, next int64 // for the small entry
			var longest time.Duration
			written := 0
			disk.applied = func(entry []byte) {
				if entry[0] == 'g' {
					written++
					disk.fresh = append(disk.fresh, entry)
					return
				}
				longest = max(longest, time.Duration(disk.now-sent))
				sent = 0
				next = disk.now + int64(5*time.Millisecond)
			}

			const begin, end = time.Second, 6 * time.Second
			disk.run(t, begin-300*time.Millisecond, func() {})
			disk.fresh = append(disk.fresh, small) // a client has opened a file
			disk.run(t, begin, func() {})

			longest = 0
			for range 128 {
				disk.fresh = append(disk.fresh, large)
			}
			disk.run(t, end, func() {
				if sent == 0 && disk.now >= next {
					sent = disk.now
					disk.fresh = append(disk.fresh, small)
				}
			})

			if most := 3*tt.latency + 5*core.QueueTime/2; longest == 0 || longest > most {
				t.Errorf("a small entry took %v, want at most %v", longest, most)
			}

			full := minWriteLimit * int64(time.Second) / (int64(tt.latency) + minWriteLimit*int64(time.Second)/tt.rate)
			rate := int64(written) << 20 / int64((end-begin)/time.Second)
			t.Logf("longest %v, %d MiB/s of %d", longest, rate>>20, full>>20)
			if rate < full*3/4 {
				t.Errorf("the greedy one writes %d bytes a second, want %d", rate, full)
			}
		})
	}
}

// TestLoneSender checks that large writes keep a disk busy that flushes slowly, as long as no other
// client waits behind them, and that the first that does is soon served as quickly as ever.
func TestLoneSender(t *testing.T) {
	const rate = 24 << 20
	disk := newSlowDisk(t, 15*time.Millisecond, rate)
	large := make([]byte, 1<<20)
	small := make([]byte, 4096)
	large[0] = 'g'
	small[0] = 'm'

	var sent int64
	var waits []time.Duration
	written := 0
	disk.applied = func(entry []byte) {
		if entry[0] == 'g' {
			written += len(entry)
			disk.fresh = append(disk.fresh, entry)
		} else if sent != 0 {
			waits = append(waits, time.Duration(disk.now-sent))
			sent = 0
		}
	}

	disk.run(t, 700*time.Millisecond, func() {})
	disk.fresh = append(disk.fresh, small)
	disk.run(t, time.Second, func() {})

	disk.fresh = slices.Repeat([][]byte{large}, 64)
	disk.run(t, 3*time.Second, func() {})
	written = 0
	disk.run(t, 23*time.Second, func() {})
	if got := written / 20; got < rate*93/100 {
		t.Errorf("the lone sender writes %d bytes a second to a disk of %d, want at least 93%% of that", got, rate)
	}

	disk.run(t, 30*time.Second, func() {
		if sent == 0 {
			sent = disk.now
			disk.fresh = append(disk.fresh, small)
		}
	})
	if slices.Max(waits) > core.BulkQueueTime*3/2 || slices.Max(waits[6:]) > 5*core.QueueTime/2 {
		t.Errorf("another client waited %v, want at most %v, and %v after the first six",
			waits, core.BulkQueueTime*3/2, 5*core.QueueTime/2)
	}
}

// TestChangingDisk changes the speed of a disk under a stream of large writes that never pauses.
// Each phase starts with what flow control has learned in the previous one.
func TestChangingDisk(t *testing.T) {
	const ms = time.Millisecond
	disk := newSlowDisk(t, ms, 50<<20)
	large := make([]byte, 1<<20)
	large[0] = 'g'

	var writtenMiB int
	var sent int64 // when the small entry in flight was sent, or 0
	var waits []time.Duration
	disk.applied = func(entry []byte) {
		if entry[0] == 'g' {
			writtenMiB++
			disk.fresh = append(disk.fresh, entry)
			return
		}
		waits = append(waits, time.Duration(disk.now-sent))
		sent = 0
	}
	sendSmall := func() {
		if sent == 0 {
			sent = disk.now
			disk.fresh = append(disk.fresh, []byte("modest"))
		}
	}

	disk.run(t, 700*ms, func() {})
	disk.run(t, time.Second, sendSmall)
	disk.fresh = append(disk.fresh, slices.Repeat([][]byte{large}, 64)...)

	for _, phase := range []struct {
		name      string
		flush     time.Duration
		diskMiB   int64 // per second
		throttled bool
		wantMiB   int           // per second
		wantWait  time.Duration // the median for another client; 0 if there is none
	}{
		{name: "fast flushes", diskMiB: 50, wantMiB: 47},
		{name: "slow flushes", flush: 30 * ms, diskMiB: 100, wantMiB: 60},
		{name: "slow flushes, shared", flush: 30 * ms, diskMiB: 100, wantMiB: 25, wantWait: 400 * ms},
		{name: "fast again, shared", diskMiB: 50, wantMiB: 47, wantWait: 150 * ms},
		{name: "short of CPU, shared", diskMiB: 5, throttled: true, wantMiB: 4, wantWait: 250 * ms},
	} {
		disk.latency = phase.flush
		disk.packLatency = 2 * phase.flush
		disk.rate = phase.diskMiB << 20
		disk.throttled = phase.throttled
		otherClient := func() {}
		if phase.wantWait > 0 {
			otherClient = sendSmall
		}

		const seconds = 10 // to adapt, and again to measure
		disk.run(t, time.Duration(disk.now)+seconds*time.Second, otherClient)
		writtenMiB = 0
		waits = nil
		disk.run(t, time.Duration(disk.now)+seconds*time.Second, otherClient)

		t.Logf("%s: %d MiB/s", phase.name, writtenMiB/seconds)
		if got := writtenMiB / seconds; got < phase.wantMiB {
			t.Errorf("%s: got %d MiB/s, want at least %d", phase.name, got, phase.wantMiB)
		}
		slices.Sort(waits)
		if phase.wantWait > 0 && (len(waits) == 0 || waits[len(waits)/2] > phase.wantWait) {
			t.Errorf("%s: small entries took %v, want a median of at most %v", phase.name, waits, phase.wantWait)
		}
	}
}

// TestSmallBesideLarge checks that the time to transfer a large entry is no reason for a longer
// queue. The disk takes as long for one MiB as for its flushes.
func TestSmallBesideLarge(t *testing.T) {
	disk := newSlowDisk(t, 15*time.Millisecond, 20<<20)
	disk.packLatency = 30 * time.Millisecond
	disk.skipsCommits = true
	large := make([]byte, 1<<20)
	large[0] = 'g'

	var writtenMiB, smallWrites int
	disk.applied = func(entry []byte) {
		if entry[0] == 'g' {
			writtenMiB++
		} else {
			smallWrites++
		}
		disk.fresh = append(disk.fresh, entry)
	}

	// The large writer has had the disk to itself, so flow control has never seen a small entry.
	disk.run(t, time.Second, func() {})
	disk.fresh = slices.Repeat([][]byte{large}, 64)
	disk.run(t, 5*time.Second, func() {})
	disk.fresh = append(disk.fresh, []byte("modest"))
	disk.run(t, 10*time.Second, func() {})

	const seconds = 30
	writtenMiB = 0
	smallWrites = 0
	disk.run(t, (10+seconds)*time.Second, func() {})
	t.Logf("in %d s: %d small writes, %d MiB", seconds, smallWrites, writtenMiB)
	if smallWrites < 7*seconds || writtenMiB < 9*seconds {
		t.Errorf("got %d small writes and %d MiB a second, want at least 7 and 9",
			smallWrites/seconds, writtenMiB/seconds)
	}
}

// TestMixedWriters has two clients that copy files of a few MiB to a disk with slow flushes. Their
// small entries are queued behind large ones, so none of them may ever be timed alone.
func TestMixedWriters(t *testing.T) {
	disk := newSlowDisk(t, 30*time.Millisecond, 100<<20)
	disk.packLatency = 60 * time.Millisecond
	disk.skipsCommits = true

	for _, client := range []byte{'g', 'm'} {
		large := make([]byte, 1<<20)
		large[0] = client
		file := append(slices.Repeat([][]byte{large}, 7), []byte{client})
		disk.fresh = append(disk.fresh, slices.Repeat(file, 4)...)
	}

	writtenMiB := 0
	disk.applied = func(entry []byte) {
		writtenMiB += len(entry) >> 20
		disk.fresh = append(disk.fresh, entry)
	}
	const seconds = 30
	disk.run(t, seconds*time.Second, func() {})

	// With one entry in each write, the disk would take 10 MiB a second.
	if rate := writtenMiB / seconds; rate < 50 {
		t.Errorf("got %d MiB a second, want at least 50", rate)
	}
}

func TestWriteLimit(t *testing.T) {
	var limit writeLimit
	for _, step := range []struct {
		name  string
		bytes int
		took  time.Duration
		want  int
	}{
		{"a small write at first", 4096, time.Microsecond, minWriteLimit},
		{"half the time", 8 << 20, writeTime / 2, 16 << 20},
		{"a fast disk", 8 << 20, 0, maxWriteLimit},
		{"a small write in between", 4096, writeTime / 4, maxWriteLimit},
		{"the disk slows down", 1 << 20, writeTime, minWriteLimit},
	} {
		limit.record(step.bytes, step.took)
		if got := limit.bytes(); got != step.want {
			t.Errorf("%s: the limit is %d bytes, want %d", step.name, got, step.want)
		}
	}
}

// TestIdleDiskIsForgiven checks that slow writes are not held against a disk permanently if no
// others follow.
func TestIdleDiskIsForgiven(t *testing.T) {
	disk := newSlowDisk(t, time.Millisecond, 100<<20)
	disk.run(t, time.Second, func() {})

	disk.latency = 900 * time.Millisecond
	disk.fresh = append(disk.fresh, []byte("modest"))
	disk.run(t, 5*time.Second, func() {})
	if got := time.Duration(disk.Core.DiskLatency()); got < 100*time.Millisecond {
		t.Fatalf("after a slow write, the latency is %v, want at least 100ms", got)
	}

	disk.run(t, time.Minute, func() {})
	if got := time.Duration(disk.Core.DiskLatency()); got > 20*time.Millisecond {
		t.Errorf("after an idle minute, the latency is %v, want at most 20ms", got)
	}
}
