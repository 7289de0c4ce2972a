package volume

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"sync"
	"sync/atomic"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/storage/store"
	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/xdr"
)

// ErrInvalid is returned when the replica's state is unusable because an Install did not finish;
// another Install mends it.
var ErrInvalid = errors.New("volume: the state of this replica is incomplete; it needs a snapshot")

// Config is what Open needs.
type Config struct {
	// ID is the volume's number, part of every file handle; it never changes.
	ID       uint32
	Name     string
	Store    store.Store
	Programs []Program
	// Inodes is room for decoded inodes, which volumes can share; nil: the volume has its own.
	Inodes *Inodes
	// Damaged is told each time that the replica's own store could not be read, in a request, a
	// snapshot, a digest or a copy; stops says that it was in work without which the replica cannot
	// go on, and ends. It is called by whoever met the damage, so it must neither wait nor use the
	// volume. Nil: nobody is told.
	Damaged func(err error, stops bool)
	// Moved, if not nil, is told how many bytes each Tx.Read and Tx.Write has moved. It must
	// neither wait nor use the volume.
	Moved func(read, written int)
}

// Volume is one replica's copy of the state machine.
//
// Locking: mu is held shared by readers and exclusively by apply, per request; it is released
// around the I/O of file data. Apply, AdvanceTo, Redo and Install are called from one goroutine at
// a time; everything else may be called at any time. Valid, Applied, Version, Exports, Clients and
// Usage never wait for the disk.
type Volume struct {
	id       uint32
	name     string
	store    store.Store
	programs []numbered
	guard    Guard                    // among them; nil without
	hash     func(name string) uint64 // of names; tests replace it to provoke collisions
	damaged  func(err error, stops bool)
	moved    func(read, written int)
	failed   atomic.Bool

	// applying is held while an entry is applied, so that who holds it finds objects and metadata
	// as some index has them. It comes before mu.
	applying sync.Mutex
	copy     *Copy // that is being made, or nil; guarded by applying

	// room is what NoteRoom was told.
	room atomic.Pointer[Room]

	// checkpointing serializes Checkpoint and Install.
	checkpointing sync.Mutex

	shown    shown
	accessed accessed

	mu         sync.RWMutex // guards what follows
	valid      bool
	state      state
	checkpoint uint64
	ahead      uint64 // see NoteAhead
	exports    []Export
	handles    *Handles // of the state's exports
	space      FSStat   // replicated figures: total and free bytes only
	clients    clientSet
	cache      inodeCache
	cuts       cuts
	tx         Tx // of the entry being applied
	waiting    []waiting
}

// shown is what may be known of the volume without waiting for mu. An entry that is being applied
// holds that for as long as the disk takes, and the disk may hang: then this node has to give the
// volume's address up, and to say what is wrong.
type shown struct {
	mu      sync.Mutex
	valid   bool
	state   state
	exports []Export
}

// show brings what is shown up to date. mu is held.
func (v *Volume) show() {
	s := &v.shown
	s.mu.Lock()
	s.valid, s.state, s.exports = v.valid, v.state, v.exports
	s.mu.Unlock()
}

// look returns what was shown last.
func (v *Volume) look() (valid bool, st state, exports []Export) {
	s := &v.shown
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.valid, s.state, s.exports
}

// Open loads the replica's state. The caller must feed Redo with entries ReplayFrom()..Applied()
// from the log before the first Apply or Read.
func Open(cfg Config) (*Volume, error) { return open(cfg, false) }

// open is Open; restoring says to take the state for valid whatever it says itself.
func open(cfg Config, restoring bool) (*Volume, error) {
	v := &Volume{id: cfg.ID, name: cfg.Name, store: cfg.Store, hash: hashName, damaged: cfg.Damaged, moved: cfg.Moved}
	if v.moved == nil {
		v.moved = func(int, int) {}
	}
	if v.cache.Inodes = cfg.Inodes; v.cache.Inodes == nil {
		v.cache.Inodes = NewInodes(defaultInodesBytes)
	}
	for _, p := range cfg.Programs {
		prog, vers := p.Number()
		v.programs = append(v.programs, numbered{p, prog, vers})
		if g, ok := p.(Guard); ok {
			v.guard = g
		}
	}
	if err := v.load(restoring); err != nil {
		return nil, fmt.Errorf("volume %s: %w", v.name, err)
	}
	return v, nil
}

// get is Store.Get with nil for a key that is not there.
func get(s store.Store, key []byte) ([]byte, error) {
	b, err := s.Get(key)
	if errors.Is(err, store.ErrNotFound) {
		return nil, nil
	}
	return b, err
}

