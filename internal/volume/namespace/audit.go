package namespace

import (
	"fmt"
	"strings"

	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/exportfs"
)

// audits reports whether the changes of a caller are recorded. The volume's own have no caller.
func (t *Tree) audits(c *schema.Cred) bool {
	return c != nil && t.tx.Audits(c.Export, exportfs.AuditChanges)
}

// noteName records that n has got or lost a name in dir.
func (t *Tree) noteName(c *schema.Cred, op string, dir *schema.Inode, name string, n *schema.Inode) {
	if !t.audits(c) {
		return
	}
	r := schema.AuditRecord{Op: op, At: schema.Place{Dir: dir.Ino, Name: name}, Ino: n.Ino, Detail: typeNames[n.Type]}
	switch {
	case op == schema.AuditLink:
		r.At, r.To = schema.Place{}, r.At
	case op == schema.AuditCreate && n.Type == schema.TypeSymlink:
		r.Detail += " to " + n.Target
	case op == schema.AuditCreate:
		r.Detail += fmt.Sprintf(", mode %04o, owner %d, group %d", n.Mode, n.UID, n.GID)
	}
	t.tx.Note(c.Export, &r)
}

var typeNames = [...]string{
	schema.TypeFile: "file", schema.TypeDir: "directory", schema.TypeBlock: "block device", schema.TypeChar: "character device",
	schema.TypeSymlink: "symbolic link", schema.TypeSocket: "socket", schema.TypeFIFO: "FIFO",
}

func (t *Tree) noteRename(c *schema.Cred, op *renameOp, oldName string) {
	if !t.audits(c) {
		return
	}
	r := schema.AuditRecord{
		Op: schema.AuditRename, At: schema.Place{Dir: op.from.Ino, Name: oldName}, To: schema.Place{Dir: op.to.Ino, Name: op.newName},
		Ino: op.n.Ino, Detail: typeNames[op.n.Type],
	}
	if op.replaced != nil {
		r.Replaced = op.replaced.Ino
		r.Detail = r.Detail + ", replacing another"
	}
	t.tx.Note(c.Export, &r)
}

// notePermissions records how the permissions and owners of a file have changed, if they have.
func (t *Tree) notePermissions(c *schema.Cred, was, is *schema.Inode) {
	if !t.audits(c) {
		return
	}
	var changes []string
	for _, v := range [...]struct {
		format   string
		from, to uint32
	}{{"mode %04o to %04o", was.Mode, is.Mode}, {"owner %d to %d", was.UID, is.UID}, {"group %d to %d", was.GID, is.GID}} {
		if v.from != v.to {
			changes = append(changes, fmt.Sprintf(v.format, v.from, v.to))
		}
	}
	if was.ACL.WithMode(is.Mode) != is.ACL {
		changes = append(changes, "ACL")
	}
	if was.DefaultACL != is.DefaultACL {
		changes = append(changes, "default ACL")
	}
	if changes != nil {
		t.tx.Note(c.Export, &schema.AuditRecord{Op: schema.AuditSetAttr, Ino: is.Ino, Detail: strings.Join(changes, ", ")})
	}
}
