package volume

import (
	"bytes"
	"context"
	"errors"
	"math/rand/v2"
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
func randomLog(t testing.TB, seed uint64, length int) (log, replies [][]byte, r *replica) {
	r = newReplica(t, store.NewMem())
	g := newRandomOps(seed)
	for i := range length {
		var entry []byte
		switch i % 50 {
		case 7: // internal to Raft
		case 11:
			entry = (&Entry{Kind: EntryCommand, Payload: CommandPayload(opsProg, 2, []byte{byte(i)})}).Encode()
		case 13:
			entry = (&Entry{Kind: EntryExports, Payload: schema.EncodeExports([]schema.ExportSpec{{Path: "/x/y"}, {Path: "/a", Mode: 0o700}})}).Encode()
		case 17:
			entry = (&Entry{Kind: EntrySpace, Payload: SpacePayload(1<<40, 1<<30+uint64(i), 1<<30)}).Encode()
		case 19: // sometimes tight, and sometimes below the usage
			limit := uint64(0)
			if i/50%4 == 0 {
				limit = 64 << 10
			}
			entry = (&Entry{Kind: EntryLimit, Payload: LimitPayload(limit)}).Encode()
		default:
			c := g.next()
			entry = c.entry(int64(i))
			reply := r.apply(entry)
			g.seen(decodeResult(t, c.kind, reply))
			log = append(log, entry)
			replies = append(replies, reply)
			continue
		}
		log, replies = append(log, entry), append(replies, r.apply(entry))
	}
	return log, replies, r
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
			t.Fatal("checksums differ")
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

// recoverFrom brings a replica that crashed back to the end of its log.
func recoverFrom(r *replica, log [][]byte) {
	r.t.Helper()
	r.reopen()
	for i := r.v.ReplayFrom(); i <= r.v.Applied(); i++ {
		if err := r.v.Redo(i, log[i-1]); err != nil {
			r.t.Fatal(err)
		}
	}
}

func TestCrashAndRedo(t *testing.T) {
	ctx := context.Background()
	for seed := range uint64(25) {
		log, replies, want := randomLog(t, seed, 500)
		rnd := rand.New(rand.NewPCG(seed, 3))
		mem := store.NewMem()
		r := newReplica(t, mem)
		dropped := uint64(0) // the log is gone up to here
		for crashes := 0; r.v.Applied() < uint64(len(log)); {
			i := r.v.Applied()
			if reply := r.apply(log[i]); !bytes.Equal(reply, replies[i]) {
				t.Fatalf("seed %d, entry %d: reply %x, want %x", seed, i+1, reply, replies[i])
			}
			switch k := rnd.IntN(200); {
			case k < 4:
				var err error
				if dropped, err = r.v.Checkpoint(ctx); err != nil {
					t.Fatal(err)
				}
			case k == 4 && crashes < 6:
				crashes++
				mem.Crash(rnd)
				recoverFrom(r, log)
				if r.v.Applied() < dropped || r.v.ReplayFrom() <= dropped {
					t.Fatalf("seed %d: after the crash applied is %d, replay from %d, but the log is gone up to %d",
						seed, r.v.Applied(), r.v.ReplayFrom(), dropped)
				}
			}
		}
		mem.Crash(rnd)
		recoverFrom(r, log)
		for i := r.v.Applied(); i < uint64(len(log)); i++ {
			r.apply(log[i])
		}
		if r.checksum() != want.checksum() {
			t.Fatalf("seed %d: checksum differs from that of a replica that never crashed", seed)
		}
	}
}

// dyingStore accepts only a limited number of commits.
type dyingStore struct {
	store.Store
	commits int
}

var errDied = errors.New("the process has died")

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
		do := func(c opsCall) result {
			log = append(log, c.entry(0))
			return decodeResult(t, c.kind, want.apply(log[len(log)-1]))
		}
		held := do(opsCall{kind: opsCreate, dir: schema.RootIno, name: "held"}).n.Ino
		do(opsCall{kind: opsOpen, ino: held})
		do(opsCall{kind: opsWriteFile, ino: held, data: make([]byte, 3*schema.InlineBytes)})
		do(opsCall{kind: opsRemove, dir: schema.RootIno, name: "held"})
		if err := want.v.StartEpoch(uint64(len(log)), takeOver); err != nil {
			t.Fatal(err)
		}
		for commits, died := 0, true; died; commits++ {
			mem := store.NewMem()
			r := newReplica(t, mem)
			for _, entry := range log {
				r.apply(entry)
			}
			if err := mem.FlushMeta(t.Context()); err != nil {
				t.Fatal(err)
			}
			r.store = &dyingStore{mem, commits}
			r.reopen()
			err := r.v.StartEpoch(uint64(len(log)), takeOver)
			if died = err != nil; died {
				if !errors.Is(err, errDied) {
					t.Fatal(err)
				}
				mem.Crash(rand.New(rand.NewPCG(seed, uint64(commits))))
				r.store = mem
				r.reopen()
				for i := r.v.ReplayFrom(); i <= min(r.v.Applied(), uint64(len(log))); i++ {
					if err := r.v.Redo(i, log[i-1]); err != nil {
						t.Fatal(err)
					}
				}
				for r.v.Applied() < uint64(len(log)) {
					r.apply(log[r.v.Applied()])
				}
				if err := r.v.StartEpoch(uint64(len(log)), takeOver); err != nil {
					t.Fatalf("seed %d, after a crash at commit %d: %v", seed, commits, err)
				}
			}
			mem.Crash(rand.New(rand.NewPCG(seed, 4))) // all of it is durable
			r.store = mem
			r.reopen()
			if r.v.ReplayFrom() != r.v.Applied()+1 || r.checksum() != want.checksum() || len(r.objects()) != len(want.objects()) {
				t.Errorf("seed %d: after a crash at commit %d the volume differs", seed, commits)
			}
		}
	}
}

