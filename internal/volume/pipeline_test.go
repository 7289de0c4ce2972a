package volume

import (
	"errors"
	"math/rand/v2"
	"slices"
	"testing"

	"holdfast/internal/storage/store"
	"holdfast/internal/volume/content"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/rpc/rpctest"
	"holdfast/internal/wire/xdr"
)

// execute takes the rest of log through Execute in one batch, and leaves it unfinished.
func (s *site) execute(log []logged) {
	s.t.Helper()
	s.log = log
	first := s.v.Applied() + 1
	var entries [][]byte
	for _, next := range log[first-1:] {
		entries = append(entries, next.entry)
	}

	s.fn = func(tx *Tx) { log[tx.Index()-1].fn(tx) }
	check(s.t, s.v.Execute(first, entries, func([]byte) bool { return true }))
}

// laggingSite returns a replica with a file that has an unfinished overwrite.
func laggingSite(t *testing.T) (node *site, written schema.Ino) {
	leader := newSite(t)
	written = leader.create("written")
	leader.ok(leader.write(written, 0, oldBlocks, false /* bulk */))

	node = newSite(t)
	node.follow(leader.log, leader.v.Applied())
	leader.ok(leader.write(written, 0, newBlocks, false /* bulk */))
	node.execute(leader.log)
	return node, written
}

var oldBlocks, newBlocks = noise(1, 2*content.BlockBytes), noise(2, 2*content.BlockBytes)

func (s *site) wantObject(ino schema.Ino, want []byte, after string) {
	s.t.Helper()
	got := make([]byte, len(want))
	check(s.t, s.mem.ReadObject(uint64(ino), 0, got))
	if !slices.Equal(got, want) {
		s.t.Fatalf("after %s: the object begins with %.4x, want %.4x", after, got, want)
	}
}

// On a full disk, the writes would wait for space.
func TestReadsDoNotWaitForWrites(t *testing.T) {
	const block = content.BlockBytes
	leader := newSite(t)
	ino := leader.create("f")
	leader.ok(leader.write(ino, 0, oldBlocks, false /* bulk */))
	node := newSite(t)
	node.follow(leader.log, leader.v.Applied())

	for _, change := range []func() nfsstatus.Status{
		func() nfsstatus.Status { return leader.write(ino, block, newBlocks[:block+10], false /* bulk */) },
		func() nfsstatus.Status { return leader.write(ino, 2*block+10, []byte("append"), false /* bulk */) },
		func() nfsstatus.Status { return leader.truncate(ino, block) },
		func() nfsstatus.Status { return leader.write(ino, block+100, []byte("in a hole"), false /* bulk */) },
		func() nfsstatus.Status { return leader.write(ino, 3*block, newBlocks, true /* bulk */) },
	} {
		leader.ok(change())
		node.execute(leader.log)

		want, _, err := leader.read(ino, 0, 8*block)
		check(t, err)
		node.wantData(ino, 0, want)
		node.wantData(ino, block-1, want[block-1:])
		node.wantObject(ino, oldBlocks, "a read")
	}
}

// TestReplayOnFullDisk replays more than a node could keep in memory, and serves it from the log.
func TestReplayOnFullDisk(t *testing.T) {
	const block = content.BlockBytes
	leader := newSite(t)
	ino := leader.create("f")
	leader.ok(leader.write(ino, 0, oldBlocks, false /* bulk */))
	node := newSite(t)
	node.follow(leader.log, leader.v.Applied())

	leader.ok(leader.write(ino, block, newBlocks[:block+10], false /* bulk */))
	leader.ok(leader.allocate(ino, 16*block, 4<<20))
	for range 10 {
		leader.ok(leader.write(ino, 0, newBlocks[:block], false /* bulk */))
	}
	leader.ok(leader.write(ino, 4*block, newBlocks, true /* bulk */))
	want, _, err := leader.read(ino, 0, 8*block)
	check(t, err)

	backlog := node.v.Backlog
	reads := 0
	backlog.AllowRedo(func(index uint64) ([]byte, error) {
		reads++
		return leader.log[index-1].entry, nil
	})
	backlog.SetReplayEnd(leader.v.Applied())
	backlog.DetachOnFullDisk()
	node.follow(leader.log, leader.v.Applied())

	node.wantData(ino, 0, want[:block])
	if reads != 1 {
		t.Errorf("a block that was written many times took %d entries to read, want 1", reads)
	}
	node.wantData(ino, 0, want)
	node.wantObject(ino, oldBlocks, "the replay and a read")
	if backlog.MemoryBytes() != 0 || backlog.Bytes() < 4<<20 {
		t.Errorf("the backlog has %d of %d bytes in memory, want none of all", backlog.MemoryBytes(), backlog.Bytes())
	}

	for backlog.Bytes() > 0 {
		check(t, backlog.WriteNext())
	}
	node.wantData(ino, 0, want)
}

