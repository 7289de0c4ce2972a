package xdr

import (
	"bytes"
	"errors"
	"testing"
)

// TestRoundTrip writes one of each item and reads it back.
func TestRoundTrip(t *testing.T) {
	var e Encoder
	e.Uint32(0xdeadbeef)
	e.Uint64(1<<63 + 5)
	e.Int64(-3)
	e.Bool(true)
	e.Bool(false)
	e.Opaque([]byte("abcde"))
	e.String("ñandú")
	e.Fixed([]byte{1, 2, 3})
	e.Raw([]byte{0, 0, 0, 9})
	if e.Len()%4 != 0 {
		t.Fatalf("encoded %d bytes, want a multiple of four", e.Len())
	}

	d := NewDecoder(e.Bytes())
	if v := d.Uint32(); v != 0xdeadbeef {
		t.Errorf("Uint32: got %x, want deadbeef", v)
	}
	if v := d.Uint64(); v != 1<<63+5 {
		t.Errorf("Uint64: got %d, want 1<<63 + 5", v)
	}
	if v := d.Int64(); v != -3 {
		t.Errorf("Int64: got %d, want -3", v)
	}
	if !d.Bool() {
		t.Error("first Bool: got false, want true")
	}
	if d.Bool() {
		t.Error("second Bool: got true, want false")
	}
	if v := d.Opaque(5); string(v) != "abcde" {
		t.Errorf("Opaque: got %q, want abcde", v)
	}
	if v := d.String(100); v != "ñandú" {
		t.Errorf("String: got %q, want ñandú", v)
	}
	if v := d.Fixed(3); !bytes.Equal(v, []byte{1, 2, 3}) {
		t.Errorf("Fixed: got %v, want [1 2 3]", v)
	}
	if v := d.Uint32(); v != 9 {
		t.Errorf("Uint32 written by Raw: got %d, want 9", v)
	}

	if d.Err() != nil || d.Remaining() != 0 {
		t.Errorf("at the end: got %v with %d bytes left, want no error and none left", d.Err(), d.Remaining())
	}
}

// TestErrors reads items that are too short, too long or invalid. The first error must stick, and
// nothing may be read after it.
func TestErrors(t *testing.T) {
	tests := []struct {
		name string
		in   []byte
		read func(d *Decoder)
		want error
	}{
		{"uint32 of three bytes", []byte{0, 0, 0}, func(d *Decoder) { d.Uint32() }, ErrShort},
		{"uint64 of seven bytes", make([]byte, 7), func(d *Decoder) { d.Uint64() }, ErrShort},
		{"bool 2", []byte{0, 0, 0, 2}, func(d *Decoder) { d.Bool() }, ErrBadBool},
		{"opaque without its padding", []byte{0, 0, 0, 1, 7}, func(d *Decoder) { d.Opaque(10) }, ErrShort},
		{"opaque longer than the input", []byte{0, 0, 0, 9, 1, 2, 3, 4}, func(d *Decoder) { d.Opaque(100) }, ErrShort},
		{"opaque over the limit", []byte{0, 0, 0, 4, 1, 2, 3, 4}, func(d *Decoder) { d.Opaque(3) }, ErrTooLong},
		{
			"opaque of 4 GiB",
			[]byte{255, 255, 255, 255, 1, 2, 3, 4},
			func(d *Decoder) { d.Opaque(^uint32(0)) },
			ErrShort,
		},
		{"array over the limit", []byte{0, 0, 0, 3}, func(d *Decoder) { d.Count(2, 4) }, ErrTooLong},
		{"array that cannot be there", []byte{0, 0, 0, 3, 0, 0, 0, 0}, func(d *Decoder) { d.Count(1000, 4) }, ErrShort},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			d := NewDecoder(tt.in)
			tt.read(d)
			if !errors.Is(d.Err(), tt.want) {
				t.Fatalf("error %v, want %v", d.Err(), tt.want)
			}

			first := d.Err()
			d.Fail(errors.New("another"))
			number := d.Uint32()
			opaque := d.Opaque(1000)
			if number != 0 || opaque != nil || d.Err() != first {
				t.Errorf("reads after the error: got %d, %v, %v, want 0, nil, %v", number, opaque, d.Err(), first)
			}
		})
	}
}

