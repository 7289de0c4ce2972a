package workflow

import (
	"context"
	"net/http"

	"holdfast/internal/admin/api"
	"holdfast/internal/cluster"
)

// Keyring reads and encrypts the keys of volumes.
type Keyring interface {
	Describe(v *cluster.Volume) (api.Keys, error)
	// Change checks a request, and returns the command that carries it out.
	Change(v *cluster.Volume, q api.KeysRequest) (*cluster.SetKeys, error)
}

// Keys implements the operations on a volume's keytab and certificates.
type Keys struct {
	Env
	Keyring Keyring
}

func (k Keys) volume(ctx context.Context, name string) (*cluster.Volume, error) {
	s, err := k.Cluster.State(ctx)
	if err != nil {
		return nil, err
	}
	if v := s.Volume(name); v != nil {
		return v, nil
	}
	return nil, api.Errorf(http.StatusNotFound, "volume %q not found: see `holdfast volume list`", name)
}

// Get describes the keys of a volume.
func (k Keys) Get(ctx context.Context, volume string, _ api.None) (api.Keys, error) {
	v, err := k.volume(ctx, volume)
	if err != nil {
		return api.Keys{}, err
	}
	return k.Keyring.Describe(v)
}

// Set changes the keys of a volume, and describes the result.
func (k Keys) Set(ctx context.Context, volume string, q api.KeysRequest) (api.Keys, error) {
	v, err := k.volume(ctx, volume)
	if err != nil {
		return api.Keys{}, err
	}
	set, err := k.Keyring.Change(v, q)
	if err != nil {
		return api.Keys{}, invalid("%v", err)
	}
	if _, err := k.do(ctx, cluster.Command{SetKeys: set}); err != nil {
		return api.Keys{}, err
	}
	return k.Get(ctx, volume, api.None{})
}
