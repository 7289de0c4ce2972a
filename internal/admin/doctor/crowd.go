package doctor

import (
	"context"
	"fmt"
	"runtime"
)

// volumesPerCPU is how many volumes a processor has time for. Each takes some of it while nothing
// happens, for heartbeats and for looking at its disk and network, and a failure makes work for all
// at once. docs/performance.md has figures.
const volumesPerCPU = 75

// Crowd says how many volumes a node keeps, if they are more than its processors have time for; ""
// if not.
func Crowd(volumes, cpus int) string {
	if volumes <= cpus*volumesPerCPU {
		return ""
	}
	return fmt.Sprintf("%d volumes, but can handle only %d (%d for each processor)", volumes, cpus*volumesPerCPU, volumesPerCPU)
}

func checkVolumes(_ context.Context, _ *host, cfg *Config) []finding {
	return judgeVolumes(cfg.Volumes, runtime.NumCPU())
}

func judgeVolumes(volumes, cpus int) []finding {
	if crowd := Crowd(volumes, cpus); crowd != "" {
		return []finding{{Warning, "This node has " + crowd + ".", "After a failure clients may wait for long. Spread the volumes over more nodes, or make exports of one volume of them."}}
	}
	return []finding{fine("%d; this machine can handle %d.", volumes, cpus*volumesPerCPU)}
}