// TestOpaqueAliases checks that payloads are not copied, and that appending to a payload cannot
// overwrite the bytes that follow it.
func TestOpaqueAliases(t *testing.T) {
	in := []byte{0, 0, 0, 4, 1, 2, 3, 4, 9, 9, 9, 9}
	p := NewDecoder(in).Opaque(4)
	in[4] = 77
	if p[0] != 77 {
		t.Error("the payload is a copy, want it to share the input's memory")
	}

	_ = append(p, 5)
	if in[8] != 9 {
		t.Error("an append to the payload reached the bytes behind it")
	}
}

// TestExtend fills space in the middle of a growing buffer.
func TestExtend(t *testing.T) {
	e := NewEncoder(make([]byte, 0, 8))
	e.Uint32(1)
	at := e.Len()
	e.Uint32(0)
	copy(e.Extend(5), "hello")
	e.PadAfter(5)
	e.PutUint32(at, 5)
	e.Uint32(2)

	d := NewDecoder(e.Bytes())
	before := d.Uint32()
	text := d.String(10)
	after := d.Uint32()
	if before != 1 || text != "hello" || after != 2 || d.Err() != nil {
		t.Errorf("decoded %d, %q, %d (error: %v), want 1, \"hello\", 2", before, text, after, d.Err())
	}

	e.Truncate(at)
	if e.Len() != 4 {
		t.Errorf("got %d bytes after Truncate, want 4", e.Len())
	}
}

// FuzzDecoder drives a decoder with a script of reads. The decoder must not panic or read past the
// end, and the decoded values must encode to the same bytes.
func FuzzDecoder(f *testing.F) {
	f.Add([]byte{0, 1, 2, 3, 4, 5}, []byte{0, 0, 0, 1, 0, 0, 0, 2, 'h', 'i', 0, 0, 0, 0, 0, 1})
	f.Add([]byte{4, 4, 6}, []byte{255, 255, 255, 255})

	f.Fuzz(func(t *testing.T, script, input []byte) {
		d := NewDecoder(input)
		var e Encoder
		for _, op := range script {
			end := e.Len()
			switch op % 7 {
			case 0:
				e.Uint32(d.Uint32())
			case 1:
				e.Uint64(d.Uint64())
			case 2:
				e.Bool(d.Bool())
			case 3:
				e.Opaque(d.Opaque(64))
			case 4:
				e.String(d.String(^uint32(0)))
			case 5:
				e.Fixed(d.Fixed(int(op) / 7))
			case 6:
				n := d.Count(1<<20, 4)
				if 4*n > d.Remaining() {
					t.Fatalf("Count let %d elements of 4 bytes pass with %d bytes left, want an error",
						n, d.Remaining())
				}
				e.Uint32(uint32(n))
			}
			if d.Err() != nil {
				e.Truncate(end)
				break
			}
		}

		if d.Offset() > len(input) {
			t.Fatalf("read %d bytes, want at most %d", d.Offset(), len(input))
		}
		if d.Err() == nil && d.Offset() != e.Len() {
			t.Fatalf("the values encode to %d bytes, want the %d that were read", e.Len(), d.Offset())
		}
		want := clearPadding(script, input[:min(e.Len(), len(input))])
		if got := e.Bytes(); d.Err() == nil && !bytes.Equal(got, want) {
			t.Fatalf("the values encode to %x, want %x", got, want)
		}
	})
}

// clearPadding returns the input with the padding of its opaque items zeroed, because a decoder
// ignores the padding's contents.
func clearPadding(script, in []byte) []byte {
	out := bytes.Clone(in)
	d := NewDecoder(out)
	zero := func(n int) {
		for i := range Pad(n) {
			out[d.Offset()-1-i] = 0
		}
	}

	for _, op := range script {
		switch op % 7 {
		case 0, 2, 6:
			d.Uint32()
		case 1:
			d.Uint64()
		case 3, 4:
			zero(len(d.Opaque(^uint32(0))))
		case 5:
			zero(len(d.Fixed(int(op) / 7)))
		}
	}
	return out
}

func BenchmarkDecodeWrite(b *testing.B) {
	var e Encoder
	e.Uint32(22)
	e.Fixed(make([]byte, 16))
	e.Uint64(4096)
	e.Opaque(make([]byte, 4096))
	in := e.Bytes()

	b.ReportAllocs()
	for b.Loop() {
		var d Decoder
		d.Reset(in)
		d.Uint32()
		d.Fixed(16)
		d.Uint64()
		if d.Opaque(1<<20) == nil {
			b.Fatalf("Opaque: got nil, %v, want the payload", d.Err())
		}
	}
}
