package volume

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
)

// A volume begins a new life where its state may lack what clients and backups know of: when it is
// restored from a backup, and when it continues with a copy that may not be the newest.

// Life is how a volume continues in a new life.
type Life struct {
	Now    int64  // in nanoseconds since the epoch
	Random uint64 // differs from one life to the next
	// Version is the cluster version, to which the volume is raised.
	Version uint32
	// Secret, which must be random, becomes the volume's: to clients it is another server, and
	// whatever handles they have of its former life are stale.
	Secret Secret
	// TakeOver leaves the volume the secret that it had: it takes the place of one that is gone for
	// good, and mounts of that go on. See Volume.renewInodes.
	TakeOver bool
}

// restoredPayload returns the payload of an EntryRestored: the backup's index (u64), the take-over
// flag (u8), and the payload of an EntryVersion.
func restoredPayload(backup uint64, l *Life) []byte {
	b := binary.BigEndian.AppendUint64(nil, backup)
	takeOver := byte(0)
	if l.TakeOver {
		takeOver = 1
	}
	return append(append(b, takeOver), VersionPayload(l.Version, l.Secret)...)
}

// restored applies an EntryRestored.
func (tx *Tx) restored(e *Entry) error {
	if len(e.Payload) < 9 {
		return fmt.Errorf("%w: restored with %d bytes", ErrBadEntry, len(e.Payload))
	}
	backup, identity := e.Payload[:8], e.Payload[8:]
	if err := tx.identify(identity); err != nil {
		return err
	}
	// Clients whose mounts go on may still wait for the former leader, and have to be woken.
	if takesOver := identity[0] != 0; !takesOver {
		tx.dropClientsBefore(tx.state.nextClient)
	}
	for _, ino := range tx.Orphans() { // no client has anything open in the new epoch
		tx.ReleaseOrphan(ino)
	}
	old, err := get(tx.store, keyHistory)
	if err != nil {
		return err
	}
	tx.batch.Set(keyHistory, binary.BigEndian.AppendUint64(append(old, backup...), tx.index))
	return nil
}

// identify raises a restored volume to the cluster's version, and makes it another server to
// clients if it does not take over. b is what follows the index of the backup in an EntryRestored.
func (tx *Tx) identify(b []byte) error {
	takeOver, version := b[0] != 0, b[1:]
	if err := tx.raiseVersion(version); err != nil || takeOver {
		return err
	}
	return tx.setSecret(version[4:])
}

// BeginAnew has a volume continue with a copy that may lack what was acknowledged last. The copy
// holds all that there is of the former life, up to the entry last; Applied then is the index of
// which the new log must begin. Nothing else may use the volume meanwhile. After an error or a
// crash it is repeated, in a volume that was opened again.
func (v *Volume) BeginAnew(last uint64, life Life) error {
	history, err := loadHistory(v.store)
	if n := len(history); err == nil && (n == 0 || history[n-1].restored != v.Applied()) {
		if err = v.dropProtocolState(); err == nil {
			err = v.begin(last, &life)
		}
	}
	if err == nil {
		err = v.settle()
	}
	if err != nil {
		return fmt.Errorf("volume %s: begin a new life: %w", v.name, err)
	}
	return nil
}

// dropProtocolState deletes the state of all clients, which have to start over in a new epoch.
func (v *Volume) dropProtocolState() error {
	w := metaWriter{store: v.store}
	w.deleteProtocolState()
	if err := w.commit(); err != nil {
		return err
	}
	return v.loadPrograms()
}

func (w *metaWriter) deleteProtocolState() {
	w.batch.DeleteRange([]byte{prefixProgram}, []byte{prefixProgram + 1})
}

// begin begins a new life, whose clients and backups know of a former one up to last, or beyond.
func (v *Volume) begin(last uint64, life *Life) error {
	index := max(restoredIndex(last, life.Now), v.Applied()+1) // it may have got there before a crash
	if life.TakeOver {
		if err := v.renewInodes(index, life); err != nil {
			return err
		}
	}
	if err := v.AdvanceTo(index - 1); err != nil {
		return err
	}
	e := Entry{Kind: EntryRestored, Time: life.Now, Random: life.Random, Payload: restoredPayload(last, life)}
	_, err := v.Apply(index, e.Encode())
	return err
}

// settle makes the beginning of a life durable. No log has its entry, so whatever a crash may have
// left undone of that is done here.
func (v *Volume) settle() error {
	if err := v.removeStrayObjects(); err != nil {
		return err
	}
	_, err := v.Checkpoint(context.Background())
	return err
}

// renewInodes is for clients that knew the volume's former life until its end, which this state
// does not have. A client that appended to a file after that would go on at an end that the file no
// longer has, and leave a hole; nobody knows which files those are, so all get new handles, and
// what clients hold of them is stale. The handles of the rest stay valid, for the sake of mounts
// and working folders, and clients see that they have changed.
//
// Files keep their change attributes, by which the next backup can leave out what it has already.
func (v *Volume) renewInodes(index uint64, life *Life) (err error) {
	meta, err := v.store.SnapshotMeta()
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, meta.Close()) }()
	defer v.cache.clear()
	w := metaWriter{store: v.store}
	if err := scanInodes(meta, func(n *Inode) error {
		if n.Type == TypeFile {
			n.Gen = randomGeneration(life.Random, n.Ino)
		} else {
			n.Change, n.Ctime = index, life.Now
		}
		return w.set(inodeKey(n.Ino), encodeInode(n))
	}); err != nil {
		return fmt.Errorf("renew inodes: %w", err)
	}
	return w.commit()
}
