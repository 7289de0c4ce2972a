package repository

import (
	"bytes"
	"cmp"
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
	"syscall"
	"time"

	"github.com/klauspost/compress/zstd"
	"golang.org/x/crypto/chacha20poly1305"

	"holdfast/internal/backup/bucket"
	"holdfast/internal/volume"
)

const (
	formatVersion = 1
	formatObject  = "format"
	sessionsDir   = "sessions"
	catalogsDir   = "catalogs"
	manifestsDir  = "manifests"
	packsDir      = "packs"
	// spareSuffix ends the name of an object's second copy.
	spareSuffix = "-b"

	// minKeyBytes rules out passwords, which the key derivation does not protect against guessing.
	minKeyBytes = 32
)

var (
	// ErrNone means that a location is empty.
	ErrNone = errors.New("no backups")
	// ErrDamaged means that an object is missing or fails its check.
	ErrDamaged = errors.New("the backup is damaged")
	// ErrForeign means that a repository has another owner.
	ErrForeign = errors.New("belongs to another job or volume")
	// ErrNotFound means that there is no such backup, export or file.
	ErrNotFound = errors.New("not found")
)

func damaged(format string, args ...any) error {
	return &damageError{fmt.Sprintf(format, args...)}
}

// damageError is an ErrDamaged that says what is damaged.
type damageError struct{ what string }

func (e *damageError) Error() string { return ErrDamaged.Error() + ": " + e.what }
func (e *damageError) Unwrap() error { return ErrDamaged }

// DescribeDamage returns the text of an ErrDamaged for a list in which each entry is damage.
func DescribeDamage(err error) string {
	if damage, ok := err.(*damageError); ok { // a wrapped one keeps its context
		return damage.what
	}
	return err.Error()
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
	// Salt is the ID of the first owner, if that is not Owner.
	Salt string `json:"salt,omitempty"`
	// Sum covers the other fields. Early builds wrote neither it nor a spare copy.
	Sum []byte `json:"sum,omitempty"`
}

func (f format) encode(withSum bool) []byte {
	f.Sum = nil
	if withSum {
		f.Sum = checksum(nil, f.encode(false))
	}
	text, _ := json.Marshal(f) // none of its types can fail
	return text
}

var formatObjects = []string{formatObject, formatObject + spareSuffix}

func (f format) write(ctx context.Context, b bucket.Bucket, names []string) (err error) {
	for i := 0; i < len(names) && err == nil; i++ {
		err = b.Put(ctx, names[i], f.encode(true))
	}
	return err
}

// readFormat returns the first intact copy of the format, and the names of those that differ.
func readFormat(ctx context.Context, b bucket.Bucket) (f format, bad []string, _ error) {
	newest := 0
	for _, name := range formatObjects {
		text, err := b.Get(ctx, name, 0, 1<<16)
		if err != nil && !isLost(err) {
			return f, nil, err
		}
		var one format
		intact := json.Unmarshal(text, &one) == nil && one.Version == formatVersion && bytes.Equal(text, one.encode(one.Sum != nil))
		newest = max(newest, one.Version)
		switch {
		case intact && f.Version == 0:
			f = one
		case f.Version == 0 || (f.Sum != nil && !bytes.Equal(text, f.encode(true))):
			bad = append(bad, name)
		}
	}
	switch {
	case f.Version != 0:
		return f, bad, nil
	case newest > formatVersion:
		return f, nil, fmt.Errorf("%s was written by a newer release, in format %d: use that release", b, newest)
	}
	return f, nil, fmt.Errorf("%s is not a repository of backups, or its objects %q are damaged", b, formatObjects)
}

// Repository is an open repository. It is safe for concurrent use.
type Repository struct {
	bucket bucket.Bucket
	format format
	// badFormats lists the damaged copies of the format.
	badFormats []string
	aead       cipher.AEAD // nil without encryption
	limits     limits
	// Neither has goroutines, so a Repository need not be closed.
	encoder *zstd.Encoder
	decoder *zstd.Decoder
}

func newRepository(b bucket.Bucket, f format, aead cipher.AEAD) (*Repository, error) {
	encoder, errEncoder := zstd.NewWriter(nil, zstd.WithEncoderConcurrency(1), zstd.WithWindowSize(1<<18), zstd.WithEncoderCRC(false))
	decoder, errDecoder := zstd.NewReader(nil, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxMemory(maxFrameBytes))
	return &Repository{b, f, nil, aead, defaultLimits, encoder, decoder}, errors.Join(errEncoder, errDecoder)
}

// limits holds the sizes that only tests change.
type limits struct {
	frame, block, pack int // bytes of data in a frame, of records in a frame, and of a pack
	memory             int // bytes of records that a writer collects for a table, or a walker holds
	slack              int64
	checkpoint         time.Duration
}

