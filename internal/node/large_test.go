package node

import (
	"bytes"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"

	"holdfast/internal/wire/nfsclient"
)

// TestVolumeTakesLargeWrites reuses request buffers repeatedly while leadership moves and a node
// stops and restarts. No byte may end up in the wrong place.
func TestVolumeTakesLargeWrites(t *testing.T) {
	c := newCluster(t, clusterOptions{
		tuning: tuning{segmentBytes: 8 << 20, checkpointBytes: 16 << 20, retainBytes: 16 << 20, retainMaxBytes: 32 << 20},
	}).startAll()
	ctx := c.context()
	var stop atomic.Bool
	var written atomic.Int64
	var writers sync.WaitGroup
	defer writers.Wait()
	defer stop.Store(true)
	for i, size := range []int{1 << 20, 128 << 10, 135_000, 128 << 10} {
		cl, err := nfsclient.Mount(ctx, nfsclient.Config{Address: c.addr, Export: "/data", Version: []string{"3", "4.1"}[i%2], IOBytes: 1 << 20})
		if err != nil {
			t.Fatal(err)
		}
		f, err := cl.Open(ctx, cl.Root(), fmt.Sprint(i), nfsclient.OpenOptions{Create: nfsclient.Guarded, Read: true, Write: true})
		if err != nil {
			t.Fatal(err)
		}
		writers.Go(func() {
			defer cl.Close(ctx)
			for k, got := 0, make([]byte, size); !stop.Load(); k++ {
				want, off := bytes.Repeat([]byte{byte(i), byte(k), byte(k >> 8), 7}, size/4), uint64(k%40*size)
				err := f.Write(ctx, want, off, nfsclient.FileSync)
				if err == nil {
					_, _, err = f.Read(ctx, got, off)
				}
				if err != nil || !bytes.Equal(got, want) {
					t.Errorf("write %d of client %d does not come back: %v", k, i, err)
					return
				}
				written.Add(1)
			}
		})
	}
	busy := func() {
		until := written.Load() + 60
		await(t, testTimeout, func() bool { return written.Load() > until }, func() string { return "nothing is written" })
	}
	busy()
	c.transfer(c.other(c.leader()))
	busy()
	away := c.leader()
	c.mustStop(away)
	busy()
	c.start(away)
	busy()
	stop.Store(true)
	writers.Wait()
	c.inSync(3)
	c.equal()
}
