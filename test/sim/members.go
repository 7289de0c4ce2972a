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
// so that it does not affect the seed's other draws.
func (w *World) drawKind() stream {
	rng := w.stream("kind")
	drawn := []Kind{Fixed, Fixed, Elastic, Witnessed}[rng.IntN(4)]
	switch {
	case w.cfg.Mutation == WitnessAhead:
		w.cfg.Kind = Witnessed
	case w.cfg.Kind != AnyKind:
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
		w.cfg.Nodes = 2
	}
	for range w.cfg.Nodes {
		w.first = append(w.first, w.newNumber(false))
	}
	if w.cfg.Kind == Witnessed {
		w.first = append(w.first, w.newNumber(true))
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

func (w *World) addNode(id uint64) *node {
	n := newNode(w, id)
	n.fresh = true
	w.nodes = append(w.nodes, n)
	w.byID[id] = n
	w.all = append(w.all, n)
	return n
}

// dataNodes returns the nodes that clients connect to.
func (w *World) dataNodes() []*node {
	return slices.DeleteFunc(slices.Clone(w.nodes), func(n *node) bool { return n.witness() })
}

func (n *node) witness() bool { return durable.IsWitness(n.id) }

// wantMembers starts a membership change that removes gone and adds fresh.
func (w *World) wantMembers(gone *node, fresh ...*node) {
	w.want = nil
	for _, n := range w.nodes {
		if n != gone {
			w.want = append(w.want, n.id)
		}
	}
	slices.Sort(w.want)
	w.note("members", w.want...)
	for _, n := range fresh {
		w.after(n.rng.between(0, 500*msec), n.start)
	}
}

// settled reports whether no change is in progress and no disk is damaged, so that another member
// may be removed.
func (w *World) settled() bool {
	return w.want == nil && !slices.ContainsFunc(w.nodes, func(n *node) bool { return n.bad() })
}

// minority reports whether n and the other bad nodes make up fewer than half of the members.
func (w *World) minority(n *node, bad func(o *node) bool) bool {
	count := 1
	for _, o := range w.nodes {
		if o != n && bad(o) {
			count++
		}
	}
	return count <= (len(w.nodes)-1)/2
}

// mayGo reports whether the cluster can permanently lose n's data, because a majority of the other
// nodes has it. With two replicas, the other replica must be complete.
func (w *World) mayGo(n *node) bool {
	if !w.settled() && !(n.bad() && w.want == nil && w.minority(n, (*node).bad)) {
		return false
	}
	if w.cfg.Kind != Witnessed {
		return len(w.nodes) >= 3
	}
	l := w.leader()
	return n.witness() || (l != nil && l.manual.Core.Status(l.n.clock()).InSync)
}

// replace replaces a permanently lost node with a new node.
func (w *World) replace(n *node) {
	n.stop()
	w.note("replace", n.id)
	w.stats.Faults[faultReplace]++
	w.retire(n)
	w.wantMembers(nil, w.addNode(w.newNumber(n.witness())))
}

// retire removes a node permanently.
func (w *World) retire(n *node) {
	w.nodes = slices.DeleteFunc(w.nodes, func(o *node) bool { return o == n })
	n.retired = true
}

// changeMembers chooses a new membership while the cluster is healthy.
func (f *fault) changeMembers(n *node) {
	w := f.w
	if !w.settled() || w.now < sec || slices.ContainsFunc(w.nodes, func(n *node) bool { return n.store.scarred() }) {
		return
	}
	w.stats.Faults[faultMembers]++
	grow := len(w.nodes) < maxMembers
	shrink := len(w.nodes) > 1
	switch k := f.rng.IntN(3); {
	case w.cfg.Kind == Witnessed || k == 0 || !grow || !shrink:
		w.wantMembers(n, w.addNode(w.newNumber(n.witness())))
	case k == 1:
		w.wantMembers(nil, w.addNode(w.newNumber(false)))
	default:
		w.wantMembers(n)
	}
}

// changeMembers advances the membership change if this process is the leader.
func (l *serverProcess) changeMembers() {
	w := l.w
	if w.want == nil || l.ended || l.failed != nil {
		l.change = nil
		return
	}
	l.turn(func(member *core.Core, now int64) {
		if l.change == nil || !slices.Equal(l.changeTo, w.want) {
			l.changeTo = w.want
			var err error
			if l.change, err = member.NewMemberChange(w.want); err != nil {
				if !errors.Is(err, core.ErrNotLeader) {
					w.fail("node %d cannot change the members to %v: %v", l.n.id, w.want, err)
				}
				return
			}
		}
		state, err := l.change.Advance(now)
		switch {
		case err != nil:
			l.change = nil // another node is or will be the leader
		case state.HandTo != 0:
			_, _ = member.TransferLeader(now, state.HandTo, "")
		case state.Done:
			w.changed(durable.NodesOf(member.Status(now).Voters))
		}
	})
}

// changed completes a membership change. Removed nodes are either switched off or left running.
func (w *World) changed(voters []uint64) {
	if !slices.Equal(voters, w.want) {
		w.fail("the members are %v, wanted were %v", voters, w.want)
	}
	w.note("members changed", voters...)
	w.want = nil
	for _, n := range slices.Clone(w.nodes) {
		if slices.Contains(voters, n.id) {
			continue
		}
		w.retire(n)
		if n.rng.chance(0.5) {
			w.after(0, n.stop)
		}
	}
	if w.regrow {
		w.regrow = false
		w.wantMembers(nil, w.addNode(w.newNumber(false)))
	}
}
