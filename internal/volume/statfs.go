package volume

import (
	"encoding/binary"
	"fmt"

	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/txn"
	"holdfast/internal/wire/exportfs"
	"holdfast/internal/wire/nfsstatus"
)

// Footprint holds the figures from which a replica's need for disk space follows.
type Footprint struct {
	Used, Limit uint64 // see Volume.Usage
	Files       uint64
	// Logged is the size of all entries that were ever applied. It is replicated, so it is a
	// position that all replicas understand. Checkpointed is its value at the last checkpoint.
	Logged, Checkpointed uint64
	// Admitted is the bytes of metadata that were ever admitted under a txn.MetadataRoom or a
	// txn.Room.RemovalEnd. It is a replicated position too.
	Admitted uint64
	// Unwritten is the bytes of file data that Used counts, but that the host has yet to be given.
	Unwritten uint64
}

// FSStat holds the values reported by FSSTAT, FSINFO and the file-system-wide attributes.
type FSStat struct {
	TotalBytes, FreeBytes, AvailBytes uint64
	TotalFiles, FreeFiles             uint64
}

// LimitPayload returns the payload of an EntryLimit, the number of bytes that the volume may use. 0
// means no limit.
func LimitPayload(bytes uint64) []byte { return binary.BigEndian.AppendUint64(nil, bytes) }

// OwnerUsage returns the usage and the limit of one user or group in an export.
func (tx *Tx) OwnerUsage(export schema.Export, kind schema.OwnerKind, id uint32) schema.OwnerUsage {
	export = tx.quotaHolder(export)
	key := schema.OwnerKey(export.Root, kind, id)
	return schema.OwnerUsage{
		Kind:  kind,
		ID:    id,
		Usage: tx.meta.Space.Counter(key),
		Limit: schema.LimitOf(&export.Quota, key),
	}
}

// quotaHolder returns the export whose quotas apply in an export. That is the export itself, unless
// it shares the dataset of an enclosing one.
func (tx *Tx) quotaHolder(export schema.Export) schema.Export {
	shared := tx.meta.Datasets.SharedBy(&export)
	if shared == nil {
		return export
	}
	if outer, ok := tx.Handles().Export(exportfs.ID(shared.Path)); ok && outer.Root == shared.Root {
		return outer
	}
	return export
}

// ExportStat is like FSStat, but takes the quota of an export into account.
func (tx *Tx) ExportStat(exportID uint32) FSStat {
	stat := tx.FSStat()
	export, ok := tx.Handles().Export(exportID)
	export = tx.quotaHolder(export)
	if !ok || export.Quota.Total == (exportfs.Usage{}) {
		return stat
	}

	limit := export.Quota.Total
	used := tx.meta.Space.Counter(schema.CounterKey{Dataset: export.Root})
	stat = stat.limited(used.Bytes, limit.Bytes)
	if limit.Files > 0 {
		stat.TotalFiles = limit.Files
		stat.FreeFiles = min(stat.FreeFiles, remaining(limit.Files, used.Files))
	}
	return stat
}

// remaining returns what is left of a limit, which is 0 if it has been exceeded.
func remaining(limit, used uint64) uint64 { return limit - min(used, limit) }

// SpaceFor is like ExportStat, but counts as available only what the caller's quotas allow for new
// files in the given directory. Root and machines get the figures of the export even if they are
// squashed, because monitoring runs as them.
func (tx *Tx) SpaceFor(req *Request, handle schema.Handle) FSStat {
	stat := tx.ExportStat(handle.Export)
	export, exists := tx.Handles().Export(handle.Export)
	rule, admitted := req.Rule(handle.Export)
	if !exists || !admitted {
		return stat
	}
	rootOrMachine := !req.Call.Auth.HasUser() || req.Call.Auth.UID == 0
	if rootOrMachine {
		return stat
	}

	// New files in a set-group-ID directory count against the directory's group.
	cred := req.Cred(rule)
	if dir, status := tx.Inode(handle.Ino, handle.Gen); status == nfsstatus.OK && dir.Mode&schema.ModeSetGID != 0 {
		cred.GID = dir.GID
	}

	user := tx.OwnerUsage(export, schema.User, cred.UID)
	group := tx.OwnerUsage(export, schema.Group, cred.GID)
	for _, owner := range [...]schema.OwnerUsage{user, group} {
		if limit := owner.Limit.Bytes; limit > 0 {
			stat.AvailBytes = min(stat.AvailBytes, remaining(limit, owner.Usage.Bytes))
		}
		if limit := owner.Limit.Files; limit > 0 {
			stat = stat.withFreeFilesAtMost(remaining(limit, owner.Usage.Files))
		}
	}
	return stat
}

