package repository

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"strings"
)

const (
	lengthBytes = 4
	// maxFrameBytes bounds the memory for a hostile frame. The index of a petabyte is smaller.
	maxFrameBytes = 1 << 30
)

func associatedData(name string, off int) []byte {
	if strings.HasPrefix(name, packsDir) { // the copies of a pack are equal
		name = strings.TrimSuffix(name, spareSuffix)
	}
	return fmt.Appendf(nil, "%s@%d\n", name, off)
}

func checksum(associated, packed []byte) []byte {
	h := sha256.New()
	h.Write(associated)
	h.Write(packed)
	return h.Sum(nil)
}

// appendFrame appends a frame to the named object.
func (r *Repository) appendFrame(object []byte, name string, plain []byte) []byte {
	start := len(object)
	associated := associatedData(name, start)
	object = append(object, make([]byte, lengthBytes)...)
	if r.aead == nil {
		object = r.encoder.EncodeAll(plain, object)
		object = append(object, checksum(associated, object[start+lengthBytes:])...)
	} else {
		nonce := make([]byte, r.aead.NonceSize())
		rand.Read(nonce)
		object = append(object, nonce...)
		body := len(object)
		object = slices.Grow(r.encoder.EncodeAll(plain, object), r.aead.Overhead())
		object = r.aead.Seal(object[:body], nonce, object[body:], associated)
	}
	binary.BigEndian.PutUint32(object[start:], uint32(len(object)-start-lengthBytes))
	return object
}

// frameBytes returns the length of the frame at the start of b, as far as b tells.
func frameBytes(b []byte) int {
	if len(b) < lengthBytes {
		return lengthBytes
	}
	return lengthBytes + int(min(binary.BigEndian.Uint32(b), maxFrameBytes))
}

// openFrame returns the content of the frame at the start of b, which is at off in the named
// object.
func (r *Repository) openFrame(b []byte, name string, off int) ([]byte, error) {
	if frameBytes(b) > len(b) {
		return nil, damaged("%s in %s is truncated at byte %d", name, r.bucket, off)
	}
	packed, ok := r.unseal(b[lengthBytes:frameBytes(b)], associatedData(name, off))
	if ok {
		if plain, err := r.decoder.DecodeAll(packed, nil); err == nil {
			return plain, nil
		}
	}
	return nil, damaged("%s in %s fails its check at byte %d", name, r.bucket, off)
}

func (r *Repository) unseal(b, associated []byte) (packed []byte, ok bool) {
	if len(b) < sha256.Size {
		return nil, false
	}
	if r.aead == nil {
		packed = b[:len(b)-sha256.Size]
		return packed, bytes.Equal(checksum(associated, packed), b[len(packed):])
	}
	packed, err := r.aead.Open(nil, b[:r.aead.NonceSize()], b[r.aead.NonceSize():], associated)
	return packed, err == nil
}

// objectID names a pack, a manifest or a catalog.
type objectID struct {
	Session uint64 `json:"session"`
	Number  uint32 `json:"number"`
}

func (id objectID) in(dir string) string {
	return fmt.Sprintf("%s/%016x-%08x", dir, id.Session, id.Number)
}

// place is where a frame starts.
type place struct {
	Pack objectID `json:"pack"`
	Off  uint32   `json:"off"`
}

// packer writes frames to packs. One upload runs while the next pack is filled.
type packer struct {
	s      *Session
	id     objectID
	spare  bool // each pack is stored twice
	object []byte
	upload chan error // nil if none is running
}

// next returns the place of the next frame.
func (p *packer) next() place {
	if p.id == (objectID{}) {
		p.id = p.s.newID()
	}
	return place{p.id, uint32(len(p.object))}
}

func (p *packer) add(ctx context.Context, plain []byte) error {
	p.object = p.s.r.appendFrame(p.object, p.next().Pack.in(packsDir), plain)
	if len(p.object) < p.s.r.limits.pack {
		return nil
	}
	return p.send(ctx)
}

func (p *packer) send(ctx context.Context) error {
	if err := p.wait(); err != nil || len(p.object) == 0 {
		return err
	}
	name := p.id.in(packsDir)
	object := p.object
	done := make(chan error, 1)
	p.id = objectID{}
	p.object = nil
	p.upload = done
	p.s.added += uint64(len(object))
	if p.spare {
		p.s.added += uint64(len(object))
	}
	go func() {
		err := p.s.r.bucket.Put(ctx, name, object)
		if err == nil && p.spare {
			err = p.s.r.bucket.Put(ctx, name+spareSuffix, object)
		}
		done <- err
	}()
	return nil
}

// wait waits for the running upload. It must be called before the packer is dropped.
func (p *packer) wait() (err error) {
	if p.upload != nil {
		err = <-p.upload
		p.upload = nil
	}
	return err
}

// flush returns when all frames are stored.
func (p *packer) flush(ctx context.Context) error {
	if err := p.send(ctx); err != nil {
		return err
	}
	return p.wait()
}