func TestUnwrittenDataIsCopiedOnce(t *testing.T) {
	// The number itself depends on what the compiler inlines.
	want := readUnwritten(t, 0 /* overwrites */)
	if got := readUnwritten(t, 100 /* overwrites */); got > want {
		t.Errorf("got %v allocations, want %v: none for the overwritten data", got, want)
	}
}

// readUnwritten checks a read of blocks that have been overwritten a number of times, and are only
// in the backlog. It returns the allocations with which the read takes its copy of them.
func readUnwritten(t *testing.T, overwrites int) (allocations float64) {
	leader := newSite(t)
	ino := leader.create("f")
	for range overwrites {
		leader.ok(leader.write(ino, 0, oldBlocks, false /* bulk */))
	}
	leader.ok(leader.write(ino, 0, newBlocks, false /* bulk */))
	node := newSite(t)
	node.execute(leader.log)

	var plan *content.Plan
	span := content.Range{File: uint64(ino), First: 0, End: 2}
	check(t, node.v.Blocks.ViewBlocks(func(records *content.Txn) { plan = records.Plan(span) }))
	var objects store.Store
	allocations = testing.AllocsPerRun(10, func() { objects, _ = node.v.base.ObjectsFor(plan) })

	// The entries' memory is reused before the read takes place.
	for i, finished := range leader.log {
		check(t, node.v.Finish(uint64(i+1)))
		clear(finished.entry)
	}
	got := make([]byte, len(newBlocks))
	faults, err := plan.Read(objects, content.Cache, got)
	if err != nil || faults.Any() || !slices.Equal(got, newBlocks) {
		t.Errorf("got %.4x, %+v, %v, want %.4x", got, faults, err, newBlocks)
	}
	return allocations
}

func TestCheckpointSweepsWithoutWaitingForWrites(t *testing.T) {
	leader := newSite(t)
	ino := leader.create("f")
	leader.ok(leader.write(ino, 0, oldBlocks, false /* bulk */))
	leader.ok(leader.write(leader.create("packed"), 0, oldBlocks, true /* bulk */))
	leader.remove("packed")
	node := newSite(t)
	node.follow(leader.log, leader.v.Applied())

	leader.ok(leader.write(ino, 0, newBlocks, false /* bulk */))
	node.execute(leader.log)
	node.sweep()
	node.wantObject(ino, oldBlocks, "a sweep")
	if got := node.hostBytes(); got != uint64(len(oldBlocks)) {
		t.Errorf("the objects take %d bytes, want %d", got, len(oldBlocks))
	}
}

func TestFinishWritesData(t *testing.T) {
	node, written := laggingSite(t)
	check(t, node.v.Finish(node.v.Applied()))
	node.wantObject(written, newBlocks, "Finish")
}

func TestDetachedBacklogOutlivesEntries(t *testing.T) {
	leader := newSite(t)
	ino := leader.create("f")
	leader.ok(leader.write(ino, 0, oldBlocks, false /* bulk */))
	node := newSite(t)
	node.follow(leader.log, leader.v.Applied())
	node.v.Backlog.Detach()

	leader.ok(leader.write(ino, 0, newBlocks, false /* bulk */))
	node.execute(leader.log)
	check(t, node.v.Finish(node.v.Applied()))
	clear(leader.log[len(leader.log)-1].entry)
	node.wantObject(ino, oldBlocks, "Finish")
	node.wantData(ino, 0, newBlocks)
	if got := node.v.Footprint().Unwritten; got < uint64(len(newBlocks)) {
		t.Errorf("%d bytes are unwritten, want at least %d", got, len(newBlocks))
	}

	check(t, node.v.Backlog.WriteNext())
	node.wantObject(ino, newBlocks, "WriteNext")
	if got := node.v.Footprint().Unwritten; got != 0 {
		t.Errorf("%d bytes are unwritten after WriteNext, want none", got)
	}
}

func TestCheckpointStopsShortOfUnwrittenData(t *testing.T) {
	node, written := laggingSite(t)
	node.checkpoint()
	node.wantObject(written, oldBlocks, "a checkpoint, which must not wait for a full disk")

	node.crash(rand.New(rand.NewPCG(1, 1)))
	node.wantData(written, 0, newBlocks)
}

