package txn

import (
	"cmp"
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
		s.Predecessor = new(*s.Predecessor)
		s.changed = true
	}
	return &s.Predecessor.Switch
}

// noteExports sets Switch.Index. A volume that was built from a directory gets its exports later.
func (s *Switch) noteExports() {
	if p := s.Predecessor; p.In(predecessor.Grace) && p.Index == 0 && len(s.tx.Exports()) > 0 {
		s.Edit().Index, s.Edit().Losses = s.tx.Index, s.tx.State.Losses
	}
}

// Retire makes the old handles stale, and starts the job that drops them.
func (s *Switch) Retire() {
	s.Edit().Stage = predecessor.Retired
	s.tx.Jobs.Add(schema.JobKey{Kind: schema.JobRetire})
}

// account keeps the index of old handles in step with an inode. Either version may be nil.
func (s *Switch) account(old, n *schema.Inode) {
	none := &schema.Inode{}
	s.tx.State.Inherited += n.Inherits() - old.Inherits()
	schema.Reindex(cmp.Or(n, old).Ino, cmp.Or(old, none).Former, cmp.Or(n, none).Former, s.tx.Records.Set, s.tx.Records.Delete)
}

func (s *Switch) publish(b *store.Batch) {
	if p := s.Predecessor; p != nil && !p.Written && !s.tx.Internal && len(s.tx.Inodes) > 0 {
		s.Edit().Written = true
	}
	if s.changed {
		b.Set(schema.KeySwitch, schema.MustMarshal(&s.Predecessor.Switch))
	}
}

// honors reports whether a recorded handle of n is valid. It is for as long as a handle that the
// volume had given out at the switch would be.
func (s *Switch) honors(n *schema.Inode, h *schema.FormerHandle) bool {
	p := s.Predecessor
	x, exported := s.tx.Handles().Export(h.Export)
	return p.In(predecessor.Grace, predecessor.Switched) && !n.Ino.IsVirtual() && p.Export(h.Via) != nil &&
		exported && (x.Since <= p.Index || x.Root == n.Ino) && (n.Type != schema.TypeFile || s.tx.State.Losses == p.Losses)
}

// Translate returns the handle that one of the predecessor's stands for, and whether that is
// still valid. It returns the zero value for a handle that is not recorded.
func (s *Switch) Translate(old []byte) (h schema.Handle, ok bool) {
	if !s.Predecessor.In(predecessor.Grace, predecessor.Switched) || len(old) > predecessor.MaxHandleBytes {
		return h, false
	}
	if h, ok = s.Predecessor.PseudoHandle(old); ok {
		return h, true
	}
	// There are several only if the predecessor has given the handle of a removed file to another.
	var inos []schema.Ino
	prefix := schema.FormerPrefix(old)
	s.tx.Records.Scan(prefix, schema.AppendNumbers(prefix, math.MaxUint64), func(key, _ []byte) bool {
		var ino uint64
		schema.ReadNumbers(key[len(prefix):], &ino)
		inos = append(inos, schema.Ino(ino))
		return true
	})
	for _, ino := range inos {
		n, errno := s.tx.Newest(ino)
		if errno != nfsstatus.OK {
			continue
		}
		for f := range n.Former.Handles() {
			if f.Bytes == string(old) {
				h, ok = schema.Handle{Export: f.Export, Ino: ino, Gen: s.tx.Generation(n), Via: f.Via}, s.honors(n, &f)
			}
		}
	}
	return h, ok
}

// OldHandle is the inverse of Translate. It returns "" if the file has no such handle.
func (s *Switch) OldHandle(h schema.Handle) string {
	p := s.Predecessor
	x := p.Export(h.Via)
	if x == nil || !p.In(predecessor.Grace, predecessor.Switched) {
		return ""
	}
	if h.Export == 0 {
		if h.Ino != schema.PseudoIno(x.Path) {
			return ""
		}
		return string(x.Handle)
	}
	if n, errno := s.tx.Record(h.Ino); errno == nfsstatus.OK {
		for f := range n.Former.Handles() {
			if f.Via == h.Via && f.Export == h.Export && s.honors(n, &f) {
				return f.Bytes
			}
		}
	}
	return ""
}

// Via returns Handle.Via for a file that a client reaches from a directory whose handle has from.
// It is another only where the predecessor led its clients into another of its exports.
func (s *Switch) Via(from uint16, n *schema.Inode) uint16 {
	if from == 0 {
		return 0
	}
	via := from
	if x := s.Predecessor.Export(from); x == nil || len(x.Handle) > 0 {
		via = 0 // an export that the predecessor did not have is a file system of its own
	}
	for f := range n.Former.Handles() {
		if f.Via == from {
			return from
		}
		if s.Predecessor.Adjacent(from, f.Via) {
			via = f.Via
		}
	}
	return via
}

// DropHandles does a step of JobRetire, and reports whether it was the last.
func (s *Switch) DropHandles(at *JobPosition, budget int) (done bool) {
	inos := s.tx.Jobs.Page(schema.PrefixInode, at, budget)
	for _, ino := range inos {
		if n, errno := s.tx.Record(ino); errno == nfsstatus.OK && n.Former != n.Former.Bare() {
			n = new(*n)
			n.Former = n.Former.Bare()
			s.tx.ChangeQuietly(n)
		}
	}
	return len(inos) < budget
}
