package store

import (
	"bytes"
	"testing"
)

func FuzzReadStream(f *testing.F) {
	var b bytes.Buffer
	w := NewStreamWriter(&b)
	for i := range 100 {
		w.Add([]byte{byte(i)}, bytes.Repeat([]byte{1}, i))
	}
	if _, err := w.Close(); err != nil {
		f.Fatal(err)
	}

	f.Add(b.Bytes())
	f.Add([]byte(streamMagic + "\x00\x00\x00\x00"))

	f.Fuzz(func(t *testing.T, stream []byte) {
		total := 0
		_ = ReadStream(bytes.NewReader(stream), func(k, v []byte) error {
			total += len(k) + len(v)
			return nil
		})
		if total > len(stream) {
			t.Fatalf("got %d bytes of pairs, want at most the stream's %d", total, len(stream))
		}
	})
}
