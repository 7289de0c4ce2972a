package volume

import (
	"encoding/binary"
	"errors"
	"fmt"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/volume/content"
	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/xdr"
)

// ErrUnknownEntry is returned by Apply for an entry that only a newer release understands. The
// replica must stop, because skipping the entry would make it diverge.
var ErrUnknownEntry = errors.New("volume: log entry of an unknown kind or version; this program is too old")

// Apply executes the entry at Applied()+1 and returns the RPC reply record, the argument of
// Outcome, or nil if the entry has no reply. An error means that this replica cannot continue (for
// example, after a disk failure), never that the request failed. An empty entry (internal to Raft)
// only advances Applied. entry is not retained.
func (v *Volume) Apply(index uint64, entry []byte) (reply []byte, err error) {
	v.applyMu.Lock()
	defer v.applyMu.Unlock()
	v.mu.Lock()
	defer v.mu.Unlock()
	if !v.valid {
		return nil, fmt.Errorf("volume %s: apply entry %d: %w", v.name, index, ErrInvalid)
	}
	if index != v.state.applied+1 {
		return nil, fmt.Errorf("volume %s: apply entry %d: the last applied entry is %d", v.name, index, v.state.applied)
	}
	var e Entry
	if len(entry) > 0 {
		if err := DecodeEntry(entry, &e); err != nil {
			return nil, fmt.Errorf("volume %s: apply entry %d: %w", v.name, index, err)
		}
	}
	applied := false
	defer func() { // runs after a panic too
		if !applied {
			v.failed.Store(true) // set before any reader can see the partial changes
			// A copy has watched writes that the metadata will never describe.
			v.abortCopy(fmt.Errorf("entry %d could not be applied", index))
		}
		v.changing = false
	}()
	tx := &v.tx
	tx.begin(v, index, &e, entry)
	if len(entry) > 0 {
		reply, err = tx.run(&e)
	}
	if err == nil {
		tx.flushObjects()
		err = tx.err
	}
	if err == nil {
		err = tx.publish()
	}
	if err == nil && e.Kind == EntryLoss {
		err = v.loadPrograms()
	}
	if err != nil {
		return nil, v.reportDamage(fmt.Errorf("volume %s: apply entry %d: %w", v.name, index, err), true)
	}
	applied = true
	if tx.damage != nil {
		// The read has gone on with zeros, because the state must not depend on this replica's
		// disk.
		var failed xdr.Encoder
		rpc.AppendAccepted(&failed, e.Call.XID, rpc.SystemErr)
		reply = failed.Bytes()
	}
	return reply, nil
}

// AdvanceTo marks the entries up to index as applied. It is for entries that do not concern the
// volume (Raft configuration changes).
func (v *Volume) AdvanceTo(index uint64) error {
	v.applyMu.Lock()
	defer v.applyMu.Unlock()
	v.mu.Lock()
	defer v.mu.Unlock()
	if !v.valid {
		return fmt.Errorf("volume %s: advance to %d: %w", v.name, index, ErrInvalid)
	}
	if index <= v.state.applied {
		return nil
	}
	tx := &v.tx
	tx.begin(v, index, &Entry{}, nil)
	if err := tx.publish(); err != nil {
		return v.reportDamage(fmt.Errorf("volume %s: advance to %d: %w", v.name, index, err), true)
	}
	return nil
}

// run executes an entry by its kind.
func (tx *Tx) run(e *Entry) ([]byte, error) {
	switch e.Kind {
	case EntryCall:
		return tx.call(e), nil
	case EntryExports:
		return nil, tx.setExports(e.Payload)
	case EntryCommand:
		return nil, tx.command(e.Payload)
	case EntryClient:
		return nil, tx.applyClient(e)
	case EntryVersion:
		return nil, tx.raiseVersion(e.Payload)
	case EntryMark:
		return nil, nil
	case EntrySpace:
		return nil, tx.setSpace(e.Payload)
	case EntryLimit:
		return nil, tx.setLimit(e.Payload)
	case EntryAccess:
		return nil, tx.setAtimes(e.Payload)
	case EntryFold:
		return nil, tx.applyFolds(e.Payload)
	case EntrySeal:
		return nil, tx.applySeals(e.Payload)
	case EntryRestored:
		return nil, tx.applyRestored(e)
	case EntryLoss:
		tx.applyLoss()
		return nil, nil
	case EntryDataset:
		return tx.applyCommand(e.Payload).reply(), nil
	case EntryReceive:
		return tx.applyBatch(e.Payload).reply(), nil
	case EntryWork:
		return tx.work().reply(), nil
	}
	return nil, fmt.Errorf("%w: kind %d", ErrUnknownEntry, e.Kind)
}

func (tx *Tx) call(e *Entry) []byte {
	req := e.Request(tx.index)
	req.Time = tx.now
	reply := xdr.NewEncoder(make([]byte, 0, 512))
	tx.v.execute(tx, &req, reply)
	return reply.Bytes()
}

