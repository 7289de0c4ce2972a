package life

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"holdfast/client"
	"holdfast/client/api"
	"holdfast/internal/cluster"
	"holdfast/internal/failover/failoverapi"
	"holdfast/internal/failover/pair"
	"holdfast/test/nodetest"
)

var nodeActions = []action{
	{name: "restart a node", weight: 6, do: restartNode},
	{name: "put a node into standby", weight: 2, do: putIntoStandby},
	{name: "maintenance", weight: 1, do: maintenance},
	{name: "set a zone", weight: 1, do: setZone},
	{name: "add a node", weight: 2, do: addNode},
	{name: "remove a node", weight: 2, do: removeNode},
	{name: "withdraw a join token", weight: 1, do: withdrawJoinToken},
	{name: "add and remove a disk", weight: 1, do: addAndRemoveDisk},
	{name: "finalize an upgrade", weight: 1, do: func(t *turn) { t.holdfast("node", "finalize-upgrade", "--yes") }},
}

// A machine is the model of a node's machine.
type machine struct {
	*nodetest.Node
	// up means that the node's service runs, and off that the machine has no power.
	up, off bool
	// lost means that the machine never starts again.
	lost bool
	// leaving means that a command may have begun to remove the node.
	leaving bool
	// troubled means that something has been done to it since the status was last OK, or that a
	// fault of its disks has outlasted that.
	troubled bool
	// fenced counts how often the other node of a pair has fenced it.
	fenced int
	// servesFencing is set while serveFencing runs for it.
	servesFencing bool
}

func (m *machine) isWitness() bool { return m.Role == cluster.RoleWitness }

func (w *world) isPair() bool { return w.layout.name == twoNodes.name }

// dataMachines returns the data nodes that are meant to stay.
func (w *world) dataMachines() []*machine {
	return slices.DeleteFunc(slices.Clone(w.machines), func(m *machine) bool {
		return m.isWitness() || m.lost || m.leaving
	})
}

// machineNamed returns the newest machine with a name, or nil.
func (w *world) machineNamed(name string) *machine {
	for _, m := range slices.Backward(w.machines) {
		if m.Name == name {
			return m
		}
	}
	return nil
}

// someMachine returns a running node for which suits is true, or nil. Half of the time it is one
// that has had trouble, because that is where the faults are.
func (t *turn) someMachine(suits func(*machine) bool) *machine {
	running := slices.DeleteFunc(slices.Clone(t.machines), func(m *machine) bool { return !m.up || !suits(m) })
	troubled := slices.DeleteFunc(slices.Clone(running), func(m *machine) bool { return !m.troubled })

	switch {
	case len(running) == 0:
		return nil
	case len(troubled) > 0 && t.oneIn(2):
		return pick(t.rng, troubled)
	}
	return pick(t.rng, running)
}

func (t *turn) someNode() *machine { return t.someMachine(func(*machine) bool { return true }) }

func (t *turn) someDataNode() *machine {
	if t.desk != nil {
		return t.desk
	}
	return t.someMachine(func(m *machine) bool { return !m.isWitness() && !m.leaving })
}

// The functions that start and stop a node keep the world's lock, so that no other step finds the
// node half started.

func (t *turn) start(m *machine) {
	if m.up || m.lost {
		return
	}

	t.say("%s# systemctl start holdfast", m.Name)
	t.site.Start(m.Node)
	m.up = true
	m.off = false
	t.disturb(m, 0)
	t.serveFencing(m)
}

func (t *turn) stop(m *machine) {
	if !m.up {
		return
	}

	t.say("%s# systemctl stop holdfast", m.Name)
	m.up = false
	t.checkExit(m, t.site.Stop(m.Node))
	t.disturb(m, 0)
}

// superviseNodes restarts the nodes that have ended by themselves, as systemd does.
func (t *turn) superviseNodes() {
	for _, m := range t.machines {
		if m.up && m.Ended() {
			m.up = false
			t.say("# node %s has exited", m.Name)
			t.checkExit(m, t.site.AwaitExit(m.Node))
			t.start(m)
		}
	}
}

// checkExit fails unless a node had a reason to end with err.
func (t *turn) checkExit(m *machine, err error) {
	// A node of a pair stops when its disk hangs, so that the other one can continue alone.
	if err != nil && !(t.isPair() && m.troubled) {
		t.fail(ruleTruth, "node %s has failed: %v", m.Name, err)
	}
}

// disturb records that something has happened to a machine, and will last for some time.
func (t *turn) disturb(m *machine, lasts time.Duration) {
	m.troubled = true
	if end := time.Now().Add(lasts); end.After(t.lastFault) {
		t.lastFault = end
	}
}

// restartNode follows the manual's procedure, as fast as a script would.
func restartNode(t *turn) {
	m := t.someNode()
	if m == nil || t.layout.copies == 1 || !t.claim("node "+m.Name) {
		return
	}

	if t.holdfast("standby", m.Name).ok {
		t.stop(m)
		t.sleep(pick(t.rng, []time.Duration{0, time.Second, 5 * time.Second}))
		t.start(m)
		t.sleep(10 * time.Millisecond) // systemctl returns once the socket is open
	}
	t.holdfast("unstandby", m.Name)
}

