package volume

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync/atomic"

	"holdfast/internal/storage/store"
	"holdfast/internal/volume/content"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/txn"
)

// An image is a stream of pairs (store.StreamWriter). The key of a pair is a kind followed by a
// metadata key. The first pair is the header, whose value is the cluster version and the
// index (u64 each), followed by the resumePoint that the image is made for. The other pairs are
// pieces. The value of a PieceGone is the first inode and the count, each a u64.
const (
	imageHeader PieceKind = 'H'
	// imageAlive shows that the sender is making progress.
	imageAlive PieceKind = 'A'
)

// ErrBadImage is returned by Install for a damaged or truncated stream.
var ErrBadImage = errors.New("volume: the full copy is damaged")

// Image is the volume's metadata at Index, as a difference from the state of another replica. It
// holds no file data; the receiver fetches that afterwards (Blocks.NextMissing).
type Image struct {
	Index uint64
	// OnDigest may be set to a function that Digest calls with the bytes of each record.
	OnDigest func(bytes int)

	v       *Volume
	version uint32
	base    resumePoint
	meta    store.MetaSnapshot
	// replacesValidState means that the receiver has a valid state, which it gives up for the
	// image.
	replacesValidState bool

	inodes  uint64
	scanned atomic.Uint64 // inodes, in all passes of WriteTo
}

// Image captures the volume at its applied index, for a replica that has applied all entries up to
// since, or has nothing if since is 0.
func (v *Volume) Image(since uint64) (*Image, error) {
	image, err := v.image(pointAt(since))
	if err != nil {
		return nil, err
	}
	image.replacesValidState = since > 0
	return image, nil
}

// ResumeImage captures the volume at its applied index, for the replica that returned point from
// ResumePoint. It fails if that replica has received parts of a later state.
func (v *Volume) ResumeImage(point []byte) (*Image, error) {
	base, ok := decodeResumePoint(point)
	if !ok {
		return nil, fmt.Errorf("volume %s: create full copy: the receiver's position %.64x is malformed",
			v.base.Name, point)
	}
	return v.image(base)
}

// image captures the volume at its applied index, for a replica whose state is base.
func (v *Volume) image(base resumePoint) (image *Image, err error) {
	v.base.View(func() { image, err = v.capture(base) })
	return image, err
}

// capture implements image, within a view of the state.
func (v *Volume) capture(base resumePoint) (*Image, error) {
	switch {
	case !v.base.Valid:
		return nil, fmt.Errorf("volume %s: create full copy: %w", v.base.Name, txn.ErrInvalid)
	case base.floor > v.base.State.Applied:
		return nil, fmt.Errorf(
			"volume %s: create full copy: the receiver needs entry %d, but this node has applied only %d",
			v.base.Name, base.floor, v.base.State.Applied)
	}

	history, err := schema.LoadHistory(v.base.Store)
	if err != nil {
		err = fmt.Errorf("volume %s: create full copy: %w", v.base.Name, err)
		return nil, v.base.ReportDamage(err, false /* stops */)
	}

	// A state from an earlier epoch is no base: it may include entries that were lost, and the
	// start of an epoch changes inodes without noting it in them. With the index 0, those inodes
	// are sent in full.
	if len(history) > 0 {
		epochStart := history[len(history)-1].Restored
		for i, step := range base.steps {
			if step.index < epochStart {
				base.steps[i].index = 0
			}
		}
	}

	meta, err := v.base.Store.SnapshotMeta()
	if err != nil {
		return nil, fmt.Errorf("volume %s: create full copy: %w", v.base.Name, err)
	}
	state := &v.base.State
	return &Image{Index: state.Applied, v: v, version: state.Version, base: base, meta: meta, inodes: state.Inodes}, nil
}

