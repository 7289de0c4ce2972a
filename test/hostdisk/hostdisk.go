// Package hostdisk keeps tests from depending on how full the machine's own disk is. Nodes that run
// as processes see that disk, and rightly raise an alert if it is four fifths full.
package hostdisk

import (
	"os"
	"regexp"
	"strings"
	"testing"

	"holdfast/internal/storage/vfs"
)

var (
	anyAlert     = regexp.MustCompile(`(?m)^  ! `)
	crowdedAlert = regexp.MustCompile(`(?m)^  ! .* full, so clients can write only .* where other programs hold `)
)

// Crowded reports whether the output of `holdfast status` warns of a disk that other programs are
// filling. only says that there is no other alert.
func Crowded(status string) (crowded, only bool) {
	// With --nagios, each line after the first is an alert.
	if first, alerts, ok := strings.Cut(strings.TrimSpace(status), "\n"); ok && strings.HasPrefix(first, "HOLDFAST ") {
		status = "  ! " + strings.ReplaceAll(alerts, "\n", "\n  ! ")
	}

	count := len(crowdedAlert.FindAllString(status, -1))
	return count > 0, count > 0 && count == len(anyAlert.FindAllString(status, -1))
}

// TempDir is like t.TempDir, but returns a directory in memory if the disk is close to an alert.
func TempDir(t testing.TB) string {
	t.Helper()
	dir := t.TempDir()
	if space, err := vfs.SpaceOf(dir); err != nil || space.Free > (space.Total-space.Unusable)/4 {
		return dir
	}

	dir, err := os.MkdirTemp("/dev/shm", "holdfast-test-")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := os.RemoveAll(dir); err != nil {
			t.Error(err)
		}
	})
	return dir
}
