package volume

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"sync"
	"sync/atomic"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/base/wait"
	"holdfast/internal/storage/store"
	"holdfast/internal/volume/content"
	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/xdr"
)

// ErrInvalid is returned when the replica's state is unusable because an Install did not finish.
// Another Install repairs it.
var ErrInvalid = errors.New("volume: the state of this replica is incomplete; it needs a full copy")

// Config holds the parameters of Open.
type Config struct {
	// ID is the volume's number, part of every file handle; it never changes.
	ID       uint32
	Name     string
	Store    store.Store
	Programs []Program
	// Inodes is the cache of decoded inodes, which volumes can share. If it is nil, the volume has
	// a private cache.
	Inodes *Inodes
	// Places, if not nil, receives hints for PathFinder.
	Places *Places
	// Packs is the log, if it stores large writes in packs.
	Packs content.Packs
	// OnDamage, if not nil, is called whenever a read of this replica's metadata fails while
	// serving a request or creating an image, a digest or a copy. The stops argument is true if the
	// replica cannot continue. Damaged runs on the goroutine that found the damage, so it must not
	// block or use the volume.
	OnDamage func(err error, stops bool)
	// OnIO, if not nil, is called with the number of bytes that each Tx.Read and Tx.Write has
	// transferred. It must not block or use the volume.
	OnIO func(read, written int)
}

// Volume is one replica's copy of the state machine.
//
// Locking: mu is held shared by readers and exclusively by apply, per request; it is released
// around the I/O of file data, and while a client's request reads metadata (yielder). Apply,
// AdvanceTo, Redo and Install are called from one goroutine at a time; everything else may be
// called at any time. Valid, Applied, Version, Exports, Clients and Usage never wait for the disk.
type Volume struct {
	id          uint32
	name        string
	store       store.Store
	packs       content.Packs
	programs    []registeredProgram
	guard       Guard                    // the program that is a Guard, or nil
	hash        func(name string) uint64 // hashes file names; tests replace it to provoke collisions
	stepRecords int                      // the constant of that name; tests lower it to interrupt jobs everywhere
	walkLevels  int                      // likewise
	onDamage    func(err error, stops bool)
	onIO        func(read, written int)
	places      *Places // may be nil
	failed      atomic.Bool

	// applyMu is the lock held while an entry is applied. Any other holder therefore sees objects
	// and metadata at the same index. It is acquired before mu.
	applyMu wait.Mutex
	copy    *Copy                               // the copy in progress, or nil; guarded by applyMu
	onWrite func(file, off uint64, data []byte) // copy.observe, or nil; guarded by applyMu
	// received lists the missing blocks that Take has written since the last Settle, and installs
	// counts the calls to Install. Both are guarded by applyMu.
	received []content.Range
	installs uint64
	// missing is the number of blocks that this replica has not received. It changes under applyMu
	// and mu.
	missing atomic.Uint64
	// patched is false if no block has a patch.
	patched atomic.Bool
	// unsealed is set while keyUnsealed exists.
	unsealed atomic.Bool
	// working is false if there is no job.
	working atomic.Bool

	// capacity is the value set by SetCapacity.
	capacity     atomic.Pointer[Capacity]
	claim        atomic.Uint64 // see TakeClaim
	checkpointed atomic.Uint64 // see Footprint

	// settleMu serializes Settle, so that no call returns before its blocks are recorded.
	settleMu wait.Mutex
	// unsaved is set, under settleMu, while a crash could make received blocks missing again.
	unsaved atomic.Bool
	// checkpointMu serializes Checkpoint and Install.
	checkpointMu wait.Mutex

	cachedStatus  cachedStatus
	pendingAtimes atimeUpdates

	mu         stateLock // guards the following fields
	valid      bool
	state      state
	checkpoint uint64
	// changes counts the times that an entry has begun to change objects. changing is set from then
	// until the entry is published.
	changes  uint64
	changing bool
	exports  []Export
	handles  *Handles // handle codec for the current exports
	datasets datasets
	counters map[counterKey]Usage // a cache that only Apply fills
	space    FSStat
	clients  clientSet
	cache    inodeCache
	tx       Tx // transaction for the entry being applied
	waiters  []applyWaiter
}

