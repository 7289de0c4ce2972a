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
	_, err := from.Blocks.Supply(ranges, func(b *content.Blocks) error {
		sent, _, err := content.DecodeBlocks(append(b.AppendHead(nil), b.Data...))
		if err == nil {
			out, err = v.Blocks.Take(&sent)
		}
		return err
	})
	check(t, errors.Join(err, v.Blocks.Settle(t.Context())))
	return out
}

// twoSites returns two replicas of a file of 7.5 blocks.
func twoSites(t testing.TB) (s, good *site, f schema.Ino, data []byte) {
	s, good = newSite(t), newSite(t)
	f, data = s.create("f"), noise(1, 7*content.BlockBytes+content.BlockBytes/2)
	s.ok(s.write(f, 0, data, false))
	good.follow(s.log, s.v.Applied())
	return s, good, f, data
}

func TestDamageIsFoundAndRepaired(t *testing.T) {
	for _, tt := range []struct {
		name       string
		damage     func(s *site, id uint64, data []byte) error
		first, end uint64
	}{
		{"flipped bit", func(s *site, id uint64, _ []byte) error { s.mem.FlipObject(id, 2*content.BlockBytes+9, 3); return nil }, 2, 3},
		{"truncated", func(s *site, id uint64, _ []byte) error { return s.mem.TruncateObject(id, 5*content.BlockBytes+1) }, 5, 8},
		{"deleted", func(s *site, id uint64, _ []byte) error { return s.mem.RemoveObject(id) }, 0, 8},
		{"misdirected write", func(s *site, id uint64, data []byte) error {
			return s.mem.WriteObject(id, 4*content.BlockBytes, data[:content.BlockBytes])
		}, 4, 5},
		{"lost write", func(s *site, id uint64, data []byte) error {
			old := bytes.Clone(data[content.BlockBytes : 3*content.BlockBytes])
			copy(data[content.BlockBytes:], noise(2, len(old)))
			s.ok(s.write(schema.Ino(id), content.BlockBytes, noise(2, len(old)), false))
			return s.mem.WriteObject(id, content.BlockBytes, old)
		}, 1, 3},
	} {
		t.Run(tt.name, func(t *testing.T) {
			s, good, f, data := twoSites(t)
			check(t, tt.damage(s, uint64(f), data))
			good.follow(s.log, s.v.Applied())
			want := []content.Range{blocksOf(f, tt.first, tt.end)}
			if got := scrubAll(t, s.v); !slices.Equal(got, want) {
				t.Errorf("the scrub finds %v, want %v", got, want)
			}
			var bad *filedata.BlockError
			got, errno, err := s.read(f, 0, len(data))
			if !bytes.Equal(got, data[:tt.first*content.BlockBytes]) || (errno == nfsstatus.ErrIO) != (tt.first == 0) || !errors.As(err, &bad) || !slices.Equal(bad.Damaged, want) {
				t.Fatalf("read %d bytes: %v, %v", len(got), errno, err)
			}
			if got, errno, _ := s.read(f, tt.first*content.BlockBytes+7, 10); len(got) > 0 || errno != nfsstatus.ErrIO {
				t.Errorf("read %d bytes of a damaged block: %v", len(got), errno)
			}
			if out := repair(t, good.v, s.v, want...); !slices.Equal(out.Lacking, want) || len(out.Written) > 0 {
				t.Errorf("the damaged replica supplies %+v", out)
			}
			if out := repair(t, s.v, good.v, want...); !slices.Equal(out.Written, want) {
				t.Errorf("repair: %+v", out)
			}
			s.wantData(f, 0, data)
		})
	}
}

// TestDamageIsNotLaundered changes part of a rotten block. The rest must not get a valid checksum.
func TestDamageIsNotLaundered(t *testing.T) {
	const last = 7 * content.BlockBytes
	for name, change := range map[string]func(s *site, f schema.Ino) nfsstatus.Status{
		"overwrite": func(s *site, f schema.Ino) nfsstatus.Status { return s.write(f, last+100, []byte("new"), false) },
		"append": func(s *site, f schema.Ino) nfsstatus.Status {
			return s.write(f, last+content.BlockBytes/2, []byte("new"), false)
		},
		"append over a gap": func(s *site, f schema.Ino) nfsstatus.Status {
			return s.write(f, last+3000, noise(2, 2*content.BlockBytes), true)
		},
		"truncation": func(s *site, f schema.Ino) nfsstatus.Status { return s.truncate(f, last+100) },
		"punch":      func(s *site, f schema.Ino) nfsstatus.Status { return s.punch(f, last+100, 10) },
	} {
		t.Run(name, func(t *testing.T) {
			s, good, f, _ := twoSites(t)
			s.mem.FlipObject(uint64(f), last+5, 0)
			s.ok(change(s, f))
			s.fold()
			if got, errno, _ := s.read(f, last, 10); errno != nfsstatus.ErrIO {
				t.Fatalf("read %x, %v", got, errno)
			}
			good.follow(s.log, s.v.Applied())
			repair(t, s.v, good.v, blocksOf(f, 7, 8))
			s.fold()
			want, _, _ := good.read(f, 0, 1<<20)
			s.wantData(f, 0, want)
		})
	}
}

