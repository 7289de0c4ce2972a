package cli

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"holdfast/client/api"
)

// TestCrowded creates volumes on nodes that already have too many.
func TestCrowded(t *testing.T) {
	fake := newFake(t)
	session := newSession(fake)
	fake.tweakWith(func(st *api.Status) {
		st.Nodes[1].Faults = []api.Fault{
			{Kind: api.FaultCrowded, Node: "b", Detail: "200 volumes, but can handle only 150"},
		}
	})

	file := filepath.Join(t.TempDir(), "cluster.yaml")
	text := "volumes: [{name: a, address: {kind: ip, ip: 10.0.0.51/24}, exports: []}, {name: b, address: {kind: " +
		"ip, ip: 10.0.0.50/24}, exports: []}]\n"
	if err := os.WriteFile(file, []byte(text), 0o644); err != nil {
		t.Fatal(err)
	}

	for _, args := range [][]string{
		{"volume", "create", "a", "--address", "10.0.0.51/24"},
		{"config", "apply", "--yes", "-f", file},
	} {
		session.text.Reset()
		session.run(ExitOK, args...)
		if said := strings.Count(session.text.String(), "! warning: node b has 200 volumes"); said != 1 {
			t.Errorf("got %d warnings that node b is crowded, want 1:\n%s", said, session.text.String())
		}
	}
}
