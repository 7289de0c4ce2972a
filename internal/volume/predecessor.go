package volume

import (
	"encoding/json"
	"net/netip"
	"slices"

	"holdfast/internal/base/cause"
	"holdfast/internal/volume/dataset"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/txn"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/predecessor"
)

// A volume may take over the mounted clients of another server; see DESIGN.md. The leader replaces
// that server's handles in a request by the volume's own (Volume.Translate), so that nothing else
// has to know of them. Tx.AppendHandle does the reverse for replies.

// Predecessor returns the server that the volume has taken over from, or nil. It never waits.
func (v *Volume) Predecessor() *schema.Predecessor { return v.base.Predecessor.Load() }

// Predecessor is like Volume.Predecessor.
func (tx *Tx) Predecessor() *schema.Predecessor { return tx.meta.Switch.Predecessor }

// Inherited returns the number of files that have handles of the predecessor.
func (v *Volume) Inherited() uint64 {
	_, state, _ := v.loadStatus()
	return state.Inherited
}

// Translate returns the volume's own handle for old, a handle of its predecessor, or nil if the
// volume has no record of old. The result gives no access beyond the rules of its export.
func (v *Volume) Translate(old []byte) (own []byte, err error) {
	err = v.readYielding(0 /* now */, txn.WholeState, func(tx *Tx) {
		own = nil // An interrupted attempt may have set it.
		if handle, valid := tx.meta.Switch.Translate(old); handle != (schema.Handle{}) {
			own = tx.Handles().Append(make([]byte, 0, schema.HandleBytes), handle)
			if !valid {
				// With a broken seal, the handle only lets a client release what it holds.
				own[schema.HandleBytes-1] ^= 1
			}
		}
		_ = tx.meta.Status() // It records any failed read in tx.meta.Err.
	})
	return own, v.base.ReportDamage(err, false /* stops */)
}

// AppendHandle appends the handle that the client must be given for h. A client takes a file with
// another handle for another file, so a mount that dates from the predecessor gets the
// predecessor's handle for as long as that is valid.
func (tx *Tx) AppendHandle(b []byte, h schema.Handle) []byte {
	// Only a mount that dates from the predecessor has a Via.
	if h.Via != 0 {
		if old := tx.meta.Switch.OldHandle(h); old != "" {
			return append(b, old...)
		}
	}
	return tx.Handles().Append(b, h)
}

// ClientHandle is like AppendHandle for an encoded handle, which a callback is about to name.
func (v *Volume) ClientHandle(own string) (handle string) {
	if v.Predecessor() == nil {
		return own
	}

	handle = own
	v.Peek(func(tx *Tx) {
		if decoded, status := tx.Handles().Decode([]byte(own)); status == nfsstatus.OK {
			handle = string(tx.AppendHandle(nil, decoded))
		}
	})
	return handle
}

// HandleIn returns the handle of inode in an export, for a client that comes from the handle from.
func (tx *Tx) HandleIn(export uint32, from schema.Handle, inode *schema.Inode) schema.Handle {
	return schema.Handle{
		Export: export,
		Ino:    inode.Ino,
		Gen:    tx.Generation(inode),
		Via:    tx.meta.Switch.Via(from.Via, inode),
		Linked: tx.meta.Linked(export, inode),
	}
}

// setPredecessor applies a SetPredecessor. It records the old server, and starts the grace period
// if command.Switch is set, or else the stage of copying.
func (tx *Tx) setPredecessor(command *dataset.SetPredecessor) *cause.Error {
	if err := command.Server.Check(); err != nil {
		return schema.Refuse(cause.Invalid, "%v", err)
	}

	former := tx.Predecessor()
	name := tx.v.base.Name
	switched := former.In(predecessor.Grace, predecessor.Switched)
	repeatsSwitch := switched && command.Switch && former.Stopped == command.Server.Stopped
	if repeatsSwitch {
		// The reply to the first command was lost.
		return nil
	}

	replaceable := former == nil || former.In(predecessor.Copying, predecessor.Withdrawn)
	if !replaceable {
		return schema.Refuse(cause.Conflict, "volume %s has already taken over from %s", name, former.Name)
	}
	if former == nil && tx.holdsFiles() {
		return schema.Refuse(cause.Conflict, "volume %s has files of its own: copy into a new volume", name)
	}
	if command.Switch {
		copyComplete := former != nil && !tx.transferring()
		if !copyComplete {
			return schema.Refuse(cause.Busy, "the copy into volume %s is not complete", name)
		}
	}

	// What was reclaimed in an earlier, withdrawn switch no longer applies.
	if former != nil {
		for i := uint32(0); i < former.Reports; i++ {
			tx.meta.Records.Delete(schema.ReclaimKey(i))
		}
	}

	state := schema.Switch{Stage: predecessor.Copying}
	if command.Switch {
		state.Stage = predecessor.Grace
	}
	tx.meta.Switch.Set(&command.Server, state)
	return nil
}

