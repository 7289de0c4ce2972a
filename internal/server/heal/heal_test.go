package heal

import (
	"bytes"
	"context"
	"errors"
	"io"
	"log/slog"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/base/memory"
	"holdfast/internal/base/resources"
	"holdfast/internal/base/wait"
	"holdfast/internal/storage/store"
	"holdfast/internal/storage/vfs/simdisk"
	"holdfast/internal/volume"
	"holdfast/internal/volume/content"
	"holdfast/internal/volume/filedata"
	"holdfast/internal/volume/schema"
)

const fileIno = 2

// testReplica is a volume with one adopted file, and the Owner of its healer.
type testReplica struct {
	*Healer
	Volume *volume.Volume
	store  *store.Mem
	disk   *simdisk.Disk
	others []*testReplica

	mu      sync.Mutex
	silent  bool
	lost    bool
	former  bool
	leads   bool
	rebuild uint64
	asked   uint64 // bytes that other replicas have asked for
	largest int    // the bytes of the largest answer
}

func (r *testReplica) Sources() (all []Source) {
	for i, other := range r.others {
		all = append(all, Source{
			Node:   uint64(i + 1),
			Lost:   other.lost,
			Former: other.former,
			Fetch:  RemoteFetch(other.answer),
		})
	}
	return all
}

// answer serves another replica's request. A silent replica waits until ctx ends instead.
func (r *testReplica) answer(ctx context.Context, request []byte) (io.ReadCloser, error) {
	r.mu.Lock()
	silent := r.silent
	r.mu.Unlock()
	if silent {
		<-ctx.Done()
		return nil, ctx.Err()
	}

	var out bytes.Buffer
	err := r.Supply(ctx, request, &out)

	r.mu.Lock()
	defer r.mu.Unlock()
	r.largest = max(r.largest, out.Len())
	r.asked += uint64(out.Len())
	return io.NopCloser(&out), err
}

func (r *testReplica) setSilent(silent bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.silent = silent
}

func (r *testReplica) Propose(kind volume.EntryKind, payload []byte) error {
	e := volume.Entry{Kind: kind, Payload: payload}
	_, err := r.Volume.Apply(r.Volume.Applied()+1, e.Encode())
	return err
}

func (r *testReplica) IsServing() bool                { return r.leads }
func (r *testReplica) Replayed() bool                 { return true }
func (r *testReplica) Rates() (scrub, rebuild uint64) { return 1 << 20, r.rebuild }
func (r *testReplica) HasSpace() bool                 { return true }
func (r *testReplica) Changed()                       {}
func (r *testReplica) Event(string)                   {}
func (r *testReplica) Fail(err error)                 { panic(err) }

func (r *testReplica) MayDefragment() bool { return r.Volume.CanDefragment() }

func (r *testReplica) NewDefragmenter(since uint64, from volume.DefragmentPosition) Defragmenter {
	return volume.NewDefragmenter(r.Volume, since, from)
}

// open gives the replica a new healer for v. Its disk stays, as in a restart.
func (r *testReplica) open(v *volume.Volume) {
	r.Volume = v
	r.Healer = New(Config{
		Volume: v,
		Blocks: v.Blocks,
		Owner:  r,
		FS:     r.disk,
		File:   "scrub.json",
		Log:    slog.New(slog.DiscardHandler),
	})
}

