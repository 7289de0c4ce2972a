package volume

import (
	"bytes"
	"context"
	"errors"
	"math"
	"math/rand/v2"
	"syscall"
	"testing"

	"holdfast/internal/storage/store"
	"holdfast/internal/storage/store/diskstore"
	"holdfast/internal/volume/namespace"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/txn"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/rpc/rpctest"
)

func openDisk(t testing.TB, dir string) store.Store {
	t.Helper()
	s, err := diskstore.Open(dir, diskstore.Options{OpenFiles: 8, CacheBytes: 1 << 20, MemTableBytes: 1 << 20})
	if err != nil {
		t.Fatal(err)
	}
	return s
}

// randomLog generates a log of random operations and the replies of a replica that applied all of
// them. log[i] is entry i+1.
func randomLog(t testing.TB, seed uint64, length int) (log, replies [][]byte, node *replica) {
	node = newReplica(t, store.NewMem())
	generator := newRandomOps(seed)

	for i := range length {
		var entry []byte
		switch i % 50 {
		case 7: // internal to Raft
		case 11:
			entry = (&Entry{Kind: EntryCommand, Payload: CommandPayload(opsProg, 2, []byte{byte(i)})}).Encode()
		case 13:
			specs := []schema.ExportSpec{{Path: "/x/y"}, {Path: "/a", Mode: 0o700}}
			entry = (&Entry{Kind: EntryExports, Payload: schema.EncodeExports(specs)}).Encode()
		case 17:
			entry = (&Entry{Kind: EntrySpace, Payload: SpacePayload(1<<40, 1<<30+uint64(i), 1<<30)}).Encode()
		case 19: // sometimes tight, and sometimes below the usage
			limit := uint64(0)
			if i/50%4 == 0 {
				limit = 64 << 10
			}
			entry = (&Entry{Kind: EntryLimit, Payload: LimitPayload(limit)}).Encode()
		default:
			call := generator.next()
			entry = call.entry(int64(i))
			reply := node.apply(entry)
			generator.seen(decodeResult(t, call.kind, reply))
			log = append(log, entry)
			replies = append(replies, reply)
			continue
		}

		reply := node.apply(entry)
		log = append(log, entry)
		replies = append(replies, reply)
	}
	return log, replies, node
}

func TestReplicasAgree(t *testing.T) {
	for seed := range uint64(4) {
		log, replies, a := randomLog(t, seed, 600)
		b := newReplica(t, openDisk(t, t.TempDir()))

		for i, entry := range log {
			if got := b.apply(append([]byte(nil), entry...)); !bytes.Equal(got, replies[i]) {
				t.Fatalf("entry %d: reply %x, want %x", i+1, got, replies[i])
			}
			if i == 300 {
				b.reopen()
			}
		}
		if a.checksum() != b.checksum() {
			t.Fatalf("the checksum on disk is %x, want %x as in memory", b.checksum(), a.checksum())
		}

		b.apply((&Entry{Kind: EntrySpace, Payload: SpacePayload(1, 1, 1)}).Encode())
		if a.checksum() == b.checksum() {
			t.Fatal("different states have the same checksum")
		}

		if err := b.store.Close(); err != nil {
			t.Fatal(err)
		}
	}
}

// recoverFrom reopens a replica that crashed, and redoes the entries up to its applied index.
func recoverFrom(node *replica, log [][]byte) {
	node.t.Helper()
	node.reopen()
	for i := node.v.ReplayFrom(); i <= node.v.Applied(); i++ {
		if err := node.v.Redo(i, log[i-1]); err != nil {
			node.t.Fatal(err)
		}
	}
}