var defaultLimits = limits{frame: 256 << 10, block: 64 << 10, pack: 16 << 20, memory: 32 << 20, slack: 1 << 20, checkpoint: 30 * time.Second}

func hasFormat(names []string) bool {
	return slices.Contains(names, formatObjects[0]) || slices.Contains(names, formatObjects[1])
}

// Open opens a repository. key is nil if it is not encrypted.
func Open(ctx context.Context, b bucket.Bucket, key []byte) (*Repository, error) {
	names, err := b.List(ctx, "")
	if err != nil {
		return nil, err
	}
	if !hasFormat(names) {
		if catalogs, err := b.List(ctx, catalogsDir); err == nil && len(catalogs) > 0 {
			return nil, fmt.Errorf("the repository %s has lost its objects %q: restore them, or use a new location", b, formatObjects)
		}
		if slices.ContainsFunc(names, func(n string) bool { return n != "lost+found" && !strings.HasPrefix(n, formatObject+".") }) {
			return nil, fmt.Errorf("%s is neither empty nor a repository of backups: check the location", b)
		}
		return nil, fmt.Errorf("%s holds %w", b, ErrNone)
	}
	f, bad, err := readFormat(ctx, b)
	switch {
	case err != nil:
		return nil, err
	case f.KeyCheck != nil && key == nil:
		return nil, fmt.Errorf("%s is encrypted: specify its key file", b)
	case f.KeyCheck == nil && key != nil:
		return nil, fmt.Errorf("%s is not encrypted: omit the key file, or use a new location for encrypted backups", b)
	}
	aead, check, err := deriveKeys(key, cmp.Or(f.Salt, f.Owner.ID))
	if err != nil {
		return nil, err
	}
	if !bytes.Equal(check, f.KeyCheck) {
		return nil, fmt.Errorf("wrong key for %s: specify the key file with which its backups were made", b)
	}
	r, err := newRepository(b, f, aead)
	r.badFormats = bad
	return r, err
}

// OpenAs opens a repository for its owner, and creates it if the location is empty.
func OpenAs(ctx context.Context, b bucket.Bucket, key []byte, owner Owner) (*Repository, error) {
	r, err := Open(ctx, b, key)
	if errors.Is(err, ErrNone) {
		if err = create(ctx, b, key, owner); err == nil {
			r, err = Open(ctx, b, key)
		}
	}
	if err == nil {
		err = r.CheckOwner(owner)
	}
	if err != nil {
		return nil, err
	}
	// If this fails, as in a full repository, the other copy still serves, and Verify reports it.
	if r.format.write(ctx, b, r.badFormats) == nil {
		r.badFormats = nil
	}
	return r, nil
}

// CheckOwner returns an error that wraps ErrForeign unless the repository belongs to owner.
func (r *Repository) CheckOwner(owner Owner) error {
	if r.format.Owner.ID != owner.ID {
		return fmt.Errorf("%s %w (%.200s)", r.bucket, ErrForeign, r.format.Owner.Name)
	}
	return nil
}

// TakeOver gives the repository to another owner, and ends the former one's session. r must not be
// used afterward.
func (r *Repository) TakeOver(ctx context.Context, owner Owner) error {
	f := r.format
	f.Salt = cmp.Or(f.Salt, f.Owner.ID)
	f.Owner = owner
	s, err := r.Claim(ctx)
	if err == nil {
		err = f.write(ctx, r.bucket, formatObjects)
	}
	if err != nil {
		return err
	}
	return s.commit(ctx)
}

// CheckKey returns an error if key cannot encrypt a new repository.
func CheckKey(key []byte) error {
	_, _, err := deriveKeys(key, "")
	return err
}

// ProbeName returns the name of an object that tests the access to a location, which still counts
// as empty.
func ProbeName(id string) string {
	return fmt.Sprintf("%s.probe-%.8x", formatObject, checksum(nil, []byte(id)))
}

func create(ctx context.Context, b bucket.Bucket, key []byte, owner Owner) error {
	_, check, err := deriveKeys(key, owner.ID)
	if err != nil {
		return err
	}
	return format{Version: formatVersion, Owner: owner, KeyCheck: check}.write(ctx, b, formatObjects)
}

// deriveKeys returns the cipher, and a value by which the key is recognized.
func deriveKeys(key []byte, salt string) (cipher.AEAD, []byte, error) {
	if key == nil {
		return nil, nil, nil
	}
	key = bytes.TrimSpace(key)
	if len(key) < minKeyBytes {
		return nil, nil, fmt.Errorf("the key is shorter than %d characters: create one with `openssl rand -hex 32`", minKeyBytes)
	}
	k, err := hkdf.Key(sha256.New, key, []byte(salt), "holdfast repository 1", 2*chacha20poly1305.KeySize)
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
	// Omitted lists the exports that one would expect in it, but that it lacks.
	Omitted []string `json:"omitted,omitempty"`
	// Damaged means that it was found damaged, and has not been verified as intact since.
	Damaged bool `json:"damaged,omitempty"`
	// AsIs means that it was made from a copy that may have been out of date. Time is then the time
	// up to which that copy was complete.
	AsIs bool `json:"as_is,omitempty"`
	// LockedUntil is set by Session.Lock.
	LockedUntil time.Time `json:"locked_until,omitzero"`
}