// load reads everything that is kept in memory. Called by Open, and by Install with mu held.
// restoring says that the state is what it should be although it is not marked so yet.
func (v *Volume) load(restoring bool) error {
	defer v.show()
	v.cache.clear()
	v.state, v.checkpoint, v.valid = state{}, 0, false
	v.exports, v.handles, v.space = nil, newHandles(nil, nil), FSStat{}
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
	if err == nil && v.state.version < clusterversion.Oldest {
		err = errTooOld(v.state.version)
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
	if b, err = get(v.store, keyAhead); err != nil {
		return err
	}
	if len(b) == 8 {
		v.ahead = max(v.ahead, binary.BigEndian.Uint64(b))
	}
	if b, err = get(v.store, keySpace); err != nil {
		return err
	}
	if len(b) == 16 {
		v.space = FSStat{TotalBytes: binary.BigEndian.Uint64(b), FreeBytes: binary.BigEndian.Uint64(b[8:])}
	}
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
	return v.clients.load(v.store)
}

// format makes the empty file system. It depends on nothing, so that replicas that start empty
// start equal.
func (v *Volume) format() error {
	root := &Inode{Ino: RootIno, Gen: 1, Type: TypeDir, Mode: 0o755, Nlink: 2, Parent: RootIno}
	v.state = state{nextIno: RootIno + 1, inodes: 1, version: clusterversion.Oldest, used: root.cost()}
	var b store.Batch
	b.Set(inodeKey(RootIno), encodeInode(root))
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

// Valid reports whether the state is usable; it is not after an Install that failed.
func (v *Volume) Valid() bool {
	valid, _, _ := v.look()
	return valid
}

// Failed reports whether an Apply failed. What it left is half an entry: file data that is cut off
// although its inode does not say so, protocol state without the files that it is about. A reply
// that was read when Failed is true afterwards must not be sent.
func (v *Volume) Failed() bool { return v.failed.Load() }

// Applied returns the index of the last applied entry; 0 if the state is invalid.
func (v *Volume) Applied() uint64 {
	_, st, _ := v.look()
	return st.applied
}

// ReplayFrom returns the first log index whose object writes may be missing after a crash; the log
// must still hold it if it is at most Applied.
func (v *Volume) ReplayFrom() uint64 {
	v.mu.RLock()
	defer v.mu.RUnlock()
	return v.checkpoint + 1
}

// NoteAhead says that objects may be as of any entry up to index: those that the log held when this
// process began may have been applied by an earlier one, whose metadata went back in a crash. Until
// they are applied again, a digest means nothing.
func (v *Volume) NoteAhead(index uint64) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.ahead = max(v.ahead, index)
}

// Version returns the cluster version.
func (v *Volume) Version() uint32 {
	_, st, _ := v.look()
	return st.version
}

// Exports returns the replicated export table, sorted by path. The slice is never changed.
func (v *Volume) Exports() []Export {
	_, _, exports := v.look()
	return exports
}

// Handles returns what makes and reads the volume's file handles now.
func (v *Volume) Handles() *Handles {
	v.mu.RLock()
	defer v.mu.RUnlock()
	return v.handles
}

// Clients returns the addresses of the connections that clients hold open as far as the log tells,
// oldest first.
func (v *Volume) Clients() []netip.AddrPort {
	return v.clients.list()
}

// HasClient reports whether Clients lists a connection from addr. It never waits for the disk.
func (v *Volume) HasClient(addr netip.AddrPort) bool {
	return v.clients.has(addr)
}

// Read executes a request that does not mutate against the applied state, appending a whole reply
// record to reply. Safe for concurrent use.
//
// An error means that this replica's own store could not be read. The reply then says so, in the
// protocol's words, but another replica may have a better one.
func (v *Volume) Read(req *Request, reply *xdr.Encoder) error {
	v.mu.RLock()
	defer v.mu.RUnlock()
	if !v.valid {
		rpc.AppendAccepted(reply, req.Call.XID, rpc.SystemErr)
		return nil
	}
	tx := v.readTx(req.Time)
	defer v.endRead(tx)
	tx.serves = true
	tx.hearing, req.Hearing.Ask, req.Hearing.Recall = &req.Hearing, nil, nil
	v.execute(tx, req, reply)
	return v.met(tx.err, false)
}

// View runs fn with a read-only Tx on the applied state; on an invalid state with one that finds
// nothing.
func (v *Volume) View(fn func(tx *Tx)) {
	v.mu.RLock()
	defer v.mu.RUnlock()
	tx := v.readTx(0)
	defer v.endRead(tx)
	fn(tx)
	_ = v.met(tx.err, false) // fn has had it
}
