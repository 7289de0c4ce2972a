package buffers

import "testing"

func TestGet(t *testing.T) {
	for _, n := range []int{
		0, 1, MinBytes - 1, MinBytes, MinBytes + 200, 3 * MinBytes, 1<<20 + 300, 1<<20 + 1<<16, 1<<20 + 1<<16 + 1,
		8 << 20,
	} {
		for range 2000 { // until the buffer has become too short
			b := Get(n)
			if len(b) != n || cap(b) > n+n/16 {
				t.Fatalf("%d bytes with room for %d, want %d", len(b), cap(b), n)
			}
			if pool, _ := poolFor(n); pool == nil {
				break
			}
			Put(b[40:])
		}
	}
}

func TestReuse(t *testing.T) {
	again := 0
	for range 100 {
		b := Get(1<<20 + 300)
		if b[1000] == 1 {
			again++
		}

		// The buffer goes back without its first 100 bytes, which moves the mark to index 1000.
		b[1000] = 0
		b[1100] = 1
		Put(b[100:])
	}

	if again < 40 { // under the race detector, a pool drops one item in four
		t.Errorf("%d of 100 buffers were used again, want at least 40", again)
	}
}
