// Package vault holds a node's own keys, and changes over to new ones when the cluster does. The
// steps of a rotation are described at cluster.Rotation.
package vault

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/network/identity"
)

// Vault holds the keys of one node. It is safe for concurrent use.
//
// The keys in memory follow the cluster state at once, and the files follow later. That is safe
// because of two invariants:
//
//   - The keys in force are always on disk, as the identity or as the next keys.
//   - The saved cluster state reaches a generation before the identity does, so a node that
//     restarts can open the secrets in its state. Only a readmitted node is ahead of its state.
type Vault struct {
	dir   string
	id    *identity.Identity // only to identify the node; its keys may be out of date
	creds *identity.Credentials
	now   func() time.Time
	log   *slog.Logger

	saving wait.Mutex // serializes changes of the files; taken before mu

	mu      sync.Mutex
	current generation
	next    *generation  // nil unless a rotation is being prepared
	former  *identity.CA // nil unless users of the former generation are accepted
	unsaved bool         // whether the identity's files are behind
}

// generation is a set of keys with its number.
type generation struct {
	identity.Keys
	number uint64
}

// Cluster is the node's copy of the cluster state.
type Cluster interface {
	State() *cluster.State
	// Checkpoint saves the state. It returns 0 if the disk is full.
	Checkpoint(ctx context.Context) (uint64, error)
}

// Open returns the vault of the node whose identity was loaded from dir.
func Open(dir string, id *identity.Identity, now func() time.Time, log *slog.Logger) (*Vault, error) {
	creds, err := id.Credentials()
	if err != nil {
		return nil, err
	}
	creds.Now = now
	keys, err := id.Keys()
	if err != nil {
		return nil, err
	}

	v := &Vault{dir: dir, id: id, creds: creds, now: now, log: log, unsaved: identity.InstallInterrupted(dir)}
	v.current = generation{Keys: keys, number: creds.Self().Generation}
	if err := v.loadNext(); err != nil {
		// If the cluster has changed over to them, the status says how to readmit the node.
		log.Warn("failed to read the keys that this node was to change over to", "err", err)
	}
	v.publishLocked()
	return v, nil
}

func (v *Vault) loadNext() error {
	keys, err := identity.LoadNext(v.dir)
	if keys == nil {
		return err
	}
	next, _, err := v.check(*keys)
	if err != nil {
		return err
	}

	if next.number > v.current.number {
		v.next = &next
	} else {
		v.unsaved = true // the file has yet to be removed
	}
	return nil
}

// check returns an error unless the keys fit together and are for this node.
func (v *Vault) check(keys identity.Keys) (generation, *identity.Credentials, error) {
	id, err := v.id.WithKeys(keys)
	if err != nil {
		return generation{}, nil, fmt.Errorf("the new keys of node %s cannot be used: %w", v.id.Name, err)
	}
	creds, err := id.Credentials()
	if err != nil {
		return generation{}, nil, err
	}
	return generation{Keys: keys, number: creds.Self().Generation}, creds, nil
}

// Credentials returns the node's credentials, which the vault keeps up to date.
func (v *Vault) Credentials() *identity.Credentials { return v.creds }

// ClusterKey implements cluster.KeySource. If the node lacks the key for the state, it returns the
// one in force, which then fails to open the state's secrets.
func (v *Vault) ClusterKey(state *cluster.State) []byte {
	v.mu.Lock()
	defer v.mu.Unlock()

	// A state is visible to others just before Follow is called for it.
	if v.next != nil && v.next.CA == state.CA {
		return v.next.ClusterKey
	}
	return v.current.ClusterKey
}

// Follow puts the keys in force that a state calls for. It must be called for each new state, in
// order, and does not wait for the disk.
func (v *Vault) Follow(state *cluster.State) {
	v.mu.Lock()
	defer v.mu.Unlock()

	changesOver := v.next != nil && v.next.CA == state.CA
	if changesOver {
		v.current = *v.next
		v.next = nil
		v.log.Info("this node has changed over to the cluster's new keys", "generation", v.current.number)
	}
	if state.ID == "" || state.Rotation.Generation != v.current.number {
		return // the state is behind, or this node has missed a rotation
	}

	trusted := state.TrustedCAs()
	changed := changesOver || trusted != v.current.CA
	needsFormer := state.Rotation.Former != nil && v.current.ClusterKey != nil
	hasFormer := v.former != nil
	if !changed && needsFormer == hasFormer {
		return
	}

	v.current.CA = trusted
	v.unsaved = v.unsaved || changed
	v.former = nil
	if needsFormer {
		var err error
		v.former, err = cluster.FixedKey(v.current.ClusterKey).Presented(state).Open()
		if err != nil {
			v.log.Error("this node cannot serve administrators and mirrors that have old certificates", "err", err)
		}
	}
	v.publishLocked()
}

// Follows reports whether the keys in force are those that a state calls for.
func (v *Vault) Follows(state *cluster.State) bool {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.current.CA == state.TrustedCAs()
}

