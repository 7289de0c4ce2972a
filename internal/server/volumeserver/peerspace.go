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
	// spaceQueryInterval is how often the leader queries the free space of a node that has not
	// joined the volume's group yet. spaceResultLifetime is how long the result stays valid.
	spaceQueryInterval  = 2 * time.Second
	spaceResultLifetime = 10 * time.Second
	// askTimeout is the timeout for a query of a node's free space.
	askTimeout = 800 * time.Millisecond
	// spaceTimeout is how long the leader waits for a node to have space for a snapshot before the
	// attempt counts as failed.
	spaceTimeout = 30 * time.Second
	// reportTimeout is how long to wait for a member's first report.
	reportTimeout = 2 * time.Second
	// catchUpTimeout is how long a readmitted partial copy may make no progress in catching up,
	// and readmitInterval is how often it may try.
	catchUpTimeout  = 5 * time.Minute
	readmitInterval = 10 * time.Minute
)

// fullNodes is the leader's record of the nodes that are due to receive a replica but have no space
// for it.
type fullNodes struct {
	mu    sync.Mutex
	nodes map[uint64]finding
	// partial holds the nodes that have run out of space while they were fetching file data.
	partial map[uint64]partialCopy
}

// partialCopy describes a replica that was taken out of the group for lack of space. It does not
// learn there that clients remove files, so the leader lets it catch up once it would fit.
type partialCopy struct {
	missing uint64 // the bytes that it had yet to fetch
	// From readmittedAt on, its lack of space is disregarded until it has applied catchUpTo.
	readmittedAt time.Time
	catchUpTo    uint64
	// These are the highest values that it has reached since then, the last at advancedAt.
	applied       uint64
	snapshotBytes int64
	advancedAt    time.Time
}

// mayRetry reports whether the volume has shrunk by as much as the copy lacks, and another attempt
// is due. used is the volume's usage now, and reported is the status of the copy.
func (p partialCopy) mayRetry(used uint64, reported *api.VolumeStatus) bool {
	// A new leader does not know what is missing, and makes an attempt.
	const leastShrinkage = 1 << 20
	wouldFit := used+max(p.missing, leastShrinkage) <= reported.UsedBytes
	hasRoomForLog := reported.Space.FreeBytes > capacity.KeptFree
	return wouldFit && hasRoomForLog && time.Since(p.readmittedAt) >= readmitInterval
}

// isCatchingUp reports whether the copy has yet to apply the entries for which it was readmitted,
// and still has time for that. applied is its applied index.
func (p partialCopy) isCatchingUp(applied uint64) bool {
	hasTime := time.Since(p.readmittedAt) < catchUpTimeout || time.Since(p.advancedAt) < catchUpTimeout
	return applied < p.catchUpTo && hasTime
}

// followCatchUp records the progress of a member, if that is a partial copy which is catching up,
// and reports whether it is one.
func (c *fullNodes) followCatchUp(peer *core.PeerStatus) bool {
	c.mu.Lock()
	defer c.mu.Unlock()

	partial := c.partial[peer.ID.Node()]
	if !partial.isCatchingUp(peer.Applied) {
		return false
	}

	// Only new heights count, so a Raft snapshot that keeps failing cannot go on forever.
	if peer.Applied > partial.applied || peer.SnapshotBytes > partial.snapshotBytes {
		partial.applied = max(partial.applied, peer.Applied)
		partial.snapshotBytes = max(partial.snapshotBytes, peer.SnapshotBytes)
		partial.advancedAt = time.Now()
		c.partial[peer.ID.Node()] = partial
	}
	return true
}

func (c *fullNodes) partialCopy(node uint64) partialCopy {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.partial[node]
}

func (c *fullNodes) setPartialCopy(node uint64, partial partialCopy) {
	c.mu.Lock()
	defer c.mu.Unlock()

	if c.partial == nil {
		c.partial = map[uint64]partialCopy{}
	}
	c.partial[node] = partial
}

// finding is the result of checking a node's space.
type finding struct {
	at  time.Time
	why string // "" if the node has space or its space is unknown
}

// record stores why a node has no space, or "" if it is not known to lack any. It reports whether
// the node has newly run out of space.
func (c *fullNodes) record(node uint64, why string) bool {
	c.mu.Lock()
	defer c.mu.Unlock()

	was := c.nodes[node]
	if c.nodes == nil {
		c.nodes = map[uint64]finding{}
	}
	c.nodes[node] = finding{at: time.Now(), why: why}

	knownFull := was.why != "" && time.Since(was.at) <= spaceResultLifetime
	return why != "" && !knownFull
}

