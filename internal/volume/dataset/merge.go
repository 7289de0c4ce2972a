package dataset

import (
	"crypto/sha256"
	"fmt"
	"path"
	"regexp"
	"slices"
	"strings"

	"holdfast/internal/base/cause"
	"holdfast/internal/volume/acl"
	"holdfast/internal/volume/namespace"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/exportfs"
	"holdfast/internal/wire/nfsstatus"
)

// Merge restores entries of one directory from a scratch dataset, and keeps the directory. It needs
// clusterversion.RestoresInPlace. Its invariants are:
//
//   - It changes no directory but Dir, and only while that is at Path. It follows no symbolic link.
//   - It deletes no file. What loses its name goes to a directory that only one user can enter.
//   - It can be repeated, and a step that is done then does nothing. After a refusal, some steps
//     may be done.
type Merge struct {
	Path []byte     `json:"path,omitzero"`
	Dir  schema.Ino `json:"dir,omitzero"`
	// From is the directory that has the restored entries, in the dataset at Scratch.
	Scratch string     `json:"scratch,omitzero"`
	From    schema.Ino `json:"from,omitzero"`
	// Attributes gives Dir the owner, mode, ACLs and extended attributes of From, before any step.
	Attributes bool `json:"attributes,omitzero"`
	// IfEmpty refuses the command if Dir has an entry.
	IfEmpty bool `json:"ifEmpty,omitzero"`
	// Close leaves Dir open only to a user that owns both it and From, before any step.
	Close bool        `json:"close,omitzero"`
	Steps []MergeStep `json:"steps,omitzero"`
	Aside Aside       `json:"aside,omitzero"`
	// Source names the snapshot or the backup, for the audit log.
	Source string `json:"source,omitzero"`
}

// MergeStep concerns one name in Merge.Dir.
type MergeStep struct {
	Name []byte `json:"name,omitzero"`
	// Entry is the entry of Merge.From that gets the name. Without one, the step only sets Present
	// aside, if that still has the name.
	Entry   []byte     `json:"entry,omitzero"`
	Present schema.Ino `json:"present,omitzero"`
	// Replace sets aside whatever has the name. Otherwise a name that is taken is a conflict.
	Replace bool `json:"replace,omitzero"`
	// Twin, if not 0, is a file that is equal to Entry and was a hard link to it. It gets the name
	// instead, if it can.
	Twin schema.Ino `json:"twin,omitzero"`
	// LinksAside counts the other names of Present that have been set aside before.
	LinksAside uint32 `json:"linksAside,omitzero"`
}

// Aside says where a restore keeps the files that it displaces. Each owner has a directory in Top,
// below which a file has its former path, followed by AsideSuffix.
type Aside struct {
	// Top is the innermost export, so that the files stay with the same clients.
	Top  string `json:"top,omitzero"`
	Date string `json:"date,omitzero"`
	// Secret is random, so that the directories' names cannot be guessed.
	Secret string `json:"secret,omitzero"`
	// Keeper, if set, gets the files whose owners may be unable to reach them: all but root's.
	Keeper *uint32 `json:"keeper,omitzero"`
}

const (
	// AsidePrefix starts the names of the owners' directories. Its dot hides them from "*".
	AsidePrefix = ".replaced-"
	// AsideSuffix keeps a file from matching its extension, and marks it as a leftover for programs
	// such as run-parts.
	AsideSuffix = "~"

	// maxAsideAttempts is the number of names that are tried for a file or a directory.
	maxAsideAttempts = 16
	// maxAsideLevels is about the number of directories that one Merge looks up or creates.
	maxAsideLevels = 1024
)

// dirName returns a name for an owner's directory. Only tampering makes attempt exceed 0.
func (a *Aside) dirName(owner uint32, attempt int) string {
	return fmt.Sprintf("%s%s-%.8x", AsidePrefix, a.Date, sha256.Sum256(fmt.Append(nil, a.Secret, owner, attempt)))
}

