package volume

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"sync"
	"sync/atomic"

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
	// OnDamage, if not nil, is called whenever a read of this replica's metadata fails while
	// serving a request or creating an image, a digest or a copy. The stops argument is true if the
	// replica cannot continue. Damaged runs on the goroutine that found the damage, so it must not
	// block or use the volume.
	OnDamage func(err error, stops bool)
	// OnIO, if not nil, is called with the number of bytes that each Files.Read and Files.Write has
	// transferred. It must not block or use the volume.
	OnIO func(read, written int)
	// OnAudit, if not nil, is called with the audit records of each applied call. It must not
	// block, use the volume or retain the slice.
	OnAudit func([]schema.AuditRecord)
}

// Volume is one replica's copy of the state machine.
//
// txn.Base has its locks. Apply,
// AdvanceTo, Redo and Install are called from one goroutine at a time; everything else may be
// called at any time. Valid, Applied, Version, Exports, Clients and Usage never wait for the disk.
type Volume struct {
	// Blocks verifies and repairs the file data.
	Blocks *filedata.Blocks

	base     txn.Base
	catalog  dataset.Catalog
	programs []registeredProgram
	guard    Guard // the program that is a Guard, or nil
	onAudit  func([]schema.AuditRecord)

	checkpointed atomic.Uint64 // see Footprint

	// checkpointMu serializes Checkpoint and Install.
	checkpointMu wait.Mutex

	cachedStatus cachedStatus

	// base.Mu guards the following fields.
	checkpoint uint64
	space      FSStat
	clients    clientSet
	tx         Tx // transaction for the entry being applied
	waiters    []applyWaiter
}

// cachedStatus is the part of the state that can be read without taking Mu. Apply holds Mu during
// disk I/O, which may hang. Even then, this node must be able to release the volume's address and
// report the problem.
type cachedStatus struct {
	mu      sync.Mutex
	valid   bool
	state   schema.State
	exports []schema.Export
}

// updateStatus updates the cached status. Mu must be held.
func (v *Volume) updateStatus() {
	s := &v.cachedStatus
	s.mu.Lock()
	s.valid = v.base.Valid
	s.state = v.base.State
	s.exports = v.base.Exports
	s.mu.Unlock()
}

// loadStatus returns the cached status.
func (v *Volume) loadStatus() (valid bool, st schema.State, exports []schema.Export) {
	s := &v.cachedStatus
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.valid, s.state, s.exports
}

// Open loads the replica's state. The caller must feed Redo with entries ReplayFrom()..Applied()
// from the log before the first Apply or Read.
func Open(cfg Config) (*Volume, error) { return open(cfg, false) }

// open implements Open. If restoring is set, the state is treated as valid even if it is marked
// invalid.
func open(cfg Config, restoring bool) (*Volume, error) {
	v := &Volume{base: txn.Base{
		ID: cfg.ID, Name: cfg.Name, Store: cfg.Store, Hash: schema.HashName, StepRecords: txn.StepRecords, WalkLevels: snapdiff.WalkLevels,
		OnDamage: cfg.OnDamage, OnIO: cfg.OnIO, Places: cfg.Places,
	}}
	v.onAudit = cfg.OnAudit
	v.Blocks, v.catalog = filedata.NewBlocks(&v.base), dataset.NewCatalog(&v.base)
	v.base.Packs = cfg.Packs
	if v.base.Packs == nil {
		v.base.Packs = content.NoPacks{}
	}
	if v.base.OnIO == nil {
		v.base.OnIO = func(int, int) {}
	}
	v.base.Cache.Inodes = cfg.Inodes
	if v.base.Cache.Inodes == nil {
		v.base.Cache.Inodes = txn.NewInodes(txn.DefaultInodesBytes)
	}
	for _, p := range cfg.Programs {
		prog, vers := p.Number()
		v.programs = append(v.programs, registeredProgram{p, prog, vers})
		if g, ok := p.(Guard); ok {
			v.guard = g
		}
	}
	if err := v.load(restoring); err != nil {
		return nil, fmt.Errorf("volume %s: %w", v.base.Name, err)
	}
	return v, nil
}