// get returns why a node has no space, or "" if no shortage was found within spaceResultLifetime.
// asked reports whether the node was checked within spaceQueryInterval, and so need not be queried
// again yet.
func (c *fullNodes) get(node uint64) (why string, asked bool) {
	c.mu.Lock()
	defer c.mu.Unlock()

	found := c.nodes[node]
	age := time.Since(found.at)
	if age > spaceResultLifetime {
		return "", false
	}
	return found.why, age < spaceQueryInterval
}

// list returns a fault for each node that is out of space.
func (c *fullNodes) list(state *cluster.State) []api.Fault {
	c.mu.Lock()
	defer c.mu.Unlock()

	var all []api.Fault
	for node, found := range c.nodes {
		if found.why != "" && time.Since(found.at) < spaceResultLifetime {
			all = append(all, api.Fault{Kind: api.FaultNoSpace, Node: state.NodeName(node), Detail: found.why})
		}
	}
	return all
}

// raftObserver is the part of a Member that peerSpace uses.
type raftObserver interface {
	Status() core.Status
	News() *wait.Changes
}

// peerSpace keeps a leader from sending a replica to a node that has no space for it.
type peerSpace struct {
	environment
	volume    *volume.Volume
	wal       *wal.Log
	replica   raftObserver
	fullNodes fullNodes
	// metadataBytes is diskstore.Disk.MetadataBytes.
	metadataBytes func() (all, live uint64)
	// ownSpace returns the last measurement of this node's disks.
	ownSpace func() *peerreport.Space
	// kick wakes the leader's loops.
	kick func()

	// waitMu is held while the leader waits for a node to have space for a snapshot. Only one
	// snapshot may wait at a time, so that other snapshots can still be sent.
	waitMu sync.Mutex
}

// keptByCopy returns the bytes that a new replica must leave free, given those that the leader's
// disk has free. A full volume must fit on a disk of the same size, so a replica may take half of
// the reserve, and more if overwrites have already used some of it.
func keptByCopy(reserve, leaderFree uint64) uint64 {
	return max(min(reserve, leaderFree)/2, capacity.KeptByFetch(reserve, false /* neighbors */), capacity.KeptFree)
}

// shortfall explains why free bytes are not enough for a replica, or returns "" if they are. hasLog
// means that the node has already created the replica's log; otherwise the log needs space too.
func (ps *peerSpace) shortfall(free uint64, hasLog bool) string {
	allMetadata, metadata := ps.metadataBytes()
	footprint := ps.volume.Footprint()
	used := capacity.LeastCopy(footprint.Used, footprint.Files, allMetadata, metadata)

	overhead := keptByCopy(uint64(ps.spec.Load().Reserve), ps.ownSpace().Free)
	logText := ""
	if !hasLog {
		// A new log starts with two segments.
		logBytes := uint64(2 * ps.wal.Stats().FirstBytes)
		overhead += logBytes
		logText = fmt.Sprintf("its log (%s), ", humanize.IBytes(logBytes))
	}

	if free >= used+overhead {
		return ""
	}
	return fmt.Sprintf("at most %s is free, and a copy needs %s: the volume's data (%s), %sand the space kept free",
		humanize.IBytes(free), humanize.IBytes(used+overhead), humanize.IBytes(used), logText)
}

// splitShortfall is like shortfall for a node with a fast part of fastTotal bytes.
func (ps *peerSpace) splitShortfall(free, fastFree, fastTotal uint64, hasLog bool) string {
	reserve := uint64(ps.spec.Load().Reserve)
	allMetadata, metadata := ps.metadataBytes()
	footprint := ps.volume.Footprint()
	own := ps.ownSpace()

	data := capacity.LeastFileData(footprint.Used, footprint.Files, allMetadata)
	need := data + keptByCopy(reserve, own.Free)
	if free < need {
		return fmt.Sprintf("at most %s is free, and a copy needs %s: the file data (%s), and the space kept free",
			humanize.IBytes(free), humanize.IBytes(need), humanize.IBytes(data))
	}

	ownFast := own.Free
	if own.Fast.Total > 0 {
		ownFast = own.Fast.Free
	}
	need = metadata + keptByCopy(capacity.FastReserve(reserve, fastTotal), ownFast)
	if !hasLog {
		need += uint64(2 * ps.wal.Stats().FirstBytes)
	}
	if fastFree < need {
		return fmt.Sprintf("at most %s is free on the fast part, and a copy needs %s there: "+
			"the volume's metadata (%s), its log, and the space kept free",
			humanize.IBytes(fastFree), humanize.IBytes(need), humanize.IBytes(metadata))
	}
	return ""
}

