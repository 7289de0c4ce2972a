//go:build clients

package lab

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/test/lab/work"
	"holdfast/test/seed"
)

// TestV40BareMount mounts as Docker and busybox do for nfsvers=4, and keeps a lock through the loss
// of the leader.
func TestV40BareMount(t *testing.T) {
	t.Parallel()
	c, guests := startCluster(t, ForTest(t), 1)
	g := guests[0]
	sh(t, g, "true") // sets up the scripts' /mnt
	dir := path.Join(work.HostDir, "mnt")
	args := work.SyscallMountArgs{Source: ":/data", Dir: dir, Type: "nfs", Data: "addr=" + clusterAddr + ",nfsvers=4"}
	if err := g.Run(t.Context(), "mount-syscall", args, nil); err != nil {
		t.Fatal(err)
	}
	sh(t, g, "grep ' /mnt nfs4 .*vers=4.0,' /proc/mounts")
	load, err := g.StartLoad(t.Context(), work.LoadArgs{Dir: dir, Holds: true})
	if err != nil {
		t.Fatal(err)
	}
	t.Logf("outage %v", loseLeader(t, c, []*Load{load}, LossKill))
	if result, err := load.Stop(); err != nil || result.ErrorCount > 0 {
		t.Fatalf("%v, %q", err, result.Errors)
	}
	sh(t, g, "umount /mnt")
}

// TestV40 exercises NFSv4.0 with the Linux client, alone and together with the other versions.
func TestV40(t *testing.T) {
	t.Parallel()
	c, guests := startCluster(t, ForTest(t), 3)
	t.Run("exercise", func(t *testing.T) {
		exerciseClient(t, guests[0], c, "4.0", exercise{entries: 1000, files: 250})
		checkTop(t, guests[0], c.Nodes[0], c.Export(), "4.0")
		playLocks(t, guests[:2], c, "4.0")
	})
	for i, version := range []string{"3", "4.0", "4.2"} {
		mountLocking(t, guests[i], version)
	}
	old := guests[0]
	v40 := guests[1]
	recent := guests[2]
	t.Run("locks", func(t *testing.T) {
		play(t, []*Guest{old, v40}, "30")
		play(t, []*Guest{v40, old}, "03")
		play(t, []*Guest{recent, v40}, "20")
		play(t, []*Guest{v40, recent}, "02")
	})
	t.Run("failover", func(t *testing.T) { countTogether(t, c, guests) })
	t.Run("release", func(t *testing.T) { releaseByName(t, awaitHealthy(t, c), v40, recent) })
	for _, g := range guests {
		unmount(t, g, "/mnt")
	}
}

// lockStepper returns a function that takes a step on a file, and requires the given error.
func lockStepper(t *testing.T, file string) func(g *Guest, do, want string) {
	return func(g *Guest, do, want string) {
		t.Helper()
		var o work.LockOutcome
		if err := g.Run(t.Context(), "lock", work.LockStep{File: file, Do: do, Kind: "w"}, &o); err != nil || o.Errno != want {
			t.Fatalf("%s: %q, %v; want %q", do, o.Errno, err, want)
		}
	}
}

// TestV40IdleHolder has a client hold a lock and do nothing else for longer than its lease, with
// the loss of the leader at the start.
func TestV40IdleHolder(t *testing.T) {
	t.Parallel()
	c, guests := startCluster(t, ForTest(t), 2)
	holder, other := guests[0], guests[1]
	mountLocking(t, holder, "4.0")
	mountLocking(t, other, "4.2")
	step := lockStepper(t, "/mnt/held")
	step(holder, "fcntl", "")
	loseLeader(t, c, nil, LossKill)
	time.Sleep(2 * time.Minute)
	step(other, "fcntl", "EAGAIN")
	step(holder, "close", "")
	step(other, "fcntl", "")
	step(other, "close", "")
}

// releaseByName finds a holder's lock in the listings, and releases the holder by its host name.
func releaseByName(t *testing.T, n *Node, holder, other *Guest) {
	step := lockStepper(t, "/mnt/released")
	step(holder, "fcntl", "")
	step(other, "fcntl", "EAGAIN")
	owner := "Linux NFSv4.0 " + holder.Name
	if out, err := n.Holdfast(t.Context(), "clients"); err != nil || !strings.Contains(out, owner) {
		t.Errorf("clients does not list %q: %v\n%s", owner, err, out)
	}
	var held []api.LockStatus
	out, err := n.Holdfast(t.Context(), "volume", "locks", "main", "-o", "json")
	if err != nil || json.Unmarshal([]byte(out), &held) != nil ||
		!slices.ContainsFunc(held, func(l api.LockStatus) bool { return l.Path == "/data/released" && strings.HasPrefix(l.Owner, owner) }) {
		t.Errorf("locks does not list the lock of %q: %v\n%s", owner, err, out)
	}
	if out, err := n.Holdfast(t.Context(), "clients", "release", "main", holder.Name); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	step(other, "fcntl", "")
	step(other, "close", "")
	fileStep(t, holder, work.FileStep{Path: "/mnt/after-release", Do: "write", Size: 1}, "")
	step(holder, "close", "")
}

// TestV40Failover loses leaders under load from two NFSv4.0 clients, one of which holds a lock
// throughout.
func TestV40Failover(t *testing.T) {
	t.Parallel()
	c, guests := startCluster(t, ForTest(t), 2)
	loads := startLoads(t, c, guests, "4.0")
	hows := []Loss{LossKill, LossStop, LossLink}
	for i := range rounds(10) {
		how := hows[i%len(hows)]
		t.Logf("loss %d, %s: longest gap %v", i+1, how, loseLeader(t, c, loads, how))
	}
	stopLoads(t, c, guests, loads, "4.0")
	checkEqual(t, c)
}

// TestLibnfs copies a file in and out with libnfs, whose version 4 is 4.0.
func TestLibnfs(t *testing.T) {
	t.Parallel()
	needPrograms(t, "nfs-cp", "nfs-ls")
	l := ForTest(t)
	formCluster(t, l, ClusterOptions{Roles: DataNodes(1), Copies: 1})
	run := func(name string, args ...string) string {
		t.Helper()
		out, err := l.Net.Command(t.Context(), name, args...).CombinedOutput()
		if err != nil {
			t.Fatalf("%s %q: %v\n%s", name, args, err, out)
		}
		return string(out)
	}
	url := func(name, version string) string {
		return "nfs://" + clusterAddr + "/data" + name + "?version=" + version
	}
	// libnfs 4.0 fails to encode an NFSv4 WRITE of more than 4 KiB, for any server.
	for version, size := range map[string]int{"4": 3000, "3": 5<<20 + 1} {
		content := seed.Bytes(t, size)
		name := "/by-" + version
		in := filepath.Join(t.TempDir(), "in")
		out := filepath.Join(t.TempDir(), "out")
		if err := os.WriteFile(in, content, 0o644); err != nil {
			t.Fatal(err)
		}
		run("nfs-cp", in, url(name, version))
		if list := run("nfs-ls", url("", "4")); !strings.Contains(list, fmt.Sprint(size, " ", name[1:])) {
			t.Errorf("nfs-ls lists:\n%s", list)
		}
		run("nfs-cp", url(name, "4"), out)
		if got, err := os.ReadFile(out); err != nil || !bytes.Equal(got, content) {
			t.Errorf("the copy of %s differs: %d bytes, %v", name, len(got), err)
		}
	}
}