// runFor runs the healer for a while, as its server does.
func (r *testReplica) runFor(t *testing.T, d time.Duration) {
	ctx, cancel := context.WithTimeout(t.Context(), d)
	defer cancel()

	var running sync.WaitGroup
	running.Go(func() { r.Run(ctx) })
	for ; ctx.Err() == nil; wait.Pause(ctx, time.Second) {
		r.Tick()
	}
	running.Wait()
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// adopted returns a leader whose file /f has the given size and no checksums yet.
func adopted(t *testing.T, size int) *testReplica {
	leader := &testReplica{store: store.NewMem(), disk: simdisk.New(1), leads: true}
	builder, err := volume.NewBuilder(leader.store, volume.Epoch{Version: clusterversion.Newest})
	must(t, err)

	data := make([]byte, size)
	_, _ = rand.NewChaCha8([32]byte{}).Read(data) // never fails
	must(t, errors.Join(
		leader.store.WriteObject(fileIno, 0, data),
		builder.Put(&schema.Inode{Ino: builder.AllocateIno(), Type: schema.TypeFile, Nlink: 1, Size: uint64(size)}, nil,
			nil),
		builder.Put(&schema.Inode{
			Ino:     schema.RootIno,
			Type:    schema.TypeDir,
			Nlink:   2,
			Parent:  schema.RootIno,
			Entries: 1,
		}, nil, nil),
		builder.PutNames(schema.RootIno, []schema.DirEntry{{Name: "f", Ino: fileIno, Type: schema.TypeFile}}),
	))

	v, err := builder.Finish(volume.Config{})
	must(t, err)
	leader.open(v)
	return leader
}

// sealed is like adopted after the first scrub.
func sealed(t *testing.T, size int) *testReplica {
	r := adopted(t, size)
	r.runFor(t, time.Minute)
	if r.Volume.Blocks.Unsealed() {
		t.Fatal("the first scrub has not sealed the file")
	}
	return r
}

// follower returns a replica that has installed a snapshot of r, and has no file data yet.
func (r *testReplica) follower(t *testing.T) *testReplica {
	follower := &testReplica{store: store.NewMem(), disk: simdisk.New(1), others: []*testReplica{r}}
	v, err := volume.Open(volume.Config{Store: follower.store})
	must(t, err)

	img, err := r.Volume.Image(0)
	must(t, err)
	var stream bytes.Buffer
	_, err = img.WriteTo(&stream)
	must(t, errors.Join(err, img.Close(), v.Install(&stream)))

	follower.open(v)
	return follower
}

// flip damages a byte of the file.
func (r *testReplica) flip(t *testing.T, off int64) {
	block := uint64(off) / content.BlockBytes
	must(t, r.Volume.Blocks.ViewBlocks(func(records *content.Txn) {
		object, start := records.Plan(content.Range{File: fileIno, First: block, End: block + 1}).Locate(block)
		r.store.FlipObject(object, int64(start)+off%content.BlockBytes, 0)
	}))
}

// firstBlock returns the error of reading the first block.
func (r *testReplica) firstBlock(t *testing.T) *filedata.BlockError {
	faults, err := r.Volume.Blocks.Verify(content.Range{File: fileIno, End: 1}, content.Cache)
	must(t, err)
	if !faults.Any() {
		return nil
	}
	return &filedata.BlockError{Faults: faults}
}

func TestScrubKeepsItsPaceAndPlace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := adopted(t, 16<<20)
		r.runFor(t, 10*time.Second)
		if s := r.Status(); !s.Scrubbing || s.ScrubBytes < 9<<20 || s.ScrubBytes > 13<<20 {
			t.Fatalf("after 10 s at 1 MiB/s: got %+v, want a running scrub at 9 to 13 MiB", s)
		}

		r.open(r.Volume) // a restart
		r.runFor(t, 10*time.Second)
		first := r.Status()
		if first.Scrubbing || first.Scrubbed.IsZero() || r.Volume.Blocks.Unsealed() {
			t.Fatalf("after a restart: got %+v, unsealed %t; want a finished pass and a sealed file",
				first, r.Volume.Blocks.Unsealed())
		}

		for _, due := range []bool{false, true} {
			wait.Pause(t.Context(), ScrubInterval/2)
			r.runFor(t, time.Minute)
			if r.Status().Scrubbed.After(first.Scrubbed) != due {
				t.Errorf("got %+v; want a pass after that of %v: %t", r.Status(), first.Scrubbed, due)
			}
		}
	})
}

// slowBlocks takes a second to scrub each MiB.
type slowBlocks struct{ Blocks }

func (b slowBlocks) Scrub(ctx context.Context, from []byte, options filedata.ScrubOptions) (filedata.ScrubStep, error) {
	progress := func(bytes uint64) {
		wait.Pause(ctx, time.Duration(bytes)*time.Second>>20)
		options.Progress(bytes)
	}
	return b.Blocks.Scrub(ctx, from, filedata.ScrubOptions{Progress: progress})
}

func TestScrubKeepsItsInterval(t *testing.T) {
	for _, tt := range []struct {
		name                        string
		interval, shortest, longest time.Duration
		tooSlow                     bool
	}{
		{"time to spare", time.Minute, 31 * time.Second, 34 * time.Second, false},
		{"in a hurry", 28 * time.Second, 16 * time.Second, 26 * time.Second, false},
		{"too slow", 10 * time.Second, 16 * time.Second, 20 * time.Second, true},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := adopted(t, 16<<20)
				r.Blocks = slowBlocks{r.Blocks}
				r.ScrubInterval = tt.interval

				const probeAt = 10 * time.Second
				probe := make(chan Status, 1)
				time.AfterFunc(probeAt, func() { probe <- r.Status() })
				began := time.Now()
				must(t, r.scrub(t.Context()))

				took := time.Since(began)
				if took < tt.shortest || took > tt.longest {
					t.Errorf("the pass took %v, want %v to %v", took, tt.shortest, tt.longest)
				}
				status := <-probe
				if (probeAt+status.ScrubLeft-took).Abs() > took/4 || (status.ScrubNeeds > 0) != tt.tooSlow {
					t.Errorf("got %+v, want about %v left and a needed rate: %t", status, took-probeAt, tt.tooSlow)
				}
			})
		})
	}
}

