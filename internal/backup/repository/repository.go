package repository

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/klauspost/compress/zstd"

	"holdfast/internal/backup/bucket"
	"holdfast/internal/base/memory"
	"holdfast/internal/volume"
)

const (
	// firstVersion is the format of a new repository, which release 1.0 can read.
	firstVersion = 1
	// changedKeyVersion is the format of a repository that has been offered another key.
	changedKeyVersion = 2
	// severalOffersVersion is the format of a repository for as long as it has earlier offers.
	severalOffersVersion = 3

	formatObject = "format"
	sessionsDir  = "sessions"
	catalogsDir  = "catalogs"
	manifestsDir = "manifests"
	packsDir     = "packs"
	// firstSuffix ends the name of a catalog's first copy.
	firstSuffix = "-a"
	// spareSuffix ends the name of an object's second copy.
	spareSuffix = "-b"

	// maxFormatBytes is how much of a format object is read.
	maxFormatBytes = 1 << 16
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
	return &damageError{what: fmt.Sprintf(format, args...)}
}

// damageError is an ErrDamaged that says what is damaged.
type damageError struct{ what string }

func (e *damageError) Error() string { return ErrDamaged.Error() + ": " + e.what }
func (e *damageError) Unwrap() error { return ErrDamaged }

// DescribeDamage returns the text of an ErrDamaged without its prefix "the backup is damaged",
// which a list of damage need not repeat.
func DescribeDamage(err error) string {
	// Unlike errors.As, the assertion lets a wrapped error keep its context.
	if damage, ok := err.(*damageError); ok {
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

// format is the content of formatObject. At first it has no random part, because two writers may
// create it.
type format struct {
	Version  int    `json:"holdfast_repository"`
	Owner    Owner  `json:"owner"`
	KeyCheck []byte `json:"key_check,omitempty"`
	// Salt is the ID of the first owner, if that is not Owner.
	Salt string `json:"salt,omitempty"`
	// FormerKeys has the previous data keys, newest first, sealed with the current one.
	FormerKeys []byte `json:"former_keys,omitzero"`
	// Offer is set while the key is being changed.
	Offer *keyOffer `json:"offer,omitzero"`
	// EarlierOffers are those of other unfinished changes, newest first.
	EarlierOffers []keyOffer `json:"earlier_offers,omitempty"`
	// Sum covers the other fields. Early builds wrote neither it nor a spare copy.
	Sum []byte `json:"sum,omitempty"`
}

// encode returns f as JSON. The sum, if requested, is the checksum of the JSON without it.
func (f format) encode(withSum bool) []byte {
	f.Sum = nil
	if withSum {
		f.Sum = checksum(nil, f.encode(false /* withSum */))
	}
	text, _ := json.Marshal(f) // none of its types can fail
	return text
}

// decodeFormat decodes as much of a format as it can, and reports whether it is an intact one of
// a known version.
func decodeFormat(text []byte) (decoded format, intact bool) {
	err := json.Unmarshal(text, &decoded)
	if err != nil || decoded.Version < firstVersion || decoded.Version > severalOffersVersion {
		return decoded, false
	}

	// Encoding the format again recomputes its sum, so the comparison checks that too.
	hasSum := decoded.Sum != nil
	return decoded, bytes.Equal(text, decoded.encode(hasSum))
}

var formatObjects = []string{formatObject, formatObject + spareSuffix}

// write stores f under each of the names.
func (f format) write(ctx context.Context, location bucket.Bucket, names []string) error {
	for _, name := range names {
		if err := location.Put(ctx, name, f.encode(true /* withSum */)); err != nil {
			return err
		}
	}
	return nil
}

// readFormat returns the first intact copy of the format, and the names of the copies that are
// missing, damaged or different from it.
func readFormat(ctx context.Context, location bucket.Bucket) (good format, bad []string, _ error) {
	found := false
	newest := 0
	for _, name := range formatObjects {
		text, err := location.Get(ctx, name, 0, maxFormatBytes)
		if err != nil && !isLost(err) {
			return good, nil, err
		}
		decoded, intact := decodeFormat(text)
		newest = max(newest, decoded.Version)

		switch {
		case found:
			expectsSpare := good.Sum != nil // early builds wrote neither a sum nor a spare copy
			if expectsSpare && !bytes.Equal(text, good.encode(true /* withSum */)) {
				bad = append(bad, name)
			}
		case intact:
			good = decoded
			found = true
		default:
			bad = append(bad, name)
		}
	}

	if found {
		return good, bad, nil
	}
	if newest > severalOffersVersion {
		return format{}, nil, fmt.Errorf("%s was written by a newer release, in format %d: use that release",
			location, newest)
	}
	return format{}, nil, fmt.Errorf("%s is not a repository of backups, or its objects %q are damaged",
		location, formatObjects)
}

// Repository is an open repository. It is safe for concurrent use.
type Repository struct {
	bucket bucket.Bucket
	format format
	// badFormats lists the damaged copies of the format.
	badFormats []string
	// keys is empty without encryption. Only the first encrypts; the others are former ones.
	keys []dataKey
	// keyOffered means that the first key was only offered when the repository was opened.
	keyOffered bool
	limits     limits
	cacheBytes int // of each cache of a frameReader
	// Neither has goroutines, so a Repository need not be closed.
	encoder *zstd.Encoder
	decoder *zstd.Decoder
}

func newRepository(location bucket.Bucket, f format, keys []dataKey) (*Repository, error) {
	// The window is as large as a frame of file data. Frames have a check of their own, and need no
	// CRC.
	const windowBytes = 1 << 18
	encoder, errEncoder := zstd.NewWriter(nil,
		zstd.WithEncoderConcurrency(1), zstd.WithWindowSize(windowBytes), zstd.WithEncoderCRC(false))
	decoder, errDecoder := zstd.NewReader(nil, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxMemory(maxFrameBytes))

	repo := &Repository{
		bucket:     location,
		format:     f,
		keys:       keys,
		limits:     defaultLimits,
		cacheBytes: defaultCacheBytes,
		encoder:    encoder,
		decoder:    decoder,
	}
	return repo, errors.Join(errEncoder, errDecoder)
}

// limits holds the sizes that are no part of the format.
type limits struct {
	frameBytes  int           // bytes of data in a frame
	blockBytes  int           // bytes of records in a frame
	packBytes   int           // bytes of a pack
	memoryBytes int           // bytes of records that a writer collects for a table, or a walker holds
	slackBytes  int64         // bytes of hidden data that are not worth a merge
	checkpoint  time.Duration // how often the progress of a backup is saved
}

var defaultLimits = limits{
	frameBytes:  256 << 10,
	blockBytes:  64 << 10,
	packBytes:   16 << 20,
	memoryBytes: 32 << 20,
	slackBytes:  1 << 20,
	checkpoint:  30 * time.Second,
}

// minPackBytes keeps the number of objects, each of which takes memory too, within reason.
const minPackBytes = 4 << 20

// fitInto reduces the repository's buffers on a node with little memory.
func (r *Repository) fitInto(plan *memory.Plan) {
	r.limits.packBytes = max(plan.Scale(r.limits.packBytes), minPackBytes)
	r.limits.memoryBytes = plan.Scale(r.limits.memoryBytes)
	r.cacheBytes = plan.Scale(r.cacheBytes)
}

// Reserve waits until the context's memory.Plan has room for a job that writes or reads a
// repository, and returns a function that releases it. It fails only if ctx ends.
func Reserve(ctx context.Context, job memory.Job) (release func(), err error) {
	const usualBytes = 150 << 20
	plan := memory.From(ctx)
	return plan.Reserve(ctx, job, plan.Scale(usualBytes)+minPackBytes)
}

func hasFormat(names []string) bool {
	return slices.Contains(names, formatObjects[0]) || slices.Contains(names, formatObjects[1])
}

// Open opens a repository. key is nil if it is not encrypted.
func Open(ctx context.Context, location bucket.Bucket, key []byte) (*Repository, error) {
	names, err := location.List(ctx, "")
	if err != nil {
		return nil, err
	}
	if !hasFormat(names) {
		return nil, errNoFormat(ctx, location, names)
	}

	stored, bad, err := readFormat(ctx, location)
	encrypted := stored.KeyCheck != nil
	switch {
	case err != nil:
		return nil, err
	case encrypted && key == nil:
		return nil, fmt.Errorf("%s is encrypted: specify its key file", location)
	case !encrypted && key != nil:
		return nil, fmt.Errorf("%s is not encrypted: omit the key file, or use a new location for encrypted backups",
			location)
	}

	unlocked, keys, err := stored.unlock(location, key)
	if err != nil {
		return nil, err
	}

	repo, err := newRepository(location, unlocked, keys)
	repo.keyOffered = !bytes.Equal(unlocked.KeyCheck, stored.KeyCheck)
	repo.badFormats = bad
	repo.fitInto(memory.From(ctx))
	return repo, err
}

// errNoFormat returns the error for a location that has the given names at its top, but no format.
// It wraps ErrNone if the location counts as empty.
func errNoFormat(ctx context.Context, location bucket.Bucket, names []string) error {
	if catalogs, err := location.List(ctx, catalogsDir); err == nil && len(catalogs) > 0 {
		return fmt.Errorf("the repository %s has lost its objects %q: restore them, or use a new location",
			location, formatObjects)
	}

	for _, name := range names {
		// The prefix is that of probes, and of the remains of an interrupted write of the format.
		ignorable := name == "lost+found" || strings.HasPrefix(name, formatObject+".")
		if !ignorable {
			return fmt.Errorf("%s is neither empty nor a repository of backups: check the location", location)
		}
	}
	return fmt.Errorf("%s holds %w", location, ErrNone)
}

// OpenAs opens a repository for its owner, and creates it if the location is empty.
func OpenAs(ctx context.Context, location bucket.Bucket, key []byte, owner Owner) (*Repository, error) {
	repo, err := Open(ctx, location, key)
	if errors.Is(err, ErrNone) {
		if err := create(ctx, location, key, owner); err != nil {
			return nil, err
		}
		repo, err = Open(ctx, location, key)
	}
	if err != nil {
		return nil, err
	}
	if err := repo.CheckOwner(owner); err != nil {
		return nil, err
	}

	// If this repair fails, as in a full repository, the other copy still serves, and Verify
	// reports it.
	if err := repo.format.write(ctx, location, repo.badFormats); err == nil {
		repo.badFormats = nil
	}
	return repo, nil
}

// Owner returns the repository's owner.
func (r *Repository) Owner() Owner { return r.format.Owner }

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
	// The keys must stay the same, so the salt remains the ID of the first owner.
	updated := r.format
	updated.Salt = updated.salt()
	updated.Owner = owner

	session, err := r.Claim(ctx)
	if err != nil {
		return err
	}
	if err := updated.write(ctx, r.bucket, formatObjects); err != nil {
		return err
	}
	return session.commit(ctx)
}

// ProbeName returns a name for an object that is written to test the access to a location. A
// location that holds only such objects still counts as empty.
func ProbeName(id string) string {
	return fmt.Sprintf("%s.probe-%.8x", formatObject, checksum(nil, []byte(id)))
}

// MayComeFirst reports whether an object may be the first that is written to a location.
func MayComeFirst(name string) bool { return strings.HasPrefix(name, formatObject) }

// create turns an empty location into a repository by writing its format.
func create(ctx context.Context, location bucket.Bucket, key []byte, owner Owner) error {
	_, check, err := deriveKey(key, owner.ID)
	if err != nil {
		return err
	}
	initial := format{Version: firstVersion, Owner: owner, KeyCheck: check}
	return initial.write(ctx, location, formatObjects)
}

// Backup describes a complete backup.
type Backup struct {
	// Name is for people, and ID is the ID of its snapshots.
	Name string    `json:"name"`
	ID   string    `json:"id"`
	Time time.Time `json:"time"`
	// Zone is the time zone in which a job made it, from clusterversion.OrderedBackups on. Empty
	// means UTC.
	Zone string `json:"zone,omitempty"`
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
	// Position is set in the backups of jobs, from clusterversion.OrderedBackups on.
	Position LogPosition `json:"position,omitzero"`
}

// LogPosition is the place of a backup's snapshots in the log of their volume. Unlike the backup's
// time, it does not depend on a clock.
type LogPosition struct {
	// Volume identifies the volume among all that have ever existed.
	Volume string `json:"volume,omitzero"`
	Index  uint64 `json:"index,omitzero"`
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
	// ReadBack is the last pack that Session.readBack has read or passed over.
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

// UnmarshalJSON also accepts the bare list of exports that early builds wrote.
func (m *manifest) UnmarshalJSON(text []byte) error {
	if bytes.HasPrefix(text, []byte("[")) {
		return json.Unmarshal(text, &m.Exports)
	}
	// The conversion keeps Unmarshal from calling this method again.
	return json.Unmarshal(text, (*progress)(m))
}

// readManifest reads a manifest, or its spare copy. If both are damaged, the error is about the
// first.
func (r *Repository) readManifest(ctx context.Context, name string) (manifest, error) {
	var contents manifest
	err := r.getJSON(ctx, name, &contents)
	if !errors.Is(err, ErrDamaged) {
		return contents, err
	}

	if spareErr := r.getJSON(ctx, name+spareSuffix, &contents); !errors.Is(spareErr, ErrDamaged) {
		return contents, spareErr
	}
	return contents, err
}

// tree is the state of one export.
type tree struct {
	Path   string  `json:"path"`
	Tables []table `json:"tables"` // oldest first
	// Excess is by how much the data in Tables exceeded the export's usage after the last full
	// merge.
	Excess int64 `json:"excess,omitempty"`
	// Base and Cursor say where an unfinished export continues. Base is the ID of the snapshot that
	// its changes start from, or "", and Cursor is that of the last batch that was stored.
	Base   string `json:"base,omitempty"`
	Cursor []byte `json:"cursor,omitempty"`
	Done   bool   `json:"done"`
}

// Backups returns the complete backups, oldest first.
func (r *Repository) Backups(ctx context.Context) ([]Backup, error) {
	current, catalogErr := r.readCatalog(ctx)
	readFailed := catalogErr != nil && !errors.Is(catalogErr, ErrDamaged)
	hasContent := len(current.Backups) > 0 || current.Pending != nil
	if readFailed || hasContent {
		return current.Backups, catalogErr
	}

	// The catalog is damaged, missing or empty, so the manifests take its place.
	backups, err := r.backupsInManifests(ctx)
	if err != nil || len(backups) > 0 {
		return backups, err
	}
	return nil, catalogErr
}

// backupsInManifests returns the backups that the intact manifests describe, oldest first.
func (r *Repository) backupsInManifests(ctx context.Context) ([]Backup, error) {
	names, listErr := r.bucket.List(ctx, manifestsDir)

	var backups []Backup
	for _, name := range names {
		var contents manifest
		err := r.getJSON(ctx, manifestsDir+"/"+name, &contents)
		if errors.Is(err, ErrDamaged) {
			continue
		}
		if err != nil {
			return nil, err
		}
		if contents.Backup.ID == "" {
			continue // early builds wrote only the exports
		}

		// A backup has several manifests, if only because of the spare copy. The last one counts.
		backups = slices.DeleteFunc(backups, hasID(contents.Backup.ID))
		backups = append(backups, contents.Backup)
	}
	return backups, listErr
}

// hasID returns a function that reports whether a backup has the given ID.
func hasID(id string) func(Backup) bool {
	return func(backup Backup) bool { return backup.ID == id }
}

// catalogs returns the names of the catalogs without their suffixes, oldest first.
func (r *Repository) catalogs(ctx context.Context) (all []string, _ error) {
	names, err := r.bucket.List(ctx, catalogsDir)
	for _, name := range names {
		if strings.HasSuffix(name, firstSuffix) || strings.HasSuffix(name, spareSuffix) {
			stem := name[:len(name)-len(spareSuffix)] // both suffixes have the same length
			all = append(all, catalogsDir+"/"+stem)
		}
	}
	return slices.Compact(all), err
}

// readCatalog reads the last catalog. It returns an empty one if there is none. If neither copy can
// be read, the error is about the first.
func (r *Repository) readCatalog(ctx context.Context) (catalog, error) {
	var (
		result  catalog
		tried   string
		readErr error
	)
	for {
		names, err := r.catalogs(ctx)
		if err != nil || len(names) == 0 {
			return result, err
		}

		// A read also fails if a writer has replaced the catalog meanwhile. The failure is
		// therefore final only if that catalog is still the last.
		last := names[len(names)-1]
		if last == tried {
			if err := r.checkKeyFits(ctx); err != nil {
				return catalog{}, err
			}
			return catalog{}, readErr
		}
		tried = last

		readErr = r.getJSON(ctx, last+firstSuffix, &result)
		if readErr == nil {
			return result, nil
		}
		result = catalog{} // the failed read may have filled in a part
		if err := r.getJSON(ctx, last+spareSuffix, &result); err == nil {
			return result, nil
		}
	}
}

// putJSON stores v as an object with a single frame.
func (r *Repository) putJSON(ctx context.Context, name string, v any) error {
	text, err := json.Marshal(v)
	if err != nil {
		return err
	}
	return r.bucket.Put(ctx, name, r.appendFrame(nil, name, text))
}

// getJSON reads what putJSON has stored.
func (r *Repository) getJSON(ctx context.Context, name string, v any) error {
	object, err := r.get(ctx, name, 0, wholeObject)
	if err != nil {
		return err
	}
	text, err := r.openFrame(object, name, 0)
	if err != nil {
		return err
	}

	if err := json.Unmarshal(text, v); err != nil {
		return damaged("%s in %s is malformed", name, r.bucket)
	}
	return nil
}

// wholeObject is the length with which get reads all of an object.
const wholeObject = 0

// get reads from an object that must exist, so that a missing or unreadable one is an ErrDamaged.
func (r *Repository) get(ctx context.Context, name string, off, length int64) ([]byte, error) {
	data, err := r.bucket.Get(ctx, name, off, length)
	if !isLost(err) {
		return data, err
	}

	// A directory whose disk was unmounted must not pass for a repository that has lost everything.
	names, listErr := r.bucket.List(ctx, "")
	if listErr != nil {
		return nil, listErr
	}
	if !hasFormat(names) {
		return nil, fmt.Errorf("%s has disappeared: check that its disk is mounted", r.bucket)
	}

	if errors.Is(err, fs.ErrNotExist) {
		return nil, damaged("%s is missing from %s", name, r.bucket)
	}
	return nil, damaged("%v", err)
}

// isLost reports whether an object is missing, or lies on a bad sector.
func isLost(err error) bool { return errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.EIO) }
