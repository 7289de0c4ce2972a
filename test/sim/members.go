package sim

import (
	"errors"
	"slices"

	"holdfast/internal/raft/core"
	"holdfast/internal/raft/durable"
)

// Kind is the kind of cluster that a World simulates.
type Kind uint8

// The kinds of cluster.
const (
	// AnyKind lets the seed choose.
	AnyKind Kind = iota
	// Fixed never changes its membership. A node that loses its disk returns empty under the same
	// ID.
	Fixed
	// Elastic adds and removes nodes. A node that loses its disk is replaced by a new node with a
	// new ID.
	Elastic
	// Witnessed has two data nodes and a witness, each of which may be replaced.
	Witnessed
	kinds
)

func (k Kind) String() string { return [...]string{"any", "fixed", "elastic", "witnessed"}[k%kinds] }

// ParseKind returns the kind with the given name.
func ParseKind(name string) (Kind, bool) {
	for k := range kinds {
		if k.String() == name {
			return k, true
		}
	}
	return AnyKind, false
}

// maxMembers is the maximum size of an elastic cluster.
const maxMembers = 5

// drawKind chooses the settings that the configuration leaves open. It uses its own random source,
// so that it does not affect the seed's other draws, and returns that for the draws that depend on
// the kind.
func (w *World) drawKind() stream {
	rng := w.stream("kind")
	drawn := pick(rng, Fixed, Fixed, Elastic, Witnessed)
	switch {
	case w.cfg.Mutation == WitnessAhead:
		w.cfg.Kind = Witnessed
	case w.cfg.Kind != AnyKind:
		// The configuration has chosen.
	case w.cfg.Nodes != 0 || w.cfg.Mutation != NoMutation:
		w.cfg.Kind = Fixed
	default:
		w.cfg.Kind = drawn
	}
	return rng
}

// populate creates the initial nodes.
func (w *World) populate() {
	if w.cfg.Kind == Witnessed {
		w.cfg.Nodes = 2 // the witness is not counted
	}

	for range w.cfg.Nodes {
		w.first = append(w.first, w.newNumber(false /* witness */))
	}
	if w.cfg.Kind == Witnessed {
		w.first = append(w.first, w.newNumber(true /* witness */))
	}

	for _, id := range w.first {
		w.addNode(id)
	}
}

// newNumber returns a node ID that has never been used.
func (w *World) newNumber(witness bool) uint64 {
	w.numbers++
	if witness {
		return w.numbers | durable.WitnessBit
	}
	return w.numbers
}

func (w *World) addNode(id uint64) *simNode {
	node := newNode(w, id)
	node.fresh = true
	w.nodes = append(w.nodes, node)
	w.byID[id] = node
	w.all = append(w.all, node)
	return node
}

// dataNodes returns the nodes that clients connect to.
func (w *World) dataNodes() []*simNode {
	return slices.DeleteFunc(slices.Clone(w.nodes), func(node *simNode) bool { return node.witness() })
}

// otherNodes returns all members except the given one.
func (w *World) otherNodes(node *simNode) []*simNode {
	return slices.DeleteFunc(slices.Clone(w.nodes), func(other *simNode) bool { return other == node })
}

func (n *simNode) witness() bool { return durable.IsWitness(n.id) }

// wantMembers starts a membership change that removes gone, unless that is nil. The fresh nodes are
// already in w.nodes, and only have to be started.
func (w *World) wantMembers(gone *simNode, fresh ...*simNode) {
	w.wantedMembers = nil
	for _, node := range w.nodes {
		if node != gone {
			w.wantedMembers = append(w.wantedMembers, node.id)
		}
	}
	slices.Sort(w.wantedMembers)
	w.note("members", w.wantedMembers...)

	for _, node := range fresh {
		w.after(node.rng.between(0, 500*msec), node.start)
	}
}

// settled reports whether no change is in progress and no disk is damaged, so that another member
// may be removed.
func (w *World) settled() bool {
	return w.wantedMembers == nil && !slices.ContainsFunc(w.nodes, func(node *simNode) bool { return node.bad() })
}

