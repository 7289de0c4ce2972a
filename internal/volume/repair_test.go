package volume

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/storage/store"
	"holdfast/internal/volume/content"
	"holdfast/internal/volume/filedata"
	"holdfast/internal/volume/fsck"
	"holdfast/internal/volume/namespace"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
)

func blocksOf(ino schema.Ino, first, end uint64) content.Range {
	return content.Range{File: uint64(ino), First: first, End: end}
}

// repair has v take ranges from another replica by way of their encoding, and returns the outcome
// of the last.
func repair(t testing.TB, v, from *Volume, ranges ...content.Range) (out content.Outcome) {
	t.Helper()
	_, err := from.Blocks.Supply(ranges, func(blocks *content.Blocks) error {
		sent, _, err := content.DecodeBlocks(append(blocks.AppendHead(nil), blocks.Data...))
		if err != nil {
			return err
		}
		out, err = v.Blocks.Take(&sent)
		return err
	})
	check(t, errors.Join(err, v.Blocks.Settle(t.Context())))
	return out
}

// twoSites returns two replicas of a file of 7.5 blocks.
func twoSites(t testing.TB) (node, good *site, ino schema.Ino, data []byte) {
	node, good = newSite(t), newSite(t)
	ino = node.create("f")
	data = noise(1, 7*content.BlockBytes+content.BlockBytes/2)
	node.ok(node.write(ino, 0, data, false /* bulk */))
	good.follow(node.log, node.v.Applied())
	return node, good, ino, data
}

func TestDamageIsFoundAndRepaired(t *testing.T) {
	for _, tt := range []struct {
		name       string
		damage     func(node *site, id uint64, data []byte) error
		first, end uint64
	}{
		{"flipped bit", func(node *site, id uint64, _ []byte) error {
			node.mem.FlipObject(id, 2*content.BlockBytes+9, 3)
			return nil
		}, 2, 3},
		{"truncated", func(node *site, id uint64, _ []byte) error {
			return node.mem.TruncateObject(id, 5*content.BlockBytes+1)
		}, 5, 8},
		{"deleted", func(node *site, id uint64, _ []byte) error { return node.mem.RemoveObject(id) }, 0, 8},
		{"misdirected write", func(node *site, id uint64, data []byte) error {
			return node.mem.WriteObject(id, 4*content.BlockBytes, data[:content.BlockBytes])
		}, 4, 5},
		{"lost write", func(node *site, id uint64, data []byte) error {
			old := bytes.Clone(data[content.BlockBytes : 3*content.BlockBytes])
			copy(data[content.BlockBytes:], noise(2, len(old)))
			node.ok(node.write(schema.Ino(id), content.BlockBytes, noise(2, len(old)), false /* bulk */))
			return node.mem.WriteObject(id, content.BlockBytes, old)
		}, 1, 3},
	} {
		t.Run(tt.name, func(t *testing.T) {
			node, good, ino, data := twoSites(t)
			check(t, tt.damage(node, uint64(ino), data))
			good.follow(node.log, node.v.Applied())

			want := []content.Range{blocksOf(ino, tt.first, tt.end)}
			if got := scrubAll(t, node.v); !slices.Equal(got, want) {
				t.Errorf("the scrub finds %v, want %v", got, want)
			}

			var bad *filedata.BlockError
			got, status, err := node.read(ino, 0, len(data))
			intact := data[:tt.first*content.BlockBytes]
			reported := errors.As(err, &bad) && slices.Equal(bad.Damaged, want)
			if !bytes.Equal(got, intact) || (status == nfsstatus.ErrIO) != (tt.first == 0) || !reported {
				t.Fatalf("read %d bytes, %v, %v; want the %d intact bytes, ErrIO if there are none, and damage in %v",
					len(got), status, err, len(intact), want)
			}
			if got, status, _ := node.read(ino, tt.first*content.BlockBytes+7, 10); len(got) > 0 ||
				status != nfsstatus.ErrIO {
				t.Errorf("read of a damaged block: got %d bytes, %v; want 0, ErrIO", len(got), status)
			}

			if out := repair(t, good.v, node.v, want...); !slices.Equal(out.Lacking, want) || len(out.Written) > 0 {
				t.Errorf("the damaged replica supplies %+v, want %v lacking and nothing written", out, want)
			}
			if out := repair(t, node.v, good.v, want...); !slices.Equal(out.Written, want) {
				t.Errorf("repair: got %+v, want %v written", out, want)
			}
			node.wantData(ino, 0, data)
		})
	}
}