func TestWrongBlocksAreRefused(t *testing.T) {
	s, behind, f, data := twoSites(t)
	s.ok(s.write(f, 0, data[:content.BlockBytes], false)) // another version with the same checksum
	if out := repair(t, s.v, behind.v, blocksOf(f, 0, 1)); len(out.Written) > 0 || len(out.Other) != 1 {
		t.Errorf("another version: %+v", out)
	}
	_, err := behind.v.Blocks.Supply([]content.Range{blocksOf(f, 1, 2)}, func(b *content.Blocks) error {
		b.Data[0] ^= 1
		out, err := s.v.Blocks.Take(b)
		if len(out.Written) > 0 || len(out.Lacking) != 1 {
			t.Errorf("damaged on the way: %+v", out)
		}
		return err
	})
	check(t, err)
	s.wantData(f, 0, data)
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
	s, _, f, data := twoSites(t)
	s.v.base.Store = badSector{s.mem, 3 * content.BlockBytes}
	var bad *filedata.BlockError
	if got, _, err := s.read(f, 0, len(data)); len(got) != 3*content.BlockBytes || !errors.As(err, &bad) || !slices.Equal(bad.Ranges(), []content.Range{blocksOf(f, 3, 4)}) || bad.Cause == nil {
		t.Errorf("read %d bytes: %v", len(got), err)
	}
}

// TestReadInApplyIsDeterministic has the state depend on the results of a read of a damaged block.
func TestReadInApplyIsDeterministic(t *testing.T) {
	s, good, f, data := twoSites(t)
	s.mem.FlipObject(uint64(f), content.BlockBytes, 0)
	failed := s.call(func(tx *Tx) {
		n := s.inodeIn(tx, f)
		count, eof, errno := tx.Files.Read(n, 0, make([]byte, 2*len(data)))
		must(t)(tx.Files.Write(nil, n, 3*content.BlockBytes, fmt.Append(nil, count, eof, errno)))
	})
	if reply := good.follow(s.log, s.v.Applied()); bytes.Equal(reply, failed) {
		t.Error("the damaged replica gives the normal reply")
	}
	if s.digest() != good.digest() || s.v.Failed() {
		t.Errorf("the replicas differ, or the damaged one has failed (%t)", s.v.Failed())
	}
}

// TestReadDuringInstall has an installation begin while a reader waits for the disk. The reader
// must not try again with records that are partly installed.
func TestReadDuringInstall(t *testing.T) {
	s, leader, f, data := twoSites(t)
	leader.ok(leader.write(f, 1<<20, data, false))
	pairs := imageFor(t, leader.v, newSite(t).v)
	cut := slices.IndexFunc(pairs, func(p pair) bool { return bytes.Equal(p.key[1:], schema.InodeKey(f)) })
	slow := &slowStore{Store: s.mem}
	s.v.base.Store = slow
	slow.during = func() {
		slow.during = nil
		_ = s.v.Install(streamOf(pairs[:cut+1], false))
	}
	if got, errno, _ := s.read(f, 0, 100); errno == nfsstatus.OK && !bytes.Equal(got, data[:100]) {
		t.Errorf("read %x", got)
	}
}