// cache keeps the values that were used most recently, up to about twice limit bytes.
type cache[K comparable, V any] struct {
	limit, bytes int
	young, old   map[K]sized[V]
}

type sized[V any] struct {
	value V
	bytes int
}

func (c *cache[K, V]) get(key K) (V, bool) {
	v, ok := c.young[key]
	if !ok {
		if v, ok = c.old[key]; ok {
			c.put(key, v.value, v.bytes)
		}
	}
	return v.value, ok
}

func (c *cache[K, V]) put(key K, value V, bytes int) {
	if c.young == nil || c.bytes > c.limit {
		c.old = c.young
		c.young = map[K]sized[V]{}
		c.bytes = 0
	}
	c.young[key] = sized[V]{value, bytes}
	c.bytes += bytes
}

// frameReader reads frames, and reads ahead in the packs that are read in order.
type frameReader struct {
	r       *Repository
	windows cache[string, window]
	bad     cache[place, error] // thousands of files may need one damaged frame
	frames  cache[place, []byte]
	blocks  cache[place, []record]
}

// window is a part of a pack.
type window struct {
	off  int
	data []byte
}

const (
	readAheadBytes = 4 << 20
	cacheBytes     = 16 << 20
)

func (r *Repository) newFrameReader() *frameReader {
	f := &frameReader{r: r}
	f.bad.limit, f.windows.limit, f.frames.limit, f.blocks.limit = cacheBytes, cacheBytes, cacheBytes, 2*cacheBytes
	return f
}

// read returns the content of a frame. guess is its likely greatest length.
func (f *frameReader) read(ctx context.Context, at place, guess int) ([]byte, error) {
	if err, ok := f.bad.get(at); ok {
		return nil, err
	}
	b, err := f.readFrom(ctx, at.Pack.in(packsDir), int(at.Off), guess)
	if errors.Is(err, ErrDamaged) {
		if b, again := f.readFrom(ctx, at.Pack.in(packsDir)+spareSuffix, int(at.Off), guess); !errors.Is(again, ErrDamaged) {
			return b, again
		}
		f.bad.put(at, err, len(err.Error()))
	}
	return b, err
}

func (f *frameReader) readFrom(ctx context.Context, name string, off, guess int) ([]byte, error) {
	var b []byte
	if w, ok := f.windows.get(name); ok && off >= w.off && off <= w.off+len(w.data) {
		b = w.data[off-w.off:]
		guess = max(guess, min(2*len(w.data), readAheadBytes))
	}
	// The first request finds the length, if the frame is longer than guessed.
	for try := 0; try < 2 && frameBytes(b) > len(b); try++ {
		var err error
		need := frameBytes(b)
		if b, err = f.r.get(ctx, name, int64(off), int64(max(guess+256, need))); errors.Is(err, ErrDamaged) {
			b, err = f.r.get(ctx, name, int64(off), int64(need)) // a bad sector may lie ahead
		}
		if err != nil {
			return nil, err
		}
		f.windows.put(name, window{off, b}, len(b))
	}
	return f.r.openFrame(b, name, off)
}

// data returns the bytes of an extent.
func (f *frameReader) data(ctx context.Context, e *record) (_ []byte, err error) {
	frame, ok := f.frames.get(e.at)
	if !ok {
		if frame, err = f.read(ctx, e.at, f.r.limits.frame); err != nil {
			return nil, err
		}
		f.frames.put(e.at, frame, len(frame))
	}
	if uint64(e.skip)+e.len > uint64(len(frame)) {
		return nil, damaged("an extent exceeds its frame in %s", e.at.Pack.in(packsDir))
	}
	return frame[e.skip:][:e.len], nil
}

// dataWriter collects file data in frames, so that small files are compressed together.
type dataWriter struct {
	packer
	frame []byte
	// totals holds the bytes of file data in each pack.
	totals map[objectID]uint64
}

func (s *Session) newDataWriter() *dataWriter {
	return &dataWriter{packer: packer{s: s}, totals: map[objectID]uint64{}}
}

// write stores the data at an offset of a file, and yields its extents.
func (w *dataWriter) write(ctx context.Context, k key, data []byte, yield func(record) error) error {
	for len(data) > 0 {
		n := min(len(data), w.s.r.limits.frame-len(w.frame))
		e := record{key: k, len: uint64(n), at: w.next(), skip: uint32(len(w.frame))}
		w.totals[e.at.Pack] += e.len
		w.frame = append(w.frame, data[:n]...)
		data = data[n:]
		k.off = k.off + e.len
		if err := yield(e); err != nil {
			return err
		}
		if len(w.frame) == w.s.r.limits.frame {
			if err := w.endFrame(ctx); err != nil {
				return err
			}
		}
	}
	return nil
}

func (w *dataWriter) endFrame(ctx context.Context) error {
	if len(w.frame) == 0 {
		return nil
	}
	defer func() { w.frame = w.frame[:0] }()
	return w.add(ctx, w.frame)
}

func (w *dataWriter) flush(ctx context.Context) error {
	if err := w.endFrame(ctx); err != nil {
		return err
	}
	return w.packer.flush(ctx)
}
