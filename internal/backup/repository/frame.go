package repository

import (
	"bytes"
	"cmp"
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

// associatedData returns what binds a frame to its object and offset.
func associatedData(name string, off int) []byte {
	// Both copies of a pack have the same bytes, and so must have the same associated data.
	if strings.HasPrefix(name, packsDir) {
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

// appendFrame compresses plain, encrypts it or adds a checksum, and appends it as a frame to
// object, which will be stored under name.
func (r *Repository) appendFrame(object []byte, name string, plain []byte) []byte {
	start := len(object)
	associated := associatedData(name, start)
	object = append(object, make([]byte, lengthBytes)...)

	if len(r.keys) == 0 {
		object = r.encoder.EncodeAll(plain, object)
		object = append(object, checksum(associated, object[start+lengthBytes:])...)
	} else {
		current := r.keys[0]
		nonce := make([]byte, current.NonceSize())
		_, _ = rand.Read(nonce) // it never fails
		object = append(object, nonce...)

		// The body is sealed in place, which takes room for the tag behind it.
		bodyStart := len(object)
		object = r.encoder.EncodeAll(plain, object)
		object = slices.Grow(object, current.Overhead())
		object = current.Seal(object[:bodyStart], nonce, object[bodyStart:], associated)
	}

	length := len(object) - start - lengthBytes
	binary.BigEndian.PutUint32(object[start:], uint32(length))
	return object
}

// frameBytes returns the length of the frame at the start of b, including its length field. If b
// ends within that field, it returns the size of the field, which is what must be read next.
func frameBytes(b []byte) int {
	if len(b) < lengthBytes {
		return lengthBytes
	}
	length := min(binary.BigEndian.Uint32(b), maxFrameBytes)
	return lengthBytes + int(length)
}

// openFrame returns the content of the frame at the start of b, which is at off in the named
// object.
func (r *Repository) openFrame(b []byte, name string, off int) ([]byte, error) {
	end := frameBytes(b)
	if end > len(b) {
		return nil, damaged("%s in %s is truncated at byte %d", name, r.bucket, off)
	}

	packed, ok := r.unseal(b[lengthBytes:end], associatedData(name, off))
	if ok {
		if plain, err := r.decoder.DecodeAll(packed, nil); err == nil {
			return plain, nil
		}
	}
	return nil, damaged("%s in %s fails its check at byte %d", name, r.bucket, off)
}

// unseal checks the body of a frame, decrypts it if need be, and returns its compressed content.
func (r *Repository) unseal(body, associated []byte) (packed []byte, ok bool) {
	// A nonce and a tag together are longer than a checksum.
	if len(body) < sha256.Size {
		return nil, false
	}

	if len(r.keys) == 0 {
		packed = body[:len(body)-sha256.Size]
		sum := body[len(packed):]
		return packed, bytes.Equal(checksum(associated, packed), sum)
	}

	// A frame does not say which key has sealed it: see "Keys" in the package's documentation.
	for _, candidate := range r.keys {
		if packed, ok := candidate.open(body, associated); ok {
			return packed, true
		}
	}
	return nil, false
}

// objectID names a pack, a manifest or a catalog.
type objectID struct {
	Session uint64 `json:"session"`
	Number  uint32 `json:"number"`
}

// in returns the name of the object with this ID in a directory.
func (id objectID) in(dir string) string {
	return fmt.Sprintf("%s/%016x-%08x", dir, id.Session, id.Number)
}

func (id objectID) compare(other objectID) int {
	return cmp.Or(cmp.Compare(id.Session, other.Session), cmp.Compare(id.Number, other.Number))
}

// place is where a frame starts.
type place struct {
	Pack objectID `json:"pack"`
	Off  uint32   `json:"off"`
}

func (p place) compare(other place) int {
	return cmp.Or(p.Pack.compare(other.Pack), cmp.Compare(p.Off, other.Off))
}

// packer writes frames to packs. One upload runs while the next pack is filled.
type packer struct {
	session *Session
	id      objectID
	spare   bool // each pack is stored twice
	object  []byte
	upload  chan error // nil if none is running
}

// nextPlace returns the place of the next frame. A new pack gets its ID here.
func (p *packer) nextPlace() place {
	if p.id == (objectID{}) {
		p.id = p.session.newID()
	}
	return place{Pack: p.id, Off: uint32(len(p.object))}
}

// add appends a frame to the pack, and sends the pack if it is full.
func (p *packer) add(ctx context.Context, plain []byte) error {
	name := p.nextPlace().Pack.in(packsDir)
	limits := &p.session.repo.limits
	if len(p.object) > limits.packBytes/8 {
		// The pack will probably be filled. Growing it in steps would copy it five times.
		p.object = slices.Grow(p.object, limits.packBytes+limits.frameBytes+frameOverhead-len(p.object))
	}

	p.object = p.session.repo.appendFrame(p.object, name, plain)
	if len(p.object) < limits.packBytes {
		return nil
	}
	return p.send(ctx)
}

// send waits for the previous upload, and starts that of the current pack unless it is empty.
func (p *packer) send(ctx context.Context) error {
	if len(p.object) == 0 {
		return p.wait()
	}

	// A writer that is cut off learns of a new key only from the repository. The pack is complete,
	// so if the key still fits, all its data is from before any change. The check comes before the
	// wait, so that it overlaps with the previous upload. A read that merely fails is no reason to
	// give up a long backup.
	if err := p.session.repo.checkKeyFits(ctx); errors.Is(err, ErrWrongKey) {
		return err
	}
	if err := p.wait(); err != nil {
		return err
	}

	name := p.id.in(packsDir)
	object := p.object
	done := make(chan error, 1)
	p.id = objectID{}
	p.object = nil
	p.upload = done

	p.session.addedBytes += uint64(len(object))
	if p.spare {
		p.session.addedBytes += uint64(len(object))
	}

	go func() {
		err := p.session.repo.bucket.Put(ctx, name, object)
		if err == nil && p.spare {
			err = p.session.repo.bucket.Put(ctx, name+spareSuffix, object)
		}
		done <- err
	}()
	return nil
}

// abandon must be called before the packer is dropped. It ignores the result of a running upload,
// because there is one only if another error has kept the caller from flushing.
func (p *packer) abandon() { _ = p.wait() }

// wait waits for the running upload.
func (p *packer) wait() error {
	if p.upload == nil {
		return nil
	}
	err := <-p.upload
	p.upload = nil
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
	if item, ok := c.young[key]; ok {
		return item.value, true
	}

	item, ok := c.old[key]
	if ok {
		// A value that is still in use must outlive the old generation.
		c.put(key, item.value, item.bytes)
	}
	return item.value, ok
}

// put adds a value to the young generation. If the young generation exceeds c.limit, it first
// becomes the old one, whose values are dropped. bytes is the value's size.
func (c *cache[K, V]) put(key K, value V, bytes int) {
	if c.young == nil || c.bytes > c.limit {
		c.old = c.young
		c.young = map[K]sized[V]{}
		c.bytes = 0
	}
	c.young[key] = sized[V]{value: value, bytes: bytes}
	c.bytes += bytes
}

// frameReader reads frames, and reads ahead in the packs that are read in order.
type frameReader struct {
	repo        *Repository
	windows     cache[string, window]
	frameErrors cache[place, error] // thousands of files may need one damaged frame
	frames      cache[place, []byte]
	blocks      cache[place, []record]
	ahead       *prefetcher // may be nil
}

// window is a part of a pack.
type window struct {
	off  int
	data []byte
}

const (
	defaultCacheBytes = 16 << 20
	// frameOverhead allows for what a frame takes besides its content.
	frameOverhead = 256
)

func (r *Repository) newFrameReader() *frameReader {
	f := &frameReader{repo: r}
	f.frameErrors.limit = r.cacheBytes
	f.windows.limit = r.cacheBytes
	f.frames.limit = r.cacheBytes
	f.blocks.limit = 2 * r.cacheBytes
	return f
}

// newScanReader returns a frameReader for a pass that hardly returns to a block.
func (r *Repository) newScanReader() *frameReader {
	f := r.newFrameReader()
	f.windows.limit /= 2
	f.blocks.limit /= 16
	return f
}

// read returns the content of a frame, from the pack's spare copy if need be. guess is the length
// that the frame probably does not exceed.
func (f *frameReader) read(ctx context.Context, start place, guess int) ([]byte, error) {
	if err, ok := f.frameErrors.get(start); ok {
		return nil, err
	}

	name := start.Pack.in(packsDir)
	content, err := f.readFrom(ctx, name, int(start.Off), guess)
	if !errors.Is(err, ErrDamaged) {
		return content, err
	}

	content, spareErr := f.readFrom(ctx, name+spareSuffix, int(start.Off), guess)
	if !errors.Is(spareErr, ErrDamaged) {
		return content, spareErr
	}

	// The error is about the first copy, because packs of file data have no spare.
	f.frameErrors.put(start, err, len(err.Error()))
	return nil, err
}

// readFrom is like read for one copy of a pack.
func (f *frameReader) readFrom(ctx context.Context, name string, off, guess int) ([]byte, error) {
	var raw []byte
	last, ok := f.windows.get(name)
	// A walk that needs only the directories skips the few blocks between them.
	maxGap := 2 * f.repo.limits.blockBytes
	sequential := ok && off >= last.off && off <= last.off+len(last.data)+maxGap
	if sequential {
		// Each window is twice as large as the last.
		raw = last.data[min(off-last.off, len(last.data)):]
		readAhead := min(2*len(last.data), f.repo.cacheBytes/4)
		guess = max(guess, readAhead)
	}

	// If the frame is longer than guessed, the first request only finds its length.
	const maxRequests = 2
	for range maxRequests {
		need := frameBytes(raw)
		if len(raw) >= need {
			break
		}
		want := max(guess+frameOverhead, need)

		var err error
		raw, err = f.repo.get(ctx, name, int64(off), int64(want))
		if errors.Is(err, ErrDamaged) {
			// The bad sector may lie in the part that was read ahead, so try only the needed bytes.
			raw, err = f.repo.get(ctx, name, int64(off), int64(need))
		}
		if err != nil {
			return nil, err
		}
		f.windows.put(name, window{off: off, data: raw}, len(raw))
	}
	return f.repo.openFrame(raw, name, off)
}

// data returns the bytes of an extent.
func (f *frameReader) data(ctx context.Context, extent *record) (_ []byte, err error) {
	frame, ok := f.frames.get(extent.frame)
	if !ok {
		frame, ok = f.ahead.read(extent.frame)
		if !ok {
			frame, err = f.read(ctx, extent.frame, f.repo.limits.frameBytes)
		}
		if err != nil {
			return nil, err
		}
		f.frames.put(extent.frame, frame, len(frame))
	}

	if uint64(extent.skip)+extent.len > uint64(len(frame)) {
		return nil, damaged("an extent exceeds its frame in %s", extent.frame.Pack.in(packsDir))
	}
	return frame[extent.skip:][:extent.len], nil
}

// dataWriter collects file data in frames, so that small files are compressed together.
type dataWriter struct {
	packer
	frame []byte
	// totals holds the bytes of file data in each pack.
	totals map[objectID]uint64
}

func (s *Session) newDataWriter() *dataWriter {
	return &dataWriter{packer: packer{session: s}, totals: map[objectID]uint64{}}
}

// write stores data for the file and the offset in start, and yields one extent for each frame that
// gets a part of it. The data is certain to be in the bucket only after flush.
func (w *dataWriter) write(ctx context.Context, start key, data []byte, yield func(record) error) error {
	for len(data) > 0 {
		n := w.fitting(start.off, len(data))
		if n == 0 {
			if err := w.endFrame(ctx); err != nil {
				return err
			}
			continue
		}

		extent := record{key: start, len: uint64(n), frame: w.nextPlace(), skip: uint32(len(w.frame))}
		w.totals[extent.frame.Pack] += extent.len
		w.frame = append(w.frame, data[:n]...)
		data = data[n:]
		start.off += extent.len

		if err := yield(extent); err != nil {
			return err
		}
	}
	return nil
}

// fitting returns how many of the bytes at an offset of a file go into the current frame. It splits
// them only between the volume's blocks, which a restore would otherwise write in two parts.
func (w *dataWriter) fitting(off uint64, bytes int) int {
	frameBytes := w.session.repo.limits.frameBytes
	room := frameBytes - len(w.frame)
	if bytes <= room {
		return bytes
	}

	const blocksPerFrame = 64
	partial := (off + uint64(room)) % uint64(frameBytes/blocksPerFrame)
	return max(room-int(partial), 0)
}

// endFrame passes the collected data to the packer.
func (w *dataWriter) endFrame(ctx context.Context) error {
	if len(w.frame) == 0 {
		return nil
	}
	defer func() { w.frame = w.frame[:0] }()
	return w.add(ctx, w.frame)
}

// flush returns when all data is stored.
func (w *dataWriter) flush(ctx context.Context) error {
	if err := w.endFrame(ctx); err != nil {
		return err
	}
	return w.packer.flush(ctx)
}
