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
	name          string // such as sda; "" if unknown
	rotational    bool
	virtual       bool
	hasWriteCache bool // has a volatile write cache that must be flushed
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
	if d.hasWriteCache {
		words = append(words, "with a write cache")
	}
	return strings.Join(words, " ")
}

// kind returns the value of api.MachineFacts.DiskKind, or "" for an unknown disk.
func (d disk) kind() string {
	switch {
	case d.name == "":
		return ""
	case d.virtual:
		return "virtual"
	case d.rotational:
		return "rotating"
	case strings.HasPrefix(d.name, "nvme"):
		return "nvme"
	}
	return "solid-state"
}

func checkSync(ctx context.Context, machine *host, cfg *Config) []finding {
	dir, stats, failure := statfs(cfg)
	if failure != nil {
		return failure
	}
	if kind := fsKinds[uint32(stats.Type)]; kind.why == memoryFS {
		return []finding{skip("The %s is in memory.", cfg.directoryLabel())}
	}

	times, err := measureSync(ctx, dir)
	if err != nil {
		return []finding{{
			status: api.FindingProblem,
			found:  fmt.Sprintf("The disk could not be measured: %v.", err),
			advice: writeAdvice(err),
		}}
	}

	device := machine.diskOf(dir)
	findings := evaluateSync(times, device)
	if !cfg.Witness && !cfg.isFastPart() {
		findings[0] = considerFastPart(findings[0], times, device, cfg.Fast[cfg.Data])
	}

	slices.Sort(times)
	return withFacts(findings, api.MachineFacts{DiskKind: device.kind(), Flush: times[len(times)/2]})
}

// measureSync writes to a preallocated file, as the log does, and returns how long each write took
// to become durable.
func measureSync(ctx context.Context, dir string) (times []time.Duration, err error) {
	file, err := os.CreateTemp(dir, ".holdfast-doctor-*")
	if err != nil {
		return nil, err
	}
	defer func() { _ = os.Remove(file.Name()) }() // a leftover does not affect the result
	defer file.Close()

	block := make([]byte, syncBytes)
	for i := range block {
		block[i] = byte(i*7 + 1) // an arbitrary pattern
	}

	// Writing the whole file first keeps the allocation of blocks out of the measurement.
	for i := range syncRounds {
		if _, err := file.WriteAt(block, int64(i)*syncBytes); err != nil {
			return nil, err
		}
	}
	if err := file.Sync(); err != nil {
		return nil, err
	}

	start := time.Now()
	for i := range syncRounds {
		block[0] = byte(i)
		writeStart := time.Now()
		if _, err := file.WriteAt(block, int64(i)*syncBytes); err != nil {
			return nil, err
		}
		if err := unix.Fdatasync(int(file.Fd())); err != nil {
			return nil, fmt.Errorf("fdatasync: %w", err)
		}
		times = append(times, time.Since(writeStart))

		if time.Since(start) > syncTime || ctx.Err() != nil {
			break
		}
	}
	return times, nil
}

// evaluateSync judges whether the syncs are too slow, or too fast to have reached the disk.
func evaluateSync(times []time.Duration, device disk) []finding {
	times = slices.Sorted(slices.Values(times))
	median := times[len(times)/2]
	longest := times[len(times)-1]

	round := func(t time.Duration) time.Duration { return t.Round(max(time.Microsecond, t/1000)) }
	result := fine("A durable 4 KiB write to %v takes %v (median of %d; the longest took %v).",
		device, round(median), len(times), round(longest))
	cacheAdvice := "A power cut may lose acknowledged writes on this node. " +
		"Turn the write cache off, or make the hypervisor pass flushes through (QEMU: cache=none or " +
		"writethrough, never unsafe). A controller with a battery-backed cache is safe."

	virtualWithCache := device.virtual && device.hasWriteCache
	impossiblyFast := median < syncFast && (device.rotational || virtualWithCache)
	fastForCache := median < syncFast && device.hasWriteCache
	fastForPlatter := median < syncPlatter && device.rotational

	switch {
	case impossiblyFast:
		result.status = api.FindingProblem
		result.advice = cacheAdvice
		result.found += " No disk of this kind is that fast: it acknowledges data that it has not written."
	case fastForCache || fastForPlatter:
		result.status = api.FindingWarning
		result.advice = cacheAdvice
		result.found += " That is unusually fast for this kind of disk."
	case median > syncVerySlow:
		result.late = true
		result.status = api.FindingProblem
		result.advice = "Use a faster disk with power-loss protection: every client write waits for the disk."
	case median > syncSlow:
		result.late = true
		result.status = api.FindingWarning
		result.advice = "Use a faster disk with power-loss protection: every client write waits for the disk."
	case longest > syncStall:
		result.late = true
		result.status = api.FindingWarning
		result.advice = "Check what else is using the disk: clients notice these stalls."
	}
	return []finding{result}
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

// diskAt describes the disk with the given device number, which is written as MAJOR:MINOR.
func (h *host) diskAt(number string) disk {
	dir, err := filepath.EvalSymlinks(h.path("/sys/dev/block/" + number))
	if err != nil {
		return disk{}
	}
	// A partition's attributes are those of the whole disk, whose directory is its parent.
	if _, err := os.Stat(filepath.Join(dir, "partition")); err == nil {
		dir = filepath.Dir(dir)
	}

	read := func(name string) string {
		b, _ := os.ReadFile(filepath.Join(dir, name)) // a missing attribute counts as empty
		return strings.TrimSpace(string(b))
	}

	name := filepath.Base(dir)
	rotational := read("queue/rotational") == "1"
	cached := read("queue/write_cache") == "write back"
	paravirtual := strings.HasPrefix(name, "vd") || strings.HasPrefix(name, "xvd")
	virtual := paravirtual || slices.Contains(virtualVendors, read("device/vendor"))

	// Virtual disks claim to be rotational by default.
	return disk{name: name, rotational: rotational && !virtual, virtual: virtual, hasWriteCache: cached}
}