// withFreeFilesAtMost caps the number of free files. The total falls by as much, because df takes
// all files that are not free for used.
func (s FSStat) withFreeFilesAtMost(limit uint64) FSStat {
	used := s.TotalFiles - s.FreeFiles
	s.FreeFiles = min(s.FreeFiles, limit)
	s.TotalFiles = used + s.FreeFiles
	return s
}

// WriteOutlook is what would become of a WRITE on disks that are short of space.
type WriteOutlook uint8

// The values of WriteOutlook.
const (
	WriteProceeds WriteOutlook = iota // at least a part of it overwrites, and there is room for that
	WriteWaits                        // it overwrites, but there is no room for now
	WriteGrows                        // all of it needs new space, or it is invalid
)

// ForeseeWrite returns the outlook of the first WRITE of a call, if it were applied now with room.
func (v *Volume) ForeseeWrite(program Previewer, req *Request, room txn.Room) (outlook WriteOutlook) {
	// Apply reports any damage.
	_ = v.readYielding(0 /* now */, txn.WholeState, func(tx *Tx) {
		tx.meta.State = v.base.State // a read has only a part of it by default
		tx.meta.Space.Room = room
		outlook = WriteGrows

		// The preview only serves to find the call's WRITEs, for each of which it calls OnWrite.
		sawWrite := false
		tx.Files.OnWrite = func(inode *schema.Inode, off, end uint64) {
			if !sawWrite {
				outlook = tx.foreseeWrite(inode, off, end)
			}
			sawWrite = true
		}
		program.Preview(tx, req, func(*schema.Inode, bool) {})
	})
	return outlook
}

// foreseeWrite returns the outlook of a write to the bytes [off, end).
func (tx *Tx) foreseeWrite(inode *schema.Inode, off, end uint64) WriteOutlook {
	currentFile := inode.Type == schema.TypeFile && inode.IsCurrent()
	validRange := off < end && end <= schema.MaxFileBytes
	if !currentFile || !validRange {
		return WriteGrows
	}

	space := &tx.meta.Space
	if !space.OverwritesProceed() {
		// Earlier versions refuse all but the overwriting of blocks that are not shared.
		if _, bytes := tx.Files.BytesNeeded(inode, off, end); bytes > 0 || space.Room.Exhausted {
			return WriteGrows
		}
		return WriteProceeds
	}

	parts, sharedBytes := tx.Files.Overwritten(inode, off, end)
	if len(parts) == 0 {
		return WriteGrows
	}
	if !space.FitsOverwrite(sharedBytes, inode) {
		return WriteWaits
	}
	return WriteProceeds
}

// TakeWantedBytes returns the size of the last ALLOCATE that had to wait because its space was not
// yet safe from other volumes (txn.Room.Share), or 0 if there was none since the last call.
func (v *Volume) TakeWantedBytes() uint64 { return v.base.WantedBytes.Swap(0) }

// TakeOverwriteDelayed reports whether an entry that changes existing data has had to wait for
// space since the last call.
func (v *Volume) TakeOverwriteDelayed() bool { return v.base.OverwriteDelayed.Swap(false) }

