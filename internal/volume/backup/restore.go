package backup

import (
	"context"
	"errors"
	"fmt"
	"io"

	"holdfast/internal/volume"
	"holdfast/internal/volume/audit"
)

// Target specifies where and how a volume is restored.
type Target struct {
	// Config is the volume's configuration, including its programs and its store, which must be
	// empty or hold an unfinished restore. Clients of the original volume can continue only if the
	// ID is the same.
	Config volume.Config
	// Epoch describes the volume's new epoch. Log indexes are derived from its time; see the
	// package documentation.
	Epoch volume.Epoch
}

// Restore rebuilds a volume from the consecutive backups in r, a full backup followed by its
// incremental backups. On success the store is valid and durable, and the log of the volume's
// replicas starts after the volume's applied index. After an error, or if the process dies, the
// store holds no volume.
func Restore(ctx context.Context, to Target, r io.Reader) (*volume.Volume, Summary, error) {
	in := NewReader(r)
	out, err := volume.NewRestorer(to.Config.Store)
	if err != nil {
		return nil, Summary{}, fmt.Errorf("backup: %w", err)
	}
	var last Summary
	for part := 1; ; part++ {
		h, err := in.Begin()
		if err == io.EOF && part > 1 {
			break
		}
		if err == io.EOF {
			err = ErrTruncated
		}
		if err == nil {
			err = checkFollows(&last, &h)
		}
		if err == nil {
			err = restorePart(ctx, in, out)
		}
		if err != nil {
			return nil, Summary{}, fmt.Errorf("restore, backup %d: %w", part, err)
		}
		last = in.Summary()
	}
	v, err := out.Finish(ctx, to.Config, to.Epoch)
	if errors.Is(err, audit.ErrBadStructure) {
		return nil, Summary{}, fmt.Errorf("backup: %w; restore another backup", err)
	}
	if err != nil {
		return nil, Summary{}, fmt.Errorf("backup: %w", err)
	}
	return v, last, nil
}

func restorePart(ctx context.Context, in *Reader, out *volume.Restorer) error {
	for {
		if err := ctx.Err(); err != nil {
			return context.Cause(ctx)
		}
		var p volume.Piece
		err := in.Next(&p)
		if err == io.EOF {
			s := in.Summary()
			return out.EndPart(s.Index)
		}
		if err == nil {
			err = out.Put(&p)
		}
		if err != nil {
			return err
		}
	}
}

// checkFollows returns an error unless the backup with header h continues the preceding backup. For
// the first backup of a chain, before.Index is 0.
func checkFollows(before *Summary, h *Header) error {
	switch {
	case before.Index == 0 && h.Full():
		return nil
	case before.Index == 0:
		return fmt.Errorf("%w: the first backup is not full, but is based on a backup that ends at %d: start with the full backup", ErrChain, h.Since)
	case !h.sameVolume(&before.Header):
		return fmt.Errorf("%w: one backup is of volume %s (%d) of cluster %s, but the next is of volume %s (%d) of cluster %s", ErrChain,
			before.Volume, before.VolumeID, before.Cluster, h.Volume, h.VolumeID, h.Cluster)
	case h.Full():
		return fmt.Errorf("%w: a full backup follows another backup: restore it alone", ErrChain)
	case h.Since > before.Index:
		return fmt.Errorf("%w: the backup that ends at %d is followed by a backup based on %d: a backup in between is missing", ErrChain, before.Index, h.Since)
	case h.Since < before.Index:
		return fmt.Errorf("%w: the backup that ends at %d is followed by a backup based on %d: they are in the wrong order, or there is an extra backup", ErrChain, before.Index, h.Since)
	}
	return nil
}
