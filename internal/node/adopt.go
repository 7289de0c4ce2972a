package node

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"holdfast/internal/cluster"
	"holdfast/internal/node/volumeserver"
	"holdfast/internal/raft/replica"
	"holdfast/internal/storage/datadir"
	"holdfast/internal/storage/ledger"
	"holdfast/internal/volume"
)

// restoredHere reports whether a volume begins at this node with what was restored.
func (n *Node) restoredHere(v *cluster.Volume) bool {
	_, begun := n.ledger.Get(uint64(v.ID))
	return v.Restored != "" && !begun && slices.Equal(v.First, []replica.MemberID{v.MemberID(n.id.Node)})
}

// fetchRestored puts what was restored where the volume's state is looked for.
func (n *Node) fetchRestored(v *cluster.Volume, dir string) error {
	if !n.restoredHere(v) {
		return nil
	}
	if _, err := os.Stat(dir); err == nil {
		return nil // it was fetched before a crash
	}
	from := n.folder.Join(datadir.Restored, v.Restored)
	if _, err := os.Stat(from); err != nil {
		return fmt.Errorf("what was restored from the backup is gone: delete the volume and restore it again (%w)", err)
	}
	if err := n.folder.Fetch(from, dir); err != nil {
		return fmt.Errorf("fetch what was restored: %w", err)
	}
	return nil
}

// beginRestored makes the log and the membership that a restored state continues with. It is
// repeated after a crash.
func (n *Node) beginRestored(v *cluster.Volume, f *volumeserver.CopyFiles) error {
	if !n.restoredHere(v) {
		return nil
	}
	if f.Volume.Applied() == 0 {
		return errors.New("what was restored from the backup is not whole: delete the volume and restore it again")
	}
	if err := f.BeginLog(v.First, n.groupFiles(v)); err != nil {
		return err
	}
	return n.ledger.Add(uint64(v.ID), ledger.Entry{Since: n.cluster.Applied()})
}

// A volume that was recovered (cluster.Recover) begins with the files that one node has of its
// former group.

// former returns the group whose files at this node a volume begins with, if that is how it begins
// here.
func (n *Node) former(v *cluster.Volume) (group uint32, ok bool) {
	_, begun := n.ledger.Get(uint64(v.ID))
	if begun || len(v.Continues) == 0 || !slices.Equal(v.First, []replica.MemberID{v.MemberID(n.id.Node)}) {
		return 0, false
	}
	return v.Continues[len(v.Continues)-1], true
}

// fetchFormer puts the files of a volume's former group where those of the new one are looked for.
func (n *Node) fetchFormer(v *cluster.Volume, dir string) error {
	group, ok := n.former(v)
	if !ok {
		return nil
	}
	n.mu.Lock()
	g := n.groups[group]
	delete(n.groups, group)
	delete(n.broken, group)
	delete(n.noSpace, group)
	n.mu.Unlock()
	if g != nil {
		if err := g.Close(); err != nil {
			return fmt.Errorf("close its copy, with which it is to go on: %w", err)
		}
	}
	if _, err := os.Stat(dir); err == nil {
		return nil // it was fetched before a crash
	}
	from, _, err := n.folder.FindVolume(group)
	if err != nil {
		return err
	}
	if from == "" {
		return fmt.Errorf("the copy with which it is to go on is gone: bring back the folder of %s that ends with -%d", filepath.Dir(dir), group)
	}
	if err := n.folder.Fetch(from, dir); err != nil {
		return fmt.Errorf("fetch the copy with which it is to go on: %w", err)
	}
	return nil
}

// beginFormer makes this node the only member of the new group. It is repeated after a crash.
func (n *Node) beginFormer(v *cluster.Volume, f *volumeserver.CopyFiles) error {
	group, ok := n.former(v)
	if !ok {
		return nil
	}
	n.log.Warn("the volume goes on with this copy alone", "volume", v.Spec.Name, "complete_until", volumeserver.CompleteUntil(f.Log), "entries", f.Log.LastIndex(), "whole", v.Whole)
	var err error
	if files := n.groupFiles(v); v.Whole {
		err = f.GoOnWhole(files)
	} else {
		err = f.GoOnAnew(v.First, files, n.newLife(true))
	}
	if err != nil {
		return err
	}
	if err := n.ledger.Add(uint64(v.ID), ledger.Entry{Since: n.cluster.Applied()}); err != nil {
		return err
	}
	return n.ledger.Remove(uint64(group))
}

// groupFiles is how the files of this node's part in a volume's group are marked.
func (n *Node) groupFiles(v *cluster.Volume) replica.Files {
	return replica.Files{Group: n.state().RaftName(v), Member: v.MemberID(n.id.Node)}
}

// newLife is how a volume goes on whose state may lack what clients know of.
func (n *Node) newLife(takeOver bool) volume.Life {
	return volume.Life{
		Now: n.now().UnixNano(), Random: n.clock.Random(), Version: n.state().Version, Secret: volumeserver.NewSecret(), TakeOver: takeOver,
	}
}
