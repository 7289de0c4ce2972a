//go:build clients || kernels

package lab

import (
	"encoding/json"
	"fmt"
	"os"
	"slices"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/test/lab/work"
)

// exercise sets the amount of work on one mount.
type exercise struct {
	entries int               // in the large directory
	files   int               // in the tree
	known   map[string]string // checks that this server is known to fail, with the reason
}

// exerciseClient runs the POSIX exercise and the tree of files over one mount.
func exerciseClient(t *testing.T, guest *Guest, s Server, version string, amount exercise) {
	if err := guest.Mount(t.Context(), s.Export(), version, "/mnt"); err != nil {
		t.Fatal(err)
	}
	defer func() {
		if err := guest.Unmount(t.Context(), "/mnt"); err != nil {
			t.Errorf("after the exercise: %v", err)
		}
	}()

	runPosix(t, guest, version, amount)
	if os.Getenv("LAB_CHECK") == "" {
		runTree(t, guest, amount.files)
	}
}

// runPosix runs the POSIX exercise, or the one check that LAB_CHECK names.
func runPosix(t *testing.T, guest *Guest, version string, amount exercise) {
	args := work.PosixArgs{Dir: "/mnt", Version: version, Only: os.Getenv("LAB_CHECK"), Entries: amount.entries}
	start := time.Now()
	passed := 0

	task, err := guest.Start(t.Context(), "posix", args, func(raw json.RawMessage) {
		var outcome work.Outcome
		if err := json.Unmarshal(raw, &outcome); err != nil {
			t.Errorf("decode outcome: %v", err)
			return
		}
		if outcome.Millis > 1000 {
			t.Logf("%s took %d ms", outcome.Name, outcome.Millis)
		}

		reason, isKnown := amount.known[outcome.Name]
		switch {
		case outcome.Skipped != "":
			t.Logf("skip %s: %s", outcome.Name, outcome.Skipped)
		case outcome.Error == "":
			passed++
		case isKnown:
			t.Logf("known failure of %s (%s): %s", outcome.Name, reason, outcome.Error)
		default:
			t.Errorf("check %s failed after %d ms: %s", outcome.Name, outcome.Millis, outcome.Error)
		}
	})
	if err != nil {
		t.Fatal(err)
	}

	if err := task.Wait(nil); err != nil {
		t.Fatal(err)
	}
	t.Logf("%d checks passed in %v", passed, time.Since(start).Round(time.Millisecond))
}

// runTree unpacks, compares and removes a tree of files.
func runTree(t *testing.T, guest *Guest, files int) {
	var times work.TreeResult
	if err := guest.Run(t.Context(), "tree", work.TreeArgs{Dir: "/mnt", Files: files}, &times); err != nil {
		t.Error(err)
	}
	t.Logf("%d files: unpacked in %d ms, compared in %d ms, removed in %d ms", files,
		times.UnpackMillis, times.CompareMillis, times.RemoveMillis)
}

// TestLinuxClient exercises three nodes with real clients of every version.
func TestLinuxClient(t *testing.T) {
	t.Parallel()
	l := ForTest(t)
	c, guests := startCluster(t, l, 2)

	for _, version := range versions {
		t.Run("v"+version, func(t *testing.T) {
			// The underlying code is the same for all versions, so the slow cases need to run with
			// only one.
			amount := exercise{entries: 1000, files: 250}
			if version == versions[0] {
				amount = exercise{entries: 3000, files: 1000}
			}

			exerciseClient(t, guests[0], c, version, amount)
			checkTop(t, guests[0], c.Nodes[0], c.Export(), version)
			if version != "3" { // NFSv3 is mounted without cross-client locking
				playLocks(t, guests, c, version)
			}
		})
	}
}

// checkTop writes and reads a file through the export as a user, and checks that `holdfast top` on
// a node attributes the bytes to the guest, the user, the export and the file.
func checkTop(t *testing.T, guest *Guest, node *Node, export Export, version string) {
	t.Helper()
	mount(t, guest, export, version, "/mnt")
	defer unmount(t, guest, "/mnt")

	name := "/top-" + version
	user := 4000 + slices.Index(versions, version)

	var out string
	// Rates cover only a few seconds, which a busy machine may need for one attempt.
	for deadline := time.Now().Add(longWait); time.Now().Before(deadline); {
		for _, do := range []string{"write", "digest"} {
			fileStep(t, guest,
				work.FileStep{Path: "/mnt" + name, Do: do, Size: 1 << 20, User: user, Groups: []int{user}}, "")
		}

		var top api.Top
		out, _ = node.Holdfast(t.Context(), "top", "--sort", "bytes", "-n", "100", "-o", "json")
		if err := json.Unmarshal([]byte(out), &top); err != nil {
			continue
		}

		leastRate := (1 << 20) / top.Window.Seconds() * 0.9
		has := func(rows []api.TopRow, name string) bool {
			return slices.ContainsFunc(rows, func(r api.TopRow) bool {
				return r.Name == name && min(r.ReadBytes, r.WrittenBytes) >= leastRate
			})
		}
		hasSource := has(top.Clients, guest.Addr) && has(top.Users, fmt.Sprint("uid ", user))
		hasTarget := has(top.Exports, export.Path) && has(top.Files, export.Path+name)
		if hasSource && hasTarget {
			return
		}
	}
	t.Errorf("no row for the 1 MiB that user %d at %s wrote to and read from %s:\n%s", user, guest.Addr, name, out)
}
