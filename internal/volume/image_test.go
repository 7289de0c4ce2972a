package volume

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"holdfast/internal/storage/store"
	"holdfast/internal/volume/content"
	"holdfast/internal/volume/filedata"
	"holdfast/internal/volume/schema"
)

type pair struct{ key, value []byte }

// imageFor returns the pairs of the image that a receiver needs.
func imageFor(t testing.TB, from, to *Volume) (pairs []pair) {
	t.Helper()
	point, err := to.point()
	check(t, err)
	img, err := from.ResumeImage(point.encode())
	check(t, err)
	var b bytes.Buffer
	_, err = img.WriteTo(&b)
	check(t, errors.Join(err, img.Close()))
	check(t, store.ReadStream(&b, func(key, value []byte) error {
		pairs = append(pairs, pair{bytes.Clone(key), bytes.Clone(value)})
		return nil
	}))
	return pairs
}

// streamOf returns a stream of pairs, which breaks off after them unless whole is set.
func streamOf(pairs []pair, whole bool) *bytes.Buffer {
	var b bytes.Buffer
	w := store.NewStreamWriter(&b)
	for _, p := range pairs {
		w.Add(p.key, p.value)
	}
	w.Flush()
	if whole {
		_, _ = w.Close() // a Buffer cannot fail
	}
	return &b
}

func installFrom(t testing.TB, from, to *Volume) {
	t.Helper()
	check(t, to.Install(streamOf(imageFor(t, from, to), true)))
}

func inodesIn(pairs []pair) (inos []schema.Ino) {
	for _, p := range pairs {
		if bytes.HasPrefix(p.key, []byte{byte(PieceSet), schema.PrefixInode}) {
			inos = append(inos, schema.InoOfKey(p.key[1:]))
		}
	}
	return inos
}

// TestInterruptedImages rebuilds a replica from parts of several images of a changing volume, with
// crashes in between, and has it follow the log while it still lacks blocks.
func TestInterruptedImages(t *testing.T) {
	for seed := range *seeds {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			m, r := newFileModel(t, seed), newSite(t)
			change := func(most int) {
				for range m.rnd.IntN(most) {
					m.step()
				}
			}
			for round := range 5 {
				change(30)
				if round > 0 || seed%3 > 0 {
					r.follow(m.log, m.v.Applied())
				}
				if m.rnd.IntN(2) == 0 {
					r.crash(m.rnd) // its objects may now be ahead of its records
				}
				for range m.rnd.IntN(4) {
					change(15)
					pairs := imageFor(t, m.v, r.v)
					if err := r.v.Install(streamOf(pairs[:1+m.rnd.IntN(len(pairs))], false)); err == nil || r.v.Valid() {
						t.Fatalf("after part of an image: %v, valid %t", err, r.v.Valid())
					}
					if m.rnd.IntN(2) == 0 {
						r.crash(m.rnd)
					}
				}
				change(15)
				r.packs.released.Store(m.v.Applied() + packEntries) // an image replaces the log
				installFrom(t, m.v, r.v)
				r.crash(m.rnd)
				if r.digest() != m.digest() {
					t.Fatalf("round %d: the digests differ", round)
				}
				change(10)
				r.follow(m.log, m.v.Applied())
				if damaged := scrubAll(t, r.v); len(damaged) > 0 {
					t.Fatalf("round %d: neither missing nor right: %v", round, damaged)
				}
				if m.rnd.IntN(3) > 0 || round == 4 {
					fill(t, r.v, m.v)
					r.crash(m.rnd)
					r.follow(m.log, m.v.Applied())
					m.compareAll(r)
				}
			}
			for i := range m.files {
				m.remove(fmt.Sprint(i))
			}
			r.packs.released.Store(m.v.Applied() + packEntries)
			installFrom(t, m.v, r.v)
			r.sweep()
			if r.hostBytes() > 0 || r.v.Blocks.Missing() > 0 {
				t.Errorf("without files, %d bytes are stored and %d are missing", r.hostBytes(), r.v.Blocks.Missing())
			}
		})
	}
}

