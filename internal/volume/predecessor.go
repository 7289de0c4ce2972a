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
	_, st, _ := v.loadStatus()
	return st.Inherited
}

// Translate returns the volume's own handle for one of its predecessor, or nil if it has not
// recorded that one. The result opens nothing that the rules of its export do not permit.
func (v *Volume) Translate(old []byte) (own []byte, err error) {
	err = v.readYielding(0, func(tx *Tx) {
		own = nil
		if h, valid := tx.meta.Switch.Translate(old); h != (schema.Handle{}) {
			own = tx.Handles().Append(make([]byte, 0, schema.HandleBytes), h)
			if !valid { // with a broken seal, it only lets a client release what it holds
				own[schema.HandleBytes-1] ^= 1
			}
		}
		tx.meta.Status()
	})
	return own, v.base.ReportDamage(err, false)
}

// AppendHandle appends the handle that the client must be given for h. A client takes a file with
// another handle for another file, so that is the old one for as long as it is valid.
func (tx *Tx) AppendHandle(b []byte, h schema.Handle) []byte {
	if h.Via != 0 {
		if old := tx.meta.Switch.OldHandle(h); old != "" {
			return append(b, old...)
		}
	}
	return tx.Handles().Append(b, h)
}

// ClientHandle is like AppendHandle for an encoded handle, which a callback is about to name.
func (v *Volume) ClientHandle(own string) (handle string) {
	handle = own
	if v.Predecessor() != nil {
		v.Peek(func(tx *Tx) {
			if h, errno := tx.Handles().Decode([]byte(own)); errno == nfsstatus.OK {
				handle = string(tx.AppendHandle(nil, h))
			}
		})
	}
	return handle
}

// HandleIn returns the handle of n in an export, for a client that comes from the handle from.
func (tx *Tx) HandleIn(export uint32, from schema.Handle, n *schema.Inode) schema.Handle {
	return schema.Handle{Export: export, Ino: n.Ino, Gen: tx.Generation(n), Via: tx.meta.Switch.Via(from.Via, n)}
}

// setPredecessor applies a SetPredecessor.
func (tx *Tx) setPredecessor(c *dataset.SetPredecessor) *cause.Error {
	p, name := tx.Predecessor(), tx.v.base.Name
	switch err := c.Server.Check(); {
	case err != nil:
		return schema.Refuse(cause.Invalid, "%v", err)
	case p.In(predecessor.Grace, predecessor.Switched) && c.Switch && p.Stopped == c.Server.Stopped:
		return nil // its reply was lost
	case p != nil && !p.In(predecessor.Copying, predecessor.Withdrawn):
		return schema.Refuse(cause.Conflict, "volume %s has already taken over from %s", name, p.Name)
	case p == nil && tx.holdsFiles():
		return schema.Refuse(cause.Conflict, "volume %s has files of its own: copy into a new volume", name)
	case c.Switch && (p == nil || tx.transferring()):
		return schema.Refuse(cause.Busy, "the copy into volume %s is not complete", name)
	}
	for i := uint32(0); p != nil && i < p.Reports; i++ {
		tx.meta.Records.Delete(schema.ReclaimKey(i))
	}
	state := schema.Switch{Stage: predecessor.Copying}
	if c.Switch {
		state.Stage = predecessor.Grace
	}
	tx.meta.Switch.Set(&c.Server, state)
	return nil
}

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

// setStage applies a SetStage.
func (tx *Tx) setStage(stage predecessor.Stage) *cause.Error {
	p, name := tx.Predecessor(), tx.v.base.Name
	switch {
	case p == nil:
		return schema.Refuse(cause.NotFound, "volume %s has not taken over from another server", name)
	case p.Stage == stage, stage == predecessor.Switched && p.Stage != predecessor.Grace:
	case stage == predecessor.Switched:
		tx.meta.Switch.Edit().Stage = stage
		if p.Written {
			tx.meta.Jobs.Add(schema.JobKey{Kind: schema.JobOrphans})
		}
	case stage == predecessor.Withdrawn && p.Written:
		return schema.Refuse(cause.Conflict, "clients have changed files in volume %s, and %s lacks those changes", name, p.Name)
	case stage == predecessor.Withdrawn && p.Stage != predecessor.Retired:
		tx.meta.Switch.Edit().Stage = stage
	case stage == predecessor.Retired && tx.transferring() && p.Stage != predecessor.Switched:
		return schema.Refuse(cause.Conflict, "the copy into volume %s is not complete", name)
	case stage == predecessor.Retired && p.Stage == predecessor.Grace:
		return schema.Refuse(cause.Conflict, "the clients of volume %s are still reclaiming their locks: wait until the grace period has ended", name)
	case stage == predecessor.Retired:
		tx.meta.Switch.Retire()
	default:
		return schema.Refuse(cause.Conflict, "the switch of volume %s cannot go from the stage %s to %s", name, p.Stage, stage)
	}
	return nil
}