// TestRebuildRequestSize expects large requests only if all replicas accept them, and have the
// memory to read them at once.
func TestRebuildRequestSize(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leader := sealed(t, 20<<20)
		for _, tt := range []struct {
			allowed     bool
			memoryBytes uint64
			large       bool
		}{
			{allowed: false, memoryBytes: memory.Ample},
			{allowed: true, memoryBytes: 256 << 20},
			{allowed: true, memoryBytes: memory.Ample, large: true},
		} {
			follower := leader.follower(t)
			follower.MayAskInBulk = func() bool { return tt.allowed }
			plan := memory.NewPlan(resources.Memory{Machine: tt.memoryBytes}, memory.Settings{})
			must(t, follower.Healer.rebuild(memory.With(t.Context(), plan)))

			if follower.Incomplete() || (leader.largest > 5<<20) != tt.large {
				t.Errorf("%+v: got %+v, and an answer of %d bytes", tt, follower.Status(), leader.largest)
			}
		}
	})
}

// crowdedBlocks gets too few turns on its disk to answer a large request in time.
type crowdedBlocks struct{ Blocks }

func (crowdedBlocks) SupplyBulk(
	ctx context.Context, _ []content.Range, _ func(*content.Blocks) error,
) ([]content.Range, error) {
	<-ctx.Done()
	return nil, ctx.Err()
}

func TestRebuildFromCrowdedDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leader := sealed(t, 4<<20)
		leader.Blocks = crowdedBlocks{leader.Blocks}
		follower := leader.follower(t)

		follower.runFor(t, 3*rebuildTimeout)
		if follower.Blocks.Missing() > 0 {
			t.Errorf("got %+v, want a complete replica", follower.Status())
		}
	})
}

// interruptedBlocks calls a function whenever the progress of a rebuild is saved.
type interruptedBlocks struct {
	Blocks
	onSave func()
}

func (b interruptedBlocks) SaveProgress(ctx context.Context) error {
	b.onSave()
	return b.Blocks.SaveProgress(ctx)
}

// What no replica could supply before a Raft snapshot says nothing about the blocks after it.
func TestRebuildPassSpansInstall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leader := sealed(t, 64<<10)
		leader.flip(t, 9)

		for _, installs := range []bool{false, true} {
			follower := leader.follower(t)
			if installs {
				install := func() { must(t, follower.Install(func() error { return nil })) }
				follower.Blocks = interruptedBlocks{Blocks: follower.Blocks, onSave: install}
			}

			must(t, follower.Healer.rebuild(t.Context()))
			if got := follower.Incomplete(); got != installs {
				t.Errorf("with a snapshot during the pass: %t; incomplete: %t, want %[1]t", installs, got)
			}
		}
	})
}

func TestRebuildRateAndEstimate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const size = 48 << 20
		leader := sealed(t, size)
		follower := leader.follower(t)
		follower.rebuild = 1 << 20

		follower.runFor(t, 25*time.Second)
		status := follower.Status()
		secondsLeft := status.Missing / max(status.Rate, 1)
		if !follower.Incomplete() || secondsLeft < 12 || secondsLeft > 30 {
			t.Errorf("halfway: got %+v, want an incomplete replica with 12 to 30 s left", status)
		}

		follower.open(follower.Volume)
		follower.runFor(t, 35*time.Second)
		if follower.Incomplete() || leader.asked > size+size/5 {
			t.Errorf("got %+v after %d bytes were sent, want a complete replica after at most %d",
				follower.Status(), leader.asked, size+size/5)
		}
	})
}

// TestFormerMemberIsBehind does not wait for a block that a former member will never get.
func TestFormerMemberIsBehind(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		follower := sealed(t, 64<<10).follower(t)
		old := sealed(t, 32<<10)
		follower.others = []*testReplica{old}

		for _, former := range []bool{false, true} {
			old.former = former
			follower.runFor(t, time.Minute)
			if follower.Incomplete() == old.former {
				t.Errorf("the source has left: %t; got %+v, want incomplete: %t", former, follower.Status(), !former)
			}
		}
	})
}

