package damage

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"holdfast/client/api"
	"holdfast/internal/wire/nfsclient"
	"holdfast/test/nodetest"
)

// TestCheckDuringRebuild runs a check while a node is receiving a snapshot. The check must finish
// and must never report replicas as equal without having read them.
func TestCheckDuringRebuild(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{})
		client := c.Mount("4.1", "/data")
		away := c.Other(c.Leader())
		c.AwaitInSync(3)
		_, before, err := c.View(c.Leader())
		if err != nil {
			t.Fatal(err)
		}

		c.MustStop(away)
		content := make([]byte, 64<<10)
		for i := range 80 {
			c.MustWrite(client, fmt.Sprintf("f%d", i), content)
		}
		nodetest.Await(t, func() bool {
			_, v, err := c.View(c.Leader())
			return err == nil && v.Raft.First > before.Raft.Last+1
		}, func() string { return "the leader's log is not truncated" })

		c.Start(away)
		ctx, cancel := context.WithTimeout(c.Context(), nodetest.Timeout)
		result, err := c.Leader().API().Check(ctx, "v")
		cancel()
		if err != nil {
			t.Fatal(err)
		}

		if result.Equal == (len(result.Missing) > 0) || len(result.Replicas) != 3 {
			t.Errorf("Check: got %+v, want 3 replicas, equal if and only if none is missing", result)
		}
		t.Logf("equal %t, missing %v", result.Equal, result.Missing)
		c.ExpectEqualReplicas()
	})
}

// TestCheckContinues removes the leader during running checks, once by a transfer and once by
// killing it. The node that received the request restarts the check on the next leader.
func TestCheckContinues(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{})
		c.MustWrite(c.Mount("4.1", "/data"), "file", []byte("data"))

		itself := func(leader *nodetest.Node) *nodetest.Node { return leader }
		move := func(leader *nodetest.Node) { c.Transfer(c.Other(leader)) }
		kill := func(leader *nodetest.Node) { c.Kill(leader) }
		for _, tt := range []struct {
			name        string
			ask         func(leader *nodetest.Node) *nodetest.Node
			depose      func(leader *nodetest.Node)
			wantMissing bool
		}{
			{"moved, asked at the leader", itself, move, false},
			{"moved, asked elsewhere", c.Other, move, false},
			{"killed, asked elsewhere", c.Other, kill, true},
		} {
			t.Log(tt.name)
			c.AwaitInSync(3)
			leader := c.Leader()

			type outcome struct {
				result api.CheckResult
				err    error
			}
			done := make(chan outcome, 1)
			go func() {
				result, err := tt.ask(leader).API().Check(c.Context(), "v")
				done <- outcome{result, err}
			}()

			// The request has arrived by then, but the digests come only with the next heartbeats.
			time.Sleep(5 * time.Millisecond)
			if len(done) > 0 {
				t.Fatalf("the check has ended with %+v, want it still running", <-done)
			}

			tt.depose(leader)
			got := <-done
			finished := got.err == nil && len(got.result.Replicas) == 3
			missing := len(got.result.Missing) > 0
			wantEqual := !tt.wantMissing
			if !finished || got.result.Equal != wantEqual || missing != tt.wantMissing {
				t.Errorf("Check: got %+v, %v, want 3 replicas, equal %t, one missing %t",
					got.result, got.err, wantEqual, tt.wantMissing)
			}

			if !leader.Running() {
				c.Start(leader)
			}
		}
	})
}

// TestCheckUnderLoad compares the replicas while clients continuously overwrite files.
func TestCheckUnderLoad(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{})

		// Static data ensures that reading takes longer than the interval between two writes.
		client := c.Mount("4.1", "/data")
		large, err := client.Open(c.Context(), client.Root(),
			"large", nfsclient.OpenOptions{Create: nfsclient.Unchecked})
		if err != nil {
			t.Fatal(err)
		}
		for i := range 48 {
			if err := large.Write(c.Context(), make([]byte, 1<<20), uint64(i)<<20); err != nil {
				t.Fatal(err)
			}
		}

		ctx, stop := context.WithCancel(c.Context())
		defer stop()

		var writers sync.WaitGroup
		var written sync.WaitGroup
		const files = 10
		for i := range files {
			client := c.Mount([]string{"4.1", "3"}[i%2], "/data")
			written.Add(1)
			writers.Go(func() {
				done := sync.OnceFunc(written.Done)
				defer done()
				file, err := client.Open(ctx, client.Root(), fmt.Sprint("f", i),
					nfsclient.OpenOptions{Create: nfsclient.Unchecked})
				if err != nil {
					t.Errorf("open: %v", err)
					return
				}

				content := make([]byte, 128<<10)
				for n := 0; ctx.Err() == nil; n++ {
					content[n%len(content)]++
					if err := file.Write(ctx, content, 0); err != nil && ctx.Err() == nil {
						t.Errorf("a write during the check: got %v, want success", err)
						return
					}
					done()
				}
			})
		}

		written.Wait()
		result, err := c.Leader().API().Check(c.Context(), "v")
		stop()
		writers.Wait()

		if err != nil || !result.Equal || len(result.Replicas) != 3 {
			t.Errorf("Check: got %+v, %v, want 3 equal replicas", result, err)
		}
		c.ExpectEqualReplicas()
	})
}

// TestCheckEndsWithReplica closes the leader's replica, but not its node, while a check waits for
// another copy.
func TestCheckEndsWithReplica(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{})
		c.AwaitInSync(3)
		leader := c.Leader()
		reconnect := c.Isolate(c.Other(leader))
		defer reconnect()

		ctx, cancel := context.WithTimeout(c.Context(), time.Minute)
		defer cancel()
		done := make(chan error, 1)
		go func() {
			_, err := leader.API().Check(ctx, "v")
			done <- err
		}()
		synctest.Wait()

		_, err := leader.API().DeleteVolume(ctx, "v")
		c.Must(err)
		nodetest.WantRefusal(t, "the check", <-done, "not found")
	})
}
