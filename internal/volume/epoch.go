package volume

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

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
func restoredPayload(backup uint64, epoch *Epoch) []byte {
	payload := binary.BigEndian.AppendUint64(nil, backup)
	payload = append(payload, schema.Bit(epoch.TakeOver))
	return append(payload, VersionPayload(epoch.Version, epoch.Secret)...)
}

// applyRestored applies an EntryRestored, whose payload comes from restoredPayload.
func (tx *Tx) applyRestored(entry *Entry) error {
	if len(entry.Payload) < 9 {
		return fmt.Errorf("%w: restore entry of %d bytes", schema.ErrBadEntry, len(entry.Payload))
	}
	backup := entry.Payload[:8]
	takesOver := entry.Payload[8] != 0
	versionPayload := entry.Payload[9:]

	if err := tx.setIdentity(versionPayload, takesOver); err != nil {
		return err
	}

	// Keep the recorded connections in a takeover. Those clients' mounts survive, so they may still
	// be waiting for the former leader and must be woken.
	if !takesOver {
		tx.dropClientsBefore(tx.meta.State.NextClient)
	}
	tx.endSwitch(takesOver)
	tx.meta.State.SkipAudit()

	// No client has anything open in the new epoch.
	for _, ino := range tx.Tree.Orphans() {
		tx.Tree.ReleaseOrphan(ino)
	}

	// The history has a pair of indexes for each epoch, between which entries may have been lost.
	history, err := schema.Get(tx.meta.Store, schema.KeyHistory)
	if err != nil {
		return err
	}
	history = slices.Concat(history, backup)
	history = binary.BigEndian.AppendUint64(history, tx.meta.Index)
	tx.meta.Batch.Set(schema.KeyHistory, history)
	return nil
}

// setIdentity raises a restored volume to the cluster version and gives it a new secret, unless
// it takes over from the original (Epoch.TakeOver).
func (tx *Tx) setIdentity(versionPayload []byte, takesOver bool) error {
	if err := tx.raiseVersion(versionPayload); err != nil {
		return err
	}
	if takesOver {
		return nil
	}

	// raiseVersion keeps an existing secret, so it is replaced here. In the payload, the secret
	// follows the four bytes of the version.
	secret := versionPayload[4:]
	return tx.meta.SetSecret(secret)
}

// StartEpoch continues a volume from a replica that may be missing the most recently acknowledged
// changes. last is the index of the last entry of the previous epoch that the replica still has.
// Afterwards, the new log must start at Applied. The volume must not be used concurrently. After an
// error or a crash, reopen the volume and call StartEpoch again.
func (v *Volume) StartEpoch(last uint64, epoch Epoch) error {
	if err := v.startEpoch(last, &epoch); err != nil {
		return fmt.Errorf("volume %s: start a new epoch: %w", v.base.Name, err)
	}
	return nil
}

func (v *Volume) startEpoch(last uint64, epoch *Epoch) error {
	history, err := schema.LoadHistory(v.base.Store)
	if err != nil {
		return err
	}

	// An interrupted call may already have applied the EntryRestored.
	begun := len(history) > 0 && history[len(history)-1].Restored == v.Applied()
	if !begun {
		if err := v.dropProtocolState(); err != nil {
			return err
		}
		if err := v.beginEpoch(last, epoch); err != nil {
			return err
		}
	}
	return v.persistEpoch()
}

// dropProtocolState deletes the state of all clients, which have to start over in a new epoch.
func (v *Volume) dropProtocolState() error {
	writer := metaWriter{store: v.base.Store}
	writer.batch.DeleteRange([]byte{schema.PrefixProgram}, []byte{schema.PrefixProgram + 1})
	if err := writer.commit(); err != nil {
		return err
	}
	return v.loadPrograms()
}

// beginEpoch starts a new epoch. Clients and backups may have seen entries of the previous epoch up
// to the index last, or even later ones.
func (v *Volume) beginEpoch(last uint64, epoch *Epoch) error {
	// The volume may already have reached restoredIndex before a crash.
	index := max(restoredIndex(last, epoch.Now), v.Applied()+1)
	if epoch.TakeOver {
		if err := v.renewInodes(index, epoch); err != nil {
			return err
		}
	}

	// Apply accepts only the entry that follows the applied index.
	if err := v.AdvanceTo(index - 1); err != nil {
		return err
	}
	entry := Entry{Kind: EntryRestored, Time: epoch.Now, Random: epoch.Random, Payload: restoredPayload(last, epoch)}
	_, err := v.Apply(index, entry.Encode())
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
// inodes as changed. Their change attribute becomes index, which is the first index of the new
// epoch.
func (v *Volume) renewInodes(index uint64, epoch *Epoch) (err error) {
	meta, err := v.base.Store.SnapshotMeta()
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, meta.Close()) }()

	// The inodes are rewritten in the store directly, so the cached ones become outdated.
	defer v.base.Cache.Clear()

	writer := metaWriter{store: v.base.Store}
	state := &v.base.State

	err = scanInodes(meta, func(inode *schema.Inode) error {
		if inode.Type == schema.TypeFile {
			// The predecessor's handles must become stale too.
			withoutHandles := inode.Former.Bare()
			state.Inherited -= inode.InheritedCount()
			state.Used -= inode.Cost()
			writer.reindex(inode.Ino, inode.Former, withoutHandles)
			inode.Gen = schema.RandomGeneration(epoch.Random, inode.Ino)
			inode.Former = withoutHandles
			state.Used += inode.Cost()
		} else {
			inode.Change = index
			inode.Ctime = epoch.Now
		}

		// Dropping old handles changes the totals in the state record. That record goes into the
		// same batch as the inode, because any batch may be the last before a crash.
		if inode.Former != "" {
			writer.batch.Set(schema.KeyState, state.Encode())
		}
		return writer.set(schema.InodeKey(inode.Ino), schema.EncodeInode(inode))
	})
	if err != nil {
		return fmt.Errorf("renew inodes: %w", err)
	}
	return writer.commit()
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
	seconds := uint64(max(now, 0)) / 1e9
	// The shift rounds down, so adding 2 leaves a gap of at least one second's worth of indexes.
	beyondApplied := (applied >> epochBits) + 2
	return max(seconds, beyondApplied) << epochBits
}

// removeStrayObjects removes the objects that the metadata does not reference. No entry may be
// applied meanwhile.
func (v *Volume) removeStrayObjects() error {
	var failed error
	err := v.base.Store.ListObjects(func(id uint64) bool {
		var used bool
		used, failed = v.usesObject(id)
		if failed == nil && !used {
			failed = v.base.Store.RemoveObject(id)
		}
		return failed == nil
	})
	return errors.Join(failed, err)
}

// usesObject reports whether the metadata refers to an object, which is a pack or a file's storage.
func (v *Volume) usesObject(id uint64) (bool, error) {
	if pack, ok := content.IsPack(id); ok {
		var blocks content.Txn
		blocks.Begin(v.base.Store, v.base.Packs, 0 /* index */, 0 /* missing */)
		used := blocks.UsesPack(pack)
		return used, blocks.Err()
	}

	inode, err := schema.LoadInode(v.base.Store, schema.Ino(id))
	return inode != nil && inode.HasBlocks(), err
}
