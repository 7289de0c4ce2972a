package clustergroup

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"holdfast/internal/cluster"
	"holdfast/internal/cluster/join"
	"holdfast/internal/network/identity"
	"holdfast/internal/raft/replica"
	"holdfast/internal/storage/vfs"
)

// A node that goes on without all others writes that down, starts again, makes itself the only
// member of the cluster's own group, and has that decide what becomes of the volumes. From the
// moment in which it is written down until the others are out of the state, it lets none of them
// in.

// aloneFile holds that decision until it is carried out.
const aloneFile = "alone.json"

// alone is a person's decision that this node continues without all others.
type alone struct {
	ID   string    `json:"id"` // of the command
	By   string    `json:"by"`
	Time time.Time `json:"time"`
	// Volumes are the groups that continue with this node's copies.
	Volumes []uint32 `json:"volumes"`
	// Whole is cluster.Recover.Whole.
	Whole []uint32 `json:"whole,omitempty"`
}

// GoAlone writes the decision down that this node continues without all others, with the copies of
// these groups, of which some are whole. It is carried out when the node starts again.
func (g *Group) GoAlone(by string, now time.Time, volumes, whole []uint32) error {
	b, err := json.Marshal(alone{ID: "alone-" + g.cfg.Clock.ID(), By: by, Time: now.UTC(), Volumes: volumes, Whole: whole})
	if err == nil {
		err = vfs.WriteFile(vfs.OS(), g.aloneName(), append(b, '\n'))
	}
	if err != nil {
		return fmt.Errorf("write down that this node goes on alone: %w", err)
	}
	return nil
}

func (g *Group) aloneName() string { return filepath.Join(join.Dir(g.cfg.Data), aloneFile) }

// loadAlone reads the decision, if there is one that is not carried out.
func (g *Group) loadAlone() error {
	b, err := os.ReadFile(g.aloneName())
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	var a alone
	if err == nil {
		err = json.Unmarshal(b, &a)
	}
	if err != nil {
		return fmt.Errorf("read that this node is to go on alone: %w", err)
	}
	g.alone.Store(&a)
	return nil
}

// seize makes this node the only member of the cluster's own group, before it takes part in it.
func (g *Group) seize(sm replica.StateMachine, meta replica.MetaStore, member replica.MemberID) error {
	if g.alone.Load() == nil {
		return nil
	}
	files := replica.Files{Member: member, Incarnation: g.cfg.Ledger.Incarnations(cluster.OwnGroup).Incarnation()}
	if err := replica.GoOnAlone(g.wal, sm, meta, files); err != nil {
		return err
	}
	return replica.DropLog(context.Background(), g.wal, sm, meta)
}

// Refuses reports whether another node is not let in.
func (g *Group) Refuses(p identity.Peer) bool {
	return g.alone.Load() != nil && p.Node != 0 && p.Node != g.cfg.Identity.Node || g.State().IsRevoked(p.Node, p.Serial)
}

// finishAlone has the cluster give the others up, on this node, which leads it.
func (g *Group) finishAlone(ctx context.Context, a *alone) error {
	s, self := g.State(), g.cfg.Identity.Node
	if len(s.Nodes) > 1 {
		r := cluster.Recover{On: self, Alone: true, Whole: a.Whole}
		for _, id := range a.Volumes {
			if v := s.VolumeByID(id); v != nil && slices.Contains(v.Keepers(), self) {
				r.Volumes = append(r.Volumes, id)
			}
		}
		res, err := g.Propose(ctx, cluster.Command{ID: a.ID, By: a.By, Recover: &r})
		if err = errors.Join(err, res.Err()); err != nil {
			return fmt.Errorf("give the other nodes up: %w", err)
		}
	}
	if err := os.Remove(g.aloneName()); err != nil && !errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("note that this node goes on alone: %w", err)
	}
	if err := vfs.OS().SyncDir(join.Dir(g.cfg.Data)); err != nil {
		return err
	}
	g.alone.Store(nil)
	return nil
}
