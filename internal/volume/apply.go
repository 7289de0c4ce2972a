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
	v.base.ApplyMu.Lock()
	defer v.base.ApplyMu.Unlock()
	v.base.Mu.Lock()
	defer v.base.Mu.Unlock()
	if !v.base.Valid {
		return nil, fmt.Errorf("volume %s: apply entry %d: %w", v.base.Name, index, txn.ErrInvalid)
	}
	if index != v.base.State.Applied+1 {
		return nil, fmt.Errorf("volume %s: apply entry %d: the last applied entry is %d", v.base.Name, index, v.base.State.Applied)
	}
	var e Entry
	if len(entry) > 0 {
		if err := DecodeEntry(entry, &e); err != nil {
			return nil, fmt.Errorf("volume %s: apply entry %d: %w", v.base.Name, index, err)
		}
	}
	applied := false
	defer func() { // runs after a panic too
		if !applied {
			v.base.Failed.Store(true) // set before any reader can see the partial changes
		}
		v.base.Changing = false
	}()
	tx := &v.tx
	tx.begin(v, index, &e, entry)
	if len(entry) > 0 {
		reply, err = tx.run(&e)
	}
	if err == nil {
		tx.Files.FlushObjects()
		err = tx.meta.Err
	}
	if err == nil {
		err = tx.publish()
	}
	if err == nil && e.Kind == EntryLoss {
		err = v.loadPrograms()
	}
	if err != nil {
		return nil, v.base.ReportDamage(fmt.Errorf("volume %s: apply entry %d: %w", v.base.Name, index, err), true)
	}
	applied = true
	if tx.Files.Damage != nil {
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
	v.base.ApplyMu.Lock()
	defer v.base.ApplyMu.Unlock()
	v.base.Mu.Lock()
	defer v.base.Mu.Unlock()
	if !v.base.Valid {
		return fmt.Errorf("volume %s: advance to %d: %w", v.base.Name, index, txn.ErrInvalid)
	}
	if index <= v.base.State.Applied {
		return nil
	}
	tx := &v.tx
	tx.begin(v, index, &Entry{}, nil)
	if err := tx.publish(); err != nil {
		return v.base.ReportDamage(fmt.Errorf("volume %s: advance to %d: %w", v.base.Name, index, err), true)
	}
	return nil
}

// run executes an entry by its kind.
func (tx *Tx) run(e *Entry) ([]byte, error) {
	switch e.Kind {
	case EntryCall:
		return tx.call(e), nil
	case EntryExports:
		defer tx.noteLevels(tx.Exports())
		return nil, tx.datasets.SetExports(e.Payload)
	case EntryAudit:
		return schema.Reply(nil), tx.applyAudit(e.Payload)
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
		return nil, tx.meta.SetAtimes(e.Payload)
	case EntryFold:
		return nil, tx.Files.ApplyFolds(e.Payload)
	case EntrySeal:
		return nil, tx.Files.ApplySeals(e.Payload)
	case EntryRestored:
		return nil, tx.applyRestored(e)
	case EntryLoss:
		tx.applyLoss()
		return nil, nil
	case EntryDataset:
		var c dataset.Command
		switch err := strictjson.Unmarshal(e.Payload, &c); {
		case errors.Is(err, strictjson.ErrUnknownKey):
			return nil, fmt.Errorf("%w: %w", ErrUnknownEntry, err)
		case err != nil:
			return schema.Reply(schema.Refuse(cause.Invalid, "the command is malformed")), nil
		}
		return schema.Reply(tx.applyCommand(&c)), nil
	case EntryReceive:
		return schema.Reply(tx.transfers.ApplyBatch(e.Payload)), nil
	case EntryWork:
		return schema.Reply(tx.work()), nil
	}
	return nil, fmt.Errorf("%w: kind %d", ErrUnknownEntry, e.Kind)
}

func (tx *Tx) call(e *Entry) []byte {
	req := e.Request(tx.meta.Index)
	req.Time, tx.Grace.caller = tx.meta.Now, req.Client.Addr()
	reply := xdr.NewEncoder(make([]byte, 0, 512))

	// The entry does not say whether a rate limit applies, and counting takes only a few additions.
	req.Metered = true
	req.Costs = tx.costs[:0]
	tx.v.execute(tx, &req, reply)
	tx.costs = req.Costs

	records := tx.attribute(&req)
	if len(records) > 0 && tx.v.onAudit != nil {
		tx.v.onAudit(records)
	}
	return reply.Bytes()
}

