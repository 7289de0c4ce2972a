//go:build faults

package lab

import (
	"context"
	"testing"
	"time"

	"holdfast/test/lab/work"
	"holdfast/test/seed"
)

// TestRefusedWrites makes a client modify many files at random while the disk fills up repeatedly,
// so that only some of the writes to a file fail. No synced data may be lost, and a reopened file
// must have the size that the server has.
func TestRefusedWrites(t *testing.T) {
	t.Parallel()
	c, guests := startClusterOf(t, ForTest(t), ClusterOptions{Roles: DataNodes(1), DiskBytes: chaosDisk}, 1)
	guest := guests[0]
	disk := c.Nodes[0].Disk

	var loads []*Load
	seed := seed.Value(t)
	for _, version := range []string{"4.2", "3"} {
		dir := "/v" + version
		mount(t, guest, c.Export(), version, dir)
		load, err := guest.StartLoad(t.Context(), work.LoadArgs{
			Dir: dir, Name: version, ProbeOnly: true, Fills: true, Fsx: 12, Seed: seed, Sparse: version == "4.2",
		})
		if err != nil {
			t.Fatal(err)
		}
		loads = append(loads, load)
	}

	awaitBeats := func(after time.Time, count int) {
		ctx, cancel := context.WithTimeout(t.Context(), longWait)
		defer cancel()
		if err := loads[0].AwaitBeats(ctx, after, count); err != nil {
			t.Fatal(err)
		}
	}

	// The probe's first 64 writes extend its file, so a full disk would stop it.
	awaitBeats(time.Time{}, 64)
	for range rounds(1) {
		filled := time.Now()
		// The node responds by shrinking its log, which can free more than the reserve lacks.
		for !loads[0].Refused(filled) || !loads[1].Refused(filled) {
			if time.Since(filled) > longWait {
				t.Fatalf("not both loads were refused on a full disk; their errors are %q and %q",
					loads[0].Errors(), loads[1].Errors())
			}
			if err := disk.Fill(chaosReserve / 2); err != nil {
				t.Fatal(err)
			}
			awaitBeats(time.Now(), 2)
		}
		awaitBeats(time.Now(), 10)

		if err := disk.Free(); err != nil {
			t.Fatal(err)
		}
		awaitBeats(time.Now(), 25) // the node notices the space in the meantime
	}

	for _, load := range loads {
		result, err := load.Stop()
		if err != nil {
			t.Fatal(err)
		}
		t.Logf("version %s: %d operations, %d refusals", result.Name, result.FsxOps(), result.Full)
		for _, text := range result.Errors {
			t.Errorf("version %s: unexpected error: %s", result.Name, text)
		}
	}
}
