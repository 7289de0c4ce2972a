//go:build faults || groups

package lab

import (
	"context"
	"testing"
	"time"

	"holdfast/test/lab/work"
)

// mounted is a mount that must survive an upgrade, and the activity on it.
type mounted struct {
	guest   *Guest
	version string
	dir     string
	load    *Load            // writes to an open file
	kept    work.FileOutcome // the digest of the file "kept"
}

// mountedAll holds one mount for each NFS version, in the order of versions.
type mountedAll []*mounted

// mountAll mounts an export once per version and writes to each mount continuously.
func mountAll(t *testing.T, guest *Guest, export Export) (all mountedAll) {
	t.Helper()
	for _, version := range versions {
		entry := &mounted{guest: guest, version: version, dir: "/v" + version}
		mount(t, guest, export, version, entry.dir)
		fileStep(t, guest, work.FileStep{Path: entry.file("kept"), Do: "write", Size: 100 << 10}, "")
		entry.kept = fileStep(t, guest, work.FileStep{Path: entry.file("kept"), Do: "digest"}, "")
		if version != "3" { // NFSv3 is mounted without cross-client locking
			lockStep(t, guest, entry.file("locked"), "fcntl")
		}

		load, err := guest.StartLoad(t.Context(), work.LoadArgs{Dir: entry.dir, Name: "v" + version, ProbeOnly: true})
		if err != nil {
			t.Fatal(err)
		}
		entry.load = load
		all = append(all, entry)
	}
	return all
}

func (all mountedAll) loads() (loads []*Load) {
	for _, m := range all {
		loads = append(loads, m.load)
	}
	return loads
}

// file returns the path of a file that belongs to this mount.
func (m *mounted) file(name string) string { return m.dir + "/" + name + m.version }

// check stops the running workload and verifies that the mounts work as before.
func (m *mounted) check(t *testing.T) {
	t.Helper()
	result, err := m.load.Stop()
	if err != nil {
		t.Fatal(err)
	}

	t.Logf("version %s: %d writes, longest gap %v, errors %q",
		m.version, result.Probes, round(result.LongestGap), result.Errors)
	if result.ErrorCount > 0 {
		t.Errorf("version %s: the client saw %d errors, want none: %q", m.version, result.ErrorCount, result.Errors)
	}

	if got := fileStep(t, m.guest, work.FileStep{Path: m.file("kept"), Do: "digest"}, ""); got != m.kept {
		t.Errorf("version %s: digest of the kept file: got %+v, want %+v", m.version, got, m.kept)
	}

	fileStep(t, m.guest, work.FileStep{Path: m.file("new"), Do: "write", Size: 1 << 20}, "")
	unmount(t, m.guest, m.dir)
}

// checkLocks stops the programs that hold locks and takes those locks through another mount, which
// the server sees as a different client.
func (all mountedAll) checkLocks(t *testing.T) {
	t.Helper()
	for i, m := range all[:2] { // versions 4.2 and 4.1
		lockStep(t, m.guest, m.file("locked"), "close")
		other := all[1-i].dir + "/locked" + m.version
		lockStep(t, m.guest, other, "fcntl")
		lockStep(t, m.guest, other, "close")
	}
}

// awaitStale waits until all loads have hit the file handle change and continued.
func (all mountedAll) awaitStale(t *testing.T) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), longWait)
	defer cancel()

	for _, m := range all {
		if err := m.load.await(ctx, func() bool { return len(m.load.errors) > 0 }); err != nil {
			t.Fatalf("version %s: no file handle changed: %v", m.version, err)
		}
		if err := m.load.AwaitBeats(ctx, time.Now(), 3); err != nil {
			t.Fatalf("version %s: the client does not go on: %v", m.version, err)
		}
	}
}
