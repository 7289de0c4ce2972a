package durable

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"sync/atomic"
)

// WitnessStateMachine is the state machine of a witness. It tracks only its applied index. Only the
// log is persistent, so after a restart the applied index is at the start of the log.
type WitnessStateMachine struct{ applied atomic.Uint64 }

// NewWitnessStateMachine returns the state machine for a witness with the given log. A witness
// stores no applied index, so only the entries that the log has dropped count as applied.
func NewWitnessStateMachine(log LogReader) *WitnessStateMachine {
	s := &WitnessStateMachine{}
	s.applied.Store(log.FirstIndex() - 1)
	return s
}

// Applied implements StateMachine.
func (s *WitnessStateMachine) Applied() uint64 { return s.applied.Load() }

// ReplayFrom implements StateMachine: there is nothing to repeat.
func (s *WitnessStateMachine) ReplayFrom() uint64 { return s.applied.Load() + 1 }

// Redo implements StateMachine.
func (s *WitnessStateMachine) Redo(uint64, []byte) error { return nil }

// Apply implements StateMachine.
func (s *WitnessStateMachine) Apply(index uint64, _ []byte) ([]byte, error) {
	return nil, s.AdvanceTo(index)
}

// AdvanceTo implements StateMachine.
func (s *WitnessStateMachine) AdvanceTo(index uint64) error {
	s.applied.Store(index)
	return nil
}

// Checkpoint implements StateMachine.
func (s *WitnessStateMachine) Checkpoint(context.Context) (uint64, error) {
	return s.applied.Load(), nil
}

var errNoSnapshotHere = errors.New("replica: a witness has no state to take a full copy of")

// Snapshot implements StateMachine. It is never called, because a witness never leads.
func (s *WitnessStateMachine) Snapshot(uint64) (Snapshot, error) { return nil, errNoSnapshotHere }

// Install implements StateMachine. It reads the output of a witnessSnapshot.
func (s *WitnessStateMachine) Install(r io.Reader) error {
	// One byte more than expected reveals a stream that is too long.
	const indexBytes = 8
	data, err := io.ReadAll(io.LimitReader(r, indexBytes+1))
	if err != nil {
		return err
	}
	if len(data) != indexBytes {
		return fmt.Errorf("replica: the full copy for a witness has %d bytes instead of 8", len(data))
	}

	s.applied.Store(binary.BigEndian.Uint64(data))
	return nil
}

// witnessSnapshot is a snapshot for a witness: an index.
type witnessSnapshot uint64

// SnapshotForWitness returns the snapshot that a leader sends to a witness instead of a snapshot of
// the state machine. index is the Index of the SnapshotWork.
func SnapshotForWitness(index uint64) Snapshot { return witnessSnapshot(index) }

func (s witnessSnapshot) Index() uint64 { return uint64(s) }
func (s witnessSnapshot) Close() error  { return nil }

func (s witnessSnapshot) WriteTo(w io.Writer) (int64, error) {
	n, err := w.Write(binary.BigEndian.AppendUint64(nil, uint64(s)))
	return int64(n), err
}
