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

	args := []string{"group", "create", "app", "--exec", bind, "--exec", "/opt/app", "--address", groupAddr + "/24"}
	command(m.t, m.c.Nodes[0], append(args, flags...)...)
}

// makePair configures the two machines to fence each other and creates a volume on them.
func (m *groupMachines) makePair() {
	first := m.c.Nodes[0]
	for _, node := range m.c.Nodes {
		command(m.t, first, "node", "set", node.Name, "--fence", "fence_lab netns="+node.netns+" plug="+node.Name)
	}
	command(m.t, first, "volume", "create", clusterVolume, "--address", clusterAddr+"/24", "--export", "/data",
		"--client", "10.94.0.0/24:rw,no_root_squash")
}

// switchedOff reports whether the power switch has turned a machine off.
func (m *groupMachines) switchedOff(node *Node) bool {
	_, err := os.Stat(filepath.Join(m.c.lab.Dir, "off-"+node.Name))
	return err == nil
}

// until waits until any node's status satisfies the condition. Meanwhile it boots machines whose
// power has been restored.
func (m *groupMachines) until(met func(s *api.Status) bool) api.Status {
	m.t.Helper()
	ctx, cancel := context.WithTimeout(m.t.Context(), longWait)
	defer cancel()

	var last api.Status
	for ctx.Err() == nil {
		for _, node := range m.c.Nodes {
			if _, err := os.Stat(m.own(node)); err != nil && !m.switchedOff(node) {
				<-node.Process.Done()
				m.powerOn(node)
			}

			status, err := node.api.Status(ctx, false /* local */)
			if err != nil {
				continue
			}
			if met(&status) {
				return status
			}
			last = status
		}
		wait.Pause(ctx, 200*time.Millisecond)
	}

	m.t.Fatalf("timed out waiting for a status that meets the condition: node %s still says %q, %+v",
		last.Node, last.Warnings(), last.Groups)
	return last
}

// neverTwice checks the application's start records to verify that it never ran twice concurrently.
func (m *groupMachines) neverTwice() {
	m.t.Helper()
	log, err := os.ReadFile(filepath.Join(m.shared, "log"))
	if err != nil || strings.Contains(string(log), "TWICE") {
		m.t.Errorf("want the application never to run twice at once, got this log (%v):\n%s", err, log)
	}
	m.t.Logf("the application was started %d times", strings.Count(string(log), "start"))
}

// TestSplitPair cuts the network between two machines, -rounds times, while clients and the
// power switch can reach both. The fenced machine boots while the network is still cut.
func TestSplitPair(t *testing.T) {
	t.Parallel()
	machines := newGroupMachines(t, 2, powerSwitch)
	cluster := machines.c
	lab := cluster.lab
	booted := startGuests(t, lab, 2)
	machines.makePair()
	machines.createApplication()
	defer machines.neverTwice()
	loads, check := holdLock(t, cluster.Export(), booted())

	for round := range rounds(3) {
		before := machines.until(isRedundant).Groups[0]
		began := time.Now()
		jam := filepath.Join(lab.Dir, "jammed-"+other(t, cluster, cluster.Node(before.Node)).Name)
		mustAll(t, lab.Net.Separate(true /* apart */, cluster.Nodes[0].Name, cluster.Nodes[1].Name))

		var what string
		switch round % 3 {
		case 0:
			what = "the holder wins"
			group := machines.until(isAlone).Groups[0]
			if group.Node == before.Node && !group.Since.Equal(before.Since) {
				t.Errorf("the winner has restarted its group: it runs since %v, want %v", group.Since, before.Since)
			}
		case 1:
			what = "the holder cannot fence, and loses"
			mustAll(t, os.WriteFile(jam, nil, 0o600))
			if status := machines.until(isAlone); status.Node == before.Node {
				t.Errorf("node %s goes on alone although it could not fence, want the other node", status.Node)
			}
			mustAll(t, os.Remove(jam))
		case 2:
			what = "the cut ends while one fences"
			wait.Pause(t.Context(), 2500*time.Millisecond+time.Duration(seed.Rand(t).Int64N(1e9)))
		}

		mustAll(t, lab.Net.Separate(false /* apart */, cluster.Nodes[0].Name, cluster.Nodes[1].Name))
		machines.until(isRedundant)
		t.Logf("%s: the client waited %v", what, awaitProgress(t, loads, began, what))
		check()
	}
}

