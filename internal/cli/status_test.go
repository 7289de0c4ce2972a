package cli

import (
	"testing"

	"holdfast/client/api"
)

func TestCopiesOfPair(t *testing.T) {
	v := api.VolumeStatus{Copies: 3, Replicas: []api.ReplicaStatus{{Active: true, InSync: true}, {Active: true, InSync: true}}}
	for pair, want := range map[bool]string{true: "2 of 2", false: "2 of 3"} {
		if got := copiesText(v, pair); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
