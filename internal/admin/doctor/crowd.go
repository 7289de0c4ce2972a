package doctor

import (
	"context"
	"fmt"
	"runtime"
)

// volumesPerCPU is how many volumes one processor can handle. Even an idle volume uses CPU time for
// heartbeats and for disk and network checks, and a failure creates work for all volumes at the
// same time. See docs/explanation/performance.md for measurements.
const volumesPerCPU = 75

// Overload describes the overload if a node holds more volumes than its processors can handle.
// Otherwise it returns "".
func Overload(volumes, cpus int) string {
	if volumes <= cpus*volumesPerCPU {
		return ""
	}
	return fmt.Sprintf("%d volumes, but can handle only %d (%d for each processor)", volumes, cpus*volumesPerCPU, volumesPerCPU)
}

func checkVolumes(_ context.Context, _ *host, cfg *Config) []finding {
	return evaluateVolumes(cfg.Volumes, runtime.NumCPU())
}

func evaluateVolumes(volumes, cpus int) []finding {
	if crowd := Overload(volumes, cpus); crowd != "" {
		return []finding{{Warning, "This node has " + crowd + ".", "Clients may wait a long time after a failure. Spread the volumes over more nodes, or merge them into exports of one volume."}}
	}
	return []finding{fine("%d; this machine can handle %d.", volumes, cpus*volumesPerCPU)}
}
