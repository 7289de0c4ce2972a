package clustergroup

import (
	"fmt"
	"testing"

	"holdfast/internal/cluster"
)

// A command that is retried with the same ID is not proposed again by a node that knows its
// outcome.
func TestCommandsTakeEffectOnce(t *testing.T) {
	var c commands
	cmd, first := c.begin("x")
	if _, again := c.begin("x"); !first || again {
		t.Fatalf("to be proposed: %v, then %v", first, again)
	}
	c.abandon()
	<-cmd.done
	if cmd.known {
		t.Error("a command whose leader was lost has a result")
	}
	c.applied("x", cluster.Result{Index: 7}, true) // by another leader
	cmd, first = c.begin("x")
	<-cmd.done
	if first || !cmd.known || cmd.result.Index != 7 {
		t.Errorf("the next leader would propose it again: %v, %+v", first, cmd)
	}
	c.drop("x")
	if _, first := c.begin("x"); first {
		t.Error("a command that took effect was forgotten")
	}
	for i := range 3 * commandsKept {
		c.applied(fmt.Sprint(i), cluster.Result{}, true)
	}
	if len(c.byID) != commandsKept || len(c.recent) != commandsKept {
		t.Errorf("%d results are kept", len(c.byID))
	}
}
