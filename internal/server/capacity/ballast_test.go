package capacity

import (
	"errors"
	"log/slog"
	"syscall"
	"testing"

	"holdfast/internal/storage/vfs/simdisk"
)

// TestBallastOutlivesPowerLoss checks that the ballast still exists when the node starts after a
// power loss.
func TestBallastOutlivesPowerLoss(t *testing.T) {
	for seed := range uint64(20) {
		disk := simdisk.New(seed)
		d := Disk{Data: "/node", Log: slog.New(slog.DiscardHandler), FS: disk, MeasureSpace: disk.Space,
			MeasureInodes: func(string) (free, total uint64) { return 0, 0 }}
		if err := disk.MkdirAll(d.Data); err != nil {
			t.Fatal(err)
		}
		if err := disk.SyncDir("/"); err != nil {
			t.Fatal(err)
		}

		if err := d.EnsureBallast(); err != nil {
			t.Fatal(err)
		}
		disk.Crash()

		for name, bytes := range map[string]int64{
			partName(7): int64(ballastSize(0) / ballastParts),
			startPart:   startSpace,
		} {
			if info, err := disk.Stat(d.Data + "/" + name + "/space"); err != nil || info.Allocated < bytes {
				t.Errorf("seed %d: %s has %d bytes (%v), want at least %d", seed, name, info.Allocated, err, bytes)
			}
		}
		for name, files := range map[string]int{partName(7): ballastFiles / ballastParts, startPart: startFiles} {
			if all, err := disk.List(d.Data + "/" + name); err != nil || len(all)+1 != files {
				t.Errorf("seed %d: %s has %d files (%v), want %d", seed, name, len(all), err, files-1)
			}
		}
	}
}

// TestStartUnderQuota starts a node under an exhausted quota that the disk statistics do not show.
// The space reserved for the start must be released.
func TestStartUnderQuota(t *testing.T) {
	disk := simdisk.New(1)
	d := Disk{Data: "/node", Log: slog.New(slog.DiscardHandler), FS: disk, MeasureSpace: disk.Space,
		MeasureInodes: func(string) (free, total uint64) { return 0, 0 }}
	if err := errors.Join(disk.MkdirAll(d.Data), d.EnsureBallast()); err != nil {
		t.Fatal(err)
	}

	for _, used := range []bool{false, true} {
		wantParts := ballastParts + 1
		if used {
			disk.AddFault(simdisk.Fault{Ops: simdisk.OpWrite, Err: syscall.EDQUOT})
			wantParts = 0
		}

		full, err := d.PrepareStart()
		if err != nil || full != used {
			t.Errorf("quota used up %v: PrepareStart returns %v, %v; want %v, nil", used, full, err, used)
		}

		names, err := disk.List(d.Data + "/" + ballastDir)
		if err != nil || len(names) != wantParts {
			t.Errorf("quota used up %v: %q are left (%v), want %d parts", used, names, err, wantParts)
		}
	}
}
