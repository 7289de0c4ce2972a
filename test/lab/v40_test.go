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
	cluster, guests := startCluster(t, ForTest(t), 1)
	guest := guests[0]

	sh(t, guest, "true") // sets up the scripts' /mnt
	dir := path.Join(work.HostDir, "mnt")
	args := work.SyscallMountArgs{Source: ":/data", Dir: dir, Type: "nfs", Data: "addr=" + clusterAddr + ",nfsvers=4"}
	if err := guest.Run(t.Context(), "mount-syscall", args, nil); err != nil {
		t.Fatal(err)
	}
	sh(t, guest, "grep ' /mnt nfs4 .*vers=4.0,' /proc/mounts")

	load, err := guest.StartLoad(t.Context(), work.LoadArgs{Dir: dir, Holds: true})
	if err != nil {
		t.Fatal(err)
	}
	outage := loseLeader(t, cluster, []*Load{load}, LossKill)
	t.Logf("outage %v", outage)
	if result, err := load.Stop(); err != nil || result.ErrorCount > 0 {
		t.Fatalf("the client saw %q, %v, want no errors", result.Errors, err)
	}
	sh(t, guest, "umount /mnt")
}

// TestV40 exercises NFSv4.0 with the Linux client, alone and together with the other versions.
func TestV40(t *testing.T) {
	t.Parallel()
	cluster, guests := startCluster(t, ForTest(t), 3)

	t.Run("exercise", func(t *testing.T) {
		exerciseClient(t, guests[0], cluster, "4.0", exercise{entries: 1000, files: 250})
		checkTop(t, guests[0], cluster.Nodes[0], cluster.Export(), "4.0")
		playLocks(t, guests[:2], cluster, "4.0")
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
	t.Run("failover", func(t *testing.T) { countTogether(t, cluster, guests) })
	t.Run("release", func(t *testing.T) { releaseByName(t, awaitHealthy(t, cluster), v40, recent) })

	for _, guest := range guests {
		unmount(t, guest, "/mnt")
	}
}

// lockStepper returns a function that takes a step on a file, and requires the given error.
func lockStepper(t *testing.T, file string) func(guest *Guest, do, want string) {
	return func(guest *Guest, do, want string) {
		t.Helper()
		var outcome work.LockOutcome
		err := guest.Run(t.Context(), "lock", work.LockStep{File: file, Do: do, Kind: "w"}, &outcome)
		if err != nil || outcome.Errno != want {
			t.Fatalf("%s: got %q, %v, want %q", do, outcome.Errno, err, want)
		}
	}
}

// TestV40IdleHolder has a client hold a lock and do nothing else for longer than its lease, with
// the loss of the leader at the start.
func TestV40IdleHolder(t *testing.T) {
	t.Parallel()
	cluster, guests := startCluster(t, ForTest(t), 2)
	holder, other := guests[0], guests[1]
	mountLocking(t, holder, "4.0")
	mountLocking(t, other, "4.2")

	step := lockStepper(t, "/mnt/held")
	step(holder, "fcntl", "")
	loseLeader(t, cluster, nil, LossKill)
	time.Sleep(2 * time.Minute)

	step(other, "fcntl", "EAGAIN")
	step(holder, "close", "")
	step(other, "fcntl", "")
	step(other, "close", "")
}

// releaseByName finds a holder's lock in the listings, and releases the holder by its host name.
func releaseByName(t *testing.T, node *Node, holder, other *Guest) {
	step := lockStepper(t, "/mnt/released")
	step(holder, "fcntl", "")
	step(other, "fcntl", "EAGAIN")

	owner := "Linux NFSv4.0 " + holder.Name
	if out, err := node.Holdfast(t.Context(), "clients"); err != nil || !strings.Contains(out, owner) {
		t.Errorf("clients: want %q in the list, got (%v):\n%s", owner, err, out)
	}

	isHoldersLock := func(lock api.LockStatus) bool {
		return lock.Path == "/data/released" && strings.HasPrefix(lock.Owner, owner)
	}
	var held []api.LockStatus
	out, err := node.Holdfast(t.Context(), "volume", "locks", "main", "-o", "json")
	if err == nil {
		err = json.Unmarshal([]byte(out), &held)
	}
	if err != nil || !slices.ContainsFunc(held, isHoldersLock) {
		t.Errorf("volume locks: want the lock of %q in the list, got (%v):\n%s", owner, err, out)
	}

	if out, err := node.Holdfast(t.Context(), "clients", "release", "main", holder.Name); err != nil {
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
	cluster, guests := startCluster(t, ForTest(t), 2)
	loads := startLoads(t, cluster, guests, "4.0")

	hows := []Loss{LossKill, LossStop, LossLink}
	for i := range rounds(10) {
		how := hows[i%len(hows)]
		gap := loseLeader(t, cluster, loads, how)
		t.Logf("loss %d, %s: longest gap %v", i+1, how, gap)
	}

	stopLoads(t, cluster, guests, loads, "4.0")
	checkEqual(t, cluster)
}

// TestLibnfs copies a file in and out with libnfs, whose version 4 is 4.0.
func TestLibnfs(t *testing.T) {
	t.Parallel()
	needPrograms(t, "nfs-cp", "nfs-ls")
	lab := ForTest(t)
	formCluster(t, lab, ClusterOptions{Roles: DataNodes(1), Copies: 1})

	run := func(name string, args ...string) string {
		t.Helper()
		out, err := lab.Net.Command(t.Context(), name, args...).CombinedOutput()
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
			t.Errorf("nfs-ls: want %s with %d bytes, got:\n%s", name[1:], size, list)
		}

		run("nfs-cp", url(name, "4"), out)
		if got, err := os.ReadFile(out); err != nil || !bytes.Equal(got, content) {
			t.Errorf("the copy of %s differs: got %d bytes, %v, want the %d that were written",
				name, len(got), err, size)
		}
	}
}
