package serving

import (
	"testing"
	"time"

	"holdfast/internal/network/reach"
	"holdfast/test/nodetest"
)

// TestSilentNameServer serves a volume with host names in its client lists while no name server
// responds. Neither the nodes, which constantly probe the volume's address, nor clients that are
// allowed by network may be delayed.
func TestSilentNameServer(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.New(t, nodetest.Options{Exports: `
      - path: /data
        mode: "0777"
        clients:
          - {match: 10.0.0.0/8, options: [rw, no_root_squash, insecure]}
          - {match: web1.example.org, options: [rw, no_root_squash, insecure]}
      - path: /named
        clients:
          - {match: web2.example.org, options: [rw]}`})
		c.Net.SilenceNames(true)
		c.AddVolume()
		c.Leader()

		spec := c.Spec()
		for range 3 {
			prober := reach.Prober{Address: spec.MountAddrs()[0]}
			if err := prober.Probe(c.Context()); err != nil {
				t.Errorf("a node has no answer: %v", err)
			}
			prober.Close()
		}

		began := time.Now()
		c.MustWrite(c.Mount("4.1", "/data"), "f", []byte("x"))
		if took := time.Since(began); took > 100*time.Millisecond {
			t.Errorf("a client that is admitted by its network waited for %v, want at most 100ms", took)
		}
	})
}
