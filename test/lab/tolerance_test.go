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
	lab := ForTest(t)
	booted := startGuests(t, lab, 1)
	pair := newDiskPair(t, lab, groupTick)
	pair.shell(pair.a, "chmod 777 $D; holdfast volume adopt $D"+adoptFlags)
	guest := booted()[0]
	mount(t, guest, pair.c.Export(), "4.2", "/mnt")
	load, err := guest.StartLoad(t.Context(), work.LoadArgs{Dir: "/mnt", ProbeOnly: true})
	mustAll(t, err)

	// The stall also makes the other data node the leader.
	mustAll(t, syscall.Kill(pair.a.Process.Pid(), syscall.SIGSTOP))
	wait.Pause(t.Context(), config.DefaultHoldTime)
	mustAll(t, syscall.Kill(pair.a.Process.Pid(), syscall.SIGCONT))
	pair.awaitStatus(pair.a, func(s *api.Status) bool { return s.ClusterLeader == "b" && s.Volumes[0].Serving })
	wait.Pause(t.Context(), 3*time.Second) // or the stall and the cut would add up

	heal, err := lab.Net.Lose(Drop{From: "a", To: "b"}, Drop{From: "b", To: "a"})
	mustAll(t, err)
	outlastLease(t)
	for _, n := range []*Node{pair.a, pair.b} {
		pair.awaitStatus(n, func(s *api.Status) bool {
			return s.Groups[0].State == api.GroupRunning && s.Volumes[0].Serving && hasAlert(s, "no-link")
		})
	}
	awaitProgress(t, []*Load{load}, time.Now(), "the cut")
	mustAll(t, heal())

	file := filepath.Join(lab.Dir, "wrong.yaml")
	const wrongGroup = "  - {name: more, resources: [{mount: {device: /dev/nosuch, at: /srv/more}}]}\n"
	current := command(t, pair.b, "config", "show")
	mustAll(t, os.WriteFile(file, []byte(current+wrongGroup), 0o600))
	for _, args := range [][]string{{"config", "diff"}, {"config", "apply", "--dry-run"}, {"config", "apply"}} {
		out := refused(t, pair.b, append(args, "-f", file)...)
		if strings.Count(out, "/dev/nosuch does not exist") != 2 {
			t.Errorf("%s: want it to say that both nodes lack the disk, got:\n%s", args, out)
		}
	}

	if result, err := load.Stop(); err != nil || result.ErrorCount > 0 {
		t.Errorf("the client saw %q, %v, want no errors", result.Errors, err)
	}
	events := command(t, pair.b, "events")
	if strings.Count(events, "was assigned") != 1 || strings.Contains(events, "has stopped") {
		t.Errorf("want the group to be assigned once and never stopped, got:\n%s", events)
	}
}

// TestUnmanagedGroup stops an unmanaged group's application by hand, restarts its runner, and
// starts the application on the wrong machine.
func TestUnmanagedGroup(t *testing.T) {
	t.Parallel()
	machines := newGroupMachinesOf(t, ClusterOptions{Roles: TwoPlusWitness()}, "", groupReset)
	holder := machines.c.Nodes[0]
	peer := machines.c.Nodes[1]
	const outside = "172.16.0.1" // in no network of the machines
	machines.createApplication("--prefer", "a", "--address", outside+"/32 eth0")

	byHand := func(node *Node, action string) error {
		pid := strconv.Itoa(machines.runners[node].Pid())
		return run("nsenter", "--mount", "--target", pid, "sh", "-c", "/opt/app "+action)
	}
	bindByHand := func(node *Node, action string) error {
		pid := strconv.Itoa(machines.runners[node].Pid())
		return run("nsenter", "--mount", "--target", pid, filepath.Join(machines.shared, "bind"), action)
	}
	hasAddress := func() bool {
		return run("sh", "-c", "ip -n "+holder.netns+" addr show dev eth0 | grep -q "+outside) == nil
	}

	// A stall of the runner outlasts the lifetime of the addresses.
	mustAll(t, syscall.Kill(machines.runners[holder].Pid(), syscall.SIGSTOP))
	wait.Pause(t.Context(), config.DefaultHoldTime)
	mustAll(t, syscall.Kill(machines.runners[holder].Pid(), syscall.SIGCONT))
	outlastLease(t)
	status := machines.until(func(*api.Status) bool { return true })
	if addressed := hasAddress(); !addressed || len(status.Groups[0].Failures) > 0 {
		t.Errorf("after a stall: has its address: %v, groups %+v, want the address and no failures",
			addressed, status.Groups)
	}

	command(t, peer, "group", "set", "app", "--unmanaged")
	refused(t, peer, "move", "app")

	mustAll(t, syscall.Kill(holder.Process.Pid(), syscall.SIGSTOP))
	outlastLease(t)
	mustAll(t, syscall.Kill(holder.Process.Pid(), syscall.SIGCONT))
	mustAll(t, byHand(holder, "status"), syscall.Kill(machines.runners[holder].Pid(), syscall.SIGTERM))
	<-machines.runners[holder].Done()
	if log, _ := os.ReadFile(filepath.Join(machines.shared, "log")); strings.Contains(string(log), "stop") {
		t.Fatalf("the unmanaged application was stopped, want it left running:\n%s", log)
	}
	machines.boot(holder)
	machines.until(func(s *api.Status) bool { return hasAlert(s, "group-unmanaged") })

	mustAll(t, byHand(holder, "stop"))
	outlastLease(t)
	if byHand(holder, "status") == nil {
		t.Fatal("the unmanaged application was restarted, want it left stopped")
	}

	mustAll(t, bindByHand(peer, "start"), byHand(peer, "start"))
	out, err := peer.Holdfast(t.Context(), "group", "set", "app", "--unmanaged=false")
	if err == nil || !strings.Contains(err.Error()+out, "active on node b") {
		t.Fatalf(`managing a group that runs elsewhere: got %q, %v, want an error with "active on node b"`, out, err)
	}

	mustAll(t, byHand(peer, "stop"), bindByHand(peer, "stop"))
	if machines.await(peer, nil) != holder || byHand(holder, "status") != nil || !hasAddress() {
		t.Error("the group has not recovered: want it on node a, with its application and its address")
	}
	machines.checkStarts(3)
}

// TestSecondLink cuts each of the two links of a pair in turn. Neither node may fence the other.
func TestSecondLink(t *testing.T) {
	t.Parallel()
	machines := newGroupMachinesOf(t, ClusterOptions{Roles: DataNodes(2), TwoNetworks: true}, powerSwitch, groupReset)
	first := machines.c.Nodes[0]
	for _, n := range machines.c.Nodes {
		command(t, first, "node", "set", n.Name, "--second-peer", n.Addr)
	}
	machines.makePair()
	machines.createApplication()

	for _, ports := range [][2]string{{first.PeerPort, machines.c.Nodes[1].PeerPort}, {"a", "b"}} {
		machines.until(func(s *api.Status) bool { return isRedundant(s) && !hasAlert(s, "one-link") })
		heal, err := machines.c.lab.Net.Lose(Drop{From: ports[0], To: ports[1]}, Drop{From: ports[1], To: ports[0]})
		mustAll(t, err)
		outlastLease(t)
		machines.until(func(s *api.Status) bool { return isRedundant(s) && hasAlert(s, "one-link") })
		mustAll(t, heal())
	}

	if shots, err := os.ReadFile(filepath.Join(machines.c.lab.Dir, "shots")); err == nil {
		t.Errorf("these nodes were fenced, want none: %s", shots)
	}
	machines.checkStarts(1)
}
