package identity

import (
	"bytes"
	"crypto"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
)

// Role is a node's role in its cluster.
type Role string

// The roles.
const (
	RoleData    Role = "data"
	RoleWitness Role = "witness"
)

// Identity is a node's identity, as stored in its data directory.
type Identity struct {
	ClusterID   string `json:"cluster_id"`
	ClusterName string `json:"cluster_name"`
	Node        uint64 `json:"node"`
	Name        string `json:"name"`
	Role        Role   `json:"role"`
	// PeerAddress is the host:port at which other nodes reach this node.
	PeerAddress string `json:"peer_address"`

	Key         crypto.Signer `json:"-"`
	Certificate []byte        `json:"-"` // PEM
	// CA is the bundle of the cluster's CA certificates, in PEM.
	CA []byte `json:"-"`
	// ClusterKey unseals the CA's key. Data nodes have it, witnesses do not.
	ClusterKey []byte `json:"-"`
}

// The files of an identity. node.json is written last, so its presence means that all the files
// exist.
const (
	nodeFile       = "node.json"
	keyFile        = "node.key"
	certFile       = "node.crt"
	caFile         = "ca.crt"
	clusterKeyFile = "cluster.key"
)

// Errors returned by Load, for use with errors.Is.
var (
	ErrNone    = errors.New("this node does not belong to a cluster yet: run holdfast init or holdfast join")
	ErrDamaged = errors.New("the identity of this node is damaged")
)

// Dir returns the identity directory within a data directory.
func Dir(data string) string { return filepath.Join(data, "identity") }

// Load reads the identity in a directory. It returns ErrNone if there is no identity, and
// ErrDamaged if its files are missing, unreadable or inconsistent.
func Load(dir string) (*Identity, error) {
	description, err := os.ReadFile(filepath.Join(dir, nodeFile))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, ErrNone
	}
	if err != nil {
		return nil, fmt.Errorf("read the identity of this node: %w", err)
	}

	id := &Identity{}
	if err := json.Unmarshal(description, id); err != nil {
		return nil, damagedError(dir, nodeFile, err)
	}

	if err := id.loadKeys(dir); err != nil {
		return nil, err
	}
	if err := id.check(); err != nil {
		return nil, damagedError(dir, "" /* name */, err)
	}
	// An administrator may have edited the address.
	if _, _, err := net.SplitHostPort(id.PeerAddress); err != nil {
		return nil, fmt.Errorf("%s: invalid peer_address %q: specify the address at which other nodes reach this "+
			"node as HOST:PORT, such as 10.0.0.11:7420", filepath.Join(dir, nodeFile), id.PeerAddress)
	}
	return id, nil
}

// loadKeys reads the keys and certificates of the identity.
func (id *Identity) loadKeys(dir string) error {
	installing, err := readKeys(dir, installFile)
	if err != nil {
		return err
	}
	if installing != nil {
		installed, err := id.WithKeys(*installing)
		if err != nil {
			return damagedError(dir, installFile, err)
		}
		*id = *installed
		return nil
	}

	keyPEM, err := readFile(dir, keyFile)
	if err != nil {
		return err
	}
	if id.Key, err = ParseKey(keyPEM); err != nil {
		return damagedError(dir, keyFile, err)
	}

	if id.Certificate, err = readFile(dir, certFile); err != nil {
		return err
	}
	if id.CA, err = readFile(dir, caFile); err != nil {
		return err
	}

	// A witness has no cluster key.
	if id.Role != RoleWitness {
		text, err := readFile(dir, clusterKeyFile)
		if err != nil {
			return err
		}
		if id.ClusterKey, err = hex.DecodeString(string(bytes.TrimSpace(text))); err != nil {
			return damagedError(dir, clusterKeyFile, err)
		}
	}
	return nil
}

// readFile reads one file of an identity. Any failure counts as ErrDamaged.
func readFile(dir, name string) ([]byte, error) {
	b, err := os.ReadFile(filepath.Join(dir, name))
	if err != nil {
		return nil, damagedError(dir, name, err)
	}
	return b, nil
}

// damagedError returns an ErrDamaged for the named file in dir, or for dir if name is empty.
func damagedError(dir, name string, err error) error {
	return fmt.Errorf("%w: %s: %w; restore the directory from a backup or, if other nodes have copies of its "+
		"volumes, give the node an empty data directory and join it again", ErrDamaged, filepath.Join(dir, name), err)
}

