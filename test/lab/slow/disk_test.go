package slow

import (
	"bytes"
	"testing"
	"time"
)

func TestSchedule(t *testing.T) {
	const ms = time.Millisecond
	disk := &Disk{speed: Speed{Flush: 2 * ms, Seek: 8 * ms, BytesPerSecond: 100e6}}
	start := time.Now()

	for _, step := range []struct {
		what    string
		at, due time.Duration
		op      operation
		offset  uint64
		bytes   int
	}{
		{"a flush of an idle disk", 0, 2 * ms, flush, 0, 0},
		{"a small write fits in the cache", 10 * ms, 9 * ms, write, 0, 100e3},
		{"a flush waits for its transfer", 10 * ms, 13 * ms, flush, 0, 0},
		{"a large write does not fit", 20 * ms, 28 * ms, write, 100e3, 1e6},
		{"a read shares the bandwidth", 28 * ms, 31 * ms, read, 1.1e6, 100e3},
		{"a read elsewhere seeks", 40 * ms, 49 * ms, read, 0, 100e3},
		{"so does a write", 50 * ms, 57 * ms, write, 0, 100e3},
	} {
		if due := disk.schedule(start.Add(step.at), step.op, step.offset, step.bytes).Sub(start); due != step.due {
			t.Errorf("%s: due at %v, want %v", step.what, due, step.due)
		}
	}

	want := Counts{Flushes: 2, BytesWritten: 1.2e6, Seeks: 2, Reads: 2, BytesRead: 200e3}
	if got := disk.Counts(); got != want {
		t.Errorf("counts %+v, want %+v", got, want)
	}
}

func TestData(t *testing.T) {
	disk := &Disk{medium: make(memory, 8), size: 8}
	got := make([]byte, 5)
	want := []byte("\x00abcd")

	writeOK := disk.do(write, 4, []byte("ab"), []byte("cd"))
	readOK := disk.do(read, 3, got)
	if !writeOK || !readOK || !bytes.Equal(got, want) {
		t.Errorf("write ok: %v, read ok: %v, got %q, want both ok and %q", writeOK, readOK, got, want)
	}

	if disk.do(write, 7, []byte("ab")) || disk.do(read, 1<<63, got) {
		t.Error("a request beyond the end succeeded")
	}
}
