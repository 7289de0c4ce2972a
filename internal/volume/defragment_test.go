package volume

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/storage/store"
	"holdfast/internal/volume/content"
	"holdfast/internal/volume/filedata"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/txn"
	"holdfast/internal/wire/nfsstatus"
)

// defragmentStep takes the next step of a pass over all files, and starts one if need be.
func (s *site) defragmentStep() DefragmentStep {
	s.t.Helper()
	if !s.v.CanDefragment() {
		return DefragmentStep{Done: true}
	}
	if s.defragmenter == nil {
		s.defragmenter = NewDefragmenter(s.v, 0 /* since */, DefragmentPosition{})
	}

	step, err := s.defragmenter.Step(s.t.Context())
	check(s.t, err)
	if step.Done {
		s.defragmenter = nil
	}
	return step
}

// defragment finishes a pass, and returns the bytes that have moved.
func (s *site) defragment() (movedBytes uint64) {
	s.t.Helper()
	for {
		step := s.defragmentStep()
		movedBytes += step.MovedBytes
		if step.Done {
			return movedBytes
		}
	}
}

// watchedStore counts the reads that do not continue the last, and can fail at a chosen change.
type watchedStore struct {
	store.Store
	readEnd      [2]uint64 // object and offset
	seeks, reads int
	beforeRead   func()
	failAfter    int // the number of the change that fails, or 0
}

var errPowerCut = errors.New("the power is cut")

func (s *watchedStore) ReadObject(id uint64, off int64, buf []byte) error {
	if hook := s.beforeRead; hook != nil {
		s.beforeRead = nil
		hook()
	}

	s.reads++
	if s.readEnd != [2]uint64{id, uint64(off)} {
		s.seeks++
	}
	s.readEnd = [2]uint64{id, uint64(off) + uint64(len(buf))}
	return s.Store.ReadObject(id, off, buf)
}

func (s *watchedStore) change(do func() error) error {
	s.failAfter--
	if s.failAfter == 0 {
		return errPowerCut
	}
	return do()
}

func (s *watchedStore) Commit(b *store.Batch) error {
	return s.change(func() error { return s.Store.Commit(b) })
}

func (s *watchedStore) SyncObjects(ctx context.Context) error {
	return s.change(func() error { return s.Store.SyncObjects(ctx) })
}

func (s *watchedStore) FlushMeta(ctx context.Context) error {
	return s.change(func() error { return s.Store.FlushMeta(ctx) })
}

// agedImage is a file of which a tenth has been overwritten in small pieces after a snapshot.
type agedImage struct {
	*site
	disk      *watchedStore
	ino       schema.Ino
	old, data []byte
}

const agedBytes = 2 << 20

func newAgedImage(t *testing.T, bulk bool) *agedImage {
	image := &agedImage{site: newKeyedSite(t), old: noise(1, agedBytes)}
	image.disk = &watchedStore{Store: image.mem}
	image.store = image.disk
	image.open()

	image.export("/a")
	image.ok(image.put("/a/f", 0, nil))
	image.ino = image.inodeAt("/a/f").Ino
	image.ok(image.truncate(image.ino, agedBytes))
	for off := 0; off < agedBytes; off += packSlotBytes {
		image.ok(image.write(image.ino, uint64(off), image.old[off:off+packSlotBytes], bulk))
	}

	image.snapshot("/a", "s")
	image.data = slices.Clone(image.old)
	image.scatter(image.ino, image.data)
	image.sweep()
	return image
}

// scatter overwrites a tenth of the blocks of a file and of its model, in random order.
func (a *agedImage) scatter(ino schema.Ino, data []byte) {
	const blocks = agedBytes / content.BlockBytes
	order := rand.New(rand.NewPCG(a.v.Applied(), 4)).Perm(blocks)
	for _, block := range order[:blocks/10] {
		written := noise(a.v.Applied(), content.BlockBytes)
		a.ok(a.write(ino, uint64(block*content.BlockBytes), written, false /* bulk */))
		copy(data[block*content.BlockBytes:], written)
	}
}

// verify checks the file and its snapshot, and returns the seeks that reading the file takes.
func (a *agedImage) verify() (seeks int) {
	a.t.Helper()
	a.wantData(a.inodeAt("/a/.snapshot/s/f").Ino, 0, a.old)
	a.disk.seeks = 0
	a.disk.reads = 0
	a.wantData(a.ino, 0, a.data)
	return a.disk.seeks
}