// endSwitch adapts a switch to a new epoch, in which nothing can be reclaimed.
func (tx *Tx) endSwitch(takesOver bool) {
	switch p := tx.Predecessor(); {
	case p == nil || p.Index == 0 || p.In(predecessor.Withdrawn):
	case takesOver && p.Stage != predecessor.Retired:
		tx.meta.Switch.Edit().Stage = predecessor.Switched
	default: // a backup may also be older than the job of an earlier retirement
		tx.meta.Switch.Retire()
	}
}

// Grace is the part of a Tx that keeps other requests away from what the clients of the predecessor
// have yet to reclaim (RFC 8881 section 8.4.2.1). Outside the grace period it defers nothing.
type Grace struct {
	tx     *txn.Tx
	caller netip.Addr // of the entry
}

// Active reports whether the volume is in its grace period.
func (g *Grace) Active() bool { return g.tx.Switch.Predecessor.In(predecessor.Grace) }

// Covers reports whether a client may have n open without having said so yet.
func (g *Grace) Covers(n *schema.Inode) bool {
	return n.Former != "" && g.Active() && !n.Ino.IsVirtual()
}

// DefersLock reports whether a new lock on n, or a test for one, must wait.
func (g *Grace) DefersLock(n *schema.Inode, write bool) bool {
	p := g.tx.Switch.Predecessor
	return g.Covers(n) && (!p.ClaimsKnown || p.PendingClaim(n.Number(), func(c *predecessor.Claim) bool {
		return write || (c.Kind != predecessor.ReadLock && c.Kind != predecessor.ReadDelegation)
	}) >= 0)
}

// DefersAccess reports whether a client must wait before it opens or changes n, because another has
// a delegation or a share reservation.
func (g *Grace) DefersAccess(n *schema.Inode, client netip.Addr, write bool) bool {
	return g.Covers(n) && g.tx.Switch.Predecessor.PendingClaim(n.Number(), func(c *predecessor.Claim) bool {
		return !c.Kind.IsLock() && c.Client != client && (write || c.Kind != predecessor.ReadDelegation)
	}) >= 0
}

// Reclaimed records that a client has got a lock or a share reservation back. It must not be called
// for one that the owner has reclaimed before, which would count for another owner's.
func (g *Grace) Reclaimed(n *schema.Inode, got predecessor.Claim) {
	p := g.tx.Switch.Predecessor
	i := p.PendingClaim(got.Number, func(c *predecessor.Claim) bool { return *c == got })
	if anyone := got; i < 0 {
		anyone.Client = netip.Addr{}
		i = p.PendingClaim(got.Number, func(c *predecessor.Claim) bool { return *c == anyone })
	}
	if i >= 0 {
		g.tx.Switch.Edit().Reclaimed = p.Reclaimed.With(i)
	}
	if p.Reports < predecessor.MaxClaims {
		g.tx.Records.Set(schema.ReclaimKey(p.Reports), schema.MustMarshal(Reclaim{got, n.Ino}))
		g.tx.Switch.Edit().Reports++
	}
}

// Released records that a client has unlocked n from an offset on, for an owner that has reclaimed
// nothing of it. A client does not reclaim a lock that a program released while it was waiting. The
// claim is dropped only if it cannot be another's.
func (g *Grace) Released(n *schema.Inode, client netip.Addr, from uint64) {
	p := g.tx.Switch.Predecessor
	own := func(c *predecessor.Claim) bool { return c.Kind.IsLock() && c.Client == client }
	i := p.PendingClaim(n.Number(), own)
	if i >= 0 && p.Claims[i].Offset >= from && p.PendingClaim(n.Number(), func(c *predecessor.Claim) bool { return own(c) && c != &p.Claims[i] }) < 0 {
		g.tx.Switch.Edit().Reclaimed = p.Reclaimed.With(i)
	}
}

// Finished records a client's RECLAIM_COMPLETE.
func (g *Grace) Finished(r *schema.Reclaimer) {
	if !g.Active() {
		return
	}
	p := g.tx.Switch.Predecessor
	for i := range p.Clients {
		if r.Is(&p.Clients[i]) && !p.Finished.Has(i) {
			g.tx.Switch.Edit().Finished = p.Finished.With(i)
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
			all = append(all, Reclaim{})
			if json.Unmarshal(value, &all[len(all)-1]) != nil {
				tx.Corrupt("a reclaimed lock", key)
			}
			return true
		})
		return nil
	})
	return all, err
}
