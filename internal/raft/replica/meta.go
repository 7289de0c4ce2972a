package replica

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"syscall"

	"go.etcd.io/raft/v3/raftpb"

	"holdfast/internal/storage/vfs"
)

// Meta is the small amount of state that a replica stores outside its log: the fact that it
// participates, and a membership to start from. A replica without a Meta is blank, meaning that it
// has never participated or has lost its disk (DESIGN.md, "A blank replica").
type Meta struct {
	// Recover, if not 0, is the term from which the log must contain an entry before the replica
	// may vote or lead.
	Recover uint64 `json:"recover,omitempty"`
	// RolledBack means that Recover is set because the replica was rolled back, not because it lost
	// its files.
	RolledBack bool `json:"setBack,omitempty"`
	// Acked holds the index that each other member has acknowledged. This replica remembers it on
	// their behalf.
	Acked map[uint64]uint64 `json:"acked,omitempty"`
	// Past holds the terms of the entries that the log has dropped.
	Past termHistory `json:"past,omitempty"`
	// Conf is the membership, which contains every change up to ConfIndex. Changes after it are
	// found in the log.
	Conf      ConfState `json:"conf"`
	ConfIndex uint64    `json:"confIndex"`
	Files
	// Installing is the snapshot whose installation was started most recently. If the state machine
	// is at its index, the installation finished.
	Installing *SnapshotMeta `json:"installing,omitempty"`
}

// ConfState is Raft's membership, extended with which members are in sync.
type ConfState struct {
	Voters         []uint64 `json:"voters"`
	Learners       []uint64 `json:"learners,omitempty"`
	VotersOutgoing []uint64 `json:"votersOutgoing,omitempty"`
	LearnersNext   []uint64 `json:"learnersNext,omitempty"`
	AutoLeave      bool     `json:"autoLeave,omitempty"`
	// Out lists the voters that may be missing committed entries, in a group with a witness
	// (DESIGN.md, "The witness").
	Out []uint64 `json:"out,omitempty"`
	// Alone means that one of two voters has continued alone, and the other has been a learner
	// since.
	Alone bool `json:"alone,omitempty"`
}

// has reports whether id is a learner or a voter in either half of the configuration.
func (c ConfState) has(id uint64) bool {
	return slices.Contains(c.Voters, id) || slices.Contains(c.VotersOutgoing, id) || slices.Contains(c.Learners, id)
}

func confFromRaft(cs raftpb.ConfState) ConfState {
	return ConfState{Voters: cs.Voters, Learners: cs.Learners, VotersOutgoing: cs.VotersOutgoing, LearnersNext: cs.LearnersNext, AutoLeave: cs.AutoLeave}
}

func (c ConfState) raft() raftpb.ConfState {
	return raftpb.ConfState{Voters: c.Voters, Learners: c.Learners, VotersOutgoing: c.VotersOutgoing, LearnersNext: c.LearnersNext, AutoLeave: c.AutoLeave}
}

// voter reports whether id is a voter in either half of the configuration.
func (c ConfState) voter(id uint64) bool {
	return slices.Contains(c.Voters, id) || slices.Contains(c.VotersOutgoing, id)
}

// Joint reports whether the group is in a joint configuration.
func (c ConfState) Joint() bool { return len(c.VotersOutgoing) > 0 }

// withChange returns cs, the result of applying cc to c, with the fields that Raft does not track
// carried over from c. In a group with a witness, a new voter is out of sync until the log says
// otherwise.
func (c ConfState) withChange(cc raftpb.ConfChangeV2, cs raftpb.ConfState) ConfState {
	next := confFromRaft(cs)
	next.Alone = (c.Alone || string(cc.Context) == contextAlone) && len(next.Voters) == 1 && len(next.Learners) > 0
	members := slices.Concat(next.Voters, next.VotersOutgoing, next.Learners)
	if !slices.ContainsFunc(members, IsWitness) {
		return next
	}
	for _, id := range members {
		if next.voter(id) && !IsWitness(id) && (!c.voter(id) || slices.Contains(c.Out, id)) {
			next.Out = append(next.Out, id)
		}
	}
	slices.Sort(next.Out)
	next.Out = slices.Compact(next.Out)
	return next
}

// step returns c after a syncChange.
func (c ConfState) step(id uint64, out bool) ConfState {
	c.Out = slices.DeleteFunc(slices.Clone(c.Out), func(o uint64) bool { return o == id })
	if out && c.voter(id) {
		c.Out = append(c.Out, id)
		slices.Sort(c.Out)
	}
	return c
}

// MetaStore persists a Meta.
type MetaStore interface {
	// Load returns the most recently saved Meta, or nil if none was saved.
	Load() (*Meta, error)
	// Save durably and atomically replaces the Meta.
	Save(m *Meta) error
}

const metaVersion = 1

var errBadMeta = errors.New("replica: metadata is damaged or was written by a newer release")

// MetaFile is a MetaStore in one small file.
type MetaFile struct {
	FS   vfs.FS
	Name string
}

type metaDocument struct {
	Version int `json:"version"`
	Meta
}

// Load reads the file.
func (f MetaFile) Load() (*Meta, error) {
	b, err := vfs.ReadFile(f.FS, f.Name)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("read %s: %w", f.Name, err)
	}
	var doc metaDocument
	if err := json.Unmarshal(b, &doc); err != nil {
		return nil, fmt.Errorf("%w: %s: %w", errBadMeta, f.Name, err)
	}
	if doc.Version != metaVersion || len(doc.Conf.Voters) == 0 {
		return nil, fmt.Errorf("%w: %s: version %d with %d voters", errBadMeta, f.Name, doc.Version, len(doc.Conf.Voters))
	}
	return &doc.Meta, nil
}

// spareBytes is the space reserved for the next Save. On a full disk the log can be truncated only
// after a Save, so Save itself must not wait for space.
const spareBytes = 8 << 10

func (f MetaFile) spare() string { return f.Name + ".spare" }

// write replaces the file, using the reserved space if the disk is full.
func (f MetaFile) write(b []byte) error {
	err := vfs.WriteFile(f.FS, f.Name, b)
	if errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) {
		if f.FS.Remove(f.spare()) != nil {
			return err
		}
		err = vfs.WriteFile(f.FS, f.Name, b)
	}
	if err == nil {
		f.keepSpare()
	}
	return err
}

// keepSpare creates the spare file if it does not exist. If there is no space for it, the next Save
// tries again.
func (f MetaFile) keepSpare() {
	if _, err := f.FS.Stat(f.spare()); err == nil {
		return
	}
	file, err := f.FS.Create(f.spare())
	if err != nil {
		return
	}
	if err := errors.Join(file.Preallocate(0, spareBytes, false), file.Close()); err != nil {
		_ = f.FS.Remove(f.spare()) // an empty spare file is useless but harmless
	}
}

// Save replaces the file.
func (f MetaFile) Save(m *Meta) error {
	b, err := json.MarshalIndent(metaDocument{Version: metaVersion, Meta: *m}, "", "  ")
	if err != nil {
		return fmt.Errorf("encode %s: %w", f.Name, err)
	}
	if err := f.write(append(b, '\n')); err != nil {
		return fmt.Errorf("write %s: %w", f.Name, err)
	}
	return nil
}
