package node

import (
	"context"
	"net"
	"testing"
	"time"

	"holdfast/internal/base/clock/clocktest"
	"holdfast/internal/network/reach"
)

// TestSilentNameServer serves a volume with host names in its client lists while no name server
// responds. Neither the nodes, which constantly probe the volume's address, nor clients that are
// allowed by network may be delayed.
func TestSilentNameServer(t *testing.T) {
	checkGoroutines(t)
	over := make(chan struct{})
	t.Cleanup(func() { close(over) })
	useNameServer(t, func(ctx context.Context, _, _ string) (net.Conn, error) {
		select {
		case <-ctx.Done():
		case <-over: // the resolver outlives its callers
		}
		return nil, context.DeadlineExceeded
	})
	c := newCluster(t, clusterOptions{exports: `
      - path: /data
        mode: "0777"
        clients:
          - {match: 127.0.0.0/8, options: [rw, no_root_squash, insecure]}
          - {match: web1.example.org, options: [rw, no_root_squash, insecure]}
      - path: /named
        clients:
          - {match: web2.example.org, options: [rw]}`}).startAll()
	c.leader()
	spec := c.spec()
	for range 3 {
		a := reach.Prober{Address: spec.MountAddrs()[0]}
		if err := a.Probe(c.context()); err != nil {
			t.Errorf("a node has no answer: %v", err)
		}
		a.Close()
	}
	clock := clocktest.Start(t)
	c.mustWrite(c.mount("4.1", "/data"), "f", []byte("x"))
	if took := clock.Stop(); took > 1500*time.Millisecond {
		t.Errorf("a client that is let in by its network waited for %v", took)
	}
}
