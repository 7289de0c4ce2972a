package memory

import (
	"context"
	"math/rand/v2"
	"net/netip"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"holdfast/internal/base/resources"
)

func client(volume, host int) Owner {
	return Owner{Group: uint32(volume), Client: netip.AddrFrom4([4]byte{10, 0, 0, byte(host)})}
}

// TestStuckOwners has owners take all that they can, and wait for more. Others must still get their
// turn, also when the rest of the pool is busy.
func TestStuckOwners(t *testing.T) {
	for _, test := range []struct {
		name     string
		stuck    func(i int) Owner
		wantHeld int
		other    Owner
	}{
		{"a client, and another on its volume", func(int) Owner { return client(1, 1) }, 51, client(1, 2)},
		{"a client, and its other volume", func(int) Owner { return client(1, 1) }, 51, client(2, 1)},
		{"a volume", func(i int) Owner { return client(1, i) }, 76, client(2, 1)},
		{"a client on all volumes", func(i int) Owner { return client(i, 1) }, 76, client(1, 2)},
		{"an owner without a client", func(int) Owner { return Owner{Group: 1} }, 76, Owner{Group: 2}},
	} {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				pool := NewPool(100)
				for i := range 200 {
					go pool.Acquire(test.stuck(i), 1, t.Context().Done())
					synctest.Wait()
				}
				if held := pool.Used(); held != test.wantHeld {
					t.Errorf("the stuck owners hold %d bytes, want %d", held, test.wantHeld)
				}

				pool.Overdraw(Owner{Group: 999}, 99-pool.Used())
				if !pool.TryAcquire(test.other, 1) {
					t.Error("another owner did not get the last byte")
				}
			})
		})
	}
}

func TestSmallDoesNotOvertakeLarge(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		pool := NewPool(10)
		pool.Overdraw(client(1, 1), 5)
		giveUp := make(chan struct{})
		go pool.Acquire(client(2, 2), 6, giveUp)
		synctest.Wait()
		go pool.Acquire(client(3, 3), 1, nil /* done */)
		synctest.Wait()
		if used := pool.Used(); used != 5 {
			t.Errorf("%d bytes are in use while the first waiter does not fit, want 5", used)
		}

		close(giveUp)
		synctest.Wait()
		if used := pool.Used(); used != 6 {
			t.Errorf("%d bytes are in use after it gave up, want 6", used)
		}
	})
}

// TestLargeGetsItsTurn keeps a volume at its share with small requests.
func TestLargeGetsItsTurn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		pool := NewPool(100)
		for host := range 76 {
			pool.Overdraw(client(1, host), 1)
		}
		go pool.Acquire(client(1, 100), 8, t.Context().Done())
		synctest.Wait()

		pool.Release(client(1, 0), 1)
		if pool.TryAcquire(client(1, 0), 1) || pool.HasWaiters() {
			t.Error("a small request has overtaken the large one")
		}
	})
}

// TestPoolUnderLoad checks that the limit holds, every waiter is served, and nothing is left over.
func TestPoolUnderLoad(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const size = 100
		pool := NewPool(size)
		var users sync.WaitGroup
		for seed := range uint64(50) {
			users.Go(func() {
				random := rand.New(rand.NewPCG(seed, 0))
				for range 50 {
					owner := client(random.IntN(3), random.IntN(8))
					bytes := 1 + random.IntN(1+random.IntN(size+20))
					pool.Acquire(owner, bytes, nil /* done */)
					if used := pool.Used(); used > max(size, bytes) {
						t.Errorf("%d bytes are in use, want at most %d", used, size)
					}
					time.Sleep(time.Duration(random.IntN(1000)))
					pool.Release(owner, bytes)
				}
			})
		}
		users.Wait()
		if pool.Used() != 0 || len(pool.accounts) != 0 {
			t.Errorf("%d bytes and %d accounts are left, want none", pool.Used(), len(pool.accounts))
		}
	})
}

