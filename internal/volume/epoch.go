package volume

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"

	"holdfast/internal/volume/content"
	"holdfast/internal/volume/schema"
)

// A volume starts a new epoch when its state may be missing changes that clients and backups have
// seen. This happens when it is restored from a backup, and when it continues from a replica that
// may not be the newest.

// Epoch holds the parameters with which a volume starts a new epoch.
type Epoch struct {
	Now    int64  // in Unix nanoseconds
	Random uint64 // differs for each epoch
	// Version is the cluster version, to which the volume is raised.
	Version uint32
	// Secret, which must be random, becomes the volume's secret. Clients then see a different
	// server, and all handles from the previous epoch are stale.
	Secret schema.Secret
	// TakeOver keeps the volume's old secret. The volume can then stand in for the permanently lost
	// original, and existing mounts keep working. See Volume.renewInodes.
	TakeOver bool
}

// restoredPayload returns the payload of an EntryRestored: the backup's index (u64), the take-over
// flag (u8), and the payload of an EntryVersion.
func restoredPayload(backup uint64, l *Epoch) []byte {
	b := binary.BigEndian.AppendUint64(nil, backup)
	takeOver := byte(0)
	if l.TakeOver {
		takeOver = 1
	}
	return append(append(b, takeOver), VersionPayload(l.Version, l.Secret)...)
}

// applyRestored applies an EntryRestored.
func (tx *Tx) applyRestored(e *Entry) error {
	if len(e.Payload) < 9 {
		return fmt.Errorf("%w: restore entry of %d bytes", schema.ErrBadEntry, len(e.Payload))
	}
	backup := e.Payload[:8]
	identity := e.Payload[8:]
	if err := tx.setIdentity(identity); err != nil {
		return err
	}
	// Keep the recorded connections in a takeover. Those clients' mounts survive, so they may still
	// be waiting for the former leader and must be woken.
	if takesOver := identity[0] != 0; !takesOver {
		tx.dropClientsBefore(tx.meta.State.NextClient)
	}
	tx.endSwitch(identity[0] != 0)
	tx.meta.State.SkipAudit()
	for _, ino := range tx.Tree.Orphans() { // no client has anything open in the new epoch
		tx.Tree.ReleaseOrphan(ino)
	}
	old, err := schema.Get(tx.meta.Store, schema.KeyHistory)
	if err != nil {
		return err
	}
	tx.meta.Batch.Set(schema.KeyHistory, binary.BigEndian.AppendUint64(append(old, backup...), tx.meta.Index))
	return nil
}

// setIdentity raises a restored volume to the cluster version and gives it a new secret, unless
// Epoch.TakeOver was set. b is the rest of the EntryRestored payload after the backup's index.
func (tx *Tx) setIdentity(b []byte) error {
	takeOver, version := b[0] != 0, b[1:]
	if err := tx.raiseVersion(version); err != nil || takeOver {
		return err
	}
	return tx.meta.SetSecret(version[4:])
}

// StartEpoch continues a volume from a replica that may be missing the most recently acknowledged
// changes. last is the index of the last entry of the previous epoch that the replica still has.
// Afterwards, the new log must start at Applied. The volume must not be used concurrently. After an
// error or a crash, reopen the volume and call StartEpoch again.
func (v *Volume) StartEpoch(last uint64, epoch Epoch) error {
	history, err := schema.LoadHistory(v.base.Store)
	if n := len(history); err == nil && (n == 0 || history[n-1].Restored != v.Applied()) {
		if err = v.dropProtocolState(); err == nil {
			err = v.beginEpoch(last, &epoch)
		}
	}
	if err == nil {
		err = v.persistEpoch()
	}
	if err != nil {
		return fmt.Errorf("volume %s: start a new epoch: %w", v.base.Name, err)
	}
	return nil
}

// dropProtocolState deletes the state of all clients, which have to start over in a new epoch.
func (v *Volume) dropProtocolState() error {
	w := metaWriter{store: v.base.Store}
	w.batch.DeleteRange([]byte{schema.PrefixProgram}, []byte{schema.PrefixProgram + 1})
	if err := w.commit(); err != nil {
		return err
	}
	return v.loadPrograms()
}