// TestDamageIsNotLaundered changes part of a rotten block. The rest must not get a valid checksum.
func TestDamageIsNotLaundered(t *testing.T) {
	const last = 7 * content.BlockBytes
	for name, change := range map[string]func(node *site, ino schema.Ino) nfsstatus.Status{
		"overwrite": func(node *site, ino schema.Ino) nfsstatus.Status {
			return node.write(ino, last+100, []byte("new"), false /* bulk */)
		},
		"append": func(node *site, ino schema.Ino) nfsstatus.Status {
			return node.write(ino, last+content.BlockBytes/2, []byte("new"), false /* bulk */)
		},
		"append over a gap": func(node *site, ino schema.Ino) nfsstatus.Status {
			return node.write(ino, last+3000, noise(2, 2*content.BlockBytes), true /* bulk */)
		},
		"truncation": func(node *site, ino schema.Ino) nfsstatus.Status { return node.truncate(ino, last+100) },
		"punch":      func(node *site, ino schema.Ino) nfsstatus.Status { return node.punch(ino, last+100, 10) },
	} {
		t.Run(name, func(t *testing.T) {
			node, good, ino, _ := twoSites(t)
			node.mem.FlipObject(uint64(ino), last+5, 0)
			node.ok(change(node, ino))
			node.fold()

			if got, status, _ := node.read(ino, last, 10); status != nfsstatus.ErrIO {
				t.Fatalf("read of the damaged block: got %x, %v; want ErrIO", got, status)
			}

			good.follow(node.log, node.v.Applied())
			repair(t, node.v, good.v, blocksOf(ino, 7, 8))
			node.fold()
			want, _, _ := good.read(ino, 0, 1<<20)
			node.wantData(ino, 0, want)
		})
	}
}

func TestWrongBlocksAreRefused(t *testing.T) {
	node, behind, ino, data := twoSites(t)
	node.ok(node.write(ino, 0, data[:content.BlockBytes], false /* bulk */)) // another version with the same checksum
	if out := repair(t, node.v, behind.v, blocksOf(ino, 0, 1)); len(out.Written) > 0 || len(out.Other) != 1 {
		t.Errorf("another version: got %+v, want nothing written and one range in Other", out)
	}

	_, err := behind.v.Blocks.Supply([]content.Range{blocksOf(ino, 1, 2)}, func(b *content.Blocks) error {
		b.Data[0] ^= 1
		out, err := node.v.Blocks.Take(b)
		if len(out.Written) > 0 || len(out.Lacking) != 1 {
			t.Errorf("damaged on the way: got %+v, want nothing written and one range lacking", out)
		}
		return err
	})
	check(t, err)
	node.wantData(ino, 0, data)
}

// badSector is a store that cannot read one block of any object.
type badSector struct {
	store.Store
	off int64
}

func (s badSector) ReadObject(id uint64, off int64, buf []byte) error {
	if off <= s.off && s.off < off+int64(len(buf)) {
		return store.ErrUnreadable
	}
	return s.Store.ReadObject(id, off, buf)
}

func TestBadSectorSparesNeighbors(t *testing.T) {
	node, _, ino, data := twoSites(t)
	node.v.base.Store = badSector{Store: node.mem, off: 3 * content.BlockBytes}

	var bad *filedata.BlockError
	got, _, err := node.read(ino, 0, len(data))
	reported := errors.As(err, &bad) && slices.Equal(bad.Ranges(), []content.Range{blocksOf(ino, 3, 4)})
	if len(got) != 3*content.BlockBytes || !reported || bad.Cause == nil {
		t.Errorf("read %d bytes with error %v, want 3 blocks and a BlockError with a cause for block 3", len(got), err)
	}
}

