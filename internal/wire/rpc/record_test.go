package rpc

import (
	"bytes"
	"net"
	"slices"
	"testing"
)

// TestReadBufferGrows checks that a connection uses little memory while its calls are small, and
// loses no data when the first large call arrives.
func TestReadBufferGrows(t *testing.T) {
	ours, theirs := net.Pipe()
	defer ours.Close()
	small := callRecord(1, nil)
	large := callRecord(2, bytes.Repeat([]byte("data"), 5000))
	go func() {
		_, _ = theirs.Write(fragments(small, len(small)))
		_, _ = theirs.Write(slices.Concat(fragments(large, len(large)), fragments(small, len(small))))
	}()

	r := &NewConn(ours, ConnConfig{}).reader
	for i, want := range [][]byte{small, large, small} {
		if got, err := r.next(); err != nil || !bytes.Equal(got, want) {
			t.Fatalf("record %d: got %d bytes, %v, want the %d that were sent", i, len(got), err, len(want))
		}
		if size := r.buffer.Size(); (size == readBufferBytes) != (i > 0) {
			t.Errorf("the buffer has %d bytes after record %d, want it to grow to %d at record 1",
				size, i, readBufferBytes)
		}
	}
}