// keeperOf returns the user that gets an owner's files.
func (a *Aside) keeperOf(owner uint32) uint32 {
	if a.Keeper != nil && owner != 0 {
		return *a.Keeper
	}
	return owner
}

// DirOf returns the path of the directory for an owner's files.
func (a *Aside) DirOf(owner uint32) string {
	return path.Join(a.Top, a.dirName(a.keeperOf(owner), 0 /* attempt */))
}

// PathOf returns where a file that is no directory is kept, unless that path is taken.
func (a *Aside) PathOf(file string, owner uint32) string {
	dir, name := path.Split(strings.TrimPrefix(file, a.Top))
	return path.Join(a.DirOf(owner), dir, asideName(name, 0 /* attempt */, AsideSuffix))
}

var asideDirName = regexp.MustCompile(`^` + regexp.QuoteMeta(AsidePrefix) + `\d{4}-\d\d-\d\d-[0-9a-f]{16}$`)

// IsAsideDir reports whether an entry at the top of an export looks like a directory of Aside. Any
// user can make one, or add to their own.
func IsAsideDir(name string, inode *schema.Inode) bool {
	return isPrivateDir(inode) && asideDirName.MatchString(name)
}

func isPrivateDir(inode *schema.Inode) bool {
	return inode.Type == schema.TypeDir && inode.Mode&0o077 == 0
}

// asideName returns a name with a suffix, and with a number after the first attempt.
func asideName(name string, attempt int, suffix string) string {
	if attempt > 0 {
		suffix = fmt.Sprint(".", attempt+1, suffix)
	}
	return name[:min(len(name), schema.MaxNameBytes-len(suffix))] + suffix
}

// SetsAside reports whether the merge may take a name from a file. m may be nil.
func (m *Merge) SetsAside() bool {
	return m != nil && slices.ContainsFunc(m.Steps, func(step MergeStep) bool { return step.Replace })
}

// describe implements Command.Describe.
func (m *Merge) describe() (subject, text string) {
	subject = string(m.Path)
	switch {
	case m.Close:
		return subject, "close it while it is restored from " + m.Source
	case len(m.Steps) == 0:
		return subject, "restore its attributes from " + m.Source
	case len(m.Steps) > 1 || m.Attributes:
		text = fmt.Sprintf("restore %d of its names from %s", len(m.Steps), m.Source)
	case len(m.Steps[0].Entry) == 0:
		return path.Join(subject, string(m.Steps[0].Name)), "set it aside, because it is not in " + m.Source
	default:
		subject = path.Join(subject, string(m.Steps[0].Name))
		text = "restore it from " + m.Source
	}

	if m.SetsAside() {
		text += ", and set aside what is there"
	}
	return subject, text
}

// merger applies one Merge.
type merger struct {
	*Manager
	cmd       *Merge
	dir, from *schema.Inode // from is nil if the command has no use for it
	top       *schema.Inode // Aside.Top
	// asideDirs holds the counterpart of dir for each owner, and levels the work that finding them
	// has taken.
	asideDirs map[uint32]*schema.Inode
	levels    int
}

// Merge applies a Merge command.
func (dm *Manager) Merge(cmd *Merge) *cause.Error {
	m := &merger{Manager: dm, cmd: cmd, asideDirs: map[uint32]*schema.Inode{}}
	if refusal := m.resolve(); refusal != nil {
		return refusal
	}

	if cmd.IfEmpty && m.dir.Entries > 0 {
		return schema.Refuse(cause.Conflict, "%q has just got new entries", cmd.Path)
	}
	if cmd.Close {
		if status := m.closeDir(); status != nfsstatus.OK {
			return m.refusalFor(status, string(cmd.Path))
		}
	}
	if cmd.Attributes {
		if status := m.copyAttributes(); status != nfsstatus.OK {
			return m.refusalFor(status, string(cmd.Path))
		}
	}

	// A step that must wait does not end the loop, so that all delegations are recalled together.
	// Nor does a name that is taken, which concerns no other step.
	var waiting, taken *cause.Error
	for i := range cmd.Steps {
		step := &cmd.Steps[i]
		if dm.tx.Overloaded() || m.levels > maxAsideLevels {
			return schema.Refuse(cause.Busy, "the restore of %q needs another step", cmd.Path)
		}

		status := m.apply(step)
		if status == nfsstatus.OK {
			continue
		}
		refusal := m.refusalFor(status, path.Join(string(cmd.Path), string(step.Name)))
		switch status {
		case nfsstatus.ErrDelay:
			waiting = refusal
		case nfsstatus.ErrExist:
			taken = refusal
		default:
			return refusal
		}
	}

	if waiting != nil {
		return waiting
	}
	return taken
}

