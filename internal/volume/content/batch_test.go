package content

import (
	"bytes"
	"math/rand/v2"
	"testing"

	"holdfast/internal/storage/store"
)

// platter is a store that gives blocks their addresses in the order of writing, and counts seeks.
type platter struct {
	*store.Mem
	addresses    map[[2]uint64]uint64 // by object and offset
	head         uint64
	reads, seeks int
}

func (p *platter) MapObject(id uint64, off, length int64) (extents []store.Extent) {
	for at := uint64(off); at < uint64(off+length); at += BlockBytes {
		if address, ok := p.addresses[[2]uint64{id, at}]; ok {
			extents = append(extents, store.Extent{Off: at, Length: BlockBytes, Address: address})
		}
	}
	return extents
}

func (p *platter) ReadObjects(reads []store.Read, uncached bool) {
	for _, read := range reads {
		p.reads++
		for _, extent := range p.MapObject(read.Object, read.Off, int64(len(read.Buf))) {
			if extent.Address != p.head {
				p.seeks++
			}
			p.head = extent.Address + extent.Length
		}
	}
	store.ReadObjects(p.Mem, reads, uncached)
}

// TestBatch writes the blocks of many files in random order, and expects one sweep of the disk to
// give the same results as Plan.Read.
func TestBatch(t *testing.T) {
	const files, blocksPerFile = 40, 8
	const blocks = files * blocksPerFile

	for _, shared := range []bool{false, true} {
		source := rand.NewChaCha8([32]byte{})
		disk := &platter{Mem: store.NewMem(), addresses: map[[2]uint64]uint64{}}
		requests := make([]Request, files)
		for i := range requests {
			plan := &Plan{Range: Range{File: uint64(i + 1), End: blocksPerFile}, blocks: make([]block, blocksPerFile)}
			plan.places = appendHome(nil, plan.Range)
			if shared {
				plan.places = make([]place, blocksPerFile)
			}
			requests[i] = Request{Plan: plan, Buf: bytes.Repeat([]byte{9}, blocksPerFile*BlockBytes)}
		}

		data := make([]byte, BlockBytes)
		for position, number := range rand.New(source).Perm(blocks) {
			plan, first := requests[number/blocksPerFile].Plan, uint64(number%blocksPerFile)
			where := plan.places[0].part(first, first+1)
			if shared {
				where.object = packBit | 1
				where.off = uint64(position) * BlockBytes
				plan.places[first] = where
			}

			_, _ = source.Read(data) // never fails
			plan.blocks[first] = block{version: 1, sum: sumAt(0, data)}
			disk.addresses[[2]uint64{where.object, where.off}] = uint64(position+1) * BlockBytes
			if err := disk.WriteObject(where.object, int64(where.off), data); err != nil {
				t.Fatal(err)
			}
		}
		requests[0].Plan.blocks[1] = block{}
		requests[1].Plan.blocks[2].missing = true
		requests[2].Plan.blocks[3].sum++
		requests[3].Plan.blocks[7] = block{version: 1, unsealed: true, sum: 100}

		batch := Batch{Objects: disk}
		if err := batch.Read(t.Context(), requests); err != nil {
			t.Fatal(err)
		}
		if disk.seeks > 3 || (shared && disk.reads > 1) {
			t.Errorf("shared %t: got %d seeks and %d reads, want at most 3 seeks, and one read of a shared object",
				shared, disk.seeks, disk.reads)
		}

		for i, got := range requests {
			want := make([]byte, len(got.Buf))
			faults, err := got.Plan.Read(disk, Cache, want)
			if err != nil || got.Failed != faults.Any() {
				t.Fatalf("request %d: failed is %t, but Plan.Read gives %+v, %v", i, got.Failed, faults, err)
			}
			same := bytes.Equal(got.Buf, want) &&
				bytes.Equal(got.AppendSeals(nil), got.Plan.AppendSeals(nil, want, &faults))
			if !got.Failed && !same {
				t.Errorf("request %d: the data or the seals differ from those of Plan.Read", i)
			}
		}
	}
}
