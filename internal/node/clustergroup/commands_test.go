package clustergroup

import (
	"fmt"
	"testing"

	"holdfast/internal/cluster"
)

// A command that is retried with the same ID is not proposed again by a node that knows its
// outcome.
func TestCommandsTakeEffectOnce(t *testing.T) {
	var table commands
	cmd, first := table.begin("x")
	if _, again := table.begin("x"); !first || again {
		t.Fatalf("to be proposed: got %v, then %v; want true, then false", first, again)
	}

	table.abandon()
	<-cmd.done
	if cmd.hasResult {
		t.Error("a command whose leader was lost has a result")
	}

	table.recordResult("x", cluster.Result{Index: 7}, true /* known */) // by another leader
	cmd, first = table.begin("x")
	<-cmd.done
	if first || !cmd.hasResult || cmd.result.Index != 7 {
		t.Errorf("at the next leader: got first %v and %+v, want false and a known result with index 7", first, cmd)
	}

	table.drop("x")
	if _, first := table.begin("x"); first {
		t.Error("a command that took effect was forgotten")
	}

	for i := range 3 * commandsKept {
		table.recordResult(fmt.Sprint(i), cluster.Result{}, true /* known */)
	}
	if len(table.byID) != commandsKept || len(table.appliedIDs) != commandsKept {
		t.Errorf("%d results are kept by ID and %d in order, want %d each",
			len(table.byID), len(table.appliedIDs), commandsKept)
	}
}