// resolve finds and checks the command's directories.
func (m *merger) resolve() (refusal *cause.Error) {
	cmd := m.cmd
	dir := string(cmd.Path)
	m.dir, refusal = m.resolvePath(dir)
	if refusal != nil || m.dir.Ino != cmd.Dir || m.dir.Type != schema.TypeDir {
		return schema.Refuse(cause.Conflict, "%q has just been moved or replaced", dir)
	}
	if refusal := m.checkChangeable(m.dir); refusal != nil {
		return refusal
	}

	if dir != cmd.Aside.Top && !exportfs.IsBelow(dir, cmd.Aside.Top) {
		return schema.Refuse(cause.Invalid, "%q is not in %s", dir, cmd.Aside.Top)
	}
	if m.top, refusal = m.resolvePath(cmd.Aside.Top); refusal != nil {
		return refusal
	}

	takesEntry := func(step MergeStep) bool { return len(step.Entry) > 0 }
	if !cmd.Attributes && !cmd.Close && !slices.ContainsFunc(cmd.Steps, takesEntry) {
		return nil
	}
	scratch, refusal := m.tx.Datasets.At(cmd.Scratch)
	if refusal != nil {
		return refusal
	}
	from, status := m.tx.Newest(cmd.From)
	inScratch := status == nfsstatus.OK && from.Dataset == scratch.Root && from.Type == schema.TypeDir
	if !inScratch || m.tx.Datasets.Exported(cmd.Scratch) {
		return schema.Refuse(cause.NotFound, "the restored files for %q are gone", dir)
	}
	m.from = from
	return m.checkChangeable(from)
}

func (m *merger) refusalFor(status nfsstatus.Status, file string) *cause.Error {
	switch status {
	case nfsstatus.ErrDelay:
		return schema.Refuse(cause.Busy, "%q is delegated to a client, or space is still being freed", file)
	case nfsstatus.ErrExist:
		return schema.Refuse(cause.Conflict, "a client has just taken the name for %q", file)
	case nfsstatus.ErrNoSpace, nfsstatus.ErrDQuot:
		return schema.Refuse(cause.NoSpace, "volume %s or a quota has no space for %q", m.tx.Base.Name, file)
	}
	return schema.Refuse(cause.Conflict, "%q cannot be changed: %v", file, status)
}

// closeDir implements Merge.Close.
func (m *merger) closeDir() nfsstatus.Status {
	attr := namespace.SetAttr{Mode: new(m.dir.Mode &^ 0o077)}
	if m.dir.UID != m.from.UID {
		attr.UID = new(uint32(0))
	}
	_, status := m.tree.SetAttr(nil /* cred */, m.dir, attr, true /* canWrite */)
	return status
}

