package node

import (
	"context"
	"fmt"
	"sync"
	"testing"

	"holdfast/internal/admin/api"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/wire/nfsclient"
)

// TestCheckDuringRebuild runs a check while a node is receiving a snapshot. The check must finish
// and must never report replicas as equal without having read them.
func TestCheckDuringRebuild(t *testing.T) {
	long(t)
	checkGoroutines(t)
	c := newCluster(t, clusterOptions{}).startAll()
	cl := c.mount("4.1", "/data")
	away := c.other(c.leader())
	c.inSync(3)
	_, before, err := c.view(c.leader())
	if err != nil {
		t.Fatal(err)
	}
	c.mustStop(away)
	content := make([]byte, 64<<10)
	for i := range 80 {
		c.mustWrite(cl, fmt.Sprintf("f%d", i), content)
	}
	await(t, testTimeout, func() bool {
		_, v, err := c.view(c.leader())
		return err == nil && v.First > before.Last+1
	}, func() string { return "the log does not go" })
	c.start(away)
	ctx, cancel := context.WithTimeout(context.Background(), testTimeout)
	res, err := peerapi.NewClient(c.leader().dir).Check(ctx, "v")
	cancel()
	if err != nil {
		t.Fatal(err)
	}
	if res.Equal == (len(res.Missing) > 0) || len(res.Replicas) != 3 {
		t.Errorf("%+v", res)
	}
	t.Logf("equal %t, missing %v", res.Equal, res.Missing)
	c.equal()
}

// TestCheckContinues removes the leader during running checks, once by a transfer and once by
// killing it. The node that received the request restarts the check on the next leader.
func TestCheckContinues(t *testing.T) {
	long(t)
	c := newCluster(t, clusterOptions{processes: true}).startAll()
	cl := c.mount("4.1", "/data")
	// The file is large enough for the test to observe the check reading it.
	large, err := cl.Open(c.context(), cl.Root(), "large", nfsclient.OpenOptions{Create: nfsclient.Unchecked})
	if err != nil {
		t.Fatal(err)
	}
	for i := range 24 {
		if err := large.Write(c.context(), make([]byte, 1<<20), uint64(i)<<20, nfsclient.FileSync); err != nil {
			t.Fatal(err)
		}
	}
	for _, tt := range []struct {
		name      string
		ask       func(leader *testNode) *testNode
		take      func(leader *testNode)
		restarted bool
	}{
		{"moved, asked at the leader", func(leader *testNode) *testNode { return leader }, func(leader *testNode) { c.transfer(c.other(leader)) }, false},
		{"moved, asked elsewhere", c.other, func(leader *testNode) { c.transfer(c.other(leader)) }, false},
		{"killed, asked elsewhere", c.other, c.kill, true},
	} {
		t.Run(tt.name, func(t *testing.T) {
			c.inSync(3)
			leader := c.leader()
			type outcome struct {
				res api.CheckResult
				err error
			}
			var done chan outcome
			await(t, testTimeout, func() bool {
				if done == nil || len(done) > 0 { // or the check finished before it was observed
					asked := make(chan outcome, 1)
					done = asked
					go func() {
						res, err := tt.ask(leader).api().Check(c.context(), "v")
						asked <- outcome{res, err}
					}()
				}
				_, v, err := c.view(leader)
				return err == nil && v.Check != ""
			}, func() string { return "the check does not begin" })
			tt.take(leader)
			o := <-done
			if o.err != nil || len(o.res.Replicas) != 3 || o.res.Equal == tt.restarted || (len(o.res.Missing) > 0) != tt.restarted {
				t.Errorf("%+v, %v", o.res, o.err)
			}
			if !leader.running() {
				c.start(leader)
			}
		})
	}
}

// TestCheckUnderLoad compares the replicas while clients continuously overwrite files.
func TestCheckUnderLoad(t *testing.T) {
	long(t)
	checkGoroutines(t)
	c := newCluster(t, clusterOptions{}).startAll()
	// Static data ensures that reading takes longer than the interval between two writes.
	cl := c.mount("4.1", "/data")
	large, err := cl.Open(c.context(), cl.Root(), "large", nfsclient.OpenOptions{Create: nfsclient.Unchecked})
	if err != nil {
		t.Fatal(err)
	}
	for i := range 48 {
		if err := large.Write(c.context(), make([]byte, 1<<20), uint64(i)<<20, nfsclient.FileSync); err != nil {
			t.Fatal(err)
		}
	}
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	var writers sync.WaitGroup
	var written sync.WaitGroup
	const files = 10
	for i := range files {
		cl := c.mount([]string{"4.1", "3"}[i%2], "/data")
		written.Add(1)
		writers.Go(func() {
			done := sync.OnceFunc(written.Done)
			defer done()
			f, err := cl.Open(ctx, cl.Root(), fmt.Sprint("f", i), nfsclient.OpenOptions{Create: nfsclient.Unchecked})
			if err != nil {
				t.Errorf("open: %v", err)
				return
			}
			content := make([]byte, 128<<10)
			for n := 0; ctx.Err() == nil; n++ {
				content[n%len(content)]++
				if err := f.Write(ctx, content, 0, nfsclient.FileSync); err != nil && ctx.Err() == nil {
					t.Errorf("write: %v", err)
					return
				}
				done()
			}
		})
	}
	written.Wait()
	res, err := c.leader().api().Check(c.context(), "v")
	stop()
	writers.Wait()
	if err != nil || !res.Equal || len(res.Replicas) != 3 {
		t.Errorf("%+v, %v", res, err)
	}
	c.equal()
}
