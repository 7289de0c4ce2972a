// Package krb5 is the acceptor's side of the Kerberos 5 mechanism of the GSS-API (RFC 4121). A
// Keytab accepts a client's first token, and the resulting Context protects messages. An acceptor
// never contacts a KDC.
//
// Only the AES encryption types are supported (RFC 3962, RFC 8009). The library gokrb5 reads
// keytabs and tickets, and derives keys. Messages use the standard library's ciphers, with keys
// that are derived once, because gokrb5 derives them again for each message.
package krb5

import (
	"cmp"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/oiweiwei/gokrb5.fork/v9/keytab"
	"github.com/oiweiwei/gokrb5.fork/v9/types"
)

// Service is the first component of an NFS server's principal (RFC 2623 section 3.1).
const Service = "nfs"

// MaxKeytabBytes limits the size of a keytab.
const MaxKeytabBytes = 64 << 10

// Keytab holds the keys of the principals nfs/HOST@REALM. It is immutable.
type Keytab struct{ file *keytab.Keytab }

// Key describes a key without revealing it.
type Key struct {
	Host, Realm string
	Version     uint32
	Type        string // as in krb5.conf
}

// Principal returns the name of the key's principal.
func (k Key) Principal() string { return Service + "/" + k.Host + "@" + k.Realm }

// ParseKeytab reads a keytab file in the format of MIT Kerberos. It keeps only the AES keys of NFS
// principals, and fails if there are none.
func ParseKeytab(file []byte) (*Keytab, error) {
	if len(file) > MaxKeytabBytes {
		return nil, fmt.Errorf(
			"the keytab has %d bytes, and at most %d are allowed: remove the old keys with `k5srvutil delold`",
			len(file), MaxKeytabBytes)
	}

	all := keytab.New()
	err := guarded(func() error { return all.Unmarshal(file) })
	if err != nil {
		// The library's error is left out, because it quotes the keys.
		return nil, errors.New("the file is not a keytab: create one with `ktadd -k FILE nfs/HOST` in kadmin")
	}

	usable := keytab.New()
	var otherServices []string
	for _, entry := range all.Entries {
		name := entry.Principal.Components
		if len(name) != 2 || !strings.EqualFold(name[0], Service) {
			otherServices = append(otherServices, strings.Join(name, "/"))
			continue
		}
		if encType, ok := enctypes[entry.Key.KeyType]; ok && len(entry.Key.KeyValue) == encType.keyBytes {
			usable.Entries = append(usable.Entries, entry)
		}
	}

	switch {
	case len(usable.Entries) > 0:
		return &Keytab{file: usable}, nil
	case len(otherServices) < len(all.Entries):
		// There are NFS principals, but none has a usable key.
		return nil, errors.New(
			"the keytab has no AES key for nfs/HOST: create one with `ktadd -e aes256-cts -k FILE nfs/HOST` in kadmin")
	}
	slices.Sort(otherServices)
	return nil, fmt.Errorf(
		"the keytab has no principal nfs/HOST, where HOST is the name that clients mount, but only %q",
		slices.Compact(otherServices))
}

// Marshal returns the keytab as a file.
func (k *Keytab) Marshal() ([]byte, error) {
	b, err := k.file.Marshal()
	if err != nil {
		return nil, fmt.Errorf("encode the keytab: %w", err)
	}
	return b, nil
}

func (k *Keytab) describe(i int) Key {
	entry := &k.file.Entries[i]
	return Key{
		Host:    entry.Principal.Components[1],
		Realm:   entry.Principal.Realm,
		Version: entry.KVNO,
		Type:    enctypes[entry.Key.KeyType].name,
	}
}

// Keys describes the keys, by principal and with the newest version first.
func (k *Keytab) Keys() []Key {
	all := make([]Key, len(k.file.Entries))
	for i := range all {
		all[i] = k.describe(i)
	}

	slices.SortStableFunc(all, func(a, b Key) int {
		return cmp.Or(cmp.Compare(a.Principal(), b.Principal()), cmp.Compare(b.Version, a.Version))
	})
	return all
}

// KeyID identifies a key without revealing it.
type KeyID [8]byte

func idOf(key types.EncryptionKey) KeyID {
	digest := sha256.Sum256(key.KeyValue)
	return KeyID(digest[:])
}

// Has reports whether the keytab, which may be nil, has a key.
func (k *Keytab) Has(id KeyID) bool {
	if k == nil {
		return false
	}
	for _, entry := range k.file.Entries {
		if idOf(entry.Key) == id {
			return true
		}
	}
	return false
}

// WithPreviousKeys returns the keytab to use when k replaces old. It has the keys of k and, for
// each of their principals, the newest version in old that precedes those in k. Clients keep their
// tickets for that version until the tickets expire.
func (k *Keytab) WithPreviousKeys(old *Keytab) *Keytab {
	// Keys lists the newest version first, so the last assignment leaves each principal's oldest
	// version in the map.
	oldest := map[string]uint32{}
	for _, key := range k.Keys() {
		oldest[key.Principal()] = key.Version
	}

	preceding := map[string]uint32{}
	for _, key := range old.Keys() {
		if principal := key.Principal(); key.Version < oldest[principal] {
			preceding[principal] = max(preceding[principal], key.Version)
		}
	}

	merged := keytab.New()
	merged.Entries = slices.Clone(k.file.Entries)
	for i, entry := range old.file.Entries {
		key := old.describe(i)
		version, ok := preceding[key.Principal()]
		if ok && key.Version == version {
			merged.Entries = append(merged.Entries, entry)
		}
	}
	return &Keytab{file: merged}
}

// candidates returns the keys that may decrypt a ticket. Active Directory ignores the case of
// names, and its version numbers are unreliable, so the decryption itself decides.
func (k *Keytab) candidates(name []string, realm string, enctype int32) (keys []types.EncryptionKey) {
	for _, entry := range k.file.Entries {
		if entry.Key.KeyType != enctype || entry.Principal.Realm != realm {
			continue
		}
		if slices.EqualFunc(entry.Principal.Components, name, strings.EqualFold) {
			keys = append(keys, entry.Key)
		}
	}
	return keys
}

// guarded turns a panic of f into an error. gokrb5 panics on some truncated input.
func guarded(f func() error) (err error) {
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("malformed input: %v", p)
		}
	}()
	return f()
}
