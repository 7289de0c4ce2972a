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
func exerciseClient(t *testing.T, g *Guest, s Server, version string, e exercise) {
	if err := g.Mount(t.Context(), s.Export(), version, "/mnt"); err != nil {
		t.Fatal(err)
	}
	defer func() {
		if err := g.Unmount(t.Context(), "/mnt"); err != nil {
			t.Errorf("after the exercise: %v", err)
		}
	}()
	runPosix(t, g, version, e)
	if os.Getenv("LAB_CHECK") == "" {
		runTree(t, g, e.files)
	}
}

// runPosix runs the POSIX exercise, or the one check that LAB_CHECK names.
func runPosix(t *testing.T, g *Guest, version string, e exercise) {
	args := work.PosixArgs{Dir: "/mnt", Version: version, Only: os.Getenv("LAB_CHECK"), Entries: e.entries}
	start := time.Now()
	passed := 0
	task, err := g.Start(t.Context(), "posix", args, func(raw json.RawMessage) {
		var o work.Outcome
		if err := json.Unmarshal(raw, &o); err != nil {
			t.Errorf("decode outcome: %v", err)
			return
		}
		if o.Millis > 1000 {
			t.Logf("%s took %d ms", o.Name, o.Millis)
		}
		switch reason, isKnown := e.known[o.Name]; {
		case o.Skipped != "":
			t.Logf("skip %s: %s", o.Name, o.Skipped)
		case o.Error == "":
			passed++
		case isKnown:
			t.Logf("known failure of %s (%s): %s", o.Name, reason, o.Error)
		default:
			t.Errorf("%s (%d ms): %s", o.Name, o.Millis, o.Error)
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
func runTree(t *testing.T, g *Guest, files int) {
	var times work.TreeResult
	if err := g.Run(t.Context(), "tree", work.TreeArgs{Dir: "/mnt", Files: files}, &times); err != nil {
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
			e := exercise{entries: 1000, files: 250}
			if version == versions[0] {
				e = exercise{entries: 3000, files: 1000}
			}
			exerciseClient(t, guests[0], c, version, e)
			checkTop(t, guests[0], c.Nodes[0], c.Export(), version)
			if version != "3" { // NFSv3 is mounted without cross-client locking
				playLocks(t, guests, c, version)
			}
		})
	}
}

// checkTop writes and reads a file through the export as a user, and checks that `holdfast top` on
// a node attributes the bytes to the guest, the user, the export and the file.
func checkTop(t *testing.T, g *Guest, n *Node, e Export, version string) {
	t.Helper()
	mount(t, g, e, version, "/mnt")
	defer unmount(t, g, "/mnt")
	name, user := "/top-"+version, 4000+slices.Index(versions, version)
	var out string
	// Rates cover only a few seconds, which a busy machine may need for one attempt.
	for deadline := time.Now().Add(longWait); time.Now().Before(deadline); {
		for _, do := range []string{"write", "digest"} {
			fileStep(t, g, work.FileStep{Path: "/mnt" + name, Do: do, Size: 1 << 20, User: user, Groups: []int{user}}, "")
		}
		var top api.Top
		out, _ = n.Holdfast(t.Context(), "top", "--sort", "bytes", "-n", "100", "-o", "json")
		has := func(rows []api.TopRow, name string) bool {
			return slices.ContainsFunc(rows, func(r api.TopRow) bool {
				return r.Name == name && min(r.ReadBytes, r.WrittenBytes) >= 1<<20/top.Window.Seconds()*0.9
			})
		}
		if json.Unmarshal([]byte(out), &top) == nil && has(top.Clients, g.Addr) && has(top.Users, fmt.Sprint("uid ", user)) && has(top.Exports, e.Path) && has(top.Files, e.Path+name) {
			return
		}
	}
	t.Errorf("no row for the 1 MiB that user %d at %s wrote to and read from %s:\n%s", user, g.Addr, name, out)
}
