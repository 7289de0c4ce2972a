package volume

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"slices"

	"holdfast/internal/base/cause"
	"holdfast/internal/base/clusterversion"
	"holdfast/internal/base/strictjson"
	"holdfast/internal/volume/dataset"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/txn"
	"holdfast/internal/wire/nfsstatus"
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
	err = v.Execute(index, [][]byte{entry}, func(result []byte) (more bool) {
		reply = result
		return false
	})
	if err != nil {
		return nil, err
	}
	if err := v.Finish(index); err != nil {
		return nil, err
	}
	return reply, nil
}

// MayOverlap reports whether later entries may be executed before an entry is finished. That is so
// for the entries that clients cause. The others are large, or their proposer looks at the state.
func (v *Volume) MayOverlap(entry []byte) bool {
	if len(entry) == 0 {
		return false
	}
	kind := EntryKind(entry[offsetKind])
	return kind == EntryCall || kind == EntryCommand || kind == EntryClient
}

// Execute is the first half of Apply, for entries from the index first on. It takes the volume's
// lock once, and leaves all writing to Finish. After each entry it calls onReply, which must not
// block or use the volume, and stops if that returns false. An entry must stay valid, and its reply
// must not be sent, until Finish has returned for it.
//
// A large write should be the first in its batch. Its checksums are then computed without the lock.
func (v *Volume) Execute(first uint64, entries [][]byte, onReply func(reply []byte) (more bool)) (err error) {
	// If the entry is malformed, decoding it reports that.
	off, length := BulkIn(entries[0])
	if off >= 0 && length > 0 && length <= len(entries[0])-off {
		v.sums.Compute(entries[0][off : off+length])
		defer v.sums.Compute(nil) // The entry's memory is reused for other data.
	}

	v.base.Update(func() {
		for i, entry := range entries {
			var reply []byte
			reply, err = v.apply(first+uint64(i), entry)
			if err != nil {
				return
			}
			if more := onReply(reply); !more {
				return
			}
		}
	})
	return err
}

// Finish is the second half of Apply. It writes the file data of an executed entry, and passes the
// metadata of many entries at a time to the database. It does not take the volume's lock, and may
// run concurrently with Execute. The calls must be in the order of the entries. If the Backlog
// lags, the file data stays there.
func (v *Volume) Finish(index uint64) error {
	v.costs.advance(index)

	var err error
	if !v.Backlog.Lags() {
		err = v.base.WriteBacklog(index)
	}
	if err == nil {
		err = v.base.Store.Spill()
	}
	if err != nil {
		v.base.Failed.Store(true)
		err = fmt.Errorf("volume %s: apply entry %d: %w", v.base.Name, index, err)
		return v.base.ReportDamage(err, true /* stops */)
	}
	return nil
}

// apply executes one entry, within base.Update.
func (v *Volume) apply(index uint64, entry []byte) (reply []byte, err error) {
	if !v.base.Valid {
		return nil, fmt.Errorf("volume %s: apply entry %d: %w", v.base.Name, index, txn.ErrInvalid)
	}
	if index != v.base.State.Applied+1 {
		return nil, fmt.Errorf("volume %s: apply entry %d: the last applied entry is %d",
			v.base.Name, index, v.base.State.Applied)
	}

	var decoded Entry
	if len(entry) > 0 {
		if err := DecodeEntry(entry, &decoded); err != nil {
			return nil, fmt.Errorf("volume %s: apply entry %d: %w", v.base.Name, index, err)
		}
	}

	// After an error or a panic, Failed is set while the lock is still held, and thus before any
	// reader can see the partial changes.
	applied := false
	defer func() {
		if !applied {
			v.base.Failed.Store(true)
		}
	}()

	reply, err = v.applyDecoded(index, &decoded, entry)
	if err != nil {
		err = fmt.Errorf("volume %s: apply entry %d: %w", v.base.Name, index, err)
		return nil, v.base.ReportDamage(err, true /* stops */)
	}
	applied = true

	if v.tx.Files.Damage != nil {
		// The read has gone on with zeros, because the state must not depend on this replica's
		// disk. The client must not get those zeros.
		var failed xdr.Encoder
		rpc.AppendAccepted(&failed, decoded.Call.XID, rpc.SystemErr)
		reply = failed.Bytes()
	}
	return reply, nil
}