// TestReadInApplyIsDeterministic has the state depend on the results of a read of a damaged block.
func TestReadInApplyIsDeterministic(t *testing.T) {
	node, good, ino, data := twoSites(t)
	node.mem.FlipObject(uint64(ino), content.BlockBytes, 0)

	failed := node.call(func(tx *Tx) {
		inode := node.inodeIn(tx, ino)
		count, eof, status := tx.Files.Read(inode, 0, make([]byte, 2*len(data)))
		must(t)(tx.Files.Write(nil, inode, 3*content.BlockBytes, fmt.Append(nil, count, eof, status)))
	})

	if reply := good.follow(node.log, node.v.Applied()); bytes.Equal(reply, failed) {
		t.Error("the damaged replica gives the normal reply, want a failure")
	}
	if node.digest() != good.digest() || node.v.Failed() {
		t.Errorf("the damaged replica: got failed %t, digest %x; want false, %x",
			node.v.Failed(), node.digest(), good.digest())
	}
}

// TestReadDuringInstall has an installation begin while a reader waits for the disk. The reader
// must not try again with records that are partly installed.
func TestReadDuringInstall(t *testing.T) {
	node, leader, ino, data := twoSites(t)
	leader.ok(leader.write(ino, 1<<20, data, false /* bulk */))
	pairs := imageFor(t, leader.v, newSite(t).v)
	cut := slices.IndexFunc(pairs, func(p pair) bool { return bytes.Equal(p.key[1:], schema.InodeKey(ino)) })

	slow := &slowStore{Store: node.mem}
	node.v.base.Store = slow
	slow.during = func() {
		slow.during = nil
		_ = node.v.Install(streamOf(pairs[:cut+1], false /* whole */))
	}

	if got, status, _ := node.read(ino, 0, 100); status == nfsstatus.OK && !bytes.Equal(got, data[:100]) {
		t.Errorf("read %x, want a failure or %x", got, data[:100])
	}
}

// adoptedPair returns a replica that has adopted one file, and a copy of it.
func adoptedPair(t *testing.T, data []byte) (node, other *harness, ino schema.Ino) {
	mem := store.NewMem()
	builder, err := NewBuilder(mem, Epoch{
		Now:     1e18,
		Random:  1,
		Version: clusterversion.Newest,
		Secret:  schema.Secret{1},
	})
	check(t, err)

	ino = builder.AllocateIno()
	check(t, mem.WriteObject(uint64(ino), 0, data))
	file := &schema.Inode{Ino: ino, Type: schema.TypeFile, Mode: 0o600, Nlink: 1, Size: uint64(len(data))}
	check(t, builder.Put(file, nil, nil))
	check(t, builder.PutNames(schema.RootIno, []schema.DirEntry{{Name: "f", Ino: ino, Type: schema.TypeFile}}))
	root := &schema.Inode{
		Ino:     schema.RootIno,
		Parent:  schema.RootIno,
		Type:    schema.TypeDir,
		Mode:    0o755,
		Nlink:   2,
		Entries: 1,
	}
	check(t, builder.Put(root, nil, nil))
	_, err = builder.Finish(Config{ID: 7, Name: "test", Store: mem})
	check(t, err)

	node = newHarness(t, mem)
	other = newHarness(t, store.NewMem())
	installFrom(t, node.v, other.v)
	fill(t, other.v, node.v)
	return node, other, ino
}

func (h *harness) scrubUnsealed(from []byte) (filedata.ScrubStep, error) {
	return h.v.Blocks.Scrub(h.t.Context(), from, filedata.ScrubOptions{UnsealedOnly: true})
}

// seal makes one pass over the unsealed blocks of node, and applies the seals to all replicas.
func seal(node *harness, others ...*harness) {
	var cursor []byte
	for {
		step, err := node.scrubUnsealed(cursor)
		check(node.t, err)

		for _, seals := range step.Seals {
			for _, member := range append(others, node) {
				member.mustApply(Entry{Kind: EntrySeal, Payload: seals})
			}
		}

		if step.Next == nil {
			return
		}
		cursor = step.Next
	}
}

