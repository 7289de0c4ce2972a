package copier

import (
	"context"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"

	"holdfast/internal/volume/acl"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/snapdiff"
	"holdfast/internal/wire/nfsclient"
)

// The bits of stamp.losses, in the order of lossReasons.
const (
	lostOwner = 1 << iota
	lostXattrs
	lostACL
	narrowedACL
	hiddenACL
	lostHandle
	// These are reported once for each export.
	unshownACL
	unshownXattrs

	// Each pass tries these again, since an administrator may have helped.
	curableLosses = lostOwner | lostXattrs | lostACL | lostHandle
)

// Parts of a file's mode.
const (
	ownerBits         = 0o700
	groupAndOtherBits = 0o077
	permissionBits    = 0o777
)

// lossReasons describes the losses that are reported for each file, by the number of their bit.
var lossReasons = [...]string{
	"owned by nobody, because the nodes do not know the name of the owner or group; add it to them, " +
		"or let the old server offer NFSv3",
	"without some extended attributes, which are unreadable or too large",
	"accessible only to its owner, because its ACL has unknown names or cannot be translated",
	"its NFSv4 ACL became a POSIX ACL, which may allow less, and has no separate rights such as to delete",
	"without any ACL that it may have, because the old server offers only NFSv3, and shows no ACLs",
	"stale for some of the mounted clients, because the old server does not show it with each version of NFS and in " +
		"each export",
}

// reportLosses adds the losses of a file to the result of the pass. losses is a set of bits such as
// lostOwner.
func (t *tree) reportLosses(path string, losses uint64) {
	for i, reason := range lossReasons {
		if losses&(1<<i) != 0 {
			t.noteProblem(path, reason)
		}
	}

	if path == t.path && losses&unshownACL != 0 {
		t.noteProblem(path, "without ACLs, because the old server shows none in this export. "+
			"If its disk has any, their files get only the mode, which may allow more")
	}
	if path == t.path && losses&unshownXattrs != 0 {
		t.warn("the old server shows no extended attributes in %s, so any that its disk has are not copied", path)
	}
}

// attributes returns the attributes that a file gets in the volume. losses has a bit, such as
// lostACL, for each kind of attribute that cannot be carried over.
func (t *tree) attributes(ctx context.Context, source *file) (attr snapdiff.FileAttr, losses uint64, err error) {
	from := &source.attr
	attr = basicAttributes(from)

	var handle3 nfsclient.Handle
	if i := slices.IndexFunc(t.ways, func(w *way) bool { return w.v3 }); i >= 0 {
		handle3 = source.handles[i]
	}

	if attr.Type == schema.TypeSymlink {
		attr.Target, err = t.mainReader().ReadLink(ctx, from.Handle)
		attr.Size = uint64(len(attr.Target))
	} else {
		losses, err = t.addExtras(ctx, source, handle3, &attr)
	}
	if err != nil {
		return attr, losses, err
	}

	ownerLoss, err := t.resolveOwners(ctx, from, handle3, &attr)
	return attr, losses | ownerLoss, err
}

// basicAttributes converts the attributes that a listing has.
func basicAttributes(from *nfsclient.Attr) snapdiff.FileAttr {
	attr := snapdiff.FileAttr{
		Type:  schema.FileType(from.Type),
		Mode:  from.Mode & schema.ModeBits,
		UID:   from.UID,
		GID:   from.GID,
		Atime: from.Atime,
		Mtime: from.Mtime,
		Ctime: from.Ctime,
		Btime: from.Btime,
	}
	if attr.Btime == 0 {
		// The server has shown no time of creation, so the earliest known change stands in for it.
		attr.Btime = min(from.Mtime, from.Ctime)
	}

	switch attr.Type {
	case schema.TypeFile:
		attr.Size = from.Size
	case schema.TypeBlock, schema.TypeChar:
		attr.Rdev = from.Rdev
	}
	return attr
}

// resolveOwners sets the UID and the GID in attr, if NFSv4 has shown names in their place. handle3
// is the file's handle in NFSv3, if any.
func (t *tree) resolveOwners(
	ctx context.Context, from *nfsclient.Attr, handle3 nfsclient.Handle, attr *snapdiff.FileAttr,
) (loss uint64, err error) {
	if from.Owner == "" && from.Group == "" {
		return 0, nil
	}

	// NFSv3 always shows the numbers.
	if handle3 != "" {
		numeric, err := t.oldServer.V3.GetAttr(ctx, handle3)
		attr.UID = numeric.UID
		attr.GID = numeric.GID
		return 0, err
	}

	userKnown := true
	if from.Owner != "" {
		attr.UID, userKnown = t.idOf(ctx, from.Owner, false /* group */)
	}
	groupKnown := true
	if from.Group != "" {
		attr.GID, groupKnown = t.idOf(ctx, from.Group, true /* group */)
	}
	if userKnown && groupKnown {
		return 0, nil
	}

	// The mode and the ACLs would apply to other users than before.
	attr.Mode &= ownerBits
	attr.ACL = ""
	attr.DefaultACL = ""
	return lostOwner, nil
}