// applyDecoded executes an entry and publishes its changes, within base.Update. encoded is the same
// entry as the log has it.
func (v *Volume) applyDecoded(index uint64, entry *Entry, encoded []byte) (reply []byte, err error) {
	tx := &v.tx
	tx.begin(v, index, entry, encoded)

	// An empty entry is internal to Raft, and only advances the applied index.
	if len(encoded) > 0 {
		reply, err = tx.run(entry)
		if err != nil {
			return nil, err
		}
	}

	tx.Files.PostponeObjects()
	if tx.meta.Err != nil {
		return nil, tx.meta.Err
	}
	if err := tx.publish(); err != nil {
		return nil, err
	}

	// The entry has deleted the programs' records, but not their state in memory.
	if entry.Kind == EntryLoss {
		if err := v.loadPrograms(); err != nil {
			return nil, err
		}
	}
	return reply, nil
}

// AdvanceTo marks the entries up to index as applied. It is for entries that do not concern the
// volume (Raft configuration changes).
func (v *Volume) AdvanceTo(index uint64) (err error) {
	v.base.Update(func() { err = v.advanceTo(index) })
	return err
}

// advanceTo implements AdvanceTo, within base.Update.
func (v *Volume) advanceTo(index uint64) error {
	if !v.base.Valid {
		return fmt.Errorf("volume %s: advance to %d: %w", v.base.Name, index, txn.ErrInvalid)
	}
	if index <= v.base.State.Applied {
		return nil
	}

	// Publishing an empty entry stores the new index.
	tx := &v.tx
	tx.begin(v, index, &Entry{}, nil /* encoded */)
	if err := tx.publish(); err != nil {
		err = fmt.Errorf("volume %s: advance to %d: %w", v.base.Name, index, err)
		return v.base.ReportDamage(err, true /* stops */)
	}
	return nil
}

// run executes an entry by its kind. It returns the reply and the error of Apply.
func (tx *Tx) run(entry *Entry) ([]byte, error) {
	switch entry.Kind {
	case EntryCall:
		return tx.call(entry), nil
	case EntryExports:
		before := tx.Exports()
		defer tx.noteAuditLevels(before)
		return nil, tx.datasets.SetExports(entry.Payload)
	case EntryAudit:
		return schema.Reply(nil), tx.applyAudit(entry.Payload)
	case EntryCommand:
		return nil, tx.command(entry.Payload)
	case EntryClient:
		return nil, tx.applyClient(entry)
	case EntryVersion:
		return nil, tx.raiseVersion(entry.Payload)
	case EntryMark:
		return nil, nil
	case EntrySpace:
		return nil, tx.setSpace(entry.Payload)
	case EntrySettings:
		return nil, tx.setSettings(entry.Payload)
	case EntryLimit:
		return nil, tx.setLimit(entry.Payload)
	case EntryAccess:
		return nil, tx.meta.SetAtimes(entry.Payload)
	case EntryFold:
		return nil, tx.Files.ApplyFolds(entry.Payload)
	case EntrySeal:
		return nil, tx.Files.ApplySeals(entry.Payload)
	case EntryRestored:
		return nil, tx.applyRestored(entry)
	case EntryLoss:
		tx.applyLoss()
		return nil, nil
	case EntryDataset:
		return tx.applyDataset(entry.Payload)
	case EntryReceive:
		return schema.Reply(tx.transfers.ApplyBatch(entry.Payload)), nil
	case EntryWork:
		return schema.Reply(tx.work()), nil
	}
	return nil, fmt.Errorf("%w: kind %d", ErrUnknownEntry, entry.Kind)
}

// call applies an EntryCall, and returns its reply record.
func (tx *Tx) call(entry *Entry) []byte {
	req := &tx.v.request
	*req = entry.Request(tx.meta.Index)
	req.Time = tx.meta.Now // Unlike the leader's timestamp, this differs from that of the last entry.
	tx.Grace.caller = req.Client.Addr()
	reply := &tx.v.reply
	reply.Reset(make([]byte, 0, 512))
	defer reply.Reset(nil)

	// The costs are always counted, because the entry does not say whether a rate limit applies,
	// and counting takes only a few additions.
	req.Metered = true
	req.Costs = tx.costs[:0]
	tx.v.execute(tx, req, reply)
	tx.costs = req.Costs
	tx.v.costs.add(tx.meta.Index, req.Costs)

	denied := req.Denial.Kind != 0 || req.RefusingExport != 0
	if denied && tx.v.onDenial != nil {
		tx.v.onDenial(req)
	}

	records := tx.stampAuditRecords(req)
	for i := range records {
		if entry.CollectsRefusals && records[i].Status != nfsstatus.OK {
			records[i].Collected = true
		}
	}
	if len(records) > 0 && tx.v.onAudit != nil {
		tx.v.onAudit(records)
	}
	return reply.Bytes()
}

