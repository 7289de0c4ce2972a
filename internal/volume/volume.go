package volume

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"sync"
	"sync/atomic"

	"holdfast/internal/base/pace"
	"holdfast/internal/base/wait"
	"holdfast/internal/storage/store"
	"holdfast/internal/volume/content"
	"holdfast/internal/volume/dataset"
	"holdfast/internal/volume/filedata"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/snapdiff"
	"holdfast/internal/volume/txn"
	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/xdr"
)

// Config holds the parameters of Open.
type Config struct {
	// ID is the volume's number, part of every file handle; it never changes.
	ID       uint32
	Name     string
	Store    store.Store
	Programs []Program
	// Inodes is the cache of decoded inodes, which volumes can share. If it is nil, the volume has
	// a private cache.
	Inodes *txn.Inodes
	// Places, if not nil, receives hints for Finder.
	Places *txn.Places
	// Packs is the log, if it stores large writes in packs.
	Packs content.Packs
	// Disk and MetadataDisk, if not nil, make background jobs yield the disks of the objects and of
	// the metadata to clients.
	Disk, MetadataDisk *pace.Disk
	// ReadAheadBytes limits the windows of each store.ReadAhead. 0 means the default.
	ReadAheadBytes int
	// OnDamage, if not nil, is called whenever a read of this replica's metadata fails while
	// serving a request or creating an image, a digest or a copy. The stops argument is true if the
	// replica cannot continue. OnDamage runs on the goroutine that found the damage, so it must not
	// block or use the volume.
	OnDamage func(err error, stops bool)
	// OnIO, if not nil, is called with the number of bytes that each Files.Read and Files.Write has
	// transferred, except for the volume's own reads. It must not block or use the volume.
	OnIO func(read, written int)
	// OnAudit, if not nil, is called with the audit records of each applied call. It must not
	// block, use the volume or retain the slice.
	OnAudit func([]schema.AuditRecord)
	// OnDenial, if not nil, is called with each applied call that has a Denial or a RefusingExport.
	// The same restrictions apply.
	OnDenial func(*Request)
}

// Volume is one replica's copy of the state machine.
//
// txn.Base has its locks. Apply, Execute, AdvanceTo, Redo and Install are called from one goroutine
// at a time; everything else may be called at any time. Valid, Applied, Version, Exports, Clients
// and Usage never wait for the disk.
type Volume struct {
	// Blocks verifies and repairs the file data.
	Blocks *filedata.Blocks
	// Backlog has the file data that has yet to be written.
	Backlog txn.Backlog

	base     txn.Base
	catalog  dataset.Catalog
	programs []registeredProgram
	guard    Guard // the program that is a Guard, or nil
	onAudit  func([]schema.AuditRecord)
	onDenial func(*Request)

	checkpointedBytes atomic.Uint64 // see Footprint
	listingsHeld      atomic.Bool   // see HoldListings

	// checkpointMu serializes Checkpoint and Install.
	checkpointMu wait.Mutex

	cachedStatus cachedStatus
	costs        costQueue

	// Only Execute uses these, for the entry in progress.
	sums    content.Sums
	request Request
	reply   xdr.Encoder

	// The following fields are read within base.View, and change within base.Update or
	// base.UpdateLocal.
	checkpointIndex uint64
	space           FSStat
	settings        Settings
	clients         clientSet
	tx              Tx // transaction for the entry being applied
	waiters         []applyWaiter
}

// cachedStatus is the part of the state that can be read without base.View, which waits for
// Apply's disk I/O and so may hang. Even then, this node must be able to release the volume's
// address and report the problem.
type cachedStatus struct {
	mu       sync.Mutex
	valid    bool
	state    schema.State
	exports  []schema.Export
	settings Settings
}

// updateStatus updates the cached status. It runs within an update of base.
func (v *Volume) updateStatus() {
	status := &v.cachedStatus
	status.mu.Lock()
	status.valid = v.base.Valid
	status.state = v.base.State
	status.exports = v.base.Exports
	status.settings = v.settings
	status.mu.Unlock()
}

// loadStatus returns the cached status.
func (v *Volume) loadStatus() (valid bool, state schema.State, exports []schema.Export) {
	status := &v.cachedStatus
	status.mu.Lock()
	defer status.mu.Unlock()
	return status.valid, status.state, status.exports
}

// Open loads the replica's state. The caller must feed Redo with entries ReplayFrom()..Applied()
// from the log before the first Apply or Read.
func Open(cfg Config) (*Volume, error) { return open(cfg, false /* restoring */) }

