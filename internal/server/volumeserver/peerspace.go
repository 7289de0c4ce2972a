package volumeserver

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/dustin/go-humanize"

	"holdfast/client/api"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/event"
	"holdfast/internal/raft/core"
	"holdfast/internal/raft/durable"
	"holdfast/internal/raft/transport"
	"holdfast/internal/server/capacity"
	"holdfast/internal/server/peerreport"
	"holdfast/internal/storage/wal"
	"holdfast/internal/volume"
)

const (
	// spaceAsk is how often the leader queries the free space of a node that has not joined the
	// volume's group yet. spaceForget is how long the result stays valid.
	spaceAsk    = 2 * time.Second
	spaceForget = 10 * time.Second
	// askTimeout is the timeout for a query of a node's free space.
	askTimeout = 800 * time.Millisecond
	// spaceTimeout is how long the leader waits for a node to have space for a snapshot before the
	// attempt counts as failed.
	spaceTimeout = 30 * time.Second
	// reportTimeout is how long to wait for a member's first report.
	reportTimeout = 2 * time.Second
)

// fullNodes is the leader's record of the nodes that are due to receive a replica but have no space
// for it.
type fullNodes struct {
	mu    sync.Mutex
	nodes map[uint64]finding
}

// finding is the result of checking a node's space.
type finding struct {
	at  time.Time
	why string // "" if the node has space or its space is unknown
}

// record stores a finding, and reports whether the node has newly run out of space.
func (c *fullNodes) record(node uint64, why string) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	was := c.nodes[node]
	if c.nodes == nil {
		c.nodes = map[uint64]finding{}
	}
	c.nodes[node] = finding{at: time.Now(), why: why}
	return why != "" && (was.why == "" || time.Since(was.at) > spaceForget)
}

// get returns the finding for a node. The second result reports whether the node was queried within
// spaceAsk.
func (c *fullNodes) get(node uint64) (why string, asked bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	f := c.nodes[node]
	age := time.Since(f.at)
	if age > spaceForget {
		return "", false
	}
	return f.why, age < spaceAsk
}

// list returns a fault for each node that is out of space.
func (c *fullNodes) list(state *cluster.State) []api.Fault {
	c.mu.Lock()
	defer c.mu.Unlock()
	var all []api.Fault
	for node, f := range c.nodes {
		if f.why != "" && time.Since(f.at) < spaceForget {
			all = append(all, api.Fault{Kind: api.FaultNoSpace, Node: state.NodeName(node), Detail: f.why})
		}
	}
	return all
}

// peerSpace keeps a leader from sending a replica to a node that has no space for it.
type peerSpace struct {
	environment
	volume    *volume.Volume
	wal       *wal.Log
	replica   *Member
	fullNodes fullNodes
	// kick wakes the leader's loops.
	kick func()

	// waitMu is held while the leader waits for a node to have space for a snapshot. Only one
	// snapshot may wait at a time, so that other snapshots can still be sent.
	waitMu sync.Mutex
}

// shortfall explains why free bytes are not enough for a replica, or returns "" if they are.
// Unless the node has started its own log, it also needs space for that.
func (ps *peerSpace) shortfall(free uint64, begun bool) string {
	used, _ := ps.volume.Usage()
	// A full volume must fit on a disk of the same size, so a copy may take a part of the reserve.
	rest := max(uint64(ps.spec.Load().Reserve)/2, capacity.KeptFree)
	with := ""
	if !begun {
		log := uint64(2 * ps.wal.Stats().FirstBytes)
		rest, with = rest+log, fmt.Sprintf("its log (%s), ", humanize.IBytes(log))
	}
	if free >= used+rest {
		return ""
	}
	return fmt.Sprintf("at most %s is free, and a copy needs %s: the volume's data (%s), %sand the space kept free",
		humanize.IBytes(free), humanize.IBytes(used+rest), humanize.IBytes(used), with)
}

// peerShortfall explains why a member's node has no space for the snapshot it needs. It returns ""
// if the node has space or its space is unknown.
func (ps *peerSpace) peerShortfall(p *core.PeerStatus) string {
	r, ok := peerreport.Decode(p.Report)
	switch {
	case !ok || !p.Active:
		return ""
	case r.NoSpace:
		return fmt.Sprintf("the copy sent to it does not fit, and %s is free now; it will be retried later", humanize.IBytes(r.Free))
	case p.Applied == 0:
		return ps.shortfall(r.Free, true)
	}
	// Compare with the whole disk, because the member's old data is removed gradually and only the
	// member knows how large that data is. The member stops receiving before its disk is full.
	return ps.shortfall(r.Total, true)
}