// transferring reports whether any dataset has an unfinished transfer.
func (tx *Tx) transferring() bool {
	return slices.ContainsFunc(tx.meta.Datasets.All(), func(ds *schema.Dataset) bool { return ds.Transfer != nil })
}

// holdsFiles reports whether the volume has more inodes than the paths of its datasets account for.
func (tx *Tx) holdsFiles() bool {
	dirs := map[string]bool{"/": true}
	for _, ds := range tx.meta.Datasets.All() {
		dirs[ds.Path] = true
		for dir := range schema.Ancestors(ds.Path) {
			dirs[dir] = true
		}
	}
	return tx.meta.State.Inodes > uint64(len(dirs))
}

// setStage applies a SetStage, which ends the grace period (Switched), gives the clients back to
// the old server (Withdrawn), or makes the old handles stale (Retired). Repeating the current stage
// has no effect, and any other stage is refused.
func (tx *Tx) setStage(stage predecessor.Stage) *cause.Error {
	former := tx.Predecessor()
	name := tx.v.base.Name
	if former == nil {
		return schema.Refuse(cause.NotFound, "volume %s has not taken over from another server", name)
	}
	if former.Stage == stage {
		return nil
	}

	switch stage {
	case predecessor.Switched:
		if former.Stage != predecessor.Grace {
			// There is no grace period to end.
			return nil
		}
		tx.meta.Switch.Edit().Stage = stage
		if former.Written {
			// Files that were removed in the grace period have stayed for clients that might
			// have had them open.
			tx.meta.Jobs.Add(schema.JobKey{Kind: schema.JobOrphans})
		}
		return nil

	case predecessor.Withdrawn:
		if former.Written {
			return schema.Refuse(cause.Conflict, "clients have changed files in volume %s, and %s lacks those changes",
				name, former.Name)
		}
		if former.Stage != predecessor.Retired {
			tx.meta.Switch.Edit().Stage = stage
			return nil
		}

	case predecessor.Retired:
		stillCopying := tx.transferring() && former.Stage != predecessor.Switched
		if stillCopying {
			return schema.Refuse(cause.Conflict, "the copy into volume %s is not complete", name)
		}
		if former.Stage == predecessor.Grace {
			return schema.Refuse(cause.Conflict,
				"the clients of volume %s are still reclaiming their locks: wait until the grace period has ended",
				name)
		}
		tx.meta.Switch.Retire()
		return nil
	}
	return schema.Refuse(cause.Conflict, "the switch of volume %s cannot go from the stage %s to %s",
		name, former.Stage, stage)
}

// endSwitch adapts a switch to a new epoch, in which nothing can be reclaimed. takesOver is
// Epoch.TakeOver.
func (tx *Tx) endSwitch(takesOver bool) {
	former := tx.Predecessor()
	if former == nil || former.Index == 0 || former.In(predecessor.Withdrawn) {
		// No switch has taken effect, or it was undone.
		return
	}

	if takesOver && former.Stage != predecessor.Retired {
		// Existing mounts keep working, so the old handles stay valid. Only the grace period ends.
		tx.meta.Switch.Edit().Stage = predecessor.Switched
		return
	}

	// All earlier handles are stale. An earlier retirement is repeated, because a backup may date
	// from before the job had dropped all old handles.
	tx.meta.Switch.Retire()
}

// Grace is the part of a Tx that keeps other requests away from what the clients of the predecessor
// have yet to reclaim (RFC 8881 section 8.4.2.1). Outside the grace period it defers nothing.
type Grace struct {
	tx     *txn.Tx
	caller netip.Addr // of the entry
}

// Active reports whether the volume is in its grace period.
func (g *Grace) Active() bool { return g.tx.Switch.Predecessor.In(predecessor.Grace) }

// Covers reports whether the grace period applies to inode: a client of the predecessor may have
// the file open without having reclaimed it yet.
func (g *Grace) Covers(inode *schema.Inode) bool {
	return inode.Former != "" && g.Active() && !inode.Ino.IsVirtual()
}

