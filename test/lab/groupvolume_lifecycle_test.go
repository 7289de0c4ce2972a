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
	p := newDiskPair(t, l, groupTick)
	p.shell(p.a, "chmod 777 $D; cat "+randomFile(t, l, 20<<20)+" >$D/old; holdfast volume adopt $D"+adoptFlags)
	return p, booted()
}

// TestGroupVolumeReplicated migrates a volume off the group's disk while two clients hold a lock
// and verify all acknowledged operations. It then removes the disk and the node that had it.
func TestGroupVolumeReplicated(t *testing.T) {
	t.Parallel()
	p, guests := adoptedPair(t, 2)
	loads := startLoads(t, p.c, guests, "4.2")
	digest := work.FileStep{Path: "/mnt/old", Do: "digest"}
	before := fileStep(t, guests[0], digest, "")
	if why := refused(t, p.a, "volume", "set", clusterVolume, "--copies", "2"); !strings.Contains(why, "holdfast volume replicate "+clusterVolume) {
		t.Error(why)
	}
	began := time.Now()
	out := command(t, p.b, "volume", "replicate", clusterVolume, "--copies", "2")
	t.Logf("%sclients waited %v", out, awaitProgress(t, loads, began, "leaving the group"))
	p.shell(p.a, "ls $D/holdfast/kept/*/store")
	command(t, p.a, "group", "delete", "disk")
	checkEqual(t, p.c)
	began = time.Now()
	mustAll(t, p.a.Process.Kill())
	awaitProgress(t, loads, began, "the loss of the node")
	if after := fileStep(t, guests[1], digest, ""); after != before {
		t.Errorf("a file was %+v and is %+v", before, after)
	}
	stopLoads(t, p.c, guests, loads, "4.2")
}

// TestGroupVolumeSetBack replaces the disk with an older image. A program with an open file must
// notice the rollback, and the mount must keep working.
func TestGroupVolumeSetBack(t *testing.T) {
	t.Parallel()
	p, guests := adoptedPair(t, 1)
	g, image := guests[0], filepath.Join(p.c.lab.Dir, "disk.img")
	load := startProbe(t, g, p.c.Export())
	awaitProgress(t, []*Load{load}, time.Now(), "the start")
	command(t, p.a, "group", "stop", "disk")
	mustAll(t, run("cp", image, image+".old"))
	command(t, p.a, "group", "start", "disk")
	fileStep(t, g, work.FileStep{Path: "/mnt/lost", Do: "write", Size: 1}, "")
	refused(t, p.a, "recover", "disk", "--rolled-back", "--yes")
	command(t, p.a, "group", "stop", "disk")
	mustAll(t, os.Rename(image+".old", image))
	command(t, p.a, "recover", "disk", "--rolled-back", "--yes")
	command(t, p.a, "group", "start", "disk")
	mountedAll{{version: "4.2", load: load}}.awaitStale(t)
	r, err := load.Stop()
	t.Logf("the program saw %q, %v", r.Errors, err)
	fileStep(t, g, work.FileStep{Path: "/mnt/lost", Do: "read"}, "ENOENT")
	fileStep(t, g, work.FileStep{Path: "/mnt/old", Do: "append", Size: 1}, "")
}

