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

// SendOptions are the arguments of Volume.Send.
type SendOptions struct {
	Path string
	// Base and Target are the IDs of two snapshots, in any order of age. Without a Base, the
	// changes start from nothing.
	Base, Target string
	// Live, if not 0, replaces both by the current files. It is the replica's applied index. If one
	// of them has changed since, the error wraps ErrBusy.
	Live uint64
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
// error wraps ErrNotFound.
//
// The ChangeInode of a file precedes its data and its new names. Without a Base, the order is depth
// first, and a file with several names may be sent again after a resumption.
func Send(ctx context.Context, base *txn.Base, o SendOptions, yield func(changes []Change, cursor []byte) error) error {
	s := sender{base: base, SendOptions: &o, buf: make([]byte, MaxBatchData)}
	d := differ{sent: sentFiles{}, emit: s.add, live: o.Live}
	if !d.at.decode(o.Cursor) {
		return schema.Refuse(cause.Invalid, "the position in the snapshot is malformed")
	}
	for done := false; !done; {
		s.changes = s.changes[:0]
		s.room = MaxBatchData
		s.full = false
		for !done && !s.full {
			var err error
			done, err = differStep(ctx, base, &d, o.Path, func(ds *schema.Dataset) (base, target *schema.Snapshot, ok bool) {
				if o.Live != 0 {
					return nil, liveTarget, true
				}
				base, target = ds.WithID(o.Base), ds.WithID(o.Target)
				return base, target, target != nil && (base != nil || o.Base == "")
			})
			if err != nil {
				return err
			}
		}
		if err := s.read(ctx); err != nil {
			return err
		}
		if err := yield(s.changes, d.at.encode()); err != nil {
			return err
		}
	}
	return nil
}

// differStep runs a differ for as long as Apply can wait. choose returns its snapshots.
func differStep(ctx context.Context, base *txn.Base, d *differ, path string, choose func(ds *schema.Dataset) (base, target *schema.Snapshot, ok bool)) (done bool, err error) {
	err = filedata.Inspect(base, func(tx *txn.Tx, files *filedata.Files) error {
		var ok bool
		d.ds, d.refused = tx.Datasets.At(path)
		if d.refused != nil {
			return d.refused
		}
		if d.base, d.target, ok = choose(d.ds); !ok {
			return schema.Refuse(cause.NotFound, "%s has no such snapshot", path)
		}
		d.tx = tx
		d.files = files
		d.budget = base.StepRecords
		done = d.run()
		if d.refused != nil {
			return d.refused
		}
		return ctx.Err()
	})
	return done, err
}

// sentFiles is a sparse bitmap of inodes.
type sentFiles map[schema.Ino]uint64

// maxSentWords limits a sentFiles to about 20 MiB, which is enough for 50 million files with dense
// numbers. Further files are sent once for each of their names, as after a resumption.
const maxSentWords = 800_000

func (s sentFiles) has(ino schema.Ino) bool { return s[ino/64]&(1<<(ino%64)) != 0 }

func (s sentFiles) add(ino schema.Ino) {
	if len(s) < maxSentWords {
		s[ino/64] |= 1 << (ino % 64)
	}
}

// sender collects one batch.
type sender struct {
	base *txn.Base
	*SendOptions
	changes []Change
	room    uint64 // bytes that the batch can still take
	full    bool
	buf     []byte
}

func (s *sender) add(c *Change) bool {
	if c.source != nil && c.Len > s.room && s.room >= content.BlockBytes {
		c.Len = s.room / content.BlockBytes * content.BlockBytes
	}
	size := uint64(c.Attr.Bytes())
	if c.Kind == ChangeData {
		size = c.Len
	}
	s.full = len(s.changes) == MaxBatchChanges || (len(s.changes) > 0 && size > s.room)
	if s.full {
		return false
	}
	// The batch must not keep inodes of snapshots, which include their extended attributes.
	c.before = nil
	c.after = nil
	if c.source != nil {
		c.source = &schema.Inode{Ino: c.source.Ino}
	}
	s.changes = append(s.changes, *c)
	s.room = s.room - min(size, s.room)
	return true
}

// read fills in the data of the batch.
func (s *sender) read(ctx context.Context) error {
	buf := s.buf
	for i := 0; i < len(s.changes); i++ {
		c := &s.changes[i]
		if c.source == nil {
			continue
		}
		count, err := s.readFull(ctx, c.source.Ino, c.Off, buf[:c.Len])
		if _, damaged := errors.AsType[*filedata.BlockError](err); err != nil && !(damaged && s.Salvage) {
			return err
		}
		rest := *c
		c.source = nil
		if count == 0 {
			c.Kind = ChangeLost
			c.Len = min(c.Len, content.BlockBytes)
		} else {
			c.Len = count
			c.Data = buf[:count:count]
			buf = buf[count:]
		}
		rest.Off = rest.Off + c.Len
		rest.Len = rest.Len - c.Len
		if rest.Len > 0 {
			s.changes = slices.Insert(s.changes, i+1, rest)
		}
	}
	return nil
}

// readFull fills buf from a file in a snapshot, and has its blocks repaired if necessary.
func (s *sender) readFull(ctx context.Context, ino schema.Ino, off uint64, buf []byte) (total uint64, _ error) {
	for tries := 0; len(buf) > 0; {
		var count int
		var damage *filedata.BlockError
		err := filedata.Inspect(s.base, func(tx *txn.Tx, files *filedata.Files) error {
			n, errno := tx.Inode(ino, 0)
			if errno == nfsstatus.OK {
				count, _, errno = files.Read(n, off, buf)
			}
			if s.Live != 0 {
				if r := checkUnchanged(tx, ino, s.Live); r != nil {
					return r
				}
			}
			if damage = files.Damage; damage == nil && (errno != nfsstatus.OK || count == 0) {
				return schema.Refuse(cause.NotFound, "the snapshot of %s has been deleted", s.Path)
			}
			return ctx.Err()
		})
		off = off + uint64(count)
		total = total + uint64(count)
		buf = buf[count:]
		if count > 0 {
			tries = 0
		}
		tries++
		switch {
		case err != nil || damage == nil:
		case s.Repair == nil || tries > filedata.RepairTries:
			err = damage
		default:
			err = s.Repair(ctx, damage)
		}
		if err != nil {
			return total, fmt.Errorf("read inode %d of %s: %w", ino.Real(), s.Path, err)
		}
	}
	return total, nil
}