// DefersLock reports whether a new lock on inode, or a test for one, must wait, because it may
// conflict with state that is still to be reclaimed. write says whether it is a write lock.
func (g *Grace) DefersLock(inode *schema.Inode, write bool) bool {
	if !g.Covers(inode) {
		return false
	}
	former := g.tx.Switch.Predecessor
	if !former.ClaimsKnown {
		// Any lock may conflict with one that is still to be reclaimed.
		return true
	}

	conflicts := func(claim *predecessor.Claim) bool {
		onlyReads := claim.Kind == predecessor.ReadLock || claim.Kind == predecessor.ReadDelegation
		return write || !onlyReads
	}
	return former.PendingClaim(inode.Number(), conflicts) >= 0
}

// DefersAccess reports whether a client must wait before it opens or changes inode, because another
// has a delegation or a share reservation.
func (g *Grace) DefersAccess(inode *schema.Inode, client netip.Addr, write bool) bool {
	if !g.Covers(inode) {
		return false
	}

	conflicts := func(claim *predecessor.Claim) bool {
		if claim.Kind.IsLock() || claim.Client == client {
			return false
		}
		return write || claim.Kind != predecessor.ReadDelegation
	}
	return g.tx.Switch.Predecessor.PendingClaim(inode.Number(), conflicts) >= 0
}

// NoteReclaimed records that a client has reclaimed got, a lock or a share reservation on inode. It
// must not be called if the same owner has reclaimed got before, because the repetition would be
// taken for another owner's reclaim of an equal lock.
func (g *Grace) NoteReclaimed(inode *schema.Inode, got predecessor.Claim) {
	former := g.tx.Switch.Predecessor
	i := former.PendingClaim(got.Number, func(c *predecessor.Claim) bool { return *c == got })
	if i < 0 {
		// The claim may have been recorded without its client.
		anonymous := got
		anonymous.Client = netip.Addr{}
		i = former.PendingClaim(got.Number, func(c *predecessor.Claim) bool { return *c == anonymous })
	}
	if i >= 0 {
		g.tx.Switch.Edit().Reclaimed = former.Reclaimed.With(i)
	}

	// Volume.Reclaims lists these reports, whether or not the claim was known.
	if former.Reports < predecessor.MaxClaims {
		report := schema.MustMarshal(Reclaim{Claim: got, Ino: inode.Ino})
		g.tx.Records.Set(schema.ReclaimKey(former.Reports), report)
		g.tx.Switch.Edit().Reports++
	}
}

// NoteReleased records that a client has unlocked inode from offset on, for an owner that has
// reclaimed nothing of it. A client does not reclaim a lock that a program released while it was
// waiting. The lock's pending claim is therefore marked as reclaimed, but only if it is the
// client's only pending lock on the file. With several, it could be that of another owner.
func (g *Grace) NoteReleased(inode *schema.Inode, client netip.Addr, offset uint64) {
	former := g.tx.Switch.Predecessor
	isOwnLock := func(claim *predecessor.Claim) bool { return claim.Kind.IsLock() && claim.Client == client }
	i := former.PendingClaim(inode.Number(), isOwnLock)
	if i < 0 || former.Claims[i].Offset < offset {
		return
	}

	isAnotherOwnLock := func(claim *predecessor.Claim) bool { return isOwnLock(claim) && claim != &former.Claims[i] }
	if former.PendingClaim(inode.Number(), isAnotherOwnLock) < 0 {
		g.tx.Switch.Edit().Reclaimed = former.Reclaimed.With(i)
	}
}

// NoteFinished records a client's RECLAIM_COMPLETE.
func (g *Grace) NoteFinished(client *schema.Reclaimer) {
	if !g.Active() {
		return
	}

	former := g.tx.Switch.Predecessor
	for i := range former.Clients {
		if client.Is(&former.Clients[i]) && !former.Finished.Has(i) {
			g.tx.Switch.Edit().Finished = former.Finished.With(i)
			return
		}
	}
}

// Reclaim is a claim that a client has got back.
type Reclaim struct {
	predecessor.Claim
	Ino schema.Ino `json:"ino"`
}

// Reclaims returns what the clients of the predecessor have reclaimed.
func (v *Volume) Reclaims() (all []Reclaim, err error) {
	err = v.base.Inspect(func(tx *txn.Tx) error {
		tx.Records.Scan(schema.ReclaimKey(0), schema.ReclaimKey(predecessor.MaxClaims), func(key, value []byte) bool {
			var reclaim Reclaim
			if err := json.Unmarshal(value, &reclaim); err != nil {
				_ = tx.Corrupt("a reclaimed lock", key) // The Tx keeps the error.
			}
			all = append(all, reclaim)
			return true
		})
		return nil
	})
	return all, err
}
