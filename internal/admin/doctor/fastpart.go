package doctor

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"holdfast/client/api"
)

// syncWantsFast is the sync time from which a fast part makes small writes several times faster.
const syncWantsFast = 5 * time.Millisecond

// fastAdvice follows a finding about a slow disk.
const fastAdvice = "Give this disk a fast part on an SSD, with `fast` in the node's configuration file: " +
	"small writes and listings then no longer wait for it."

// considerFastPart adjusts the finding about a disk's syncs to whether clients wait for them. dir
// is the directory of the disk's fast part, or "".
func considerFastPart(result finding, times []time.Duration, device disk, dir string) finding {
	median := slices.Sorted(slices.Values(times))[len(times)/2]
	switch {
	case dir != "" && result.late && median <= syncVerySlow:
		return fine("%s Clients wait for its fast part instead.", result.found)
	case dir != "" && result.late:
		result.status = api.FindingWarning
		result.advice = "Check what else is using the disk: even with a fast part, sustained writes wait for it."
	case dir != "":
		// The finding is not about speed.
	case median > syncSlow:
		result.advice = fastAdvice
	case result.status == api.FindingOK && device.rotational:
		result.status = api.FindingWarning
		result.advice = fastAdvice
	case result.status == api.FindingOK && median > syncWantsFast:
		// This may be a busy SSD, so it is no warning.
		result.advice = fastAdvice
	}
	return result
}

// fastChecks returns the checks of the directories in Config.Fast.
func fastChecks(cfg *Config) (all []check) {
	checked := slices.AppendSeq([]string{cfg.Data}, maps.Values(cfg.Disks))
	for _, slow := range slices.Sorted(maps.Keys(cfg.Fast)) {
		fast := cfg.Fast[slow]
		all = append(all, check{
			id:   "fast:" + slow,
			name: "Fast part of " + slow,
			run: func(_ context.Context, machine *host, _ *Config) []finding {
				return []finding{checkFastPart(machine, slow, fast)}
			},
		})

		if !slices.Contains(checked, fast) {
			checked = append(checked, fast)
			all = append(all, diskChecks(map[string]string{fast: fast})...)
		}
	}
	return all
}

// checkFastPart checks that the directory fast is on another kind of disk than slow.
func checkFastPart(machine *host, slow, fast string) finding {
	const advice = "Mount an SSD there, and let the service write to it."
	var slowStat, fastStat unix.Stat_t
	if err := unix.Stat(fast, &fastStat); err != nil {
		return finding{status: api.FindingProblem, found: fmt.Sprintf("%s: %v.", fast, err), advice: advice}
	}

	device := machine.diskOf(fast)
	result := fine("%s is on %v.", fast, device)
	sameDisk := unix.Stat(slow, &slowStat) == nil && slowStat.Dev == fastStat.Dev
	if sameDisk {
		result.found = fmt.Sprintf("%s is on the same file system as %s, which only adds writes.", fast, slow)
	}
	if sameDisk || device.rotational {
		result.status = api.FindingWarning
		result.advice = advice
	}
	return result
}

// isFastPart reports whether cfg.Data holds the fast part of a disk.
func (cfg *Config) isFastPart() bool {
	return slices.Contains(slices.Collect(maps.Values(cfg.Fast)), cfg.Data)
}