// cachedStatus is the part of the state that can be read without taking mu. Apply holds mu during
// disk I/O, which may hang. Even then, this node must be able to release the volume's address and
// report the problem.
type cachedStatus struct {
	mu      sync.Mutex
	valid   bool
	state   state
	exports []Export
}

// updateStatus updates the cached status. mu must be held.
func (v *Volume) updateStatus() {
	s := &v.cachedStatus
	s.mu.Lock()
	s.valid, s.state, s.exports = v.valid, v.state, v.exports
	s.mu.Unlock()
}

// loadStatus returns the cached status.
func (v *Volume) loadStatus() (valid bool, st state, exports []Export) {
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
	v := &Volume{id: cfg.ID, name: cfg.Name, store: cfg.Store, hash: hashName, stepRecords: stepRecords, walkLevels: walkLevels, onDamage: cfg.OnDamage, onIO: cfg.OnIO, places: cfg.Places}
	if v.packs = cfg.Packs; v.packs == nil {
		v.packs = content.NoPacks{}
	}
	if v.onIO == nil {
		v.onIO = func(int, int) {}
	}
	if v.cache.Inodes = cfg.Inodes; v.cache.Inodes == nil {
		v.cache.Inodes = NewInodes(defaultInodesBytes)
	}
	for _, p := range cfg.Programs {
		prog, vers := p.Number()
		v.programs = append(v.programs, registeredProgram{p, prog, vers})
		if g, ok := p.(Guard); ok {
			v.guard = g
		}
	}
	if err := v.load(restoring); err != nil {
		return nil, fmt.Errorf("volume %s: %w", v.name, err)
	}
	return v, nil
}

// get is like Store.Get, but returns nil for a missing key.
func get(s store.Store, key []byte) ([]byte, error) {
	b, err := s.Get(key)
	if errors.Is(err, store.ErrNotFound) {
		return nil, nil
	}
	return b, err
}

// load reads all state that is kept in memory. It is called by Open, and by Install with mu held.
// restoring means that the state is complete although it is not yet marked valid.
func (v *Volume) load(restoring bool) error {
	defer v.updateStatus()
	v.cache.clear()
	v.state, v.checkpoint, v.valid = state{}, 0, false
	v.exports, v.handles, v.space = nil, newHandles(nil, nil), FSStat{}
	v.datasets, v.counters = newDatasets(), map[counterKey]Usage{}
	v.working.Store(false)
	v.clients.clear()
	b, err := get(v.store, keyValid)
	if err != nil {
		return err
	}
	if len(b) == 1 && b[0] == 0 && !restoring {
		return nil
	}
	if b, err = get(v.store, keyState); err != nil {
		return err
	}
	if b == nil {
		err = v.format()
	} else {
		v.state, err = decodeState(b)
	}
	if err != nil {
		return err
	}
	if err := v.loadRecords(); err != nil {
		return err
	}
	v.valid = true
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
	b, err := get(v.store, keyCheckpoint)
	if err != nil {
		return err
	}
	if len(b) == 8 {
		v.checkpoint = binary.BigEndian.Uint64(b)
	}
	v.checkpointed.Store(v.state.logged)
	missing, err := content.LoadMissing(v.store)
	if err != nil {
		return err
	}
	v.missing.Store(missing)
	v.patched.Store(true)
	if b, err = get(v.store, keyUnsealed); err != nil {
		return err
	}
	v.unsealed.Store(b != nil)
	if b, err = get(v.store, keySpace); err != nil {
		return err
	}
	v.space, _ = decodeSpace(b)
	if b, err = get(v.store, keyExports); err != nil {
		return err
	}
	if b != nil {
		if v.exports, err = decodeExportTable(b); err != nil {
			return err
		}
	}
	secret, err := loadSecret(v.store)
	if err != nil {
		return err
	}
	v.handles = newHandles(secret, v.exports)
	if err := v.datasets.load(v.store); err != nil {
		return err
	}
	err = v.store.Scan(jobKey{}.encode(), jobKey{kind: firstQueue}.encode(), func(_, _ []byte) bool {
		v.working.Store(true)
		return false
	})
	if err != nil {
		return err
	}
	return v.clients.load(v.store)
}

