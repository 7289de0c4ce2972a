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
	point, err := to.ownResumePoint()
	check(t, err)
	img, err := from.ResumeImage(point.encode())
	check(t, err)

	var stream bytes.Buffer
	_, err = img.WriteTo(&stream)
	check(t, errors.Join(err, img.Close()))

	check(t, store.ReadStream(&stream, func(key, value []byte) error {
		pairs = append(pairs, pair{key: bytes.Clone(key), value: bytes.Clone(value)})
		return nil
	}))
	return pairs
}

// streamOf returns a stream of pairs, which breaks off after them unless whole is set.
func streamOf(pairs []pair, whole bool) *bytes.Buffer {
	var stream bytes.Buffer
	writer := store.NewStreamWriter(&stream)
	for _, p := range pairs {
		writer.Add(p.key, p.value)
	}
	writer.Flush()

	if whole {
		_, _ = writer.Close() // a Buffer cannot fail
	}
	return &stream
}

func installFrom(t testing.TB, from, to *Volume) {
	t.Helper()
	check(t, to.Install(streamOf(imageFor(t, from, to), true /* whole */)))
}

// inodesIn returns the inodes whose records an image sets.
func inodesIn(pairs []pair) (inos []schema.Ino) {
	for _, p := range pairs {
		if bytes.HasPrefix(p.key, []byte{byte(PieceSet), schema.PrefixInode}) {
			inos = append(inos, schema.InoOfKey(p.key[1:]))
		}
	}
	return inos
}

// dropUnfilled removes what crashes have left in the room of the bundles that are being filled,
// which new blocks would reuse.
func (s *site) dropUnfilled() {
	check(s.t, s.v.Blocks.ViewBlocks(func(records *content.Txn) {
		check(s.t, s.mem.ListObjects(func(id uint64) bool {
			if pack, ok := content.IsPack(id); ok && content.IsBundle(pack) && records.FilledBytes(pack) > 0 {
				check(s.t, s.mem.TruncateObject(id, int64(records.FilledBytes(pack))))
			}
			return true
		}))
	}))
}

// TestInterruptedImages rebuilds a replica from parts of several images of a changing volume, with
// crashes in between, and has it follow the log while it still lacks blocks.
func TestInterruptedImages(t *testing.T) {
	for seed := range *seeds {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			model := newFileModel(t, seed)
			receiver := newSite(t)
			change := func(most int) {
				for range model.rnd.IntN(most) {
					model.step()
				}
			}

			for round := range 5 {
				change(30)
				if round > 0 || seed%3 > 0 {
					receiver.follow(model.log, model.v.Applied())
				}
				if model.rnd.IntN(2) == 0 {
					receiver.crash(model.rnd) // its objects may now be ahead of its records
				}

				for range model.rnd.IntN(4) {
					change(15)
					pairs := imageFor(t, model.v, receiver.v)
					part := pairs[:1+model.rnd.IntN(len(pairs))]
					if err := receiver.v.Install(streamOf(part, false /* whole */)); err == nil || receiver.v.Valid() {
						t.Fatalf("after part of an image: got %v, valid %t; want an error, false",
							err, receiver.v.Valid())
					}
					if model.rnd.IntN(2) == 0 {
						receiver.crash(model.rnd)
					}
				}

				change(15)
				receiver.packs.released.Store(model.v.Applied() + packEntries) // an image replaces the log
				installFrom(t, model.v, receiver.v)
				receiver.crash(model.rnd)
				if receiver.digest() != model.digest() {
					t.Fatalf("round %d: the receiver's digest is %x, want %x", round, receiver.digest(), model.digest())
				}

				change(10)
				receiver.follow(model.log, model.v.Applied())
				if damaged := scrubAll(t, receiver.v); len(damaged) > 0 {
					t.Fatalf("round %d: blocks %v are damaged, want each either missing or right", round, damaged)
				}

				if model.rnd.IntN(3) > 0 || round == 4 {
					fill(t, receiver.v, model.v)
					receiver.crash(model.rnd)
					receiver.follow(model.log, model.v.Applied())
					model.compareAll(receiver)
				}
			}

			for i := range model.files {
				model.remove(fmt.Sprint(i))
			}
			receiver.packs.released.Store(model.v.Applied() + packEntries)
			installFrom(t, model.v, receiver.v)
			receiver.sweep()
			receiver.dropUnfilled()
			if receiver.hostBytes() > 0 || receiver.v.Blocks.Missing() > 0 {
				t.Errorf("without files, %d bytes are stored and %d are missing, want 0 and 0",
					receiver.hostBytes(), receiver.v.Blocks.Missing())
			}
		})
	}
}

