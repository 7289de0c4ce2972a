package namespace

import (
	"fmt"
	"strings"

	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/exportfs"
)

// audits reports whether a caller's changes go to the audit log. The volume's own changes, for
// which cred is nil, never do.
func (t *Tree) audits(cred *schema.Cred) bool {
	return cred != nil && t.tx.Audits(cred.Export, exportfs.AuditChanges)
}

// auditName records in the audit log that inode has gained or lost a name in dir. op is
// schema.AuditCreate, schema.AuditLink or schema.AuditRemove.
func (t *Tree) auditName(cred *schema.Cred, op string, dir *schema.Inode, name string, inode *schema.Inode) {
	if !t.audits(cred) {
		return
	}

	record := schema.AuditRecord{
		Op:     op,
		At:     schema.Place{Dir: dir.Ino, Name: name},
		Ino:    inode.Ino,
		Detail: typeNames[inode.Type],
	}
	switch {
	case op == schema.AuditLink:
		// The name is the link's destination. An empty At stands for the path that the file has.
		record.To = record.At
		record.At = schema.Place{}
	case op == schema.AuditCreate && inode.Type == schema.TypeSymlink:
		record.Detail += " to " + inode.Target
	case op == schema.AuditCreate:
		record.Detail += fmt.Sprintf(", mode %04o, owner %d, group %d", inode.Mode, inode.UID, inode.GID)
	}
	t.tx.NoteAudit(cred.Export, &record)
}

var typeNames = [...]string{
	schema.TypeFile:    "file",
	schema.TypeDir:     "directory",
	schema.TypeBlock:   "block device",
	schema.TypeChar:    "character device",
	schema.TypeSymlink: "symbolic link",
	schema.TypeSocket:  "socket",
	schema.TypeFIFO:    "FIFO",
}

// auditRename records a completed rename in the audit log.
func (t *Tree) auditRename(cred *schema.Cred, op *renameOp, oldName string) {
	if !t.audits(cred) {
		return
	}

	record := schema.AuditRecord{
		Op:     schema.AuditRename,
		At:     schema.Place{Dir: op.fromDir.Ino, Name: oldName},
		To:     schema.Place{Dir: op.toDir.Ino, Name: op.newName},
		Ino:    op.inode.Ino,
		Detail: typeNames[op.inode.Type],
	}
	if op.replacesEntry() {
		record.Replaced = op.replaced.Ino
		record.Detail += ", replacing another"
	}
	t.tx.NoteAudit(cred.Export, &record)
}

// auditPermissions records how the permissions and owners of a file have changed, if they have.
func (t *Tree) auditPermissions(cred *schema.Cred, before, after *schema.Inode) {
	if !t.audits(cred) {
		return
	}

	var changes []string
	if before.Mode != after.Mode {
		changes = append(changes, fmt.Sprintf("mode %04o to %04o", before.Mode, after.Mode))
	}
	if before.UID != after.UID {
		changes = append(changes, fmt.Sprintf("owner %d to %d", before.UID, after.UID))
	}
	if before.GID != after.GID {
		changes = append(changes, fmt.Sprintf("group %d to %d", before.GID, after.GID))
	}
	// A chmod changes the ACL too, which is not listed separately.
	if before.ACL.WithMode(after.Mode) != after.ACL {
		changes = append(changes, "ACL")
	}
	if before.DefaultACL != after.DefaultACL {
		changes = append(changes, "default ACL")
	}

	if changes != nil {
		record := schema.AuditRecord{Op: schema.AuditSetAttr, Ino: after.Ino, Detail: strings.Join(changes, ", ")}
		t.tx.NoteAudit(cred.Export, &record)
	}
}