// open implements Open. If restoring is set, the state is treated as valid even if it is marked
// invalid.
func open(cfg Config, restoring bool) (*Volume, error) {
	volume := &Volume{base: txn.Base{
		ID:             cfg.ID,
		Name:           cfg.Name,
		Store:          cfg.Store,
		Hash:           schema.HashName,
		StepRecords:    txn.StepRecords,
		WalkLevels:     snapdiff.WalkLevels,
		OnDamage:       cfg.OnDamage,
		OnIO:           cfg.OnIO,
		Places:         cfg.Places,
		Disk:           cfg.Disk,
		MetadataDisk:   cfg.MetadataDisk,
		ReadAheadBytes: cfg.ReadAheadBytes,
	}}
	volume.onAudit = cfg.OnAudit
	volume.onDenial = cfg.OnDenial
	volume.Blocks = filedata.NewBlocks(&volume.base)
	volume.Backlog = txn.NewBacklog(&volume.base)
	volume.catalog = dataset.NewCatalog(&volume.base)

	volume.base.Packs = cfg.Packs
	if volume.base.Packs == nil {
		volume.base.Packs = content.NoPacks{}
	}
	if volume.base.OnIO == nil {
		volume.base.OnIO = func(int, int) {}
	}
	volume.base.Cache.Inodes = cfg.Inodes
	if volume.base.Cache.Inodes == nil {
		volume.base.Cache.Inodes = txn.NewInodes(txn.DefaultInodesBytes)
	}

	for _, program := range cfg.Programs {
		prog, vers := program.Number()
		volume.programs = append(volume.programs, registeredProgram{Program: program, prog: prog, vers: vers})
		if guard, ok := program.(Guard); ok {
			volume.guard = guard
		}
	}

	if err := volume.load(restoring); err != nil {
		return nil, fmt.Errorf("volume %s: %w", volume.base.Name, err)
	}
	return volume, nil
}

// load reads all state that is kept in memory. Open calls it, and Install within an update.
// restoring means that the state is complete although it is not yet marked valid.
func (v *Volume) load(restoring bool) error {
	defer v.updateStatus()

	v.base.Reset()
	v.checkpointIndex = 0
	v.space = FSStat{}
	v.clients.clear()

	mark, err := schema.Get(v.base.Store, schema.KeyValid)
	if err != nil {
		return err
	}
	if marksInvalid(mark) && !restoring {
		// The volume stays invalid until an Install succeeds.
		return nil
	}

	state, err := schema.Get(v.base.Store, schema.KeyState)
	if err != nil {
		return err
	}
	if state == nil {
		// The store is new.
		err = v.base.Format()
	} else {
		v.base.State, err = schema.DecodeState(state)
	}
	if err != nil {
		return err
	}

	if err := v.loadRecords(); err != nil {
		return err
	}
	v.base.Valid = true
	return v.loadPrograms()
}

// invalidMark is the value of schema.KeyValid while the state is incomplete. A valid state has no
// such record.
const invalidMark = 0

// marksInvalid reports whether a value of schema.KeyValid says that the state is incomplete.
func marksInvalid(value []byte) bool { return len(value) == 1 && value[0] == invalidMark }

// loadPrograms has each program rebuild its in-memory state from its records.
func (v *Volume) loadPrograms() error {
	tx := v.readTx(0 /* now */)
	defer v.endRead(tx)

	for _, program := range v.programs {
		if err := program.Load(tx); err != nil {
			return fmt.Errorf("load state of RPC program %d version %d: %w", program.prog, program.vers, err)
		}
	}
	return nil
}

// loadRecords reads the checkpoint's index, the space statistics, the tables and the connections.
func (v *Volume) loadRecords() error {
	checkpoint, err := schema.Get(v.base.Store, schema.KeyCheckpoint)
	if err != nil {
		return err
	}
	// There is no record before the first checkpoint.
	if len(checkpoint) == 8 {
		v.checkpointIndex = binary.BigEndian.Uint64(checkpoint)
	}
	v.checkpointedBytes.Store(v.base.State.Logged)

	space, err := schema.Get(v.base.Store, schema.KeySpace)
	if err != nil {
		return err
	}
	v.space, _ = decodeSpace(space) // There is no record before the first EntrySpace.

	settings, err := schema.Get(v.base.Store, schema.KeySettings)
	if err != nil {
		return err
	}
	v.settings, _ = decodeSettings(settings) // There is no record before the first EntrySettings.

	if err := v.base.LoadTables(); err != nil {
		return err
	}
	return v.clients.load(v.base.Store)
}

// ID returns the volume's number.
func (v *Volume) ID() uint32 { return v.base.ID }

// Name returns the volume's name.
func (v *Volume) Name() string { return v.base.Name }

// Valid reports whether the state is usable. It is false after a failed Install.
func (v *Volume) Valid() bool {
	valid, _, _ := v.loadStatus()
	return valid
}

// Failed reports whether an Apply has failed and left an entry half applied. For example, file data
// may be truncated although the inode does not show it, or protocol state may refer to missing
// files. Callers must check Failed after Read and discard the reply if it is true.
func (v *Volume) Failed() bool { return v.base.Failed.Load() }