// copyAttributes implements Merge.Attributes.
func (m *merger) copyAttributes() nfsstatus.Status {
	from := *m.from
	attr := namespace.SetAttr{
		Mode: &from.Mode, UID: &from.UID, GID: &from.GID, ACL: &from.ACL, DefaultACL: &from.DefaultACL,
	}
	dir, status := m.tree.SetAttr(nil /* cred */, m.dir, attr, true /* canWrite */)
	if status != nfsstatus.OK {
		return status
	}

	// The removals come first, because the two sets together may exceed the limit.
	wanted := m.tx.AllXattrs(m.from)
	values := make(map[string]string, len(wanted))
	for _, xattr := range wanted {
		values[xattr.Name] = string(xattr.Value)
	}
	for _, xattr := range m.tx.AllXattrs(dir) {
		if value, stays := values[xattr.Name]; stays && value == string(xattr.Value) {
			delete(values, xattr.Name)
		} else if _, status := m.tree.RemoveXattr(nil /* cred */, dir, xattr.Name); status != nfsstatus.OK {
			return status
		}
	}

	for _, xattr := range wanted {
		if _, missing := values[xattr.Name]; !missing {
			continue
		}
		_, status := m.tree.SetXattr(nil /* cred */, dir, xattr.Name, xattr.Value, namespace.XattrEither)
		if status != nfsstatus.OK {
			return status
		}
	}
	return nfsstatus.OK
}

// entryOf returns the file that has a name in a directory, or nil. Unlike a lookup, it never finds
// "..". The transaction keeps any error of the disk.
func (m *merger) entryOf(dir *schema.Inode, name string) *schema.Inode {
	_, entry, found, _ := m.tx.Dirents.Find(dir.Ino, name)
	if !found {
		return nil
	}
	inode, _ := m.tx.Newest(entry.Ino)
	return inode
}

// apply makes one step, unless it is done or has become pointless.
func (m *merger) apply(step *MergeStep) nfsstatus.Status {
	name := string(step.Name)
	present := m.entryOf(m.dir, name)
	if len(step.Entry) == 0 {
		if present == nil || present.Ino != step.Present {
			return nfsstatus.OK
		}
		return m.displace(step, present, func() nfsstatus.Status { return nfsstatus.OK })
	}

	restored := m.entryOf(m.from, string(step.Entry))
	if restored == nil {
		return nfsstatus.OK
	}
	put := func() nfsstatus.Status { return m.put(step, restored) }
	switch {
	case present == nil:
		return put()
	case present.Ino == step.Twin:
		return nfsstatus.OK
	case !step.Replace:
		return nfsstatus.ErrExist
	}
	return m.displace(step, present, put)
}

// put gives a step's name, which is free, to the restored file or its twin.
func (m *merger) put(step *MergeStep, restored *schema.Inode) nfsstatus.Status {
	if step.Twin != 0 {
		twin, status := m.tx.Newest(step.Twin)
		stillEqual := status == nfsstatus.OK && twin.Mtime == restored.Mtime && twin.Mode == restored.Mode
		if stillEqual {
			status := m.tree.Link(nil /* cred */, twin, m.dir, string(step.Name))
			if status == nfsstatus.OK || status == nfsstatus.ErrDelay {
				return status
			}
		}
	}
	return m.tree.Rename(nil /* cred */, m.from, string(step.Entry), m.dir, string(step.Name))
}

// displace sets aside the file that has a step's name, and calls put. If that fails, the file gets
// its name back.
func (m *merger) displace(step *MergeStep, present *schema.Inode, put func() nfsstatus.Status) nfsstatus.Status {
	name := string(step.Name)
	keeper := m.cmd.Aside.keeperOf(present.UID)
	aside, status := m.asideDir(keeper)
	if status != nfsstatus.OK {
		return status
	}

	// An empty directory is only recorded there. If it were moved, its mounts would follow it, and
	// new work would land among the leftovers.
	if present.Type == schema.TypeDir && present.Entries == 0 {
		numbered := func(attempt int) string { return asideName(name, attempt, "" /* suffix */) }
		if _, status := m.privateDir(aside, keeper, numbered); status != nfsstatus.OK {
			return status
		}
		if status := m.tree.Remove(nil /* cred */, m.dir, name, namespace.RemoveDir); status != nfsstatus.OK {
			return status
		}
		return put()
	}

	kept, status := m.freeName(aside, name)
	if status != nfsstatus.OK {
		return status
	}
	if status := m.tree.Rename(nil /* cred */, m.dir, name, aside, kept); status != nfsstatus.OK {
		return status
	}
	if status := put(); status != nfsstatus.OK {
		// The way back needs nothing that the first rename has not already obtained.
		_ = m.tree.Rename(nil /* cred */, aside, kept, m.dir, name)
		return status
	}

	m.disarm(step, present)
	return nfsstatus.OK
}

