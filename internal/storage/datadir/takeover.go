package datadir

import (
	"path/filepath"
	"strings"
	"time"
)

// A node that has lost its data directory is replaced by a new one, but its other disks may have
// survived. The intent TakeOver gives such a disk to the new node. Its replicas move to Kept, where
// nothing mistakes them for the node's own or deletes them, and a new replica of the same volume
// can start from there.

// survivorSuffix ends the name of such a replica in Kept. Those with other names are never reused.
const survivorSuffix = ".survivor"

// Survivor returns the path at which the disk would have a former node's replica whose directory
// was dir.
func (d *Dir) Survivor(dir string) string { return d.Join(Kept, filepath.Base(dir)+survivorSuffix) }

// OtherOwner returns the node that has marked the disk under the claim's name, if that is another
// node of the same cluster, and otherwise "". An owner has the form CLUSTER/NODE.
func (d *Dir) OtherOwner(claim Claim) (node string, err error) {
	mark, err := d.readMark(d.Join(DiskMark))
	return claim.otherOwnerIn(mark), err
}

func (c Claim) otherOwnerIn(mark string) (node string) {
	cluster, self, _ := strings.Cut(c.Owner, "/")
	rest, sameCluster := strings.CutPrefix(mark, cluster+"/")
	node, rest, _ = strings.Cut(rest, " ")
	if !sameCluster || node == self || !strings.HasPrefix(rest, c.Name+" ") {
		return ""
	}
	return node
}

// keepSurvivors durably moves all replicas to Kept. It fails if their node is still running.
func (d *Dir) keepSurvivors() error {
	unlock, err := d.Lock()
	if err != nil {
		return err
	}
	defer unlock()

	names, err := d.VolumeDirs()
	if err != nil {
		return err
	}
	for _, name := range names {
		survivor := d.Survivor(name)
		if _, err := d.Files().Lstat(survivor); err == nil {
			// The disk has changed hands before.
			if _, err := d.MoveToKept(survivor, time.Now()); err != nil {
				return err
			}
		}
		if err := d.MoveInto(d.Join(Volumes, name), survivor); err != nil {
			return err
		}
	}
	return d.Files().SyncDir(d.Path) // Kept may be new
}