func TestImageIsNotResent(t *testing.T) {
	s, r := newSite(t), newSite(t)
	var files []schema.Ino
	for i := range 6 {
		files = append(files, s.create(fmt.Sprint(i)))
		s.ok(s.write(files[i], 0, noise(1, 2*content.BlockBytes), false))
	}
	pairs := imageFor(t, s.v, r.v)
	cut := slices.IndexFunc(pairs, func(p pair) bool { return bytes.Equal(p.key[1:], schema.InodeKey(files[4])) })
	if err := r.v.Install(streamOf(pairs[:cut+1], false)); err == nil {
		t.Fatal("installed part of an image")
	}
	r.crash(rand.New(rand.NewPCG(1, 1)))
	if _, err := newSite(t).v.ResumeImage(r.v.ResumePoint()); err == nil {
		t.Error("a sender that is behind continues the image")
	}
	s.ok(s.write(files[1], 0, []byte("changed"), false))
	if got, want := inodesIn(imageFor(t, s.v, r.v)), []schema.Ino{files[1], files[4], files[5]}; !slices.Equal(got, want) {
		t.Errorf("the second image has the inodes %v, want %v", got, want)
	}
}

// TestSenderKeepsTheOnlyCopy has the sender of an image lose power while the receiver still lacks
// the blocks, and then get an image from that receiver before it has applied any entry again.
func TestSenderKeepsTheOnlyCopy(t *testing.T) {
	for seed := range uint64(8) {
		s, r := newSite(t), newSite(t)
		f := s.create("f")
		data := noise(1, 2*content.BlockBytes)
		s.ok(s.write(f, 0, data, false))
		installFrom(t, s.v, r.v)
		s.crash(rand.New(rand.NewPCG(seed, 1)))
		installFrom(t, r.v, s.v)
		s.wantData(f, 0, data)
	}
}

func TestOnlyChangedBlocksAreMissing(t *testing.T) {
	s, r := newSite(t), newSite(t)
	f := s.create("f")
	other := s.create("other")
	data := noise(1, 200*content.BlockBytes)
	s.ok(s.write(f, 0, data, true))
	s.ok(s.write(other, 0, data, false))
	r.follow(s.log, s.v.Applied())
	s.ok(s.write(f, 3*content.BlockBytes, data[3*content.BlockBytes:5*content.BlockBytes], false)) // the same checksums
	s.ok(s.write(f, 70*content.BlockBytes+1, []byte("a patch needs no block"), false))
	s.ok(s.punch(f, 100*content.BlockBytes, 50*content.BlockBytes))
	s.ok(s.write(f, 199*content.BlockBytes, data[:2*content.BlockBytes], true))
	if got := inodesIn(imageFor(t, s.v, r.v)); !slices.Equal(got, []schema.Ino{f}) {
		t.Errorf("the image has the inodes %v", got)
	}
	installFrom(t, s.v, r.v)
	got, err := r.v.Blocks.NextMissing(content.Range{})
	if want := []content.Range{blocksOf(f, 3, 5), blocksOf(f, 199, 201)}; err != nil || !slices.Equal(got, want) || r.v.Blocks.Missing() != 4*content.BlockBytes {
		t.Errorf("missing %v (%d bytes, %v), want %v", got, r.v.Blocks.Missing(), err, want)
	}
	var lacks *filedata.BlockError
	if got, _, err := r.read(f, 0, len(data)); len(got) != 3*content.BlockBytes || !errors.As(err, &lacks) || len(lacks.Damaged) > 0 {
		t.Errorf("read %d bytes: %v", len(got), err)
	}
}

