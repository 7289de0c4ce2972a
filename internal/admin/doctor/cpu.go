package doctor

import (
	"context"
	"fmt"
	"runtime"
	"slices"
	"time"

	"holdfast/client/api"
)

// A node cannot time anything else if it is stalled for stalledPercent of the time. Its quota is
// too small if it is throttled in throttledPercent of the scheduler's periods.
const (
	stalledPercent   = 20
	throttledPercent = 50
)

func checkCPU(_ context.Context, _ *host, cfg *Config) []finding {
	facts := api.MachineFacts{Cores: runtime.NumCPU(), Architecture: runtime.GOARCH}
	return withFacts(evaluateCPU(cfg.Resources), facts)
}

// evaluateCPU warns only about a quota. Any busy machine has stalls, and severe ones raise an
// alert.
func evaluateCPU(usage *api.ResourceStatus) []finding {
	if usage == nil {
		return []finding{skip("This check needs a running node.")}
	}
	if usage.CPU.ThrottledPercent >= throttledPercent {
		return []finding{shortage(api.ResourceCPU, quotaEvidence(&usage.CPU))}
	}
	return []finding{fine("The node was recently stalled %d%% of the time.", usage.CPU.StalledPercent)}
}

func quotaEvidence(cpu *api.CPUUsage) string {
	return fmt.Sprintf("it hit its limit of %.3g CPUs in %d%% of all periods", cpu.Limit, cpu.ThrottledPercent)
}

// stallEvidence returns why a check could not measure delays, or "" if it could. stalled is the
// part of took in which the node was stalled. usage may be nil.
func stallEvidence(usage *api.ResourceStatus, stalled, took time.Duration) string {
	switch {
	case stalled > took*stalledPercent/100:
		return fmt.Sprintf("it was stalled for %v during the check", min(stalled, took).Round(time.Millisecond))
	case usage != nil && usage.CPU.StalledPercent >= stalledPercent:
		return fmt.Sprintf("it was recently stalled %d%% of the time", usage.CPU.StalledPercent)
	}
	return ""
}

// discountDelays adds the node's own shortage to complaints about delays. The complaints stay,
// because the shortage may hide a real fault. They become warnings only if there is evidence of
// stalls, since a throttled node may still be prompt.
func discountDelays(findings []finding, usage *api.ResourceStatus, stalls string) []finding {
	isLate := func(f finding) bool { return f.late }
	if !slices.ContainsFunc(findings, isLate) {
		return findings
	}

	var cause finding
	switch {
	case stalls != "" && usage != nil && usage.Scarce == api.ResourceMemory:
		// Paging and garbage collection stall a node too.
		cause = shortage(api.ResourceMemory, usage.Evidence)
	case usage != nil && usage.CPU.ThrottledPercent >= throttledPercent:
		cause = shortage(api.ResourceCPU, quotaEvidence(&usage.CPU))
	case stalls != "":
		cause = shortage(api.ResourceCPU, stalls)
	default:
		return findings
	}
	cause.found += " That can cause delays."

	for i := range findings {
		if findings[i].late && stalls != "" {
			findings[i].status = api.FindingWarning
		}
	}

	// Among the warnings, the shortage is the first thing to fix.
	return slices.Insert(findings, 0, cause)
}

func shortage(resource api.Resource, evidence string) finding {
	return finding{
		status: api.FindingWarning,
		found:  fmt.Sprintf("This node is short of %s: %s.", resource.Noun(), evidence),
		advice: fmt.Sprintf("Give the node more %s, or stop other programs, and check again.", resource.Noun()),
	}
}