// adoptedPair returns a replica that has adopted one file, and a copy of it.
func adoptedPair(t *testing.T, data []byte) (h, other *harness, f schema.Ino) {
	mem := store.NewMem()
	b, err := NewBuilder(mem, Epoch{Now: 1e18, Random: 1, Version: clusterversion.Newest, Secret: schema.Secret{1}})
	check(t, err)
	f = b.Next()
	check(t, mem.WriteObject(uint64(f), 0, data))
	check(t, b.Put(&schema.Inode{Ino: f, Type: schema.TypeFile, Mode: 0o600, Nlink: 1, Size: uint64(len(data))}, nil, nil))
	check(t, b.PutNames(schema.RootIno, []schema.DirEntry{{Name: "f", Ino: f, Type: schema.TypeFile}}))
	check(t, b.Put(&schema.Inode{Ino: schema.RootIno, Parent: schema.RootIno, Type: schema.TypeDir, Mode: 0o755, Nlink: 2, Entries: 1}, nil, nil))
	_, err = b.Finish(Config{ID: 7, Name: "test", Store: mem})
	check(t, err)
	h, other = newHarness(t, mem), newHarness(t, store.NewMem())
	installFrom(t, h.v, other.v)
	fill(t, other.v, h.v)
	return h, other, f
}

// seal makes one pass over the unsealed blocks of h, and applies the seals to all replicas.
func seal(h *harness, others ...*harness) {
	for at := []byte(nil); ; {
		step, err := h.v.Blocks.ScrubUnsealed(at)
		check(h.t, err)
		for _, r := range append(others, h) {
			if step.Seals != nil {
				r.mustApply(Entry{Kind: EntrySeal, Payload: step.Seals})
			}
		}
		if at = step.Next; at == nil {
			return
		}
	}
}

func TestSeals(t *testing.T) {
	data := noise(1, 300*content.BlockBytes+100)
	h, behind, f := adoptedPair(t, data)
	stale, err := h.v.Blocks.ScrubUnsealed(nil)
	check(t, err)
	for _, w := range []struct{ off, length int }{{content.BlockBytes, content.BlockBytes}, {5*content.BlockBytes + 1, 10}, {len(data), 10}} {
		h.do(func(tx *Tx) { must(t)(tx.Files.Write(nil, h.inodeIn(tx, f), uint64(w.off), noise(2, w.length))) })
		data = append(data, make([]byte, max(0, w.off+w.length-len(data)))...)
		copy(data[w.off:], noise(2, w.length))
	}
	h.wantData(f, 0, data)
	h.mustApply(Entry{Kind: EntrySeal, Payload: stale.Seals})
	installFrom(t, h.v, behind.v)
	seal(h)
	if step, err := h.v.Blocks.ScrubUnsealed(nil); err != nil || step.Reads > 0 || !h.v.Blocks.Unsealed() {
		t.Errorf("after a pass: %+v, %v, flag %t", step, err, h.v.Blocks.Unsealed())
	}
	h.mustApply(Entry{Kind: EntrySeal})
	installFrom(t, h.v, behind.v)
	if behind.digest() != h.digest() || behind.v.Blocks.Missing() != content.BlockBytes || behind.v.Blocks.Unsealed() {
		t.Errorf("after an image with the seals, %d bytes are missing and the flag is %t", behind.v.Blocks.Missing(), behind.v.Blocks.Unsealed())
	}
	h.wantData(f, 0, data)
	h.store.(*store.Mem).FlipObject(uint64(f), 299*content.BlockBytes, 0)
	if got := scrubAll(t, h.v); !slices.Equal(got, []content.Range{blocksOf(f, 299, 300)}) {
		t.Errorf("damaged: %v", got)
	}
}

// TestLostAdoptedFile loses a host file whose blocks have no checksums, and then extends the object
// again. The hole that this leaves must be neither served nor sealed.
func TestLostAdoptedFile(t *testing.T) {
	data := noise(1, 100*content.BlockBytes)
	change := func(op func(tx *Tx, n *schema.Inode) (*schema.Inode, nfsstatus.Status)) func(h, other *harness, f schema.Ino) {
		return func(h, other *harness, f schema.Ino) {
			for _, r := range []*harness{h, other} {
				r.do(func(tx *Tx) { must(t)(op(tx, r.inodeIn(tx, f))) })
			}
		}
	}
	for name, extend := range map[string]func(h, other *harness, f schema.Ino){
		"repair": func(h, other *harness, f schema.Ino) { repair(t, h.v, other.v, blocksOf(f, 90, 91)) },
		"write": change(func(tx *Tx, n *schema.Inode) (*schema.Inode, nfsstatus.Status) {
			return tx.Files.Write(nil, n, 90*content.BlockBytes, data[:content.BlockBytes])
		}),
		"truncation": change(func(tx *Tx, n *schema.Inode) (*schema.Inode, nfsstatus.Status) {
			return tx.Tree.SetAttr(nil, n, namespace.SetAttr{Size: ptr(uint64(90 * content.BlockBytes))}, false)
		}),
		"image": func(h, other *harness, f schema.Ino) {
			other.do(func(tx *Tx) {
				must(t)(tx.Files.Deallocate(nil, other.inodeIn(tx, f), 90*content.BlockBytes, content.BlockBytes))
			})
			installFrom(t, other.v, h.v)
			check(t, h.store.TruncateObject(uint64(f), 91*content.BlockBytes)) // as a punch does on disk
		},
	} {
		t.Run(name, func(t *testing.T) {
			h, other, f := adoptedPair(t, data)
			check(t, h.store.RemoveObject(uint64(f)))
			extend(h, other, f)
			if got, errno, _ := h.read(f, 0, 10); errno != nfsstatus.ErrIO {
				t.Errorf("read %x, %v", got, errno)
			}
			seal(h, other)
			fill(t, h.v, other.v)
			other.wantData(f, 0, data[:90*content.BlockBytes])
			h.wantData(f, 0, data[:90*content.BlockBytes])
		})
	}
}

