package drill

import (
	"context"
	"errors"
	"fmt"
	"path"

	"holdfast/client/api"
	"holdfast/internal/cluster/config"
)

// Exports changes the exports of a volume. Its methods match those of client.Client.
type Exports interface {
	AddExport(ctx context.Context, volume string, export config.Export) (api.Change, error)
	DestroyExport(ctx context.Context, volume, path string) (api.Change, error)
}

// squashedError is the error of a drill that an export maps to a user who may not write there.
type squashedError struct{ error }

// Unwrap returns the error with the advice.
func (e squashedError) Unwrap() error { return e.error }

// WithWritableExport calls work with cfg. If SetTarget has chosen the export itself, and squashing
// keeps the drill from writing there, work gets a temporary export with the same clients instead.
// That is so for any export that root owns, unless it has no_root_squash.
func WithWritableExport(ctx context.Context, cfg Config, exports Exports, work func(Config) error) error {
	refusal := cfg.trySquashed(ctx)
	if refusal == nil {
		return work(cfg)
	}

	// The name is new, so that the removal cannot delete anything else.
	name := randomName()
	scratch := config.Export{Path: path.Join("/", cfg.NFS4Root, name), Clients: cfg.chosenClients, Mode: 0o777}
	remove := func() error {
		// An interrupt must not leave the export behind.
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), defaultTimeout+cfg.Slack)
		defer cancel()
		_, err := exports.DestroyExport(ctx, cfg.Volume, scratch.Path)
		return err
	}

	if _, err := exports.AddExport(ctx, cfg.Volume, scratch); err != nil {
		_ = remove() // the export may exist despite the error, but normally does not
		return errors.Join(refusal, fmt.Errorf("add the temporary export %s: %w", scratch.Path, err))
	}

	cfg.Export = "/" + name
	err := work(cfg)
	if removeErr := remove(); removeErr != nil {
		return errors.Join(err, fmt.Errorf("the temporary export may remain (%w): "+
			"run `holdfast export remove %s %s --delete-data --yes=%[3]s`", removeErr, cfg.Volume, scratch.Path))
	}
	return err
}

// trySquashed returns a squashedError if the export that SetTarget has chosen needs a replacement.
// Any other problem is left to the drill, which meets it again.
func (cfg Config) trySquashed(ctx context.Context) error {
	if cfg.chosenClients == nil {
		return nil
	}
	cfg.setDefaults()

	probe, err := newProbe(ctx, &cfg)
	if _, squashed := errors.AsType[squashedError](err); squashed {
		return err
	}
	if err == nil {
		cleanup, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanupTimeout+cfg.Slack)
		defer cancel()
		_ = probe.close(cleanup) // at worst, an empty file remains
	}
	return nil
}
