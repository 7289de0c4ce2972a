package volume

import (
	"encoding/binary"
	"math"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/predecessor"
	"holdfast/internal/wire/xdr"
)

// A client that was listing a directory during a switch continues with a cookie of the predecessor.
// That is no position in the volume's order, so the listing must fail. The protocol's means for
// this do not work with Linux. It hides NFS4ERR_BAD_COOKIE from the program, and it keeps one
// verifier for each directory, so it presents an old cookie with the new verifier as soon as
// another program has listed the directory.
//
// The cookie itself must therefore show where it comes from, even after its entry was removed. Any
// number from an entry's cookie up to that of the next entry is the same position, so inherited
// directories give out one that ends in cookieTag. In the rare case that the next entry is too
// close for that, the cookie stays as it is, and is recognized by those entries.
const (
	cookieTagMask = 1<<24 - 1
	cookieTag     = 0xffffa5

	// inheritedVerifier is the cookie verifier for mounts from before a switch.
	inheritedVerifier = 0x486f6c6466617374
	// ext4EndCookie is the cookie of the last entry in ext4. It is the end in our order too.
	ext4EndCookie = math.MaxInt64
)

// ErrForeignCookie fails a listing that began on the predecessor. Clients pass it to the program.
const ErrForeignCookie = nfsstatus.ErrIO

// tagCookie returns cookie with cookieTag in its low bits, unless that would lower it.
func tagCookie(cookie uint64) uint64 {
	tagged := (cookie &^ cookieTagMask) | cookieTag
	return max(cookie, tagged)
}

// Cookies checks and encodes the cookies of one READDIR.
type Cookies struct {
	// Verifier is the directory's cookie verifier. It never changes, because cookies are hashes of
	// names and stay valid forever.
	Verifier uint64
	// Inherited means that the client may have cookies of the predecessor for the directory.
	Inherited bool

	tx  *Tx
	dir *schema.Inode
	// lastCookie is the cookie of the entry that was encoded last, at the offset lastOffset.
	lastCookie uint64
	lastOffset int
}

// Cookies starts a READDIR of the directory h. dir is nil in the pseudo file system.
func (tx *Tx) Cookies(h schema.Handle, dir *schema.Inode) Cookies {
	cookies := Cookies{tx: tx, dir: dir}
	if h.Via == 0 || tx.Predecessor() == nil {
		// The client's mount does not date from a predecessor, so all its cookies are the volume's.
		return cookies
	}

	// Replicas record the replies to logged calls, so those must not differ from an older
	// release's until the cluster version allows it.
	mayTag := tx.ReadOnly() || tx.Version() >= clusterversion.ForeignCookies
	pseudo := dir == nil
	inheritedDir := !pseudo && dir.Former != "" && dir.IsCurrent()
	cookies.Verifier = inheritedVerifier
	cookies.Inherited = mayTag && (pseudo || inheritedDir)
	return cookies
}

// Check returns an error if the listing cannot continue at cookie, because the predecessor gave
// that cookie out. verifier is the cookie verifier that the client has sent. In an Inherited
// directory of the pseudo file system, every cookie passes, and the caller must check it.
func (c *Cookies) Check(cookie, verifier uint64) nfsstatus.Status {
	switch {
	case cookie == 0 || c.Verifier == 0:
		// The listing starts anew, or the mount does not date from the predecessor.
		return nfsstatus.OK
	case !c.Inherited:
		return c.checkVerifier(verifier)
	case c.dir == nil || cookie == ext4EndCookie:
		return nfsstatus.OK
	case cookie >= schema.EndCookie:
		// The volume's own cookies are lower.
		return ErrForeignCookie
	case cookie&cookieTagMask == cookieTag || c.mayBeOfRelease10(cookie):
		return nfsstatus.OK
	}

	// The volume gives out a cookie without the tag only if an entry lies too close behind it.
	found := false
	status := c.tx.meta.Dirents.Scan(c.dir.Ino, cookie, tagCookie(cookie)+1, func(uint64, *schema.Dirent) bool {
		found = true
		return false
	})
	if status == nfsstatus.OK && !found {
		return ErrForeignCookie
	}
	return status
}

// Held reports whether a listing that begins at cookie must wait; see Volume.HoldListings.
func (c *Cookies) Held(cookie uint64) bool {
	return cookie == 0 && c.Verifier != 0 && c.tx.holdsListings()
}

