//go:build integration

package uml

import (
	"os"
	"testing"
)

// guestDir returns a directory from which programs may be executed, with a space in its name.
func guestDir(t *testing.T) string {
	t.Helper()
	dir, err := os.MkdirTemp("/var/tmp", "holdfast guest ")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) }) // a leftover does not affect the result
	return dir
}

// TestPrepareDoesNoHarm also runs where guests do not boot. Otherwise, a bug in Prepare would pass
// for a limit of the machine, and `./dev test` would leave out the tests that show it.
func TestPrepareDoesNoHarm(t *testing.T) {
	dir := guestDir(t)
	prefix, err := Prepare(dir)
	if err != nil {
		t.Fatal(err)
	}

	err = bootShell(t.Context(), dir, prefix)
	if err != nil && bootShell(t.Context(), dir, nil /* prefix */) == nil {
		t.Errorf("got %v, although the kernel boots as it is", err)
	}
}
