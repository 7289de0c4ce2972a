package volume

import (
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"

	"holdfast/internal/storage/store"
)

// An image stream consists of a header (magic, index u64, since u64, CRC-32C u32), the store's
// metadata stream, and frames. Each frame is kind u8, inode u64, offset u64, length u32, CRC-32C
// u32 of the rest of the frame, and data.
const (
	imageMagic       = "HFSNAP1\n"
	imageHeaderBytes = len(imageMagic) + 20
	frameHeaderBytes = 25
	frameDataBytes   = 256 << 10

	frameObject = 1 // starts an empty object
	frameData   = 2
	frameEnd    = 3 // offset is the number of objects; inode is the highest index that the objects may reflect
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// ErrBadImage is returned by Install for a damaged or truncated stream.
var ErrBadImage = errors.New("volume: the full copy is damaged")

// Image is a fuzzy copy of the volume's whole state. The metadata is exactly at Index, and the
// objects are at some state between Index and the end of WriteTo. Replaying the log from Index+1
// repairs the difference, because later entries rewrite any object data that is too new.
type Image struct {
	Index uint64

	v     *Volume
	since uint64
	meta  store.MetaSnapshot
}

// Image captures the volume at its applied index, for a receiving replica that already has all
// changes up to the index since (0 if it has nothing). The receiver's applied index is not always a
// safe value for since, because it may have lost object writes in a crash. Its ReplayFrom()-1 is
// always safe.
func (v *Volume) Image(since uint64) (*Image, error) {
	v.mu.RLock()
	defer v.mu.RUnlock()
	if !v.valid {
		return nil, fmt.Errorf("volume %s: create full copy: %w", v.name, ErrInvalid)
	}
	meta, err := v.store.SnapshotMeta()
	if err != nil {
		return nil, fmt.Errorf("volume %s: create full copy: %w", v.name, err)
	}
	return &Image{Index: v.state.applied, v: v, since: since, meta: meta}, nil
}

// Close releases the image.
func (s *Image) Close() error { return s.meta.Close() }

// WriteTo streams the image: first the metadata, then the objects that changed after since.
func (s *Image) WriteTo(w io.Writer) (int64, error) {
	head := append(make([]byte, 0, imageHeaderBytes), imageMagic...)
	head = binary.BigEndian.AppendUint64(head, s.Index)
	head = binary.BigEndian.AppendUint64(head, s.since)
	head = binary.BigEndian.AppendUint32(head, crc32.Checksum(head, castagnoli))
	out := &frameWriter{w: w}
	out.write(head)
	if out.err != nil {
		return out.n, out.err
	}
	n, err := s.meta.WriteTo(w)
	out.n += n
	if err != nil {
		return out.n, s.v.reportDamage(fmt.Errorf("volume %s: send metadata: %w", s.v.name, err), false)
	}
	objects := uint64(0)
	err = scanInodes(s.meta, func(n *Inode) error {
		if n.Type != TypeFile || n.Inline || n.Change <= s.since {
			return nil
		}
		objects++
		return s.writeObject(out, n)
	})
	if err != nil {
		return out.n, s.v.reportDamage(fmt.Errorf("volume %s: send objects: %w", s.v.name, err), false)
	}
	// The objects may already reflect one entry beyond the applied index.
	out.frame(frameEnd, Ino(s.v.Applied()+1), objects, nil)
	return out.n, out.err
}

// scanner is a Store or a MetaSnapshot.
type scanner interface {
	Scan(lo, hi []byte, fn func(key, value []byte) bool) error
}

// scanInodes calls fn for every inode in order, until fn fails.
func scanInodes(s scanner, fn func(n *Inode) error) error {
	var failed error
	err := s.Scan([]byte{prefixInode}, []byte{prefixInode + 1}, func(key, value []byte) bool {
		n, err := decodeInode(inoOfKey(key), value)
		if err == nil {
			err = fn(n)
		}
		failed = err
		return err == nil
	})
	return errors.Join(failed, err)
}

// writeObject sends an object's data up to the size in the metadata. Replay rewrites any data
// beyond it.
func (s *Image) writeObject(out *frameWriter, n *Inode) error {
	out.frame(frameObject, n.Ino, 0, nil)
	buf := make([]byte, min(n.Size, frameDataBytes))
	err := readExtents(s.v.store, n, buf, func(off uint64, data []byte) error {
		out.frame(frameData, n.Ino, off, data)
		return out.err
	})
	if err == nil {
		err = out.err
	}
	return err
}

// readExtents calls fn for an object's data up to the inode's size, one buf at a time, skipping
// holes. The object may change concurrently.
func readExtents(st store.Store, n *Inode, buf []byte, fn func(off uint64, data []byte) error) error {
	id, size := uint64(n.Ino), int64(n.Size)
	for off := int64(0); off < size; {
		data, err := st.SeekObject(id, off, false)
		if errors.Is(err, store.ErrNoData) {
			return nil
		}
		if err != nil {
			return err
		}
		end, err := st.SeekObject(id, data, true)
		if errors.Is(err, store.ErrNoData) { // truncated concurrently
			end, err = data, nil
		}
		if err != nil {
			return err
		}
		for off, end = data, min(end, size); off < end; {
			part := buf[:min(int64(len(buf)), end-off)]
			if err := st.ReadObject(id, off, part); err != nil {
				return err
			}
			if err := fn(uint64(off), part); err != nil {
				return err
			}
			off += int64(len(part))
		}
	}
	return nil
}

// frameWriter writes frames. Its first error is sticky.
type frameWriter struct {
	w   io.Writer
	n   int64
	err error
}

func (f *frameWriter) write(b []byte) {
	if f.err != nil || len(b) == 0 {
		return
	}
	n, err := f.w.Write(b)
	f.n += int64(n)
	if err != nil {
		f.err = fmt.Errorf("volume: write full copy: %w", err)
	}
}

func (f *frameWriter) frame(kind byte, ino Ino, off uint64, data []byte) {
	head := make([]byte, 0, frameHeaderBytes)
	head = append(head, kind)
	head = binary.BigEndian.AppendUint64(head, uint64(ino))
	head = binary.BigEndian.AppendUint64(head, off)
	head = binary.BigEndian.AppendUint32(head, uint32(len(data)))
	sum := crc32.Update(crc32.Checksum(head, castagnoli), castagnoli, data)
	f.write(binary.BigEndian.AppendUint32(head, sum))
	f.write(data)
}

// Install replaces this replica's state with the image in r. It may read r beyond the end of the
// image. If the image header is invalid, the state is unchanged. After any other error or a crash,
// the state is invalid until another Install succeeds: Valid reports false and Applied returns 0.
func (v *Volume) Install(r io.Reader) error {
	v.checkpointMu.Lock()
	defer v.checkpointMu.Unlock()
	in := bufio.NewReaderSize(r, frameDataBytes)
	index, err := readImageHeader(in)
	if err == nil {
		err = v.invalidate()
	}
	if err == nil {
		// The sender's effects and local keys, including its validity flag, do not apply to this
		// replica.
		var last store.Batch
		last.DeleteRange([]byte{prefixEffects}, []byte{prefixEffects + 1})
		last.DeleteRange([]byte{prefixLocal}, []byte{prefixLocal + 1})
		last.Set(keyValid, []byte{0})
		last.Set(keyCheckpoint, binary.BigEndian.AppendUint64(nil, index))
		err = v.store.InstallMeta(in, &last)
	}
	ahead := uint64(0)
	if err == nil {
		ahead, err = v.installObjects(in)
	}
	if err == nil {
		err = v.removeStrayObjects()
	}
	if err == nil {
		err = v.validate(index, ahead)
	}
	if err != nil {
		return fmt.Errorf("volume %s: install full copy: %w", v.name, err)
	}
	return nil
}

func readImageHeader(r io.Reader) (index uint64, err error) {
	head := make([]byte, imageHeaderBytes)
	if _, err := io.ReadFull(r, head); err != nil {
		return 0, err
	}
	body, sum := head[:len(head)-4], binary.BigEndian.Uint32(head[len(head)-4:])
	if string(head[:len(imageMagic)]) != imageMagic || crc32.Checksum(body, castagnoli) != sum {
		return 0, fmt.Errorf("%w: invalid header", ErrBadImage)
	}
	return binary.BigEndian.Uint64(head[len(imageMagic):]), nil
}

// invalidate durably marks the state as incomplete and drops the in-memory state.
func (v *Volume) invalidate() error {
	v.applyMu.Lock()
	defer v.applyMu.Unlock()
	v.abortCopy()
	v.mu.Lock()
	defer v.mu.Unlock()
	var b store.Batch
	b.Set(keyValid, []byte{0})
	if err := v.store.Commit(&b); err != nil {
		return err
	}
	if err := v.store.FlushMeta(context.Background()); err != nil {
		return err
	}
	return v.load(false)
}

// validate marks the state as complete and loads it. ahead is the highest log index that the
// objects may reflect.
func (v *Volume) validate(index, ahead uint64) error {
	if err := v.store.SyncObjects(context.Background()); err != nil {
		return err
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	stored, err := get(v.store, keyState)
	if err != nil {
		return err
	}
	st, err := decodeState(stored)
	if err != nil {
		return err
	}
	if st.applied != index {
		return fmt.Errorf("%w: the metadata is at index %d, but %d was expected", ErrBadImage, st.applied, index)
	}
	var b store.Batch
	b.Delete(keyValid)
	b.Set(keyAhead, binary.BigEndian.AppendUint64(nil, ahead))
	if err := v.store.Commit(&b); err != nil {
		return err
	}
	if err := v.store.FlushMeta(context.Background()); err != nil {
		return err
	}
	if err := v.load(false); err != nil {
		return err
	}
	v.wakeWaiters()
	return nil
}

// installObjects reads the frames. It returns the highest index that the objects may reflect.
func (v *Volume) installObjects(r io.Reader) (ahead uint64, err error) {
	buf := make([]byte, frameDataBytes)
	current, objects := uint64(0), uint64(0)
	for {
		var head [frameHeaderBytes]byte
		if _, err := io.ReadFull(r, head[:]); err != nil {
			return 0, err
		}
		ino, off := binary.BigEndian.Uint64(head[1:]), binary.BigEndian.Uint64(head[9:])
		length := binary.BigEndian.Uint32(head[17:])
		if length > frameDataBytes {
			return 0, fmt.Errorf("%w: frame of %d bytes", ErrBadImage, length)
		}
		data := buf[:length]
		if _, err := io.ReadFull(r, data); err != nil {
			return 0, err
		}
		sum := crc32.Update(crc32.Checksum(head[:frameHeaderBytes-4], castagnoli), castagnoli, data)
		if sum != binary.BigEndian.Uint32(head[frameHeaderBytes-4:]) {
			return 0, fmt.Errorf("%w: frame checksum mismatch", ErrBadImage)
		}
		var err error
		switch kind := head[0]; {
		case kind == frameObject:
			current = ino
			objects++
			err = v.store.RemoveObject(ino)
		case kind == frameData && ino == current && off <= MaxFileBytes-uint64(length):
			err = v.store.WriteObject(ino, int64(off), data)
		case kind == frameEnd && off == objects:
			return ino, nil
		default:
			err = fmt.Errorf("%w: frame %d of object %d at %d", ErrBadImage, kind, ino, off)
		}
		if err != nil {
			return 0, err
		}
	}
}

// removeStrayObjects removes the objects that the metadata does not reference.
func (v *Volume) removeStrayObjects() error {
	var failed error
	err := v.store.ListObjects(func(id uint64) bool {
		b, err := get(v.store, inodeKey(Ino(id)))
		var n *Inode
		if err == nil && b != nil {
			n, err = decodeInode(Ino(id), b)
		}
		if err == nil && (n == nil || n.Type != TypeFile || n.Inline) {
			err = v.store.RemoveObject(id)
		}
		failed = err
		return err == nil
	})
	return errors.Join(failed, err)
}
