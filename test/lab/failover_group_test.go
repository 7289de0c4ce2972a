//go:build groups

package lab

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/wait"
)

// application must never run twice concurrently. It holds a lock on a file shared by all machines,
// and records there when it starts, when it stops, and when another instance holds the lock.
const application = `#!/bin/sh
# %[1]s is the directory that all see, %[2]s that of this machine.
case $1 in
start)
	[ -e /srv/shared ] || { echo "%[3]s WITHOUT ITS FILES" >>%[1]s/log; exit 1; }
	flock -n %[1]s/lock true || { echo "%[3]s TWICE" >>%[1]s/log; exit 1; }
	setsid flock -n %[1]s/lock sleep 100000 >/dev/null 2>&1 &
	echo $! >%[2]s/pid
	echo "%[3]s start" >>%[1]s/log ;;
stop)
	[ ! -e %[2]s/stuck ] || exit 1
	[ ! -e %[2]s/pid ] || { kill -- -$(cat %[2]s/pid); rm %[2]s/pid; echo "%[3]s stop" >>%[1]s/log; } ;;
status)
	[ -e %[2]s/pid ] && kill -0 $(cat %[2]s/pid) ;;
esac
`

// groupMachines is a cluster's machines, each running the failover group service.
type groupMachines struct {
	t      *testing.T
	c      *Cluster
	binary string
	shared string
	// agents is the directory of the fence agents. If there are any, the machines have no
	// watchdogs.
	agents string
	reset  time.Duration // the timeout of the watchdogs

	mu      sync.Mutex
	runners map[*Node]*Process
	resets  int
}

// own returns the directory that only a node's machine sees.
func (m *groupMachines) own(node *Node) string {
	return filepath.Join(m.c.lab.Dir, "machine-"+node.Name)
}

// boot starts or restarts a machine.
func (m *groupMachines) boot(node *Node) {
	m.t.Helper()
	own := m.own(node)
	script := fmt.Appendf(nil, application, m.shared, own, node.Name)
	if err := os.MkdirAll(own, 0o755); err != nil {
		m.t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(own, "app"), script, 0o755); err != nil {
		m.t.Fatal(err)
	}

	// Each machine has the script at the same path, in its own mount namespace.
	run := fmt.Sprintf("mount --bind %s /opt && exec %s --data %s --state %s", own, m.binary, node.Data, own)
	if m.agents == "" {
		run += fmt.Sprintf(" --watchdog %s/fed --after %v", own, m.reset)
	} else {
		run += " --fence-agents " + m.agents
	}
	runner, err := startProcess(m.c.lab.spawn, node.netns, "groups of "+node.Name,
		filepath.Join(m.c.lab.Dir, "groups-"+node.Name+".log"), "sh", "-c", run)
	if err != nil {
		m.t.Fatal(err)
	}

	m.mu.Lock()
	defer m.mu.Unlock()
	m.runners[node] = runner
}

// powerOff kills all of a machine's processes simultaneously.
func (m *groupMachines) powerOff(node *Node) {
	out, err := exec.Command("ip", "netns", "pids", node.netns).Output()
	if err != nil {
		m.t.Error(err)
	}

	for _, stop := range []syscall.Signal{syscall.SIGSTOP, syscall.SIGKILL} { // so that no process sees another exit
		for _, pid := range strings.Fields(string(out)) {
			var number int
			if _, err := fmt.Sscan(pid, &number); err == nil {
				_ = syscall.Kill(number, stop) // it may have exited
			}
		}
	}

	if err := os.RemoveAll(m.own(node)); err != nil {
		m.t.Error(err)
	}
}

// watch resets machines whose watchdogs have expired, until ctx is done.
func (m *groupMachines) watch(ctx context.Context) {
	for ctx.Err() == nil {
		wait.Pause(ctx, 50*time.Millisecond)
		for _, node := range m.c.Nodes {
			info, err := os.Stat(filepath.Join(m.own(node), "fed"))
			if err == nil && time.Since(info.ModTime()) > m.reset {
				m.t.Logf("machine %s is reset by its watchdog", node.Name)
				m.powerOff(node)
				m.mu.Lock()
				m.resets++
				m.mu.Unlock()
			}
		}
	}
}

