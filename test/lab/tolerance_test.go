//go:build groups

package lab

import (
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster/config"
	"holdfast/test/lab/work"
)

// TestGroupTolerates stalls a group's holder and cuts it off from the cluster's leader while a
// client writes to a volume on the group. The group must keep running where it is.
func TestGroupTolerates(t *testing.T) {
	t.Parallel()
	l := ForTest(t)
	booted := startGuests(t, l, 1)
	p := newDiskPair(t, l, groupTick)
	p.shell(p.a, "chmod 777 $D; holdfast volume adopt $D"+adoptFlags)
	g := booted()[0]
	mount(t, g, p.c.Export(), "4.2", "/mnt")
	load, err := g.StartLoad(t.Context(), work.LoadArgs{Dir: "/mnt", ProbeOnly: true})
	mustAll(t, err)

	// The stall also makes the other data node the leader.
	mustAll(t, syscall.Kill(p.a.Process.Pid(), syscall.SIGSTOP))
	wait.Pause(t.Context(), config.DefaultHoldTime)
	mustAll(t, syscall.Kill(p.a.Process.Pid(), syscall.SIGCONT))
	p.awaitStatus(p.a, func(s *api.Status) bool { return s.ClusterLeader == "b" && s.Volumes[0].Serving })
	wait.Pause(t.Context(), 3*time.Second) // or the stall and the cut would add up

	heal, err := l.Net.Lose(Drop{From: "a", To: "b"}, Drop{From: "b", To: "a"})
	mustAll(t, err)
	outlastLease(t)
	for _, n := range []*Node{p.a, p.b} {
		p.awaitStatus(n, func(s *api.Status) bool {
			return s.Groups[0].State == api.GroupRunning && s.Volumes[0].Serving && hasAlert(s, "no-link")
		})
	}
	awaitProgress(t, []*Load{load}, time.Now(), "the cut")
	mustAll(t, heal())

	file := filepath.Join(l.Dir, "wrong.yaml")
	mustAll(t, os.WriteFile(file, []byte(command(t, p.b, "config", "show")+"  - {name: more, resources: [{mount: {device: /dev/nosuch, at: /srv/more}}]}\n"), 0o600))
	for _, args := range [][]string{{"config", "diff"}, {"config", "apply", "--dry-run"}, {"config", "apply"}} {
		if out := refused(t, p.b, append(args, "-f", file)...); strings.Count(out, "/dev/nosuch does not exist") != 2 {
			t.Errorf("%s does not say that both nodes lack the disk:\n%s", args, out)
		}
	}

	if r, err := load.Stop(); err != nil || r.ErrorCount > 0 {
		t.Errorf("the client saw %q, %v", r.Errors, err)
	}
	if events := command(t, p.b, "events"); strings.Count(events, "was assigned") != 1 || strings.Contains(events, "has stopped") {
		t.Errorf("the group was restarted:\n%s", events)
	}
}

// TestUnmanagedGroup stops an unmanaged group's application by hand, restarts its runner, and
// starts the application on the wrong machine.
func TestUnmanagedGroup(t *testing.T) {
	t.Parallel()
	m := newGroupMachinesOf(t, ClusterOptions{Roles: TwoPlusWitness()}, "", groupReset)
	a, b := m.c.Nodes[0], m.c.Nodes[1]
	const outside = "172.16.0.1" // in no network of the machines
	m.createApplication("--prefer", "a", "--address", outside+"/32 eth0")
	byHand := func(n *Node, action string) error {
		return run("nsenter", "--mount", "--target", strconv.Itoa(m.runners[n].Pid()), "sh", "-c", "/opt/app "+action)
	}
	hasAddress := func() bool {
		return run("sh", "-c", "ip -n "+a.netns+" addr show dev eth0 | grep -q "+outside) == nil
	}
	// A stall of the runner outlasts the lifetime of the addresses.
	mustAll(t, syscall.Kill(m.runners[a].Pid(), syscall.SIGSTOP))
	wait.Pause(t.Context(), config.DefaultHoldTime)
	mustAll(t, syscall.Kill(m.runners[a].Pid(), syscall.SIGCONT))
	outlastLease(t)
	if status := m.until(func(*api.Status) bool { return true }); !hasAddress() || len(status.Groups[0].Failures) > 0 {
		t.Errorf("after a stall: %+v", status.Groups)
	}

	command(t, b, "group", "set", "app", "--unmanaged")
	refused(t, b, "move", "app")

	mustAll(t, syscall.Kill(a.Process.Pid(), syscall.SIGSTOP))
	outlastLease(t)
	mustAll(t, syscall.Kill(a.Process.Pid(), syscall.SIGCONT))
	mustAll(t, byHand(a, "status"), syscall.Kill(m.runners[a].Pid(), syscall.SIGTERM))
	<-m.runners[a].Done()
	if log, _ := os.ReadFile(filepath.Join(m.shared, "log")); strings.Contains(string(log), "stop") {
		t.Fatalf("the application was stopped:\n%s", log)
	}
	m.boot(a)
	m.until(func(s *api.Status) bool { return hasAlert(s, "group-unmanaged") })

	mustAll(t, byHand(a, "stop"))
	outlastLease(t)
	if byHand(a, "status") == nil {
		t.Fatal("the application was restarted")
	}
	mustAll(t, run("nsenter", "--mount", "--target", strconv.Itoa(m.runners[b].Pid()), filepath.Join(m.shared, "bind"), "start"), byHand(b, "start"))
	if out, err := b.Holdfast(t.Context(), "group", "set", "app", "--unmanaged=false"); err == nil || !strings.Contains(err.Error()+out, "active on node b") {
		t.Fatalf("the group is managed although it runs on another node: %s, %v", out, err)
	}
	mustAll(t, byHand(b, "stop"), run("nsenter", "--mount", "--target", strconv.Itoa(m.runners[b].Pid()), filepath.Join(m.shared, "bind"), "stop"))
	if m.await(b, nil) != a || byHand(a, "status") != nil || !hasAddress() {
		t.Error("the group does not run on its holder again")
	}
	m.checkStarts(3)
}

// TestSecondLink cuts each of the two links of a pair in turn. Neither node may fence the other.
func TestSecondLink(t *testing.T) {
	t.Parallel()
	m := newGroupMachinesOf(t, ClusterOptions{Roles: DataNodes(2), TwoNetworks: true}, powerSwitch, groupReset)
	a := m.c.Nodes[0]
	for _, n := range m.c.Nodes {
		command(t, a, "node", "set", n.Name, "--second-peer", n.Addr)
	}
	m.makePair()
	m.createApplication()
	for _, ports := range [][2]string{{a.PeerPort, m.c.Nodes[1].PeerPort}, {"a", "b"}} {
		m.until(func(s *api.Status) bool { return isRedundant(s) && !hasAlert(s, "one-link") })
		heal, err := m.c.lab.Net.Lose(Drop{From: ports[0], To: ports[1]}, Drop{From: ports[1], To: ports[0]})
		mustAll(t, err)
		outlastLease(t)
		m.until(func(s *api.Status) bool { return isRedundant(s) && hasAlert(s, "one-link") })
		mustAll(t, heal())
	}
	if shots, err := os.ReadFile(filepath.Join(m.c.lab.Dir, "shots")); err == nil {
		t.Errorf("these nodes were fenced: %s", shots)
	}
	m.checkStarts(1)
}