// A sweep that removed the pack first would let the write create it again, and leak it.
func TestSweepAwaitsWritesToItsPack(t *testing.T) {
	leader := newSite(t)
	ino := leader.create("f")
	leader.ok(leader.write(ino, 0, oldBlocks, true /* bulk */))
	node := newSite(t)
	node.follow(leader.log, leader.v.Applied())
	node.sweep()

	leader.ok(leader.write(ino, 0, newBlocks, false /* bulk */))
	leader.remove("f")
	node.execute(leader.log)
	node.checkpoint()
	check(t, node.v.Finish(node.v.Applied()-1))
	check(t, node.v.Finish(node.v.Applied()))

	node.sweep()
	if left := node.hostBytes(); left != 0 {
		t.Errorf("the objects of an empty volume take %d bytes, want 0", left)
	}
}

func TestLargeReservationIsNotPostponed(t *testing.T) {
	leader := newSite(t)
	leader.ok(leader.allocate(leader.create("f"), 0, 300*content.BlockBytes))

	node := newSite(t)
	node.execute(leader.log)
	if got := len(node.mem.reserved); got != 300 {
		t.Errorf("%d blocks are reserved when 300 count as used", got)
	}
}

func TestFailedWriteIsReportedAndRedone(t *testing.T) {
	node, written := laggingSite(t)
	fault := errors.New("disk on fire")
	node.v.base.Store = &failingStore{Store: node.mem, err: fault}

	span := content.Range{File: uint64(written), First: 0, End: 1}
	_, _, err := node.v.Blocks.ReadBlocks(span, content.Disk, make([]byte, content.BlockBytes))
	if !errors.Is(err, store.ErrNotWritten) {
		t.Errorf("verifying: got %v, want %v", err, store.ErrNotWritten)
	}
	node.v.base.Store = node.mem
	if err := node.v.Finish(node.v.Applied()); !errors.Is(err, fault) {
		t.Errorf("Finish: got %v, want the error that the reader has met", err)
	}

	node.checkpoint()
	node.crash(rand.New(rand.NewPCG(1, 1)))
	node.wantData(written, 0, newBlocks)
}

// TestBatchesGiveTheSameState divides a log into batches at random, and finishes them late.
func TestBatchesGiveTheSameState(t *testing.T) {
	for seed := range *seeds {
		log, _, want := randomLog(t, seed, 200)
		_, _, node := randomLog(t, seed, 0)
		random := rand.New(rand.NewPCG(seed, 0))

		finished := node.v.Applied()
		for finished < uint64(len(log)) {
			applied := node.v.Applied()
			if applied < uint64(len(log)) {
				check(t, node.v.Execute(applied+1, log[applied:], func([]byte) bool { return random.IntN(8) > 0 }))
			}
			for finished < node.v.Applied() && random.IntN(8) > 0 {
				finished++
				check(t, node.v.Finish(finished))
			}
		}

		if node.checksum() != want.checksum() {
			t.Fatalf("seed %d: got checksum %x, want %x", seed, node.checksum(), want.checksum())
		}
	}
}

// TestAttemptsBesideWrites writes to a file whenever a cold read of file 0 waits for the disk.
func TestAttemptsBesideWrites(t *testing.T) {
	for _, tc := range []struct {
		name         string
		written      schema.Ino
		bypass       bool
		want         string
		wantsRestart bool
	}{
		{name: "another file", written: schema.RootIno + 2, want: "0"},
		{name: "the same file", written: schema.RootIno + 1, want: "new", wantsRestart: true},
		{name: "an unlogged open", written: schema.RootIno + 2, bypass: true, want: "0", wantsRestart: true},
	} {
		t.Run(tc.name, func(t *testing.T) {
			var got string
			attempts := 0
			read := func(tx *Tx) {
				attempts++
				got, _ = readByName(tx, "0")
			}
			node := coldHarness(t, 2, func(node *harness, unlocked bool) {
				if unlocked {
					node.do(func(tx *Tx) {
						must(t)(tx.Files.Write(nil, node.inodeIn(tx, tc.written), 0, []byte("new")))
					})
					node.fn = read
				}
			})

			node.fn = read
			request := Request{Call: rpctest.MustParse(callRecord(harnessProg, 1, 0, nil)), Bypass: tc.bypass}
			check(t, node.v.Read(&request, new(xdr.Encoder)))
			if restarted := attempts > 1; restarted != tc.wantsRestart || got != tc.want {
				t.Errorf("read %q in %d attempts; want %q, restarted %t", got, attempts, tc.want, tc.wantsRestart)
			}
		})
	}
}

func TestCostsFollowTheirEntries(t *testing.T) {
	costs := []Costs{{{Export: 1, Ops: 1}, {Export: 2, Ops: 2}}, nil, {{Export: 1, Ops: 3}}}
	var queue costQueue
	for i, cost := range costs {
		queue.add(uint64(i), cost)
	}
	for i, want := range costs {
		queue.advance(uint64(i))
		if !slices.Equal(queue.finished, want) {
			t.Errorf("entry %d: got %v, want %v", i, queue.finished, want)
		}
	}
}