// minority reports whether the node and the other bad nodes make up fewer than half of the members.
func (w *World) minority(node *simNode, bad func(other *simNode) bool) bool {
	count := 1
	for _, other := range w.nodes {
		if other != node && bad(other) {
			count++
		}
	}
	return count <= (len(w.nodes)-1)/2
}

// mayGo reports whether the cluster can permanently lose the node's data, because a majority of the
// other nodes has it. With two replicas, the other replica must be complete.
func (w *World) mayGo(node *simNode) bool {
	inBadMinority := node.bad() && w.wantedMembers == nil && w.minority(node, (*simNode).bad)
	if !w.settled() && !inBadMinority {
		return false
	}

	if w.cfg.Kind != Witnessed {
		return len(w.nodes) >= 3
	}

	server := w.leader()
	return node.witness() || (server != nil && server.raftStatus().InSync)
}

// replace replaces a permanently lost node with a new node.
func (w *World) replace(node *simNode) {
	node.stop()
	w.note("replace", node.id)
	w.stats.Faults[faultReplace]++
	w.retire(node)
	w.wantMembers(nil /* gone */, w.addNode(w.newNumber(node.witness())))
}

// retire removes a node permanently.
func (w *World) retire(node *simNode) {
	w.nodes = slices.DeleteFunc(w.nodes, func(other *simNode) bool { return other == node })
	node.retired = true
}

// changeMembers chooses a new membership while the cluster is healthy.
func (f *fault) changeMembers(node *simNode) {
	world := f.world
	scarred := slices.ContainsFunc(world.nodes, func(node *simNode) bool { return node.store.scarred() })
	if !world.settled() || world.now < sec || scarred {
		return
	}

	world.stats.Faults[faultMembers]++
	mayResize := world.cfg.Kind != Witnessed && len(world.nodes) > 1 && len(world.nodes) < maxMembers
	switch roll := f.rng.IntN(3); {
	case roll == 0 || !mayResize: // replace the node
		world.wantMembers(node, world.addNode(world.newNumber(node.witness())))
	case roll == 1: // add a node
		world.wantMembers(nil /* gone */, world.addNode(world.newNumber(false /* witness */)))
	default: // remove the node
		world.wantMembers(node)
	}
}

// changeMembers advances the membership change if this process is the leader.
func (sp *serverProcess) changeMembers() {
	world := sp.world
	if world.wantedMembers == nil || sp.ended || sp.failed != nil {
		sp.change = nil
		return
	}

	sp.turn(func(member *core.Core, now int64) {
		if sp.change == nil || !slices.Equal(sp.changeTo, world.wantedMembers) {
			sp.changeTo = world.wantedMembers
			var err error
			if sp.change, err = member.NewMemberChange(world.wantedMembers); err != nil {
				if !errors.Is(err, core.ErrNotLeader) {
					world.fail("node %d cannot change the members to %v: %v", sp.node.id, world.wantedMembers, err)
				}
				return
			}
		}

		state, err := sp.change.Advance(now)
		switch {
		case err != nil:
			sp.change = nil // another node is or will be the leader
		case state.HandTo != 0:
			_, _ = member.TransferLeader(now, state.HandTo, "" /* note */) // the next tick tries again
		case state.Done:
			world.changed(durable.NodesOf(member.Status(now).Voters))
		}
	})
}

// changed completes a membership change. Removed nodes are either switched off or left running.
func (w *World) changed(voters []uint64) {
	if !slices.Equal(voters, w.wantedMembers) {
		w.fail("the members are %v, wanted were %v", voters, w.wantedMembers)
	}

	w.note("members changed", voters...)
	w.wantedMembers = nil

	for _, node := range slices.Clone(w.nodes) {
		if slices.Contains(voters, node.id) {
			continue
		}
		w.retire(node)
		if node.rng.chance(0.5) {
			w.after(0, node.stop)
		}
	}

	// If the change has removed a corrupt replica, a new node now takes its place; see rebuild.
	if w.regrow {
		w.regrow = false
		w.wantMembers(nil /* gone */, w.addNode(w.newNumber(false /* witness */)))
	}
}
