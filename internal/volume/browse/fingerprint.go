package browse

import (
	"crypto/sha256"
	"fmt"

	"holdfast/internal/volume/content"
	"holdfast/internal/volume/schema"
)

// maxExtents limits the work for a Fingerprint.
const maxExtents = 256

// Fingerprint returns a value that two files of the view have in common only if their data and
// extended attributes are equal, or "" for a fragmented file. Blocks are not read but compared by
// their addresses, so a file is recognized after a rename or a clone, but not after a copy.
func (v *View) Fingerprint(file *File) string {
	inode := v.inode(file.Attr.Ino, file.In)
	if inode == nil {
		return ""
	}

	hash := sha256.New()
	for _, xattr := range v.tx.AllXattrs(inode) {
		fmt.Fprintf(hash, "%q %x\n", xattr.Name, xattr.Value)
	}

	switch {
	case inode.Type != schema.TypeFile || inode.Size == 0:
	case inode.Inline:
		data, _ := v.tx.InlineContent(inode) // the transaction keeps the error
		fmt.Fprintf(hash, "%x", data)
	default:
		end := content.BlocksTo(inode.Size)
		extents, next := v.files.ExtentPage(inode, 0, end, maxExtents)
		if next < end {
			return ""
		}
		for _, extent := range extents {
			fmt.Fprintln(hash, extent.First, extent.End, extent.File, extent.At, extent.Patch)
		}
	}
	return string(hash.Sum(nil))
}
