package repository

import (
	"bytes"
	"cmp"
	"context"
	"crypto/cipher"
	"crypto/hkdf"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"

	"golang.org/x/crypto/chacha20poly1305"

	"holdfast/internal/backup/bucket"
	"holdfast/internal/base/clusterversion"
)

const (
	// minKeyBytes rules out passwords, which the key derivation does not protect against guessing.
	minKeyBytes = 32
	// maxKeyChanges keeps a format with an offer well below maxFormatBytes.
	maxKeyChanges = 500
	// formerKeysPurpose is the associated data of the sealed keys. No frame has the same.
	formerKeysPurpose = "former keys"
)

// ErrWrongKey means that a repository has another key.
var ErrWrongKey = errors.New("wrong key")

// keyOffer is a key that opens a repository, but has not replaced the current one yet. Its fields
// will replace those of the format.
type keyOffer struct {
	KeyCheck   []byte `json:"key_check,omitzero"`
	FormerKeys []byte `json:"former_keys,omitzero"`
}

// dataKey encrypts frames.
type dataKey struct {
	cipher.AEAD
	secret []byte
}

func newDataKey(secret []byte) (dataKey, error) {
	aead, err := chacha20poly1305.NewX(secret)
	return dataKey{AEAD: aead, secret: secret}, err
}

// open decrypts a text that starts with its nonce.
func (k dataKey) open(sealed, associated []byte) (plain []byte, ok bool) {
	if len(sealed) < k.NonceSize() {
		return nil, false
	}
	plain, err := k.Open(nil, sealed[:k.NonceSize()], sealed[k.NonceSize():], associated)
	return plain, err == nil
}

// wrap encrypts other keys for format.FormerKeys.
func (k dataKey) wrap(others []dataKey) []byte {
	var secrets []byte
	for _, other := range others {
		secrets = append(secrets, other.secret...)
	}

	nonce := make([]byte, k.NonceSize())
	_, _ = rand.Read(nonce) // it never fails
	return k.Seal(nonce, nonce, secrets, []byte(formerKeysPurpose))
}

// unwrap is the inverse of wrap.
func (k dataKey) unwrap(sealed []byte) (others []dataKey, ok bool) {
	secrets, ok := k.open(sealed, []byte(formerKeysPurpose))
	for secret := range slices.Chunk(secrets, chacha20poly1305.KeySize) {
		other, err := newDataKey(secret)
		if err != nil {
			return nil, false
		}
		others = append(others, other)
	}
	return others, ok
}

// deriveKey returns the data key for the content of a key file, and a value by which it is
// recognized. Both are zero without a key.
func deriveKey(key []byte, salt string) (_ dataKey, check []byte, _ error) {
	if key == nil {
		return dataKey{}, nil, nil
	}
	key = bytes.TrimSpace(key)
	if len(key) < minKeyBytes {
		return dataKey{}, nil, fmt.Errorf(
			"the key is shorter than %d characters: create one with `openssl rand -hex 32`", minKeyBytes)
	}

	derived, err := hkdf.Key(sha256.New, key, []byte(salt), "holdfast repository 1", 2*chacha20poly1305.KeySize)
	if err != nil {
		return dataKey{}, nil, err
	}
	data, err := newDataKey(derived[:chacha20poly1305.KeySize])
	return data, derived[chacha20poly1305.KeySize:], err
}

// CheckKey returns an error if key cannot encrypt a new repository.
func CheckKey(key []byte) error {
	_, _, err := deriveKey(key, "" /* salt */)
	return err
}

// salt returns the ID of the first owner, which is stored separately only after a take-over.
func (f format) salt() string { return cmp.Or(f.Salt, f.Owner.ID) }

// withKey returns the format in which the key with the given check is the current one. It reports
// false unless that key is current or offered in f.
func (f format) withKey(check []byte) (format, bool) {
	for _, offer := range f.offers() {
		if bytes.Equal(offer.KeyCheck, check) {
			f.KeyCheck = offer.KeyCheck
			f.FormerKeys = offer.FormerKeys
			return f.withOffers(nil), true
		}
	}
	return f, bytes.Equal(f.KeyCheck, check)
}

// offers returns all offers, newest first.
func (f format) offers() []keyOffer {
	if f.Offer == nil {
		return nil
	}
	return append([]keyOffer{*f.Offer}, f.EarlierOffers...)
}

// withOffers returns the format with exactly the given offers, newest first.
func (f format) withOffers(offers []keyOffer) format {
	f.Version = changedKeyVersion
	f.Offer = nil
	f.EarlierOffers = nil
	if len(offers) > 0 {
		f.Offer = &offers[0]
	}
	if len(offers) > 1 {
		f.Version = severalOffersVersion
		f.EarlierOffers = offers[1:]
	}
	return f
}