func (tx *Tx) command(payload []byte) error {
	if len(payload) < 8 {
		return fmt.Errorf("%w: command of %d bytes", schema.ErrBadEntry, len(payload))
	}
	prog := binary.BigEndian.Uint32(payload)
	vers := binary.BigEndian.Uint32(payload[4:])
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
		return fmt.Errorf("%w: cluster version of %d bytes", schema.ErrBadEntry, len(payload))
	}
	vers := binary.BigEndian.Uint32(payload)
	if vers > clusterversion.Newest {
		return fmt.Errorf("%w: cluster version %d, supported up to %d", ErrUnknownEntry, vers, clusterversion.Newest)
	}
	tx.meta.State.Version = max(tx.meta.State.Version, vers)
	if tx.Handles().Keyed() {
		return nil
	}
	return tx.meta.SetSecret(payload[4:])
}

// VersionPayload returns the payload of an EntryVersion. The secret must be random. It becomes the
// volume's secret if the volume has none yet.
func VersionPayload(version uint32, secret schema.Secret) []byte {
	return append(binary.BigEndian.AppendUint32(nil, version), secret[:]...)
}

func (tx *Tx) setSpace(payload []byte) error {
	s, ok := decodeSpace(payload)
	if !ok {
		return fmt.Errorf("%w: space statistics of %d bytes", schema.ErrBadEntry, len(payload))
	}
	tx.space = &s
	tx.meta.Batch.Set(schema.KeySpace, payload)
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

// publish ends an entry.
func (tx *Tx) publish() error {
	if err := tx.meta.Commit(); err != nil {
		return err
	}
	v := tx.v
	v.updateStatus()
	if len(v.waiters) > 0 {
		v.wakeWaiters()
	}
	if tx.space != nil {
		v.space = *tx.space
	}
	return nil
}

// Outcome decodes the reply that Apply returns for an EntryDataset or an EntryReceive.
func Outcome(reply []byte) error {
	if len(reply) == 1 && reply[0] == 0 {
		return nil
	}

	refusal := new(cause.Error)
	if len(reply) == 0 || json.Unmarshal(reply[1:], refusal) != nil {
		return fmt.Errorf("volume: malformed outcome %.16x", reply)
	}
	return refusal
}

// applyCommand applies an EntryDataset.
func (tx *Tx) applyCommand(c *dataset.Command) (refusal *cause.Error) {
	defer func() { tx.noteCommand(c, refusal) }()
	switch {
	case c.Unlock != nil:
		tx.datasets.Unlock(c.Unlock)
		return nil
	case c.CreateSnapshot != nil:
		return tx.datasets.CreateSnapshots(c.CreateSnapshot)
	case c.DeleteSnapshot != nil:
		return tx.datasets.DeleteSnapshot(c.DeleteSnapshot)
	case c.LockSnapshot != nil:
		return tx.datasets.LockSnapshot(c.LockSnapshot)
	case c.Rollback != nil:
		return tx.transfers.Rollback(c.Rollback)
	case c.Clone != nil:
		return tx.transfers.Clone(c.Clone)
	case c.Destroy != nil:
		return tx.datasets.Destroy(c.Destroy)
	case c.SetMirror != nil:
		return tx.transfers.SetMirror(c.SetMirror)
	case c.BeginTransfer != nil:
		return tx.transfers.Begin(c.BeginTransfer)
	case c.FinishTransfer != nil:
		return tx.transfers.Finish(c.FinishTransfer)
	case c.Graft != nil:
		return tx.datasets.Graft(c.Graft)
	case c.SetPredecessor != nil:
		return tx.setPredecessor(c.SetPredecessor)
	case c.SetStage != "":
		return tx.setStage(c.SetStage)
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
	v.base.Mu.Lock()
	if v.base.State.Applied >= index {
		v.base.Mu.Unlock()
		return nil
	}
	w := applyWaiter{index, make(chan struct{})}
	v.waiters = append(v.waiters, w)
	v.base.Mu.Unlock()
	select {
	case <-w.done:
		return nil
	case <-ctx.Done():
		v.base.Mu.Lock()
		v.waiters = slices.DeleteFunc(v.waiters, func(o applyWaiter) bool { return o == w })
		v.base.Mu.Unlock()
		return fmt.Errorf("volume %s: wait until entry %d is applied (the last applied entry is %d): %w", v.base.Name, index, v.Applied(), context.Cause(ctx))
	}
}

// wakeWaiters wakes the waiters whose index has been applied. Mu must be held.
func (v *Volume) wakeWaiters() {
	v.waiters = slices.DeleteFunc(v.waiters, func(w applyWaiter) bool {
		if w.index > v.base.State.Applied {
			return false
		}
		close(w.done)
		return true
	})
}
