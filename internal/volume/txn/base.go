package txn

import (
	"errors"
	"fmt"
	"sync/atomic"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/base/pace"
	"holdfast/internal/base/wait"
	"holdfast/internal/storage/store"
	"holdfast/internal/volume/content"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/exportfs"
	"holdfast/internal/wire/nfsstatus"
)

// Base is the published state of a volume, which all its transactions start from.
//
// It has two locks, which other packages use only through these scopes:
//
//	scope           applyMu  mu         purpose
//	View, Inspect   -        shared     read the state
//	Update          held     exclusive  execute entries, or load an image
//	UpdateLocal     -        exclusive  change state that is not replicated
//	BetweenEntries  held     -          compare or repair objects
//
// One lock would not do, because mu is released around the I/O of file data (Tx.Unlocked), and
// while a client's request reads metadata (yielder), so that a slow disk does not stop readers.
// Most file data is written outside both, after its entry has been published (backlog).
//
// The lock order is applyMu, mu. BetweenEntries may therefore contain View, Inspect, UpdateLocal
// and CommitLocal, and no other scopes nest. A reader that must hold off entries after all calls
// Tx.BetweenEntries, which releases mu first. The locks that serialize a caller's long operations,
// such as checkpoints, come before both.
type Base struct {
	ID          uint32
	Name        string
	Store       store.Store
	Packs       content.Packs
	Hash        func(name string) uint64 // hashes file names; tests replace it to provoke collisions
	StepRecords int                      // the constant of that name; tests lower it to interrupt jobs everywhere
	WalkLevels  int                      // snapdiff.WalkLevels, which tests lower too
	OnDamage    func(err error, stops bool)
	OnIO        func(read, written int)
	Places      *Places // may be nil
	// Disk holds the objects, and MetadataDisk the metadata. They may be the same, or nil.
	Disk, MetadataDisk *pace.Disk
	// ReadAheadBytes limits the windows of each store.ReadAhead. 0 means the default.
	ReadAheadBytes int

	// applyMu is the lock held while entries are executed. It is acquired before mu.
	applyMu wait.Mutex
	backlog backlog
	Failed  atomic.Bool
	// Missing is the number of blocks that this replica has not received. It changes under applyMu
	// and mu.
	Missing atomic.Uint64
	// Patched is false if no block has a patch.
	Patched atomic.Bool
	// Unsealed is set while KeyUnsealed exists.
	Unsealed atomic.Bool
	// Working is false if there is no job.
	Working atomic.Bool
	// Capacity is the value set by Volume.SetCapacity.
	Capacity      atomic.Pointer[Capacity]
	WantedBytes   atomic.Uint64 // see Volume.TakeWantedBytes
	PendingAtimes atimeUpdates
	// OverwriteDelayed is explained at Volume.TakeOverwriteDelayed.
	OverwriteDelayed atomic.Bool
	// Shortage is explained at Volume.TakeShortage.
	Shortage atomic.Pointer[Shortage]
	// Predecessor is nil unless the volume has taken over from another server. It changes under mu.
	Predecessor atomic.Pointer[schema.Predecessor]

	mu    stateLock // guards the following fields
	Valid bool
	State schema.State
	// changes counts the times that an entry has begun to change objects, and is the counter of
	// objectStamps. Changing is set while objects may have changes of an unpublished entry.
	changes, changesBeforeEntry uint64
	objectStamps                stamps
	Changing                    bool
	Exports                     []schema.Export
	Handles                     *schema.Handles // handle codec for the current exports
	Datasets                    datasetTable
	counters                    map[schema.CounterKey]exportfs.Usage // a cache that only Apply fills
	Cache                       inodeCache
}

// IsDamage reports whether err means that the replica's own metadata is corrupt or unreadable.
// Another replica may have an intact copy. Damaged file data gives a BlockError instead.
func IsDamage(err error) bool {
	return errors.Is(err, store.ErrUnreadable) || errors.Is(err, content.ErrCorrupt)
}

// ReportDamage calls OnDamage if err indicates damage, and returns err. The stops argument
// is true if the replica cannot continue.
func (base *Base) ReportDamage(err error, stops bool) error {
	if err != nil && base.OnDamage != nil && IsDamage(err) {
		base.OnDamage(err, stops)
	}
	return err
}

// loadSecret returns the volume's secret, or nil if no EntryVersion has set it yet.
func loadSecret(s store.Store) (*schema.Secret, error) {
	value, err := schema.Get(s, schema.KeySecret)
	if err != nil || value == nil {
		return nil, err
	}
	if len(value) != len(schema.Secret{}) {
		return nil, fmt.Errorf("%w: the file handle secret has %d bytes", content.ErrCorrupt, len(value))
	}
	return (*schema.Secret)(value), nil
}

