package workflow

import (
	"context"
	"slices"

	"holdfast/internal/admin/api"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
)

// Keyring reads and encrypts the keys of volumes.
type Keyring interface {
	Describe(volume string) (api.Keys, error)
	// Change checks a request, and returns the command that carries it out.
	Change(volume string, q api.KeysRequest) (*cluster.SetKeys, error)
}

// Keys implements the operations on a volume's keytab and certificates.
type Keys struct {
	Env
	Keyring Keyring
}

// Get describes the keys of a volume.
func (k Keys) Get(_ context.Context, volume string, _ api.None) (api.Keys, error) {
	return k.Keyring.Describe(volume)
}

// Set changes the keys of a volume, and describes the result.
func (k Keys) Set(ctx context.Context, volume string, q api.KeysRequest) (api.Keys, error) {
	set, err := k.Keyring.Change(volume, q)
	if err != nil {
		return api.Keys{}, err
	}
	change, err := k.do(ctx, cluster.Command{SetKeys: set})
	if err != nil {
		return api.Keys{}, err
	}
	// Wait briefly, so that the next mount can rely on the keys.
	limited, cancel := context.WithTimeout(ctx, effectTimeout)
	defer cancel()
	outdated := func(v api.VolumeStatus) bool {
		return v.Name == volume && v.Serving && v.KeysRevision < change.Revision
	}
	for limited.Err() == nil && slices.ContainsFunc(k.status(limited).Volumes, outdated) {
		wait.Pause(limited, effectPoll)
	}
	return k.Get(ctx, volume, api.None{})
}