func TestCrashAndRedo(t *testing.T) {
	ctx := context.Background()
	for seed := range uint64(25) {
		log, replies, want := randomLog(t, seed, 500)
		rnd := rand.New(rand.NewPCG(seed, 3))
		mem := store.NewMem()
		node := newReplica(t, mem)
		dropped := uint64(0) // the log is gone up to here

		for crashes := 0; node.v.Applied() < uint64(len(log)); {
			i := node.v.Applied()
			if reply := node.apply(log[i]); !bytes.Equal(reply, replies[i]) {
				t.Fatalf("seed %d, entry %d: reply %x, want %x", seed, i+1, reply, replies[i])
			}

			switch choice := rnd.IntN(200); {
			case choice < 4:
				var err error
				if dropped, err = node.v.Checkpoint(ctx); err != nil {
					t.Fatal(err)
				}
			case choice == 4 && crashes < 6:
				crashes++
				mem.Crash(rnd)
				recoverFrom(node, log)
				if node.v.Applied() < dropped || node.v.ReplayFrom() <= dropped {
					t.Fatalf(
						"seed %d: after the crash applied is %d and replay from %d; want no need for the log up to %d",
						seed, node.v.Applied(), node.v.ReplayFrom(), dropped)
				}
			}
		}

		mem.Crash(rnd)
		recoverFrom(node, log)
		for i := node.v.Applied(); i < uint64(len(log)); i++ {
			node.apply(log[i])
		}
		if node.checksum() != want.checksum() {
			t.Fatalf("seed %d: got checksum %x, want %x as on a replica that never crashed",
				seed, node.checksum(), want.checksum())
		}
	}
}

// dyingStore accepts only a limited number of commits.
type dyingStore struct {
	store.Store
	commits int
}

var errDied = errors.New("the process has died")

func (d *dyingStore) Stage(b *store.Batch) error { return d.Commit(b) }

func (d *dyingStore) Commit(b *store.Batch) error {
	d.commits--
	if d.commits < 0 {
		return errDied
	}
	return d.Store.Commit(b)
}

// TestStartEpochAfterCrashes cuts the power after each step of starting a new epoch. The previous
// log remains until the start is complete.
func TestStartEpochAfterCrashes(t *testing.T) {
	for seed := range uint64(25) {
		log, _, want := randomLog(t, seed, 200)
		do := func(call opsCall) result {
			log = append(log, call.entry(0))
			return decodeResult(t, call.kind, want.apply(log[len(log)-1]))
		}
		held := do(opsCall{kind: opsCreate, dir: schema.RootIno, name: "held"}).inode.Ino
		do(opsCall{kind: opsOpen, ino: held})
		do(opsCall{kind: opsWriteFile, ino: held, data: make([]byte, 3*schema.InlineBytes)})
		do(opsCall{kind: opsRemove, dir: schema.RootIno, name: "held"})
		if err := want.v.StartEpoch(uint64(len(log)), takeOver); err != nil {
			t.Fatal(err)
		}

		for commits, died := 0, true; died; commits++ {
			mem := store.NewMem()
			node := newReplica(t, mem)
			for _, entry := range log {
				node.apply(entry)
			}
			if err := mem.FlushMeta(t.Context()); err != nil {
				t.Fatal(err)
			}

			node.store = &dyingStore{Store: mem, commits: commits}
			node.reopen()
			err := node.v.StartEpoch(uint64(len(log)), takeOver)
			died = err != nil
			if died {
				if !errors.Is(err, errDied) {
					t.Fatalf("StartEpoch: got %v, want errDied", err)
				}

				mem.Crash(rand.New(rand.NewPCG(seed, uint64(commits))))
				node.store = mem
				node.reopen()
				for i := node.v.ReplayFrom(); i <= min(node.v.Applied(), uint64(len(log))); i++ {
					if err := node.v.Redo(i, log[i-1]); err != nil {
						t.Fatal(err)
					}
				}
				for node.v.Applied() < uint64(len(log)) {
					node.apply(log[node.v.Applied()])
				}

				if err := node.v.StartEpoch(uint64(len(log)), takeOver); err != nil {
					t.Fatalf("seed %d, after a crash at commit %d: %v", seed, commits, err)
				}
			}

			mem.Crash(rand.New(rand.NewPCG(seed, 4))) // all of it is durable
			node.store = mem
			node.reopen()
			nothingToReplay := node.v.ReplayFrom() == node.v.Applied()+1
			if !nothingToReplay || node.checksum() != want.checksum() || len(node.objects()) != len(want.objects()) {
				t.Errorf("seed %d, crash at commit %d: got replay from %d, checksum %x, %d objects; want %d, %x, %d",
					seed, commits, node.v.ReplayFrom(), node.checksum(), len(node.objects()), node.v.Applied()+1,
					want.checksum(), len(want.objects()))
			}
		}
	}
}

