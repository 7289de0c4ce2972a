package gateway

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/buildbarn/go-xdr/pkg/protocols/nfsv4"

	"holdfast/internal/volume"
	"holdfast/internal/wire/xdr"
)

// TestBulk checks that the whole blocks of a large WRITE are marked, without a copy of the request.
func TestBulk(t *testing.T) {
	const least = DefaultMinPackBytes
	data := make([]byte, 2*least)
	_, _ = rand.NewChaCha8([32]byte{}).Read(data)

	for _, tt := range []struct {
		name   string
		off    uint64
		length int
		full   bool
		want   []byte
	}{
		{"aligned", 8192, least, false, data[:least]},
		{"unaligned", 4000, least + 200, false, data[96:][:least]},
		{"too few whole blocks", 1, least, false, nil},
		{"full disk", 0, least, true, nil},
	} {
		for _, version := range []int{3, 4} {
			t.Run(fmt.Sprintf("%s,v%d", tt.name, version), func(t *testing.T) {
				h := newHarness(t)
				record := h.call(proc3Write, func(e *xdr.Encoder) {
					e.Opaque(h.fh)
					e.Uint64(tt.off)
					e.Uint32(uint32(tt.length))
					e.Uint32(0)
					e.Opaque(data[:tt.length])
				})
				if version == 4 {
					s := h.newSession()
					write := &nfsv4.NfsArgop4_OP_WRITE{
						Opwrite: nfsv4.Write4args{Offset: tt.off, Data: data[:tt.length]},
					}
					record = s.next(s.putfh(), write, getattr4())
				}

				h.full = tt.full
				room := volume.HeadroomBytes(len(h.rules))
				buf := append(make([]byte, room), record...)
				h.must(h.g.Propose(h.conn, h.decode(buf[room:], true /* mutates */), buf, nil))

				entry := h.raft.entries[0]
				if tt.full { // it will be refused, so its data must take no space
					if len(entry) > 500 {
						t.Errorf("the entry has %d bytes, want at most 500", len(entry))
					}
				} else if &entry[len(entry)-1] != &buf[len(buf)-1] {
					t.Error("the request was copied, want the entry to share its buffer")
				}

				var e volume.Entry
				h.must(volume.DecodeEntry(entry, &e))
				off, n := volume.BulkIn(entry)
				logged := entry[off:][:n]
				applied := e.Call.Args[e.Bulk.Off:][:e.Bulk.Len]
				if !bytes.Equal(logged, tt.want) || !bytes.Equal(applied, tt.want) {
					t.Errorf("the log sees %d bytes at %d, and apply %+v; want %d bytes", n, off, e.Bulk, len(tt.want))
				}
			})
		}
	}
}

// TestLogBudget proposes more than the log has room for. Small entries must still pass.
func TestLogBudget(t *testing.T) {
	h := newHarness(t)
	write := func(size int) error {
		record := h.call(proc3Write, func(e *xdr.Encoder) {
			e.Opaque(h.fh)
			e.Uint64(0)
			e.Uint32(uint32(size))
			e.Uint32(0)
			e.Opaque(make([]byte, size))
		})
		return h.g.Propose(h.conn, h.decode(record, true /* mutates */), record, nil)
	}

	end := h.g.cfg.Volume.Footprint().Logged + 15000
	h.g.cfg.Budget = func() Budget { return Budget{LogEnd: end} }
	h.must(errors.Join(write(10000), write(10000), write(100)))
	if err := write(10000); !errors.Is(err, AwaitLog) {
		t.Errorf("WRITE beyond the end of the log: got %v, want AwaitLog", err)
	}

	end += 10000
	h.must(write(10000))

	h.g.Follow()
	if h.g.reservedBytes.Load() != 0 {
		t.Errorf("%d bytes remain reserved after Follow, want 0", h.g.reservedBytes.Load())
	}
}
