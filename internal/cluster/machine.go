package cluster

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"io/fs"
	"path"
	"sync/atomic"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/base/wait"
	"holdfast/internal/raft/durable"
	"holdfast/internal/storage/vfs"
)

// Machine is the state machine of the cluster's Raft group. It stores the state in a single file
// that is replaced atomically.
type Machine struct {
	fs   vfs.FS
	file string
	// onChange is the callback that is invoked after each entry that modifies the state.
	onChange func(*State)

	current atomic.Pointer[indexedState]

	mu         wait.Mutex // guards the file
	savedIndex uint64
}

// indexedState is a state and the index of the last entry applied to it.
type indexedState struct {
	state *State
	index uint64
}

// document is the content of the state file and of a snapshot.
type document struct {
	Format int             `json:"format"`
	Index  uint64          `json:"index"`
	CRC    uint32          `json:"crc32c"`
	State  json.RawMessage `json:"state"`
}

const documentFormat = 1

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// OpenMachine reads the state from a file, which need not exist yet. The apply goroutine invokes
// the callback after each entry that modifies the state, so the callback must not block.
func OpenMachine(fsys vfs.FS, file string, changed func(*State)) (*Machine, error) {
	machine := &Machine{fs: fsys, file: file, onChange: changed}
	machine.current.Store(&indexedState{state: &State{}})

	encoded, err := vfs.ReadFile(fsys, file)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return machine, nil
	case err != nil:
		return nil, fmt.Errorf("read the cluster's state: %w", err)
	}

	state, index, err := decodeDocument(encoded)
	if err != nil {
		return nil, fmt.Errorf("read the cluster's state from %s: %w", file, err)
	}
	machine.current.Store(&indexedState{state: state, index: index})
	machine.savedIndex = index
	return machine, nil
}

// State returns the current state. The result is never nil and is immutable.
func (m *Machine) State() *State { return m.current.Load().state }

// StateAndIndex returns the current state, and the index of the last entry that it includes.
// Separate calls of State and Applied need not agree, because an entry may be applied between them.
func (m *Machine) StateAndIndex() (*State, uint64) {
	current := m.current.Load()
	return current.state, current.index
}

// Applied implements durable.StateMachine.
func (m *Machine) Applied() uint64 { return m.current.Load().index }

// ReplayFrom implements durable.StateMachine. After a restart, Applied returns the index of the
// last checkpoint, so later entries are applied again.
func (m *Machine) ReplayFrom() uint64 { return m.current.Load().index + 1 }

// Redo implements durable.StateMachine. ReplayFrom leaves no entries to redo.
func (m *Machine) Redo(uint64, []byte) error { return nil }

// Apply implements durable.StateMachine. The reply is a Result in JSON.
func (m *Machine) Apply(index uint64, entry []byte) ([]byte, error) {
	if len(entry) == 0 {
		return nil, m.AdvanceTo(index)
	}

	before := m.State()
	next, result, err := before.applyEntry(entry)
	if err != nil {
		return nil, fmt.Errorf("entry %d: %w", index, err)
	}
	reply, err := json.Marshal(result)
	if err != nil {
		return nil, fmt.Errorf("encode the result of entry %d: %w", index, err)
	}

	m.current.Store(&indexedState{state: next, index: index})
	if next != before {
		m.onChange(next)
	}
	return reply, nil
}

// AdvanceTo implements durable.StateMachine.
func (m *Machine) AdvanceTo(index uint64) error {
	m.current.Store(&indexedState{state: m.State(), index: index})
	return nil
}

// Checkpoint implements durable.StateMachine.
func (m *Machine) Checkpoint(context.Context) (uint64, error) {
	// The state is read under the lock, or a slow caller could replace a newer one in the file.
	m.mu.Lock()
	defer m.mu.Unlock()

	current := m.current.Load()
	if err := m.saveLocked(current.state, current.index); err != nil {
		return 0, err
	}
	return current.index, nil
}

// saveLocked writes a state to the file. index is that of the last log entry applied to the state.
// If the file was last saved at the same index, nothing is written.
func (m *Machine) saveLocked(state *State, index uint64) error {
	if index == m.savedIndex {
		return nil
	}

	encoded, err := encodeDocument(state, index)
	if err != nil {
		return err
	}
	if err := vfs.WriteFile(m.fs, m.file, encoded); err != nil {
		return fmt.Errorf("save the cluster's state: %w", err)
	}
	m.savedIndex = index
	return nil
}