// TestPairSlowDevice repairs the network while a fencing operation is in progress. The machine is
// powered off anyway and is slow to boot, and it must not be powered off a second time.
func TestPairSlowDevice(t *testing.T) {
	t.Parallel()
	machines := newGroupMachines(t, 2, powerSwitch)
	lab := machines.c.lab
	machines.makePair()
	machines.createApplication()
	defer machines.neverTwice()

	left := machines.c.Node(machines.until(isRedundant).Groups[0].Node)
	shots := func() []string {
		text, _ := os.ReadFile(filepath.Join(lab.Dir, "shots"))
		return strings.Fields(string(text))
	}

	slow := filepath.Join(lab.Dir, "slow")
	mustAll(t, os.WriteFile(slow, nil, 0o600))
	mustAll(t, os.WriteFile(filepath.Join(lab.Dir, "jammed-"+left.Name), nil, 0o600))
	mustAll(t, lab.Net.Separate(true /* apart */, "a", "b"))
	machines.until(func(*api.Status) bool { return len(shots()) > 0 })

	mustAll(t, lab.Net.Separate(false /* apart */, "a", "b"))
	isSilent := func(n api.NodeStatus) bool { return n.State == api.NodeSilent }
	machines.until(func(s *api.Status) bool { return s.Quorum.Serving && !slices.ContainsFunc(s.Nodes, isSilent) })

	// The fencing completes. This wait does not use until, which would boot the machine.
	mustAll(t, os.Remove(slow))
	ctx, cancel := context.WithTimeout(t.Context(), longWait)
	defer cancel()
	var status api.Status
	for !isAlone(&status) {
		mustAll(t, left.Process.pause(ctx, 200*time.Millisecond))
		status, _ = left.api.Status(ctx, false /* local */)
	}

	machines.until(isRedundant)
	if len(shots()) != 1 {
		t.Errorf("power cuts: got %v, want exactly one", shots())
	}
}

// TestPairDiskHangs freezes the disk of each node of a pair while a client holds a lock.
func TestPairDiskHangs(t *testing.T) {
	t.Parallel()
	machines := newGroupMachinesOf(t, ClusterOptions{Roles: DataNodes(2), DiskBytes: 4 << 30}, powerSwitch, groupReset)
	checkLogs(t, machines.c)
	machines.makePair()
	loads, check := holdLock(t, machines.c.Export(), bootGuests(t, machines.c.lab, 2))

	for _, whose := range []string{"leader", "follower"} {
		node := machines.c.Node(machines.until(isRedundant).Volumes[0].Leader)
		if whose == "follower" {
			node = other(t, machines.c, node)
		}

		began := time.Now()
		mustAll(t, node.Disk.Freeze())
		t.Logf("the %s's disk hangs: the client waited %v", whose, awaitProgress(t, loads, began, "a disk hangs"))
		check()

		mustAll(t, node.Disk.Thaw())
		<-node.Process.Done()
		mustAll(t, node.Start())
	}
	machines.until(isRedundant)
}

// TestSplitOfThree cuts off the group's holder from the other two nodes, -rounds times. The
// machines have watchdogs, and in every second round the application cannot be stopped.
func TestSplitOfThree(t *testing.T) {
	t.Parallel()
	machines := newGroupMachines(t, 3, "")
	machines.createApplication()
	defer machines.neverTwice()

	var watching sync.WaitGroup
	watching.Go(func() { machines.watch(t.Context()) })
	t.Cleanup(watching.Wait)

	for round := range rounds(4) {
		holder := machines.c.Node(machines.until(isRedundant).Groups[0].Node)
		if round%2 == 1 {
			mustAll(t, os.WriteFile(filepath.Join(machines.own(holder), "stuck"), nil, 0o600))
		}
		machines.lose(holder, func(node *Node) { mustAll(t, machines.c.lab.Net.Cut(node.Name)) })
		mustAll(t, machines.c.lab.Net.Reconnect(holder.Name))
	}
}