// format creates the empty file system. It has no inputs, so replicas that start empty are
// identical.
func (v *Volume) format() error {
	root := &Inode{Ino: RootIno, Gen: 1, Type: TypeDir, Mode: 0o755, Nlink: 2, Parent: RootIno, dataset: RootIno}
	v.state = state{nextIno: RootIno + 1, inodes: 1, version: clusterversion.Oldest, used: root.cost()}
	var b store.Batch
	b.Set(inodeKey(RootIno), encodeInode(root))
	for _, key := range countersOf(root) {
		key.set(&b, root.usage())
	}
	b.Set(keyState, v.state.encode())
	if err := v.store.Commit(&b); err != nil {
		return fmt.Errorf("format: %w", err)
	}
	return nil
}

// ID returns the volume's number.
func (v *Volume) ID() uint32 { return v.id }

// Name returns the volume's name.
func (v *Volume) Name() string { return v.name }

// Valid reports whether the state is usable. It is false after a failed Install.
func (v *Volume) Valid() bool {
	valid, _, _ := v.loadStatus()
	return valid
}

// Failed reports whether an Apply has failed and left an entry half applied. For example, file data
// may be truncated although the inode does not show it, or protocol state may refer to missing
// files. Callers must check Failed after Read and discard the reply if it is true.
func (v *Volume) Failed() bool { return v.failed.Load() }

// Applied returns the index of the last applied entry; 0 if the state is invalid.
func (v *Volume) Applied() uint64 {
	_, st, _ := v.loadStatus()
	return st.applied
}

// ReplayFrom returns the first log index whose object writes may be missing after a crash. The log
// must still hold the entries from there up to Applied.
func (v *Volume) ReplayFrom() uint64 {
	v.mu.RLock()
	defer v.mu.RUnlock()
	return v.checkpoint + 1
}

// Version returns the cluster version.
func (v *Volume) Version() uint32 {
	_, st, _ := v.loadStatus()
	return st.version
}

// Exports returns the replicated export table, sorted by path. The slice is never changed.
func (v *Volume) Exports() []Export {
	_, _, exports := v.loadStatus()
	return exports
}

// Handles returns the current codec for the volume's file handles.
func (v *Volume) Handles() *Handles {
	v.mu.RLock()
	defer v.mu.RUnlock()
	return v.handles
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
		if !v.valid {
			rpc.AppendAccepted(reply, req.Call.XID, rpc.SystemErr)
			return
		}
		tx.updatesAtime = true
		req.NeedsLog = false
		v.execute(tx, req, reply)
		req.BytesRead = tx.bytesRead
	})
	if errors.Is(err, store.ErrNotWritten) {
		v.failed.Store(true) // the pending flush of the log meets the error too, and stops the replica
	}
	return v.reportDamage(err, false)
}

// Peek is like View, but does not hold up Apply while it waits for the disk. It may call fn more
// than once. Only the last call saw a consistent state.
func (v *Volume) Peek(fn func(tx *Tx)) {
	_ = v.readYielding(0, fn) // the request that the caller prepares meets the same error
}

// View runs fn with a read-only Tx on the applied state. If the state is invalid, the Tx finds
// nothing.
func (v *Volume) View(fn func(tx *Tx)) {
	v.mu.RLock()
	defer v.mu.RUnlock()
	tx := v.readTx(0)
	defer v.endRead(tx)
	fn(tx)
	tx.recordsErrno()
	_ = v.reportDamage(tx.err, false) // fn has already seen the error
}

// inspect runs fn with a read-only Tx for the volume's own purposes, and returns its error or that
// of the disk.
func (v *Volume) inspect(fn func(tx *Tx) error) error {
	v.mu.RLock()
	defer v.mu.RUnlock()
	if !v.valid {
		return fmt.Errorf("volume %s: %w", v.name, ErrInvalid)
	}
	tx := v.readTx(0)
	defer v.endRead(tx)
	tx.internal = true
	err := fn(tx)
	if tx.recordsErrno() != OK {
		return v.reportDamage(fmt.Errorf("volume %s: %w", v.name, tx.err), false)
	}
	return err
}