// check verifies that the parts of the identity are consistent.
func (id *Identity) check() error {
	if id.Role != RoleData && id.Role != RoleWitness {
		return fmt.Errorf("unknown role %q", id.Role)
	}
	if id.Role == RoleData && len(id.ClusterKey) != ClusterKeyBytes {
		return fmt.Errorf("the cluster key has %d bytes instead of %d", len(id.ClusterKey), ClusterKeyBytes)
	}
	if id.Key == nil {
		return errors.New("the key is missing")
	}

	creds, err := NewCredentials(id.Certificate, id.Key, id.CA)
	if err != nil {
		return err
	}
	return id.checkMatches(creds.Self())
}

// checkMatches returns an error unless the owner of a certificate is this node.
func (id *Identity) checkMatches(owner Peer) error {
	sameNode := owner.Kind == KindNode && owner.Node == id.Node && owner.Name == id.Name
	if !sameNode || owner.Cluster != id.ClusterID {
		return fmt.Errorf("%w: it belongs to %v of cluster %s, not to node %d (%s) of cluster %s",
			ErrWrongNode, owner, owner.Cluster, id.Node, id.Name, id.ClusterID)
	}
	return nil
}

// Credentials returns the node's credentials.
func (id *Identity) Credentials() (*Credentials, error) {
	return NewCredentials(id.Certificate, id.Key, id.CA)
}

// Save writes the identity to a directory, creating the directory if necessary. An existing
// identity is updated if it is for the same node and key. Each file is replaced atomically, so a
// crash leaves a usable identity.
func (id *Identity) Save(dir string) error {
	if err := id.check(); err != nil {
		return fmt.Errorf("save the identity of this node: %w", err)
	}
	if err := id.checkReplaces(dir); err != nil {
		return err
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return fmt.Errorf("save the identity of this node: %w", err)
	}

	description, err := json.MarshalIndent(id, "", "  ")
	if err != nil {
		return fmt.Errorf("encode the identity of this node: %w", err)
	}

	// Write nodeFile last, because Load takes its presence to mean that the identity is complete.
	if err := id.saveKeys(dir); err != nil {
		return err
	}
	if err := replaceFile(dir, nodeFile, append(description, '\n')); err != nil {
		return fmt.Errorf("save the identity of this node: %w", err)
	}

	// The directory itself may be new.
	if err := syncDir(filepath.Dir(dir)); err != nil {
		return fmt.Errorf("save the identity of this node: %w", err)
	}
	return nil
}

// saveKeys writes the keys and certificates to their separate files, which completes any Install.
func (id *Identity) saveKeys(dir string) error {
	key, err := MarshalKey(id.Key)
	if err != nil {
		return err
	}

	files := []struct {
		name string
		data []byte
	}{
		{name: keyFile, data: key},
		{name: caFile, data: id.CA},
		{name: certFile, data: id.Certificate},
		{name: clusterKeyFile, data: []byte(hex.EncodeToString(id.ClusterKey) + "\n")},
	}
	for _, file := range files {
		if file.name == clusterKeyFile && id.Role == RoleWitness {
			continue
		}
		if err := replaceFile(dir, file.name, file.data); err != nil {
			return fmt.Errorf("save the identity of this node: %w", err)
		}
	}
	return removeFile(dir, installFile)
}

// checkReplaces returns an error if dir holds an identity that this one may not replace.
func (id *Identity) checkReplaces(dir string) error {
	old, err := Load(dir)
	if errors.Is(err, ErrNone) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("an identity already exists: %w", err)
	}

	if old.ClusterID != id.ClusterID || old.Node != id.Node {
		return fmt.Errorf("%s already holds the identity of node %d (%s) of cluster %s (%s): "+
			"use another data directory, or empty this directory if its data is not needed",
			dir, old.Node, old.Name, old.ClusterName, old.ClusterID)
	}
	if !samePublicKey(old.Key.Public(), id.Key.Public()) {
		return fmt.Errorf("refusing to replace this node's key in %s with a different key", dir)
	}
	return nil
}

// replaceFile replaces a file atomically and durably.
func replaceFile(dir, name string, data []byte) error {
	temp, err := os.OpenFile(filepath.Join(dir, name+".new"), os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}

	_, err = temp.Write(data)
	if err == nil {
		err = temp.Sync()
	}
	closeErr := temp.Close()
	if err := errors.Join(err, closeErr); err != nil {
		return err
	}

	if err := os.Rename(temp.Name(), filepath.Join(dir, name)); err != nil {
		return err
	}
	return syncDir(dir)
}

func syncDir(dir string) error {
	file, err := os.Open(dir)
	if err != nil {
		return err
	}

	syncErr := file.Sync()
	closeErr := file.Close()
	return errors.Join(syncErr, closeErr)
}
