package bench

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	pprof "github.com/google/pprof/profile"

	"holdfast/client/api"
	"holdfast/test/lab"
)

// stage is a part of Holdfast's work on requests.
type stage struct {
	name string
	// functions do the stage's work, as do their closures. Their paths are relative to internal.
	functions []string
	// perPeer means that a leader has the stage once for each follower.
	perPeer bool
}

// serialStages each use one core at most, for one volume and one connection. They form a pipeline,
// so the slowest one limits the rate on a machine with enough cores.
var serialStages = []stage{
	{name: "reader", functions: []string{"wire/rpc.(*Conn).Run"}},
	{name: "Raft loop", functions: []string{"raft/replica.(*Replica).iteration"}},
	{name: "log writer", functions: []string{"raft/replica.(*Replica).doAppends", "storage/wal.(*Log).alongside"}},
	{name: "each sender", functions: []string{"raft/transport.(*lane).use"}, perPeer: true},
	{name: "each peer reader", functions: []string{"raft/transport.(*Transport).serveMessages"}, perPeer: true},
	{name: "each side sender", functions: []string{"raft/transport.(*outgoingSide).writeHalf"}, perPeer: true},
	{name: "each side reader", functions: []string{"raft/transport.(*peer).serveSide"}, perPeer: true},
	{name: "apply", functions: []string{"raft/replica.(*Replica).doApplies"}},
	{
		name:      "file writes and replies",
		functions: []string{"raft/replica.(*Replica).doFinishes", "raft/replica.(*applier).finish"},
	},
}

var (
	// workerStage is the work on requests that no serial stage does.
	workerStage = stage{
		name: "parallel workers",
		functions: []string{
			"server/volumeserver.(*workerPool).run", "server/volumeserver.(*requests).run", "wire/rpc.(*output).flush",
		},
	}
	// backgroundStage is the rest: checkpoints, compactions, garbage collection and scheduling.
	backgroundStage = stage{name: "background"}
	// askingStage answers the benchmark's own questions, and is left out.
	askingStage = stage{name: "asking", functions: []string{"admin/diagnostics.(*Source).File"}}
)

// has reports whether a function, as a profile names it, is one of the stage's.
func (s stage) has(function string) bool {
	function = strings.TrimPrefix(function, "holdfast/internal/")
	function, _, _ = strings.Cut(function, ".func")
	return slices.Contains(s.functions, function)
}

// stageOf returns the name of the stage of a stack, which starts with the innermost function. A
// stage may run the next one itself if that is idle, so the innermost serial stage counts.
func stageOf(stack []string) string {
	for _, function := range stack {
		for _, serial := range serialStages {
			if serial.has(function) {
				return serial.name
			}
		}
	}

	for _, other := range []stage{workerStage, askingStage} {
		if slices.ContainsFunc(stack, other.has) {
			return other.name
		}
	}
	return backgroundStage.name
}

// stageSamples counts the samples of CPU profiles, by the name of their stage.
type stageSamples map[string]float64

// sampleStages takes a CPU profile of a node. At 100 samples a second, that does not slow it.
func sampleStages(ctx context.Context, node *lab.Node, duration time.Duration) (stageSamples, error) {
	content, err := node.Diagnostic(ctx, api.DiagnosticRequest{File: "cpu.pprof", Profile: duration})
	if err != nil {
		return nil, err
	}
	parsed, err := pprof.ParseData(content)
	if err != nil {
		return nil, fmt.Errorf("decode the profile of node %s: %w", node.Name, err)
	}

	samples := stageSamples{}
	for _, sample := range parsed.Sample {
		var stack []string
		for _, location := range sample.Location {
			for _, line := range location.Line {
				stack = append(stack, line.Function.Name)
			}
		}
		samples[stageOf(stack)] += float64(sample.Value[0])
	}
	delete(samples, askingStage.name)
	return samples, nil
}
