package bench

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// TestStageFunctionsExist keeps the time of a renamed function from moving to another stage.
func TestStageFunctionsExist(t *testing.T) {
	for _, stage := range append(slices.Clone(serialStages), workerStage, askingStage) {
		for _, function := range stage.functions {
			dir, rest, _ := strings.Cut(function, ".(*")
			receiver, method, _ := strings.Cut(rest, ").")
			declaration := regexp.MustCompile(fmt.Sprintf(`\nfunc \(\w+ \*%s\) %s\(`, receiver, method))
			declares := func(file string) bool {
				source, err := os.ReadFile(file)
				return err == nil && declaration.Match(source)
			}

			files, err := filepath.Glob(filepath.Join("../../internal", dir, "*.go"))
			if err != nil || !slices.ContainsFunc(files, declares) {
				t.Errorf("stage %q: there is no method %s; update queue_stages.go", stage.name, function)
			}
		}
	}
}

func TestStageOf(t *testing.T) {
	const (
		reader  = "holdfast/internal/wire/rpc.(*Conn).Run"
		request = "holdfast/internal/server/volumeserver.(*requests).run"
		loop    = "holdfast/internal/raft/replica.(*Replica).iteration"
		apply   = "holdfast/internal/raft/replica.(*Replica).doApplies"
	)
	for want, stack := range map[string][]string{
		"reader":           {"runtime.memmove", request, reader},
		"parallel workers": {"runtime.memmove", request},
		"Raft loop":        {loop, apply},
		"apply":            {apply, loop, request, reader},
		"log writer":       {"holdfast/internal/storage/wal.(*Log).alongside.func1"},
		"background":       {reader + "Later"},
	} {
		if got := stageOf(stack); got != want {
			t.Errorf("stageOf(%q) = %q, want %q", stack, got, want)
		}
	}
}

func TestPrintQueue(t *testing.T) {
	holdfast := newColumn(queueServers[0])
	floor := newColumn(queueServers[2])
	counts := queueCounts{allocations: 30e6}
	counts.samples[leaderNode] = stageSamples{"apply": 25, "each sender": 40, "background": 35}
	for _, seconds := range []float64{160, 200, 240} {
		holdfast.add("write-64", Measurement{Ops: 1e6, Seconds: 1, CPUSeconds: []float64{seconds}, queue: counts})
	}
	holdfast.add("write-1", Measurement{Ops: 1e6, Seconds: 1, CPUSeconds: []float64{800}})
	floor.add("write-64", Measurement{Ops: 1e6, Seconds: 1, CPUSeconds: []float64{40}})

	report := &queueReport{Report: Report{Servers: []*Column{holdfast, floor}}, rows: slices.Concat(queueSeries...)}
	var out strings.Builder
	if err := report.print(&out); err != nil {
		t.Fatal(err)
	}

	for what, want := range map[string]string{
		"the CPU times":            "| write-64, writes | 200 ±20%! | 40 |",
		"their ratio":              "| write-64, writes | 5.00 |",
		"the baseline":             "| write-64, writes | 0.25 of write-1 | - |",
		"the allocations":          "| write-64, writes | 30 | - |",
		"one of two senders":       "| - | 40 | - |",
		"apply":                    "| - | 50 | - |",
		"the slowest serial stage": "| 70 | 300 | 1.25 |",
	} {
		if !strings.Contains(out.String(), want) {
			t.Errorf("want %q for %s, got:\n%s", want, what, &out)
		}
	}
}
