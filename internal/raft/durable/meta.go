package durable

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"syscall"
	"time"

	"holdfast/internal/storage/vfs"
)

// Meta is the small amount of state that a replica stores outside its log: the fact that it
// participates, and a membership to start from. A replica without a Meta is blank, meaning that it
// has never participated or has lost its disk (core/DESIGN.md, "A blank replica").
type Meta struct {
	// Recover, if not 0, restricts the replica's part in elections until its log contains an entry
	// of this term or later.
	Recover uint64 `json:"recover,omitempty"`
	// RolledBack means that Recover is set because the replica was rolled back, not because it lost
	// its files.
	RolledBack bool `json:"setBack,omitempty"`
	// PowerLost means that the rollback is the loss of buffered entries.
	PowerLost bool `json:"powerLost,omitempty"`
	// Buffering, if not empty, is the Config.Boot in which the replica may have acknowledged
	// entries that were not durable (core/DESIGN.md, "Buffered entries").
	Buffering string `json:"buffering,omitempty"`
	// PromiseBound, if not 0, is the longest promise to a leader that the replica may have made
	// (core/DESIGN.md, "The lease"). It is written from cluster version 18.
	PromiseBound time.Duration `json:"promiseBound,omitempty"`
	// Acked holds the index that each other member has acknowledged. It is used to detect that a
	// member was rolled back.
	Acked map[uint64]uint64 `json:"acked,omitempty"`
	// Past holds the terms of the entries that the log has dropped.
	Past TermHistory `json:"past,omitempty"`
	// Conf is the membership, which contains every change up to ConfIndex. Changes after it are
	// found in the log.
	Conf      ConfState `json:"conf"`
	ConfIndex uint64    `json:"confIndex"`
	Files
	// Installing is the snapshot whose installation was started most recently. If the state machine
	// is at its index, the installation finished.
	Installing *SnapshotMeta `json:"installing,omitempty"`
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

// Load reads the file. It returns nil and no error if the file does not exist.
func (f MetaFile) Load() (*Meta, error) {
	data, err := vfs.ReadFile(f.FS, f.Name)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("read %s: %w", f.Name, err)
	}

	var doc metaDocument
	if err := json.Unmarshal(data, &doc); err != nil {
		return nil, fmt.Errorf("%w: %s: %w", errBadMeta, f.Name, err)
	}
	if doc.Version != metaVersion || len(doc.Conf.Voters) == 0 {
		return nil, fmt.Errorf("%w: %s: version %d with %d voters",
			errBadMeta, f.Name, doc.Version, len(doc.Conf.Voters))
	}
	return &doc.Meta, nil
}

// spareBytes is the disk space reserved for the next Save. Save must succeed even on a full disk,
// because the log cannot be truncated to free space until it does.
const spareBytes = 8 << 10

// spare returns the name of the file that reserves spareBytes for the next Save.
func (f MetaFile) spare() string { return f.Name + ".spare" }

// write replaces the file, using the reserved space if the disk is full.
func (f MetaFile) write(data []byte) error {
	err := vfs.WriteFile(f.FS, f.Name, data)
	if errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) {
		if removeErr := f.FS.Remove(f.spare()); removeErr != nil {
			return err // there is no reserve, so the full disk is the error to report
		}
		err = vfs.WriteFile(f.FS, f.Name, data)
	}
	if err != nil {
		return err
	}

	f.keepSpare()
	return nil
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
	allocateErr := file.Preallocate(0, spareBytes)
	closeErr := file.Close()
	if allocateErr != nil || closeErr != nil {
		_ = f.FS.Remove(f.spare()) // an empty spare file is useless but harmless
	}
}

// Save replaces the file.
func (f MetaFile) Save(meta *Meta) error {
	data, err := json.MarshalIndent(metaDocument{Version: metaVersion, Meta: *meta}, "", "  ")
	if err != nil {
		return fmt.Errorf("encode %s: %w", f.Name, err)
	}
	if err := f.write(append(data, '\n')); err != nil {
		return fmt.Errorf("write %s: %w", f.Name, err)
	}
	return nil
}