// Source describes the volume of a backup, so that a restored volume can take its place.
type Source struct {
	Identity volume.Identity `json:"identity"`
	// Settings is the volume's configuration, if it is known.
	Settings json.RawMessage `json:"settings,omitempty"`
}

// catalog is the root of a repository.
type catalog struct {
	Backups []Backup  `json:"backups"` // oldest first
	Pending *progress `json:"pending,omitempty"`
	// Begun is the ID that was last passed to Session.Begin.
	Begun string `json:"begun,omitempty"`
	// Unpruned means that Session.Prune has not succeeded since the last backup.
	Unpruned bool `json:"unpruned,omitempty"`
	// Damage says why the newest backup cannot be relied on.
	Damage string `json:"damage,omitempty"`
	// ReadBack is the last pack that was read again before a backup expired.
	ReadBack string `json:"read_back,omitempty"`
}

// progress is an unfinished backup.
type progress struct {
	Backup  Backup  `json:"backup"`
	Exports []tree  `json:"exports"`
	Source  *Source `json:"source,omitempty"` // only in a manifest
}

// manifest is a complete backup. Early builds wrote only the list of exports, and no spare copy.
type manifest progress

func (m *manifest) UnmarshalJSON(text []byte) error {
	if bytes.HasPrefix(text, []byte("[")) {
		return json.Unmarshal(text, &m.Exports)
	}
	return json.Unmarshal(text, (*progress)(m))
}

func (r *Repository) readManifest(ctx context.Context, name string) (m manifest, err error) {
	if err = r.getJSON(ctx, name, &m); errors.Is(err, ErrDamaged) {
		if again := r.getJSON(ctx, name+spareSuffix, &m); !errors.Is(again, ErrDamaged) {
			return m, again
		}
	}
	return m, err
}

// tree is the state of one export.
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
	if len(c.Backups) > 0 || c.Pending != nil || (err != nil && !errors.Is(err, ErrDamaged)) {
		return c.Backups, err
	}
	names, listErr := r.bucket.List(ctx, manifestsDir)
	var all []Backup
	for _, name := range names {
		var m manifest
		if err := r.getJSON(ctx, manifestsDir+"/"+name, &m); err != nil && !errors.Is(err, ErrDamaged) {
			return nil, err
		} else if err == nil && m.Backup.ID != "" {
			all = append(slices.DeleteFunc(all, func(b Backup) bool { return b.ID == m.Backup.ID }), m.Backup)
		}
	}
	if len(all) > 0 {
		err = nil
	}
	return all, cmp.Or(listErr, err)
}

// catalogs returns the names of the catalogs without their suffixes, oldest first.
func (r *Repository) catalogs(ctx context.Context) (all []string, _ error) {
	names, err := r.bucket.List(ctx, catalogsDir)
	for _, n := range names {
		if strings.HasSuffix(n, "-a") || strings.HasSuffix(n, spareSuffix) {
			all = append(all, catalogsDir+"/"+n[:len(n)-len(spareSuffix)])
		}
	}
	return slices.Compact(all), err
}

// readCatalog reads the last catalog.
func (r *Repository) readCatalog(ctx context.Context) (c catalog, err error) {
	for tried := ""; ; {
		names, listErr := r.catalogs(ctx)
		if listErr != nil || len(names) == 0 {
			return c, listErr
		}
		last := names[len(names)-1]
		if last == tried { // otherwise a writer has replaced it meanwhile
			return catalog{}, err
		}
		tried = last
		if err = r.getJSON(ctx, last+"-a", &c); err == nil {
			return c, nil
		}
		if c = (catalog{}); r.getJSON(ctx, last+spareSuffix, &c) == nil {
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
	if !isLost(err) {
		return b, err
	}
	// A directory whose disk was unmounted must not pass for a repository that has lost everything.
	if names, listErr := r.bucket.List(ctx, ""); listErr != nil || !hasFormat(names) {
		return nil, cmp.Or(listErr, fmt.Errorf("%s has disappeared: check that its disk is mounted", r.bucket))
	} else if errors.Is(err, fs.ErrNotExist) {
		return nil, damaged("%s is missing from %s", name, r.bucket)
	}
	return nil, damaged("%v", err)
}

// isLost reports whether an object is missing, or lies on a bad sector.
func isLost(err error) bool { return errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.EIO) }