func TestSeals(t *testing.T) {
	data := noise(1, 300*content.BlockBytes+100)
	node, behind, ino := adoptedPair(t, data)
	stale, err := node.scrubUnsealed(nil)
	check(t, err)

	// These writes come between the reading of the seals and their entry.
	for _, w := range []struct{ off, length int }{
		{content.BlockBytes, content.BlockBytes},
		{5*content.BlockBytes + 1, 10},
		{len(data), 10},
	} {
		node.do(func(tx *Tx) { must(t)(tx.Files.Write(nil, node.inodeIn(tx, ino), uint64(w.off), noise(2, w.length))) })
		data = append(data, make([]byte, max(0, w.off+w.length-len(data)))...)
		copy(data[w.off:], noise(2, w.length))
	}
	node.wantData(ino, 0, data)

	node.mustApply(Entry{Kind: EntrySeal, Payload: stale.Seals[0]})
	installFrom(t, node.v, behind.v)
	seal(node)
	if step, err := node.scrubUnsealed(nil); err != nil || step.Ranges > 0 || !node.v.Blocks.Unsealed() {
		t.Errorf("after a pass: got %+v, %v, unsealed %t; want no reads, no error, true",
			step, err, node.v.Blocks.Unsealed())
	}

	node.mustApply(Entry{Kind: EntrySeal})
	installFrom(t, node.v, behind.v)
	if behind.digest() != node.digest() || behind.v.Blocks.Missing() != content.BlockBytes ||
		behind.v.Blocks.Unsealed() {
		t.Errorf(
			"after an image with the seals: got %d missing bytes, unsealed %t, digest %x; want one block, false, %x",
			behind.v.Blocks.Missing(), behind.v.Blocks.Unsealed(), behind.digest(), node.digest())
	}
	node.wantData(ino, 0, data)

	node.store.(*store.Mem).FlipObject(uint64(ino), 299*content.BlockBytes, 0)
	if got := scrubAll(t, node.v); !slices.Equal(got, []content.Range{blocksOf(ino, 299, 300)}) {
		t.Errorf("the scrub finds %v, want block 299", got)
	}
}

// TestLostAdoptedFile loses a host file whose blocks have no checksums, and then extends the object
// again. The hole that this leaves must be neither served nor sealed.
func TestLostAdoptedFile(t *testing.T) {
	data := noise(1, 100*content.BlockBytes)
	change := func(
		op func(tx *Tx, inode *schema.Inode) (*schema.Inode, nfsstatus.Status),
	) func(node, other *harness, ino schema.Ino) {
		return func(node, other *harness, ino schema.Ino) {
			for _, member := range []*harness{node, other} {
				member.do(func(tx *Tx) { must(t)(op(tx, member.inodeIn(tx, ino))) })
			}
		}
	}

	for name, extend := range map[string]func(node, other *harness, ino schema.Ino){
		"repair": func(node, other *harness, ino schema.Ino) { repair(t, node.v, other.v, blocksOf(ino, 90, 91)) },
		"write": change(func(tx *Tx, inode *schema.Inode) (*schema.Inode, nfsstatus.Status) {
			return tx.Files.Write(nil, inode, 90*content.BlockBytes, data[:content.BlockBytes])
		}),
		"truncation": change(func(tx *Tx, inode *schema.Inode) (*schema.Inode, nfsstatus.Status) {
			return tx.Tree.SetAttr(nil, inode, namespace.SetAttr{Size: ptr(uint64(90 * content.BlockBytes))},
				false /* canWrite */)
		}),
		"image": func(node, other *harness, ino schema.Ino) {
			other.do(func(tx *Tx) {
				must(t)(tx.Files.Deallocate(nil, other.inodeIn(tx, ino), 90*content.BlockBytes, content.BlockBytes))
			})
			installFrom(t, other.v, node.v)
			check(t, node.store.TruncateObject(uint64(ino), 91*content.BlockBytes)) // as a punch does on disk
		},
	} {
		t.Run(name, func(t *testing.T) {
			node, other, ino := adoptedPair(t, data)
			check(t, node.store.RemoveObject(uint64(ino)))
			extend(node, other, ino)

			if got, status, _ := node.read(ino, 0, 10); status != nfsstatus.ErrIO {
				t.Errorf("read of the lost range: got %x, %v; want ErrIO", got, status)
			}

			seal(node, other)
			fill(t, node.v, other.v)
			other.wantData(ino, 0, data[:90*content.BlockBytes])
			node.wantData(ino, 0, data[:90*content.BlockBytes])
		})
	}
}