func TestDefragment(t *testing.T) {
	for _, bulk := range []bool{false, true} {
		t.Run(fmt.Sprintf("packs=%t", bulk), func(t *testing.T) {
			image := newAgedImage(t, bulk)
			digest := image.digest()
			space := image.hostBytes()
			if seeks := image.verify(); seeks < 50 {
				t.Fatalf("the aged image takes %d seeks, want at least 50", seeks)
			}

			if moved := image.defragment(); moved != agedBytes {
				t.Errorf("%d bytes have moved, want %d", moved, agedBytes)
			}
			if seeks := image.verify(); seeks != 1 || image.disk.reads != 1 {
				t.Errorf("the image takes %d seeks and %d reads, want 1 of each", seeks, image.disk.reads)
			}
			if image.hostBytes() != space || image.digest() != digest {
				t.Errorf("got %d bytes and the digest %x, want %d and %x as before",
					image.hostBytes(), image.digest(), space, digest)
			}
			if moved := image.defragment(); moved != 0 {
				t.Errorf("a second pass has moved %d bytes, want none", moved)
			}
		})
	}
}

// TestDefragmentSparesWhatClonesShare must not order the same blocks for one file after the other.
func TestDefragmentSparesWhatClonesShare(t *testing.T) {
	image := newAgedImage(t, false /* bulk */)
	image.defragment()
	image.ok(image.put("/a/g", 0, nil))
	clone := image.inodeAt("/a/g").Ino
	image.ok(image.on(clone, func(tx *Tx, inode *schema.Inode) (*schema.Inode, nfsstatus.Status) {
		inode, _, status := tx.Files.CloneRange(nil, inode, 0, image.inodeIn(tx, image.ino), 0, agedBytes,
			false /* partial */)
		return inode, status
	}))
	cloned := slices.Clone(image.data)
	image.scatter(clone, cloned)

	const ownBytes = agedBytes / content.BlockBytes / 10 * content.BlockBytes
	for _, want := range []uint64{ownBytes, 0} {
		if moved := image.defragment(); moved != want {
			t.Errorf("%d bytes have moved, want %d", moved, want)
		}
	}
	image.wantData(clone, 0, cloned)
	if seeks := image.verify(); seeks != 1 {
		t.Errorf("the original takes %d seeks, want 1", seeks)
	}
}

// TestReorderedBlocksAreFreedInSteps removes a file with a single extent, each of whose blocks has
// been moved to a place of its own.
func TestReorderedBlocksAreFreedInSteps(t *testing.T) {
	const size = 128 * content.BlockBytes
	node := newKeyedSite(t)
	reverse := func(from schema.Ino, name string) schema.Ino {
		to := node.create(name)
		for off := uint64(0); off < size; off += content.BlockBytes {
			node.ok(node.on(to, func(tx *Tx, inode *schema.Inode) (*schema.Inode, nfsstatus.Status) {
				inode, _, status := tx.Files.CloneRange(nil, inode, off, node.inodeIn(tx, from),
					size-content.BlockBytes-off, content.BlockBytes, false /* partial */)
				return inode, status
			}))
		}
		node.ok(node.truncate(from, 0))
		node.settle()
		return to
	}

	backward := reverse(node.writeFiles(1, size)[0], "backward")
	if moved := node.defragment(); moved != size {
		t.Fatalf("%d bytes have moved, want %d", moved, size)
	}
	forward := reverse(backward, "forward")
	node.wantData(forward, 0, noise(0, size))

	node.v.base.StepRecords = 4
	node.remove("forward")
	if node.v.HasUnswept(size / 2) {
		t.Error("one entry has freed most of the blocks, want them left to a job")
	}

	node.settle()
	node.checkpoint()
	if got := node.hostBytes(); got != 0 {
		t.Errorf("the host stores %d bytes, want none", got)
	}
}

// TestDefragmentSurvivesPowerCuts cuts the power at each commit and sync of a pass.
func TestDefragmentSurvivesPowerCuts(t *testing.T) {
	for cut := 1; ; cut++ {
		image := newAgedImage(t, false /* bulk */)
		space := image.hostBytes()
		image.disk.failAfter = cut

		var step DefragmentStep
		var err error
		pass := NewDefragmenter(image.v, 0 /* since */, DefragmentPosition{})
		for err == nil && !step.Done {
			step, err = pass.Step(t.Context())
		}
		if !errors.Is(err, errPowerCut) {
			check(t, err)
			return
		}

		image.crash(rand.New(rand.NewPCG(uint64(cut), 5)))
		image.verify()
		image.defragment()
		image.checkpoint()
		if seeks := image.verify(); seeks > 6 || image.hostBytes() != space {
			t.Errorf("after a cut at change %d: got %d seeks and %d bytes, want at most 6 and %d",
				cut, seeks, image.hostBytes(), space)
		}
	}
}

