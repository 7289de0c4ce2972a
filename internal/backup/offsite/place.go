package offsite

import (
	"context"
	"errors"
	"fmt"
	"io/fs"

	"holdfast/internal/backup/bucket"
	"holdfast/internal/backup/directory"
	"holdfast/internal/backup/repository"
	"holdfast/internal/cluster/config"
)

// find is Locate for this node. Everything that a node does with a repository starts here.
func (h *Host) find(where *config.Repository) (bucket.Bucket, []byte, error) {
	place, key, err := Locate(where, h.secret)
	if dir, ok := place.(bucket.Dir); ok {
		place = nodeDir{Dir: dir, node: h.Node}
	}
	return place, key, err
}

// open is Open for this node.
func (h *Host) open(ctx context.Context, where *config.Repository) (*repository.Repository, error) {
	place, key, err := h.find(where)
	if err != nil {
		return nil, err
	}
	return openAt(ctx, place, key, where.AsOf)
}

// prepare creates a repository's directory if it is missing and that is safe. undo removes it
// again, unless it has been used.
func (h *Host) prepare(ctx context.Context, where *config.Repository) (undo func(context.Context)) {
	if where.IsS3() {
		return func(context.Context) {}
	}

	dir := bucket.Dir(where.Location)
	var done *directory.Preparation
	err := dir.Do(ctx, func() error {
		machine := directory.Here(h.Node)
		done = machine.Prepare(machine.Resolve(where.Location))
		return nil
	})

	// If the directory hangs, its next use reports that.
	return func(ctx context.Context) {
		if err != nil {
			return
		}
		_ = dir.Do(ctx, func() error {
			done.Undo()
			return nil
		})
	}
}

// nodeDir is a directory as a node uses it. Its errors say what the node lacks.
type nodeDir struct {
	bucket.Dir
	node string
	// admit is Config.Admit, because the directory may be on the volume's own disk.
	admit func(dir string, bytes int) error
}

func (d nodeDir) explain(ctx context.Context, err error) error {
	if errors.Is(err, bucket.ErrNoDir) {
		err = directory.ErrMissing
	}
	if !directory.IsUnmet(err) {
		return err
	}
	return d.Do(ctx, func() error { return directory.Here(d.node).Explain(d.String(), err) })
}

// Put implements bucket.Bucket.
func (d nodeDir) Put(ctx context.Context, name string, data []byte) error {
	if repository.MayComeFirst(name) {
		err := d.Do(ctx, func() error { return directory.Here(d.node).CheckStorage(d.String()) })
		if err != nil {
			return err
		}
	}

	// Small objects always pass, because pruning writes them.
	const smallBytes = 64 << 10
	if d.admit != nil && len(data) > smallBytes {
		if err := d.admit(d.String(), len(data)); err != nil {
			return err
		}
	}

	err := d.Dir.Put(ctx, name, data)
	if errors.Is(err, fs.ErrNotExist) {
		if _, listErr := d.List(ctx, ""); listErr != nil {
			return listErr
		}
	}
	return d.explain(ctx, err)
}

// Get implements bucket.Bucket.
func (d nodeDir) Get(ctx context.Context, name string, off, length int64) ([]byte, error) {
	data, err := d.Dir.Get(ctx, name, off, length)
	return data, d.explain(ctx, err)
}

// List implements bucket.Bucket.
func (d nodeDir) List(ctx context.Context, dir string) ([]string, error) {
	names, err := d.Dir.List(ctx, dir)
	return names, d.explain(ctx, err)
}

// Delete implements bucket.Bucket.
func (d nodeDir) Delete(ctx context.Context, name string) error {
	return d.explain(ctx, d.Dir.Delete(ctx, name))
}

// elsewhereError returns the error for a place that lacks what the job has put there. symptom
// follows the place's name in its text.
func (h *Host) elsewhereError(ctx context.Context, place bucket.Bucket, symptom string) error {
	dir, isDir := place.(nodeDir)
	if !isDir {
		return fmt.Errorf("%s %s: check the endpoint's address and the credentials on node %s", place, symptom, h.Node)
	}

	if err := dir.Do(ctx, func() error { return directory.Here(h.Node).CheckStorage(dir.String()) }); err != nil {
		return err
	}
	return fmt.Errorf("%s %s: mount the same storage there on all data nodes", place, symptom)
}
