package volume

import (
	"context"
	"slices"
	"strings"
)

// Room is what the leader knows of the replicas' disks when it proposes an entry. It travels in the
// entry, so that all replicas refuse the same requests. The zero value refuses nothing.
//
// Every change is one of three kinds. Growth stops first. Overwriting leaves only garbage, and goes
// on as long as the disks can collect it. Removal always goes on.
type Room struct {
	// Full refuses growth, because a replica is down to its reserve.
	Full bool
	// Exhausted refuses overwriting too, because something else has used up the reserve.
	Exhausted bool
	// Ceiling is the largest usage (Volume.Usage) that leaves every replica its reserve. Unlike the
	// free space, it does not change as files grow, so it holds however many entries are in flight.
	// Brim is the same for removals and rollbacks, which may use a part of the reserve for what
	// they must copy. 0 means no limit.
	Ceiling, Brim uint64
	// Share is the usage up to which the space is safe from the other volumes on the same disks. A
	// write takes too little at once to need it. An ALLOCATE beyond it claims the space
	// (TakeClaim), and its client retries. 0 means no limit.
	Share uint64
}

// within reports whether used may grow by bytes under a limit in which 0 means none.
func within(limit, used, bytes uint64) bool { return limit == 0 || bytes <= limit-min(used, limit) }

// admit checks that the volume may grow by bytes, and by the old versions of the changing inodes
// that snapshots will keep. Every change other than a removal calls it first.
func (tx *Tx) admit(bytes uint64, changing ...*Inode) Errno {
	if bytes += tx.versionBytes(changing...); !tx.disksHold(bytes) || !within(tx.state.limit, tx.state.used, bytes) {
		return ErrNoSpace
	}
	return OK
}

func (tx *Tx) disksHold(bytes uint64) bool {
	return !tx.room.Exhausted && (bytes == 0 || !tx.room.Full) && within(tx.room.Ceiling, tx.state.used, bytes)
}

// admitTrim is like admit for a change that gives up a part of an inode.
func (tx *Tx) admitTrim(bytes uint64, changing ...*Inode) Errno {
	if !within(tx.room.Brim, tx.state.used, bytes+tx.versionBytes(changing...)) {
		return ErrNoSpace
	}
	return OK
}

// removalSlack is the space beyond Room.Brim that only removals may use, so that truncations and
// rebuilds cannot take it from them.
const removalSlack = 16 << 20

// admitRemoval admits the removal of a name. What goes away only moves to the snapshots, and the
// reserve allows for the records. The inodes that stay are copied with their extended attributes
// and inline content, and only that can be refused.
func (tx *Tx) admitRemoval(staying ...*Inode) Errno {
	bytes, used := tx.versionBytes(staying...), tx.state.used
	if bytes <= 2*inodeCost*uint64(len(staying)) || !tx.room.Exhausted && used+bytes <= tx.room.Brim+removalSlack {
		return OK
	}
	return tx.admitTrim(0, staying...)
}

// admitRename admits a rename. That by which a client removes a file that is still open is a
// removal (RFC 8881 section 18.25.4).
func (tx *Tx) admitRename(r *renameOp, oldName string) Errno {
	const silly = ".nfs"
	if strings.HasPrefix(r.newName, silly) && !strings.HasPrefix(oldName, silly) {
		return tx.admitRemoval(r.from, r.to, r.n, r.replaced)
	}
	return tx.admit(0, r.from, r.to, r.n, r.replaced)
}

// versionBytes returns about what preserveInode takes if the inodes change. They may be nil.
func (tx *Tx) versionBytes(changing ...*Inode) (bytes uint64) {
	for _, n := range changing {
		if n == nil || !tx.dataset(n.dataset).sees(n.born) {
			continue
		}
		if bytes += inodeCost + uint64(n.xattrs.bytes) + n.aclBytes(); n.Inline || n.Type == TypeSymlink {
			bytes += n.Size
		}
	}
	return bytes
}

// checkRoom is like admit for the volume's own work.
func (tx *Tx) checkRoom(bytes uint64) *refusal {
	switch {
	case !tx.disksHold(bytes):
		return refuse(ErrFull, "a disk of volume %s is full", tx.v.name)
	case tx.admit(bytes) != OK:
		return refuse(ErrFull, "volume %s has reached its size limit", tx.v.name)
	}
	return nil
}