// TestLostAdoptedFileAfterCrash crashes once the object has been extended over lost blocks, after
// which its length no longer shows the loss.
func TestLostAdoptedFileAfterCrash(t *testing.T) {
	data := noise(1, 100*content.BlockBytes)
	for seed := range uint64(10) {
		node, _, ino := adoptedPair(t, data)
		check(t, node.store.RemoveObject(uint64(ino)))
		check(t, node.store.FlushMeta(t.Context()))

		before := node.v.Applied()
		write := func(tx *Tx) {
			must(t)(tx.Files.Write(nil, node.inodeIn(tx, ino), 90*content.BlockBytes, data[:content.BlockBytes]))
		}
		node.do(write)
		check(t, node.store.SyncObjects(t.Context()))

		node.store.(*store.Mem).Crash(rand.New(rand.NewPCG(seed, 1)))
		node.open()
		if node.v.Applied() == before {
			node.do(write)
		}
		if got, status, _ := node.read(ino, 0, 10); status != nfsstatus.ErrIO {
			t.Fatalf("seed %d: read of the lost range: got %x, %v; want ErrIO", seed, got, status)
		}
	}
}

// TestAdoptedFileLags changes a file without checksums while its object lags behind, as it does on
// a full disk. With some seeds the object has lost its end, which must never be read as data.
func TestAdoptedFileLags(t *testing.T) {
	const block = content.BlockBytes
	lagged := false
	for seed := range uint64(60) {
		rnd := rand.New(rand.NewPCG(seed, 1))
		want := noise(seed, 40*block+rnd.IntN(block))
		node, _, ino := adoptedPair(t, want)
		lostFrom := len(want) + 100*block
		if seed%3 == 0 {
			lostFrom = rnd.IntN(40) * block
			check(t, node.store.TruncateObject(uint64(ino), int64(lostFrom)))
		}

		expect := func() {
			t.Helper()
			for off := 0; off < len(want); off += block {
				end := min(off+block, len(want))
				got, status, _ := node.read(ino, uint64(off), end-off)
				isLost := status == nfsstatus.ErrIO && off >= lostFrom
				if !isLost && !bytes.Equal(got, want[off:end]) {
					t.Fatalf("seed %d, offset %d: got %.4x, %v; want %.4x", seed, off, got, status, want[off:end])
				}
			}
		}

		node.v.Backlog.Detach()
		for step := range uint64(20) {
			off, length, kind := rnd.IntN(50*block), 1+rnd.IntN(3*block), rnd.IntN(5)
			node.do(func(tx *Tx) {
				inode := node.inodeIn(tx, ino)
				switch kind {
				case 0:
					resize := namespace.SetAttr{Size: ptr(uint64(off))}
					must(t)(tx.Tree.SetAttr(nil, inode, resize, false /* canWrite */))
					want = append(want, make([]byte, max(0, off-len(want)))...)[:off]
				case 1:
					must(t)(tx.Files.Deallocate(nil, inode, uint64(off), uint64(length)))
					clear(want[min(off, len(want)):min(off+length, len(want))])
				default:
					must(t)(tx.Files.Write(nil, inode, uint64(off), noise(step, length)))
					want = append(want, make([]byte, max(0, off+length-len(want)))...)
					copy(want[off:], noise(step, length))
				}
			})

			lagged = lagged || (seed%3 != 0 && node.v.Backlog.Bytes() > 0)
			if rnd.IntN(4) == 0 {
				check(t, node.v.Backlog.WriteNext())
			}
			if rnd.IntN(3) == 0 {
				expect()
			}
		}

		seal(node)
		expect()
		for node.v.Backlog.Bytes() > 0 {
			check(t, node.v.Backlog.WriteNext())
		}
		expect()
	}
	if !lagged {
		t.Error("every entry has waited for its object, want a backlog")
	}
}

