package repository

import (
	"bytes"
	"context"
	"crypto/cipher"
	"crypto/hkdf"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strings"
	"time"

	"github.com/klauspost/compress/zstd"
	"golang.org/x/crypto/chacha20poly1305"

	"holdfast/internal/storage/bucket"
)

const (
	formatVersion = 1
	formatObject  = "format"
	sessionsDir   = "sessions"
	catalogsDir   = "catalogs"
	manifestsDir  = "manifests"
	packsDir      = "packs"

	// minKeyBytes rules out passwords, which the key derivation does not protect against guessing.
	minKeyBytes = 32
)

var (
	// ErrNone means that a location is empty.
	ErrNone = errors.New("no backups")
	// ErrDamaged means that an object is missing or fails its check.
	ErrDamaged = errors.New("the backup is damaged")
	// ErrNotFound means that there is no such backup, export or file.
	ErrNotFound = errors.New("not found")
)

func damaged(format string, args ...any) error {
	return fmt.Errorf("%w: %s", ErrDamaged, fmt.Sprintf(format, args...))
}

// recordedDamage is an ErrDamaged from the catalog.
type recordedDamage string

func (d recordedDamage) Error() string { return string(d) }
func (recordedDamage) Unwrap() error   { return ErrDamaged }

// Owner identifies the only job that may write to a repository.
type Owner struct {
	ID   string `json:"id"`
	Name string `json:"name"` // for messages
}

// format is the content of formatObject. It has no random part, because two writers may create it.
type format struct {
	Version  int    `json:"holdfast_repository"`
	Owner    Owner  `json:"owner"`
	KeyCheck []byte `json:"key_check,omitempty"`
}

// Repository is an open repository. It is safe for concurrent use.
type Repository struct {
	bucket bucket.Bucket
	owner  Owner
	aead   cipher.AEAD // nil without encryption
	limits limits
	// Neither has goroutines, so a Repository need not be closed.
	encoder *zstd.Encoder
	decoder *zstd.Decoder
}

func newRepository(b bucket.Bucket, owner Owner, aead cipher.AEAD) (*Repository, error) {
	encoder, errEncoder := zstd.NewWriter(nil, zstd.WithEncoderConcurrency(1), zstd.WithWindowSize(1<<18), zstd.WithEncoderCRC(false))
	decoder, errDecoder := zstd.NewReader(nil, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxMemory(maxFrameBytes))
	return &Repository{b, owner, aead, defaultLimits, encoder, decoder}, errors.Join(errEncoder, errDecoder)
}

// limits holds the sizes that only tests change.
type limits struct {
	frame, block, pack int // bytes of data in a frame, of records in a frame, and of a pack
	memory             int // bytes of records that a writer collects for a table
	slack              int64
	checkpoint         time.Duration
}

var defaultLimits = limits{frame: 256 << 10, block: 64 << 10, pack: 16 << 20, memory: 32 << 20, slack: 1 << 20, checkpoint: 30 * time.Second}

// Open opens a repository. key is nil if it is not encrypted.
func Open(ctx context.Context, b bucket.Bucket, key []byte) (*Repository, error) {
	names, err := b.List(ctx, "")
	if err != nil {
		return nil, err
	}
	if !slices.Contains(names, formatObject) {
		if slices.ContainsFunc(names, func(n string) bool { return n != "lost+found" && !strings.HasPrefix(n, formatObject+".") }) {
			return nil, fmt.Errorf("%s is neither empty nor a repository of backups: check the location", b)
		}
		return nil, fmt.Errorf("%s holds %w", b, ErrNone)
	}
	text, err := b.Get(ctx, formatObject, 0, 1<<16)
	if err != nil {
		return nil, err
	}
	var f format
	switch err := json.Unmarshal(text, &f); {
	case err != nil || f.Version < 1:
		return nil, fmt.Errorf("%s is not a repository of backups, or its object %q is damaged", b, formatObject)
	case f.Version > formatVersion:
		return nil, fmt.Errorf("%s was written by a newer release, in format %d: use that release", b, f.Version)
	case f.KeyCheck != nil && key == nil:
		return nil, fmt.Errorf("%s is encrypted: specify its key file", b)
	case f.KeyCheck == nil && key != nil:
		return nil, fmt.Errorf("%s is not encrypted: omit the key file, or use a new location for encrypted backups", b)
	}
	aead, check, err := deriveKeys(key, f.Owner)
	if err != nil {
		return nil, err
	}
	if !bytes.Equal(check, f.KeyCheck) {
		return nil, fmt.Errorf("wrong key for %s: specify the key file with which its backups were made", b)
	}
	return newRepository(b, f.Owner, aead)
}

// OpenAs opens a repository for its owner, and creates it if the location is empty.
func OpenAs(ctx context.Context, b bucket.Bucket, key []byte, owner Owner) (*Repository, error) {
	r, err := Open(ctx, b, key)
	if errors.Is(err, ErrNone) {
		if err = create(ctx, b, key, owner); err == nil {
			r, err = Open(ctx, b, key)
		}
	}
	if err == nil && r.owner.ID != owner.ID {
		return nil, fmt.Errorf("%s belongs to another job (%.200s), whose backups must not expire: use a new location", b, r.owner.Name)
	}
	return r, err
}

