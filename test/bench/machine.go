package bench

import (
	"errors"
	"fmt"
	"os"
	"runtime"
	"slices"
	"time"

	"golang.org/x/sys/unix"
)

// dataDir is where all servers store their data. Unlike /tmp on many machines, it is on a real
// disk.
const dataDir = "/var/tmp"

// diskSyncs is the number of disk latency samples.
const diskSyncs = 200

// machine records the machine properties that affect the measurements.
func (r *Report) machine() (err error) {
	r.CPUs = runtime.NumCPU()
	f, err := os.CreateTemp(dataDir, "holdfast-bench-disk-")
	if err != nil {
		return fmt.Errorf("bench: measure the disk: %w", err)
	}
	defer func() { err = errors.Join(err, f.Close(), os.Remove(f.Name())) }()
	block := make([]byte, 4096)
	if _, err := f.Write(make([]byte, diskSyncs*len(block))); err != nil {
		return fmt.Errorf("bench: measure the disk: %w", err)
	}
	if err := f.Sync(); err != nil {
		return fmt.Errorf("bench: measure the disk: %w", err)
	}
	took := make([]time.Duration, diskSyncs)
	for i := range took {
		start := time.Now()
		if _, err := f.WriteAt(block, int64(i*len(block))); err != nil {
			return fmt.Errorf("bench: measure the disk: %w", err)
		}
		if err := unix.Fdatasync(int(f.Fd())); err != nil {
			return fmt.Errorf("bench: measure the disk: %w", err)
		}
		took[i] = time.Since(start)
	}
	slices.Sort(took)
	r.DiskSyncP50MS, r.DiskSyncP99MS = took[diskSyncs/2].Seconds()*1e3, took[diskSyncs*99/100].Seconds()*1e3
	return nil
}
