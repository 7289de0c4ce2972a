package volume

import (
	"encoding/binary"
	"fmt"
	"holdfast/internal/volume/content"
)

// A volume may have a limit in bytes. Usage is computed in apply from the inodes alone, so that all
// replicas refuse the same requests. It consists of the storage of each file (Inode.Used) and the
// metadata cost of each inode and name. Changes that need no more space always succeed, even if the
// limit was lowered below the current usage: removal, truncation, and renaming or overwriting
// what no snapshot or clone shares.
const (
	// inodeCost and nameCost are the bytes charged for an inode and a directory entry, roughly
	// their size in one replica's metadata.
	inodeCost = 512
	nameCost  = 128
	// extentCost is the same for an extent or a share.
	extentCost = 64
)

// cost returns the bytes charged to the volume for an inode, including its extended attributes and
// directory entries. Blocks count for the inode whose storage has them.
func (n *Inode) cost() uint64 {
	if n.mapped {
		return n.usage().Bytes - n.Used + n.storage.blocks*blockBytes
	}
	return n.usage().Bytes
}

// usage returns what n counts against quotas.
func (n *Inode) usage() Usage {
	return Usage{Bytes: inodeCost + n.Used + nameCost*n.Entries + uint64(n.xattrs.bytes) + n.aclBytes(), Files: 1}
}

// account updates all totals for an inode that changes from old to n. Either may be nil.
func (tx *Tx) account(old, n *Inode) {
	if old != nil {
		tx.state.used -= old.cost()
	}
	if n != nil {
		tx.state.used += n.cost()
	}
	existed, exists := old != nil && !old.remnant, n != nil && !n.remnant
	if existed && exists && old.usage() == n.usage() && countersOf(old) == countersOf(n) {
		return
	}
	if existed {
		tx.state.inodes--
		for _, key := range countersOf(old) {
			tx.counters[key] = tx.counter(key).Minus(old.usage())
		}
	}
	if exists {
		tx.state.inodes++
		for _, key := range countersOf(n) {
			tx.counters[key] = tx.counter(key).Plus(n.usage())
		}
	}
}

// more returns the number of bytes by which n.Used would grow if it were set to used, or 0 if it
// would not grow.
func more(n *Inode, used uint64) uint64 { return max(used, n.Used) - n.Used }

// needs returns the number of bytes by which writing or reserving [off, end) would raise n.Used,
// and the space that writing it would take. That is more if some of the blocks are shared.
func (tx *Tx) needs(n *Inode, off, end uint64) (used, space uint64) {
	if n.mapped {
		m := tx.mapper(n)
		return m.needs(off/blockBytes, content.BlocksTo(end))
	}
	if used = tx.needsInPlace(n, off, end); tx.frozen(n) {
		return used, (content.BlocksTo(end) - off/blockBytes) * blockBytes
	}
	return used, used
}

func (tx *Tx) needsInPlace(n *Inode, off, end uint64) uint64 {
	f := n.file()
	switch {
	case !n.Inline:
		return tx.blocks.Needs(&f, off, end) * blockBytes
	case end <= InlineBytes:
		return more(n, inlineUsed(end))
	case n.Size > 0 && off >= blockBytes:
		return more(n, (tx.blocks.Needs(&f, off, end)+1)*blockBytes) // the inline content takes a block too
	}
	return more(n, tx.blocks.Needs(&f, off, end)*blockBytes)
}

// usedAfterResize returns an upper bound on Used after a size change.
func usedAfterResize(n *Inode, size uint64) uint64 {
	switch {
	case size <= n.Size, n.mapped:
		return n.Used
	case n.Inline && size <= InlineBytes:
		return inlineUsed(size)
	}
	return roundUp(n.Used, blockBytes) // the rest is a hole
}

// setLimit applies an EntryLimit.
func (tx *Tx) setLimit(payload []byte) error {
	if len(payload) != 8 {
		return fmt.Errorf("%w: limit of %d bytes", ErrBadEntry, len(payload))
	}
	tx.state.limit = binary.BigEndian.Uint64(payload)
	return nil
}

// LimitPayload returns the payload of an EntryLimit, the number of bytes that the volume may use. 0
// means no limit.
func LimitPayload(bytes uint64) []byte { return binary.BigEndian.AppendUint64(nil, bytes) }

// Usage returns the number of bytes that count against the volume's limit, and the limit itself. A
// limit of 0 means no limit.
func (v *Volume) Usage() (used, limit uint64) {
	_, st, _ := v.loadStatus()
	return st.used, st.limit
}

// applyLimit applies the volume's limit, if any, to the host's statistics. The total size becomes
// the limit, and the available space is capped at what the host has available. host.TotalBytes is 0
// if the host's statistics are unknown.
func (s *state) applyLimit(host FSStat) FSStat {
	if s.limit == 0 {
		return host
	}
	free := s.limit - min(s.used, s.limit)
	out := host
	out.TotalBytes, out.FreeBytes, out.AvailBytes = s.limit, free, free
	if host.TotalBytes > 0 {
		out.AvailBytes = min(free, host.AvailBytes)
	}
	return out
}
