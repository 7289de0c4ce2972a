package serving

import (
	"bytes"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"

	"holdfast/internal/node"
	"holdfast/internal/wire/nfsclient"
	"holdfast/test/nodetest"
)

// TestVolumeTakesLargeWrites reuses request buffers repeatedly while leadership moves and a node
// stops and restarts. No byte may end up in the wrong place.
func TestVolumeTakesLargeWrites(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{
			Tuning: node.Tuning{
				SegmentBytes:    8 << 20,
				CheckpointBytes: 16 << 20,
				RetainBytes:     16 << 20,
				RetainMaxBytes:  32 << 20,
			},
		})
		ctx := c.Context()

		var stop atomic.Bool
		var written atomic.Int64
		var writers sync.WaitGroup
		defer writers.Wait()
		defer stop.Store(true)

		for i, size := range []int{1 << 20, 128 << 10, 135_000, 128 << 10} {
			version := []string{"3", "4.1"}[i%2]
			client, err := c.TryMount(ctx, nfsclient.Config{Export: "/data", Version: version, IOBytes: 1 << 20})
			if err != nil {
				t.Fatal(err)
			}
			options := nfsclient.OpenOptions{Create: nfsclient.Guarded, Read: true, Write: true}
			file, err := client.Open(ctx, client.Root(), fmt.Sprint(i), options)
			if err != nil {
				t.Fatal(err)
			}

			writers.Go(func() {
				defer client.Close(ctx)
				got := make([]byte, size)
				for k := 0; !stop.Load(); k++ {
					want := bytes.Repeat([]byte{byte(i), byte(k), byte(k >> 8), 7}, size/4)
					off := uint64(k % 40 * size)
					err := file.Write(ctx, want, off)
					if err == nil {
						_, _, err = file.Read(ctx, got, off)
					}
					if err != nil || !bytes.Equal(got, want) {
						t.Errorf("write %d of client %d is not read back as written (error: %v)", k, i, err)
						return
					}
					written.Add(1)
				}
			})
		}

		busy := func() {
			until := written.Load() + 60
			nodetest.Await(t, func() bool { return written.Load() > until }, func() string {
				return "nothing is written"
			})
		}

		busy()
		c.Transfer(c.Other(c.Leader()))
		busy()
		away := c.Leader()
		c.MustStop(away)
		busy()
		c.Start(away)
		busy()

		stop.Store(true)
		writers.Wait()
		c.AwaitInSync(3)
		c.ExpectEqualReplicas()
	})
}
