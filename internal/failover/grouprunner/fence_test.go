package grouprunner

import (
	"log/slog"
	"os"
	"path/filepath"
	"testing"

	"holdfast/internal/cluster/config"
)

// TestFenceFails checks that a machine counts as off only if the device confirms it after the
// power-off.
func TestFenceFails(t *testing.T) {
	// Not parallel: a child that another test forks could keep a new script open (ETXTBSY).
	dir := t.TempDir()
	runner := &Runner{cfg: Config{FenceAgents: dir, Log: slog.New(slog.DiscardHandler)}}

	for _, tt := range []struct {
		name, off, status string
		done              bool
	}{
		{"off", "exit 0", "exit 2", true},
		{"goes-on", "exit 0", "exit 0", false},
		{"refuses", "exit 1", "exit 2", false},
		{"silent", "exit 0", "exit 1", false},
		{"killed", "exit 0", "kill -9 $$", false},
	} {
		script := "#!/bin/sh\nread -r line\nread -r ip\n" +
			"[ \"$ip\" = ip=10.0.0.9 ] || exit 3\n" +
			"case $line in action=off) " + tt.off + " ;; action=status) " + tt.status + " ;; esac\n"
		if err := os.WriteFile(filepath.Join(dir, "fence_"+tt.name), []byte(script), 0o755); err != nil {
			t.Fatal(err)
		}

		got := runner.turnOff(t.Context(), &config.Fence{Agent: "fence_" + tt.name, With: []string{"ip=10.0.0.9"}})
		if got.Done != tt.done || got.Done == (got.Problem != "") {
			t.Errorf("%s: got %+v, want done: %v and a problem: %v", tt.name, got, tt.done, !tt.done)
		}
	}
}

// TestTurnOnAgain makes a device fail on the first attempt.
func TestTurnOnAgain(t *testing.T) {
	dir := t.TempDir()
	const failsOnce = "#!/bin/sh\n! mkdir $0.tried\n"
	if err := os.WriteFile(filepath.Join(dir, "fence_busy"), []byte(failsOnce), 0o755); err != nil {
		t.Fatal(err)
	}

	runner := &Runner{cfg: Config{FenceAgents: dir}}
	if err := runner.turnOn(t.Context(), &config.Fence{Agent: "fence_busy"}); err != nil {
		t.Error(err)
	}
}