func TestPlan(t *testing.T) {
	type mebibytes struct{ cache, requests, raftWindow int }
	for _, test := range []struct {
		name      string
		available resources.Memory
		settings  Settings
		want      mebibytes
	}{
		{"unknown", resources.Memory{}, Settings{}, mebibytes{96, 256, 32}},
		{"large", resources.Memory{Machine: 12 << 30}, Settings{}, mebibytes{384, 1024, 32}},
		{"huge", resources.Memory{Machine: 768 << 30}, Settings{}, mebibytes{4096, 65536, 32}},
		{"cgroup", resources.Memory{Machine: 12 << 30, Max: 256 << 20}, Settings{}, mebibytes{32, 21, 8}},
		{"GOMEMLIMIT", resources.Memory{Max: 1 << 30}, Settings{GoLimit: 256 << 20}, mebibytes{32, 21, 8}},
		{"explicit", resources.Memory{High: 256 << 20}, Settings{InflightBytes: 48 << 20}, mebibytes{32, 64, 8}},
		{"too little", resources.Memory{Max: 1 << 20}, Settings{}, mebibytes{16, 10, 4}},
	} {
		plan := NewPlan(test.available, test.settings)
		got := mebibytes{plan.Cache(96<<20) >> 20, plan.Requests.size >> 20, plan.RaftWindow(32<<20) >> 20}
		if got != test.want {
			t.Errorf("%s: got %+v, want %+v", test.name, got, test.want)
		}
	}
}

// TestJobs checks that backups wait for each other, but that other jobs do not wait for them.
func TestJobs(t *testing.T) {
	plan := NewPlan(resources.Memory{Max: 256 << 20}, Settings{})
	noWait, cancel := context.WithCancel(t.Context())
	cancel()
	for i, step := range []struct {
		job  Job
		runs bool
	}{{Backup, true}, {Backup, false}, {Restore, true}, {Copier, true}, {BlockFetch, true}} {
		if _, err := plan.Reserve(noWait, step.job, 20<<20); (err == nil) != step.runs {
			t.Errorf("job %d: got error %v, want it to run: %t", i, err, step.runs)
		}
	}
}

func TestExtrasAreLimitedOnLargeNodes(t *testing.T) {
	const bytes = 32 << 20
	plan := NewPlan(resources.Memory{Max: Ample}, Settings{})

	var releases []func()
	for range 100 {
		if release, ok := plan.TryExtra(MirrorSender, bytes); ok {
			releases = append(releases, release)
		}
	}
	if len(releases) != 4 {
		t.Fatalf("%d jobs got their buffers, want 4", len(releases))
	}

	releases[0]()
	if _, ok := plan.TryExtra(MirrorSender, bytes); !ok {
		t.Error("a job did not get the buffers that another has released")
	}
}

func TestCheck(t *testing.T) {
	for _, test := range []struct {
		limit   uint64
		witness bool
		volumes int
		enough  bool
	}{
		{256 << 20, false, 20, true},
		{256 << 20, false, 40, false},
		{64 << 20, false, 1, false},
		{64 << 20, true, 1, true},
		{32 << 20, true, 1, false},
	} {
		if err := Check(test.limit, test.witness, test.volumes); (err == nil) != test.enough {
			t.Errorf("%+v: got %v", test, err)
		}
	}
}

func TestCloseGroup(t *testing.T) {
	plan := &Plan{Requests: NewPool(10)}
	plan.Requests.Overdraw(client(1, 1), 3)
	plan.Requests.Overdraw(client(1, 2), 3)
	plan.Requests.Overdraw(client(2, 1), 2)

	plan.CloseGroup(1)
	plan.Requests.Release(client(1, 1), 3) // A request may still end.
	if used := plan.Requests.Used(); used != 2 {
		t.Errorf("%d bytes are in use, want the other group's 2", used)
	}
}
