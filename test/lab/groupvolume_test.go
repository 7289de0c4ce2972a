package lab

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"holdfast/internal/admin/api"
	"holdfast/test/lab/work"
)

// diskScript mounts the image %[1]s at %[2]s. Unlike an agent, it tries to unmount only once and
// kills no processes, so a file that is still open fails the test.
const diskScript = `#!/bin/sh
case $1 in
start) mount -o loop %[1]s %[2]s ;;
stop) ! $0 status || umount %[2]s || { touch %[1]s.busy; exit 1; } ;;
status) grep -q " %[2]s " /proc/self/mounts ;;
esac
`

// diskPair consists of a witness and nodes a and b, between which the group "disk" moves a file
// system. As in the package, a and b run without root privileges. They have different UIDs.
type diskPair struct {
	t       *testing.T
	c       *Cluster
	a, b    *Node
	at      string             // where the file system is mounted
	runners map[*Node]*Process // the process that holds each machine's mounts
}

func newDiskPair(t *testing.T, l *Lab) *diskPair {
	t.Helper()
	p := &diskPair{t: t, at: filepath.Join(l.Dir, "private", "disk"), runners: map[*Node]*Process{}}
	binary, image, script := filepath.Join(l.Dir, "holdfast"), filepath.Join(l.Dir, "disk.img"), filepath.Join(l.Dir, "disk.sh")
	mustAll(t, os.Chmod(l.Dir, 0o755), run("install", holdfastBinary(t), binary), os.MkdirAll(p.at, 0o700),
		run("mkfs.ext4", "-q", image, "4G"), os.WriteFile(script, fmt.Appendf(nil, diskScript, image, p.at), 0o755))
	var err error
	p.c, err = l.FormNodes(t.Context(), ClusterOptions{Binary: binary, Roles: TwoPlusWitness()})
	mustAll(t, err)
	showLogs(t, p.c)
	p.a, p.b = p.c.Nodes[0], p.c.Nodes[1]
	p.confine(p.a, "901")
	p.confine(p.b, "902")
	t.Cleanup(func() {
		if _, err := os.Stat(image + ".busy"); err == nil {
			t.Error("the file system was in use when it was to be unmounted")
		}
		for _, r := range p.runners {
			if t.Failed() {
				t.Logf("%s:\n%s", r.Name, r.tail(20))
			}
		}
	})
	command(t, p.a, "group", "create", "disk", "--exec", script, "--volumes", p.at+"/holdfast", "--prefer", "a")
	return p
}

// mustAll stops the test at the first non-nil error.
func mustAll(t *testing.T, errs ...error) {
	t.Helper()
	for _, err := range errs {
		if err != nil {
			t.Fatal(err)
		}
	}
}

// confine starts the failover group service on a node's machine and restarts the node as the given
// user.
func (p *diskPair) confine(n *Node, user string) {
	p.t.Helper()
	l := p.c.lab
	const script = `mount -t tmpfs -o mode=755 none /run && mkdir /run/holdfast-volumes && exec "$0" run-groups --data "$1" --watchdog /run/none`
	r, err := startProcess(l.spawn, n.netns, "groups of "+n.Name, filepath.Join(l.Dir, "groups-"+n.Name+".log"), "sh", "-c", script, p.c.options.Binary, n.Data)
	mustAll(p.t, err)
	l.onClose(r.Kill)
	p.runners[n] = r
	p.await(r, func() bool {
		text, _ := os.ReadFile(fmt.Sprintf("/proc/%d/comm", r.Pid()))
		return string(text) == "holdfast\n"
	})
	const caps = "+net_admin,+net_raw,+net_bind_service"
	n.wrapper = p.on(n, "setpriv", "--reuid", user, "--regid", user, "--clear-groups", "--inh-caps", caps, "--ambient-caps", caps, "--pdeathsig", "keep").Args
	mustAll(p.t, n.Process.Stop(p.t.Context()), run("chown", "-R", user, n.Data, n.config), n.Start())
	p.awaitStatus(n, func(s *api.Status) bool { return s.Quorum.Serving })
}

// on prepares a command that sees the mounts of a node's machine.
func (p *diskPair) on(n *Node, argv ...string) *exec.Cmd {
	return exec.Command("nsenter", append([]string{"-t", strconv.Itoa(p.runners[n].Pid()), "-m", "-n"}, argv...)...)
}

// shell runs commands as root in the mounted file system and returns their output.
func (p *diskPair) shell(n *Node, line string) string {
	p.t.Helper()
	out, err := p.on(n, "sh", "-ec", fmt.Sprintf(`D=%s; holdfast() { %s --data %s "$@"; }; %s`, p.at, p.c.options.Binary, n.Data, line)).CombinedOutput()
	if err != nil {
		p.t.Fatalf("on node %s: %s: %v\n%s", n.Name, line, err, out)
	}
	return strings.TrimSpace(string(out))
}

func (p *diskPair) await(alive *Process, met func() bool) {
	p.t.Helper()
	ctx, cancel := context.WithTimeout(p.t.Context(), time.Minute)
	defer cancel()
	for !met() {
		mustAll(p.t, alive.pause(ctx, 5*pollEvery))
	}
}

func (p *diskPair) awaitStatus(n *Node, met func(s *api.Status) bool) {
	p.t.Helper()
	p.await(n.Process, func() bool {
		s, err := n.api.Status(p.t.Context(), false)
		return err == nil && met(&s)
	})
}