func TestUnpackReportsDamage(t *testing.T) {
	node := newSite(t)
	ino := node.create("f")
	node.ok(node.write(ino, 0, noise(1, 8*content.BlockBytes), true /* bulk */))
	pack, off, _ := node.packs.Locate(node.v.Applied())
	node.sweep()

	const packBit = 1 << 63 // marks the object of a pack
	node.mem.FlipObject(pack|packBit, off+2*content.BlockBytes, 0)
	lost, err := node.v.Unpack(t.Context(), func(uint64) {})
	if err != nil || !slices.Equal(lost[ino], []content.Range{blocksOf(ino, 2, 3)}) {
		t.Errorf("Unpack lost %v (error %v), want block 2 of inode %d", lost, err, ino)
	}
}

// TestReadersAgainstWriters reads and scrubs a file whose bytes all change with each entry, by
// patches, writes in place and writes to packs, while checkpoints free the old places.
func TestReadersAgainstWriters(t *testing.T) {
	const off, size = 100, 5 * content.BlockBytes
	node := &site{packs: &testPacks{}}
	node.harness = &harness{t: t, store: openDisk(t, t.TempDir()), packs: node.packs}
	node.open()
	ino := node.create("f")
	node.ok(node.write(ino, off, make([]byte, size), false /* bulk */))

	var stop atomic.Bool
	var readers sync.WaitGroup
	for i := range 3 {
		readers.Go(func() {
			for !stop.Load() && !t.Failed() {
				if i == 0 {
					if faults, err := node.v.Blocks.Verify(blocksOf(ino, 0, 6), content.Disk); err != nil ||
						faults.Any() {
						t.Errorf("Verify: got %+v, %v; want no faults", faults, err)
					}
					continue
				}

				got, status, err := node.read(ino, off, size)
				uniform := len(got) == size && bytes.Count(got, got[:1]) == size
				if status != nfsstatus.OK || err != nil || !uniform {
					t.Errorf("read %d bytes, uniform %t, %v, %v; want %d equal bytes",
						len(got), uniform, status, err, size)
				}
			}
		})
	}

	rnd := rand.New(rand.NewPCG(1, 1))
	for i := range 200 {
		node.ok(node.write(ino, off, bytes.Repeat([]byte{byte(i)}, size), rnd.IntN(2) == 0))
		if rnd.IntN(4) == 0 {
			node.fold()
		}
		if i%50 == 0 {
			node.checkpoint()
		}
	}

	stop.Store(true)
	readers.Wait()
	check(t, node.store.Close())
}

// FuzzFoldsAndSeals applies any payload. It may change the content, but not the structure.
func FuzzFoldsAndSeals(f *testing.F) {
	patched := func(t testing.TB) (*site, schema.Ino) {
		node, _, file, _ := twoSites(t)
		node.ok(node.write(file, 10, []byte("patch"), false /* bulk */))
		return node, file
	}

	node, file := patched(f)
	f.Add(true, node.folds().Payload)
	f.Add(false, append(content.AppendRange(nil, blocksOf(file, 0, 1)), 1, 2, 3, 4))

	f.Fuzz(func(t *testing.T, fold bool, payload []byte) {
		node, _ := patched(t)
		entry := Entry{Kind: EntrySeal, Payload: payload}
		if fold {
			entry.Kind = EntryFold
		}
		if _, err := node.v.Apply(node.v.Applied()+1, entry.Encode()); errors.Is(err, schema.ErrBadEntry) {
			return
		}

		_, err := fsck.Structure(node.mem, schema.HashName)
		check(t, err)
		wantIntact(t, node.v)
	})
}