func (r *replica) objects() (ids []uint64) {
	r.t.Helper()
	if err := r.store.ListObjects(func(id uint64) bool { ids = append(ids, id); return true }); err != nil {
		r.t.Fatal(err)
	}
	return ids
}

// TestRedoIsNeeded makes sure that the crashes of the test above would be noticed.
func TestRedoIsNeeded(t *testing.T) {
	missed := 0
	for seed := range uint64(25) {
		log, _, _ := randomLog(t, seed, 300)
		mem := store.NewMem()
		r := newReplica(t, mem)
		for _, entry := range log {
			r.apply(entry)
		}
		if err := mem.FlushMeta(context.Background()); err != nil {
			t.Fatal(err)
		}
		mem.Crash(rand.New(rand.NewPCG(seed, 3)))
		r.reopen()
		if len(scrubAll(t, r.v)) > 0 {
			missed++
		}
	}
	if missed < 5 {
		t.Errorf("only %d of 25 crashes lost data without Redo", missed)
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
		advance := func(r *replica, n int) {
			for ; n > 0 && r.v.Applied() < uint64(len(log)); n-- {
				i := r.v.Applied()
				if reply := r.apply(log[i]); !bytes.Equal(reply, replies[i]) {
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
		n, err := img.WriteTo(writerFunc(func(p []byte) (int, error) {
			advance(leader, rnd.IntN(5))
			return stream.Write(p)
		}))
		if err != nil || n != int64(stream.Len()) {
			t.Fatalf("wrote %d of %d bytes: %v", n, stream.Len(), err)
		}
		if err := img.Close(); err != nil {
			t.Fatal(err)
		}
		if err := lagging.v.Install(&stream); err != nil {
			t.Fatal(err)
		}
		if !lagging.v.Valid() || lagging.v.Applied() != img.Index || lagging.v.ReplayFrom() != img.Index+1 {
			t.Fatalf("after install of %d: valid %v, applied %d, replay from %d",
				img.Index, lagging.v.Valid(), lagging.v.Applied(), lagging.v.ReplayFrom())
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
			t.Fatalf("seed %d: checksum differs after a snapshot", seed)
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
		r := newReplica(t, mem)
		for _, entry := range log[:50] {
			r.apply(entry)
		}
		return r, mem
	}
	r, _ := fresh()
	if err := r.v.Install(bytes.NewReader(whole.Bytes()[:10])); err == nil || r.v.Applied() != 50 || !r.v.Valid() {
		t.Fatalf("install of a bad header: %v, applied %d", err, r.v.Applied())
	}
	pairs := imageFor(t, leader.v, newReplica(t, store.NewMem()).v)
	for cut := 30; cut < whole.Len(); cut += whole.Len() / 9 {
		r, mem := fresh()
		damaged := append([]byte(nil), whole.Bytes()...)
		damaged[cut] ^= 0x10
		if err := r.v.Install(bytes.NewReader(damaged)); err == nil {
			t.Fatalf("installed with byte %d of %d damaged", cut, whole.Len())
		}
		if err := r.v.Install(streamOf(pairs[:1+cut*len(pairs)/whole.Len()], false)); err == nil {
			t.Fatalf("installed %d of %d bytes", cut, whole.Len())
		}
		mem.Crash(rand.New(rand.NewPCG(1, 1)))
		r.reopen()
		if r.v.Valid() || r.v.Applied() != 0 {
			t.Fatalf("after a failed install valid is %v, applied %d", r.v.Valid(), r.v.Applied())
		}
		if _, err := r.v.Apply(1, nil); !errors.Is(err, txn.ErrInvalid) {
			t.Fatalf("apply on an invalid state: %v", err)
		}
		if _, err := r.v.Image(0); !errors.Is(err, txn.ErrInvalid) {
			t.Fatalf("snapshot of an invalid state: %v", err)
		}
		r.v.View(func(tx *Tx) {
			if _, errno := tx.Inode(schema.RootIno, 0); errno != nfsstatus.ErrStale {
				t.Fatalf("an invalid state shows its root: %v", errno)
			}
		})
		if err := r.v.Install(bytes.NewReader(whole.Bytes())); err != nil {
			t.Fatal(err)
		}
		r.v.base.Hash = collidingHash
		fill(t, r.v, leader.v)
		if r.checksum() != leader.checksum() {
			t.Fatal("checksum differs after a second install")
		}
	}
}

func TestCheckpointWhileApplying(t *testing.T) {
	ctx := context.Background()
	log, _, want := randomLog(t, 3, 600)
	mem := store.NewMem()
	r := newReplica(t, mem)
	done := make(chan error)
	stop := make(chan struct{})
	go func() {
		for {
			if _, err := r.v.Checkpoint(ctx); err != nil {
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
		r.apply(entry)
	}
	close(stop)
	if err := <-done; err != nil {
		t.Fatal(err)
	}
	if index, err := r.v.Checkpoint(ctx); err != nil || index != uint64(len(log)) {
		t.Fatalf("checkpoint at %d: %v", index, err)
	}
	effects := 0
	err := mem.Scan([]byte{schema.PrefixEffects}, []byte{schema.PrefixEffects + 1}, func(_, _ []byte) bool { effects++; return true })
	if err != nil || effects > 0 {
		t.Fatalf("%d effects left after the checkpoint, %v", effects, err)
	}
	mem.Crash(rand.New(rand.NewPCG(1, 1)))
	r.reopen()
	if r.checksum() != want.checksum() {
		t.Fatal("checksum differs")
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
	h := newHarness(t, s)
	root := h.root()
	var f *schema.Inode
	h.do(func(tx *Tx) { f = must(t)(tx.Tree.Create(nil, root, "f", schema.TypeFile, namespace.CreateAttr{})) })
	before := h.v.Applied()
	s.err = errors.New("disk on fire")
	h.fn = func(tx *Tx) { must(t)(tx.Files.Write(nil, f, 0, make([]byte, 10000))) }
	e := Entry{Kind: EntryCall, Call: rpctest.MustParse(callRecord(harnessProg, 1, 0, nil))}
	if _, err := h.v.Apply(before+1, e.Encode()); !errors.Is(err, s.err) {
		t.Fatalf("apply on a failing disk: %v", err)
	}
	if h.v.Applied() != before || h.current(f).Size != 0 {
		t.Fatal("an entry that failed left traces")
	}
	if !h.v.Failed() {
		t.Error("readers are not told that an entry was left half done")
	}
}
