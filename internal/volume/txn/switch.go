package txn

import (
	"math"

	"holdfast/internal/storage/store"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/predecessor"
)

// Switch is the part of a Tx that concerns the server that the volume has taken over from.
type Switch struct {
	tx          *Tx
	Predecessor *schema.Predecessor // nil if there is none
	changed     bool
}

// Set replaces the predecessor.
func (s *Switch) Set(server *predecessor.Server, state schema.Switch) {
	s.Predecessor = schema.NewPredecessor(server, state)
	s.changed = true
	s.tx.Batch.Set(schema.KeyPredecessor, schema.MustMarshal(server))
	s.noteExports()
}

// Edit returns the state of the switch for changing. There must be a predecessor.
func (s *Switch) Edit() *schema.Switch {
	if !s.changed {
		// Readers share the published Predecessor, so the first change makes a copy.
		s.Predecessor = new(*s.Predecessor)
		s.changed = true
	}
	return &s.Predecessor.Switch
}

// noteExports records the index at which the switch takes effect: the first at which the volume is
// in its grace period and has exports. A volume that was built from a directory gets them later.
func (s *Switch) noteExports() {
	if s.Predecessor.In(predecessor.Grace) && s.Predecessor.Index == 0 && len(s.tx.Exports()) > 0 {
		state := s.Edit()
		state.Index = s.tx.Index
		state.Losses = s.tx.State.Losses
	}
}

// Retire makes the old handles stale, and starts the job that drops them.
func (s *Switch) Retire() {
	s.Edit().Stage = predecessor.Retired
	s.tx.Jobs.Add(schema.JobKey{Kind: schema.JobRetire})
}

// account keeps the index of old handles in step with an inode. Either version may be nil. It
// updates State.Inherited too.
func (s *Switch) account(old, inode *schema.Inode) {
	// If the count falls, the unsigned difference wraps around to the right sum.
	s.tx.State.Inherited += inode.InheritedCount() - old.InheritedCount()

	var ino schema.Ino
	var before, after schema.Former
	if old != nil {
		ino = old.Ino
		before = old.Former
	}
	if inode != nil {
		ino = inode.Ino
		after = inode.Former
	}
	schema.Reindex(ino, before, after, s.tx.Records.Set, s.tx.Records.Delete)
}

// publish notes the first change that a client makes after the switch, and puts the state of the
// switch into the entry's batch if it has changed.
func (s *Switch) publish(batch *store.Batch) {
	changedByClient := !s.tx.Internal && len(s.tx.Inodes) > 0
	if changedByClient && s.Predecessor != nil && !s.Predecessor.Written {
		s.Edit().Written = true
	}
	if s.changed {
		batch.Set(schema.KeySwitch, schema.MustMarshal(&s.Predecessor.Switch))
	}
}

// honors reports whether former, one of the predecessor's handles for inode, is still valid. It
// becomes stale in the same cases as a handle that the volume itself gave out at the switch.
func (s *Switch) honors(inode *schema.Inode, former *schema.FormerHandle) bool {
	if !s.Predecessor.In(predecessor.Grace, predecessor.Switched) {
		return false
	}
	if inode.Ino.IsVirtual() || s.Predecessor.Export(former.Via) == nil {
		return false
	}
	export, exported := s.tx.Handles().Export(former.Export)
	if !exported {
		return false
	}

	// A change of the export's scope spares its root, and a loss of entries affects only files.
	staleByExport := export.Since > s.Predecessor.Index && export.Root != inode.Ino
	if inner, outside := s.tx.otherExport(former.Export, inode); outside && inner.Since > s.Predecessor.Index {
		staleByExport = true
	}
	staleByLoss := inode.Type == schema.TypeFile && s.tx.State.Losses != s.Predecessor.Losses
	return !staleByExport && !staleByLoss
}

