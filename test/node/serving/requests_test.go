package serving

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"holdfast/internal/cluster"
	"holdfast/internal/wire/nfsclient"
	"holdfast/test/nodetest"
)

// BenchmarkRequests sends requests to a single node, one at a time. The allocations include both
// client and server.
func BenchmarkRequests(b *testing.B) {
	c := nodetest.NewWithVolume(b, nodetest.Options{Roles: []cluster.Role{cluster.RoleData}})
	ctx := b.Context()
	client := c.Mount("3", "/data")
	file, err := client.Open(ctx, client.Root(), "f", nfsclient.OpenOptions{Create: nfsclient.Unchecked})
	if err != nil {
		b.Fatal(err)
	}

	content := make([]byte, 4<<10)
	if err := file.Write(ctx, content, 0); err != nil {
		b.Fatal(err)
	}

	for _, request := range []struct {
		name string
		send func() error
	}{
		{"GETATTR", func() error {
			_, err := client.GetAttr(ctx, client.Root())
			return err
		}},
		{"READ", func() error {
			_, _, err := file.Read(ctx, content, 0)
			return err
		}},
		{"WRITE", func() error { return file.Write(ctx, content, 0) }},
	} {
		b.Run(request.name, func(b *testing.B) {
			b.ReportAllocs()
			for b.Loop() {
				if err := request.send(); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}

// BenchmarkBusyNeighbor measures one client's writes and reads while another client lists a large
// directory on 16 connections.
func BenchmarkBusyNeighbor(b *testing.B) {
	const files, connections = 20000, 16
	c := nodetest.NewWithVolume(b, nodetest.Options{})
	c.Leader()
	ctx := b.Context()
	client := c.Mount("3", "/data")

	var group errgroup.Group
	group.SetLimit(32)
	for i := range files {
		group.Go(func() error {
			_, err := client.Mkdir(ctx, client.Root(), strconv.Itoa(i), 0o755)
			return err
		})
	}
	if err := group.Wait(); err != nil {
		b.Fatal(err)
	}

	for _, listers := range []int{0, connections} {
		b.Run(fmt.Sprint("listers=", listers), func(b *testing.B) {
			ctx, stop := context.WithCancel(ctx)
			var running sync.WaitGroup
			defer running.Wait()
			defer stop()

			var listed atomic.Int64
			count := func(nfsclient.DirEntry) error {
				listed.Add(1)
				return nil
			}
			for range listers {
				busy, err := c.TryMount(ctx, nfsclient.Config{Export: "/data", From: netip.MustParseAddr("127.0.0.2")})
				if err != nil {
					b.Fatal(err)
				}
				running.Go(func() {
					defer busy.Close(b.Context())
					for {
						if err := busy.ReadDir(ctx, busy.Root(), true /* attrs */, count); err != nil {
							return
						}
					}
				})
			}

			var waits []time.Duration
			for b.Loop() {
				began := time.Now()
				c.MustWrite(client, "file", []byte("data"))
				c.MustRead(client, "file", []byte("data"))
				waits = append(waits, time.Since(began))
			}

			slices.Sort(waits)
			b.ReportMetric(waits[len(waits)*99/100].Seconds()*1000, "p99-ms")
			b.ReportMetric(waits[len(waits)-1].Seconds()*1000, "max-ms")
			b.ReportMetric(float64(listed.Load())/b.Elapsed().Seconds(), "listed/s")
		})
	}
}