// onlyGroup asks a node for the status of the only group, which is nil if the node does not list
// exactly one. It also returns the command's output.
func (m *groupMachines) onlyGroup(ctx context.Context, asked *Node) (*api.GroupStatus, string) {
	out, err := asked.Holdfast(ctx, "group", "list", "-o", "json")
	if err != nil {
		return nil, out
	}

	var all []api.GroupStatus
	if err := json.Unmarshal([]byte(out), &all); err != nil || len(all) != 1 {
		return nil, out
	}
	return &all[0], out
}

// await waits until the asked node reports that the group runs on a node other than the excluded
// node, which may be nil.
func (m *groupMachines) await(asked, excluded *Node) *Node {
	m.t.Helper()
	began := time.Now()
	ctx, cancel := context.WithTimeout(m.t.Context(), longWait)
	defer cancel()

	var last string
	for ctx.Err() == nil {
		group, out := m.onlyGroup(ctx, asked)
		running := group != nil && group.State == api.GroupRunning
		if running && (excluded == nil || group.Node != excluded.Name) {
			m.t.Logf("it runs on %s after %v", group.Node, time.Since(began).Round(100*time.Millisecond))
			return m.c.Node(group.Node)
		}
		last = out
		wait.Pause(ctx, 200*time.Millisecond)
	}

	log := tailFile(filepath.Join(m.c.lab.Dir, "groups-"+asked.Name+".log"), 20)
	m.t.Fatalf("the group does not run elsewhere:\n%s\n%s", last, log)
	return nil
}

