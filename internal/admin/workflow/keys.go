package workflow

import (
	"context"

	"holdfast/internal/admin/api"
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
	if _, err := k.do(ctx, cluster.Command{SetKeys: set}); err != nil {
		return api.Keys{}, err
	}
	return k.Get(ctx, volume, api.None{})
}