// TestImageAcrossEpochs sends an image to a replica that has entries which the new epoch has lost.
func TestImageAcrossEpochs(t *testing.T) {
	ahead, s := newSite(t), newSite(t)
	f := ahead.create("f")
	ahead.ok(ahead.write(f, 0, noise(1, 2*content.BlockBytes), false))
	s.follow(ahead.log, ahead.v.Applied())
	ahead.ok(ahead.write(f, 0, noise(2, 2*content.BlockBytes), false))
	check(t, s.v.StartEpoch(s.v.Applied(), takeOver))
	installFrom(t, s.v, ahead.v)
	fill(t, ahead.v, s.v)
	if ahead.digest() != s.digest() {
		t.Error("the digests differ")
	}
	ahead.wantData(f, 0, noise(1, 2*content.BlockBytes))
}

// FuzzInstallPieces changes one piece of an incremental image. FuzzInstall rarely gets past the
// checksums of the stream.
func FuzzInstallPieces(f *testing.F) {
	s, behind, file, _ := twoSites(f)
	s.ok(s.write(file, 100, noise(2, 2*content.BlockBytes), false))
	s.ok(s.allocate(file, 1<<20, content.BlockBytes))
	pairs := imageFor(f, s.v, behind.v)
	for i, p := range pairs {
		f.Add(uint8(i), p.key, p.value)
	}
	f.Fuzz(func(t *testing.T, i uint8, key, value []byte) {
		r, _, _, _ := twoSites(t)
		r.v.base.Store = r.mem.Mem // which does not keep a record of each reserved block
		changed := slices.Clone(pairs)
		changed[int(i)%len(pairs)] = pair{key, value}
		if err := r.v.Install(streamOf(changed, true)); err == nil && !r.v.Valid() {
			t.Fatal("installed without an error but invalid")
		}
	})
}

func FuzzResumePoint(f *testing.F) {
	f.Add(pointAt(5).advanced(9, 7).advanced(3, 8).encode(), uint64(4))
	f.Fuzz(func(t *testing.T, b []byte, ino uint64) {
		p, ok := decodeResumePoint(b)
		if !ok {
			return
		}
		_, ok = decodeResumePoint(p.advanced(schema.Ino(ino), p.floor).encode())
		if !ok || !bytes.Equal(p.encode(), b) || p.since(schema.Ino(ino)) > p.floor {
			t.Fatalf("%x became %+v", b, p)
		}
	})
}

// TestCompleteCopySurvivesCrash has an entry overwrite the last missing block. The other copies may
// be deleted as soon as nothing is missing, so the blocks that were fetched before must be kept.
func TestCompleteCopySurvivesCrash(t *testing.T) {
	for seed := range uint64(8) {
		s, r := newSite(t), newSite(t)
		f := s.create("f")
		s.ok(s.write(f, 0, noise(1, 8*content.BlockBytes), false))
		installFrom(t, s.v, r.v)
		repair(t, r.v, s.v, blocksOf(f, 1, 8))
		s.ok(s.write(f, 0, noise(2, content.BlockBytes), false))
		r.follow(s.log, s.v.Applied())
		if r.v.Blocks.Missing() > 0 {
			check(t, r.v.Blocks.Settle(t.Context()))
		}
		before := r.v.Blocks.Missing()
		r.crash(rand.New(rand.NewPCG(seed, 1)))
		r.follow(s.log, s.v.Applied())
		if before > 0 || r.v.Blocks.Missing() > 0 {
			t.Errorf("seed %d: %d bytes are missing before the crash, and %d after it", seed, before, r.v.Blocks.Missing())
		}
	}
}

// TestImageOfTheFuture checks that a replica keeps its state if it cannot read a full copy.
func TestImageOfTheFuture(t *testing.T) {
	from := newHarness(t, store.NewMem())
	to := newHarness(t, store.NewMem())
	from.mustApply(Entry{Kind: EntryMark})
	pairs := imageFor(t, from.v, to.v)
	pairs[0].value[7] = 0xff // the version
	if err := to.v.Install(streamOf(pairs, true)); err == nil || errors.Is(err, ErrBadImage) || !to.v.Valid() {
		t.Errorf("%v, and the replica is valid: %v", err, to.v.Valid())
	}
}
