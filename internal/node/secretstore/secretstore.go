// Package secretstore keeps the secrets of channels, backup jobs and mirrors in the cluster state,
// so that no administrator has to copy files to each node. They are sealed with the cluster key,
// which a witness does not have, and no operation returns them.
package secretstore

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"
	"unicode/utf8"

	"holdfast/client/api"
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/admin/notify"
	"holdfast/internal/admin/peers"
	"holdfast/internal/backup/bucket"
	"holdfast/internal/backup/repository"
	"holdfast/internal/base/pace"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/cluster/right"
	"holdfast/internal/network/identity"
	"holdfast/internal/node/clustergroup"
	"holdfast/internal/raft/durable"
)

// Store is a node's access to the stored secrets.
type Store struct {
	Self    uint64 // this node's number
	Cluster *clustergroup.Member
	Peers   *peers.Peers
	Keys    cluster.KeySource
	// Do executes a command, unless a lock forbids that to the context's caller.
	Do func(ctx context.Context, requester string, cmd cluster.Command) (cluster.Result, error)
}

// Routes returns the routes of the operations.
func (s *Store) Routes() []apiserver.Route {
	return []apiserver.Route{
		apiserver.Handle(api.OpSecrets, s.list),
		apiserver.HandleNamed(api.OpSetSecret, s.set),
		apiserver.HandleNamed(api.OpRemoveSecret, s.remove),
	}
}

// purpose binds a sealed value to its name and kind.
func purpose(stored *cluster.StoredSecret) string {
	return fmt.Sprintf("stored %s %s", stored.Kind, stored.Name)
}

// Open returns the value of a secret, which must have the given kind.
func (s *Store) Open(name string, kind config.SecretKind) ([]byte, error) {
	state := s.Cluster.State()
	if err := state.Secrets.Check(name, kind); err != nil {
		return nil, err
	}

	stored := state.Secrets.Named(name)
	return identity.OpenSecret(s.Keys(state), purpose(stored), stored.Sealed)
}

// Reseal returns the secrets sealed with a new cluster key.
func Reseal(secrets cluster.StoredSecrets, oldKey, newKey []byte) (cluster.StoredSecrets, error) {
	resealed := slices.Clone(secrets)
	for i := range resealed {
		stored := &resealed[i]
		value, err := identity.OpenSecret(oldKey, purpose(stored), stored.Sealed)
		if err != nil {
			return nil, fmt.Errorf("%w: remove it with `holdfast config secret remove %s`", err, stored.Name)
		}
		stored.Sealed, err = identity.SealSecret(newKey, purpose(stored), value)
		if err != nil {
			return nil, err
		}
	}
	return resealed, nil
}

func (s *Store) list(ctx context.Context, _ api.None) ([]api.Secret, error) {
	state, err := s.Cluster.AwaitState(ctx)
	if err != nil {
		return nil, err
	}

	users := cluster.SecretUsers(state)
	var all []api.Secret
	for _, stored := range state.Secrets {
		all = append(all, api.Secret{
			Name:    stored.Name,
			Kind:    string(stored.Kind),
			Changed: stored.Changed,
			UsedBy:  append([]string{}, users[stored.Name]...), // not nil, so that its JSON is always a list
		})
	}
	slices.SortFunc(all, func(a, b api.Secret) int { return strings.Compare(a.Name, b.Name) })
	return all, nil
}