func TestImageIsNotResent(t *testing.T) {
	sender, receiver := newSite(t), newSite(t)
	var files []schema.Ino
	for i := range 6 {
		files = append(files, sender.create(fmt.Sprint(i)))
		sender.ok(sender.write(files[i], 0, noise(1, 2*content.BlockBytes), false /* bulk */))
	}

	pairs := imageFor(t, sender.v, receiver.v)
	cut := slices.IndexFunc(pairs, func(p pair) bool { return bytes.Equal(p.key[1:], schema.InodeKey(files[4])) })
	if err := receiver.v.Install(streamOf(pairs[:cut+1], false /* whole */)); err == nil {
		t.Fatal("installing part of an image succeeded, want an error")
	}
	receiver.crash(rand.New(rand.NewPCG(1, 1)))

	if _, err := newSite(t).v.ResumeImage(receiver.v.ResumePoint()); err == nil {
		t.Error("a sender that is behind continues the image, want an error")
	}

	sender.ok(sender.write(files[1], 0, []byte("changed"), false /* bulk */))
	got := inodesIn(imageFor(t, sender.v, receiver.v))
	want := []schema.Ino{files[1], files[4], files[5]}
	if !slices.Equal(got, want) {
		t.Errorf("the second image has the inodes %v, want %v", got, want)
	}
}

// inodeReadCounter counts the lookups and scans of inodes.
type inodeReadCounter struct {
	store.Store
	reads int
}

func (c *inodeReadCounter) count(key []byte) {
	if bytes.HasPrefix(key, []byte{schema.PrefixInode}) {
		c.reads++
	}
}

func (c *inodeReadCounter) Get(key []byte) ([]byte, error) {
	c.count(key)
	return c.Store.Get(key)
}

func (c *inodeReadCounter) Scan(lo, hi []byte, fn func(key, value []byte) bool) error {
	c.count(lo)
	return c.Store.Scan(lo, hi, fn)
}

// TestInstallReadsFewInodes installs images of a volume in which every other inode is gone.
func TestInstallReadsFewInodes(t *testing.T) {
	sender, receiver := newSite(t), newSite(t)
	for i := range 400 {
		sender.create(fmt.Sprint(i))
		if i%2 == 1 {
			sender.remove(fmt.Sprint(i))
		}
	}
	counter := &inodeReadCounter{Store: receiver.store}
	receiver.store = counter
	receiver.open()

	// The first image is a full one. The later removals lie around the end of a page of inodes.
	for _, name := range []string{"0", "128", "126", "398"} {
		sender.remove(name)
		counter.reads = 0
		installFrom(t, sender.v, receiver.v)
		if counter.reads > 10 {
			t.Errorf("without file %s: got %d reads of inodes, want at most 10", name, counter.reads)
		}
		if receiver.digest() != sender.digest() {
			t.Errorf("without file %s: the copies differ, want them equal", name)
		}
	}
}

