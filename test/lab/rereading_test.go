//go:build clients || kernels

package lab

import (
	"context"
	"math"
	"regexp"
	"strings"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/test/lab/work"
)

// TestSuggestedDelegations reads a web root in which every fifth file is new. It follows the
// suggestion that this causes, repeats the load, and compares the gain with the prediction.
func TestSuggestedDelegations(t *testing.T) {
	t.Parallel()
	const files, visits, tolerancePercent = 480, 28_000, 5
	lab := ForTest(t)
	cluster, guests := startCluster(t, lab, 2)
	old := &oldLab{t: t, lab: lab, cluster: cluster, reader: guests[0], writer: guests[1]}

	write := func(step int) {
		for i := 0; i < files; i += step {
			fileStep(t, old.writer, work.FileStep{Path: oldFile(i), Do: "write", Size: 1000}, "")
		}
	}
	setClocks := func(ahead time.Duration) {
		for _, node := range cluster.Nodes {
			mustAll(t, node.SetClock(t.Context(), ahead))
		}
	}

	load := work.VisitArgs{Visits: visits}
	for i := range files {
		load.Paths = append(load.Paths, oldFile(i))
	}
	serve := func(what string) traffic {
		write(5)
		mount(t, old.reader, cluster.Export(), "4.2", "/mnt")
		return old.count(what, 1, func(int) {
			mustAll(t, old.reader.Run(t.Context(), "visit", load, nil))
			unmount(t, old.reader, "/mnt") // This returns the delegations.
		})
	}

	mount(t, old.writer, cluster.Export(), "3", "/mnt")
	write(1)
	setClocks(2 * time.Hour)
	without := serve("without delegations")
	setClocks(3 * time.Hour)

	ctx, cancel := context.WithTimeout(t.Context(), longWait)
	defer cancel()
	var estimate *api.Rereading
	_, err := cluster.AwaitStatus(ctx, "an estimate", func(status *api.VolumeStatus) bool {
		estimate = status.Rereading
		return estimate != nil
	})
	mustAll(t, err)

	// The command fails unless the verdict is OK.
	shown := command(t, cluster.Nodes[0], "status")
	advice := regexp.MustCompile("(?s)Suggestion: .*?`holdfast (.*?)`").FindStringSubmatch(shown)
	if advice == nil {
		t.Fatalf("the status: got %s, want a suggestion", shown)
	}
	t.Log(shown)

	command(t, cluster.Nodes[0], strings.Fields(advice[1])...)
	if shown := command(t, cluster.Nodes[0], "status"); strings.Contains(shown, "Suggestion") {
		t.Errorf("the status after following the suggestion: got %s, want none", shown)
	}

	with := serve("with delegations")
	predicted := 100 * float64(estimate.Avoidable) / float64(estimate.Requests)
	saved := 100 * (1 - with.requests/without.requests)
	t.Logf("predicted %.1f %% of %d requests, saved %.1f %% of %.0f",
		predicted, estimate.Requests, saved, without.requests)
	if math.Abs(predicted-saved) > tolerancePercent {
		t.Errorf("the share of saved requests: got %.1f %%, want the predicted %.1f %%", saved, predicted)
	}
}