// Progress estimates the share of WriteTo that is done, from 0 to 1. It is safe for concurrent use.
func (s *Image) Progress() float64 {
	total := max(s.inodes, 1)
	if s.replacesValidState {
		total *= 2 // see checkReadable
	}

	// Inodes that only snapshots have are scanned, but not part of the total.
	return min(float64(s.scanned.Load())/float64(total), 1)
}

// Close releases the image.
func (s *Image) Close() error { return s.meta.Close() }

// WriteTo streams the image. If w has a method Flush() error, that method is called now and then
// while there is nothing to send, to show that the sender is making progress.
func (s *Image) WriteTo(w io.Writer) (int64, error) {
	// The state at Index must be durable first, because this replica may have the only copy of the
	// blocks that the receiver is about to lack. If a crash took this replica back before Index,
	// and the receiver then led, a Raft snapshot could replace this replica's log before it had
	// applied those entries again.
	if err := s.v.base.Store.FlushMeta(context.Background()); err != nil {
		return 0, fmt.Errorf("volume %s: send full copy: %w", s.v.base.Name, err)
	}

	if s.replacesValidState {
		if err := s.checkReadable(w); err != nil {
			err = fmt.Errorf("volume %s: send full copy: %w", s.v.base.Name, err)
			return 0, s.v.base.ReportDamage(err, false /* stops */)
		}
	}

	out := store.NewStreamWriter(w)
	err := s.writePairs(out, w)
	if err == nil || errors.Is(err, errStreamStopped) {
		_, err = out.Close() // returns the stream's error
	}
	if err != nil {
		err = fmt.Errorf("volume %s: send full copy: %w", s.v.base.Name, err)
		return out.Written, s.v.base.ReportDamage(err, false /* stops */)
	}
	return out.Written, nil
}

// records returns a reader for one pass over the image's inodes and their records.
func (s *Image) records() *store.ReadAhead {
	return store.NewReadAhead(context.Background(), s.meta, s.v.base.MetadataDisk, s.v.base.ReadAheadBytes)
}

// errStreamStopped ends the scan of an image whose stream has failed. The stream knows the cause.
var errStreamStopped = errors.New("the stream has failed")

// writePairs adds the header and all pieces to out, which writes to destination.
func (s *Image) writePairs(out *store.StreamWriter, destination io.Writer) error {
	var key []byte
	add := func(kind PieceKind, metaKey, value []byte) error {
		key = append(key[:0], byte(kind))
		key = append(key, metaKey...)
		if !out.Add(key, value) {
			return errStreamStopped
		}
		return nil
	}
	addPiece := func(piece *Piece) error {
		if piece.Kind == PieceGone {
			return add(piece.Kind, nil, schema.AppendNumbers(nil, uint64(piece.Ino), piece.Length))
		}
		return add(piece.Kind, piece.Key, piece.Data)
	}

	scan := changes{ctx: context.Background(), meta: s.records(), yield: addPiece, scanned: &s.scanned}
	if flusher, ok := destination.(interface{ Flush() error }); ok {
		// A long run of unchanged inodes yields no pieces, and must not look like a stalled sender.
		scan.keepAlive = func() error {
			addErr := add(imageAlive, nil, nil)
			out.Flush()
			flushErr := flusher.Flush()
			if addErr != nil {
				return addErr
			}
			return flushErr
		}
	}

	header := schema.AppendNumbers(nil, uint64(s.version), s.Index)
	header = append(header, s.base.encode()...)
	if err := add(imageHeader, nil, header); err != nil {
		return err
	}
	return scan.yieldAll(s.base.indexOf)
}

// checkReadable reads the image without sending it. The receiver's state is invalid from the first
// piece to the last, so a damaged image would destroy what may be the only intact replica, which
// could have caught up from another member's log.
func (s *Image) checkReadable(w io.Writer) error {
	const piecesPerFlush = 4096

	// Nothing is sent meanwhile, so only the calls of Flush show that the sender makes progress.
	alive := func() error { return nil }
	if flusher, ok := w.(interface{ Flush() error }); ok {
		alive = flusher.Flush
	}

	pieces := 0
	discard := func(*Piece) error {
		pieces++
		if pieces%piecesPerFlush == 0 {
			return alive()
		}
		return nil
	}
	scan := changes{ctx: context.Background(), meta: s.records(), yield: discard, keepAlive: alive, scanned: &s.scanned}
	return scan.yieldAll(s.base.indexOf)
}