// publishLocked makes future handshakes use the keys in memory.
func (v *Vault) publishLocked() {
	current, err := v.current.Credentials()
	if err != nil {
		v.log.Error("the keys of this node do not fit the cluster's authority", "err", err)
		return
	}

	var next, former *identity.Credentials
	var nextErr, formerErr error
	if v.next != nil {
		next, nextErr = v.next.Credentials()
	}
	if v.former != nil {
		former, formerErr = v.certifyWith(v.former, current)
	}

	replaceErr := v.creds.Replace(current, next, former)
	if err := errors.Join(nextErr, formerErr, replaceErr); err != nil {
		v.log.Error("this node cannot use all of its certificates", "err", err)
	}
}

// certifyWith returns credentials for the key of current, from another CA. They are never stored.
// Each renewal of the node's own certificate renews them too.
func (v *Vault) certifyWith(ca *identity.CA, current *identity.Credentials) (*identity.Credentials, error) {
	request, err := identity.NewRequest(current.Key(), v.id.Name)
	if err != nil {
		return nil, err
	}
	cert, err := ca.SignNode(request, identity.NodeInfo{Number: v.id.Node, Name: v.id.Name}, v.now())
	if err != nil {
		return nil, err
	}
	return identity.NewCredentials(cert, current.Key(), ca.CertificatePEM())
}

// Save brings the files up to date with the keys in force, if they are not.
func (v *Vault) Save(ctx context.Context, member Cluster) error {
	v.saving.Lock()
	defer v.saving.Unlock()
	return v.save(ctx, member)
}

// save is Save for a caller that holds v.saving.
func (v *Vault) save(ctx context.Context, member Cluster) error {
	v.mu.Lock()
	keys := v.current.Keys
	hasNext := v.next != nil
	unsaved := v.unsaved
	v.unsaved = false
	v.mu.Unlock()
	if !unsaved {
		return nil
	}

	err := v.writeFiles(ctx, member, keys, hasNext)
	if err != nil {
		v.mu.Lock()
		v.unsaved = true
		v.mu.Unlock()
	}
	return err
}

func (v *Vault) writeFiles(ctx context.Context, member Cluster, keys identity.Keys, keepNext bool) error {
	index, err := member.Checkpoint(ctx)
	if err != nil {
		return err
	}
	if index == 0 && member.State().ID != "" {
		return fmt.Errorf("node %s cannot save its keys, because its disk is full", v.id.Name)
	}

	if err := identity.Install(v.dir, keys); err != nil {
		return err
	}
	if keepNext {
		return nil
	}
	return identity.RemoveNext(v.dir)
}

// maxClockOffset is how much the clock that has dated new keys may differ from this node's. Their
// certificates are backdated by as much. With a larger offset, NFS clients and browsers might find
// the authority not yet valid, or the nodes find each other's certificates expired.
const maxClockOffset = time.Hour

// Prepare durably stores the keys of the rotation that the cluster has last begun.
func (v *Vault) Prepare(ctx context.Context, member Cluster, keys identity.Keys) error {
	next, creds, err := v.check(keys)
	if err != nil {
		return err
	}
	issued := creds.Certificate().NotAfter.Add(-identity.NodeValidity)
	if offset := v.now().Sub(issued).Abs(); offset > maxClockOffset {
		return fmt.Errorf("the clock of node %s differs by %v from that of the node that made the keys: "+
			"set the clocks (`timedatectl`)", v.id.Name, offset.Round(time.Minute))
	}

	v.saving.Lock()
	defer v.saving.Unlock()

	// The keys that are about to be overwritten belong to an earlier attempt. That attempt is void
	// now, or else it has succeeded, and its keys are saved as the identity first.
	rotation := member.State().Rotation
	if next.number != rotation.Reserved || next.number <= rotation.Generation {
		return errors.New("another command has begun to replace the keys in the meantime")
	}
	if err := v.save(ctx, member); err != nil {
		return err
	}
	if err := identity.SaveNext(v.dir, keys); err != nil {
		return err
	}

	v.mu.Lock()
	defer v.mu.Unlock()
	v.next = &next
	v.publishLocked()
	return nil
}

// Renew replaces the node's certificate by another for the same key, in PEM.
func (v *Vault) Renew(ctx context.Context, member Cluster, certificate string) error {
	if err := v.setCertificate(certificate); err != nil {
		return err
	}
	return v.Save(ctx, member)
}

func (v *Vault) setCertificate(certificate string) error {
	v.mu.Lock()
	defer v.mu.Unlock()

	keys := v.current.Keys
	keys.Certificate = certificate
	renewed, _, err := v.check(keys)
	if err != nil {
		return err
	}
	if renewed.number != v.current.number {
		return errors.New("the new certificate of this node comes from an authority that was replaced")
	}

	v.current = renewed
	v.unsaved = true
	v.publishLocked()
	return nil
}

// Readmit puts the keys in force that an administrator has obtained for a node that was shut out.
func (v *Vault) Readmit(keys identity.Keys) error {
	granted, _, err := v.check(keys)
	if err != nil {
		return err
	}

	v.saving.Lock()
	defer v.saving.Unlock()

	if granted.number < v.creds.Self().Generation {
		return errors.New(
			"the token comes from a node whose keys are older than this node's: readmit that node instead")
	}
	if err := identity.Install(v.dir, keys); err != nil {
		return err
	}

	v.mu.Lock()
	defer v.mu.Unlock()
	v.current = granted
	v.next = nil
	v.former = nil
	v.unsaved = true // any next keys have yet to be removed
	v.publishLocked()
	return nil
}
