package volumeserver

import (
	"testing"
	"time"
)

func TestReadsSlowly(t *testing.T) {
	for _, tt := range []struct {
		name  string
		every int // every nth read is slow
		want  bool
	}{{"all", 1, true}, {"a tenth", 10, true}, {"a hundredth", 100, false}} {
		var c clientConn
		for i := range 1001 {
			took := 20 * time.Microsecond
			if i%tt.every == 0 {
				took = 2 * time.Millisecond
			}
			c.noteRead(took)
		}

		if got := c.readsSlowly(); got != tt.want {
			t.Errorf("%s of the reads are slow: readsSlowly is %v, want %v", tt.name, got, tt.want)
		}
	}
}