// Translate returns the handle that one of the predecessor's stands for, and whether that is
// still valid. It returns the zero value for a handle that is not recorded.
func (s *Switch) Translate(old []byte) (handle schema.Handle, ok bool) {
	if !s.Predecessor.In(predecessor.Grace, predecessor.Switched) || len(old) > predecessor.MaxHandleBytes {
		return handle, false
	}
	handle, ok = s.Predecessor.PseudoHandle(old)
	if ok {
		return handle, true
	}

	for _, ino := range s.indexedUnder(old) {
		inode, status := s.tx.Newest(ino)
		if status != nfsstatus.OK {
			continue
		}
		for former := range inode.Former.Handles() {
			if former.Bytes == string(old) {
				handle = schema.Handle{Export: former.Export, Ino: ino, Gen: s.tx.Generation(inode), Via: former.Via}
				handle.Linked = s.tx.Linked(former.Export, inode)
				ok = s.honors(inode, &former)
			}
		}
	}
	return handle, ok
}

// indexedUnder returns the inodes that the index lists for one of the predecessor's handles. There
// are several only if the predecessor has given the handle of a removed file to another.
func (s *Switch) indexedUnder(old []byte) []schema.Ino {
	var inos []schema.Ino
	prefix := schema.FormerPrefix(old)
	s.tx.Records.Scan(prefix, schema.AppendNumbers(prefix, math.MaxUint64), func(key, _ []byte) bool {
		var ino uint64
		schema.ReadNumbers(key[len(prefix):], &ino)
		inos = append(inos, schema.Ino(ino))
		return true
	})
	return inos
}

// OldHandle is the inverse of Translate. It returns "" if the file has no such handle.
func (s *Switch) OldHandle(handle schema.Handle) string {
	export := s.Predecessor.Export(handle.Via)
	if export == nil || !s.Predecessor.In(predecessor.Grace, predecessor.Switched) {
		return ""
	}

	// A handle without an export belongs to the pseudo file system.
	if handle.Export == 0 {
		if handle.Ino != schema.PseudoIno(export.Path) {
			return ""
		}
		return string(export.Handle)
	}

	inode, status := s.tx.Record(handle.Ino)
	if status != nfsstatus.OK {
		return ""
	}
	for former := range inode.Former.Handles() {
		if former.Via == handle.Via && former.Export == handle.Export && s.honors(inode, &former) {
			return former.Bytes
		}
	}
	return ""
}

// Via returns Handle.Via for a file that a client reaches from a directory whose handle has dirVia.
// The two differ only where the predecessor led its clients into another of its exports. The result
// is dirVia if the file has an old handle in that export, and otherwise an adjacent export in which
// it has one. A file with neither keeps dirVia, or gets 0 if the client comes from the pseudo file
// system.
func (s *Switch) Via(dirVia uint16, inode *schema.Inode) uint16 {
	if dirVia == 0 {
		return 0
	}

	// Only the directories of the pseudo file system have a Handle.
	export := s.Predecessor.Export(dirVia)
	fromPseudo := export == nil || len(export.Handle) > 0

	via := dirVia
	if fromPseudo {
		// Unless the loop finds otherwise, the client enters an export that the predecessor did not
		// have, which is a file system of its own.
		via = 0
	}

	for former := range inode.Former.Handles() {
		if former.Via == dirVia {
			return dirVia
		}
		if s.Predecessor.Adjacent(dirVia, former.Via) {
			via = former.Via
		}
	}
	return via
}

// DropHandles does a step of JobRetire: it removes the predecessor's handles from up to budget
// inodes. It reports whether those were the last.
func (s *Switch) DropHandles(position *JobPosition, budget int) (done bool) {
	inos := s.tx.Jobs.Page(schema.PrefixInode, position, budget)
	for _, ino := range inos {
		inode, status := s.tx.Record(ino)
		if status != nfsstatus.OK || inode.Former == inode.Former.Bare() {
			continue
		}

		updated := *inode
		updated.Former = inode.Former.Bare()
		s.tx.ChangeQuietly(&updated)
	}
	return len(inos) < budget
}