// Applied returns the index of the last applied entry; 0 if the state is invalid.
func (v *Volume) Applied() uint64 {
	_, state, _ := v.loadStatus()
	return state.Applied
}

// ReplayFrom returns the first log index whose object writes may be missing after a crash. The log
// must still hold the entries from there up to Applied.
func (v *Volume) ReplayFrom() (index uint64) {
	v.base.View(func() { index = v.checkpointIndex + 1 })
	return index
}

// Version returns the cluster version.
func (v *Volume) Version() uint32 {
	_, state, _ := v.loadStatus()
	return state.Version
}

// Exports returns the replicated export table, sorted by path. The slice is never changed.
func (v *Volume) Exports() []schema.Export {
	_, _, exports := v.loadStatus()
	return exports
}

// Handles returns the current codec for the volume's file handles.
func (v *Volume) Handles() (handles *schema.Handles) {
	v.base.View(func() { handles = v.base.Handles })
	return handles
}

// Clients returns the addresses of the open client connections according to the log, oldest first.
func (v *Volume) Clients() []netip.AddrPort {
	return v.clients.list()
}

// HasClient reports whether Clients lists a connection from addr. It never waits for the disk.
func (v *Volume) HasClient(addr netip.AddrPort) bool {
	return v.clients.has(addr)
}

// Read executes a non-mutating request against the applied state and appends a complete reply
// record to reply. It is safe for concurrent use.
//
// An error means that this replica's own store could not be read. The reply then holds the
// corresponding protocol error, but another replica may be able to serve the request or, for a
// BlockError, to supply the blocks.
func (v *Volume) Read(req *Request, reply *xdr.Encoder) error {
	start := reply.Len()

	// A request that bypasses the log changes the leader's opens, which must agree with the state
	// of all clients.
	dependence := txn.OwnFiles
	if req.Bypass {
		dependence = txn.WholeState
	}

	err := v.readYielding(req.Time, dependence, func(tx *Tx) {
		// An interrupted attempt may have left a part of its reply, and results in req.
		reply.Truncate(start)
		if !v.base.Valid {
			rpc.AppendAccepted(reply, req.Call.XID, rpc.SystemErr)
			return
		}

		tx.meta.UpdatesAtime = true
		req.NeedsLog = false
		req.Costs = req.Costs[:0]
		v.execute(tx, req, reply)
		req.BytesRead = tx.Files.BytesRead
		req.Audit = tx.stampAuditRecords(req)
	})

	if errors.Is(err, store.ErrNotWritten) {
		// Finish or the pending flush of the log meets the error too, and stops the replica.
		v.base.Failed.Store(true)
	}
	return v.base.ReportDamage(err, false /* stops */)
}

// Peek is like View, but does not hold up Apply while it waits for the disk. It may call fn more
// than once. Only the last call saw a consistent state.
func (v *Volume) Peek(fn func(tx *Tx)) {
	// The request that the caller prepares meets the same error.
	_ = v.readYielding(0 /* now */, txn.WholeState, fn)
}

// View runs fn with a read-only Tx on the applied state. If the state is invalid, the Tx finds
// nothing.
func (v *Volume) View(fn func(tx *Tx)) {
	v.base.View(func() {
		tx := v.readTx(0 /* now */)
		defer v.endRead(tx)

		fn(tx)

		// Status records any failed read in tx.meta.Err. fn has already seen the error.
		_ = tx.meta.Status()
		_ = v.base.ReportDamage(tx.meta.Err, false /* stops */)
	})
}

// TakeAtimes returns the payload of an EntryAccess for the reads since the last call, or nil if no
// access time needs updating. Each read is returned only once.
func (v *Volume) TakeAtimes() []byte {
	return v.base.TakeAtimes(v.Applied())
}

// readYielding calls fn with a read-only Tx that releases the volume's lock while it waits for the
// store, and returns the failure of that Tx. If what fn depends on changes meanwhile, it is called
// again. The new attempt keeps the lock for the accesses that the last one made, whose records are
// in memory now (warm). now is the time of the Tx, or 0 for that of the last entry.
func (v *Volume) readYielding(now int64, dependence txn.Dependence, fn func(tx *Tx)) (err error) {
	use := v.base.Disk.Begin()
	defer use.End()

	attempt := func(warm int) (accesses int, done bool) {
		tx := v.readTx(now)
		defer v.endRead(tx)
		tx.meta.Yield(warm, dependence)
		fn(tx)
		err = tx.Files.Failure()
		return tx.meta.Yielded()
	}

	v.base.View(func() {
		accesses, done := attempt(0 /* warm */)
		for !done {
			// The margin keeps the total work of a read with many accesses linear.
			margin := accesses / 4
			accesses, done = attempt(accesses + margin)
		}
	})
	return err
}