// beginEpoch starts a new epoch. Clients and backups may have seen entries of the previous epoch up
// to the index last, or even later ones.
func (v *Volume) beginEpoch(last uint64, epoch *Epoch) error {
	index := max(restoredIndex(last, epoch.Now), v.Applied()+1) // the volume may have reached that index before a crash
	if epoch.TakeOver {
		if err := v.renewInodes(index, epoch); err != nil {
			return err
		}
	}
	if err := v.AdvanceTo(index - 1); err != nil {
		return err
	}
	e := Entry{Kind: EntryRestored, Time: epoch.Now, Random: epoch.Random, Payload: restoredPayload(last, epoch)}
	_, err := v.Apply(index, e.Encode())
	return err
}

// persistEpoch makes the start of an epoch durable. The EntryRestored is not in any log and cannot
// be replayed, so persistEpoch also finishes any of its work that a crash interrupted.
func (v *Volume) persistEpoch() error {
	if err := v.removeStrayObjects(); err != nil {
		return err
	}
	_, err := v.Checkpoint(context.Background())
	return err
}

// renewInodes protects clients that saw changes from the previous epoch that have been lost. If
// such a client had appended to a file, it would continue writing beyond the file's end and leave a
// hole. The affected files are unknown, so the handles of all regular files are made stale. Other
// handles stay valid, so that mounts and working directories keep working, but clients see those
// inodes as changed.
func (v *Volume) renewInodes(index uint64, epoch *Epoch) (err error) {
	meta, err := v.base.Store.SnapshotMeta()
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, meta.Close()) }()
	defer v.base.Cache.Clear()
	w := metaWriter{store: v.base.Store}
	state := &v.base.State
	if err := scanInodes(meta, func(n *schema.Inode) error {
		if n.Type == schema.TypeFile {
			state.Inherited -= n.Inherits()
			state.Used -= n.Cost()
			w.reindex(n.Ino, n.Former, n.Former.Bare())
			n.Gen, n.Former = schema.RandomGeneration(epoch.Random, n.Ino), n.Former.Bare()
			state.Used += n.Cost()
		} else {
			n.Change = index
			n.Ctime = epoch.Now
		}
		if n.Former != "" { // any batch may be the last before a crash
			w.batch.Set(schema.KeyState, state.Encode())
		}
		return w.set(schema.InodeKey(n.Ino), schema.EncodeInode(n))
	}); err != nil {
		return fmt.Errorf("renew inodes: %w", err)
	}
	return w.commit()
}

// epochBits is log2 of the number of log indexes that restoredIndex reserves per second. That is
// far more than any machine can use, even if one log entry makes several changes.
const epochBits = 24

// restoredIndex returns the first index of a new epoch, given the applied index and the time in
// Unix nanoseconds. The result must exceed every index of the previous epoch, because change
// attributes are derived from the index and clients remember the old values. That epoch's last
// index may be unknown, so the result is an index that no log can have reached by now. In case the
// clock is wrong, it is also far beyond applied.
func restoredIndex(applied uint64, now int64) uint64 {
	return max(uint64(max(now, 0))/1e9, applied>>epochBits+2) << epochBits
}

// removeStrayObjects removes the objects that the metadata does not reference. No entry may be
// applied meanwhile.
func (v *Volume) removeStrayObjects() error {
	var failed error
	err := v.base.Store.ListObjects(func(id uint64) bool {
		var used bool
		if pack, ok := content.IsPack(id); ok {
			var t content.Txn
			t.Begin(v.base.Store, v.base.Packs, 0, 0)
			used, failed = t.UsesPack(pack), t.Err()
		} else {
			var n *schema.Inode
			n, failed = schema.LoadInode(v.base.Store, schema.Ino(id))
			used = n != nil && n.HasBlocks()
		}
		if failed == nil && !used {
			failed = v.base.Store.RemoveObject(id)
		}
		return failed == nil
	})
	return errors.Join(failed, err)
}