func (r *replica) objects() (ids []uint64) {
	r.t.Helper()
	check(r.t, r.store.ListObjects(func(id uint64) bool {
		ids = append(ids, id)
		return true
	}))
	return ids
}

// TestRedoIsNeeded makes sure that the crashes of the test above would be noticed.
func TestRedoIsNeeded(t *testing.T) {
	missed := 0
	for seed := range uint64(25) {
		log, _, _ := randomLog(t, seed, 300)
		mem := store.NewMem()
		node := newReplica(t, mem)
		for _, entry := range log {
			node.apply(entry)
		}
		if err := mem.FlushMeta(context.Background()); err != nil {
			t.Fatal(err)
		}

		mem.Crash(rand.New(rand.NewPCG(seed, 3)))
		node.reopen()
		if len(scrubAll(t, node.v)) > 0 {
			missed++
		}
	}

	if missed < 5 {
		t.Errorf("only %d of 25 crashes lost data without Redo, want at least 5", missed)
	}
}

func TestImageWhileApplying(t *testing.T) {
	for seed := range uint64(16) {
		log, replies, want := randomLog(t, seed, 500)
		rnd := rand.New(rand.NewPCG(seed, 5))
		leader := newReplica(t, store.NewMem())
		lagging := newReplica(t, store.NewMem())
		if seed%4 == 0 {
			lagging = newReplica(t, openDisk(t, t.TempDir()))
		}

		advance := func(node *replica, n int) {
			for ; n > 0 && node.v.Applied() < uint64(len(log)); n-- {
				i := node.v.Applied()
				if reply := node.apply(log[i]); !bytes.Equal(reply, replies[i]) {
					t.Fatalf("entry %d: reply %x, want %x", i+1, reply, replies[i])
				}
			}
		}

		advance(leader, 100+rnd.IntN(200))
		since := uint64(0)
		if seed%2 == 1 {
			advance(lagging, rnd.IntN(100))
			since = lagging.v.Applied()
		}

		img, err := leader.v.Image(since)
		if err != nil {
			t.Fatal(err)
		}
		var stream bytes.Buffer
		// Apply continues between any two pieces of the image.
		written, err := img.WriteTo(writerFunc(func(p []byte) (int, error) {
			advance(leader, rnd.IntN(5))
			return stream.Write(p)
		}))
		if err != nil || written != int64(stream.Len()) {
			t.Fatalf("WriteTo: got %d bytes, %v; want %d and no error", written, err, stream.Len())
		}
		if err := img.Close(); err != nil {
			t.Fatal(err)
		}

		if err := lagging.v.Install(&stream); err != nil {
			t.Fatal(err)
		}
		if !lagging.v.Valid() || lagging.v.Applied() != img.Index || lagging.v.ReplayFrom() != img.Index+1 {
			t.Fatalf("after Install: got valid %v, applied %d, replay from %d; want true, %d, %d",
				lagging.v.Valid(), lagging.v.Applied(), lagging.v.ReplayFrom(), img.Index, img.Index+1)
		}

		if mem, ok := lagging.store.(*store.Mem); ok {
			mem.Crash(rnd)
			recoverFrom(lagging, log)
		}
		if lagging.v.Applied() != img.Index {
			t.Fatalf("a crash after install leaves %d applied, want %d", lagging.v.Applied(), img.Index)
		}

		// A READ in an entry fails while its blocks are missing, so only the states can be
		// compared.
		for _, entry := range log[img.Index:] {
			lagging.apply(entry)
		}
		fill(t, lagging.v, want.v)
		if lagging.checksum() != want.checksum() {
			t.Fatalf("seed %d: the checksum after an image is %x, want %x", seed, lagging.checksum(), want.checksum())
		}
	}
}

