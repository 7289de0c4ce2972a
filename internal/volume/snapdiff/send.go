package snapdiff

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"holdfast/internal/base/cause"
	"holdfast/internal/volume/content"
	"holdfast/internal/volume/filedata"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/txn"
	"holdfast/internal/wire/nfsstatus"
)

// SendOptions are the arguments of Send.
type SendOptions struct {
	Path string
	// Base and Target are the IDs of two snapshots, in any order of age. Without a Base, the
	// changes start from nothing.
	Base, Target string
	// LiveIndex, if not 0, sends the current files, and Base and Target are ignored. Its value is
	// the replica's applied index. If a file has changed since, the error's code is cause.Busy.
	LiveIndex uint64
	// Salvage yields a ChangeLost instead of failing at unreadable blocks. A batch may then exceed
	// MaxBatchChanges.
	Salvage bool
	// Cursor is that of an earlier batch for the same snapshots, from any replica, or nil.
	Cursor []byte
	// Repair is called for blocks that this replica cannot deliver. If it returns nil, they are
	// read again.
	Repair func(ctx context.Context, e *filedata.BlockError) error
}

// Send yields the changes between two snapshots in batches, each with the cursor that follows it.
// It yields at least one batch, which may be empty. A batch is valid only during the call. The work
// is proportional to the changed files and directories. If a snapshot is deleted meanwhile, the
// error's code is cause.NotFound.
//
// The ChangeInode of a file precedes its data and its new names. Without a Base, the order is depth
// first, and a file with several names may be sent again after a resumption.
func Send(
	ctx context.Context, base *txn.Base, options SendOptions, yield func(changes []Change, cursor []byte) error,
) error {
	sender := sender{base: base, SendOptions: &options, buf: make([]byte, MaxBatchData)}
	differ := differ{sentFiles: sentFiles{}, emit: sender.add, liveIndex: options.LiveIndex}
	if !differ.cursor.decode(options.Cursor) {
		return schema.Refuse(cause.Invalid, "the position in the snapshot is malformed")
	}

	for done := false; !done; {
		sender.changes = sender.changes[:0]
		sender.bytesLeft = MaxBatchData
		sender.full = false
		for !done && !sender.full {
			var err error
			done, err = differStep(ctx, base, &differ, options.Path, options.snapshots)
			if err != nil {
				return err
			}
		}

		if err := sender.read(ctx); err != nil {
			return err
		}
		if err := yield(sender.changes, differ.cursor.encode()); err != nil {
			return err
		}
	}
	return nil
}

// snapshots returns the snapshots that the options ask for, and whether the dataset has them.
func (o *SendOptions) snapshots(dataset *schema.Dataset) (base, target *schema.Snapshot, ok bool) {
	if o.LiveIndex != 0 {
		return nil, liveTarget, true
	}

	base = dataset.SnapshotByID(o.Base)
	target = dataset.SnapshotByID(o.Target)
	baseMissing := o.Base != "" && base == nil
	return base, target, target != nil && !baseMissing
}

// differStep runs a differ for one step, which is short because Apply waits meanwhile. choose
// returns the snapshots. They are looked up for each step, because they may have been deleted.
func differStep(
	ctx context.Context,
	base *txn.Base,
	differ *differ,
	path string,
	choose func(ds *schema.Dataset) (base, target *schema.Snapshot, ok bool),
) (done bool, err error) {
	err = filedata.Inspect(base, func(tx *txn.Tx, files *filedata.Files) error {
		differ.dataset, differ.refusal = tx.Datasets.At(path)
		if differ.refusal != nil {
			return differ.refusal
		}
		var ok bool
		differ.base, differ.target, ok = choose(differ.dataset)
		if !ok {
			return schema.Refuse(cause.NotFound, "%s has no such snapshot", path)
		}

		differ.tx = tx
		differ.files = files
		differ.budget = base.StepRecords
		done = differ.run()
		if differ.refusal != nil {
			return differ.refusal
		}
		return ctx.Err()
	})
	return done, err
}

// sentFiles is a sparse bitmap of inodes. Each word has the bits of 64 consecutive numbers.
type sentFiles map[schema.Ino]uint64

// maxSentWords limits a sentFiles to about 20 MiB, which is enough for 50 million files with dense
// numbers. Further files are sent once for each of their names, as after a resumption.
const maxSentWords = 800_000

func (s sentFiles) has(ino schema.Ino) bool { return s[ino/64]&(1<<(ino%64)) != 0 }

// add adds ino to the set, unless the set has reached its size limit.
func (s sentFiles) add(ino schema.Ino) {
	if len(s) < maxSentWords {
		s[ino/64] |= 1 << (ino % 64)
	}
}

