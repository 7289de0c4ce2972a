package nfs4

import (
	"hash/fnv"
	"slices"
	"strings"

	"holdfast/internal/volume"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/exportfs"
)

// The pseudo file system (RFC 8881 section 7.3) is computed, not stored. Its nodes are the proper
// ancestors of the exports that the client has a rule for. A node is identified by its clean
// absolute path. Its number in handles and its fileid are hashes of that path, so handles stay
// valid when exports are added or removed.

const pseudoRoot = "/"

// pseudoFS is the pseudo file system as one request sees it.
type pseudoFS struct {
	tx  *volume.Tx
	req *volume.Request
	// usableExports caches the result of usable if usableSet is true.
	usableExports []schema.Export
	usableSet     bool
}

// root returns the path of the root filehandle. No lookup from there leads outside it.
func (fs *pseudoFS) root() string { return schema.NFS4Root(fs.tx.Exports()) }

// pseudoFileID returns the fileid of the pseudo node at path. It uses 31 bits of the node's number,
// because 32-bit programs cannot read longer IDs. The lowest bit is set so that it is never 0.
func pseudoFileID(path string) schema.Ino {
	return schema.PseudoIno(path)>>32 | 1
}

// childOf returns the first component of path below dir.
func childOf(path, dir string) string {
	rest := path[len(dir):]
	rest = strings.TrimPrefix(rest, "/")
	name, _, _ := strings.Cut(rest, "/")
	return name
}

func joinPseudo(dir, name string) string {
	if dir == pseudoRoot {
		return dir + name
	}
	return dir + "/" + name
}

func parentPseudo(path string) string {
	i := strings.LastIndexByte(path, '/')
	if i <= 0 {
		return pseudoRoot
	}
	return path[:i]
}

// usable returns the exports that the client has a rule for, in the table's order (by path).
func (fs *pseudoFS) usable() []schema.Export {
	if fs.usableSet {
		return fs.usableExports
	}

	fs.usableExports = fs.usableExports[:0]
	for _, export := range fs.tx.Exports() {
		if _, ok := fs.req.ListedRule(export.ID); ok {
			fs.usableExports = append(fs.usableExports, export)
		}
	}
	fs.usableSet = true
	return fs.usableExports
}

// exportAt returns the usable export whose path is path.
func (fs *pseudoFS) exportAt(path string) (schema.Export, bool) {
	if export, ok := exportIn(fs.tx.Exports(), path); ok {
		if _, ok := fs.req.ListedRule(export.ID); ok {
			return export, true
		}
	}
	return schema.Export{}, false
}

// exportIn returns the export whose path is path from a table that is sorted by path.
func exportIn(table []schema.Export, path string) (schema.Export, bool) {
	i, ok := slices.BinarySearchFunc(table, path, func(export schema.Export, path string) int {
		return strings.Compare(export.Path, path)
	})
	if !ok {
		return schema.Export{}, false
	}
	return table[i], true
}

// has reports whether path is a pseudo node: the root, which always exists, or an ancestor of
// a usable export.
func (fs *pseudoFS) has(path string) bool {
	if path == pseudoRoot {
		return true
	}
	for _, export := range fs.usable() {
		if exportfs.IsBelow(export.Path, path) {
			return true
		}
	}
	return false
}

// path returns the path of the node with number ino.
func (fs *pseudoFS) path(ino schema.Ino) (string, bool) {
	if root := fs.root(); ino == schema.PseudoIno(root) {
		return root, true
	}
	if ino == schema.PseudoIno(pseudoRoot) { // the root before the volume got another one
		return pseudoRoot, true
	}

	for _, export := range fs.usable() {
		for dir := parentPseudo(export.Path); dir != pseudoRoot; dir = parentPseudo(dir) {
			if schema.PseudoIno(dir) == ino {
				return dir, true
			}
		}
	}
	return "", false
}

// enclosing returns the listed rule of the innermost export that strictly contains path, if that
// export admits the client. The client then reaches path through it.
func (fs *pseudoFS) enclosing(path string) (exportfs.Rule, bool) {
	var around schema.Export
	for dir := path; dir != pseudoRoot && around.ID == 0; {
		dir = parentPseudo(dir)
		around, _ = exportIn(fs.tx.Exports(), dir)
	}

	// If no export contains path, the ID is 0, for which there is no rule.
	return fs.req.ListedRule(around.ID)
}

// pseudoEntry is a child of a pseudo node.
type pseudoEntry struct {
	name   string
	path   string
	cookie uint64
}

// pseudoCookieBase keeps cookies from being 0, 1 or 2, which RFC 8881 section 18.23.3 reserves.
const pseudoCookieBase = 512

// entries lists the children of the pseudo node at path, in cookie order. Duplicates are
// removed with a set, because exports under the same child need not be adjacent in path order:
// "a-b" sorts between "a" and "a/b".
func (fs *pseudoFS) entries(path string) []pseudoEntry {
	var children []pseudoEntry
	seen := make(map[string]bool)
	for _, export := range fs.usable() {
		if !exportfs.IsBelow(export.Path, path) {
			continue
		}
		name := childOf(export.Path, path)
		if seen[name] {
			continue
		}
		seen[name] = true
		children = append(children, pseudoEntry{name: name, path: joinPseudo(path, name)})
	}

	for i := range children {
		// The cookie is derived from the node's number. Unlike a position, it stays valid when
		// other exports are added or removed.
		children[i].cookie = uint64(schema.PseudoIno(children[i].path))>>1 | pseudoCookieBase
	}
	sortByCookie(children)
	return children
}

// change returns the change attribute of a node, which is a digest of its entries. It is not
// monotonic, as the pseudo file system's change_attr_type indicates.
func (fs *pseudoFS) change(path string) uint64 {
	const endOfName, isExport = 0, 1

	hash := fnv.New64a()
	for _, entry := range fs.entries(path) {
		hash.Write([]byte(entry.name))
		hash.Write([]byte{endOfName})
		if _, ok := fs.exportAt(entry.path); ok {
			hash.Write([]byte{isExport})
		}
	}
	return hash.Sum64()
}