func (s *Store) set(ctx context.Context, name string, request api.SecretRequest) (api.Change, error) {
	if durable.IsWitness(s.Self) {
		return api.Change{}, cluster.PartyWitness.CheckRight(right.Change)
	}
	if err := cluster.CheckName("secret", name); err != nil {
		return api.Change{}, err
	}
	stored := cluster.StoredSecret{Name: name, Kind: config.SecretKind(request.Kind)}
	if err := checkValue(stored.Kind, request.Value); err != nil {
		return api.Change{}, api.Errorf(http.StatusBadRequest, "secret %s was not stored: %v", name, err)
	}

	state, err := s.Cluster.AwaitState(ctx)
	if err != nil {
		return api.Change{}, err
	}
	stored.Sealed, err = identity.SealSecret(s.Keys(state), purpose(&stored), []byte(request.Value))
	if err != nil {
		return api.Change{}, err
	}
	set := &cluster.SetSecret{Secret: stored, Replace: request.Replace, Generation: state.Rotation.Generation}
	change, err := s.do(ctx, cluster.Command{SetSecret: set})
	if err != nil {
		return change, err
	}

	// The caller's next request is likely to try the secret on all data nodes.
	var waiting sync.WaitGroup
	for _, node := range state.Nodes {
		if node.Role == cluster.RoleData && node.Number != s.Self {
			waiting.Go(func() { s.awaitRevision(ctx, node.Number, change.Revision) })
		}
	}
	waiting.Wait()

	if stored.Kind == config.BackupKey {
		change.Warnings = []string{"keep a copy of this key outside the cluster: it is never shown again, " +
			"and if the cluster is lost, its backups cannot be read without it"}
	}
	return change, nil
}

// awaitRevision waits briefly until a node has applied a change, unless it does not respond.
func (s *Store) awaitRevision(ctx context.Context, node, revision uint64) {
	const timeout, poll = 2 * time.Second, 20 * time.Millisecond
	ctx, cancel := pace.WithTimeout(ctx, timeout)
	defer cancel()

	peer, err := s.Peers.Client(node, "" /* by */)
	if err != nil {
		return
	}
	for ctx.Err() == nil {
		status, err := api.OpStatus.Call(ctx, peer.Conn, api.StatusOptions{Local: true, Brief: true})
		if err != nil || status.Revision >= revision {
			return
		}
		wait.Pause(ctx, poll)
	}
}

func (s *Store) remove(ctx context.Context, name string, _ api.None) (api.Change, error) {
	return s.do(ctx, cluster.Command{RemoveSecret: &cluster.RemoveSecret{Name: name}})
}

// do executes a command on behalf of the caller.
func (s *Store) do(ctx context.Context, cmd cluster.Command) (api.Change, error) {
	result, err := s.Do(ctx, apiserver.CallerOf(ctx).Name, cmd)
	if err != nil {
		return api.Change{}, err
	}
	return api.Change{Revision: result.Revision}, result.Err()
}

// checkValue returns an error if a value is of no use for its kind. The error does not quote it.
func checkValue(kind config.SecretKind, value string) error {
	if value == "" || len(value) > api.MaxSecretBytes {
		return fmt.Errorf("its value must have 1 to %d bytes", api.MaxSecretBytes)
	}
	// JSON has replaced any other bytes, so a stored key would differ from the user's own copy.
	if strings.ContainsRune(value, utf8.RuneError) {
		return errors.New("its value must be text in UTF-8; keep a binary key in a file on each data node")
	}

	switch kind {
	case config.WebhookURL, config.MailPassword:
		return notify.CheckSecret(kind, value)
	case config.S3Credentials:
		return bucket.CheckCredentials(value)
	case config.BackupKey:
		return repository.CheckKey([]byte(value))
	case config.MirrorCertificate:
		return checkMirrorCertificate(value)
	default:
		return fmt.Errorf("its kind must be one of %s", api.List(config.SecretKinds))
	}
}

func checkMirrorCertificate(bundle string) error {
	const remedy = "get one from the other cluster with `holdfast cert add NAME --mirror`"
	creds, err := identity.ParseBundle([]byte(bundle))
	switch {
	case err != nil:
		return err
	case creds.Self().Kind != identity.KindMirror:
		return errors.New("the certificate is not for a mirror: " + remedy)
	case time.Now().After(creds.Certificate().NotAfter):
		return errors.New("the certificate has expired: " + remedy)
	}
	return nil
}