func encodeDocument(s *State, index uint64) ([]byte, error) {
	state, err := json.Marshal(s)
	if err != nil {
		return nil, fmt.Errorf("encode the cluster's state: %w", err)
	}

	// Marshaling a document would scan the state a second time.
	return fmt.Appendf(nil, `{"format":%d,"index":%d,"crc32c":%d,"state":%s}`,
		documentFormat, index, crc32.Checksum(state, castagnoli), state), nil
}

var errDamaged = errors.New("the cluster state on this node is damaged; check the node's disk. " +
	"If other nodes are up, replace this node (run `holdfast node replace` on another node). " +
	"Keep its data directory until then, because it may hold the only copies of some volumes")

// ErrTooOld is returned for a data directory whose format this build no longer reads.
var ErrTooOld = errors.New("the data directory was written by an older build")

func errTooOld(version uint32) error {
	return fmt.Errorf("%w (cluster version %d; the oldest supported is %d): back up the volumes with that build, "+
		"then restore them into a new cluster",
		ErrTooOld, version, clusterversion.Oldest)
}

// decodeDocument verifies the output of encodeDocument, and returns the state and its index.
func decodeDocument(encoded []byte) (*State, uint64, error) {
	var doc document
	if err := json.Unmarshal(encoded, &doc); err != nil {
		return nil, 0, fmt.Errorf("%w (%w)", errDamaged, err)
	}
	if doc.Format != documentFormat {
		return nil, 0, fmt.Errorf(
			"the cluster state has format %d, but this release supports format %d; install the release that wrote it",
			doc.Format, documentFormat)
	}
	if crc32.Checksum(doc.State, castagnoli) != doc.CRC {
		return nil, 0, errDamaged
	}

	state := new(State)
	// The version is checked before the error, because the state of an unsupported version may fail
	// to decode without being damaged. The version is known even then, because it precedes all keys
	// whose format may have changed.
	err := json.Unmarshal(doc.State, state)
	switch {
	case state.Version != 0 && state.Version < clusterversion.Oldest:
		return nil, 0, errTooOld(state.Version)
	case state.Version > clusterversion.Newest:
		return nil, 0, errTooNew(state.Version)
	case err != nil:
		return nil, 0, fmt.Errorf("%w (%w)", errDamaged, err)
	}
	return state, doc.Index, nil
}

// Snapshot implements durable.StateMachine.
func (m *Machine) Snapshot(uint64) (durable.Snapshot, error) {
	current := m.current.Load()
	encoded, err := encodeDocument(current.state, current.index)
	if err != nil {
		return nil, err
	}
	return &snapshot{index: current.index, content: encoded}, nil
}

type snapshot struct {
	index   uint64
	content []byte
}

func (s *snapshot) Index() uint64 { return s.index }

func (s *snapshot) WriteTo(w io.Writer) (int64, error) {
	n, err := w.Write(s.content)
	return int64(n), err
}

func (s *snapshot) Close() error { return nil }

// maxSnapshotBytes limits the size of a snapshot of the cluster state.
const maxSnapshotBytes = 64 << 20

// Install implements durable.StateMachine.
func (m *Machine) Install(r io.Reader) error {
	var received bytes.Buffer
	if _, err := io.Copy(&received, io.LimitReader(r, maxSnapshotBytes)); err != nil {
		return fmt.Errorf("receive the cluster's state: %w", err)
	}
	state, index, err := decodeDocument(received.Bytes())
	if err != nil {
		return err
	}

	if err := m.replace(state, index); err != nil {
		return err
	}
	m.onChange(state)
	return nil
}

// replace saves a state and makes it the current one, with no checkpoint in between.
func (m *Machine) replace(state *State, index uint64) error {
	m.mu.Lock()
	defer m.mu.Unlock()

	if err := m.saveLocked(state, index); err != nil {
		return err
	}
	m.current.Store(&indexedState{state: state, index: index})
	return nil
}

// StateFile returns the path of the state file in dir.
func StateFile(dir string) string { return path.Join(dir, "state.json") }
