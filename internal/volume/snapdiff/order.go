package snapdiff

import (
	"holdfast/internal/base/clusterversion"
	"holdfast/internal/volume/schema"
)

// order is the order in which a differ without a base visits files. The values are part of the
// cursors of Send.
//
// Records and data lie in the order of inode numbers, while a directory is in the order of a hash.
// A walk thus costs a hard disk several seeks for each file.
type order uint8

const (
	// orderWalk is depth first.
	orderWalk order = 0
	// orderNamesLast is by number, in two passes, as if all inodes had changed since a base.
	orderNamesLast order = 1
	// orderOnePass is by number, with the entries of each directory right after it.
	orderOnePass order = 2
)

// maxInodesPerFile is how many of the volume's inodes a pass by number may read for each file of
// its dataset. A smaller dataset is walked, or a thousand exports would read all inodes a thousand
// times.
const maxInodesPerFile = 64

// chooseOrder returns the order for a transfer that is beginning. earlyNames is
// SendOptions.EarlyNames.
func (d *differ) chooseOrder(earlyNames bool) order {
	state := &d.tx.Base.State
	switch {
	case d.base != nil, d.readsLiveFiles(), state.Version < clusterversion.TransfersInDiskOrder:
		return orderWalk
	case state.Inodes/maxInodesPerFile > d.target.Usage.Files:
		return orderWalk
	case earlyNames:
		return orderOnePass
	default:
		return orderNamesLast
	}
}

// hasOrigins reports whether a transfer has created any of the dataset's files.
func (d *differ) hasOrigins() (found bool) {
	root := d.dataset.Root
	d.tx.Records.Scan(schema.OriginKey(root, 0), schema.OriginKey(root+1, 0), func(_, _ []byte) bool {
		found = true
		return false
	})
	return found
}

// position returns the cursor for Send. It ends with the order, unless that is release 1.0's.
func (d *differ) position() []byte {
	if d.order == orderWalk {
		return d.cursor.encode()
	}
	return append(d.cursor.encode(), byte(d.order))
}

// seek is the inverse of position, and reports whether the cursor is valid for the options.
func (d *differ) seek(options *SendOptions) bool {
	if len(options.Cursor) != cursorHeaderBytes+1 {
		return d.cursor.decode(options.Cursor)
	}

	d.order = order(options.Cursor[cursorHeaderBytes])
	allowed := d.order == orderNamesLast || (d.order == orderOnePass && options.EarlyNames)
	return allowed && options.Base == "" && d.cursor.decode(options.Cursor[:cursorHeaderBytes])
}
