//go:build groups

package lab

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/clusterversion"
	"holdfast/test/lab/work"
)

// adoptedPair returns a pair with the lab's usual volume on its disk, containing the preexisting
// file "old".
func adoptedPair(t *testing.T, guests int) (*diskPair, []*Guest) {
	t.Helper()
	l := ForTest(t)
	booted := startGuests(t, l, guests)
	pair := newDiskPair(t, l, groupTick)
	pair.shell(pair.a, "chmod 777 $D; cat "+randomFile(t, l, 20<<20)+" >$D/old; holdfast volume adopt $D"+adoptFlags)
	return pair, booted()
}

// TestGroupVolumeReplicated migrates a volume off the group's disk while two clients hold a lock
// and verify all acknowledged operations. It then removes the disk and the node that had it.
func TestGroupVolumeReplicated(t *testing.T) {
	t.Parallel()
	pair, guests := adoptedPair(t, 2)
	loads := startLoads(t, pair.c, guests, "4.2")
	digest := work.FileStep{Path: "/mnt/old", Do: "digest"}
	before := fileStep(t, guests[0], digest, "")

	why := refused(t, pair.a, "volume", "set", clusterVolume, "--copies", "2")
	if want := "holdfast volume replicate " + clusterVolume; !strings.Contains(why, want) {
		t.Errorf("the refusal of a second copy: got %q, want it to suggest %q", why, want)
	}

	began := time.Now()
	out := command(t, pair.b, "volume", "replicate", clusterVolume, "--copies", "2")
	gap := awaitProgress(t, loads, began, "leaving the group")
	t.Logf("%sclients waited %v", out, gap)
	pair.shell(pair.a, "ls $D/holdfast/kept/*/store")

	command(t, pair.a, "group", "delete", "disk")
	checkEqual(t, pair.c)

	began = time.Now()
	mustAll(t, pair.a.Process.Kill())
	awaitProgress(t, loads, began, "the loss of the node")
	if after := fileStep(t, guests[1], digest, ""); after != before {
		t.Errorf("the file after the loss of the node: got %+v, want %+v", after, before)
	}
	stopLoads(t, pair.c, guests, loads, "4.2")
}

// TestGroupVolumeSetBack replaces the disk with an older image. A program with an open file must
// notice the rollback, and the mount must keep working.
func TestGroupVolumeSetBack(t *testing.T) {
	t.Parallel()
	pair, guests := adoptedPair(t, 1)
	guest := guests[0]
	image := filepath.Join(pair.c.lab.Dir, "disk.img")
	load := startProbe(t, guest, pair.c.Export())
	awaitProgress(t, []*Load{load}, time.Now(), "the start")

	command(t, pair.a, "group", "stop", "disk")
	mustAll(t, run("cp", image, image+".old"))
	command(t, pair.a, "group", "start", "disk")
	fileStep(t, guest, work.FileStep{Path: "/mnt/lost", Do: "write", Size: 1}, "")

	refused(t, pair.a, "recover", "disk", "--rolled-back", "--yes")
	command(t, pair.a, "group", "stop", "disk")
	mustAll(t, os.Rename(image+".old", image))
	command(t, pair.a, "recover", "disk", "--rolled-back", "--yes")
	command(t, pair.a, "group", "start", "disk")

	mountedAll{{version: "4.2", load: load}}.awaitStale(t)
	result, err := load.Stop()
	t.Logf("the program saw %q, %v", result.Errors, err)
	fileStep(t, guest, work.FileStep{Path: "/mnt/lost", Do: "read"}, "ENOENT")
	fileStep(t, guest, work.FileStep{Path: "/mnt/old", Do: "append", Size: 1}, "")
}

// TestGroupVolumeHalfUpgraded moves the volume back and forth, manually and through failures,
// between a node on this release and a node on the next.
func TestGroupVolumeHalfUpgraded(t *testing.T) {
	t.Parallel()
	pair, guests := adoptedPair(t, 1)
	pair.c.options.Binary = nextRelease(t, pair.c.lab.Dir)
	loads := startLoads(t, pair.c, guests, "4.2")

	mustAll(t, pair.b.Process.Stop(t.Context()))
	mustAll(t, pair.b.Start())
	pair.await(pair.b.Process, func() bool {
		s, err := pair.a.api.State(t.Context())
		return err == nil && s.NodeNamed("b").MaxVersion == clusterversion.Newest+1
	})

	goTo := func(n *Node, do func()) {
		t.Helper()
		command(t, pair.a, "group", "retry", "disk")
		pair.awaitStatus(n, func(s *api.Status) bool { return len(s.Groups[0].EligibleNodes) == 2 })
		began := time.Now()
		do()
		pair.awaitGroup(api.GroupRunning, n)
		awaitProgress(t, loads, began, "going to node "+n.Name)
	}
	move := func() { t.Log(command(t, pair.a, "move", clusterVolume)) }

	goTo(pair.b, move)
	goTo(pair.a, func() { pair.breakDisk(pair.b) })
	goTo(pair.b, func() { pair.breakDisk(pair.a) })
	goTo(pair.a, move)
	goTo(pair.b, move)

	for _, n := range []*Node{pair.a, pair.c.Nodes[2]} {
		if _, version := releases(t, pair.b); version != clusterversion.Newest {
			t.Fatalf("the cluster's version before node %s is upgraded: got %d, want %d",
				n.Name, version, clusterversion.Newest)
		}
		mustAll(t, n.Process.Stop(t.Context()))
		mustAll(t, n.Start())
		pair.awaitStatus(n, func(s *api.Status) bool { return s.Quorum.Serving })
	}

	pair.awaitStatus(pair.b, func(s *api.Status) bool { return s.Upgrade != nil && len(s.Upgrade.Behind) == 0 })
	command(t, pair.b, "node", "finalize-upgrade", "--yes")
	pair.awaitStatus(pair.b, func(s *api.Status) bool { return s.ClusterVersion == clusterversion.Newest+1 })
	goTo(pair.a, move)
	stopLoads(t, pair.c, guests, loads, "4.2")
}

