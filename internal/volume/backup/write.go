package backup

import (
	"bufio"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"hash"
	"io"
	"math"
	"time"

	"holdfast/internal/volume"
	"holdfast/internal/volume/filedata"
)

// DefaultSpoolBytes is the default of Options.SpoolBytes.
const DefaultSpoolBytes = 4 << 30

// drainBytes is the amount of data moved from the spool to the stream after each piece of an
// object. It is twice the size of a piece, so reading the objects takes at most three times as long
// as on an idle volume, no matter how fast clients write.
const drainBytes = 512 << 10

// Options specify the contents and resource limits of a backup.
type Options struct {
	// Cluster and ClusterID are the cluster's name and ID, which are recorded in the header.
	Cluster, ClusterID string
	// See Header.Exports and Header.NFS4Root.
	Exports  []string
	NFS4Root string
	// Since is the index of the base backup, or 0 for a full backup. Only the tests of Restore set
	// it, to obtain the incremental backups that earlier builds wrote.
	Since uint64
	// After is an index that the replica must have applied before the backup starts; see the
	// package documentation.
	After uint64
	// See Header.AsIs.
	AsIs time.Time
	// Repair, if not nil, is volume.Copy.Repair.
	Repair func(ctx context.Context, e *filedata.BlockError) error
	// SpoolDir is the directory for unsent changes, on a disk with SpoolBytes to spare. The default
	// is the system's temporary directory.
	SpoolDir string
	// SpoolBytes bounds the spool; 0: DefaultSpoolBytes.
	SpoolBytes int64
	// AdmitSpool, if not nil, is called before the spool grows. An error ends the backup.
	AdmitSpool func(bytes int) error
}

// ErrNothing is returned by Write if no entry has been applied after Options.Since. That cannot
// happen if Options.After is the index of a volume.EntryMark proposed for this backup.
var ErrNothing = errors.New("backup: nothing has changed since the base backup")

// Write writes a backup of v to w and returns its summary. It may take hours. Only one backup at a
// time can run on a replica.
func Write(ctx context.Context, v *volume.Volume, w io.Writer, o Options) (s Summary, err error) {
	if o.SpoolBytes == 0 {
		o.SpoolBytes = DefaultSpoolBytes
	}
	if err := v.WaitApplied(ctx, o.After); err != nil {
		return s, fmt.Errorf("backup: %w", err)
	}
	sp := &spool{dir: o.SpoolDir, limit: o.SpoolBytes, admit: o.AdmitSpool}
	defer func() { err = errors.Join(err, sp.close()) }()
	c, err := v.BeginCopy(o.Since, sp.put)
	if err != nil {
		return s, fmt.Errorf("backup: %w", err)
	}
	defer func() { err = errors.Join(err, c.Close()) }()

	if o.Repair != nil {
		c.Repair = o.Repair
	}
	s.Header = Header{Format: formatVersion, Cluster: o.Cluster, ClusterID: o.ClusterID, Volume: v.Name(), VolumeID: v.ID(), Since: o.Since, Begun: time.Now().UTC(), AsIs: o.AsIs, Exports: o.Exports, NFS4Root: o.NFS4Root}
	out := newWriter(w)
	if err := out.begin(&s.Header); err != nil {
		return s, err
	}
	err = c.Objects(ctx, func(p *volume.Piece) error {
		if err := out.piece(p); err != nil {
			return err
		}
		return sp.drain(drainBytes, out.write)
	})
	if bad, ok := errors.AsType[*filedata.BlockError](err); ok {
		paths, _ := v.Paths(ctx, []volume.Ino{bad.Ino()}) // the error has the inode number anyway
		return s, fmt.Errorf("backup: no intact copy of %s is available: restore or delete that file, then back up again: %w", cmp.Or(paths[bad.Ino()], "a file"), bad)
	}
	if err != nil {
		return s, fmt.Errorf("backup: %w", err)
	}
	if s.Index, err = c.Finish(); err != nil {
		return s, fmt.Errorf("backup: %w", err)
	}
	if s.Index <= o.Since {
		return s, fmt.Errorf("%w: volume %s is still at entry %d", ErrNothing, s.Volume, s.Index)
	}
	s.Ended = time.Now().UTC()
	if err := sp.drain(math.MaxInt64, out.write); err != nil {
		return s, err
	}
	out.pieces += sp.pieces
	if err := c.Metadata(ctx, out.piece); err != nil {
		return s, fmt.Errorf("backup: %w", err)
	}
	if err := out.end(&s); err != nil {
		return s, err
	}
	return s, nil
}

// writer writes records.
type writer struct {
	w      *bufio.Writer
	sum    hash.Hash
	buf    []byte
	pieces uint64
	bytes  int64
}

func newWriter(w io.Writer) *writer {
	return &writer{w: bufio.NewWriterSize(w, 256<<10), sum: sha256.New()}
}

// write writes whole records.
func (w *writer) write(b []byte) error {
	w.sum.Write(b)
	w.bytes += int64(len(b))
	if _, err := w.w.Write(b); err != nil {
		return fmt.Errorf("backup: write: %w", err)
	}
	return nil
}

func (w *writer) begin(h *Header) error {
	body, err := json.Marshal(h)
	if err != nil {
		return fmt.Errorf("backup: encode the header: %w", err)
	}
	b := append(beginRecord([]byte(magic)), body...)
	return w.write(endRecord(b, len(magic), kindHeader))
}

func (w *writer) piece(p *volume.Piece) error {
	w.pieces++
	w.buf = appendPiece(w.buf[:0], p)
	return w.write(w.buf)
}

func (w *writer) end(s *Summary) error {
	b := beginRecord(nil)
	b = binary.BigEndian.AppendUint64(b, s.Index)
	b = binary.BigEndian.AppendUint64(b, uint64(s.Ended.UnixNano()))
	b = binary.BigEndian.AppendUint64(b, w.pieces)
	w.sum.Write(b[recordHeadBytes:])
	b = w.sum.Sum(b)
	if err := w.write(endRecord(b, 0, kindEnd)); err != nil {
		return err
	}
	s.Pieces, s.Bytes = w.pieces, w.bytes
	if err := w.w.Flush(); err != nil {
		return fmt.Errorf("backup: write: %w", err)
	}
	return nil
}