// TestGroupVolumeHalfUpgraded moves the volume back and forth, manually and through failures,
// between a node on this release and a node on the next.
func TestGroupVolumeHalfUpgraded(t *testing.T) {
	t.Parallel()
	p, guests := adoptedPair(t, 1)
	p.c.options.Binary = nextRelease(t, p.c.lab.Dir)
	loads := startLoads(t, p.c, guests, "4.2")
	mustAll(t, p.b.Process.Stop(t.Context()), p.b.Start())
	p.await(p.b.Process, func() bool {
		s, err := p.a.api.State(t.Context())
		return err == nil && s.NodeNamed("b").MaxVersion == clusterversion.Newest+1
	})
	goTo := func(n *Node, do func()) {
		t.Helper()
		command(t, p.a, "group", "retry", "disk")
		p.awaitStatus(n, func(s *api.Status) bool { return len(s.Groups[0].EligibleNodes) == 2 })
		began := time.Now()
		do()
		p.awaitGroup(api.GroupRunning, n)
		awaitProgress(t, loads, began, "going to node "+n.Name)
	}
	move := func() { t.Log(command(t, p.a, "move", clusterVolume)) }
	goTo(p.b, move)
	goTo(p.a, func() { p.breakDisk(p.b) })
	goTo(p.b, func() { p.breakDisk(p.a) })
	goTo(p.a, move)
	goTo(p.b, move)
	for _, n := range []*Node{p.a, p.c.Nodes[2]} {
		if _, version := releases(t, p.b); version != clusterversion.Newest {
			t.Fatalf("the cluster's version is %d before node %s is upgraded", version, n.Name)
		}
		mustAll(t, n.Process.Stop(t.Context()), n.Start())
		p.awaitStatus(n, func(s *api.Status) bool { return s.Quorum.Serving })
	}
	p.awaitStatus(p.b, func(s *api.Status) bool { return s.Upgrade != nil && len(s.Upgrade.Behind) == 0 })
	command(t, p.b, "node", "finalize-upgrade", "--yes")
	p.awaitStatus(p.b, func(s *api.Status) bool { return s.ClusterVersion == clusterversion.Newest+1 })
	goTo(p.a, move)
	stopLoads(t, p.c, guests, loads, "4.2")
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
	a, files := c.Nodes[0], filepath.Join(c.Nodes[0].Data, "files")
	mustAll(t, run("sh", "-ec", `mkdir "$0"; cd "$0"; echo small >small; cat "$1" >old; truncate -s 3M old; echo end >>old; ln old link`, files, randomFile(t, l, 1<<20)))
	command(t, a, append([]string{"volume", "adopt", files}, strings.Fields(strings.TrimPrefix(adoptFlags, " --group disk"))...)...)
	g := booted()[0]
	mount(t, g, c.Export(), "4.2", "/mnt")
	before := fileStep(t, g, work.FileStep{Path: "/mnt/old", Do: "digest"}, "")
	command(t, a, "volume", "set", clusterVolume, "--copies", "2")
	checkEqual(t, c)
	mustAll(t, a.Process.Kill())
	if after := fileStep(t, g, work.FileStep{Path: "/mnt/link", Do: "digest"}, ""); after != before || after.Size != 3<<20+4 {
		t.Errorf("a file was %+v and is %+v", before, after)
	}
}

// TestGroupVolumeFaults makes the disk of a group volume hang and fail, and kills its node, while
// two clients verify all acknowledged operations. Another volume on that node is not delayed.
func TestGroupVolumeFaults(t *testing.T) {
	t.Parallel()
	l := ForTest(t)
	booted := startGuests(t, l, 2)
	p := newDiskPair(t, l, groupTick)
	const client = "10.94.0.0/24:rw,no_root_squash"
	command(t, p.a, "volume", "create", clusterVolume, "--group", "disk", "--address", clusterAddr+"/24", "--reserve", "64MiB", "--export", "/data", "--client", client)
	command(t, p.a, "volume", "create", "own", "--nodes", "a", "--address", groupAddr+"/24", "--export", "/data", "--mode", "777", "--client", client+",insecure")
	beside, err := l.StartWriter(t.Context(), Export{Addr: groupAddr, Path: "/data", Port: clusterNFSPort})
	mustAll(t, err)
	guests := booted()
	loads := startLoads(t, p.c, guests, "4.2")
	step := func(what string, do func()) {
		t.Helper()
		began := time.Now()
		do()
		t.Logf("%s: clients waited %v, those of the other volume %v", what, awaitProgress(t, loads, began, what), round(beside.LongestWait(began, time.Now())))
	}
	unharmed := func() {
		t.Helper()
		ctx, cancel := context.WithTimeout(t.Context(), longWait)
		defer cancel()
		mustAll(t, beside.Await(ctx, time.Now()))
	}
	step("nothing happens", unharmed)
	step("the disk hangs, and the node is put into standby", func() {
		thaw := p.freeze(p.a)
		p.awaitStatus(p.a, func(s *api.Status) bool { return s.Volumes[0].Down })
		command(t, p.a, "standby", "a", "--force", "--no-wait")
		p.await(p.a.Process, func() bool { return !strings.Contains(p.shell(p.a, "ip -o address"), clusterAddr+"/") })
		var before api.VolumeStatus
		p.awaitStatus(p.a, func(s *api.Status) bool { before = s.Volumes[1]; return before.Serving })
		command(t, p.a, "export", "add", "own", "/more", "--client", client)
		p.awaitStatus(p.a, func(s *api.Status) bool { return s.Volumes[1].Serving && s.Volumes[1].Published != before.Published })
		unharmed()
		p.awaitGroup(api.GroupStopping, p.a)
		thaw()
		p.awaitGroup(api.GroupRunning, p.b)
		command(t, p.a, "unstandby", "a")
	})
	step("the node is killed and starts again", func() { mustAll(t, p.b.Process.Kill(), p.b.Start()) })
	for range rounds(2) {
		command(t, p.a, "group", "retry", "disk")
		step("a move", func() { command(t, p.a, "move", clusterVolume, "--to", "a") })
		step("the disk fails", func() {
			p.breakDisk(p.a)
			p.awaitGroup(api.GroupRunning, p.b)
			unharmed()
		})
	}
	stopLoads(t, p.c, guests, loads, "4.2")
}