func TestRepair(t *testing.T) {
	for _, tt := range []struct {
		name            string
		missing         bool // the block was never received, rather than damaged
		silent, damaged bool // the state of the other replica
		want            error
	}{
		{name: "damaged"},
		{name: "missing", missing: true},
		{name: "damaged on both", damaged: true, want: filedata.ErrBlockLost},
		{name: "damaged, and the other is silent", silent: true, want: filedata.ErrBlockLost},
		{name: "missing, and damaged on the other", missing: true, damaged: true, want: filedata.ErrBlockLost},
		{name: "missing, and the other is silent", missing: true, silent: true, want: ErrUnavailable},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				other := sealed(t, 64<<10)
				replica := other.follower(t)
				if !tt.missing {
					replica.runFor(t, 5*time.Second)
					replica.flip(t, 7)
				}
				other.setSilent(tt.silent)
				if tt.damaged {
					other.flip(t, 9)
				}

				err := replica.Repair(t.Context(), replica.firstBlock(t))
				if !errors.Is(err, tt.want) || (replica.firstBlock(t) == nil) != (tt.want == nil) {
					t.Fatalf("got %v, want %v; the block now gives %v", err, tt.want, replica.firstBlock(t))
				}

				replica.runFor(t, 3*time.Second)
				lost := replica.Status().Lost
				wantLost := tt.want == filedata.ErrBlockLost
				if slices.Equal(lost, []LostFile{{Ino: fileIno, Path: "/f", Bytes: 4096}}) != wantLost {
					t.Errorf("the lost files are %+v; want 4096 bytes of /f: %t", lost, wantLost)
				}
				if want := tt.want == ErrUnavailable; replica.Incomplete() != want {
					t.Errorf("incomplete: got %t, want %t", replica.Incomplete(), want)
				}

				// The other replica comes back, after a restart of this one.
				other.setSilent(false)
				if tt.damaged {
					other.flip(t, 9)
				}
				replica.open(replica.Volume)
				replica.runFor(t, 5*time.Minute)
				if replica.firstBlock(t) != nil || len(replica.Status().Lost) > 0 ||
					replica.Volume.Blocks.Missing() > 0 {
					t.Errorf("the block gives %v, and the status is %+v; want no error and nothing lost or missing",
						replica.firstBlock(t), replica.Status())
				}
			})
		})
	}
}

func TestConcurrentRepairsCountOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := sealed(t, 64<<10).follower(t)
		r.runFor(t, 5*time.Second)
		r.flip(t, 7)
		found := r.firstBlock(t)

		must(t, errors.Join(r.Repair(t.Context(), found), r.Repair(t.Context(), found)))
		if got := r.Status().Repaired; got != 1 {
			t.Errorf("%d blocks were repaired, want 1", got)
		}
	})
}

// TestRebuildPassesOverSilentReplica expects a frozen replica to delay a rebuild only once.
func TestRebuildPassesOverSilentReplica(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leader := sealed(t, 32<<20)
		frozen := leader.follower(t)
		follower := leader.follower(t)
		frozen.setSilent(true)
		follower.others = []*testReplica{frozen, leader}

		follower.runFor(t, rebuildTimeout+10*time.Second)
		if follower.Incomplete() {
			t.Errorf("got an incomplete replica, want a complete one: %+v", follower.Status())
		}
	})
}

// TestRebuildWaitsForOnlySource expects a replica to count as incomplete until the administrator
// gives up the silent replica that has the data, and to ask another incomplete replica for little
// meanwhile.
func TestRebuildWaitsForOnlySource(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const size = 8 << 20
		only := sealed(t, size)
		follower := only.follower(t)
		peer := only.follower(t)
		only.setSilent(true)
		follower.others = append(follower.others, peer)

		follower.runFor(t, time.Hour)
		if !follower.Incomplete() || len(follower.Status().Lost) > 0 || peer.asked > size/10 {
			t.Fatalf("got %+v after receiving %d bytes; want an incomplete replica, nothing lost and at most %d bytes",
				follower.Status(), peer.asked, size/10)
		}

		only.lost = true
		follower.runFor(t, 10*time.Minute)
		if follower.Incomplete() || len(follower.Status().Lost) != 1 {
			t.Errorf("after giving up the source: got %+v, want a complete replica with one lost file",
				follower.Status())
		}
	})
}

// TestLostBlockIsNotAwaited expects a replica to remain complete when another falls silent,
// although one block never arrived.
func TestLostBlockIsNotAwaited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		other := sealed(t, 64<<10)
		other.flip(t, 9)
		follower := other.follower(t)
		follower.runFor(t, time.Minute)

		other.setSilent(true)
		follower.open(follower.Volume)
		follower.runFor(t, 10*time.Minute)
		if follower.Incomplete() {
			t.Errorf("got an incomplete replica, want a complete one: %+v", follower.Status())
		}
	})
}

func FuzzSupply(f *testing.F) {
	f.Add(content.AppendRange(nil, content.Range{File: fileIno, End: 2}))
	f.Fuzz(func(t *testing.T, in []byte) {
		r := adopted(t, 8192)
		_ = r.Supply(t.Context(), in, io.Discard)

		ask := func(context.Context, []byte) (io.ReadCloser, error) { return io.NopCloser(bytes.NewReader(in)), nil }
		_ = RemoteFetch(ask)(t.Context(), nil, func(b *content.Blocks) error {
			_, err := r.Volume.Blocks.Take(b)
			return err
		})
	})
}
