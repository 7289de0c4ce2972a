package alerts

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/failover"
	"holdfast/internal/failover/failoverapi"
	"holdfast/test/nodetest"
)

func TestAlertsOnPairWithoutPartner(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c, _ := nodetest.NewPair(t, true /* devicesHang */)
		survivor, lost := c.Nodes[0], c.Nodes[1]
		c.AwaitStatus(survivor, nodetest.NoRisk)

		c.Kill(lost)
		c.ExpectAlert(survivor, "pair-fencing", "holdfast node confirm-off b")

		_, err := survivor.API().ConfirmOff(c.Context(), lost.Name)
		c.Must(err)
		c.ExpectAlert(survivor, "pair-alone")

		c.MustWrite(c.Mount("3", "/data"), "f", []byte("on one disk"))
		c.Kill(survivor)
		c.Start(survivor)
		c.ExpectAlert(survivor, "pair-waits", "holdfast node confirm-off b")

		c.Kill(survivor)
		c.Start(lost)
		c.ExpectAlert(lost, "pair-behind")
	})
}

// TestAlertsOnPairWithoutFencing configures fencing devices, but runs nothing that operates them.
func TestAlertsOnPairWithoutFencing(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		roles := []cluster.Role{cluster.RoleData, cluster.RoleData}
		c := nodetest.NewWithVolume(t, nodetest.Options{Roles: roles})
		for _, n := range c.Nodes {
			set := cluster.SetNode{Name: n.Name, Fence: &config.Fence{Agent: "fence_test"}}
			c.MustDo(cluster.Command{SetNode: &set})
		}
		time.Sleep(5 * time.Second) // until they have exchanged vouchers, both count as behind
		c.ExpectAlert(c.Nodes[0], "pair-unready")

		c.Kill(c.Nodes[1])
		c.ExpectAlert(c.Nodes[0], "pair-stuck")
	})
}

// TestAlertsOnSplitPair has both fencing devices claim to have powered off a running machine.
func TestAlertsOnSplitPair(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c, _ := nodetest.NewPair(t, false /* devicesHang */)
		c.AwaitStatus(c.Nodes[0], nodetest.NoRisk)

		reconnect := c.Isolate(c.Nodes[1])
		for _, n := range c.Nodes {
			c.ExpectAlert(n, "pair-alone")
		}

		reconnect()
		c.ExpectAlert(c.Nodes[0], "pair-split")
	})
}

// TestAlertsOnSilentAddressAgent gives a volume an address whose agent runs only once.
func TestAlertsOnSilentAddressAgent(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.New(t, nodetest.Options{Roles: nodetest.OneDataNode})
		spec := c.Spec()
		spec.Address.Kind = config.AddressAgent
		spec.Address.Agent = "test:route"
		spec.Address.Device = "eth0"
		c.MustDo(cluster.Command{AddVolume: &cluster.AddVolume{Spec: spec}})
		leader := c.Leader()
		c.ExpectAlert(leader, "address-lost")

		publish := failoverapi.OpPublish.At(leader.API().Conn)
		orders, err := publish(c.Context(), []failover.PublishReport{})
		if err != nil || len(orders) != 1 {
			t.Fatalf("want one order, got %+v, %v", orders, err)
		}

		success := api.Publication{Agent: orders[0].Agent, Published: true}
		reports := []failover.PublishReport{{Order: orders[0], Publication: success}}
		_, err = publish(c.Context(), reports)
		c.Must(err)
		c.ExpectAlert(leader, "address-unverified")
	})
}

// groupMachines stands in for `holdfast run-groups`, which needs a real machine and real time. It
// follows the leases with the same code, but runs no resources. The machines have no watchdogs, and
// cannot reach any fencing device.
type groupMachines struct {
	slow      atomic.Bool // starts do not finish
	crash     atomic.Bool // a running group fails, once
	cloudDown atomic.Bool // addresses cannot be published
}

