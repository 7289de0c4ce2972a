package volume

import (
	"encoding/binary"
	"fmt"
)

// A volume may have a limit in bytes. What counts against it is computed in apply from the inodes
// alone, so that all replicas refuse the same requests: the storage of each file (Inode.Used), and
// what an inode and a name cost in the metadata. Changes that need nothing more always work, also
// when the limit was lowered below what is used: removal, truncation, renaming, and writing over
// what a file without holes already has.
//
// The host's holes are the host's, so an inode knows itself where its file has data (extents); with
// very many holes Used is an estimate from above, though never more than a file of that size needs
// without holes.

const (
	// inodeCost and nameCost are the bytes charged for an inode and a directory entry, roughly
	// their size in one replica's metadata.
	inodeCost = 512
	nameCost  = 128
)

// cost returns the bytes charged for an inode, including its extended attributes and directory
// entries.
func (n *Inode) cost() uint64 {
	return inodeCost + n.Used + nameCost*n.Entries + uint64(n.xattrs.bytes)
}

// count updates the volume's usage with the current cost of n.
func (tx *Tx) count(n *Inode) {
	cost := n.cost()
	tx.state.used += cost - n.counted
	n.counted = cost
}

// hasSpace reports whether the volume may grow by the given number of bytes.
func (tx *Tx) hasSpace(bytes uint64) bool {
	s := &tx.state
	return s.limit == 0 || bytes == 0 || s.used <= s.limit && bytes <= s.limit-s.used
}

// more returns by how many bytes n grows if its Used becomes used.
func more(n *Inode, used uint64) uint64 { return max(used, n.Used) - n.Used }

// usedAfterWrite returns an upper bound on Used after writing or reserving [off, end).
func usedAfterWrite(n *Inode, off, end uint64) uint64 {
	size := max(n.Size, end)
	switch {
	case n.Inline && end <= InlineBytes:
		return roundUp(size, 512)
	case n.mapped:
		return n.extents().with(off/blockBytes, blocksTo(end)).used() * blockBytes
	case n.Sparse || off > roundUp(n.Size, blockBytes):
		return min(roundUp(n.Used, blockBytes)+blocksOf(off, end), roundUp(size, blockBytes))
	}
	return roundUp(size, blockBytes)
}

// usedAfterResize returns an upper bound on Used after a size change.
func usedAfterResize(n *Inode, size uint64) uint64 {
	switch {
	case size <= n.Size:
		return n.Used
	case n.Inline && size <= InlineBytes:
		return roundUp(size, 512)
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

// Usage returns how many bytes the volume uses, as they count against its limit, and the limit; 0:
// it has none.
func (v *Volume) Usage() (used, limit uint64) {
	_, st, _ := v.loadStatus()
	return st.used, st.limit
}

// limited returns the statistics that users of a volume with a limit see. The size is the limit,
// and the available space is capped by the host's. host.TotalBytes is 0 if the host's statistics
// are unknown.
func (s *state) limited(host FSStat) FSStat {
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