// putIntoStandby leaves it to the status to remind the administrator of the standby.
func putIntoStandby(t *turn) {
	if m := t.someNode(); m != nil && t.layout.copies > 1 {
		t.holdfast("standby", m.Name)
	}
}

func maintenance(t *turn) {
	t.holdfast("node", "maintenance", "on", "--why", "work")
	if t.calm || t.oneIn(2) {
		t.holdfast("node", "maintenance", "off")
	}
}

// setZone gives a node a zone of its own, so that the loss of a zone stays the loss of a node.
func setZone(t *turn) {
	if m := t.someNode(); m != nil {
		t.holdfast("node", "set", m.Name, "--zone", t.newName("zone"))
	}
}

// maxMachines keeps a story cheap.
const maxMachines = 6

func addNode(t *turn) {
	// A second node, or a third for a pair, would be a change of the layout.
	if len(t.layout.roles) < 3 || len(t.machines) >= maxMachines || !t.claim("nodes") {
		return
	}
	t.join(t.on(t.someDataNode(), "node", "add", "-o", "json"), cluster.RoleData)
}

// join adds a new machine with the token that a command has printed.
func (t *turn) join(issued reply, role cluster.Role) {
	if !issued.ok {
		return
	}
	var token api.TokenResult
	t.decode(issued, &token)

	m := &machine{Node: t.site.NewNode(t.newName("n")), troubled: true}
	m.Role = role
	t.machines = append(t.machines, m)

	// If the command fails, the cluster may still have admitted the machine.
	m.lost = true
	if t.on(m, "join", token.Address, "--token", token.Token, "--name", m.Name, "--peer", m.Peer, "--no-start").ok {
		m.lost = false
		t.start(m)
	}
}

func removeNode(t *turn) {
	// Enough nodes must be left for all copies.
	needed := len(slices.DeleteFunc(slices.Clone(t.layout.roles), func(r cluster.Role) bool {
		return r == cluster.RoleWitness
	}))
	staying := t.dataMachines()
	if len(staying) <= needed || t.grown || !t.claim("nodes") {
		return
	}

	m := pick(t.rng, staying)
	m.leaving = true
	t.disturb(m, 0)
	t.holdfast("node", "remove", m.Name)
}

func withdrawJoinToken(t *turn) {
	issued := t.holdfast("node", "add", "-o", "json")
	if !issued.ok {
		return
	}

	var token api.TokenResult
	t.decode(issued, &token)
	t.holdfast("node", "token", "remove", token.ID)
}

// addAndRemoveDisk gives a node a disk that no volume uses.
func addAndRemoveDisk(t *turn) {
	m := t.someDataNode()
	if m == nil {
		return
	}

	name := t.newName("disk")
	dir := filepath.Join(m.Dir+"-disks", name)
	t.site.Must(os.MkdirAll(dir, 0o700))
	for _, change := range []api.DiskRequest{
		{Action: api.DiskAdd, Name: name, Path: dir},
		{Action: api.DiskRemove, Name: name},
	} {
		what := fmt.Sprintf("%s disk %s of node %s", change.Action, name, m.Name)
		t.request(t.someDataNode(), what, func(ctx context.Context, c *client.Client) error {
			_, err := c.ChangeDisk(ctx, m.Name, change)
			return err
		})
	}
}

// installFencing gives the nodes of a pair devices with which each can power the other off.
func (t *turn) installFencing() {
	for _, m := range t.machines {
		t.holdfast("node", "set", m.Name, "--fence", "fence_test")
		t.serveFencing(m)
	}
}

// fencePoll is how often a node is asked for an order to its fencing device.
const fencePoll = 250 * time.Millisecond

// serveFencing stands in for the program that runs a node's fence agent, until the node has
// stopped.
func (w *world) serveFencing(m *machine) {
	if !w.isPair() || m.servesFencing {
		return
	}
	m.servesFencing = true

	var done sync.WaitGroup
	w.test.Cleanup(done.Wait)
	done.Go(func() {
		w.mu.Lock()
		defer w.mu.Unlock()
		defer func() { m.servesFencing = false }()

		t := &turn{world: w}
		var report pair.Report
		for m.up && w.test.Context().Err() == nil {
			if !t.fencingBroken {
				report.Problem = "" // the real program tests the device every minute
			}
			order, err := query(t, m, func(ctx context.Context, _ *client.Client) (pair.Order, error) {
				return failoverapi.OpFence.Call(ctx, m.API().Conn, report)
			})
			if err == nil && order.Fence != "" && order.Fence != report.Order && m.up {
				report = t.fence(m, order.Fence)
			}
			t.sleep(fencePoll)
		}
	})
}

// fence carries out a node's order to power off the other machine.
func (t *turn) fence(by *machine, order string) pair.Report {
	if t.fencingBroken {
		return pair.Report{Order: order, Problem: "the device does not respond"}
	}

	for _, other := range t.machines {
		if other == by {
			continue
		}

		other.fenced++
		if !other.off {
			t.say("# node %s fences node %s", by.Name, other.Name)
			t.powerOff(other)
		}
	}
	return pair.Report{Order: order, Done: true}
}
