package lab

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"holdfast/internal/admin/api"
	"holdfast/internal/base/clusterversion"
	"holdfast/test/lab/work"
)

// adoptedPair returns a pair with the lab's usual volume on its disk, containing the preexisting
// file "old".
func adoptedPair(t *testing.T, guests int) (*diskPair, []*Guest) {
	t.Helper()
	long(t)
	l := newLab(t)
	booted := startGuests(t, l, guests)
	p := newDiskPair(t, l)
	p.shell(p.a, "chmod 777 $D; head -c 20M /dev/urandom >$D/old; holdfast adopt $D"+adoptFlags)
	return p, booted()
}

// TestGroupVolumeReplicated migrates a volume off the group's disk while two clients hold a lock
// and verify all acknowledged operations. It then removes the disk and the node that had it.
func TestGroupVolumeReplicated(t *testing.T) {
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

// nextRelease builds this tree as a release that supports one more cluster version. The current
// release rejects files of that version.
func nextRelease(t *testing.T, dir string) string {
	t.Helper()
	source, err := filepath.Abs("../../internal/base/clusterversion/clusterversion.go")
	mustAll(t, err)
	text, err := os.ReadFile(source)
	changed, overlay, binary := filepath.Join(dir, "next.go"), filepath.Join(dir, "overlay.json"), filepath.Join(dir, "holdfast-next")
	mustAll(t, err, os.WriteFile(changed, bytes.Replace(text, []byte("Newest = "), []byte("Newest = 1 + "), 1), 0o600),
		os.WriteFile(overlay, fmt.Appendf(nil, `{"Replace": {%q: %q}}`, source, changed), 0o600),
		run("go", "build", "-overlay", overlay, "-ldflags", "-w -X main.version=next", "-o", binary, "holdfast/cmd/holdfast"))
	return binary
}

// TestGroupVolumeHalfUpgraded moves the volume back and forth, manually and through failures,
// between a node on this release and a node on the next.
func TestGroupVolumeHalfUpgraded(t *testing.T) {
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
	p.awaitStatus(p.b, func(s *api.Status) bool { return s.ClusterVersion == clusterversion.Newest+1 })
	goTo(p.a, move)
	stopLoads(t, p.c, guests, loads, "4.2")
}

// TestAdoptedGetsCopies adds a replica to a volume that was adopted from a node's local disk, and
// then loses that node.
func TestAdoptedGetsCopies(t *testing.T) {
	l := newLab(t)
	booted := startGuests(t, l, 1)
	c, err := l.FormNodes(t.Context(), ClusterOptions{Binary: holdfastBinary(t), Roles: TwoPlusWitness()})
	mustAll(t, err)
	showLogs(t, c)
	a, files := c.Nodes[0], filepath.Join(c.Nodes[0].Data, "files")
	mustAll(t, run("sh", "-ec", `mkdir "$0"; cd "$0"; echo small >small; head -c 1M /dev/urandom >old; truncate -s 3M old; echo end >>old; ln old link`, files))
	command(t, a, append([]string{"adopt", files}, strings.Fields(strings.TrimPrefix(adoptFlags, " --group disk"))...)...)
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