func TestUnpackReportsDamage(t *testing.T) {
	s := newSite(t)
	f := s.create("f")
	s.ok(s.write(f, 0, noise(1, 8*content.BlockBytes), true))
	pack, off, _ := s.packs.Locate(s.v.Applied())
	s.sweep()
	s.mem.FlipObject(pack|1<<63, off+2*content.BlockBytes, 0)
	if lost, err := s.v.Unpack(t.Context(), func(uint64) {}); err != nil || !slices.Equal(lost[f], []content.Range{blocksOf(f, 2, 3)}) {
		t.Errorf("lost %v, %v", lost, err)
	}
}

// TestReadersAgainstWriters reads and scrubs a file whose bytes all change with each entry, by
// patches, writes in place and writes to packs, while checkpoints free the old places.
func TestReadersAgainstWriters(t *testing.T) {
	const off, size = 100, 5 * content.BlockBytes
	s := &site{packs: &testPacks{}}
	s.harness = &harness{t: t, store: openDisk(t, t.TempDir()), packs: s.packs}
	s.open()
	f := s.create("f")
	s.ok(s.write(f, off, make([]byte, size), false))
	var stop atomic.Bool
	var readers sync.WaitGroup
	for i := range 3 {
		readers.Go(func() {
			for !stop.Load() && !t.Failed() {
				if i == 0 {
					if faults, err := s.v.Blocks.Verify(blocksOf(f, 0, 6), content.Disk); err != nil || faults.Any() {
						t.Errorf("verify: %+v, %v", faults, err)
					}
				} else if got, errno, err := s.read(f, off, size); errno != nfsstatus.OK || err != nil || len(got) != size || bytes.Count(got, got[:1]) != size {
					t.Errorf("read %d bytes, which may be mixed: %v, %v", len(got), errno, err)
				}
			}
		})
	}
	rnd := rand.New(rand.NewPCG(1, 1))
	for i := range 200 {
		s.ok(s.write(f, off, bytes.Repeat([]byte{byte(i)}, size), rnd.IntN(2) == 0))
		if rnd.IntN(4) == 0 {
			s.fold()
		}
		if i%50 == 0 {
			s.checkpoint()
		}
	}
	stop.Store(true)
	readers.Wait()
	check(t, s.store.Close())
}

// FuzzFoldsAndSeals applies any payload. It may change the content, but not the structure.
func FuzzFoldsAndSeals(f *testing.F) {
	patched := func(t testing.TB) (*site, schema.Ino) {
		s, _, file, _ := twoSites(t)
		s.ok(s.write(file, 10, []byte("patch"), false))
		return s, file
	}
	s, file := patched(f)
	f.Add(true, s.folds().Payload)
	f.Add(false, append(content.AppendRange(nil, blocksOf(file, 0, 1)), 1, 2, 3, 4))
	f.Fuzz(func(t *testing.T, fold bool, payload []byte) {
		s, _ := patched(t)
		e := Entry{Kind: EntrySeal, Payload: payload}
		if fold {
			e.Kind = EntryFold
		}
		if _, err := s.v.Apply(s.v.Applied()+1, e.Encode()); errors.Is(err, schema.ErrBadEntry) {
			return
		}
		_, err := fsck.Structure(s.mem, schema.HashName)
		check(t, err)
		wantIntact(t, s.v)
	})
}