func (p *diskPair) awaitGroup(state api.GroupState, on *Node) {
	p.t.Helper()
	p.awaitStatus(on, func(s *api.Status) bool { return s.Groups[0].State == state && s.Groups[0].Node == on.Name })
}

// freeze freezes the file system until thaw is called or this process exits.
func (p *diskPair) freeze(n *Node) (thaw func()) {
	p.t.Helper()
	cmd := p.on(n, "setsid", "sh", "-c", `fsfreeze -f "$0" && echo && { read end; fsfreeze -u "$0"; }`, p.at)
	in, inErr := cmd.StdinPipe()
	out, outErr := cmd.StdoutPipe()
	mustAll(p.t, inErr, outErr, cmd.Start())
	thaw = func() { _, _ = in.Close(), cmd.Wait() } // both fail on a second call
	p.t.Cleanup(thaw)
	_, err := bufio.NewReader(out).ReadByte()
	mustAll(p.t, err)
	return thaw
}

// breakDisk makes the file system lose unsynced data and fail until it is remounted.
func (p *diskPair) breakDisk(n *Node) {
	p.t.Helper()
	const ext4Shutdown, noLogFlush = 0x8004587d, 2
	f, err := os.Open(fmt.Sprintf("/proc/%d/root%s", p.runners[n].Pid(), p.at))
	mustAll(p.t, err)
	mustAll(p.t, unix.IoctlSetPointerInt(int(f.Fd()), ext4Shutdown, noLogFlush), f.Close())
}

// adoptFlags are the flags that adopt a directory as the lab's usual volume.
const adoptFlags = " --group disk --name " + clusterVolume + " --export /data --address " + clusterAddr + "/24 --reserve 64MiB --client 10.94.0.0/24:rw,no_root_squash"

// TestGroupVolume adopts files on a disk as a volume, moves the volume while a client holds a lock,
// and releases the files again.
func TestGroupVolume(t *testing.T) {
	l := newLab(t)
	booted := startGuests(t, l, 1)
	p := newDiskPair(t, l)
	const describe = "stat -c '%i %u %a' old; cksum old"
	before := p.shell(p.a, "cd $D; chmod 777 .; head -c 20M /dev/urandom >old; chown 1234 old;"+describe)
	p.shell(p.a, "holdfast adopt $D"+adoptFlags)

	g := booted()[0]
	mount(t, g, p.c.Export(), "4.2", "/mnt")
	lockStep(t, g, "/mnt/old", "fcntl")
	load, err := g.StartLoad(t.Context(), work.LoadArgs{Dir: "/mnt", ProbeOnly: true})
	mustAll(t, err)
	unread, err := p.a.api.SaveVolume(t.Context(), clusterVolume, api.SaveOptions{})
	mustAll(t, err)
	defer unread.Close()
	began := time.Now()
	command(t, p.a, "move", clusterVolume)
	took := time.Since(began)
	gap := awaitProgress(t, []*Load{load}, began, "a move")
	t.Logf("a planned move kept the client waiting for %v", gap)
	checkReport(t, p.a, clusterVolume, began, gap)
	if gap > took+4*time.Second {
		t.Errorf("the client was not woken: the move took %v", took)
	}
	if locks := command(t, p.a, "locks"); !strings.Contains(locks, "/data/old") {
		t.Errorf("the lock is gone:\n%s", locks)
	}
	if r, err := load.Stop(); err != nil || r.ErrorCount > 0 {
		t.Errorf("the client saw %q, %v", r.Errors, err)
	}
	if n, _ := io.Copy(io.Discard, unread); n > 20<<20 {
		t.Error("the backup was not under way during the move")
	}
	lockStep(t, g, "/mnt/old", "close")
	unmount(t, g, "/mnt")

	repository := filepath.Join(l.Dir, "repository")
	mustAll(t, os.Mkdir(repository, 0o700), os.Chown(repository, 902, 902))
	command(t, p.a, "backup", "set", clusterVolume, "job", "--repository", repository)
	command(t, p.a, "backup", "run", clusterVolume)
	command(t, p.b, "backup", "verify", clusterVolume)
	backups := t.TempDir()
	command(t, p.a, "volume", "save", clusterVolume, backups)
	command(t, p.b, "restore", "again", backups, "--from", clusterVolume, "--group", "disk", "--address", groupAddr+"/24")
	refused(t, p.a, "group", "delete", "disk")
	p.shell(p.b, "holdfast volume release again $D/again --yes=again; holdfast volume release "+clusterVolume+" $D/plain --yes="+clusterVolume)
	if after := p.shell(p.b, "cd $D/plain/data; cmp old $D/again/data/old;"+describe); after != before {
		t.Errorf("a file was %q and is %q", before, after)
	}
}

// TestGroupVolumeFaults makes the disk of a group volume hang and fail, and kills its node, while
// two clients verify all acknowledged operations. Another volume on that node is not delayed.
func TestGroupVolumeFaults(t *testing.T) {
	if !allTests() {
		t.Skip("takes a minute: LAB_LONG=1")
	}
	l := newLab(t)
	booted := startGuests(t, l, 2)
	p := newDiskPair(t, l)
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
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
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
	for range rounds(t, 2) {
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
