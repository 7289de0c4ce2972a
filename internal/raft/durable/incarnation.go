package durable

import (
	"errors"
	"fmt"

	"holdfast/internal/raft/transport"
)

// IncarnationStore stores, separately from a member's files, how many times the member has rejoined
// without them. Files of an earlier incarnation can reappear, for example when a file system that
// was not mounted at an earlier start is mounted again. Using them would roll the member back, so
// that it forgets its later votes and acknowledgements (core/DESIGN.md, "A blank replica").
type IncarnationStore interface {
	// Incarnation returns the last recorded value, or 0 if there is none.
	Incarnation() uint64
	// SetIncarnation durably records n.
	SetIncarnation(n uint64) error
}

// Files identifies the owner of a replica's files.
type Files struct {
	// Group is Config.Group, and Member is Config.ID.
	Group  string             `json:"group,omitempty"`
	Member transport.MemberID `json:"member,omitempty"`
	// Incarnation is how many times the member had rejoined without its files when these files were
	// created. See IncarnationStore.
	Incarnation uint64 `json:"incarnation,omitempty"`
}

var (
	// ErrOldFiles is returned when a replica finds files from an earlier incarnation: they went
	// missing, and the replica has since rejoined without them.
	ErrOldFiles = errors.New("its files are older than the promises it has made since")
	// ErrForeignFiles is returned when a replica finds the files of another member or another
	// group.
	ErrForeignFiles = errors.New("its files belong to another member")
)

// checkOwner checks that the files described by meta belong to this member, and not to an earlier
// incarnation of it. meta is nil if there are no files. The result is the identity to use if the
// member has to create new files, so it has the next incarnation.
func checkOwner(cfg Config, meta *Meta) (Files, error) {
	mine := Files{Group: cfg.Group, Member: cfg.ID}
	if cfg.Incarnations != nil {
		mine.Incarnation = cfg.Incarnations.Incarnation()
	}
	if meta == nil {
		// New files start a new incarnation, so that the lost ones are refused if they reappear.
		mine.Incarnation++
		return mine, nil
	}

	switch {
	case meta.Group != mine.Group:
		return mine, fmt.Errorf("replica: %w: they belong to group %s, but this is group %s",
			ErrForeignFiles, meta.Group, mine.Group)
	case meta.Member != mine.Member:
		return mine, fmt.Errorf("replica: %w: they belong to member %d (%s), but this is member %d (%s)",
			ErrForeignFiles, meta.Member, cfg.Name(meta.Member), mine.Member, cfg.Name(mine.Member))
	case meta.Incarnation < mine.Incarnation:
		return mine, fmt.Errorf("replica: %w: it continued while they were missing and got its data from the other "+
			"members. If the newer files still exist, for example hidden under a mount point, "+
			"restore them and start it again", ErrOldFiles)
	}

	// The files may be ahead of the recorded incarnation, after a crash before it was recorded.
	mine.Incarnation = meta.Incarnation + 1
	return mine, nil
}

// RecordIncarnation durably records that the member continues with the files that meta belongs to,
// and never with earlier files. store may be nil.
func RecordIncarnation(store IncarnationStore, meta *Meta) error {
	if store == nil || meta.Incarnation <= store.Incarnation() {
		return nil
	}
	if err := store.SetIncarnation(meta.Incarnation); err != nil {
		return fmt.Errorf("record that the member continues without its old files: %w", err)
	}
	return nil
}
