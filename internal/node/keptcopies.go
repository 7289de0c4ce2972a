package node

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"

	"holdfast/internal/admin/api"
	"holdfast/internal/admin/peers"
	"holdfast/internal/admin/report"
	"holdfast/internal/cluster"
	"holdfast/internal/node/capacity"
	"holdfast/internal/storage/datadir"
)

// setAside keeps the files of a copy that this node is to have no longer, and says where.
func (n *Node) setAside(dir, volume, why string) error {
	to, err := n.folder.Keep(dir, n.now())
	if err != nil {
		return err
	}
	n.log.Warn("a copy that is not used any more is kept: delete it when nobody needs it", "volume", volume, "folder", to, "why", why)
	n.note(cluster.Event{
		Kind: cluster.EventMember, Volume: volume, Node: n.id.Name,
		Text: fmt.Sprintf("the former copy on node %s is kept in %s, as %s. `holdfast backup %s FILE --kept %s` there saves it; delete the folder when nobody needs it",
			n.id.Name, to, why, volume, filepath.Base(to)),
	})
	return nil
}

// keptFaults tells of the copies that are kept.
func (n *Node) keptFaults() []api.Fault {
	kept := n.folder.Join(datadir.Kept)
	entries, err := os.ReadDir(kept)
	if err != nil || len(entries) == 0 {
		return nil // mostly there is none
	}
	return []api.Fault{n.fault(api.FaultKept, kept)}
}

// spaceToKeep refuses to make a copy again where there is no room for both, the former one and its
// successor.
func (n *Node) spaceToKeep(ctx context.Context, r *cluster.RebuildCopy) error {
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
			return nil // it does not answer, and will have to do without this
		}
	}
	if v := report.VolumeOf(&s, r.Volume); v != nil && v.UsedBytes > 0 && s.DiskFreeBytes < v.UsedBytes+capacity.KeptFree {
		return api.Errorf(http.StatusConflict, "node %s has %s free, and no room for another copy of volume %s (%s) beside the one that is replaced: free space there, or delete that one at once with --discard",
			m.Name, capacity.Text(s.DiskFreeBytes), r.Volume, capacity.Text(v.UsedBytes))
	}
	return nil
}

// whyKept says why the files of a node's part in a group are to be kept when it ends; v is its
// volume if there is one still.
func whyKept(s *cluster.State, v *cluster.Volume, group uint32, node uint64) keepReason {
	if next := s.Continued(group); next != nil {
		return keepReason{volume: next.Spec.Name, why: "the volume was recovered without it"}
	}
	if slices.Contains(s.GivenUp, group) {
		return keepReason{why: "the volume was given up with the nodes that are lost", last: true}
	}
	if v != nil && slices.Contains(v.Rebuild, node) && !v.Discard {
		return keepReason{volume: v.Spec.Name, why: "it was made anew"}
	}
	return keepReason{}
}

// keepReason is why the files of a copy are not deleted with it, and of which volume they are, if
// that is known. last: they are kept whatever is in them, as they may be all that is left.
type keepReason struct {
	volume, why string
	last        bool
}
