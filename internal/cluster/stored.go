package cluster

import (
	"slices"
	"strings"
	"time"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/base/lists"
	"holdfast/internal/cluster/config"
	"holdfast/internal/cluster/event"
)

// maxSecrets and maxSecretsBytes limit State.Secrets, all of which must fit into one Rotate.
const (
	maxSecrets      = 1024
	maxSecretsBytes = 512 << 10
)

// StoredSecret is a secret that settings can name in place of a file.
//
// A setting can only begin to name a secret that exists and has the setting's kind. A secret keeps
// its kind, and stays while it is named. A backup key then also keeps its value, and
// outlasts the locks of its backups; see keylocks.go.
type StoredSecret struct {
	Name string            `json:"name,omitzero"`
	Kind config.SecretKind `json:"kind,omitzero"`
	// Sealed is the value, encrypted with the cluster key. WithoutSecrets omits it.
	Sealed  []byte    `json:"sealed,omitzero"`
	Changed time.Time `json:"changed,omitzero"`
	// LockedUntil is when the last lock ends that former settings may have put on backups with this
	// key.
	LockedUntil time.Time `json:"locked_until,omitzero"`
}

// StoredSecrets is a list of secrets with different names.
type StoredSecrets []StoredSecret

// Named returns the secret with the given name, or nil.
func (all StoredSecrets) Named(name string) *StoredSecret {
	return lists.Find(all, func(s *StoredSecret) bool { return s.Name == name })
}

// Check returns an error unless there is a secret with the given name and kind.
func (all StoredSecrets) Check(name string, kind config.SecretKind) error {
	stored := all.Named(name)
	if stored == nil {
		return notFound("secret", name, "; store it with `holdfast config secret set NAME --kind "+string(kind)+"`")
	}
	if stored.Kind != kind {
		return refuse(CodeInvalid, "secret %s has the kind %s, not %s: use another name", name, stored.Kind, kind)
	}
	return nil
}

// SetSecret stores a secret.
type SetSecret struct {
	Secret  StoredSecret `json:"secret,omitzero"`
	Replace bool         `json:"replace,omitzero"`
	// Generation is that of the cluster key that has sealed it.
	Generation uint64 `json:"generation,omitzero"`
}

// RemoveSecret removes a stored secret.
type RemoveSecret struct {
	Name string `json:"name,omitzero"`
}

// SecretUsers maps the names of secrets to descriptions of the settings that use them.
func SecretUsers(s *State) map[string][]string {
	users := map[string][]string{}
	for _, use := range s.Spec().SecretUses() {
		users[use.Name] = append(users[use.Name], use.By)
	}
	return users
}

func setSecret(c *change, set *SetSecret) error {
	next := set.Secret
	next.Changed = c.cmd.Time
	if err := c.checkGeneration(set.Generation); err != nil {
		return err
	}

	old := c.state.Secrets.Named(next.Name)
	users := strings.Join(SecretUsers(c.state)[next.Name], ", ")
	switch {
	case old == nil && users != "":
		// In release 1.0, secret:NAME was a valid name for a file.
		return refuse(CodeConflict, "a file named secret:%s is used by %s: choose another name", next.Name, users)
	case old == nil:
		c.state.Secrets = append(c.state.Secrets, next)
	case old.Kind != next.Kind:
		return refuse(CodeConflict, "secret %s already exists with the kind %s: choose another name",
			next.Name, old.Kind)
	case old.Kind == config.BackupKey && users != "":
		return refuse(CodeConflict, "secret %s is the key of %s, whose backups cannot be read without it: "+
			"store the new key under another name, and run `holdfast backup change-key`", next.Name, users)
	case !set.Replace:
		return refuse(CodeConflict, "secret %s already exists: choose another name, or add --replace", next.Name)
	default:
		if err := c.checkKeyLock(old); err != nil {
			return err
		}
		*old = next
	}

	total := 0
	for _, stored := range c.state.Secrets {
		total += len(stored.Sealed)
	}
	if len(c.state.Secrets) > maxSecrets || total > maxSecretsBytes {
		return refuse(CodeConflict, "the cluster stores at most %d secrets, with %d KiB in all: "+
			"remove some with `holdfast config secret remove`", maxSecrets, maxSecretsBytes>>10)
	}

	// The new revision voids a rotation or a change of a backup key that has read the old value.
	c.state.Revision++
	what := "stored"
	if old != nil {
		what = "replaced"
	}
	c.event(event.Config, noNode, noVolume, "secret %s (%s) was %s", next.Name, next.Kind, what)
	return nil
}

func removeSecret(c *change, name string) error {
	stored := c.state.Secrets.Named(name)
	if stored == nil {
		return notFound("secret", name, "; `holdfast config secret list` shows the secrets")
	}
	if users := SecretUsers(c.state)[name]; len(users) > 0 {
		return refuse(CodeConflict, "secret %s is used by %s: change or remove that first",
			name, strings.Join(users, ", "))
	}
	if err := c.checkKeyLock(stored); err != nil {
		return err
	}

	c.state.Secrets = slices.DeleteFunc(c.state.Secrets, func(s StoredSecret) bool { return s.Name == name })
	c.state.Revision++
	c.event(event.Config, noNode, noVolume, "secret %s was removed", name)
	return nil
}

var errSecretsTooEarly = refuse(CodeConflict, "the cluster can store secrets once the upgrade is final: "+
	"upgrade all nodes, and run `holdfast node finalize-upgrade`")

// newSecretUses lists the references to secrets that next has and s lacks.
func newSecretUses(s *State, next *config.Spec) []config.SecretUse {
	existing := map[config.SecretUse]bool{}
	for _, use := range s.Spec().SecretUses() {
		existing[use] = true
	}
	return slices.DeleteFunc(next.SecretUses(), func(use config.SecretUse) bool { return existing[use] })
}

// CheckSecretUses refuses a configuration, or a part of one, that adds a reference to a secret
// which s lacks or has with another kind.
func CheckSecretUses(s *State, next *config.Spec) error {
	for _, use := range newSecretUses(s, next) {
		if s.Version < clusterversion.StoredSecrets {
			return errSecretsTooEarly
		}
		if err := s.Secrets.Check(use.Name, use.Kind); err != nil {
			return refuse(CodeInvalid, "%s: %v", use.By, err)
		}
	}
	return nil
}

// AssumeSecrets returns a state for a dry run, in which the secrets that next needs seem to be
// stored. A form can thus show the effect of a change before it stores anything.
func AssumeSecrets(s *State, next *config.Spec) *State {
	assumed := s.clone()
	for _, use := range newSecretUses(s, next) {
		if assumed.Secrets.Named(use.Name) == nil && CheckName("secret", use.Name) == nil {
			assumed.Secrets = append(assumed.Secrets, StoredSecret{Name: use.Name, Kind: use.Kind})
		}
	}
	return assumed
}