// peerShortfall explains why a member's node has no space for the snapshot it needs. It returns ""
// if the node has space or its space is unknown.
func (ps *peerSpace) peerShortfall(peer *core.PeerStatus) string {
	report, ok := peerreport.Decode(peer.Report)
	switch {
	case !ok || !peer.Active:
		return ""
	case report.NoSpace && !ps.isCatchingUp(peer):
		free := humanize.IBytes(report.Free) + " is free now"
		if report.Fast.Total > 0 {
			free += " for file data and " + humanize.IBytes(report.Fast.Free) + capacity.OnFastPart
		}
		return "the copy sent to it does not fit, and " + free + "; it will be retried later"
	}

	// If the member has no data yet, all of it must fit into the free space. Otherwise compare with
	// the whole disk, because its old data is removed gradually and only the member knows how large
	// that data is. The member stops receiving before its disk is full.
	room, fastRoom := report.Free, report.Fast.Free
	if peer.Applied > 0 {
		room, fastRoom = report.Total, report.Fast.Total
	}

	if report.Fast.Total > 0 {
		return ps.splitShortfall(room, fastRoom, report.Fast.Total, true /* hasLog */)
	}
	return ps.shortfall(room, true /* hasLog */)
}

// ask asks a node that is not a member of the group yet whether it has space for a replica. It
// returns why not, or "" if the node has space or its space is unknown.
func (ps *peerSpace) ask(ctx context.Context, node uint64) string {
	peer, err := ps.host.Peer(node)
	if err != nil {
		return ""
	}

	limited, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	status, err := peer.Status(limited, true /* local */)
	if err != nil {
		// The group waits for the node, as for any unresponsive member.
		return ""
	}

	var reported string // the shortage that the node itself reports
	var hasLog, undivided bool
	isThisVolume := func(v api.VolumeStatus) bool { return v.ID == ps.number }
	if i := slices.IndexFunc(status.Volumes, isThisVolume); i >= 0 {
		vol := &status.Volumes[i]
		hasLog = vol.Role != "none" // the node has opened its replica
		undivided = hasLog && vol.Space.Fast == nil
		if fault := vol.FaultAt(api.FaultNoSpace, status.Node); fault != nil {
			reported = fault.Detail
		}

		if hasLog && reported != "" {
			if readmitted := ps.readmit(node, vol); !readmitted {
				return reported
			}
		}
		if vol.Raft.Applied > 0 {
			// The node has been a member, so its old data takes some of the space. peerShortfall
			// decides once it takes part again.
			return ""
		}
	}

	// A node that has just joined does not list itself yet.
	self := cmp.Or(status.NodeNamed(status.Node), &api.NodeStatus{})
	name := ps.spec.Load().Disk
	disk := self.Disk(name)
	if disk == nil && name == "" {
		disk = &api.DiskStatus{FreeBytes: status.DiskFreeBytes, TotalBytes: status.DiskTotalBytes}
	}
	if disk == nil || disk.TotalBytes == 0 {
		return reported
	}

	if fast := disk.Fast; fast != nil && fast.TotalBytes > 0 && !undivided {
		return cmp.Or(ps.splitShortfall(disk.FreeBytes, fast.FreeBytes, fast.TotalBytes, hasLog), reported)
	}
	return cmp.Or(ps.shortfall(disk.FreeBytes, hasLog), reported)
}

// readmit lets a node's partial copy catch up if it would fit now, and reports whether it has done
// so. reported is the node's own status of the volume.
func (ps *peerSpace) readmit(node uint64, reported *api.VolumeStatus) bool {
	partial := ps.fullNodes.partialCopy(node)
	used, _ := ps.volume.Usage()
	if !partial.mayRetry(used, reported) {
		return false
	}

	partial = partialCopy{missing: partial.missing, readmittedAt: time.Now(), catchUpTo: ps.volume.Applied()}
	ps.fullNodes.setPartialCopy(node, partial)
	return true
}

// isCatchingUp reports whether a member is a readmitted partial copy whose lack of space is
// disregarded for now.
func (ps *peerSpace) isCatchingUp(peer *core.PeerStatus) bool {
	return ps.fullNodes.followCatchUp(peer)
}