// unlock returns the format in which key is the current one, and all data keys, newest first.
func (f format) unlock(location bucket.Bucket, key []byte) (format, []dataKey, error) {
	current, check, err := deriveKey(key, f.salt())
	if err != nil || key == nil {
		return f, nil, err
	}

	f, fits := f.withKey(check)
	wasChanged := f.FormerKeys != nil
	switch {
	case !fits && wasChanged:
		return f, nil, fmt.Errorf("%w for %s: its key has been changed, so specify the newest key file",
			ErrWrongKey, location)
	case !fits:
		return f, nil, fmt.Errorf("%w for %s: specify the key file with which its backups were made",
			ErrWrongKey, location)
	case !wasChanged:
		return f, []dataKey{current}, nil
	}

	former, ok := current.unwrap(f.FormerKeys)
	if !ok {
		return f, nil, fmt.Errorf("the former keys of %s have been altered: restore its objects %q",
			location, formatObjects)
	}
	return f, append([]dataKey{current}, former...), nil
}

// KeyChanges returns how many keys the repository had before the one with which it was opened.
func (r *Repository) KeyChanges() int { return max(len(r.keys)-1, 0) }

// OffersOtherThan reports whether a change to another key than the given one was unfinished when
// the repository was opened.
func (r *Repository) OffersOtherThan(key []byte) (bool, error) {
	_, check, err := deriveKey(key, r.format.salt())
	if err != nil {
		return false, err
	}
	isOther := func(offer keyOffer) bool { return !bytes.Equal(offer.KeyCheck, check) }
	return slices.ContainsFunc(r.format.offers(), isOther), nil
}

// OfferKey lets another key open the repository too. It does not disturb a writer. Release 1.0
// cannot read the repository afterward.
//
// If the cluster version allows it, the keys that were offered before stay valid until any one is
// confirmed, because another command may be about to give one of them to the job.
func (r *Repository) OfferKey(ctx context.Context, key []byte, clusterVersion uint32) error {
	if len(r.keys) == 0 || key == nil {
		return fmt.Errorf("encryption cannot be turned on or off for the data in %s: use a new location", r.bucket)
	}
	if r.KeyChanges() >= maxKeyChanges {
		return fmt.Errorf("the key of %s has been changed %d times, which is the limit: use a new location",
			r.bucket, maxKeyChanges)
	}

	next, check, err := deriveKey(key, r.format.salt())
	if err != nil {
		return err
	}
	if slices.ContainsFunc(r.keys, func(used dataKey) bool { return bytes.Equal(used.secret, next.secret) }) {
		return fmt.Errorf("the new key has already been used for %s: create one with `openssl rand -hex 32`", r.bucket)
	}

	updated, _, err := r.rereadFormat(ctx)
	if err != nil {
		return err
	}

	offers := []keyOffer{{KeyCheck: check, FormerKeys: next.wrap(r.keys)}}
	if clusterVersion >= clusterversion.SeveralKeyOffers {
		isRepeated := func(earlier keyOffer) bool { return bytes.Equal(earlier.KeyCheck, check) }
		offers = append(offers, slices.DeleteFunc(updated.offers(), isRepeated)...)
	}
	// The oldest offers give way, so that abandoned changes cannot make the format unreadable.
	for len(offers) > 1 && len(updated.withOffers(offers).encode(true /* withSum */)) > maxFormatBytes {
		offers = offers[:len(offers)-1]
	}
	return updated.withOffers(offers).write(ctx, r.bucket, formatObjects)
}

// ConfirmKey makes the key with which the repository was opened its current one. The previous key
// then starts no session and completes no pack, but a session that it has started can write
// catalogs until the next Claim.
func (r *Repository) ConfirmKey(ctx context.Context) error {
	updated, outdated, err := r.rereadFormat(ctx)
	if err != nil {
		return err
	}
	return updated.write(ctx, r.bucket, outdated)
}

// rereadFormat returns the stored format with r's key as the current one, and the names of the
// copies that differ from that. It fails if the key has been replaced.
func (r *Repository) rereadFormat(ctx context.Context) (_ format, outdated []string, _ error) {
	stored, outdated, err := readFormat(ctx, r.bucket)
	if err != nil {
		return format{}, nil, err
	}

	updated, fits := stored.withKey(r.format.KeyCheck)
	if !fits {
		return format{}, nil, fmt.Errorf("%w for %s: its key has just been changed, so try again with the new one",
			ErrWrongKey, r.bucket)
	}
	if !bytes.Equal(updated.KeyCheck, stored.KeyCheck) {
		outdated = formatObjects
	}
	return updated, outdated, nil
}

// checkKeyFits returns an error if the key has been replaced since the repository was opened. What
// was written since then would otherwise look damaged.
func (r *Repository) checkKeyFits(ctx context.Context) error {
	if len(r.keys) == 0 {
		return nil
	}
	_, _, err := r.rereadFormat(ctx)
	return err
}

// OpenPast is like Open for past, a view of the location present at an earlier time. The key may be
// that of either time.
func OpenPast(ctx context.Context, past, present bucket.Bucket, key []byte) (*Repository, error) {
	repo, err := Open(ctx, past, key)
	if !errors.Is(err, ErrWrongKey) {
		return repo, err
	}

	stored, bad, err := readFormat(ctx, past)
	if err != nil {
		return nil, err
	}
	repo, err = Open(ctx, present, key)
	if err != nil || repo.KeyChanges() == 0 || repo.format.salt() != stored.salt() {
		return nil, fmt.Errorf("%w for %s: specify the key file that it had then", ErrWrongKey, past)
	}

	repo.bucket = past
	repo.format = stored
	repo.badFormats = bad
	return repo, nil
}
