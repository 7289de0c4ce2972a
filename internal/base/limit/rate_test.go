package limit

import (
	"net"
	"testing"
	"time"
)

func TestRate(t *testing.T) {
	now := time.Unix(1, 0)
	p := NewRate(3)
	p.now = func() time.Time { return now }
	allowed := func(from string) (n int) {
		for range 10 {
			if p.Allow(&net.TCPAddr{IP: net.ParseIP(from)}) {
				n++
			}
		}
		return n
	}

	if n := allowed("192.0.2.1"); n != 3 {
		t.Errorf("allowed %d connections of one address, want 3", n)
	}
	if n := allowed("192.0.2.2"); n != 3 {
		t.Errorf("allowed %d connections of another address, want 3", n)
	}

	now = now.Add(time.Second)
	if n := allowed("192.0.2.1"); n != 3 || len(p.opened) != 1 {
		t.Errorf("a second later: allowed %d connections and kept %d addresses, want 3 and 1", n, len(p.opened))
	}
}