// admitRollback checks that the records which a rollback to s brings back will fit. File data is
// shared. Clients wait for a rollback, so once it has begun it is not held up.
func (tx *Tx) admitRollback(ds *dataset, s *snapshot) *refusal {
	var bytes uint64
	tx.scanCounters(counterKey{ds.Root, countHeld, s.index, 0}, counterKey{dataset: ds.Root, kind: countHeld + 1}, func(key counterKey, u Usage) bool {
		if key.oldest != 0 && key.oldest <= s.index {
			bytes += u.Files
		}
		return true
	})
	if tx.room.Exhausted || !within(tx.room.Brim, tx.state.used, bytes) {
		return refuse(ErrFull, "a disk of volume %s is too full for the %d MiB of metadata that the rollback restores: free space first", tx.v.name, bytes>>20+1)
	}
	return nil
}

// WriteGrows reports whether the first WRITE of a call would now do more than overwrite in place.
func (v *Volume) WriteGrows(p Previewer, req *Request) (grows bool) {
	_ = v.readYielding(0, func(tx *Tx) { // Apply reports any damage
		seen := false
		tx.onWrite = func(n *Inode, off, end uint64) {
			switch {
			case seen:
			case n.Type != TypeFile || n.view != nil || off >= end || end > MaxFileBytes:
				grows = true
			default:
				_, space := tx.needs(n, off, end)
				grows = space > 0
			}
			seen = true
		}
		p.Preview(tx, req, func(*Inode, bool) {})
	})
	return grows
}

// TakeClaim returns the bytes that an ALLOCATE has been refused for Room.Share since the last call,
// or 0.
func (v *Volume) TakeClaim() uint64 { return v.claim.Swap(0) }

// Footprint holds the figures from which a replica's need for disk space follows.
type Footprint struct {
	Used  uint64 // see Volume.Usage
	Files uint64
	// Logged is the size of all entries that were ever applied. It is replicated, so it is a
	// position that all replicas understand. Checkpointed is its value at the last checkpoint.
	Logged, Checkpointed uint64
}

// Footprint returns the current figures. It never waits for the disk.
func (v *Volume) Footprint() Footprint {
	_, st, _ := v.loadStatus()
	return Footprint{st.used, st.inodes, st.logged, min(v.checkpointed.Load(), st.logged)}
}

// maxExamined is the number of versions after which Frees stops if it has found enough.
const maxExamined = 1 << 12

// Frees returns the bytes that deleting the named snapshots of a dataset frees at least. Unlike
// Snapshot.UniqueBytes, it leaves out the blocks that other files share, for which it must read the
// records. It may stop once it has found enough. It returns 0 if one cannot be deleted now.
func (v *Volume) Frees(ctx context.Context, path string, names []string, enough uint64) (bytes uint64, err error) {
	var ds *dataset
	err = v.inspect(func(tx *Tx) error {
		ds, _ = tx.datasetAt(path)
		if ds.find(func(s *snapshot) bool { return slices.Contains(names, s.Name) && tx.mayDelete(ds, s) != nil }) != nil {
			ds = nil
		}
		return nil
	})
	if err != nil || ds == nil {
		return 0, err
	}
	kept, examined := uint64(0), 0 // kept is the newest snapshot so far that stays
	for _, s := range ds.snapshots {
		if !slices.Contains(names, s.Name) {
			kept = s.index
			continue
		}
		for from, done := (versionKey{epoch: s.index}), false; !done && err == nil && (bytes < enough || examined < maxExamined); {
			err = v.inspect(func(tx *Tx) error {
				next := tx.changedPage(ds.Root, s.index, from.ino, 1)
				if done = len(next) == 0; done {
					return nil
				}
				if next[0] != from.ino {
					from = versionKey{ino: next[0], epoch: s.index}
				}
				lo := from
				from = versionKey{ino: lo.ino + 1, epoch: s.index}
				tx.scanVersions(lo, versionKey{ino: lo.ino, epoch: s.index + 1}, func(k versionKey, born uint64, body []byte) bool {
					if examined++; examined%listPage == 0 { // Apply waits meanwhile
						from = k
						return false
					}
					if kept == 0 || born > kept {
						bytes += tx.unshared(k, born, body)
					}
					return true
				})
				return ctx.Err()
			})
		}
	}
	return bytes, err
}

// unshared returns the bytes of a version, and of the blocks to which nothing else refers.
func (tx *Tx) unshared(k versionKey, born uint64, body []byte) uint64 {
	if k.kind != versionExtent {
		return versionCost(body)
	}
	e, ok := tx.decodeExtent(k, born, body)
	owner, errno := tx.record(e.file)
	if !ok || errno != OK {
		return 0
	}
	r, f := e.stored(), owner.file()
	blocks := r.Blocks() - tx.blocks.Needs(&f, r.First*blockBytes, r.End*blockBytes)
	for _, s := range tx.shares(owner, r, unlimited) {
		blocks -= min(blocks, min(s.end, r.End)-max(s.first, r.First))
	}
	return e.cost() + blocks*blockBytes
}
