package store

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"math"
	"slices"

	"holdfast/internal/base/pace"
)

// Scanner is a Store or a MetaSnapshot.
type Scanner interface {
	Scan(lo, hi []byte, fn func(key, value []byte) bool) error
}

// ScanInTurns is like Store.Scan, but yields the disk to clients. fn runs within pace.Disk.Do. Each
// turn is a scan of its own, so only a snapshot gives a consistent result.
func ScanInTurns(
	ctx context.Context, records Scanner, disk *pace.Disk, lo, hi []byte, fn func(key, value []byte) bool,
) error {
	for {
		var rest []byte
		var scanErr error
		err := disk.Do(ctx, func(turn *pace.Turn) {
			room := turn.Bytes
			scanErr = records.Scan(lo, hi, func(key, value []byte) bool {
				if room <= 0 {
					rest = bytes.Clone(key)
					return false
				}
				room -= len(key) + len(value)
				return fn(key, value)
			})
		})
		if err != nil {
			return err
		}
		if scanErr != nil || rest == nil {
			return scanErr
		}
		lo = rest
	}
}

const (
	// The size of a window doubles while the reads are sequential.
	minWindowBytes = 1 << 10
	// DefaultWindowBytes is the usual limit of a window. A pass takes about eight times as much.
	DefaultWindowBytes = 1 << 20
	// pairBytes is the memory of a pair without its contents.
	pairBytes = 48
)

// ReadAhead is a Reader for a pass that looks up several kinds of records for one inode after
// another. Each kind, which is the first byte of a key, lies elsewhere on the disk, so such a pass
// would seek for every block. ReadAhead turns its reads into long scans of one kind at a time.
//
// The records must not change. A ReadAhead is not safe for concurrent use.
type ReadAhead struct {
	ctx     context.Context
	records Scanner
	disk    *pace.Disk
	// maxBytes limits each window.
	maxBytes int
	// Each kind has two windows, so that a stray read does not displace that of the pass.
	windows map[byte]*[2]window
}

// window holds all records with keys in [lo, hi). Its memory is not reused, so scans can nest.
type window struct {
	lo, hi []byte
	pairs  []windowPair
	bytes  int // the limit with which it was filled
}

type windowPair struct{ key, value []byte }

func (w *window) covers(key []byte) bool {
	return bytes.Compare(w.lo, key) <= 0 && bytes.Compare(key, w.hi) < 0
}

// leadsTo reports whether a key follows the window closely, for the window's width.
func (w *window) leadsTo(key []byte) bool {
	if w.hi == nil || bytes.Compare(key, w.hi) < 0 {
		return false
	}
	width := leadingNumber(w.hi) - leadingNumber(w.lo)
	return bytes.Equal(key, w.hi) || leadingNumber(key)-leadingNumber(w.hi) < width/2
}

// leadingNumber returns the eight bytes after a key's kind, which usually are an inode number.
func leadingNumber(key []byte) uint64 {
	var number [8]byte
	copy(number[:], key[1:])
	return binary.BigEndian.Uint64(number[:])
}

// NewReadAhead returns a reader of records, which lie on disk. Its reads may take turns on that
// disk, and may fail once ctx has ended. windowBytes limits each window, and 0 means
// DefaultWindowBytes.
func NewReadAhead(ctx context.Context, records Scanner, disk *pace.Disk, windowBytes int) *ReadAhead {
	return &ReadAhead{
		ctx:      ctx,
		records:  records,
		disk:     disk,
		maxBytes: cmp.Or(windowBytes, DefaultWindowBytes),
		windows:  map[byte]*[2]window{},
	}
}

// Get implements Reader.
func (r *ReadAhead) Get(key []byte) (value []byte, err error) {
	found := false
	err = r.Scan(key, append(slices.Clip(key), 0), func(_, stored []byte) bool {
		value = append(value, stored...)
		found = true
		return false
	})
	if err == nil && !found {
		return nil, ErrNotFound
	}
	return value, err
}

// Scan implements Reader. fn does not run within a turn.
func (r *ReadAhead) Scan(lo, hi []byte, fn func(key, value []byte) bool) error {
	oneKind := len(lo) > 0 && lo[0] < math.MaxUint8 && hi != nil && bytes.Compare(hi, []byte{lo[0] + 1}) <= 0
	if !oneKind {
		return r.records.Scan(lo, hi, fn)
	}

	for bytes.Compare(lo, hi) < 0 {
		current, err := r.windowAt(lo)
		if err != nil && r.ctx.Err() == nil {
			// The damage may lie beyond what the caller needs.
			return r.records.Scan(lo, hi, fn)
		}
		if err != nil {
			return err
		}

		first, _ := slices.BinarySearchFunc(current.pairs, lo, func(pair windowPair, key []byte) int {
			return bytes.Compare(pair.key, key)
		})
		for _, pair := range current.pairs[first:] {
			if bytes.Compare(pair.key, hi) >= 0 || !fn(pair.key, pair.value) {
				return nil
			}
		}
		lo = current.hi
	}
	return nil
}

// windowAt returns a window that covers a key.
func (r *ReadAhead) windowAt(lo []byte) (window, error) {
	windows := r.windows[lo[0]]
	if windows == nil {
		windows = new([2]window)
		r.windows[lo[0]] = windows
	}
	pass, spare := &windows[0], &windows[1]

	switch {
	case pass.covers(lo):
		return *pass, nil
	case pass.leadsTo(lo):
		return r.refill(pass, lo, 2*pass.bytes)
	case spare.covers(lo):
		return *spare, nil
	case spare.leadsTo(lo):
		*pass, *spare = *spare, *pass
		return r.refill(pass, lo, 2*pass.bytes)
	default:
		return r.refill(spare, lo, minWindowBytes)
	}
}

// refill replaces a window by one of about size bytes that starts at lo, and returns that.
func (r *ReadAhead) refill(old *window, lo []byte, size int) (window, error) {
	next := window{lo: bytes.Clone(lo), hi: []byte{lo[0] + 1}, bytes: min(size, r.maxBytes)}

	// Only the large windows of a sequential pass are worth waiting for a turn.
	var disk *pace.Disk
	if next.bytes >= r.maxBytes/4 {
		disk = r.disk
	}

	var arena Arena
	room := next.bytes
	err := ScanInTurns(r.ctx, r.records, disk, lo, next.hi, func(key, value []byte) bool {
		if room <= 0 {
			next.hi = bytes.Clone(key)
			return false
		}
		room -= pairBytes + len(key) + len(value)
		next.pairs = append(next.pairs, windowPair{key: arena.Copy(key), value: arena.Copy(value)})
		return true
	})
	if err != nil {
		return window{}, err
	}
	*old = next
	return next, nil
}