// checkVerifier implements Check for a directory whose cookies have no tags.
func (c *Cookies) checkVerifier(verifier uint64) nfsstatus.Status {
	if verifier == c.Verifier {
		return nfsstatus.OK
	}

	// Linux before 5.12 forgets the verifier, but not the cookie, whenever a directory changes, so
	// a mismatch counts only in an unchanged directory.
	pseudo := c.dir == nil
	if pseudo || c.tx.unchangedSinceSwitch(c.dir) {
		return nfsstatus.ErrBadCookie
	}
	return nfsstatus.OK
}

// mayBeOfRelease10 reports whether a leader of release 1.0, which does not tag cookies, may have
// given out this one for an entry that has been removed since.
func (c *Cookies) mayBeOfRelease10(cookie uint64) bool {
	upgrading := c.tx.Version() < clusterversion.ForeignCookies
	looksLikeHash := cookie > math.MaxUint32 && cookie&schema.MaxOrdinal == 0
	return upgrading && looksLikeHash && !c.tx.unchangedSinceSwitch(c.dir)
}

// Advance must be called for each entry before it is encoded, even if it then does not fit. It
// takes the tag off the previous cookie if a listing that continued there would skip this entry.
func (c *Cookies) Advance(reply *xdr.Encoder, cookie uint64) {
	if c.lastCookie != 0 && cookie <= tagCookie(c.lastCookie) {
		binary.BigEndian.PutUint64(reply.Bytes()[c.lastOffset:], c.lastCookie)
	}
}

// Encode appends the cookie of an entry to the reply, with the tag if the directory is inherited.
func (c *Cookies) Encode(reply *xdr.Encoder, cookie uint64) {
	// The pseudo file system has no tags, and neither have "." and "..".
	if !c.Inherited || c.dir == nil || cookie < schema.FirstCookie {
		reply.Uint64(cookie)
		return
	}

	// Advance may have to take the tag off again.
	c.lastCookie = cookie
	c.lastOffset = reply.Len()
	reply.Uint64(tagCookie(cookie))
}

// unchangedSinceSwitch reports whether inode is as the predecessor left it. The volume must have a
// predecessor.
func (tx *Tx) unchangedSinceSwitch(inode *schema.Inode) bool {
	return inode.Former != "" && inode.Change <= tx.Predecessor().Index
}

// Ctime3 returns the ctime of inode for an NFSv3 client that comes from the handle h. If the
// client's mount dates from the predecessor, an inherited directory that has not changed since gets
// a slightly later time. NFSv3 has no change attribute, so the client would otherwise keep the part
// of a listing that it has cached from the predecessor. Each new listing would then fail where that
// part ends.
func (tx *Tx) Ctime3(h schema.Handle, inode *schema.Inode) int64 {
	inheritedDir := h.Via != 0 && inode.Type == schema.TypeDir && tx.Predecessor() != nil
	if inheritedDir && tx.outdatesListing(inode) {
		// This differs from the predecessor's time, and from the one below.
		return inode.Ctime + 2
	}
	if inheritedDir && tx.unchangedSinceSwitch(inode) && tx.Version() >= clusterversion.ForeignCookies {
		// One nanosecond is enough to make the client drop its cache.
		return inode.Ctime + 1
	}
	return inode.Ctime
}

// HoldListings says whether new listings on mounts of the predecessor must wait, so that none is in
// progress when a switch is undone. That server would take the volume's cookies for its own. No
// cookie can prevent that: with one that is no valid offset, seekdir(3) fails on Linux clients.
//
// The hold is not replicated, and so must affect only read-only transactions.
func (v *Volume) HoldListings(held bool) { v.listingsHeld.Store(held) }

// holdsListings reports whether HoldListings is in effect. A write ends that, because it rules out
// an undo.
func (tx *Tx) holdsListings() bool {
	if !tx.v.listingsHeld.Load() || !tx.ReadOnly() {
		return false
	}
	former := tx.Predecessor()
	return former.In(predecessor.Grace, predecessor.Switched) && !former.Written
}

// outdatesListing reports whether inode is a directory that must look changed, so that clients drop
// its cached listing. They would otherwise begin new listings without a request that can be held.
func (tx *Tx) outdatesListing(inode *schema.Inode) bool {
	return inode.Type == schema.TypeDir && tx.holdsListings() && tx.unchangedSinceSwitch(inode)
}
