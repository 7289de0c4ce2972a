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
	Used  uint64 // see Volume.Usage
	Files uint64
	// Logged is the size of all entries that were ever applied. It is replicated, so it is a
	// position that all replicas understand. Checkpointed is its value at the last checkpoint.
	Logged, Checkpointed uint64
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
func (tx *Tx) OwnerUsage(x schema.Export, kind schema.OwnerKind, id uint32) schema.OwnerUsage {
	key := schema.OwnerKey(x.Root, kind, id)
	return schema.OwnerUsage{Kind: kind, ID: id, Usage: tx.meta.Space.Counter(key), Limit: schema.LimitOf(&x.Quota, key)}
}

// ExportStat is like FSStat, but takes the quota of an export into account.
func (tx *Tx) ExportStat(export uint32) FSStat {
	s := tx.FSStat()
	x, ok := tx.Handles().Export(export)
	if !ok || x.Quota.Total == (exportfs.Usage{}) {
		return s
	}
	limit, used := x.Quota.Total, tx.meta.Space.Counter(schema.CounterKey{Dataset: x.Root})
	s = s.limited(used.Bytes, limit.Bytes)
	if limit.Files > 0 {
		s.TotalFiles = limit.Files
		s.FreeFiles = min(s.FreeFiles, limit.Files-min(used.Files, limit.Files))
	}
	return s
}

// SpaceFor is like ExportStat, but counts as available only what the caller's quotas allow for new
// files in the directory h. Root and machines get the figures of the export even if they are
// squashed, because monitoring runs as them.
func (tx *Tx) SpaceFor(req *Request, h schema.Handle) FSStat {
	s := tx.ExportStat(h.Export)
	x, exists := tx.Handles().Export(h.Export)
	rule, admitted := req.Rule(h.Export)
	if a := &req.Call.Auth; !exists || !admitted || !a.HasUser() || a.UID == 0 {
		return s
	}
	c := req.Cred(rule)
	if dir, errno := tx.Inode(h.Ino, h.Gen); errno == nfsstatus.OK && dir.Mode&schema.ModeSetGID != 0 {
		c.GID = dir.GID
	}
	for _, u := range [...]schema.OwnerUsage{tx.OwnerUsage(x, schema.User, c.UID), tx.OwnerUsage(x, schema.Group, c.GID)} {
		if limit := u.Limit.Bytes; limit > 0 {
			s.AvailBytes = min(s.AvailBytes, limit-min(limit, u.Usage.Bytes))
		}
		if limit := u.Limit.Files; limit > 0 { // df takes all files that are not free for used
			free := min(s.FreeFiles, limit-min(limit, u.Usage.Files))
			s.TotalFiles = s.TotalFiles - s.FreeFiles + free
			s.FreeFiles = free
		}
	}
	return s
}

// WriteGrows reports whether the first WRITE of a call would now do more than overwrite in place.
func (v *Volume) WriteGrows(p Previewer, req *Request) (grows bool) {
	_ = v.readYielding(0, func(tx *Tx) { // Apply reports any damage
		seen := false
		tx.Files.OnWrite = func(n *schema.Inode, off, end uint64) {
			switch {
			case seen:
			case n.Type != schema.TypeFile || n.View != nil || off >= end || end > schema.MaxFileBytes:
				grows = true
			default:
				_, space := tx.Files.Needs(n, off, end)
				grows = space > 0
			}
			seen = true
		}
		p.Preview(tx, req, func(*schema.Inode, bool) {})
	})
	return grows
}

// TakeClaim returns the bytes that an ALLOCATE has been refused for Room.Share since the last call,
// or 0.
func (v *Volume) TakeClaim() uint64 { return v.base.Claim.Swap(0) }

// Footprint returns the current figures. It never waits for the disk.
func (v *Volume) Footprint() Footprint {
	_, st, _ := v.loadStatus()
	return Footprint{st.Used, st.Inodes, st.Logged, min(v.checkpointed.Load(), st.Logged)}
}

// ReplicatedSpace returns the bytes of the last EntrySpace.
func (tx *Tx) ReplicatedSpace() FSStat { return tx.v.space }

// FSStat returns space statistics. They are based on the volume's limit if it has one, and
// otherwise on the host. Host statistics are live in a read Tx, and come from the last EntrySpace
// in Apply.
func (tx *Tx) FSStat() FSStat {
	if tx.meta.Writable {
		return tx.hostSpace().limited(tx.meta.State.Used, tx.meta.State.Limit)
	}
	return tx.hostSpace().limited(tx.v.base.State.Used, tx.v.base.State.Limit)
}

func (tx *Tx) hostSpace() FSStat {
	if tx.meta.Writable {
		s := tx.v.space
		s.TotalFiles, s.FreeFiles = tx.meta.State.Files()
		return s
	}
	var s FSStat
	s.TotalFiles, s.FreeFiles = tx.v.base.State.Files()
	free, total, err := tx.meta.Store.Space()
	if err != nil {
		free = tx.v.space.FreeBytes
		total = tx.v.space.TotalBytes
	}
	if room := tx.v.base.Capacity.Load(); room != nil {
		free = min(free, room.Free)
		total = min(total, room.Total)
		s.AvailBytes = min(free, room.Available)
		if room.FewInodes && room.Inodes < s.FreeFiles {
			s.TotalFiles = s.TotalFiles - s.FreeFiles + room.Inodes
			s.FreeFiles = room.Inodes
		}
	} else {
		s.AvailBytes = free
	}
	s.TotalBytes = total
	s.FreeBytes = free
	return s
}

// SetCapacity sets the limits used to compute the free space reported to clients. By default,
// clients see the free space of this replica's disk. Apply is unaffected, because it uses only the
// replicated statistics.
func (v *Volume) SetCapacity(r txn.Capacity) { v.base.Capacity.Store(&r) }

// limited applies a limit, if any, to the host's statistics. The total size becomes
// the limit, and the available space is capped at what the host has available. host.TotalBytes is 0
// if the host's statistics are unknown.
func (host FSStat) limited(used, limit uint64) FSStat {
	if limit == 0 {
		return host
	}
	free := limit - min(used, limit)
	out := host
	out.TotalBytes = limit
	out.FreeBytes = free
	out.AvailBytes = free
	if host.TotalBytes > 0 {
		out.AvailBytes = min(free, host.AvailBytes)
	}
	return out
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
	_, st, _ := v.loadStatus()
	return st.Used, st.Limit
}
