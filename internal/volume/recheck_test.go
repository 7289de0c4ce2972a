package volume

import (
	"errors"
	"slices"
	"testing"

	"holdfast/internal/volume/content"
	"holdfast/internal/volume/filedata"
	"holdfast/internal/volume/schema"
	"holdfast/test/seed"
)

// recheck returns the blocks that are still missing after Recheck.
func recheck(t *testing.T, v *Volume) []content.Range {
	t.Helper()
	check(t, v.Blocks.Recheck(t.Context(), func(uint64) {}))
	missing, err := v.Blocks.NextMissing(content.Range{}, filedata.MaxBulkBlocks)
	check(t, err)
	return missing
}

// A replica that has been away keeps what is intact and current, wherever that lies.
func TestRecheck(t *testing.T) {
	const blocks = 300
	leader, survivor := newSite(t), newSite(t)
	leader.upgrade()
	data := noise(1, blocks*content.BlockBytes)
	packed, home, small, removed := leader.create("packed"), leader.create("home"), leader.create("small"),
		leader.create("removed")
	leader.ok(leader.write(packed, 0, data, true /* bulk */))
	leader.ok(leader.write(home, 0, data, false /* bulk */))
	leader.ok(leader.punch(home, 100*content.BlockBytes, 50*content.BlockBytes))
	leader.ok(leader.write(small, 0, data[:2*content.BlockBytes], false /* bulk */))
	leader.ok(leader.write(removed, 0, data, false /* bulk */))
	survivor.follow(leader.log, leader.v.Applied())
	survivor.checkpoint()
	survivor.flipBlock(home, 7)

	// The checksums of these blocks stay the same, as they would for pages that end in their own.
	same := data[3*content.BlockBytes : 5*content.BlockBytes]
	leader.ok(leader.write(home, 3*content.BlockBytes, same, false /* bulk */))
	leader.remove("removed")

	for range 2 {
		check(t, survivor.v.Blocks.DoubtAll(t.Context()))
		survivor.crash(seed.Rand(t))
	}
	if got, want := survivor.v.Blocks.Missing(), uint64(3*blocks-50+2)*content.BlockBytes; got != want {
		t.Errorf("got %d missing bytes before the check, want all %d", got, want)
	}
	if got, _, err := survivor.read(small, 0, 1); len(got) > 0 || err == nil {
		t.Errorf("an unverified block: got %q and %v, want an error", got, err)
	}

	installFrom(t, leader.v, survivor.v)
	want := []content.Range{blocksOf(home, 3, 5), blocksOf(home, 7, 8)}
	if got := recheck(t, survivor.v); !slices.Equal(got, want) {
		t.Errorf("got the missing blocks %v, want %v", got, want)
	}

	fill(t, survivor.v, leader.v)
	wantIntact(t, survivor.v)
	survivor.wantData(packed, 0, data)
	if length, err := survivor.mem.ObjectLength(uint64(removed)); length > 0 || err != nil {
		t.Errorf("the object of a removed file: got %d bytes and %v, want none", length, err)
	}
}

// The places of blocks that a replica has never received may hold anything.
func TestIncompleteReplicaIsNotRechecked(t *testing.T) {
	leader, behind, ino, data := twoSites(t)
	leader.ok(leader.write(ino, 0, data, false /* bulk */))
	installFrom(t, leader.v, behind.v)

	if err := behind.v.Blocks.DoubtAll(t.Context()); !errors.Is(err, filedata.ErrIncomplete) {
		t.Errorf("got %v, want %v", err, filedata.ErrIncomplete)
	}
	if got, want := recheck(t, behind.v), []content.Range{blocksOf(ino, 0, 8)}; !slices.Equal(got, want) {
		t.Errorf("got the missing blocks %v, want %v", got, want)
	}
}

// An image from another epoch gives all blocks new places.
func TestNoRecheckAcrossEpochs(t *testing.T) {
	leader, survivor, _, _ := twoSites(t)
	check(t, survivor.v.Blocks.DoubtAll(t.Context()))
	check(t, leader.v.StartEpoch(leader.v.Applied(), takeOver))
	installFrom(t, leader.v, survivor.v)

	if value, err := schema.Get(survivor.mem, schema.KeyDoubted); value != nil || err != nil {
		t.Errorf("got the index %x and %v, want none", value, err)
	}
}