// command applies an EntryCommand (see CommandPayload) by passing it to the program that it names.
func (tx *Tx) command(payload []byte) error {
	if len(payload) < 8 {
		return fmt.Errorf("%w: command of %d bytes", schema.ErrBadEntry, len(payload))
	}

	prog := binary.BigEndian.Uint32(payload)
	vers := binary.BigEndian.Uint32(payload[4:])

	for i := range tx.v.programs {
		program := &tx.v.programs[i]
		if program.prog != prog || program.vers != vers {
			continue
		}
		if err := program.Command(tx, payload[8:]); err != nil {
			return fmt.Errorf("command of RPC program %d version %d: %w", prog, vers, err)
		}
		return nil
	}
	return fmt.Errorf("%w: command of RPC program %d version %d", ErrUnknownEntry, prog, vers)
}

// CommandPayload returns the payload of an EntryCommand.
func CommandPayload(prog, vers uint32, payload []byte) []byte {
	header := appendWords(nil, prog, vers)
	return append(header, payload...)
}

// raiseVersion applies an EntryVersion. A volume that already has a secret keeps it.
func (tx *Tx) raiseVersion(payload []byte) error {
	if len(payload) < 4 {
		return fmt.Errorf("%w: cluster version of %d bytes", schema.ErrBadEntry, len(payload))
	}

	version := binary.BigEndian.Uint32(payload)
	if version > clusterversion.Newest {
		return fmt.Errorf("%w: cluster version %d, supported up to %d", ErrUnknownEntry, version, clusterversion.Newest)
	}

	tx.meta.State.Version = max(tx.meta.State.Version, version)
	if tx.Handles().Keyed() {
		return nil
	}
	secret := payload[4:]
	return tx.meta.SetSecret(secret)
}

// VersionPayload returns the payload of an EntryVersion. The secret must be random. It becomes the
// volume's secret if the volume has none yet.
func VersionPayload(version uint32, secret schema.Secret) []byte {
	return append(binary.BigEndian.AppendUint32(nil, version), secret[:]...)
}

// setSpace applies an EntrySpace. The statistics take effect when the entry is published.
func (tx *Tx) setSpace(payload []byte) error {
	space, ok := decodeSpace(payload)
	if !ok {
		return fmt.Errorf("%w: space statistics of %d bytes", schema.ErrBadEntry, len(payload))
	}

	tx.space = &space
	tx.meta.Batch.Set(schema.KeySpace, payload)
	return nil
}

// decodeSpace is the inverse of SpacePayload.
func decodeSpace(payload []byte) (space FSStat, ok bool) {
	if len(payload) != 3*8 {
		return FSStat{}, false
	}
	return FSStat{
		TotalBytes: binary.BigEndian.Uint64(payload),
		FreeBytes:  binary.BigEndian.Uint64(payload[8:]),
		AvailBytes: binary.BigEndian.Uint64(payload[16:]),
	}, true
}

// SpacePayload returns the payload of an EntrySpace, which describes the fullest disk in bytes.
func SpacePayload(total, free, available uint64) []byte {
	return schema.AppendNumbers(nil, total, free, available)
}

// publish ends an entry: it commits the changes, and makes them visible to readers.
func (tx *Tx) publish() error {
	if err := tx.meta.Commit(); err != nil {
		return err
	}

	v := tx.v
	if tx.settings != nil {
		v.settings = *tx.settings
	}
	v.updateStatus()
	if len(v.waiters) > 0 {
		v.wakeWaiters()
	}
	if tx.space != nil {
		v.space = *tx.space
	}
	return nil
}

