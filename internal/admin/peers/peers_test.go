package peers

import (
	"testing"

	"holdfast/internal/cluster"
	"holdfast/internal/raft/durable"
)

func TestWitnessIsAskedOnlyForItsStatus(t *testing.T) {
	const data, witness = 2, durable.WitnessBit | 3
	p := New(Config{Self: 1, State: func() *cluster.State {
		return &cluster.State{Nodes: []cluster.Node{{Number: data}, {Number: witness}}}
	}})

	if _, err := p.StatusClient(witness, ""); err != nil {
		t.Errorf("for the status of a witness: %v", err)
	}
	if _, err := p.Client(witness, ""); err == nil {
		t.Error("Client for a witness succeeded, want an error")
	}
	if _, err := p.Client(data, ""); err != nil {
		t.Errorf("for a data node: %v", err)
	}
}