// start runs the groups of all nodes until the test ends.
func (m *groupMachines) start(c *nodetest.Cluster) {
	var running sync.WaitGroup
	c.T.Cleanup(running.Wait)
	for _, n := range c.Nodes {
		running.Go(func() { m.run(n.Machine.Context(c.T.Context()), n) })
	}
}

func (m *groupMachines) run(ctx context.Context, n *nodetest.Node) {
	var holder failover.LeaseHolder
	var orders failover.Answer
	booted := time.Now()

	for wait.Pause(ctx, 250*time.Millisecond) {
		now := time.Since(booted)
		answer, err := failoverapi.OpLease.Call(ctx, n.API().Conn, m.report(&holder, &orders))
		if err == nil {
			orders = answer
			holder.HandleAnswer(now, answer)
		}
		if !m.slow.Load() {
			m.act(&holder, now)
		}
	}
}

func (m *groupMachines) act(holder *failover.LeaseHolder, now time.Duration) {
	for _, group := range holder.Report() {
		if group.State == failover.Running && m.crash.Swap(false) {
			holder.RecordFailure(group.Name, group.Epoch, "the service has exited")
		}
	}

	for _, action := range holder.Next(now) {
		if action.Start {
			holder.RecordStart(&action.Order)
		} else {
			holder.RecordStop(action.Order.Spec.Name, action.Order.Epoch, now, "")
		}
	}
}

func (m *groupMachines) report(
	holder *failover.LeaseHolder, orders *failover.Answer,
) failover.Report {
	report := failover.Report{Boot: "first", Groups: holder.Report()}
	for _, other := range orders.Others {
		inactive := failover.ProbeReport{Name: other.Spec.Name, List: other.List}
		report.Probes = append(report.Probes, inactive)
	}
	for _, fence := range orders.Fences {
		unreachable := failover.FenceReport{Node: fence.Node, Problem: "no route to host"}
		report.Fences = append(report.Fences, unreachable)
	}

	if m.cloudDown.Load() {
		for i := range report.Groups {
			report.Groups[i].Publications = []api.Publication{{Agent: "test:route"}}
		}
	}
	return report
}

// addWebGroup creates the failover group web.
func addWebGroup(c *nodetest.Cluster) config.GroupSpec {
	c.T.Helper()
	spec := config.NewGroup("web")
	spec.Resources = []config.GroupResource{{Systemd: "web.service"}}
	c.MustDo(cluster.Command{SetGroup: &cluster.SetGroup{New: true, Spec: spec}})
	return spec
}

func TestAlertsOnUnprotectedGroup(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.New(t, nodetest.Options{})
		asked := c.Nodes[0]
		var machines groupMachines
		machines.slow.Store(true)
		machines.start(c)

		spec := addWebGroup(c)
		c.ExpectAlert(asked, "group-unguarded", "modprobe softdog")
		c.ExpectAlert(asked, "group-unsettled")

		machines.slow.Store(false)
		machines.cloudDown.Store(true)
		c.ExpectAlert(asked, "group-unpublished")

		set := cluster.SetNode{Name: "b", Fence: &config.Fence{Agent: "fence_test"}}
		c.MustDo(cluster.Command{SetNode: &set})
		c.ExpectAlert(asked, "group-fence")

		spec.Unmanaged = true
		c.MustDo(cluster.Command{SetGroup: &cluster.SetGroup{Spec: spec}})
		c.ExpectAlert(asked, "group-unmanaged", "holdfast group set web --unmanaged=false")
	})
}

// TestAlertsOnFailingGroup has a group fail on each of its three nodes in turn.
func TestAlertsOnFailingGroup(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.New(t, nodetest.Options{})
		asked := c.Nodes[0]
		var machines groupMachines
		machines.start(c)
		addWebGroup(c)

		machines.crash.Store(true)
		c.ExpectAlert(asked, "group-failed", "holdfast group retry web")

		machines.crash.Store(true)
		c.ExpectAlert(asked, "group-alone")

		machines.crash.Store(true)
		c.ExpectAlert(asked, "group-stopped", "holdfast group retry web")
	})
}