// TestSenderKeepsTheOnlyCopy has the sender of an image lose power while the receiver still lacks
// the blocks, and then get an image from that receiver before it has applied any entry again.
func TestSenderKeepsTheOnlyCopy(t *testing.T) {
	for seed := range uint64(8) {
		sender, receiver := newSite(t), newSite(t)
		ino := sender.create("f")
		data := noise(1, 2*content.BlockBytes)
		sender.ok(sender.write(ino, 0, data, false /* bulk */))

		installFrom(t, sender.v, receiver.v)
		sender.crash(rand.New(rand.NewPCG(seed, 1)))
		installFrom(t, receiver.v, sender.v)
		sender.wantData(ino, 0, data)
	}
}

func TestOnlyChangedBlocksAreMissing(t *testing.T) {
	sender, receiver := newSite(t), newSite(t)
	ino := sender.create("f")
	other := sender.create("other")
	data := noise(1, 200*content.BlockBytes)
	sender.ok(sender.write(ino, 0, data, true /* bulk */))
	sender.ok(sender.write(other, 0, data, false /* bulk */))
	receiver.follow(sender.log, sender.v.Applied())

	// the same checksums
	sender.ok(sender.write(ino, 3*content.BlockBytes, data[3*content.BlockBytes:5*content.BlockBytes],
		false /* bulk */))
	sender.ok(sender.write(ino, 70*content.BlockBytes+1, []byte("a patch needs no block"), false /* bulk */))
	sender.ok(sender.punch(ino, 100*content.BlockBytes, 50*content.BlockBytes))
	sender.ok(sender.write(ino, 199*content.BlockBytes, data[:2*content.BlockBytes], true /* bulk */))

	if got := inodesIn(imageFor(t, sender.v, receiver.v)); !slices.Equal(got, []schema.Ino{ino}) {
		t.Errorf("the image has the inodes %v, want only %d", got, ino)
	}

	installFrom(t, sender.v, receiver.v)
	got, err := receiver.v.Blocks.NextMissing(content.Range{}, filedata.MaxSupplyBlocks)
	want := []content.Range{blocksOf(ino, 3, 5), blocksOf(ino, 199, 201)}
	if err != nil || !slices.Equal(got, want) || receiver.v.Blocks.Missing() != 4*content.BlockBytes {
		t.Errorf("missing %v (%d bytes, %v), want %v", got, receiver.v.Blocks.Missing(), err, want)
	}

	var lacks *filedata.BlockError
	read, _, err := receiver.read(ino, 0, len(data))
	if len(read) != 3*content.BlockBytes || !errors.As(err, &lacks) || len(lacks.Damaged) > 0 {
		t.Errorf("read %d bytes with error %v, want 3 blocks and a BlockError without damage", len(read), err)
	}
}

// TestImageAcrossEpochs sends an image to a replica that has entries which the new epoch has lost.
func TestImageAcrossEpochs(t *testing.T) {
	ahead, sender := newSite(t), newSite(t)
	ino := ahead.create("f")
	ahead.ok(ahead.write(ino, 0, noise(1, 2*content.BlockBytes), false /* bulk */))
	sender.follow(ahead.log, ahead.v.Applied())
	ahead.ok(ahead.write(ino, 0, noise(2, 2*content.BlockBytes), false /* bulk */))

	check(t, sender.v.StartEpoch(sender.v.Applied(), takeOver))
	installFrom(t, sender.v, ahead.v)
	fill(t, ahead.v, sender.v)

	if ahead.digest() != sender.digest() {
		t.Errorf("the receiver's digest is %x, want %x", ahead.digest(), sender.digest())
	}
	ahead.wantData(ino, 0, noise(1, 2*content.BlockBytes))
}

