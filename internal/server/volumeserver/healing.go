package volumeserver

import (
	"context"
	"errors"
	"io"
	"maps"
	"net/netip"
	"slices"
	"sync"

	"holdfast/client/api"
	"holdfast/internal/base/clusterversion"
	"holdfast/internal/base/memory"
	"holdfast/internal/base/pace"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster/event"
	"holdfast/internal/nfs/gateway"
	"holdfast/internal/raft/core"
	"holdfast/internal/raft/durable"
	"holdfast/internal/server/heal"
	"holdfast/internal/storage/store/diskstore"
	"holdfast/internal/storage/wal"
	"holdfast/internal/volume"
	"holdfast/internal/volume/content"
)

// healFile holds the state of the replica's healer, in the volume's directory.
const healFile = "scrub.json"

// healOwner implements heal.Owner.
type healOwner struct {
	environment
	volume    *volume.Volume
	wal       *wal.Log
	store     *diskstore.Disk
	replica   *Member
	gate      *gateway.Gateway
	reporter  *reporter
	intake    *intake
	isServing func() bool
	// lastIndexAtOpen is the last index that the log had when it was opened.
	lastIndexAtOpen uint64
}

// Sources lists the replicas on other nodes from which blocks can be fetched, including those that
// are being given up. The best come first: followers, then the leader, which has clients to serve,
// then incomplete replicas, and last those that are not known to respond.
func (o *healOwner) Sources() []heal.Source {
	state := o.host.State()
	raft := o.replica.Status()

	rank := map[uint64]int{}
	var replaced, former []uint64
	if vol := state.VolumeByID(o.number); vol != nil {
		replaced = vol.Rebuild
		former = vol.Former
		// This replica may not know the group's members yet.
		for _, node := range vol.ReplicaNodes() {
			rank[node] = rankSilent
		}
	}
	for _, peer := range raft.Peers {
		rank[peer.ID.Node()] = sourceRank(&raft, &peer)
	}

	var sources []heal.Source
	for _, node := range slices.Sorted(maps.Keys(rank)) {
		member := state.Node(node)
		otherReplica := member != nil && node != o.node.Number && !durable.IsWitness(node)
		if !otherReplica {
			continue
		}

		givenUp := member.Lost || slices.Contains(replaced, node)
		groupKnown := len(raft.Voters) > 0
		inGroup := slices.ContainsFunc(raft.Peers, func(p core.PeerStatus) bool { return p.ID.Node() == node })
		fetch := func(ctx context.Context, request []byte) (io.ReadCloser, error) {
			return o.fetchBlocks(ctx, node, request)
		}
		sources = append(sources, heal.Source{
			Node:   node,
			Lost:   givenUp && node != raft.Leader.Node(),
			Former: slices.Contains(former, node) && groupKnown && !inGroup,
			Fetch:  heal.RemoteFetch(fetch),
		})
	}

	slices.SortStableFunc(sources, func(a, b heal.Source) int { return rank[a.Node] - rank[b.Node] })
	return sources
}

// The ranks of the sources of blocks, from the most preferred to the least.
const (
	rankFollower = iota
	rankLeader
	rankIncomplete
	rankSilent
)

// sourceRank returns the rank of a peer as a source of blocks. A lower rank is better. A peer that
// fits several ranks gets the worst of them. Only a leader knows which peers are silent.
func sourceRank(raft *core.Status, peer *core.PeerStatus) int {
	silent := !peer.Active || peer.DiskHangs
	switch {
	case raft.Role == core.RoleLeader && silent:
		return rankSilent
	case peer.Learner || peer.Incomplete:
		return rankIncomplete
	case peer.ID == raft.Leader:
		return rankLeader
	default:
		return rankFollower
	}
}

// fetchBlocks sends a request for blocks to the replica on a node.
func (o *healOwner) fetchBlocks(ctx context.Context, node uint64, request []byte) (io.ReadCloser, error) {
	peer, err := o.host.Peer(node)
	if err != nil {
		return nil, err
	}
	return peer.Blocks(ctx, o.number, request)
}

// Propose implements heal.Owner.
func (o *healOwner) Propose(kind volume.EntryKind, payload []byte) error {
	return o.gate.Command(kind, netip.AddrPort{}, payload)
}

// Replayed reports whether the entries from before the restart have been applied. A new leader may
// have cut off the last of them, so the log can be shorter than when it was opened.
func (o *healOwner) Replayed() bool {
	return o.volume.Applied() >= min(o.lastIndexAtOpen, o.wal.LastIndex())
}

// Rates implements heal.Owner.
func (o *healOwner) Rates() (scrub, rebuild uint64) {
	spec := o.spec.Load()
	return uint64(spec.ScrubRate), uint64(spec.RebuildRate)
}

// IsServing implements heal.Owner.
func (o *healOwner) IsServing() bool { return o.isServing() }

// HasSpace implements heal.Owner.
func (o *healOwner) HasSpace() bool { return o.intake.mayFetch() }

// MayDefragment implements heal.Owner. The copies must not take space that clients are about to
// need.
func (o *healOwner) MayDefragment() bool {
	own := o.intake.space.own.Load()
	hasSpace := !own.Full() && own.Free > own.Reserve+4*volume.DefragmentBytes
	return hasSpace && o.volume.CanDefragment()
}