// idOf returns the UID, or with group the GID, for an owner's name in NFSv4. For an unknown name,
// it returns nfsclient.UnknownID and false.
func (t *tree) idOf(ctx context.Context, name string, group bool) (uint32, bool) {
	if id, err := strconv.ParseUint(name, 10, 32); err == nil {
		return uint32(id), true
	}
	if id, ok := t.Owner(ctx, name, group); ok {
		return id, true
	}
	return nfsclient.UnknownID, false
}

// addExtras adds the ACLs and the extended attributes to attr. handle3 is the file's handle in
// NFSv3, if any.
func (t *tree) addExtras(
	ctx context.Context, source *file, handle3 nfsclient.Handle, attr *snapdiff.FileAttr,
) (losses uint64, err error) {
	isDir := attr.Type == schema.TypeDir
	var extras4 nfsclient.Extras
	if t.ways[0].v4 {
		withXattrs := isDir || attr.Type == schema.TypeFile
		extras4, err = t.oldServer.V4.Extras(ctx, source.attr.Handle, withXattrs)
		if err != nil {
			return 0, err
		}
	}

	allAdded := addXattrs(attr, &extras4)
	if extras4.XattrsLost || !allAdded {
		losses = lostXattrs
	} else if isDir && t.ways[0].v4 && !extras4.HasXattrs {
		// This is reported only for the export's top, so other files need not carry it.
		losses = unshownXattrs
	}

	aclLoss, err := t.addACLs(ctx, attr, &extras4, handle3)
	if err != nil {
		return 0, err
	}
	return losses | aclLoss, nil
}

// addXattrs adds the extended attributes that the volume can store to attr.
func addXattrs(attr *snapdiff.FileAttr, from *nfsclient.Extras) (allAdded bool) {
	allAdded = true
	var sum schema.XattrSummary
	for _, name := range slices.Sorted(maps.Keys(from.Xattrs)) {
		value := from.Xattrs[name]
		next := sum
		next.Add(name, value)

		badName := name == "" || len(name) > schema.MaxXattrNameBytes || strings.Contains(name, "\x00")
		noRoom := next.Bytes > schema.MaxXattrsBytes || next.List > schema.MaxXattrList
		if badName || noRoom || len(value) > schema.MaxXattrBytes {
			allAdded = false
			continue
		}

		sum = next
		attr.Xattrs = append(attr.Xattrs, schema.Xattr{Name: name, Value: value})
	}
	return allAdded
}

// addACLs adds the ACLs to attr, and adjusts its mode to them. extras4 is what NFSv4 has shown.
// handle3 is the file's handle in NFSv3, if any. loss has bits for stamp.losses.
func (t *tree) addACLs(
	ctx context.Context, attr *snapdiff.FileAttr, extras4 *nfsclient.Extras, handle3 nfsclient.Handle,
) (loss uint64, err error) {
	isDir := attr.Type == schema.TypeDir
	access, defaults, loss := t.fromNFS4(ctx, extras4.ACEs, attr.Mode, isDir)

	// NFSv4 shows only a translation of a POSIX ACL, and NFSACL only the mode of a native one. So
	// NFSACL is preferred whenever it shows more than a mode.
	var extras3 nfsclient.Extras
	onlyMode := len(extras4.ACEs) > 0 && loss == 0 && !exceedsMode(access, defaults)
	if handle3 != "" && !onlyMode {
		extras3, err = t.oldServer.V3.Extras(ctx, handle3, false /* xattrs */)
		if err != nil {
			return 0, err
		}

		posixAccess, posixDefaults, ok := fromPOSIX(&extras3, isDir)
		if !ok {
			loss = lostACL
		} else if exceedsMode(posixAccess, posixDefaults) {
			access = posixAccess.WithMode(attr.Mode)
			defaults = posixDefaults
			loss = 0
		}
	}

	switch {
	case loss == lostACL:
		// The ACL may have shut out any user but the owner.
		attr.Mode &^= groupAndOtherBits
		return loss, nil
	case !t.ways[0].v4 && !extras3.HasACL:
		loss = hiddenACL
	case !extras4.HasACL && !extras3.HasACL:
		loss |= unshownACL
	}

	attr.DefaultACL = defaults
	if access != "" {
		attr.Mode = (attr.Mode &^ permissionBits) | access.Mode()
	}
	if access.Extended() {
		attr.ACL = access
	}
	return loss, nil
}

