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
	"holdfast/internal/base/wait"
	"holdfast/internal/nfs/gateway"
	"holdfast/internal/raft/core"
	"holdfast/internal/raft/durable"
	"holdfast/internal/server/heal"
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
	replica   *Member
	gate      *gateway.Gateway
	reporter  *reporter
	intake    *intake
	isServing func() bool
	// openedLast is the last index that the log had when it was opened.
	openedLast uint64
}

// Sources lists the replicas on other nodes, including those that are being given up. Followers
// come before the leader, which has the clients to serve.
func (o *healOwner) Sources() (sources []heal.Source) {
	state := o.host.State()
	st := o.replica.Status()
	const follower, leader, incomplete, silent = 0, 1, 2, 3
	rank := map[uint64]int{}
	var replaced, former []uint64
	if v := state.VolumeByID(o.number); v != nil {
		replaced, former = v.Rebuild, v.Former
		for _, node := range v.ReplicaNodes() { // this replica may not know the group's members yet
			rank[node] = silent
		}
	}
	for _, p := range st.Peers {
		switch node := p.ID.Node(); {
		case st.Role == core.RoleLeader && (!p.Active || p.DiskHangs):
			rank[node] = silent
		case p.Learner || p.Incomplete:
			rank[node] = incomplete
		case p.ID == st.Leader:
			rank[node] = leader
		default:
			rank[node] = follower
		}
	}
	for _, node := range slices.Sorted(maps.Keys(rank)) {
		member := state.Node(node)
		if durable.IsWitness(node) || node == o.node.Number || member == nil {
			continue
		}
		lost := (member.Lost || slices.Contains(replaced, node)) && node != st.Leader.Node()
		left := slices.Contains(former, node) && len(st.Voters) > 0 && !slices.ContainsFunc(st.Peers, func(p core.PeerStatus) bool { return p.ID.Node() == node })
		sources = append(sources, heal.Source{Node: node, Lost: lost, Former: left, Fetch: heal.Remote(func(ctx context.Context, request []byte) (io.ReadCloser, error) {
			c, err := o.host.Peer(node)
			if err != nil {
				return nil, err
			}
			return c.Blocks(ctx, o.number, request)
		})})
	}
	slices.SortStableFunc(sources, func(a, b heal.Source) int { return rank[a.Node] - rank[b.Node] })
	return sources
}

func (o *healOwner) Propose(kind volume.EntryKind, payload []byte) error {
	return o.gate.Command(kind, netip.AddrPort{}, payload)
}

func (o *healOwner) Replayed() bool {
	return o.volume.Applied() >= min(o.openedLast, o.wal.LastIndex())
}

func (o *healOwner) Rates() (scrub, rebuild uint64) {
	spec := o.spec.Load()
	return uint64(spec.ScrubRate), uint64(spec.RebuildRate)
}

func (o *healOwner) IsServing() bool { return o.isServing() }

func (o *healOwner) HasSpace() bool { return o.intake.mayFetch() }

func (o *healOwner) Changed() {
	o.reporter.send()
	o.host.Changed()
}

func (o *healOwner) Event(text string) { o.recordEvent("on node " + o.node.Name + ", " + text) }

func (o *healOwner) Fail(err error) { o.replica.Fail(err) }

// Supply answers another replica's request for blocks.
func (s *Server) Supply(ctx context.Context, request io.Reader, w io.Writer) error {
	in, err := io.ReadAll(io.LimitReader(request, heal.MaxRequestBytes))
	if err != nil {
		return err
	}
	return s.whileOpen(ctx, w, func(_ context.Context, w io.Writer) error { return s.healer.Supply(in, w) })
}

// describeData adds the state of this replica's file data to the volume's status.
func (s *Server) describeData(vs *api.VolumeStatus) {
	st := s.healer.Status()
	vs.Scrubs = []api.ScrubStatus{{
		Node: s.node.Name, Finished: st.Scrubbed, Running: st.Scrubbing, RepairedBytes: st.Repaired * content.BlockBytes, RepairedAt: st.RepairedAt,
	}}
	if st.Scrubbing {
		vs.Scrubs[0].ReadBytes = st.ScrubBytes
	}
	vs.LostFiles = lostFiles(st.Lost)
}

func lostFiles(lost []heal.LostFile) (files []api.LostFile) {
	for _, f := range lost[:min(len(lost), api.MaxLostFiles)] {
		files = append(files, api.LostFile{Path: f.Path, Inode: uint64(f.Ino), Offset: f.Offset, Bytes: f.Bytes})
	}
	return files
}

// passBytes is how many bytes whileOpen passes on at a time.
const passBytes = 1 << 20

var passBuffers = sync.Pool{New: func() any { return new([passBytes]byte) }}

// errInterrupted is returned if a panic interrupts a full read of the replica.
var errInterrupted = errors.New("this node's copy has stopped")

// whileOpen calls write, which reads the replica, and passes its output to w. Close interrupts
// write without waiting for w, because a slow reader must not keep a disk from being unmounted.
func (s *Server) whileOpen(ctx context.Context, w io.Writer, write func(ctx context.Context, w io.Writer) error) error {
	from, to := io.Pipe()
	var reading sync.WaitGroup
	failed := errInterrupted
	wait.Go(s.ctx, &reading, func() {
		defer to.Close()
		failed = s.users.Do(ctx, func(ctx context.Context) error {
			defer context.AfterFunc(ctx, func() { to.Close() })()
			return write(ctx, to)
		})
	})
	buf := passBuffers.Get().(*[passBytes]byte)
	defer passBuffers.Put(buf)
	_, err := io.CopyBuffer(struct{ io.Writer }{w}, from, buf[:]) // without ReadFrom, so that buf is used
	from.Close()
	reading.Wait()
	if err != nil {
		return err
	}
	return failed
}