// RunBits are the bits of a mode by which a file can be run, or with another user's rights.
const RunBits = 0o6111

// disarm clears the RunBits of a file that has been set aside. One that is still in use under
// another name keeps them. Only a user that could reach it has the new name.
func (m *merger) disarm(step *MergeStep, file *schema.Inode) {
	linksAside := uint32(1)
	if file.Ino == step.Present {
		linksAside += step.LinksAside
	}
	if file.Type != schema.TypeFile || file.Mode&RunBits == 0 || file.Nlink > linksAside {
		return
	}

	// This needs nothing that the rename has not already obtained.
	mode := file.Mode &^ RunBits
	_, _ = m.tree.SetAttr(nil /* cred */, file, namespace.SetAttr{Mode: &mode}, true /* canWrite */)
}

// freeName returns an unused name in dir for a file that is being set aside.
func (m *merger) freeName(dir *schema.Inode, name string) (string, nfsstatus.Status) {
	for attempt := range maxAsideAttempts {
		if candidate := asideName(name, attempt, AsideSuffix); m.entryOf(dir, candidate) == nil {
			return candidate, nfsstatus.OK
		}
	}
	return "", nfsstatus.ErrExist
}

// asideDir returns the directory for an owner's files from m.dir, and creates it if necessary.
func (m *merger) asideDir(owner uint32) (*schema.Inode, nfsstatus.Status) {
	if dir := m.asideDirs[owner]; dir != nil {
		return dir, nfsstatus.OK
	}

	aside := &m.cmd.Aside
	dir, status := m.privateDir(m.top, owner, func(attempt int) string { return aside.dirName(owner, attempt) })
	below := strings.TrimPrefix(string(m.cmd.Path), aside.Top)
	for name := range strings.FieldsFuncSeq(below, func(r rune) bool { return r == '/' }) {
		if status != nfsstatus.OK {
			break
		}
		numbered := func(attempt int) string { return asideName(name, attempt, "" /* suffix */) }
		dir, status = m.privateDir(dir, owner, numbered)
	}

	if status == nfsstatus.OK {
		m.asideDirs[owner] = dir
	}
	return dir, status
}

// privateDir finds or creates a directory in parent that only an owner can enter. It passes over
// any name under which a user has put something else.
func (m *merger) privateDir(
	parent *schema.Inode, owner uint32, nameFor func(attempt int) string,
) (*schema.Inode, nfsstatus.Status) {
	m.levels++
	for attempt := range maxAsideAttempts {
		name := nameFor(attempt)
		dir := m.entryOf(parent, name)
		if dir == nil {
			return m.createPrivateDir(parent, name, owner)
		}
		if isPrivateDir(dir) && dir.UID == owner && dir.Dataset == parent.Dataset {
			return dir, nfsstatus.OK
		}
	}
	return nil, nfsstatus.ErrExist
}

func (m *merger) createPrivateDir(parent *schema.Inode, name string, owner uint32) (*schema.Inode, nfsstatus.Status) {
	mode := uint32(0o700)
	var noACL acl.ACL
	attr := namespace.SetAttr{Mode: &mode, ACL: &noACL, DefaultACL: &noACL}
	dir, status := m.tree.Mkdir(nil /* cred */, parent, name, attr)
	if status != nfsstatus.OK {
		return nil, status
	}

	// The owner comes second, because that user's full quota must not keep a file from returning.
	return m.tree.SetAttr(nil /* cred */, dir, namespace.SetAttr{Mode: &mode, UID: &owner}, true /* canWrite */)
}