// sender collects one batch.
type sender struct {
	base *txn.Base
	*SendOptions
	changes   []Change
	bytesLeft uint64 // bytes that the batch can still take
	full      bool
	buf       []byte
}

// add takes a change from the differ, or returns false if the batch is full. It shortens data that
// is yet to be read to the whole blocks that fit.
func (s *sender) add(change *Change) bool {
	unread := change.source != nil
	blocksLeft := s.bytesLeft / content.BlockBytes
	if unread && change.Len > s.bytesLeft && blocksLeft > 0 {
		change.Len = blocksLeft * content.BlockBytes
	}

	size := uint64(change.Attr.Bytes())
	if change.Kind == ChangeData {
		size = change.Len
	}
	// The first change is taken whatever its size, since no other batch would have more room.
	tooLarge := len(s.changes) > 0 && size > s.bytesLeft
	s.full = tooLarge || len(s.changes) == MaxBatchChanges
	if s.full {
		return false
	}

	// The batch must not keep inodes of snapshots, which include their extended attributes.
	change.before = nil
	change.after = nil
	if unread {
		change.source = &schema.Inode{Ino: change.source.Ino}
	}
	s.changes = append(s.changes, *change)
	s.bytesLeft -= min(size, s.bytesLeft)
	return true
}

// read fills in the Data of the changes that so far only name their source file. The data lies in
// s.buf, and is valid until the next batch.
func (s *sender) read(ctx context.Context) error {
	buf := s.buf
	for i := 0; i < len(s.changes); i++ {
		change := &s.changes[i]
		if change.source == nil {
			continue
		}

		count, err := s.readFull(ctx, change.source.Ino, change.Off, buf[:change.Len])
		_, damaged := errors.AsType[*filedata.BlockError](err)
		salvages := damaged && s.Salvage
		if err != nil && !salvages {
			return err
		}

		// An unreadable block splits the change. This one keeps the data before that block, or
		// reports the block as lost, and the rest becomes the next change.
		rest := *change
		change.source = nil
		if count == 0 {
			change.Kind = ChangeLost
			change.Len = min(change.Len, content.BlockBytes)
		} else {
			change.Len = count
			change.Data = buf[:count:count]
			buf = buf[count:]
		}

		rest.Off += change.Len
		rest.Len -= change.Len
		if rest.Len > 0 {
			s.changes = slices.Insert(s.changes, i+1, rest)
		}
	}
	return nil
}

// readFull fills buf from a file in a snapshot, and has its blocks repaired if necessary. After an
// error, total is the number of bytes read before it.
func (s *sender) readFull(ctx context.Context, ino schema.Ino, off uint64, buf []byte) (total uint64, _ error) {
	for tries := 0; len(buf) > 0; {
		count, damage, err := s.readOnce(ctx, ino, off, buf)
		off += uint64(count)
		total += uint64(count)
		buf = buf[count:]

		// Only the tries since the last progress count toward filedata.RepairTries.
		if count > 0 {
			tries = 0
		}
		tries++

		if err == nil && damage != nil {
			mayRepair := s.Repair != nil && tries <= filedata.RepairTries
			if mayRepair {
				err = s.Repair(ctx, damage)
			} else {
				err = damage
			}
		}
		if err != nil {
			return total, fmt.Errorf("read inode %d of %s: %w", ino.Real(), s.Path, err)
		}
	}
	return total, nil
}

// readOnce reads from a file in one transaction. damage describes the unreadable blocks that it has
// met, if any.
func (s *sender) readOnce(
	ctx context.Context, ino schema.Ino, off uint64, buf []byte,
) (count int, damage *filedata.BlockError, err error) {
	err = filedata.Inspect(s.base, func(tx *txn.Tx, files *filedata.Files) error {
		inode, status := tx.Inode(ino, 0 /* any generation */)
		if status == nfsstatus.OK {
			count, _, status = files.Read(inode, off, buf)
		}

		// Unlike a file in a snapshot, a current file may have changed since the differ saw it.
		if s.LiveIndex != 0 {
			if refusal := checkUnchanged(tx, ino, s.LiveIndex); refusal != nil {
				return refusal
			}
		}

		// The differ has seen data in this range. If it is neither there nor damaged, the snapshot
		// is gone.
		damage = files.Damage
		failed := status != nfsstatus.OK || count == 0
		if failed && damage == nil {
			return schema.Refuse(cause.NotFound, "the snapshot of %s has been deleted", s.Path)
		}
		return ctx.Err()
	})
	return count, damage, err
}
