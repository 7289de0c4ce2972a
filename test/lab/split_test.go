//go:build groups

package lab

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/wait"
	"holdfast/test/seed"
)

// bindScript provides the application's files without an agent.
const bindScript = `#!/bin/sh
case $1 in
start) mount --bind %s/files /srv ;;
stop) ! $0 status || umount /srv ;;
status) [ -e /srv/shared ] ;;
esac
`

// createApplication creates the group.
func (m *groupMachines) createApplication(flags ...string) {
	m.t.Helper()
	checkLogs(m.t, m.c)
	bind := filepath.Join(m.shared, "bind")
	mustAll(m.t, os.WriteFile(bind, fmt.Appendf(nil, bindScript, m.shared), 0o755))
	command(m.t, m.c.Nodes[0], append([]string{"group", "create", "app", "--exec", bind, "--exec", "/opt/app", "--address", groupAddr + "/24"}, flags...)...)
}

// makePair configures the two machines to fence each other and creates a volume on them.
func (m *groupMachines) makePair() {
	t, c := m.t, m.c
	for _, n := range c.Nodes {
		command(t, c.Nodes[0], "node", "set", n.Name, "--fence", "fence_lab netns="+n.netns+" plug="+n.Name)
	}
	command(t, c.Nodes[0], "volume", "create", clusterVolume, "--address", clusterAddr+"/24", "--export", "/data", "--client", "10.94.0.0/24:rw,no_root_squash")
}

// switchedOff reports whether the power switch has turned a machine off.
func (m *groupMachines) switchedOff(n *Node) bool {
	_, err := os.Stat(filepath.Join(m.c.lab.Dir, "off-"+n.Name))
	return err == nil
}

// until waits until any node's status satisfies the condition. Meanwhile it boots machines whose
// power has been restored.
func (m *groupMachines) until(is func(s *api.Status) bool) (s api.Status) {
	m.t.Helper()
	ctx, cancel := context.WithTimeout(m.t.Context(), longWait)
	defer cancel()
	for ; ctx.Err() == nil; wait.Pause(ctx, 200*time.Millisecond) {
		for _, n := range m.c.Nodes {
			if _, err := os.Stat(m.own(n)); err != nil && !m.switchedOff(n) {
				<-n.Process.Done()
				m.powerOn(n)
			}
			if now, err := n.api.Status(ctx, false); err == nil {
				if s = now; is(&s) {
					return s
				}
			}
		}
	}
	m.t.Fatalf("node %s still says %q, %+v", s.Node, s.Warnings(), s.Groups)
	return s
}

// neverTwice checks the application's start records to verify that it never ran twice concurrently.
func (m *groupMachines) neverTwice() {
	m.t.Helper()
	log, err := os.ReadFile(filepath.Join(m.shared, "log"))
	if err != nil || strings.Contains(string(log), "TWICE") {
		m.t.Errorf("the application has run twice: %v\n%s", err, log)
	}
	m.t.Logf("the application was started %d times", strings.Count(string(log), "start"))
}

// TestSplitPair cuts the network between two machines, -rounds times, while clients and the
// power switch can reach both. The fenced machine boots while the network is still cut.
func TestSplitPair(t *testing.T) {
	t.Parallel()
	m := newGroupMachines(t, 2, powerSwitch)
	c, l := m.c, m.c.lab
	booted := startGuests(t, l, 2)
	m.makePair()
	m.createApplication()
	defer m.neverTwice()
	loads, check := holdLock(t, c.Export(), booted())
	for round := range rounds(3) {
		before := m.until(isRedundant).Groups[0]
		began := time.Now()
		jam := filepath.Join(l.Dir, "jammed-"+other(t, c, c.Node(before.Node)).Name)
		mustAll(t, l.Net.Separate(true, c.Nodes[0].Name, c.Nodes[1].Name))
		what := [...]string{"the holder wins", "the holder cannot fence, and loses", "the cut ends while one fences"}[round%3]
		switch round % 3 {
		case 0:
			if g := m.until(isAlone).Groups[0]; g.Node == before.Node && !g.Since.Equal(before.Since) {
				t.Error("the winner has stopped its group")
			}
		case 1:
			mustAll(t, os.WriteFile(jam, nil, 0o600))
			if s := m.until(isAlone); s.Node == before.Node {
				t.Error("a node has gone on without the confirmation")
			}
			mustAll(t, os.Remove(jam))
		case 2:
			wait.Pause(t.Context(), 2500*time.Millisecond+time.Duration(seed.Rand(t).Int64N(1e9)))
		}
		mustAll(t, l.Net.Separate(false, c.Nodes[0].Name, c.Nodes[1].Name))
		m.until(isRedundant)
		t.Logf("%s: the client waited %v", what, awaitProgress(t, loads, began, what))
		check()
	}
}

