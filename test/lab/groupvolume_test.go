package lab

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"holdfast/client/api"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster/config"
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

// newDiskPair forms the cluster and creates the group, which prefers node a.
func newDiskPair(t *testing.T, lab *Lab, tick time.Duration) *diskPair {
	t.Helper()
	pair := &diskPair{t: t, at: filepath.Join(lab.Dir, "private", "disk"), runners: map[*Node]*Process{}}
	binary := filepath.Join(lab.Dir, "holdfast")
	image := filepath.Join(lab.Dir, "disk.img")
	script := filepath.Join(lab.Dir, "disk.sh")

	mustAll(t, os.Chmod(lab.Dir, 0o755))
	mustAll(t, run("install", holdfastBinary(t), binary))
	mustAll(t, os.MkdirAll(pair.at, 0o700))
	mustAll(t, run("mkfs.ext4", "-q", image, "4G"))
	mustAll(t, os.WriteFile(script, fmt.Appendf(nil, diskScript, image, pair.at), 0o755))

	var err error
	pair.c, err = lab.FormNodes(t.Context(), ClusterOptions{Binary: binary, Roles: TwoPlusWitness(), Tick: tick})
	mustAll(t, err)
	checkLogs(t, pair.c)

	pair.a = pair.c.Nodes[0]
	pair.b = pair.c.Nodes[1]
	pair.confine(pair.a, "901")
	pair.confine(pair.b, "902")

	t.Cleanup(func() {
		if _, err := os.Stat(image + ".busy"); err == nil {
			t.Error("the file system was in use when it was to be unmounted")
		}
	})
	command(t, pair.a, "group", "create", "disk", "--exec", script, "--volumes", pair.at+"/holdfast", "--prefer", "a")
	return pair
}

// confine starts the failover group service on a node's machine and restarts the node as the given
// user.
func (p *diskPair) confine(node *Node, user string) {
	p.t.Helper()
	l := p.c.lab
	const script = `mount -t tmpfs -o mode=755 none /run && mkdir -m 755 /run/holdfast-volumes && ` +
		`exec "$0" node run-groups --data "$1" --watchdog /run/none`
	runner, err := startProcess(l.spawn, node.netns, "groups of "+node.Name,
		filepath.Join(l.Dir, "groups-"+node.Name+".log"), "sh", "-c", script, p.c.options.Binary, node.Data)
	mustAll(p.t, err)
	l.onClose(runner.Kill)
	p.runners[node] = runner

	// The mounts are in place once the shell has replaced itself with holdfast.
	p.await(runner, func() bool {
		text, _ := os.ReadFile(fmt.Sprintf("/proc/%d/comm", runner.Pid()))
		return string(text) == "holdfast\n"
	})

	const caps = "+net_admin,+net_raw,+net_bind_service"
	node.wrapper = p.on(node, "setpriv", "--reuid", user, "--regid", user, "--clear-groups", "--inh-caps", caps,
		"--ambient-caps", caps, "--pdeathsig", "keep").Args
	mustAll(p.t, node.Process.Stop(p.t.Context()))
	mustAll(p.t, run("chown", "-R", user, node.Data, node.config))
	mustAll(p.t, node.Start())
	p.awaitStatus(node, func(s *api.Status) bool { return s.Quorum.Serving })
}

// on prepares a command that sees the mounts of a node's machine.
func (p *diskPair) on(n *Node, argv ...string) *exec.Cmd {
	return exec.Command("nsenter", append([]string{"-t", strconv.Itoa(p.runners[n].Pid()), "-m", "-n"}, argv...)...)
}

// shell runs commands as root in the mounted file system and returns their output.
func (p *diskPair) shell(n *Node, line string) string {
	p.t.Helper()
	script := fmt.Sprintf(`D=%s; holdfast() { %s --data %s "$@"; }; %s`, p.at, p.c.options.Binary, n.Data, line)
	out, err := p.on(n, "sh", "-ec", script).CombinedOutput()
	if err != nil {
		p.t.Fatalf("on node %s: %s: %v\n%s", n.Name, line, err, out)
	}
	return strings.TrimSpace(string(out))
}

// await waits until a condition is met. The test fails if the process exits first.
func (p *diskPair) await(alive *Process, met func() bool) {
	p.t.Helper()
	ctx, cancel := context.WithTimeout(p.t.Context(), longWait)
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
	in, err := cmd.StdinPipe()
	mustAll(p.t, err)
	out, err := cmd.StdoutPipe()
	mustAll(p.t, err)
	mustAll(p.t, cmd.Start())

	thaw = func() {
		// Both fail on a second call.
		_ = in.Close()
		_ = cmd.Wait()
	}
	p.t.Cleanup(thaw)

	// The script prints a line once the file system is frozen.
	_, err = bufio.NewReader(out).ReadByte()
	mustAll(p.t, err)
	return thaw
}

// breakDisk makes the file system lose unsynced data and fail until it is remounted.
func (p *diskPair) breakDisk(n *Node) {
	p.t.Helper()
	const ext4Shutdown, noLogFlush = 0x8004587d, 2
	f, err := os.Open(fmt.Sprintf("/proc/%d/root%s", p.runners[n].Pid(), p.at))
	mustAll(p.t, err)
	err = unix.IoctlSetPointerInt(int(f.Fd()), ext4Shutdown, noLogFlush)
	mustAll(p.t, err, f.Close())
}

// adoptFlags are the flags that adopt a directory as the lab's usual volume.
const adoptFlags = " --group disk --name " + clusterVolume + " --export /data --address " + clusterAddr +
	"/24 --reserve 64MiB --client 10.94.0.0/24:rw,no_root_squash"

// isRedundant reports whether everything is served and would survive the loss of any node.
func isRedundant(s *api.Status) bool {
	if s.Verdict.Severity != api.SeverityOK && s.Verdict.Severity != api.SeverityAttention {
		return false
	}

	allVote := len(s.Quorum.Voters) == len(s.Nodes)
	nodeSilent := slices.ContainsFunc(s.Nodes, func(n api.NodeStatus) bool { return n.State == api.NodeSilent })
	groupAtRisk := slices.ContainsFunc(s.Groups, func(g api.GroupStatus) bool {
		return g.State != api.GroupRunning || len(g.EligibleNodes) < len(s.Nodes)
	})
	return allVote && !nodeSilent && !groupAtRisk
}

// isAlone reports whether one node is the only voter and runs all groups.
func isAlone(s *api.Status) bool {
	notRunningHere := func(g api.GroupStatus) bool { return g.State != api.GroupRunning || g.Node != s.Node }
	return s.Quorum.Serving && len(s.Quorum.Voters) == 1 && !slices.ContainsFunc(s.Groups, notRunningHere)
}

// outlastLease waits for longer than a lease with the default hold time.
func outlastLease(t *testing.T) { wait.Pause(t.Context(), config.DefaultHoldTime+5*time.Second) }

func hasAlert(s *api.Status, code string) bool {
	return slices.ContainsFunc(s.Alerts, func(a api.Alert) bool { return a.Code == code })
}

const (
	groupAddr = "10.94.0.60"
	// groupReset is the watchdog timeout. On a busy machine, an agent takes seconds to stop.
	groupReset = 30 * time.Second
)