// FuzzInstallPieces changes one piece of an incremental image. FuzzInstall rarely gets past the
// checksums of the stream.
func FuzzInstallPieces(f *testing.F) {
	sender, behind, file, _ := twoSites(f)
	sender.ok(sender.write(file, 100, noise(2, 2*content.BlockBytes), false /* bulk */))
	sender.ok(sender.allocate(file, 1<<20, content.BlockBytes))
	pairs := imageFor(f, sender.v, behind.v)
	for i, p := range pairs {
		f.Add(uint8(i), p.key, p.value)
	}

	f.Fuzz(func(t *testing.T, i uint8, key, value []byte) {
		receiver, _, _, _ := twoSites(t)
		receiver.v.base.Store = receiver.mem.Mem // which does not keep a record of each reserved block
		changed := slices.Clone(pairs)
		changed[int(i)%len(pairs)] = pair{key, value}
		if err := receiver.v.Install(streamOf(changed, true /* whole */)); err == nil && !receiver.v.Valid() {
			t.Fatal("Install succeeded, but the volume is invalid")
		}
	})
}

func FuzzResumePoint(f *testing.F) {
	f.Add(pointAt(5).advanced(9, 7).advanced(3, 8).encode(), uint64(4))
	f.Fuzz(func(t *testing.T, encoded []byte, ino uint64) {
		point, ok := decodeResumePoint(encoded)
		if !ok {
			return
		}

		_, ok = decodeResumePoint(point.advanced(schema.Ino(ino), point.floor).encode())
		if !ok || !bytes.Equal(point.encode(), encoded) || point.indexOf(schema.Ino(ino)) > point.floor {
			t.Fatalf(
				"%x became %+v, valid when advanced %t; want the same encoding, valid, and no index above the floor",
				encoded, point, ok)
		}
	})
}

// TestCompleteCopySurvivesCrash has an entry overwrite the last missing block. The other copies may
// be deleted as soon as nothing is missing, so the blocks that were fetched before must be kept.
func TestCompleteCopySurvivesCrash(t *testing.T) {
	for seed := range uint64(8) {
		sender, receiver := newSite(t), newSite(t)
		ino := sender.create("f")
		sender.ok(sender.write(ino, 0, noise(1, 8*content.BlockBytes), false /* bulk */))
		installFrom(t, sender.v, receiver.v)
		repair(t, receiver.v, sender.v, blocksOf(ino, 1, 8))

		sender.ok(sender.write(ino, 0, noise(2, content.BlockBytes), false /* bulk */))
		receiver.follow(sender.log, sender.v.Applied())
		if receiver.v.Blocks.Missing() > 0 {
			check(t, receiver.v.Blocks.Settle(t.Context()))
		}

		before := receiver.v.Blocks.Missing()
		receiver.crash(rand.New(rand.NewPCG(seed, 1)))
		receiver.follow(sender.log, sender.v.Applied())
		if before > 0 || receiver.v.Blocks.Missing() > 0 {
			t.Errorf("seed %d: %d bytes are missing before the crash and %d after it, want 0 and 0",
				seed, before, receiver.v.Blocks.Missing())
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

	if err := to.v.Install(streamOf(pairs, true /* whole */)); err == nil || errors.Is(err, ErrBadImage) ||
		!to.v.Valid() {
		t.Errorf("Install: got %v, valid %t; want an error other than ErrBadImage, and a valid replica",
			err, to.v.Valid())
	}
}

// progressRecorder notes an image's progress at each write of its stream.
type progressRecorder struct {
	image  *Image
	shares []float64
}

func (r *progressRecorder) Write(data []byte) (int, error) {
	r.shares = append(r.shares, r.image.Progress())
	return len(data), nil
}

func TestImageProgress(t *testing.T) {
	sender := newSite(t)
	for i := range 20 {
		sender.create(fmt.Sprint(i))
	}

	// An image that replaces a valid state is read once before its stream begins.
	for since, wantFirst := range []float64{0, 0.5} {
		image, err := sender.v.Image(uint64(since))
		check(t, err)
		recorder := &progressRecorder{image: image}
		_, err = image.WriteTo(recorder)
		check(t, errors.Join(err, image.Close()))

		if shares := recorder.shares; shares[0] != wantFirst || shares[len(shares)-1] != 1 {
			t.Errorf("since %d: got the progress %v, want it to go from %v to 1", since, shares, wantFirst)
		}
	}
}