// NewDefragmenter implements heal.Owner.
func (o *healOwner) NewDefragmenter(since uint64, from volume.DefragmentPosition) heal.Defragmenter {
	return volume.NewDefragmenter(o.volume, since, from)
}

// mayAskInBulk implements heal.Config.MayAskInBulk. intake.mayFetch leaves a margin only for small
// requests.
func (o *healOwner) mayAskInBulk() bool {
	const ampleBytes, ampleInodes = 256 << 20, 64 << 10

	disk := o.intake.disk
	have, err := disk.Usage()
	ample := err == nil && have.Free > disk.MinFree()+ampleBytes && have.Inodes.Enough(ampleInodes)
	return ample && o.host.State().Version >= clusterversion.BulkRequests
}

// paceWrite implements heal.Config.PaceWrite. Waiting for each write costs throughput, so it takes
// turns only while clients need the disk.
func (o *healOwner) paceWrite(ctx context.Context, write func()) error {
	o.store.AwaitWriteback(ctx)

	disk := &o.intake.disk.Pace
	if !disk.Contended() {
		write()
		return nil
	}
	return disk.Do(ctx, func(*pace.Turn) {
		write()
		o.store.WriteBackNow(ctx)
	})
}

// Changed tells the leader and the node's watchers that a rebuild has ended.
func (o *healOwner) Changed() {
	o.reporter.send()
	o.host.Changed()
}

// Event implements heal.Owner.
func (o *healOwner) Event(text string) {
	o.recordEvent(event.Warning, "on node "+o.node.Name+", "+text)
}

// Fail implements heal.Owner.
func (o *healOwner) Fail(err error) { o.replica.Fail(err) }

// Supply answers another replica's request for blocks.
func (s *Server) Supply(ctx context.Context, request io.Reader, w io.Writer) error {
	encoded, err := io.ReadAll(io.LimitReader(request, heal.MaxRequestBytes))
	if err != nil {
		return err
	}

	ctx = memory.With(ctx, memory.From(s.ctx))
	ctx = pace.WithTurnstile(ctx, pace.TurnstileFrom(s.ctx))
	release, err := heal.ReserveSupply(ctx, encoded)
	if err != nil {
		return err
	}
	defer release()
	return s.whileOpen(ctx, w, func(ctx context.Context, w io.Writer) error { return s.healer.Supply(ctx, encoded, w) })
}

// describeData adds the state of this replica's file data to the volume's status.
func (s *Server) describeData(status *api.VolumeStatus) {
	healing := s.healer.Status()
	scrub := api.ScrubStatus{
		Node:          s.node.Name,
		Finished:      healing.Scrubbed,
		Running:       healing.Scrubbing,
		RepairedBytes: healing.Repaired * content.BlockBytes,
		RepairedAt:    healing.RepairedAt,
	}
	if healing.Scrubbing {
		scrub.ReadBytes = healing.ScrubBytes
		scrub.Remaining = healing.ScrubLeft.Seconds()
		scrub.NeededRate = healing.ScrubNeeds
		scrub.RateLimit = uint64(s.spec.Load().ScrubRate)
	}

	status.Scrubs = []api.ScrubStatus{scrub}
	status.LostFiles = lostFiles(healing.Lost)
}

// lostFiles converts the first api.MaxLostFiles of the lost files to the API's type.
func lostFiles(lost []heal.LostFile) (files []api.LostFile) {
	listed := min(len(lost), api.MaxLostFiles)
	for _, f := range lost[:listed] {
		files = append(files, api.LostFile{Path: f.Path, Inode: uint64(f.Ino), Offset: f.Offset, Bytes: f.Bytes})
	}
	return files
}

// passBytes is how many bytes whileOpen passes on at a time.
const passBytes = 1 << 20

var passBuffers = sync.Pool{New: func() any { return new([passBytes]byte) }}

// errInterrupted is returned if a panic interrupts a full read of the replica.
var errInterrupted = errors.New("this node's copy has stopped")

// whileOpen keeps the replica open while it calls write, and passes the output of write to w. The
// output goes through a pipe, so that Server.Close can interrupt write even while w blocks: a slow
// receiver must not keep a disk from being unmounted.
func (s *Server) whileOpen(ctx context.Context, w io.Writer, write func(ctx context.Context, w io.Writer) error) error {
	pipeReader, pipeWriter := io.Pipe()
	var reading sync.WaitGroup
	writeErr := errInterrupted // stays if write panics
	wait.Go(s.ctx, &reading, func() {
		defer pipeWriter.Close()
		writeErr = s.users.Do(ctx, func(ctx context.Context) error {
			stop := context.AfterFunc(ctx, func() { pipeWriter.Close() })
			defer stop()
			return write(ctx, pipeWriter)
		})
	})

	buf := passBuffers.Get().(*[passBytes]byte)
	defer passBuffers.Put(buf)
	// The wrapper hides any ReadFrom method of w, so that buf is used.
	_, err := io.CopyBuffer(struct{ io.Writer }{w}, pipeReader, buf[:])

	// If w has failed, write may be blocked on the pipe.
	pipeReader.Close()
	reading.Wait()
	if err != nil {
		return err
	}
	return writeErr
}
