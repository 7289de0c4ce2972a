package workflow

import (
	"context"
	"slices"

	"holdfast/client/api"
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/base/pace"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
)

// Keyring reads and encrypts the keys of volumes.
type Keyring interface {
	Describe(volume string) (api.Keys, error)
	// Change checks a request, and returns the command that carries it out.
	Change(volume string, request api.KeysRequest) (*cluster.SetKeys, error)
}

// Keys implements the operations on a volume's keytab and certificates.
type Keys struct {
	Env
	Keyring Keyring
}

// Routes returns the routes of the operations.
func (k Keys) Routes() []apiserver.Route {
	return []apiserver.Route{
		apiserver.HandleNamed(api.OpKeys, k.Get),
		apiserver.HandleNamed(api.OpSetKeys, k.Set),
	}
}

// Get describes the keys of a volume.
func (k Keys) Get(_ context.Context, volume string, _ api.None) (api.Keys, error) {
	return k.Keyring.Describe(volume)
}

// Set changes the keys of a volume, and describes the result.
func (k Keys) Set(ctx context.Context, volume string, request api.KeysRequest) (api.Keys, error) {
	// The error is ignored so that unreadable keys can be replaced.
	before, _ := k.Keyring.Describe(volume)

	set, err := k.Keyring.Change(volume, request)
	if err != nil {
		return api.Keys{}, err
	}
	change, err := k.do(ctx, cluster.Command{SetKeys: set})
	if err != nil {
		return api.Keys{}, err
	}

	// Wait briefly, so that the next mount can rely on the keys.
	limited, cancel := context.WithTimeout(ctx, effectTimeout+pace.From(ctx).Slack())
	defer cancel()
	outdated := func(v api.VolumeStatus) bool {
		return v.Name == volume && v.Serving && v.KeysRevision < change.Revision
	}
	for limited.Err() == nil && slices.ContainsFunc(k.status(limited).Volumes, outdated) {
		wait.Pause(limited, effectPoll)
	}

	keys, err := k.Keyring.Describe(volume)

	// A keytab can have several keys for a principal, which gets only one warning.
	for _, old := range before.Keytab {
		warning := "the keytab no longer has " + old.Principal +
			", so clients that mount that name with Kerberos are refused"
		kept := slices.ContainsFunc(keys.Keytab, func(key api.KerberosKey) bool {
			return key.Principal == old.Principal
		})
		if !kept && !slices.Contains(keys.Warnings, warning) {
			keys.Warnings = append(keys.Warnings, warning)
		}
	}
	return keys, err
}