// TestFailoverGroup moves an application with an address and a mount: manually, when its machine is
// lost, when the machine is partitioned, and when the machine is partitioned and the application
// cannot stop. The application never runs twice concurrently.
func TestFailoverGroup(t *testing.T) {
	t.Parallel()
	if _, err := os.Stat("/usr/lib/ocf/resource.d/heartbeat/Filesystem"); err != nil {
		t.Fatal("the package resource-agents is not installed")
	}

	machines := newGroupMachines(t, 3, "")
	cluster := machines.c
	ctx, stop := context.WithCancel(t.Context())
	var watching sync.WaitGroup
	watching.Go(func() { machines.watch(ctx) })
	defer func() {
		stop()
		watching.Wait()
	}()

	command(t, cluster.Nodes[0], "group", "create", "app", "--mount",
		filepath.Join(machines.shared, "files")+" /srv none bind", "--exec", "/opt/app", "--address", groupAddr+"/24")
	holder := machines.await(cluster.Nodes[0], nil)
	checkHasAddress := func(node *Node) {
		t.Helper()
		out, err := exec.Command("ip", "netns", "exec", node.netns, "ip", "-o", "addr", "show").Output()
		if err != nil || !strings.Contains(string(out), groupAddr+"/") {
			t.Errorf("node %s does not have the address %s: %v\n%s", node.Name, groupAddr, err, out)
		}
	}
	checkHasAddress(holder)

	t.Log("new keys do not restart the application")
	command(t, holder, "cert", "rotate")
	command(t, holder, "cert", "rotate", "--finish", "--yes")

	t.Log("moved by hand")
	next := other(t, cluster, holder)
	command(t, holder, "move", "app", "--to", next.Name)
	holder = machines.await(holder, holder)
	checkHasAddress(holder)

	t.Log("standby")
	command(t, holder, "standby", holder.Name)
	former := holder
	holder = machines.await(former, former)
	command(t, former, "unstandby", former.Name)

	t.Log("the machine is lost")
	former = holder
	holder = machines.lose(holder, machines.powerOff)
	checkHasAddress(holder)
	machines.powerOn(former)

	t.Log("the machine is cut off")
	cutOff := func(node *Node) {
		if err := cluster.lab.Net.Cut(node.Name); err != nil {
			t.Fatal(err)
		}
	}
	former = holder
	holder = machines.lose(holder, cutOff)
	checkHasAddress(holder)
	if machines.resets > 0 {
		t.Error("the watchdog has reset a machine that could stop its group")
	}
	if err := cluster.lab.Net.Reconnect(former.Name); err != nil {
		t.Fatal(err)
	}

	t.Log("the machine is cut off, and cannot stop the group")
	if err := os.WriteFile(filepath.Join(machines.own(holder), "stuck"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	holder = machines.lose(holder, cutOff)
	checkHasAddress(holder)
	if machines.resets != 1 {
		t.Errorf("the watchdogs have reset machines %d times, want once", machines.resets)
	}

	machines.checkStarts(6)
}

// TestSharedStorageGroup prints the downtime of an application on a NAS, where failover does not
// wait for a watchdog.
func TestSharedStorageGroup(t *testing.T) {
	t.Parallel()
	machines := newGroupMachinesOf(t, ClusterOptions{Roles: DataNodes(3)}, "", 2*longWait)
	machines.createApplication("--storage", "shared")

	status := machines.until(isRedundant)
	next := other(t, machines.c, machines.c.Node(status.Groups[0].Node))
	began := time.Now()
	command(t, next, "move", "app", "--to", next.Name)
	t.Logf("a planned move took %v", round(time.Since(began)))

	began = time.Now()
	machines.lose(next, machines.powerOff)
	down := time.Since(began)

	var reports []api.Failover
	ctx, cancel := context.WithTimeout(t.Context(), longWait)
	defer cancel()
	complete := func() bool { return len(reports) == 2 && !reports[0].Unfinished }
	for ctx.Err() == nil && !complete() {
		reports, _ = other(t, machines.c, next).api.Failovers(ctx, api.FailoverOptions{})
		wait.Pause(ctx, 100*time.Millisecond)
	}

	t.Logf("the group was down for %v: %+v", down, reports)
	if len(reports) != 2 || reports[0].Planned || reports[0].Outage <= 0 || !reports[1].Planned || reports[1].By == "" {
		t.Errorf("got the reports %+v, want two: an unplanned one with an outage, and a planned one with its requester",
			reports)
	}
	machines.checkStarts(3)
}

// newGroupMachines starts machines that run the failover group service. agent is an optional script
// that powers machines off.
func newGroupMachines(t *testing.T, count int, agent string) *groupMachines {
	t.Helper()
	return newGroupMachinesOf(t, ClusterOptions{Roles: DataNodes(count)}, agent, groupReset)
}

func newGroupMachinesOf(t *testing.T, options ClusterOptions, agent string, reset time.Duration) *groupMachines {
	t.Helper()
	lab := ForTest(t)
	options.Binary = holdfastBinary(t)
	options.Tick = groupTick
	cluster, err := lab.FormNodes(t.Context(), options)
	if err != nil {
		t.Fatal(err)
	}

	machines := &groupMachines{
		t:       t,
		c:       cluster,
		reset:   reset,
		shared:  filepath.Join(lab.Dir, "shared"),
		runners: map[*Node]*Process{},
	}
	for _, dir := range []string{"files", "agents"} {
		if err := os.MkdirAll(filepath.Join(machines.shared, dir), 0o755); err != nil {
			t.Fatal(err)
		}
	}
	if err := os.WriteFile(filepath.Join(machines.shared, "files", "shared"), nil, 0o600); err != nil {
		t.Fatal(err)
	}

	if agent != "" {
		machines.agents = filepath.Join(machines.shared, "agents")
		script := fmt.Appendf(nil, agent, lab.Dir)
		if err := os.WriteFile(filepath.Join(machines.agents, "fence_lab"), script, 0o755); err != nil {
			t.Fatal(err)
		}
	}

	if machines.binary, err = build(t.Context(), lab.Dir, "holdfast/test/lab/groupd", "groupd"); err != nil {
		t.Fatal(err)
	}
	for _, node := range cluster.Nodes {
		lab.onClose(func() error {
			machines.powerOff(node)
			return nil
		})
		machines.boot(node)
	}
	return machines
}

// checkStarts checks that the application was started the given number of times and never ran twice
// concurrently.
func (m *groupMachines) checkStarts(starts int) {
	m.t.Helper()
	log, err := os.ReadFile(filepath.Join(m.shared, "log"))
	if err != nil {
		m.t.Fatal(err)
	}

	m.t.Logf("what the application did:\n%s", log)
	text := string(log)
	misbehaved := strings.Contains(text, "TWICE") || strings.Contains(text, "WITHOUT")
	if misbehaved || strings.Count(text, "start") != starts {
		m.t.Errorf("the application's log: got %q, want %d starts, none TWICE or WITHOUT ITS FILES", text, starts)
	}
}

// powerSwitch is a fence agent for lab machines. It kills all processes in a namespace.
const powerSwitch = `#!/bin/sh
while IFS='=' read -r key value; do
	case $key in action) action=$value ;; netns) netns=$value ;; plug) plug=$value ;; esac
done
off=%[1]s/off-$plug
case $action in
status) [ ! -e $off ] || exit 2 ;;
on) rm -f $off ;;
off)
	[ ! -e %[1]s/jammed-$plug ] || exit 1
	[ ! -e $off ] || exit 0
	echo $plug >>%[1]s/shots
	while [ -e %[1]s/slow ]; do sleep 0.1; done
	for signal in STOP KILL; do
		for pid in $(ip netns pids $netns); do kill -$signal $pid; done
	done
	while [ -n "$(ip netns pids $netns)" ]; do sleep 0.1; done
	touch $off
	rm -rf %[1]s/machine-$plug ;;
*) exit 1 ;;
esac
`

// TestFencedGroup freezes machines that run a group and have no watchdog. Another machine powers
// them off before the group starts elsewhere, and they then return.
func TestFencedGroup(t *testing.T) {
	t.Parallel()
	machines := newGroupMachines(t, 3, powerSwitch)
	cluster := machines.c
	for _, node := range cluster.Nodes {
		command(t, cluster.Nodes[0], "node", "set", node.Name,
			"--fence", "fence_lab netns="+node.netns+" plug="+node.Name)
	}

	command(t, cluster.Nodes[0], "group", "create", "app", "--mount",
		filepath.Join(machines.shared, "files")+" /srv none bind", "--exec", "/opt/app", "--address", groupAddr+"/24")
	holder := machines.await(cluster.Nodes[0], nil)

	for range 2 {
		former := holder
		holder = machines.lose(former, func(node *Node) {
			out, err := exec.Command("ip", "netns", "pids", node.netns).Output()
			if err != nil {
				t.Fatal(err)
			}
			for _, pid := range strings.Fields(string(out)) {
				if out, err := exec.Command("kill", "-STOP", pid).CombinedOutput(); err != nil {
					t.Logf("%v: %s", err, out) // it may have exited
				}
			}
		})
		machines.powerOn(former)
		machines.awaitEligible(holder, former)
	}
	machines.checkStarts(3)
}

// awaitEligible waits until a node is eligible to run the group.
func (m *groupMachines) awaitEligible(asked, node *Node) {
	m.t.Helper()
	ctx, cancel := context.WithTimeout(m.t.Context(), longWait)
	defer cancel()

	for ctx.Err() == nil {
		group, _ := m.onlyGroup(ctx, asked)
		if group != nil && slices.Contains(group.EligibleNodes, node.Name) {
			return
		}
		wait.Pause(ctx, 200*time.Millisecond)
	}
	m.t.Fatalf("node %s did not become eligible to run the group", node.Name)
}

// lose fails a machine and returns the machine that then runs the group.
func (m *groupMachines) lose(node *Node, how func(node *Node)) *Node {
	m.t.Helper()
	how(node)
	return m.await(other(m.t, m.c, node), node)
}

// powerOn restarts a machine that was off.
func (m *groupMachines) powerOn(node *Node) {
	m.t.Helper()
	if err := node.Start(); err != nil {
		m.t.Fatal(err)
	}
	m.boot(node)
}
