package identity

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
)

// Keys is the part of a node's identity that belongs to one generation.
type Keys struct {
	// Key, Certificate and CA are in PEM.
	Key         string `json:"key" secret:"text"`
	Certificate string `json:"certificate"`
	CA          string `json:"ca"`
	ClusterKey  []byte `json:"cluster_key,omitempty" secret:"text"` // data nodes only
}

const (
	// nextKeysFile holds the Keys that the cluster is about to change over to.
	nextKeysFile = "next.json"
	// installFile holds Keys while they are written to the separate files of an identity, which do
	// not fit together in the meantime. It takes precedence over those files.
	installFile = "install.json"
)

// NewKeys generates a private key for the named node, and a request for its certificate in PEM. The
// caller fills in the other fields.
func NewKeys(name string) (keys Keys, request []byte, err error) {
	key, err := NewKey()
	if err != nil {
		return Keys{}, nil, err
	}
	keyPEM, err := MarshalKey(key)
	if err != nil {
		return Keys{}, nil, err
	}

	request, err = NewRequest(key, name)
	return Keys{Key: string(keyPEM)}, request, err
}

// Credentials returns the credentials that consist of the keys.
func (k *Keys) Credentials() (*Credentials, error) {
	key, err := ParseKey([]byte(k.Key))
	if err != nil {
		return nil, fmt.Errorf("the node's key: %w", err)
	}
	return NewCredentials([]byte(k.Certificate), key, []byte(k.CA))
}

// Keys returns the identity's keys.
func (id *Identity) Keys() (Keys, error) {
	key, err := MarshalKey(id.Key)
	keys := Keys{Key: string(key), Certificate: string(id.Certificate), CA: string(id.CA), ClusterKey: id.ClusterKey}
	return keys, err
}

// WithKeys returns a copy of the identity with other keys, or an error if they are not for this
// node.
func (id *Identity) WithKeys(keys Keys) (*Identity, error) {
	key, err := ParseKey([]byte(keys.Key))
	if err != nil {
		return nil, fmt.Errorf("the node's key: %w", err)
	}

	changed := *id
	changed.Key = key
	changed.Certificate = []byte(keys.Certificate)
	changed.CA = []byte(keys.CA)
	changed.ClusterKey = keys.ClusterKey
	return &changed, changed.check()
}

// Install replaces the keys of the identity in dir. After a crash, Load returns either all old keys
// or all new ones.
func Install(dir string, keys Keys) error {
	old, err := Load(dir)
	if err != nil {
		return err
	}
	id, err := old.WithKeys(keys)
	if err != nil {
		return err
	}

	if err := writeKeys(dir, installFile, keys); err != nil {
		return err
	}
	return id.saveKeys(dir)
}

// InstallInterrupted reports whether a call of Install has yet to be repeated. Until then, the
// separate files in dir may have old keys.
func InstallInterrupted(dir string) bool {
	_, err := os.Lstat(filepath.Join(dir, installFile))
	return err == nil
}

// SaveNext stores the keys that the cluster is about to change over to.
func SaveNext(dir string, keys Keys) error { return writeKeys(dir, nextKeysFile, keys) }

// LoadNext returns what SaveNext has stored, or nil.
func LoadNext(dir string) (*Keys, error) { return readKeys(dir, nextKeysFile) }

// RemoveNext deletes what SaveNext has stored, if anything.
func RemoveNext(dir string) error { return removeFile(dir, nextKeysFile) }

func writeKeys(dir, name string, keys Keys) error {
	text, err := json.Marshal(keys)
	if err != nil {
		return fmt.Errorf("encode the keys of this node: %w", err)
	}
	if err := replaceFile(dir, name, text); err != nil {
		return fmt.Errorf("save the keys of this node: %w", err)
	}
	return nil
}

// readKeys returns nil if the file does not exist.
func readKeys(dir, name string) (*Keys, error) {
	text, err := readFile(dir, name)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}

	keys := new(Keys)
	if err := json.Unmarshal(text, keys); err != nil {
		return nil, damagedError(dir, name, err)
	}
	return keys, nil
}

// removeFile durably deletes a file, if it exists.
func removeFile(dir, name string) error {
	err := os.Remove(filepath.Join(dir, name))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	return syncDir(dir)
}
