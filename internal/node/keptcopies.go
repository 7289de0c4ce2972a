package node

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"

	"github.com/dustin/go-humanize"

	"holdfast/client/api"
	"holdfast/internal/admin/peers"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/event"
	"holdfast/internal/server/capacity"
	"holdfast/internal/storage/datadir"
)

// setAside preserves the files of a replica that this node no longer holds, and reports their
// location.
func (rs *replicas) setAside(d *dataDisk, dir, volume, why string) error {
	to, err := d.dir.Keep(dir, rs.clock.Now())
	if err != nil {
		return err
	}
	rs.log.Warn("kept a copy that is no longer in use; delete it when it is no longer needed", "volume", volume, "directory", to, "why", why)
	rs.recordEvent(event.Event{
		Kind: event.Member, Volume: volume, Node: rs.id.Name,
		Text: fmt.Sprintf("the former copy on node %s is kept in %s because %s. Run `holdfast backup run %s --repository DIR --kept %s` on that node to back it up; delete the directory once `holdfast volume check %[4]s` has passed and no file is missing",
			rs.id.Name, to, why, volume, filepath.Base(to)),
	})
	return nil
}

// keptFaults reports the copies that were set aside.
func (ds *disks) keptFaults() []api.Fault {
	var dirs []string
	for _, d := range ds.working() {
		if entries, err := os.ReadDir(d.dir.Join(datadir.Kept)); err == nil && len(entries) > 0 {
			dirs = append(dirs, d.dir.Join(datadir.Kept))
		}
	}
	if len(dirs) == 0 {
		return nil // the usual case
	}
	return []api.Fault{{Kind: api.FaultKept, Node: ds.id.Name, Detail: api.List(dirs)}}
}

// checkSpaceToKeep refuses to rebuild a replica if there is not enough space for both the old and
// the new copy.
func (n *Node) checkSpaceToKeep(ctx context.Context, r *cluster.RebuildCopy) error {
	m := n.state().NodeNamed(r.Node)
	if m == nil || r.Discard {
		return nil
	}
	limited, cancel := context.WithTimeout(ctx, peers.AnswerTimeout)
	defer cancel()
	var s api.Status
	if m.Number == n.id.Node {
		s = n.Status(limited, true)
	} else if c, err := n.peers.Client(m.Number, ""); err == nil {
		if s, err = c.Status(limited, true); err != nil {
			return nil // the node is not responding, so skip the check
		}
	}
	v := s.Volume(r.Volume)
	self := s.NodeNamed(m.Name)
	if v == nil || self == nil {
		return nil
	}
	if d := self.Disk(v.Disk); d != nil && !d.Failed && v.UsedBytes > 0 && d.FreeBytes < v.UsedBytes+capacity.KeptFree {
		return api.Errorf(http.StatusConflict, "node %s has %s free, which is not enough for a second copy of volume %s (%s) next to the copy being replaced: free space there, or delete the old copy immediately with --discard",
			m.Name, humanize.IBytes(d.FreeBytes), r.Volume, humanize.IBytes(v.UsedBytes))
	}
	return nil
}

// whyKept returns the reason, if any, to preserve a node's replica files when the node leaves a
// Raft group. v is the group's volume, or nil if the volume no longer exists.
func whyKept(s *cluster.State, v *cluster.Volume, group uint32, node uint64) keepReason {
	if next := s.RecoveredFrom(group); next != nil {
		return keepReason{volume: next.Spec.Name, why: "the volume was recovered without it"}
	}
	if slices.Contains(s.Abandoned, group) {
		return keepReason{why: "the volume was abandoned along with the lost nodes", last: true}
	}
	if v != nil && slices.Contains(v.Rebuild, node) && !v.Discard {
		return keepReason{volume: v.Spec.Name, why: "it was rebuilt"}
	}
	return keepReason{}
}

// keepReason explains why the files of a removed replica are preserved, and names their volume if
// known. If last is set, the files are preserved regardless of their contents, because they may be
// the only remaining copy.
type keepReason struct {
	volume, why string
	last        bool
}
