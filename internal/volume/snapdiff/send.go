package snapdiff

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"holdfast/internal/base/cause"
	"holdfast/internal/base/pace"
	"holdfast/internal/base/wait"
	"holdfast/internal/volume/content"
	"holdfast/internal/volume/filedata"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/txn"
	"holdfast/internal/wire/exportfs"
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
	// EarlyNames allows a name to precede the ChangeInode of its file, which saves a pass. A volume
	// cannot apply such changes.
	EarlyNames bool
	// WindowBytes is how much is read at once, in the order of the disk. Send reads one such window
	// while it yields another. If it is 0, each batch is read when it is due.
	WindowBytes int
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
// The ChangeInode of a file precedes its data and its new names. Without a Base, a file with
// several names may be sent again after a resumption.
func Send(
	ctx context.Context, base *txn.Base, options SendOptions, yield func(changes []Change, cursor []byte) error,
) error {
	producer, err := newProducer(base, &options)
	if err != nil {
		return err
	}
	defer producer.release()

	// All windows share one context, because the producer's view of the metadata keeps it.
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	// Small windows at first get the receiver started, and are all that most transfers need.
	limit := min(MaxBatchData, options.WindowBytes)
	current, next := new(window), new(window)
	if err := producer.fill(ctx, current, limit); err != nil {
		return err
	}

	sender := sender{base: base, SendOptions: &options, yield: yield}
	for !current.last {
		limit = min(2*limit, options.WindowBytes)
		fillNext := func() error { return producer.fill(ctx, next, limit) }
		if err := sender.sendAndFill(ctx, current, fillNext, cancel); err != nil {
			return err
		}
		current, next = next, current
	}
	return sender.send(ctx, current)
}

// Measure returns about the amount that Send yields for the same options. It reads only metadata,
// and none for a transfer that starts from nothing.
func Measure(ctx context.Context, base *txn.Base, options SendOptions) (total Amount, _ error) {
	if options.Base == "" && len(options.Cursor) == 0 {
		usage, err := options.targetUsage(base)
		return Amount{Files: usage.Files, Names: usage.Files, Bytes: usage.Bytes}, err
	}

	producer, err := newProducer(base, &options)
	if err != nil {
		return total, err
	}
	defer producer.release()

	producer.differ.emit = func(change *Change) bool {
		total.Add(change)
		return true
	}
	for done := false; !done && err == nil; {
		pace.TurnstileFrom(ctx).Yield(ctx)
		done, err = producer.step(ctx)
	}
	return total, err
}

// targetUsage returns the usage of the target. It fails if one of the snapshots is gone.
func (o *SendOptions) targetUsage(base *txn.Base) (usage exportfs.Usage, err error) {
	err = base.Inspect(func(tx *txn.Tx) error {
		var differ differ
		if refusal := differ.attach(tx, nil /* files */, o.Path, o.snapshots); refusal != nil {
			return refusal
		}

		usage = differ.target.Usage
		if o.LiveIndex != 0 {
			usage = tx.Space.Counter(schema.CounterKey{Dataset: differ.dataset.Root})
		}
		return nil
	})
	return usage, err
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

// A chooseFunc returns the snapshots to compare, and whether the dataset has them.
type chooseFunc func(ds *schema.Dataset) (base, target *schema.Snapshot, ok bool)

// differStep runs a differ for one step, which is short because Apply waits meanwhile.
func differStep(
	ctx context.Context, base *txn.Base, differ *differ, path string, choose chooseFunc,
) (done bool, err error) {
	err = filedata.Inspect(base, func(tx *txn.Tx, files *filedata.Files) error {
		if refusal := differ.attach(tx, files, path, choose); refusal != nil {
			return refusal
		}
		done = differ.run()
		return differ.failure(ctx)
	})
	return done, err
}

// attach prepares a step. It looks up the snapshots again, because they may have been deleted.
func (d *differ) attach(tx *txn.Tx, files *filedata.Files, path string, choose chooseFunc) *cause.Error {
	d.dataset, d.refusal = tx.Datasets.At(path)
	if d.refusal != nil {
		return d.refusal
	}
	var ok bool
	d.base, d.target, ok = choose(d.dataset)
	if !ok {
		return schema.Refuse(cause.NotFound, "%s has no such snapshot", path)
	}

	d.tx = tx
	d.files = files
	d.budget = tx.Base.StepRecords
	return nil
}

// failure returns why no further step may follow, or nil.
func (d *differ) failure(ctx context.Context) error {
	if d.refusal != nil {
		return d.refusal
	}
	return ctx.Err()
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

// sender yields the batches of windows.
type sender struct {
	base *txn.Base
	*SendOptions
	yield   func(changes []Change, cursor []byte) error
	changes []Change // the current batch
}

// sendAndFill yields the batches of a window, and calls fill meanwhile if the options ask for
// reading ahead, or else afterward. After a failure, it calls cancel to end fill.
func (s *sender) sendAndFill(ctx context.Context, w *window, fill func() error, cancel func()) error {
	if s.WindowBytes == 0 {
		if err := s.send(ctx, w); err != nil {
			return err
		}
		return fill()
	}

	filled := wait.Fork(fill)
	defer func() { _ = filled() }() // even a panic must not leave it running

	if err := s.send(ctx, w); err != nil {
		cancel()
		return err
	}
	return filled()
}

// send yields the batches of a window.
func (s *sender) send(ctx context.Context, w *window) error {
	// The window comes from an earlier state, which does not show that a snapshot has been deleted.
	if _, err := s.targetUsage(s.base); err != nil {
		return err
	}

	for _, batch := range w.batches {
		s.changes = slices.Clip(w.changes[batch.first:batch.end])
		if err := s.readRest(ctx); err != nil {
			return err
		}
		if err := ctx.Err(); err != nil {
			return err
		}
		if err := s.yield(s.changes, batch.cursor); err != nil {
			return err
		}
	}
	return nil
}

// readRest fills in the Data that the window could not read, one change at a time.
func (s *sender) readRest(ctx context.Context) error {
	var buf []byte
	for i := 0; i < len(s.changes); i++ {
		change := &s.changes[i]
		if change.unread == 0 {
			continue
		}

		buf = slices.Grow(buf[:0], int(change.Len))[:change.Len]
		count, err := s.readFull(ctx, change.unread, change.Off, buf)
		_, damaged := errors.AsType[*filedata.BlockError](err)
		salvages := damaged && s.Salvage
		if err != nil && !salvages {
			return err
		}

		// An unreadable block splits the change. This one keeps the data before that block, or
		// reports the block as lost, and the rest becomes the next change.
		rest := *change
		change.unread = 0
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
