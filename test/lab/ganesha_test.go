//go:build clients

package lab

import (
	"context"
	"testing"
	"time"
)

// startGanesha starts the baseline server.
func startGanesha(t *testing.T, l *Lab) *Ganesha {
	t.Helper()
	if reason := GaneshaMissing(); reason != "" {
		t.Fatalf("cannot run Ganesha: %s", reason)
	}

	g, err := l.StartGanesha(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	return g
}

func TestGaneshaMounts(t *testing.T) {
	t.Parallel()
	l := ForTest(t)
	server := startGanesha(t, l)
	g := bootGuests(t, l, 1)[0]

	for _, version := range []string{"4.2", "4.1", "3"} {
		if err := g.Mount(t.Context(), server.Export(), version, "/mnt"); err != nil {
			t.Fatal(err)
		}
		if err := g.Unmount(t.Context(), "/mnt"); err != nil {
			t.Fatal(err)
		}
	}
}

// ganeshaFails lists the checks that Ganesha is known to fail.
var ganeshaFails = map[string]string{
	"setid-cleared-by-truncate": "it sets the size without privileges to clear",
	"xattrs":                    "it has none",
}

// TestLoad validates the failover load by running it against Ganesha without failures. It uses one
// guest, because Ganesha occasionally lets two guests win an exclusive create.
func TestLoad(t *testing.T) {
	t.Parallel()
	l := ForTest(t)
	server := startGanesha(t, l)
	guests := bootGuests(t, l, 1)

	loads := startLoads(t, server, guests, "4.2")
	for i, load := range loads {
		ctx, cancel := context.WithTimeout(t.Context(), longWait)
		defer cancel()
		if err := load.AwaitBeats(ctx, time.Now(), 20); err != nil {
			t.Errorf("load %d: %v", i, err)
		}
	}
	stopLoads(t, server, guests, loads, "4.2")
}

// TestWorkloads runs a small version of the client exercise against Ganesha, to distinguish bugs in
// the workloads from bugs in Holdfast.
func TestWorkloads(t *testing.T) {
	t.Parallel()
	l := ForTest(t)
	server := startGanesha(t, l)
	g := bootGuests(t, l, 1)[0]

	for _, version := range versions {
		t.Run("v"+version, func(t *testing.T) {
			exerciseClient(t, g, server, version, exercise{entries: 500, files: 200, known: ganeshaFails})
		})
	}
}

// TestLockPlays validates the scenario by running it against Ganesha.
func TestLockPlays(t *testing.T) {
	t.Parallel()
	l := ForTest(t)
	server := startGanesha(t, l)
	guests := bootGuests(t, l, 2)

	for _, version := range []string{"4.2", "4.1"} {
		t.Run("v"+version, func(t *testing.T) { playLocks(t, guests, server, version) })
	}
}