// resumePoint describes the state of a replica that may have installed parts of several images.
type resumePoint struct {
	// floor is the highest index that any record may have. An image must not be older.
	floor uint64
	// steps gives the index of the inodes from the end of the previous step up to end. The last
	// step ends at AllInodes.
	steps []resumeStep
}

// resumeStep is a range of inodes that a replica has at the same index.
type resumeStep struct {
	end   schema.Ino
	index uint64
}

// pointAt returns the state of a replica that has applied all entries up to index.
func pointAt(index uint64) resumePoint {
	return resumePoint{floor: index, steps: []resumeStep{{end: schema.AllInodes, index: index}}}
}

// indexOf returns the index at which the replica has an inode. Some of its records may be newer.
func (p resumePoint) indexOf(ino schema.Ino) uint64 {
	// The inode belongs to the first step that ends after it.
	i, _ := slices.BinarySearchFunc(p.steps, ino+1, func(step resumeStep, end schema.Ino) int {
		return cmp.Compare(step.end, end)
	})
	return p.steps[min(i, len(p.steps)-1)].index
}

// advanced returns the state after installing the inodes before end from an image made at index.
func (p resumePoint) advanced(end schema.Ino, index uint64) resumePoint {
	var steps []resumeStep
	if end > 0 {
		steps = append(steps, resumeStep{end: end, index: index})
	}
	for _, step := range p.steps {
		if step.end > end {
			steps = append(steps, step)
		}
	}
	return resumePoint{floor: index, steps: steps}
}

func (p resumePoint) encode() []byte {
	encoded := schema.AppendNumbers(nil, p.floor)
	for _, step := range p.steps {
		encoded = schema.AppendNumbers(encoded, uint64(step.end), step.index)
	}
	return encoded
}

// decodeResumePoint is the inverse of encode. It returns false unless the steps ascend, cover all
// inodes, and have no index above the floor.
func decodeResumePoint(encoded []byte) (point resumePoint, ok bool) {
	const (
		floorBytes = 8
		stepBytes  = 16
	)
	if len(encoded)%stepBytes != floorBytes {
		return point, false
	}
	point.floor = binary.BigEndian.Uint64(encoded)

	end := schema.Ino(0)
	for chunk := range slices.Chunk(encoded[floorBytes:], stepBytes) {
		step := resumeStep{
			end:   schema.Ino(binary.BigEndian.Uint64(chunk)),
			index: binary.BigEndian.Uint64(chunk[8:]),
		}
		if step.end <= end || step.index > point.floor {
			return point, false
		}
		point.steps = append(point.steps, step)
		end = step.end
	}
	return point, end == schema.AllInodes
}

// ResumePoint returns the argument for ResumeImage if an Install is unfinished, and otherwise nil.
func (v *Volume) ResumePoint() []byte {
	if v.Valid() {
		return nil
	}
	point, _ := schema.Get(v.base.Store, schema.KeyResume) // Install reports the error
	return point
}

// ownResumePoint returns what this replica has, and thus the state that an image must be made for.
func (v *Volume) ownResumePoint() (resumePoint, error) {
	if v.Valid() {
		return pointAt(v.Applied()), nil
	}

	encoded, err := schema.Get(v.base.Store, schema.KeyResume)
	if encoded == nil || err != nil {
		// An invalid state without a record of its progress counts as empty.
		return pointAt(0), err
	}

	point, ok := decodeResumePoint(encoded)
	if !ok {
		return point, fmt.Errorf("%w: the position of an unfinished copy", content.ErrCorrupt)
	}
	return point, nil
}
