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

func (m *groupMachines) own(n *Node) string { return filepath.Join(m.c.lab.Dir, "machine-"+n.Name) }

// boot starts or restarts a machine.
func (m *groupMachines) boot(n *Node) {
	m.t.Helper()
	own := m.own(n)
	script := fmt.Appendf(nil, application, m.shared, own, n.Name)
	if err := os.MkdirAll(own, 0o755); err != nil {
		m.t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(own, "app"), script, 0o755); err != nil {
		m.t.Fatal(err)
	}
	// Each machine has the script at the same path, in its own mount namespace.
	run := fmt.Sprintf("mount --bind %s /opt && exec %s --data %s --state %s", own, m.binary, n.Data, own)
	if m.agents == "" {
		run += fmt.Sprintf(" --watchdog %s/fed --after %v", own, m.reset)
	} else {
		run += " --fence-agents " + m.agents
	}
	p, err := startProcess(m.c.lab.spawn, n.netns, "groups of "+n.Name, filepath.Join(m.c.lab.Dir, "groups-"+n.Name+".log"), "sh", "-c", run)
	if err != nil {
		m.t.Fatal(err)
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.runners[n] = p
}

// powerOff kills all of a machine's processes simultaneously.
func (m *groupMachines) powerOff(n *Node) {
	out, err := exec.Command("ip", "netns", "pids", n.netns).Output()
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
	if err := os.RemoveAll(m.own(n)); err != nil {
		m.t.Error(err)
	}
}

// watch resets machines whose watchdogs have expired, until ctx is done.
func (m *groupMachines) watch(ctx context.Context) {
	for ctx.Err() == nil {
		wait.Pause(ctx, 50*time.Millisecond)
		for _, n := range m.c.Nodes {
			if info, err := os.Stat(filepath.Join(m.own(n), "fed")); err == nil && time.Since(info.ModTime()) > m.reset {
				m.t.Logf("machine %s is reset by its watchdog", n.Name)
				m.powerOff(n)
				m.mu.Lock()
				m.resets++
				m.mu.Unlock()
			}
		}
	}
}

// await waits until node at reports that the group runs on a node other than the excluded node.
func (m *groupMachines) await(at, not *Node) *Node {
	m.t.Helper()
	began := time.Now()
	ctx, cancel := context.WithTimeout(m.t.Context(), longWait)
	defer cancel()
	var last string
	for ctx.Err() == nil {
		var all []api.GroupStatus
		out, err := at.Holdfast(ctx, "group", "list", "-o", "json")
		if err == nil && json.Unmarshal([]byte(out), &all) == nil && len(all) == 1 && all[0].State == api.GroupRunning && (not == nil || all[0].Node != not.Name) {
			m.t.Logf("it runs on %s after %v", all[0].Node, time.Since(began).Round(100*time.Millisecond))
			return m.c.Node(all[0].Node)
		}
		last = out
		wait.Pause(ctx, 200*time.Millisecond)
	}
	m.t.Fatalf("the group does not run elsewhere:\n%s\n%s", last, tailFile(filepath.Join(m.c.lab.Dir, "groups-"+at.Name+".log"), 20))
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
	m := newGroupMachines(t, 3, "")
	l, c := m.c.lab, m.c
	ctx, stop := context.WithCancel(t.Context())
	var watching sync.WaitGroup
	watching.Go(func() { m.watch(ctx) })
	defer func() {
		stop()
		watching.Wait()
	}()
	command(t, c.Nodes[0], "group", "create", "app", "--mount", filepath.Join(m.shared, "files")+" /srv none bind", "--exec", "/opt/app", "--address", groupAddr+"/24")
	holder := m.await(c.Nodes[0], nil)
	has := func(n *Node) {
		t.Helper()
		if out, err := exec.Command("ip", "netns", "exec", n.netns, "ip", "-o", "addr", "show").Output(); err != nil || !strings.Contains(string(out), groupAddr+"/") {
			t.Errorf("node %s does not have the address: %v\n%s", n.Name, err, out)
		}
	}
	has(holder)

	t.Log("moved by hand")
	next := other(t, c, holder)
	command(t, holder, "move", "app", "--to", next.Name)
	holder = m.await(holder, holder)
	has(holder)

	t.Log("standby")
	command(t, holder, "standby", holder.Name)
	was := holder
	holder = m.await(was, was)
	command(t, was, "unstandby", was.Name)

	t.Log("the machine is lost")
	was, holder = holder, m.lose(holder, func(n *Node) { m.powerOff(n) })
	has(holder)
	m.powerOn(was)

	t.Log("the machine is cut off")
	was, holder = holder, m.lose(holder, func(n *Node) {
		if err := l.Net.Cut(n.Name); err != nil {
			t.Fatal(err)
		}
	})
	has(holder)
	if m.resets > 0 {
		t.Error("the watchdog has reset a machine that could stop its group")
	}
	if err := l.Net.Reconnect(was.Name); err != nil {
		t.Fatal(err)
	}

	t.Log("the machine is cut off, and cannot stop the group")
	if err := os.WriteFile(filepath.Join(m.own(holder), "stuck"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	was, holder = holder, m.lose(holder, func(n *Node) {
		if err := l.Net.Cut(n.Name); err != nil {
			t.Fatal(err)
		}
	})
	has(holder)
	if m.resets != 1 {
		t.Errorf("the watchdogs have reset machines %d times", m.resets)
	}

	m.checkStarts(6)
}

// TestSharedStorageGroup prints the downtime of an application on a NAS, where failover does not
// wait for a watchdog.
func TestSharedStorageGroup(t *testing.T) {
	t.Parallel()
	m := newGroupMachinesOf(t, ClusterOptions{Roles: DataNodes(3)}, "", 2*longWait)
	m.createApplication("--storage", "shared")
	next := other(t, m.c, m.c.Node(m.until(isRedundant).Groups[0].Node))
	began := time.Now()
	command(t, next, "move", "app", "--to", next.Name)
	t.Logf("a planned move took %v", round(time.Since(began)))
	began = time.Now()
	m.lose(next, m.powerOff)
	down := time.Since(began)
	var all []api.Failover
	ctx, cancel := context.WithTimeout(t.Context(), longWait)
	defer cancel()
	for ; ctx.Err() == nil && (len(all) != 2 || all[0].Unfinished); wait.Pause(ctx, 100*time.Millisecond) {
		all, _ = other(t, m.c, next).api.Failovers(ctx, api.FailoverOptions{})
	}
	t.Logf("the group was down for %v: %+v", down, all)
	if len(all) != 2 || all[0].Planned || all[0].Outage <= 0 || !all[1].Planned || all[1].By == "" {
		t.Error("the reports do not match")
	}
	m.checkStarts(3)
}

// newGroupMachines starts machines that run the failover group service. agent is an optional script
// that powers machines off.
func newGroupMachines(t *testing.T, count int, agent string) *groupMachines {
	t.Helper()
	return newGroupMachinesOf(t, ClusterOptions{Roles: DataNodes(count)}, agent, groupReset)
}

func newGroupMachinesOf(t *testing.T, o ClusterOptions, agent string, reset time.Duration) *groupMachines {
	t.Helper()
	l := ForTest(t)
	o.Binary = holdfastBinary(t)
	o.Tick = groupTick
	c, err := l.FormNodes(t.Context(), o)
	if err != nil {
		t.Fatal(err)
	}
	m := &groupMachines{t: t, c: c, reset: reset, shared: filepath.Join(l.Dir, "shared"), runners: map[*Node]*Process{}}
	for _, dir := range []string{"files", "agents"} {
		if err := os.MkdirAll(filepath.Join(m.shared, dir), 0o755); err != nil {
			t.Fatal(err)
		}
	}
	if err := os.WriteFile(filepath.Join(m.shared, "files", "shared"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if agent != "" {
		m.agents = filepath.Join(m.shared, "agents")
		if err := os.WriteFile(filepath.Join(m.agents, "fence_lab"), fmt.Appendf(nil, agent, l.Dir), 0o755); err != nil {
			t.Fatal(err)
		}
	}
	if m.binary, err = build(t.Context(), l.Dir, "holdfast/test/lab/groupd", "groupd"); err != nil {
		t.Fatal(err)
	}
	for _, n := range c.Nodes {
		l.onClose(func() error { m.powerOff(n); return nil })
		m.boot(n)
	}
	return m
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
	if text := string(log); strings.Contains(text, "TWICE") || strings.Contains(text, "WITHOUT") || strings.Count(text, "start") != starts {
		m.t.Error("the application did not run once at a time, with its files")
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
	m := newGroupMachines(t, 3, powerSwitch)
	c := m.c
	for _, n := range c.Nodes {
		command(t, c.Nodes[0], "node", "set", n.Name, "--fence", "fence_lab netns="+n.netns+" plug="+n.Name)
	}
	command(t, c.Nodes[0], "group", "create", "app", "--mount", filepath.Join(m.shared, "files")+" /srv none bind", "--exec", "/opt/app", "--address", groupAddr+"/24")
	holder := m.await(c.Nodes[0], nil)
	for range 2 {
		was := holder
		holder = m.lose(was, func(n *Node) {
			out, err := exec.Command("ip", "netns", "pids", n.netns).Output()
			if err != nil {
				t.Fatal(err)
			}
			for _, pid := range strings.Fields(string(out)) {
				if out, err := exec.Command("kill", "-STOP", pid).CombinedOutput(); err != nil {
					t.Logf("%v: %s", err, out) // it may have exited
				}
			}
		})
		m.powerOn(was)
		m.awaitEligible(holder, was)
	}
	m.checkStarts(3)
}

// awaitEligible waits until a node is eligible to run the group.
func (m *groupMachines) awaitEligible(at, n *Node) {
	m.t.Helper()
	ctx, cancel := context.WithTimeout(m.t.Context(), longWait)
	defer cancel()
	for ctx.Err() == nil {
		var all []api.GroupStatus
		out, err := at.Holdfast(ctx, "group", "list", "-o", "json")
		if err == nil && json.Unmarshal([]byte(out), &all) == nil && len(all) == 1 && slices.Contains(all[0].EligibleNodes, n.Name) {
			return
		}
		wait.Pause(ctx, 200*time.Millisecond)
	}
	m.t.Fatalf("node %s cannot have the group", n.Name)
}

// lose fails a machine and returns the machine that then runs the group.
func (m *groupMachines) lose(n *Node, how func(n *Node)) *Node {
	m.t.Helper()
	how(n)
	return m.await(other(m.t, m.c, n), n)
}

// powerOn restarts a machine that was off.
func (m *groupMachines) powerOn(n *Node) {
	m.t.Helper()
	if err := n.Start(); err != nil {
		m.t.Fatal(err)
	}
	m.boot(n)
}
