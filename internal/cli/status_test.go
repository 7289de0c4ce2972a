package cli

import (
	"testing"

	"holdfast/client/api"
)

func TestCopiesOfPair(t *testing.T) {
	v := api.VolumeStatus{
		Copies:   3,
		Replicas: []api.ReplicaStatus{{Active: true, InSync: true}, {Active: true, InSync: true}},
	}
	for pair, want := range map[bool]string{true: "2 of 2", false: "2 of 3"} {
		if got := copiesText(v, pair); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestEncryptedText(t *testing.T) {
	v := api.VolumeStatus{
		Replicas: []api.ReplicaStatus{
			{Node: "a", Encrypted: "yes"},
			{Node: "b", Encrypted: "no"},
			{Node: "w", Witness: true},
		},
	}
	if got := encryptedText(&v); got != "a yes, b no" {
		t.Errorf(`got %q, want "a yes, b no"`, got)
	}
}