// ask asks a node that is not a member of the group yet whether it has space for a replica.
func (ps *peerSpace) ask(ctx context.Context, node uint64) string {
	c, err := ps.host.Peer(node)
	if err != nil {
		return ""
	}
	limited, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	st, err := c.Status(limited, true)
	if err != nil {
		return "" // wait for it, as for any unresponsive member
	}
	at := slices.IndexFunc(st.Volumes, func(v api.VolumeStatus) bool { return v.ID == ps.number })
	lacks := ""
	if at >= 0 {
		if f := st.Volumes[at].FaultAt(api.FaultNoSpace, st.Node); f != nil {
			lacks = f.Detail
		}
	}
	if at >= 0 && st.Volumes[at].Role != "none" && lacks != "" {
		return lacks
	}
	if at >= 0 && st.Volumes[at].Raft.Applied > 0 {
		return "" // it has been a member
	}
	// A node that has just joined does not list itself yet.
	disk := &api.DiskStatus{FreeBytes: st.DiskFreeBytes, TotalBytes: st.DiskTotalBytes}
	if name := ps.spec.Load().Disk; name != "" {
		disk = cmp.Or(st.NodeNamed(st.Node), &api.NodeStatus{}).Disk(name)
	}
	if disk != nil && disk.TotalBytes > 0 {
		if why := ps.shortfall(disk.FreeBytes, at >= 0 && st.Volumes[at].Role != "none"); why != "" {
			return why
		}
	}
	return lacks
}

// note records the finding for a node, and logs a warning and an event when the node runs out
// of space.
func (ps *peerSpace) note(node uint64, why string) {
	if !ps.fullNodes.record(node, why) {
		return
	}
	ps.log.Warn("a node has too little space for its copy and will not receive it until it has enough", "node", ps.nodeName(node), "why", why)
	ps.host.Note(event.Event{Kind: event.Member, Volume: ps.name, Node: ps.nodeName(node), Text: "not starting a copy on node " + ps.nodeName(node) + ": " + why})
}

// membersWithSpace returns the membership that the group can change to now. That is want, unless
// some new nodes have no space for a replica; they are then left out and the current members stay.
func (ps *peerSpace) membersWithSpace(ctx context.Context, st *core.Status, want []transport.MemberID) []transport.MemberID {
	var lacking []transport.MemberID
	for _, id := range want {
		node := id.Node()
		if slices.Contains(st.Voters, id) || durable.IsWitness(node) || node == ps.node.Number {
			continue
		}
		why, asked := ps.fullNodes.get(node)
		// For an active learner, sending the snapshot detects the shortage.
		for _, p := range st.Peers {
			if r, ok := peerreport.Decode(p.Report); ok && p.ID == id && p.Learner && p.Active && r.NoSpace {
				why = ps.peerShortfall(&p)
				ps.note(node, why)
			}
		}
		takesPart := slices.ContainsFunc(st.Peers, func(p core.PeerStatus) bool { return p.ID == id && p.Active })
		if !asked && !takesPart {
			why = ps.ask(ctx, node)
			ps.note(node, why)
		}
		if why != "" {
			lacking = append(lacking, id)
		}
	}
	return withSpace(st.Voters, want, lacking)
}

// withSpace returns the desired members minus those that have no space. If any have no space, it
// also keeps all current members. The current and desired lists must be sorted, and the result is
// sorted.
func withSpace(have, want, lacking []transport.MemberID) []transport.MemberID {
	if len(lacking) == 0 {
		return want
	}
	var fit []transport.MemberID
	for _, id := range want {
		// Do not add a witness yet, because it is useless without two replicas.
		if !slices.Contains(lacking, id) && (slices.Contains(have, id) || !durable.IsWitness(id.Node())) {
			fit = append(fit, id)
		}
	}
	nodes := durable.NodesOf(fit)
	for _, id := range have {
		if !slices.Contains(nodes, id.Node()) {
			fit = append(fit, id)
		}
	}
	slices.Sort(fit)
	return fit
}

// volumeLink is a volume's connection to the other nodes. It does not start sending a snapshot to a
// node that has no space for it.
type volumeLink struct {
	groupLink
	space *peerSpace
}

// OpenSnapshot implements replica.Transport.
func (l *volumeLink) OpenSnapshot(ctx context.Context, to transport.MemberID) (transport.Stream, error) {
	if err := l.space.await(ctx, to); err != nil {
		return nil, err
	}
	return l.groupLink.OpenSnapshot(ctx, to)
}

// await waits a limited time for a member to have space for a snapshot. It stops waiting if
// this node loses leadership or the member is removed.
func (ps *peerSpace) await(ctx context.Context, to transport.MemberID) error {
	if durable.IsWitness(to.Node()) {
		return nil
	}
	end := time.Now().Add(spaceTimeout)
	waiting := false
	for {
		news := ps.replica.News().Next()
		st := ps.replica.Status()
		at := slices.IndexFunc(st.Peers, func(p core.PeerStatus) bool { return p.ID == to })
		if at < 0 {
			return fmt.Errorf("%d is no longer a member", to)
		}
		p := st.Peers[at]
		if len(p.Report) == 0 && time.Until(end) > spaceTimeout-reportTimeout {
			// The member has just started, and its report has not arrived yet.
			if wait.For(ctx, news) != nil {
				return ctx.Err()
			}
			continue
		}
		why := ps.peerShortfall(&p)
		ps.note(to.Node(), why)
		if why == "" {
			return nil
		}
		if !waiting {
			ps.kick() // a member without a vote can be removed in the meantime
		}
		if (!waiting && !ps.waitMu.TryLock()) || st.Role != core.RoleLeader || time.Now().After(end) {
			return fmt.Errorf("%w: %s", capacity.ErrNoSpace, why)
		}
		if !waiting {
			waiting = true
			defer ps.waitMu.Unlock()
		}
		if wait.For(ctx, news) != nil {
			return ctx.Err()
		}
	}
}