// TestAdoptedGetsCopies adds a replica to a volume that was adopted from a node's local disk, and
// then loses that node.
func TestAdoptedGetsCopies(t *testing.T) {
	t.Parallel()
	l := ForTest(t)
	booted := startGuests(t, l, 1)
	c, err := l.FormNodes(t.Context(), ClusterOptions{Binary: holdfastBinary(t), Roles: TwoPlusWitness()})
	mustAll(t, err)
	checkLogs(t, c)

	owner := c.Nodes[0]
	files := filepath.Join(owner.Data, "files")
	const script = `mkdir "$0"; cd "$0"; echo small >small; cat "$1" >old; ` +
		`truncate -s 3M old; echo end >>old; ln old link`
	mustAll(t, run("sh", "-ec", script, files, randomFile(t, l, 1<<20)))
	flags := strings.Fields(strings.TrimPrefix(adoptFlags, " --group disk"))
	command(t, owner, append([]string{"volume", "adopt", files}, flags...)...)

	guest := booted()[0]
	mount(t, guest, c.Export(), "4.2", "/mnt")
	before := fileStep(t, guest, work.FileStep{Path: "/mnt/old", Do: "digest"}, "")

	command(t, owner, "volume", "set", clusterVolume, "--copies", "2")
	checkEqual(t, c)

	mustAll(t, owner.Process.Kill())
	const size = 3<<20 + 4
	after := fileStep(t, guest, work.FileStep{Path: "/mnt/link", Do: "digest"}, "")
	if after != before || after.Size != size {
		t.Errorf("the file after the loss of the node: got %+v, want %+v with %d bytes", after, before, size)
	}
}

// TestGroupVolumeFaults makes the disk of a group volume hang and fail, and kills its node, while
// two clients verify all acknowledged operations. Another volume on that node is not delayed.
func TestGroupVolumeFaults(t *testing.T) {
	t.Parallel()
	l := ForTest(t)
	booted := startGuests(t, l, 2)
	pair := newDiskPair(t, l, groupTick)

	const client = "10.94.0.0/24:rw,no_root_squash"
	command(t, pair.a, "volume", "create", clusterVolume, "--group", "disk", "--address", clusterAddr+"/24",
		"--reserve", "64MiB", "--export", "/data", "--client", client)
	command(t, pair.a, "volume", "create", "own", "--nodes", "a", "--address", groupAddr+"/24", "--export", "/data",
		"--mode", "777", "--client", client+",insecure")
	beside, err := l.StartWriter(t.Context(), Export{Addr: groupAddr, Path: "/data", Port: clusterNFSPort})
	mustAll(t, err)
	guests := booted()
	loads := startLoads(t, pair.c, guests, "4.2")

	step := func(what string, do func()) {
		t.Helper()
		began := time.Now()
		do()
		gap := awaitProgress(t, loads, began, what)
		otherGap := round(beside.LongestWait(began, time.Now()))
		t.Logf("%s: clients waited %v, those of the other volume %v", what, gap, otherGap)
	}
	unharmed := func() {
		t.Helper()
		ctx, cancel := context.WithTimeout(t.Context(), longWait)
		defer cancel()
		mustAll(t, beside.Await(ctx, time.Now()))
	}

	step("nothing happens", unharmed)
	step("the disk hangs, and the node is put into standby", func() {
		thaw := pair.freeze(pair.a)
		pair.awaitStatus(pair.a, func(s *api.Status) bool { return s.Volumes[0].Down })
		command(t, pair.a, "standby", "a", "--force", "--no-wait")
		pair.await(pair.a.Process, func() bool {
			return !strings.Contains(pair.shell(pair.a, "ip -o address"), clusterAddr+"/")
		})

		// The other volume still applies changes of its configuration.
		var before api.VolumeStatus
		pair.awaitStatus(pair.a, func(s *api.Status) bool {
			before = s.Volumes[1]
			return before.Serving
		})
		command(t, pair.a, "export", "add", "own", "/more", "--client", client)
		pair.awaitStatus(pair.a, func(s *api.Status) bool {
			return s.Volumes[1].Serving && s.Volumes[1].Published != before.Published
		})
		unharmed()

		pair.awaitGroup(api.GroupStopping, pair.a)
		thaw()
		pair.awaitGroup(api.GroupRunning, pair.b)
		command(t, pair.a, "unstandby", "a")
	})

	step("the node is killed and starts again", func() {
		mustAll(t, pair.b.Process.Kill())
		mustAll(t, pair.b.Start())
	})
	for range rounds(2) {
		command(t, pair.a, "group", "retry", "disk")
		step("a move", func() { command(t, pair.a, "move", clusterVolume, "--to", "a") })
		step("the disk fails", func() {
			pair.breakDisk(pair.a)
			pair.awaitGroup(api.GroupRunning, pair.b)
			unharmed()
		})
	}
	stopLoads(t, pair.c, guests, loads, "4.2")
}