func (tx *Tx) command(payload []byte) error {
	if len(payload) < 8 {
		return fmt.Errorf("%w: command of %d bytes", ErrBadEntry, len(payload))
	}
	prog, vers := binary.BigEndian.Uint32(payload), binary.BigEndian.Uint32(payload[4:])
	for i := range tx.v.programs {
		if p := &tx.v.programs[i]; p.prog == prog && p.vers == vers {
			if err := p.Command(tx, payload[8:]); err != nil {
				return fmt.Errorf("command of RPC program %d version %d: %w", prog, vers, err)
			}
			return nil
		}
	}
	return fmt.Errorf("%w: command of RPC program %d version %d", ErrUnknownEntry, prog, vers)
}

// CommandPayload returns the payload of an EntryCommand.
func CommandPayload(prog, vers uint32, payload []byte) []byte {
	b := binary.BigEndian.AppendUint32(nil, prog)
	return append(binary.BigEndian.AppendUint32(b, vers), payload...)
}

func (tx *Tx) raiseVersion(payload []byte) error {
	if len(payload) < 4 {
		return fmt.Errorf("%w: cluster version of %d bytes", ErrBadEntry, len(payload))
	}
	vers := binary.BigEndian.Uint32(payload)
	if vers > clusterversion.Newest {
		return fmt.Errorf("%w: cluster version %d, supported up to %d", ErrUnknownEntry, vers, clusterversion.Newest)
	}
	tx.state.version = max(tx.state.version, vers)
	if tx.handles.Keyed() {
		return nil
	}
	return tx.setSecret(payload[4:])
}

// VersionPayload returns the payload of an EntryVersion. The secret must be random. It becomes the
// volume's secret if the volume has none yet.
func VersionPayload(version uint32, secret Secret) []byte {
	return append(binary.BigEndian.AppendUint32(nil, version), secret[:]...)
}

func (tx *Tx) setSpace(payload []byte) error {
	s, ok := decodeSpace(payload)
	if !ok {
		return fmt.Errorf("%w: space statistics of %d bytes", ErrBadEntry, len(payload))
	}
	tx.space = &s
	tx.batch.Set(keySpace, payload)
	return nil
}

func decodeSpace(b []byte) (s FSStat, ok bool) {
	if len(b) != 24 {
		return s, false
	}
	s.TotalBytes, s.FreeBytes, s.AvailBytes = binary.BigEndian.Uint64(b), binary.BigEndian.Uint64(b[8:]), binary.BigEndian.Uint64(b[16:])
	return s, true
}

// SpacePayload returns the payload of an EntrySpace, which describes the fullest disk in bytes.
func SpacePayload(total, free, available uint64) []byte {
	return binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(nil, total), free), available)
}

// publish commits the entry's changes in one batch and makes them visible to readers. The order
// within the batch does not matter, because its keys are distinct.
func (tx *Tx) publish() error {
	b := &tx.batch
	for ino, n := range tx.inodes {
		if n == nil {
			b.Delete(inodeKey(ino))
		} else {
			b.Set(inodeKey(ino), encodeInode(n))
		}
	}
	for id, d := range tx.dirents {
		if d.gone {
			b.Delete(direntKey(id.dir, id.cookie))
		} else {
			b.Set(direntKey(id.dir, id.cookie), d.encode())
		}
	}
	for ino, data := range tx.inline {
		if data == nil {
			b.Delete(inlineKey(ino))
		} else {
			b.Set(inlineKey(ino), data)
		}
	}
	for ino, orphan := range tx.orphans {
		if orphan {
			b.Set(orphanKey(ino), nil)
		} else {
			b.Delete(orphanKey(ino))
		}
	}
	tx.publishXattrs(b)
	tx.records.Publish(b)
	tx.publishDatasets(b)
	for key, u := range tx.counters {
		key.set(b, u)
	}
	tx.blocks.Publish(b)
	if len(tx.blocks.Ops) > 0 {
		b.Set(effectsKey(tx.index), content.EncodeOps(tx.blocks.Ops, tx.entry))
	}
	b.Set(keyState, tx.state.encode())
	v := tx.v
	if err := v.store.Commit(b); err != nil {
		return fmt.Errorf("commit metadata: %w", err)
	}
	v.state, v.exports, v.handles = tx.state, tx.exports, tx.handles
	v.missing.Store(tx.blocks.Missing)
	if tx.blocks.Patched {
		v.patched.Store(true)
	}
	if tx.working != nil {
		v.working.Store(*tx.working)
	}
	v.datasets.update(tx.datasets)
	v.cacheCounters(tx.counters)
	v.updateStatus()
	if len(v.waiters) > 0 {
		v.wakeWaiters()
	}
	if tx.space != nil {
		v.space = *tx.space
	}
	for ino, n := range tx.inodes {
		if n == nil {
			v.cache.remove(ino)
		} else {
			v.cache.put(n)
		}
	}
	return nil
}