// TestPairSlowDevice repairs the network while a fencing operation is in progress. The machine is
// powered off anyway and is slow to boot, and it must not be powered off a second time.
func TestPairSlowDevice(t *testing.T) {
	t.Parallel()
	m := newGroupMachines(t, 2, powerSwitch)
	l := m.c.lab
	m.makePair()
	m.createApplication()
	defer m.neverTwice()
	left := m.c.Node(m.until(isRedundant).Groups[0].Node)
	shots := func() []string {
		text, _ := os.ReadFile(filepath.Join(l.Dir, "shots"))
		return strings.Fields(string(text))
	}
	slow := filepath.Join(l.Dir, "slow")
	mustAll(t, os.WriteFile(slow, nil, 0o600), os.WriteFile(filepath.Join(l.Dir, "jammed-"+left.Name), nil, 0o600), l.Net.Separate(true, "a", "b"))
	m.until(func(*api.Status) bool { return len(shots()) > 0 })
	mustAll(t, l.Net.Separate(false, "a", "b"))
	m.until(func(s *api.Status) bool {
		return s.Quorum.Serving && !slices.ContainsFunc(s.Nodes, func(n api.NodeStatus) bool { return n.State == api.NodeSilent })
	})
	mustAll(t, os.Remove(slow))
	ctx, cancel := context.WithTimeout(t.Context(), longWait)
	defer cancel()
	for s := (api.Status{}); !isAlone(&s); s, _ = left.api.Status(ctx, false) {
		mustAll(t, left.Process.pause(ctx, 200*time.Millisecond))
	}
	m.until(isRedundant)
	if len(shots()) != 1 {
		t.Errorf("the power was cut of %v", shots())
	}
}

// TestPairDiskHangs freezes the disk of each node of a pair while a client holds a lock.
func TestPairDiskHangs(t *testing.T) {
	t.Parallel()
	m := newGroupMachinesOf(t, ClusterOptions{Roles: DataNodes(2), DiskBytes: 4 << 30}, powerSwitch, groupReset)
	checkLogs(t, m.c)
	m.makePair()
	loads, check := holdLock(t, m.c.Export(), bootGuests(t, m.c.lab, 2))
	for _, whose := range []string{"leader", "follower"} {
		n := m.c.Node(m.until(isRedundant).Volumes[0].Leader)
		if whose == "follower" {
			n = other(t, m.c, n)
		}
		began := time.Now()
		mustAll(t, n.Disk.Freeze())
		t.Logf("the %s's disk hangs: the client waited %v", whose, awaitProgress(t, loads, began, "a disk hangs"))
		check()
		mustAll(t, n.Disk.Thaw())
		<-n.Process.Done()
		mustAll(t, n.Start())
	}
	m.until(isRedundant)
}

// TestSplitOfThree cuts off the group's holder from the other two nodes, -rounds times. The
// machines have watchdogs, and in every second round the application cannot be stopped.
func TestSplitOfThree(t *testing.T) {
	t.Parallel()
	m := newGroupMachines(t, 3, "")
	m.createApplication()
	defer m.neverTwice()
	var watching sync.WaitGroup
	watching.Go(func() { m.watch(t.Context()) })
	t.Cleanup(watching.Wait)
	for round := range rounds(4) {
		holder := m.c.Node(m.until(isRedundant).Groups[0].Node)
		if round%2 == 1 {
			mustAll(t, os.WriteFile(filepath.Join(m.own(holder), "stuck"), nil, 0o600))
		}
		m.lose(holder, func(n *Node) { mustAll(t, m.c.lab.Net.Cut(n.Name)) })
		mustAll(t, m.c.lab.Net.Reconnect(holder.Name))
	}
}