// ListPage is the number of items that a listing reads while it holds off Apply.
const ListPage = 128

// Capacity describes the space available on all replicas. The fullest replica limits growth.
type Capacity struct {
	Free, Total uint64 // bytes on the replica with the least free space
	// Available is the number of bytes by which the volume can grow.
	Available uint64
	// Inodes is the number of additional non-inline files that the hosts can store. It is valid
	// only if FewInodes is set, which means that the hosts have an inode limit.
	Inodes    uint64
	FewInodes bool
}

// ErrInvalid is returned when the replica's state is unusable because an Install did not finish.
// Another Install repairs it.
var ErrInvalid = errors.New("volume: the state of this replica is incomplete; it needs a full copy")

// FirstCookie returns the lowest cookie (ordinal 0) for a name's hash.
func (base *Base) FirstCookie(name string) uint64 { return schema.CookieOfHash(base.Hash(name)) }

// Reset drops everything that was read from the store, and leaves the state invalid.
func (base *Base) Reset() {
	// Reads that are in progress must learn that anything may change under them.
	base.changes++
	base.objectStamps.all = base.changes
	base.mu.stampAll()

	base.Cache.Clear()
	base.State = schema.State{}
	base.Valid = false
	base.Exports = nil
	base.Handles = schema.NewHandles(nil /* secret */, nil /* exports */)
	base.Datasets = newDatasets()
	base.counters = map[schema.CounterKey]exportfs.Usage{}
	base.Working.Store(false)
	base.Predecessor.Store(nil)
}

// LoadTables reads what is kept in memory, apart from the state record.
func (base *Base) LoadTables() error {
	missing, err := content.LoadMissing(base.Store)
	if err != nil {
		return err
	}
	base.Missing.Store(missing)

	// The first search for patches clears the flag if there are none.
	base.Patched.Store(true)

	unsealed, err := schema.Get(base.Store, schema.KeyUnsealed)
	if err != nil {
		return err
	}
	base.Unsealed.Store(unsealed != nil)

	exportTable, err := schema.Get(base.Store, schema.KeyExports)
	if err != nil {
		return err
	}
	if exportTable != nil {
		base.Exports, err = schema.DecodeExportTable(exportTable)
		if err != nil {
			return err
		}
	}

	secret, err := loadSecret(base.Store)
	if err != nil {
		return err
	}
	base.Handles = schema.NewHandles(secret, base.Exports)

	former, err := schema.LoadPredecessor(base.Store)
	if err != nil {
		return err
	}
	base.Predecessor.Store(former)

	if err := base.Datasets.load(base.Store); err != nil {
		return err
	}

	firstJob := schema.JobKey{}.Encode()
	endOfJobs := schema.JobKey{Kind: schema.FirstQueue}.Encode()
	return base.Store.Scan(firstJob, endOfJobs, func(_, _ []byte) bool {
		base.Working.Store(true)
		return false
	})
}

// Format creates the empty file system. It has no inputs, so replicas that start empty are
// identical.
func (base *Base) Format() error {
	root := &schema.Inode{
		Ino:     schema.RootIno,
		Gen:     1,
		Type:    schema.TypeDir,
		Mode:    0o755,
		Nlink:   2,
		Parent:  schema.RootIno,
		Dataset: schema.RootIno,
	}
	base.State = schema.State{NextIno: schema.RootIno + 1, Inodes: 1, Version: clusterversion.Oldest, Used: root.Cost()}

	var batch store.Batch
	batch.Set(schema.InodeKey(schema.RootIno), schema.EncodeInode(root))
	for _, key := range schema.CountersOf(root) {
		key.Set(&batch, root.Usage())
	}
	batch.Set(schema.KeyState, base.State.Encode())

	if err := base.Store.Commit(&batch); err != nil {
		return fmt.Errorf("format: %w", err)
	}
	return nil
}

// Inspect runs fn with a read-only Tx for the volume's own purposes, and returns its error or that
// of the disk.
func (base *Base) Inspect(fn func(tx *Tx) error) error {
	base.mu.RLock()
	defer base.mu.RUnlock()
	if !base.Valid {
		return fmt.Errorf("volume %s: %w", base.Name, ErrInvalid)
	}

	tx := &Tx{Internal: true}
	tx.BeginRead(base, 0 /* now */)
	err := fn(tx)
	if tx.Status() != nfsstatus.OK {
		return base.ReportDamage(fmt.Errorf("volume %s: %w", base.Name, tx.Err), false /* stops */)
	}
	return err
}