// load reads all state that is kept in memory. It is called by Open, and by Install with Mu held.
// restoring means that the state is complete although it is not yet marked valid.
func (v *Volume) load(restoring bool) error {
	defer v.updateStatus()
	v.base.Reset()
	v.checkpoint = 0
	v.space = FSStat{}
	v.clients.clear()
	b, err := schema.Get(v.base.Store, schema.KeyValid)
	if err != nil {
		return err
	}
	if len(b) == 1 && b[0] == 0 && !restoring {
		return nil
	}
	if b, err = schema.Get(v.base.Store, schema.KeyState); err != nil {
		return err
	}
	if b == nil {
		err = v.base.Format()
	} else {
		v.base.State, err = schema.DecodeState(b)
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

func (v *Volume) loadPrograms() error {
	tx := v.readTx(0)
	defer v.endRead(tx)
	for _, p := range v.programs {
		if err := p.Load(tx); err != nil {
			return fmt.Errorf("load state of RPC program %d version %d: %w", p.prog, p.vers, err)
		}
	}
	return nil
}

func (v *Volume) loadRecords() error {
	b, err := schema.Get(v.base.Store, schema.KeyCheckpoint)
	if err != nil {
		return err
	}
	if len(b) == 8 {
		v.checkpoint = binary.BigEndian.Uint64(b)
	}
	v.checkpointed.Store(v.base.State.Logged)
	if b, err = schema.Get(v.base.Store, schema.KeySpace); err != nil {
		return err
	}
	v.space, _ = decodeSpace(b)
	return cmp.Or(v.base.LoadTables(), v.clients.load(v.base.Store))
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
	_, st, _ := v.loadStatus()
	return st.Applied
}

// ReplayFrom returns the first log index whose object writes may be missing after a crash. The log
// must still hold the entries from there up to Applied.
func (v *Volume) ReplayFrom() uint64 {
	v.base.Mu.RLock()
	defer v.base.Mu.RUnlock()
	return v.checkpoint + 1
}

// Version returns the cluster version.
func (v *Volume) Version() uint32 {
	_, st, _ := v.loadStatus()
	return st.Version
}

// Exports returns the replicated export table, sorted by path. The slice is never changed.
func (v *Volume) Exports() []schema.Export {
	_, _, exports := v.loadStatus()
	return exports
}

// Handles returns the current codec for the volume's file handles.
func (v *Volume) Handles() *schema.Handles {
	v.base.Mu.RLock()
	defer v.base.Mu.RUnlock()
	return v.base.Handles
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
	err := v.readYielding(req.Time, func(tx *Tx) {
		reply.Truncate(start)
		if !v.base.Valid {
			rpc.AppendAccepted(reply, req.Call.XID, rpc.SystemErr)
			return
		}
		tx.meta.UpdatesAtime = true
		req.NeedsLog = false
		req.Costs = req.Costs[:0]
		v.execute(tx, req, reply)
		req.BytesRead, req.Audit = tx.Files.BytesRead, tx.attribute(req)
	})
	if errors.Is(err, store.ErrNotWritten) {
		v.base.Failed.Store(true) // the pending flush of the log meets the error too, and stops the replica
	}
	return v.base.ReportDamage(err, false)
}

// Peek is like View, but does not hold up Apply while it waits for the disk. It may call fn more
// than once. Only the last call saw a consistent state.
func (v *Volume) Peek(fn func(tx *Tx)) {
	_ = v.readYielding(0, fn) // the request that the caller prepares meets the same error
}

// View runs fn with a read-only Tx on the applied state. If the state is invalid, the Tx finds
// nothing.
func (v *Volume) View(fn func(tx *Tx)) {
	v.base.Mu.RLock()
	defer v.base.Mu.RUnlock()
	tx := v.readTx(0)
	defer v.endRead(tx)
	fn(tx)
	tx.meta.Status()
	_ = v.base.ReportDamage(tx.meta.Err, false) // fn has already seen the error
}

// Accessed returns the payload of an EntryAccess for the reads since the last call, or nil if no
// access time needs updating. It starts with the applied index.
func (v *Volume) Accessed() []byte {
	return v.base.TakeAtimes(v.Applied())
}

// readYielding calls fn with a read-only Tx until a call is not interrupted, and returns the
// failure of that Tx.
func (v *Volume) readYielding(now int64, fn func(tx *Tx)) (err error) {
	v.base.Mu.RLock()
	defer v.base.Mu.RUnlock()
	attempt := func(warm int) (accesses int, done bool) {
		tx := v.readTx(now)
		defer v.endRead(tx)
		tx.meta.Yield(warm)
		fn(tx)
		err = tx.Files.Failure()
		return tx.meta.Yielded()
	}
	// The margin keeps the total work of a read with many accesses linear.
	for accesses, done := attempt(0); !done; {
		accesses, done = attempt(accesses + accesses/4)
	}
	return err
}
