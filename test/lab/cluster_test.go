package lab

import (
	"fmt"
	"testing"

	"holdfast/internal/cluster/config"
)

// TestNodeConfig checks that a node accepts the lab's configuration file, and that the file has the
// settings that the harness relies on.
func TestNodeConfig(t *testing.T) {
	got, err := config.ParseLocal("a.yaml", fmt.Appendf(nil, nodeConfig, "/var/tmp/a", nodePort, healthPort))
	if err != nil {
		t.Fatal(err)
	}

	listen := fmt.Sprintf(":%d", nodePort)
	health := fmt.Sprintf(":%d", healthPort)
	if got.Data != "/var/tmp/a" || got.Listen != listen || got.Health != health {
		t.Errorf("got %+v, want Data /var/tmp/a, Listen %s and Health %s", got, listen, health)
	}
}