// note records why a node has no space for its replica, or "" if it is not known to lack any. When
// a node has newly run out of space, it logs a warning and records an event.
func (ps *peerSpace) note(node uint64, why string) {
	if !ps.fullNodes.record(node, why) {
		return
	}

	ps.log.Warn("a node has too little space for its copy and will not receive it until it has enough",
		"node", ps.nodeName(node), "why", why)
	ps.host.Note(event.Event{
		Kind:     event.Member,
		Severity: event.Warning,
		Volume:   ps.name,
		Node:     ps.nodeName(node),
		Text:     "not starting a copy on node " + ps.nodeName(node) + ": " + why,
	})
}

// membersWithSpace returns the membership that the group can change to now. That is want, unless
// some new nodes have no space for a replica; they are then left out and the current members stay.
func (ps *peerSpace) membersWithSpace(
	ctx context.Context, raft *core.Status, want []transport.MemberID,
) []transport.MemberID {
	var lacking []transport.MemberID
	for _, id := range want {
		node := id.Node()
		if slices.Contains(raft.Voters, id) || durable.IsWitness(node) || node == ps.node.Number {
			continue
		}

		if ps.lacksSpace(ctx, raft, id) {
			lacking = append(lacking, id)
		}
	}
	return withSpace(raft.Voters, want, lacking)
}

// lacksSpace reports whether the node of a new member is known to have no space for a replica.
func (ps *peerSpace) lacksSpace(ctx context.Context, raft *core.Status, id transport.MemberID) bool {
	node := id.Node()
	why, asked := ps.fullNodes.get(node)

	active := slices.IndexFunc(raft.Peers, func(p core.PeerStatus) bool { return p.ID == id && p.Active })
	switch {
	case active >= 0:
		// An active learner reports a shortage itself.
		peer := &raft.Peers[active]
		report, ok := peerreport.Decode(peer.Report)
		if peer.Learner && ok && report.NoSpace && !ps.isCatchingUp(peer) {
			partial := ps.fullNodes.partialCopy(node)
			partial.missing = report.Missing
			ps.fullNodes.setPartialCopy(node, partial)

			why = ps.peerShortfall(peer)
			ps.note(node, why)
		}
	case !asked:
		why = ps.ask(ctx, node)
		ps.note(node, why)
	}
	return why != ""
}

// withSpace returns the desired members (want) without those that have no space (lacking). If any
// are lacking, it also keeps the current members (have), so that no replica is given up before its
// replacement fits. have and want must be sorted, and the result is sorted.
func withSpace(have, want, lacking []transport.MemberID) []transport.MemberID {
	if len(lacking) == 0 {
		return want
	}

	var fit []transport.MemberID
	for _, id := range want {
		// Do not add a witness yet, because it is useless without two replicas.
		newWitness := durable.IsWitness(id.Node()) && !slices.Contains(have, id)
		if !slices.Contains(lacking, id) && !newWitness {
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

// await waits up to spaceTimeout for a member to have space for a Raft snapshot. It stops waiting
// if this node loses leadership or the member is removed.
func (ps *peerSpace) await(ctx context.Context, to transport.MemberID) error {
	if durable.IsWitness(to.Node()) {
		return nil
	}

	began := time.Now()
	waiting := false // this call holds waitMu
	for {
		news := ps.replica.News().Next()
		raft := ps.replica.Status()
		i := slices.IndexFunc(raft.Peers, func(p core.PeerStatus) bool { return p.ID == to })
		if i < 0 {
			return fmt.Errorf("%d is no longer a member", to)
		}

		peer := raft.Peers[i]
		reportOverdue := time.Since(began) >= reportTimeout
		if len(peer.Report) == 0 && !reportOverdue {
			// The member has just started, and its report has not arrived yet.
			if err := wait.For(ctx, news); err != nil {
				return ctx.Err()
			}
			continue
		}

		why := ps.peerShortfall(&peer)
		ps.note(to.Node(), why)
		if why == "" {
			return nil
		}

		if !waiting {
			// A member without a vote can be removed in the meantime.
			ps.kick()

			// If another snapshot is waiting already, this attempt fails at once; see waitMu.
			waiting = ps.waitMu.TryLock()
			if !waiting {
				return fmt.Errorf("%w: %s", capacity.ErrNoSpace, why)
			}
			defer ps.waitMu.Unlock()
		}
		if raft.Role != core.RoleLeader || time.Since(began) > spaceTimeout {
			return fmt.Errorf("%w: %s", capacity.ErrNoSpace, why)
		}

		if err := wait.For(ctx, news); err != nil {
			return ctx.Err()
		}
	}
}