// Owner returns the job that writes to the repository.
func (r *Repository) Owner() Owner { return r.owner }

func create(ctx context.Context, b bucket.Bucket, key []byte, owner Owner) error {
	_, check, err := deriveKeys(key, owner)
	if err != nil {
		return err
	}
	text, err := json.Marshal(format{Version: formatVersion, Owner: owner, KeyCheck: check})
	if err != nil {
		return err
	}
	return b.Put(ctx, formatObject, text)
}

// deriveKeys returns the cipher, and a value by which the key is recognized.
func deriveKeys(key []byte, owner Owner) (cipher.AEAD, []byte, error) {
	if key == nil {
		return nil, nil, nil
	}
	if key = bytes.TrimSpace(key); len(key) < minKeyBytes {
		return nil, nil, fmt.Errorf("the key is shorter than %d characters: create one with `openssl rand -hex 32`", minKeyBytes)
	}
	k, err := hkdf.Key(sha256.New, key, []byte(owner.ID), "holdfast repository 1", 2*chacha20poly1305.KeySize)
	if err != nil {
		return nil, nil, err
	}
	aead, err := chacha20poly1305.NewX(k[:chacha20poly1305.KeySize])
	return aead, k[chacha20poly1305.KeySize:], err
}

// Backup describes a complete backup.
type Backup struct {
	// Name is for people, and ID is the ID of its snapshots.
	Name string    `json:"name"`
	ID   string    `json:"id"`
	Time time.Time `json:"time"`
	// Files and Bytes are the usage of its exports. AddedBytes is what it added to the repository.
	Files      uint64 `json:"files"`
	Bytes      uint64 `json:"bytes"`
	AddedBytes uint64 `json:"added_bytes"`
	Manifest   string `json:"manifest"`
	// Full means that it shares nothing with earlier backups.
	Full bool `json:"full,omitempty"`
}

// catalog is the root of a repository.
type catalog struct {
	Backups []Backup  `json:"backups"` // oldest first
	Pending *progress `json:"pending,omitempty"`
	// Unpruned means that Session.Prune has not succeeded since the last backup.
	Unpruned bool `json:"unpruned,omitempty"`
	// Damage says why the newest backup cannot be relied on.
	Damage string `json:"damage,omitempty"`
}

// progress is an unfinished backup.
type progress struct {
	Backup  Backup `json:"backup"`
	Exports []tree `json:"exports"`
}

// tree is the state of one export. A manifest is a list of them.
type tree struct {
	Path   string  `json:"path"`
	Tables []table `json:"tables"` // oldest first
	// Excess is by how much the data in Tables exceeded the export's usage after the last full
	// merge.
	Excess int64 `json:"excess,omitempty"`
	// Base and Cursor say where an unfinished export continues.
	Base   string `json:"base,omitempty"`
	Cursor []byte `json:"cursor,omitempty"`
	Done   bool   `json:"done"`
}

// Backups returns the complete backups, oldest first.
func (r *Repository) Backups(ctx context.Context) ([]Backup, error) {
	c, err := r.readCatalog(ctx)
	return c.Backups, err
}

// readCatalog reads the last catalog.
func (r *Repository) readCatalog(ctx context.Context) (c catalog, err error) {
	for tried := ""; ; {
		names, listErr := r.bucket.List(ctx, catalogsDir)
		names = slices.DeleteFunc(names, func(n string) bool { return !strings.HasSuffix(n, "-a") && !strings.HasSuffix(n, "-b") })
		if listErr != nil || len(names) == 0 {
			return c, listErr
		}
		last := names[len(names)-1]
		if last == tried { // otherwise a writer has replaced it meanwhile
			return catalog{}, err
		}
		tried, last = last, catalogsDir+"/"+last[:len(last)-1]
		if err = r.getJSON(ctx, last+"a", &c); err == nil {
			return c, nil
		}
		if c = (catalog{}); r.getJSON(ctx, last+"b", &c) == nil {
			return c, nil
		}
	}
}

func (r *Repository) putJSON(ctx context.Context, name string, v any) error {
	text, err := json.Marshal(v)
	if err != nil {
		return err
	}
	return r.bucket.Put(ctx, name, r.appendFrame(nil, name, text))
}

func (r *Repository) getJSON(ctx context.Context, name string, v any) error {
	b, err := r.get(ctx, name, 0, 0)
	if err == nil {
		b, err = r.openFrame(b, name, 0)
	}
	if err == nil && json.Unmarshal(b, v) != nil {
		return damaged("%s in %s is malformed", name, r.bucket)
	}
	return err
}

// get reads from an object that must exist.
func (r *Repository) get(ctx context.Context, name string, off, n int64) ([]byte, error) {
	b, err := r.bucket.Get(ctx, name, off, n)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, damaged("%s is missing from %s", name, r.bucket)
	}
	return b, err
}
