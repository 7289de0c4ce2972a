package txn

import (
	"context"

	"holdfast/internal/volume/content"
)

// ReadOptions are the options of ReadPlans.
type ReadOptions struct {
	From content.Source
	// Mark is the ChangeMark from when the first plan was made.
	Mark uint64
	// Progress is content.Batch.Progress.
	Progress func(bytes uint64)
}

// ReadPlans reads file data for a background job, in the order of the disk and yielding to clients.
// The caller must not hold any lock of the volume, and must repeat the requests that have failed.
// An error is that of ctx or of WriteBacklog.
func (base *Base) ReadPlans(ctx context.Context, requests []content.Request, options ReadOptions) error {
	var newest uint64
	var unsealed []*content.Request
	for i, request := range requests {
		newest = max(newest, request.Plan.NewestVersion())
		if request.Plan.Unsealed() {
			unsealed = append(unsealed, &requests[i])
		}
	}
	if err := base.WriteBacklog(newest); err != nil {
		return err
	}

	batch := content.Batch{Objects: base.Store, Disk: base.Disk, From: options.From, Progress: options.Progress}
	if err := batch.Read(ctx, requests); err != nil {
		return err
	}

	// A block without a checksum does not show that an entry has changed it during the read. It is
	// in its home object until all blocks have checksums. From then on, the defragmentation may
	// move it without an entry, and an old plan would find zeros.
	base.View(func() {
		mayHaveMoved := !base.Unsealed.Load()
		for _, request := range unsealed {
			if mayHaveMoved || base.ObjectChangedSince(request.Plan.File, options.Mark) {
				request.Failed = true
			}
		}
	})
	return nil
}