type writerFunc func(p []byte) (int, error)

func (f writerFunc) Write(p []byte) (int, error) { return f(p) }

func TestInstallFailure(t *testing.T) {
	log, _, leader := randomLog(t, 1, 300)
	img, err := leader.v.Image(0)
	if err != nil {
		t.Fatal(err)
	}
	defer img.Close()
	var whole bytes.Buffer
	if _, err := img.WriteTo(&whole); err != nil {
		t.Fatal(err)
	}

	fresh := func() (*replica, *store.Mem) {
		mem := store.NewMem()
		node := newReplica(t, mem)
		for _, entry := range log[:50] {
			node.apply(entry)
		}
		return node, mem
	}

	node, _ := fresh()
	if err := node.v.Install(bytes.NewReader(whole.Bytes()[:10])); err == nil || node.v.Applied() != 50 ||
		!node.v.Valid() {
		t.Fatalf("Install of a bad header: got %v, applied %d, valid %t; want an error, 50, true",
			err, node.v.Applied(), node.v.Valid())
	}

	pairs := imageFor(t, leader.v, newReplica(t, store.NewMem()).v)
	for cut := 30; cut < whole.Len(); cut += whole.Len() / 9 {
		node, mem := fresh()
		damaged := append([]byte(nil), whole.Bytes()...)
		damaged[cut] ^= 0x10
		if err := node.v.Install(bytes.NewReader(damaged)); err == nil {
			t.Fatalf("Install succeeded with byte %d of %d damaged, want an error", cut, whole.Len())
		}
		if err := node.v.Install(streamOf(pairs[:1+cut*len(pairs)/whole.Len()], false /* whole */)); err == nil {
			t.Fatalf("Install succeeded with %d of %d bytes, want an error", cut, whole.Len())
		}

		mem.Crash(rand.New(rand.NewPCG(1, 1)))
		node.reopen()
		if node.v.Valid() || node.v.Applied() != 0 {
			t.Fatalf("after a failed Install: got valid %v, applied %d; want false, 0",
				node.v.Valid(), node.v.Applied())
		}
		if _, err := node.v.Apply(1, nil); !errors.Is(err, txn.ErrInvalid) {
			t.Fatalf("Apply on an invalid state: got %v, want ErrInvalid", err)
		}
		if _, err := node.v.Image(0); !errors.Is(err, txn.ErrInvalid) {
			t.Fatalf("Image of an invalid state: got %v, want ErrInvalid", err)
		}
		node.v.View(func(tx *Tx) {
			if _, status := tx.Inode(schema.RootIno, 0); status != nfsstatus.ErrStale {
				t.Fatalf("the root of an invalid state: got %v, want ErrStale", status)
			}
		})

		if err := node.v.Install(bytes.NewReader(whole.Bytes())); err != nil {
			t.Fatal(err)
		}
		node.v.base.Hash = collidingHash
		fill(t, node.v, leader.v)
		if node.checksum() != leader.checksum() {
			t.Fatalf("the checksum after a second Install is %x, want %x", node.checksum(), leader.checksum())
		}
	}
}

func TestCheckpointWhileApplying(t *testing.T) {
	ctx := context.Background()
	log, _, want := randomLog(t, 3, 600)
	mem := store.NewMem()
	node := newReplica(t, mem)

	done := make(chan error)
	stop := make(chan struct{})
	go func() {
		for {
			if _, err := node.v.Checkpoint(ctx); err != nil {
				done <- err
				return
			}
			select {
			case <-stop:
				done <- nil
				return
			default:
			}
		}
	}()

	for _, entry := range log {
		node.apply(entry)
	}
	close(stop)
	if err := <-done; err != nil {
		t.Fatal(err)
	}

	if index, err := node.v.Checkpoint(ctx); err != nil || index != uint64(len(log)) {
		t.Fatalf("Checkpoint: got index %d, %v; want %d", index, err, len(log))
	}
	effects := 0
	err := mem.Scan([]byte{schema.PrefixEffects}, []byte{schema.PrefixEffects + 1}, func(_, _ []byte) bool {
		effects++
		return true
	})
	if err != nil || effects > 0 {
		t.Fatalf("%d effects are left after the checkpoint (error %v), want none", effects, err)
	}

	mem.Crash(rand.New(rand.NewPCG(1, 1)))
	node.reopen()
	if node.checksum() != want.checksum() {
		t.Fatalf("the checksum after a crash is %x, want %x", node.checksum(), want.checksum())
	}
}