// TestImageArrivesDuringAMove installs an image that changes blocks after they have been copied.
func TestImageArrivesDuringAMove(t *testing.T) {
	for _, fetchedFirst := range []bool{false, true} {
		leader := newAgedImage(t, false /* bulk */)
		follower := newAgedImage(t, false /* bulk */)
		for follower.defragmenter == nil || !follower.defragmenter.move.Pending() {
			follower.defragmentStep()
		}

		// The blocks that the snapshot does not share are overwritten in place.
		for range 10 {
			leader.scatter(leader.ino, leader.data)
		}
		follower.data = leader.data
		installFrom(t, leader.v, follower.v)
		fetch := func() {
			check(t, follower.v.Blocks.Fill(t.Context(), leader.v.Blocks, func(uint64) error { return nil }))
		}

		if fetchedFirst {
			fetch()
		}
		if moved := follower.defragment(); moved == 0 {
			t.Error("no block has moved, want those that the image has not changed")
		}
		fetch()
		follower.verify()
	}
}

// TestBlocksMoveDuringARead frees the places that a reader has just looked up.
func TestBlocksMoveDuringARead(t *testing.T) {
	image := newAgedImage(t, false /* bulk */)
	image.disk.beforeRead = func() { image.defragment() }
	image.wantData(image.ino, 0, image.data)

	image = newAgedImage(t, false /* bulk */)
	image.disk.beforeRead = func() { image.defragment() }
	faults, err := image.v.Blocks.Verify(content.Range{File: uint64(image.ino), End: 16}, content.Cache)
	if faults.Any() || err != nil {
		t.Errorf("got %+v and %v, want no damage", faults, err)
	}
}

func TestDefragmentLeavesDamageToTheScrub(t *testing.T) {
	image := newAgedImage(t, false /* bulk */)
	const block = agedBytes / content.BlockBytes // the first that was written after the snapshot
	image.flipBlock(image.ino, block)

	if moved := image.defragment(); moved != agedBytes-content.BlockBytes {
		t.Errorf("%d bytes have moved, want all but one block", moved)
	}
	want := []content.Range{{File: uint64(image.ino), First: block, End: block + 1}}
	if damaged := scrubAll(t, image.v); !slices.Equal(damaged, want) {
		t.Errorf("the scrub finds %v, want %v", damaged, want)
	}
}

func TestDefragmentJoinsAppends(t *testing.T) {
	const size = 8 * content.BlockBytes
	node := newKeyedSite(t)
	slow, quick := node.create("slow"), node.create("quick")
	data := noise(1, size)
	for off := 0; off < size; off += content.BlockBytes {
		node.ok(node.write(quick, uint64(off), data[off:][:content.BlockBytes], false /* bulk */))
		if isLast := off+content.BlockBytes == size; isLast {
			node.idled = time.Hour
		}
		node.ok(node.write(slow, uint64(off), data[off:][:content.BlockBytes], false /* bulk */))
	}

	if moved := node.defragment(); moved != size {
		t.Errorf("%d bytes have moved, want the %d of the file that has grown for an hour", moved, size)
	}
	node.wantData(slow, 0, data)
}

// TestPlanFromBeforeSeal keeps a plan without checksums, as a slow backup does, until its blocks
// have been sealed and their old place has been freed.
func TestPlanFromBeforeSeal(t *testing.T) {
	const size = 2 * content.BlockBytes
	mem := store.NewMem()
	builder, err := NewBuilder(mem, Epoch{Version: clusterversion.Newest})
	check(t, err)

	file := &schema.Inode{Ino: builder.AllocateIno(), Type: schema.TypeFile, Nlink: 1, Size: size}
	root := &schema.Inode{Ino: schema.RootIno, Type: schema.TypeDir, Nlink: 2, Parent: schema.RootIno, Entries: 1}
	span := content.Range{File: uint64(file.Ino), End: 2}
	check(t, mem.WriteObject(span.File, 0, noise(1, size)))
	check(t, builder.Put(file, nil, nil))
	check(t, builder.Put(root, nil, nil))
	check(t, builder.PutNames(root.Ino, []schema.DirEntry{{Name: "f", Ino: file.Ino, Type: file.Type}}))
	v, err := builder.Finish(Config{})
	check(t, err)

	requests := []content.Request{{Buf: make([]byte, size)}}
	var options txn.ReadOptions
	check(t, v.Blocks.ViewBlocks(func(records *content.Txn) {
		requests[0].Plan = records.Plan(span)
		options.Mark = v.base.ChangeMark()
	}))

	step, err := v.Blocks.Scrub(t.Context(), nil /* from */, filedata.ScrubOptions{})
	check(t, err)
	for _, payload := range append(step.Seals, nil) {
		entry := Entry{Kind: EntrySeal, Payload: payload}
		_, err := v.Apply(v.Applied()+1, entry.Encode())
		check(t, err)
	}
	check(t, mem.PunchObject(span.File, 0, size))

	check(t, v.base.ReadPlans(t.Context(), requests, options))
	if !requests[0].Failed {
		t.Error("the old plan has delivered the zeros of the freed place")
	}
}
