package clustergroup

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"holdfast/internal/base/clock"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/join"
	"holdfast/internal/network/identity"
	"holdfast/internal/raft/durable"
	"holdfast/internal/raft/transport"
	"holdfast/internal/storage/vfs"
)

// To continue without any other node, a node records the decision, restarts, and makes itself the
// only member of the cluster's Raft group. That group then decides what happens to the volumes. The
// node rejects all other nodes from the time the decision is recorded until they are removed from
// the cluster state.

// aloneFile holds the decision to continue alone until it is carried out.
const aloneFile = "alone.json"

// aloneDecision is an administrator's decision that this node will continue without any other node.
type aloneDecision struct {
	ID   string    `json:"id"` // command ID
	By   string    `json:"by"`
	Time time.Time `json:"time"`
	// Volumes lists the IDs of the volumes that will continue from this node's replicas.
	Volumes []uint32 `json:"volumes"`
	// See cluster.Recover.Whole.
	Whole []uint32 `json:"whole,omitempty"`
}

// ContinueAlone records the decision that this node will continue without any other node, using its
// replicas of the given volumes. whole lists those of the volumes whose replica is known to have
// every acknowledged write. by is the user that has decided. The decision is carried out when the
// node restarts.
func (g *Member) ContinueAlone(by string, now time.Time, volumes, whole []uint32) error {
	decision := aloneDecision{ID: "alone-" + clock.ID(), By: by, Time: now.UTC(), Volumes: volumes, Whole: whole}
	if err := vfs.WriteJSON(vfs.OS(), g.alonePath(), decision); err != nil {
		return fmt.Errorf("record the decision to continue alone: %w", err)
	}
	return nil
}

func (g *Member) alonePath() string { return filepath.Join(join.Dir(g.cfg.Data), aloneFile) }

// loadAlone reads the pending decision, if there is one.
func (g *Member) loadAlone() error {
	var decision aloneDecision
	found, err := vfs.ReadJSON(vfs.OS(), g.alonePath(), &decision)
	if err != nil {
		return fmt.Errorf("read the decision to continue alone: %w", err)
	}
	if found {
		g.aloneDecision.Store(&decision)
	}
	return nil
}

// forceQuorum makes this node the only member of the cluster's Raft group if a decision to continue
// alone is pending. It must run before the member starts.
func (g *Member) forceQuorum(
	stateMachine durable.StateMachine, meta durable.MetaStore, member transport.MemberID,
) error {
	if g.aloneDecision.Load() == nil {
		return nil
	}

	files := durable.Files{Member: member, Incarnation: g.cfg.Ledger.Incarnations(cluster.OwnGroup).Incarnation()}
	if err := durable.ContinueAlone(g.wal, stateMachine, meta, files); err != nil {
		return err
	}

	// Nodes that join later must get a snapshot, because no log entry removes the abandoned
	// members.
	return durable.DropLog(context.Background(), g.wal, stateMachine, meta)
}

// Refuses reports whether a peer is denied access: it is revoked, or it is another node while this
// one is about to continue alone.
func (g *Member) Refuses(peer identity.Peer) bool {
	otherNode := peer.Node != 0 && peer.Node != g.cfg.Identity.Node
	if otherNode && g.aloneDecision.Load() != nil {
		return true
	}
	return g.State().IsRevoked(peer.Node, peer.Serial)
}

// finishAlone proposes the command that abandons the other nodes, and then clears the decision.
// This node must be the leader.
func (g *Member) finishAlone(ctx context.Context, decision *aloneDecision) error {
	state := g.State()
	self := g.cfg.Identity.Node
	// The other nodes are already gone if an earlier attempt failed after its command.
	if len(state.Nodes) > 1 {
		request := cluster.Recover{On: self, Alone: true, Whole: decision.Whole}
		for _, id := range decision.Volumes {
			if volume := state.VolumeByID(id); volume != nil && slices.Contains(volume.ReplicaNodes(), self) {
				request.Volumes = append(request.Volumes, id)
			}
		}

		result, err := g.Propose(ctx, cluster.Command{ID: decision.ID, By: decision.By, Recover: &request})
		err = errors.Join(err, result.Err())
		if err != nil {
			return fmt.Errorf("abandon the other nodes: %w", err)
		}
	}

	if err := os.Remove(g.alonePath()); err != nil && !errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("clear the decision to continue alone: %w", err)
	}
	if err := vfs.OS().SyncDir(join.Dir(g.cfg.Data)); err != nil {
		return err
	}
	g.aloneDecision.Store(nil)
	return nil
}