// failingStore fails object writes.
type failingStore struct {
	store.Store
	err error
}

func (f *failingStore) WriteObject(id uint64, off int64, data []byte) error {
	if f.err != nil {
		return f.err
	}
	return f.Store.WriteObject(id, off, data)
}

func TestDiskErrorStopsApply(t *testing.T) {
	s := &failingStore{Store: store.NewMem()}
	node := newHarness(t, s)
	root := node.root()
	var file *schema.Inode
	node.do(func(tx *Tx) { file = must(t)(tx.Tree.Create(nil, root, "f", schema.TypeFile, namespace.CreateAttr{})) })

	before := node.v.Applied()
	s.err = errors.New("disk on fire")
	node.fn = func(tx *Tx) { must(t)(tx.Files.Write(nil, file, 0, make([]byte, 10000))) }
	entry := Entry{Kind: EntryCall, Call: rpctest.MustParse(callRecord(harnessProg, 1, 0, nil))}
	if _, err := node.v.Apply(before+1, entry.Encode()); !errors.Is(err, s.err) {
		t.Fatalf("Apply on a failing disk: got %v, want %v", err, s.err)
	}

	if index, err := node.v.Checkpoint(t.Context()); index != before || err != nil {
		t.Fatalf("a checkpoint after an entry that failed: got index %d, %v, want %d", index, err, before)
	}
	if !node.v.Failed() {
		t.Error("readers are not told that an entry was left half done")
	}
}

// fullStore refuses all writes of objects but the next few.
type fullStore struct {
	store.Store
	writesLeft int
}

func (s *fullStore) WriteObject(id uint64, off int64, data []byte) error {
	if s.writesLeft == 0 {
		return syscall.ENOSPC
	}
	s.writesLeft--
	return s.Store.WriteObject(id, off, data)
}

// TestRedoOnFullDisk crashes again while the backlog has a part of the redo. The checkpoint in
// between must have kept those entries.
func TestRedoOnFullDisk(t *testing.T) {
	postponed := false
	for seed := range uint64(10) {
		log, _, want := randomLog(t, seed, 500)
		rnd := rand.New(rand.NewPCG(seed, 3))
		mem := store.NewMem()
		disk := &fullStore{Store: mem, writesLeft: math.MaxInt}
		node := newReplica(t, disk)
		for _, entry := range log {
			node.apply(entry)
		}
		check(t, mem.FlushMeta(t.Context()))

		readEntry := func(index uint64) ([]byte, error) { return log[index-1], nil }
		for _, writes := range []int{rnd.IntN(5), rnd.IntN(5)} {
			mem.Crash(rnd)
			disk.writesLeft = writes
			node.reopen()
			node.v.Backlog.AllowRedo(readEntry)
			for i := node.v.ReplayFrom(); i <= node.v.Applied(); i++ {
				entry := bytes.Clone(log[i-1])
				check(t, node.v.Redo(i, entry))
				clear(entry)
			}
			_, err := node.v.Checkpoint(t.Context())
			check(t, err)
		}

		disk.writesLeft = math.MaxInt
		for node.v.Backlog.Bytes() > 0 {
			postponed = true
			check(t, node.v.Backlog.WriteNext())
		}
		if got := node.checksum(); got != want.checksum() {
			t.Fatalf("seed %d: got checksum %x, want %x as on a replica that never crashed", seed, got, want.checksum())
		}
	}
	if !postponed {
		t.Error("no redo was left in the backlog, want some")
	}
}