// TakeShortage describes the last entry that was refused for lack of space since the last call, or
// returns nil.
func (v *Volume) TakeShortage() *txn.Shortage { return v.base.Shortage.Swap(nil) }

// Footprint returns the current figures. It never waits for the disk.
func (v *Volume) Footprint() Footprint {
	_, state, _ := v.loadStatus()
	return Footprint{
		Used:         state.Used,
		Limit:        state.Limit,
		Files:        state.Inodes,
		Logged:       state.Logged,
		Admitted:     state.Admitted,
		Checkpointed: min(v.checkpointedBytes.Load(), state.Logged),
		Unwritten:    uint64(v.Backlog.Bytes()),
	}
}

// ReplicatedSpace returns the statistics of the last EntrySpace, which has no counts of files.
func (tx *Tx) ReplicatedSpace() FSStat { return tx.v.space }

// FSStat returns space statistics. They are based on the volume's limit if it has one, and
// otherwise on the host. Host statistics are live in a read Tx, and come from the last EntrySpace
// in Apply.
func (tx *Tx) FSStat() FSStat {
	if tx.meta.Writable {
		return tx.hostSpace().limited(tx.meta.State.Used, tx.meta.State.Limit)
	}
	// A read-only Tx has no copy of these fields.
	return tx.hostSpace().limited(tx.v.base.State.Used, tx.v.base.State.Limit)
}

// hostSpace returns the statistics of the disks, regardless of the volume's limit.
func (tx *Tx) hostSpace() FSStat {
	// Apply must have the same result on all replicas, so it cannot ask the local disk.
	if tx.meta.Writable {
		stat := tx.v.space
		stat.TotalFiles, stat.FreeFiles = tx.meta.State.Files()
		return stat
	}

	var stat FSStat
	stat.TotalFiles, stat.FreeFiles = tx.v.base.State.Files()
	free, total, err := tx.meta.Store.Space()
	if err != nil {
		// The replicated statistics stand in for those of the disk.
		free = tx.v.space.FreeBytes
		total = tx.v.space.TotalBytes
	}

	// The fullest replica limits growth, and that may be another one.
	if capacity := tx.v.base.Capacity.Load(); capacity != nil {
		free = min(free, capacity.Free)
		total = min(total, capacity.Total)
		stat.AvailBytes = min(free, capacity.Available)
		if capacity.FewInodes {
			stat = stat.withFreeFilesAtMost(capacity.Inodes)
		}
	} else {
		stat.AvailBytes = free
	}

	stat.TotalBytes = total
	stat.FreeBytes = free
	return stat
}

// SetCapacity sets the limits used to compute the free space reported to clients. By default,
// clients see the free space of this replica's disk. Apply is unaffected, because it uses only the
// replicated statistics.
func (v *Volume) SetCapacity(capacity txn.Capacity) { v.base.Capacity.Store(&capacity) }

// limited returns the host's statistics s as they look under a size limit or a quota of limit
// bytes, of which used are taken. The total size becomes the limit, and the available space is
// capped at what the host has available, if that is known. A limit of 0 leaves s unchanged.
func (s FSStat) limited(used, limit uint64) FSStat {
	if limit == 0 {
		return s
	}

	free := remaining(limit, used)
	available := free
	if hostKnown := s.TotalBytes > 0; hostKnown {
		available = min(free, s.AvailBytes)
	}

	s.TotalBytes = limit
	s.FreeBytes = free
	s.AvailBytes = available
	return s
}

// setLimit applies an EntryLimit.
func (tx *Tx) setLimit(payload []byte) error {
	if len(payload) != 8 {
		return fmt.Errorf("%w: limit of %d bytes", schema.ErrBadEntry, len(payload))
	}
	tx.meta.State.Limit = binary.BigEndian.Uint64(payload)
	return nil
}

// Usage returns the number of bytes that count against the volume's limit, and the limit itself. A
// limit of 0 means no limit.
func (v *Volume) Usage() (used, limit uint64) {
	_, state, _ := v.loadStatus()
	return state.Used, state.Limit
}