// Outcome decodes the reply that Apply returns for an EntryDataset, EntryReceive, EntryWork or
// EntryAudit. It returns nil if the entry has succeeded, and a *cause.Error if it was refused.
func Outcome(reply []byte) error {
	// schema.Reply encodes success as a zero byte, and a refusal as another byte followed by JSON.
	if len(reply) == 1 && reply[0] == 0 {
		return nil
	}

	refusal := new(cause.Error)
	if len(reply) > 0 {
		if err := json.Unmarshal(reply[1:], refusal); err == nil {
			return refusal
		}
	}
	return fmt.Errorf("volume: malformed outcome %.16x", reply)
}

// applyDataset applies an EntryDataset, and returns the reply for Outcome.
func (tx *Tx) applyDataset(payload []byte) ([]byte, error) {
	var command dataset.Command
	err := strictjson.Unmarshal(payload, &command)
	if errors.Is(err, strictjson.ErrUnknownKey) {
		// A newer release would execute the command, so refusing it would make this replica
		// diverge.
		return nil, fmt.Errorf("%w: %w", ErrUnknownEntry, err)
	}
	if err != nil {
		return schema.Reply(schema.Refuse(cause.Invalid, "the command is malformed")), nil
	}

	refusal := tx.applyCommand(&command)
	return schema.Reply(refusal), nil
}

// applyCommand executes the command of an EntryDataset, and notes the outcome for the audit log.
func (tx *Tx) applyCommand(command *dataset.Command) (refusal *cause.Error) {
	defer func() { tx.noteCommand(command, refusal) }()

	switch {
	case command.Unlock != nil:
		tx.datasets.Unlock(command.Unlock)
		return nil
	case command.CreateSnapshot != nil:
		return tx.datasets.CreateSnapshots(command.CreateSnapshot)
	case command.DeleteSnapshot != nil:
		return tx.datasets.DeleteSnapshot(command.DeleteSnapshot)
	case command.LockSnapshot != nil:
		return tx.datasets.LockSnapshot(command.LockSnapshot)
	case command.Rollback != nil:
		return tx.transfers.Rollback(command.Rollback)
	case command.Clone != nil:
		return tx.transfers.Clone(command.Clone)
	case command.Destroy != nil:
		return tx.datasets.Destroy(command.Destroy)
	case command.SetMirror != nil:
		return tx.transfers.SetMirror(command.SetMirror)
	case command.BeginTransfer != nil:
		return tx.transfers.Begin(command.BeginTransfer)
	case command.FinishTransfer != nil:
		return tx.transfers.Finish(command.FinishTransfer)
	case command.Graft != nil:
		tx.replacesFewFiles = command.Graft.Replaces()
		return tx.datasets.Graft(command.Graft)
	case command.Merge != nil:
		tx.replacesFewFiles = true
		return tx.datasets.Merge(command.Merge)
	case command.SetRestores != nil:
		tx.meta.Batch.Set(schema.KeyRestores, command.SetRestores)
		return nil
	case command.SetBackups != nil:
		tx.meta.Batch.Set(schema.KeyBackups, command.SetBackups)
		return nil
	case command.SetPredecessor != nil:
		return tx.setPredecessor(command.SetPredecessor)
	case command.SetStage != "":
		return tx.setStage(command.SetStage)
	}
	return schema.Refuse(cause.Invalid, "the command is empty")
}

// applyWaiter is a pending WaitApplied call.
type applyWaiter struct {
	index uint64
	done  chan struct{}
}

// WaitApplied returns when this replica has applied the entry at index.
func (v *Volume) WaitApplied(ctx context.Context, index uint64) error {
	waiter := applyWaiter{index: index}
	applied := false
	v.base.UpdateLocal(func() {
		applied = v.base.State.Applied >= index
		if !applied {
			waiter.done = make(chan struct{})
			v.waiters = append(v.waiters, waiter)
		}
	})
	if applied {
		return nil
	}

	select {
	case <-waiter.done:
		return nil
	case <-ctx.Done():
		v.base.UpdateLocal(func() {
			v.waiters = slices.DeleteFunc(v.waiters, func(other applyWaiter) bool { return other == waiter })
		})
		return fmt.Errorf("volume %s: wait until entry %d is applied (the last applied entry is %d): %w",
			v.base.Name, index, v.Applied(), context.Cause(ctx))
	}
}

// wakeWaiters wakes the waiters whose index has been applied. It runs within base.Update.
func (v *Volume) wakeWaiters() {
	v.waiters = slices.DeleteFunc(v.waiters, func(w applyWaiter) bool {
		if w.index > v.base.State.Applied {
			return false
		}
		close(w.done)
		return true
	})
}
