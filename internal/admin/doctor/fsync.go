package doctor

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"holdfast/client/api"
)

const (
	// syncRounds and syncTime limit the measurement, and syncBytes is the size of one write.
	syncRounds = 100
	syncTime   = 700 * time.Millisecond
	syncBytes  = 4 << 10
	// syncFast is the shortest plausible sync time for a disk that must flush a cache, or for a
	// virtual disk. syncPlatter is the shortest plausible sync time for a rotating disk.
	syncFast    = 20 * time.Microsecond
	syncPlatter = time.Millisecond
	// Thresholds for slow syncs, which matter because every client write waits for at least one
	// sync.
	syncSlow     = 20 * time.Millisecond
	syncVerySlow = 100 * time.Millisecond
	syncStall    = 500 * time.Millisecond
)

// disk holds the kernel's information about the disk that stores a directory.
type disk struct {
	name       string // such as sda; "" if unknown
	rotational bool
	virtual    bool
	cached     bool // has a volatile write cache that must be flushed
}

// String describes the disk.
func (d disk) String() string {
	if d.name == "" {
		return "an unknown disk"
	}
	words := []string{"disk", d.name}
	if d.rotational {
		words = slices.Insert(words, 0, "rotating")
	}
	if d.virtual {
		words = slices.Insert(words, 0, "virtual")
	}
	if d.cached {
		words = append(words, "with a write cache")
	}
	return strings.Join(words, " ")
}

func checkSync(ctx context.Context, h *host, cfg *Config) []finding {
	dir, st, bad := statfs(cfg)
	if bad != nil {
		return bad
	}
	if k := fsKinds[uint32(st.Type)]; k.why == memoryFS {
		return []finding{skip("The %s is in memory.", cfg.directory())}
	}
	times, err := measureSync(ctx, dir)
	if err != nil {
		return []finding{{api.FindingProblem, fmt.Sprintf("The disk could not be measured: %v.", err), "Run this as the user that Holdfast runs as, and check the kernel log for disk errors."}}
	}
	return evaluateSync(times, h.diskOf(dir))
}

// measureSync writes to a preallocated file, as the log does, and returns how long each write took
// to become durable.
func measureSync(ctx context.Context, dir string) (times []time.Duration, err error) {
	f, err := os.CreateTemp(dir, ".holdfast-doctor-*")
	if err != nil {
		return nil, err
	}
	defer os.Remove(f.Name())
	defer f.Close()
	block := make([]byte, syncBytes)
	for i := range block {
		block[i] = byte(i*7 + 1)
	}
	for i := range syncRounds {
		if _, err := f.WriteAt(block, int64(i)*syncBytes); err != nil {
			return nil, err
		}
	}
	if err := f.Sync(); err != nil {
		return nil, err
	}
	start := time.Now()
	for i := range syncRounds {
		block[0] = byte(i)
		at := time.Now()
		if _, err := f.WriteAt(block, int64(i)*syncBytes); err != nil {
			return nil, err
		}
		if err := unix.Fdatasync(int(f.Fd())); err != nil {
			return nil, fmt.Errorf("fdatasync: %w", err)
		}
		times = append(times, time.Since(at))
		if time.Since(start) > syncTime || ctx.Err() != nil {
			break
		}
	}
	return times, nil
}

func evaluateSync(times []time.Duration, d disk) []finding {
	times = slices.Sorted(slices.Values(times))
	median := times[len(times)/2]
	longest := times[len(times)-1]
	round := func(t time.Duration) time.Duration { return t.Round(max(time.Microsecond, t/1000)) }
	f := fine("A durable 4 KiB write to %v takes %v (median of %d; the longest took %v).", d, round(median), len(times), round(longest))
	liar := "A power cut may lose acknowledged writes on this node. Turn the write cache off, or make the hypervisor pass flushes through (QEMU: cache=none or " +
		"writethrough, never unsafe). A controller with a battery-backed cache is safe."
	switch {
	case median < syncFast && (d.rotational || (d.virtual && d.cached)):
		f.status = api.FindingProblem
		f.advice = liar
		f.found += " No disk of this kind is that fast: it acknowledges data that it has not written."
	case median < syncFast && d.cached, median < syncPlatter && d.rotational:
		f.status = api.FindingWarning
		f.advice = liar
		f.found += " That is unusually fast for this kind of disk."
	case median > syncVerySlow:
		f.status = api.FindingProblem
		f.advice = "Use a faster disk with power-loss protection: every client write waits for the disk."
	case median > syncSlow:
		f.status = api.FindingWarning
		f.advice = "Use a faster disk with power-loss protection: every client write waits for the disk."
	case longest > syncStall:
		f.status = api.FindingWarning
		f.advice = "Check what else is using the disk: clients notice these stalls."
	}
	return []finding{f}
}

// virtualVendors are the vendor names of SCSI disks that hypervisors emulate.
var virtualVendors = []string{"QEMU", "VMware", "Msft", "VBOX", "Google", "XENSRC"}

// diskOf finds the disk that stores a directory.
func (h *host) diskOf(dir string) disk {
	var st unix.Stat_t
	if err := unix.Stat(dir, &st); err != nil {
		return disk{}
	}
	return h.diskAt(fmt.Sprintf("%d:%d", unix.Major(st.Dev), unix.Minor(st.Dev)))
}

// diskAt describes the disk with the given device number.
func (h *host) diskAt(number string) disk {
	dir, err := filepath.EvalSymlinks(h.path("/sys/dev/block/" + number))
	if err != nil {
		return disk{}
	}
	if _, err := os.Stat(filepath.Join(dir, "partition")); err == nil {
		dir = filepath.Dir(dir)
	}
	read := func(name string) string {
		b, _ := os.ReadFile(filepath.Join(dir, name)) // a missing attribute counts as empty
		return strings.TrimSpace(string(b))
	}
	d := disk{name: filepath.Base(dir), rotational: read("queue/rotational") == "1", cached: read("queue/write_cache") == "write back"}
	d.virtual = strings.HasPrefix(d.name, "vd") || strings.HasPrefix(d.name, "xvd") || slices.Contains(virtualVendors, read("device/vendor"))
	// Virtual disks claim to be rotational by default.
	d.rotational = d.rotational && !d.virtual
	return d
}