// exceedsMode reports whether the ACLs of a file say more than a mode can.
func exceedsMode(access, defaults acl.ACL) bool {
	return access.Extended() || defaults != ""
}

// fromPOSIX converts the ACLs of NFSACL.
func fromPOSIX(extras *nfsclient.Extras, isDir bool) (access, defaults acl.ACL, ok bool) {
	access, err := fromPOSIXEntries(extras.POSIX)
	if err != nil {
		return access, "", false
	}
	if isDir {
		defaults, err = fromPOSIXEntries(extras.Default)
	}
	return access, defaults, err == nil
}

// fromPOSIXEntries converts one ACL of NFSACL.
func fromPOSIXEntries(from []nfsclient.POSIXEntry) (acl.ACL, error) {
	var entries []acl.Entry
	for _, entry := range from {
		// A value that is too large must not be truncated to a valid one.
		tag := acl.Tag(min(entry.Tag, math.MaxUint8))
		perm := acl.Perm(min(entry.Perm, math.MaxUint8))
		entries = append(entries, acl.Entry{Tag: tag, Perm: perm, ID: entry.ID})
	}
	converted, err := acl.New(entries)
	if err != nil {
		return converted, err
	}

	// The protocol gives every ACL a mask, even one that is only a mode. acl.New has sorted the
	// entries of such an ACL: owner, group, mask, other.
	onlyMode := len(entries) == 4 && entries[1].Perm == entries[2].Perm
	if onlyMode {
		return acl.FromMode(converted.Mode()), nil
	}
	return converted, nil
}

// Parts of an ACE (RFC 8881 section 6.2.1) that package acl does not export.
const (
	aceWriteData   = 0x02
	aceDeleteChild = 0x40
	aceInherited   = 0x80
)

// fromNFS4 translates the NFSv4 ACL of a file with the given mode into POSIX ACLs. access is empty
// if there is no ACL. loss is narrowedACL if the translation is inexact, and lostACL if it is
// impossible.
func (t *tree) fromNFS4(
	ctx context.Context, from []nfsclient.ACE, mode uint32, isDir bool,
) (access, defaults acl.ACL, loss uint64) {
	var aces []acl.ACE
	for _, entry := range from {
		if entry.Type != acl.Allow && entry.Type != acl.Deny {
			// The other types grant nothing. They only have accesses logged.
			loss = narrowedACL
			continue
		}

		ace, ok := t.convertACE(ctx, entry, isDir)
		if !ok {
			return "", "", lostACL
		}
		aces = append(aces, ace)
	}
	if aces == nil {
		return "", "", loss
	}

	access, defaults, err := acl.FromNFS4(aces, isDir)
	if err != nil {
		return "", "", lostACL
	}

	// The translation is exact if translating it back gives the same entries.
	restatesMode := !exceedsMode(access, defaults) && access.Mode() == mode&permissionBits
	exact := restatesMode || slices.Equal(aces, acl.ToNFS4(access, defaults, isDir))
	if !exact {
		loss = narrowedACL
	}
	return access, defaults, loss
}

// convertACE converts an entry that allows or denies. It fails if the principal is unknown.
func (t *tree) convertACE(ctx context.Context, from nfsclient.ACE, isDir bool) (ace acl.ACE, ok bool) {
	// A POSIX ACL does not record that an entry was inherited. The group flag is set again below,
	// for named groups only, so that fromNFS4 can compare the entries with their translation.
	ace = acl.ACE{Type: from.Type, Flags: from.Flags &^ (aceInherited | acl.IdentifierGroup), Access: from.Access}

	// The right to add entries implies that to delete them, unless that is denied.
	if isDir && from.Type == acl.Allow && from.Access&aceWriteData != 0 {
		ace.Access |= aceDeleteChild
	}

	switch from.Principal {
	case "OWNER@":
		ace.Tag = acl.Owner
	case "GROUP@":
		ace.Tag = acl.OwningGroup
	case "EVERYONE@":
		ace.Tag = acl.Other
	default:
		isGroup := from.Flags&acl.IdentifierGroup != 0
		ace.ID, ok = t.idOf(ctx, from.Principal, isGroup)
		if !ok {
			return acl.ACE{}, false
		}

		ace.Tag = acl.User
		if isGroup {
			ace.Tag = acl.Group
			ace.Flags |= acl.IdentifierGroup
		}
	}
	return ace, true
}
