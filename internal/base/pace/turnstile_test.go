package pace

import (
	"context"
	"net/netip"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// slowRound is the duration of a round on the node of overloaded.
const slowRound = 100 * time.Millisecond

// overload is a slow node in virtual time.
type overload struct {
	*Turnstile
	ctx     context.Context
	running sync.WaitGroup
}

// overloaded runs a test on a node that does minRound of work in each slowRound.
func overloaded(t *testing.T, meter *Meter, test func(t *testing.T, node *overload)) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	synctest.Test(t, func(t *testing.T) {
		node := &overload{Turnstile: NewTurnstile(), ctx: With(t.Context(), meter)}
		node.running.Go(func() { node.run(node.ctx, func() { time.Sleep(slowRound) }) })
		t.Cleanup(node.running.Wait)
		test(t, node)
	})
}

// repeat calls step from some goroutines until the test ends, and counts the calls.
func (o *overload) repeat(goroutines int, step func()) *atomic.Int64 {
	steps := new(atomic.Int64)
	for range goroutines {
		o.running.Go(func() {
			for o.ctx.Err() == nil {
				step()
				steps.Add(1)
			}
		})
	}
	return steps
}

func clientAddr(number int64) netip.Addr {
	return netip.AddrFrom4([4]byte{10, byte(number >> 16), byte(number >> 8), byte(number)})
}

// TestSharesAreEqual checks that neither many connections nor large requests enlarge a client's
// share, that the total does not fall with the load, and that connections are still accepted.
func TestSharesAreEqual(t *testing.T) {
	const rounds = 100
	for _, greedyConns := range []int{64, 3000} {
		overloaded(t, nil /* meter */, func(t *testing.T, node *overload) {
			const large = 8
			modest := node.repeat(32, func() { node.Pass(clientAddr(1), 1) })
			greedy := node.repeat(greedyConns, func() { node.Pass(clientAddr(2), 1) })
			bulk := node.repeat(32, func() { node.Pass(clientAddr(3), large) })
			accepted := node.repeat(1, node.PassConn)
			time.Sleep(rounds * slowRound)

			const share = rounds * int64(minRound) / 3
			for i, work := range []int64{modest.Load(), greedy.Load(), large * bulk.Load()} {
				if work < share*9/10 || work > share*12/10 {
					t.Errorf("%d connections: client %d got %d, want about %d", greedyConns, i+1, work, share)
				}
			}
			if want := rounds * int64(minRound/2/ConnCost); accepted.Load() < want {
				t.Errorf("%d connections were accepted, want %d", accepted.Load(), want)
			}
		})
	}
}

// TestNewAddressesStarveNoClient has a peer use another address for each request.
func TestNewAddressesStarveNoClient(t *testing.T) {
	overloaded(t, nil /* meter */, func(t *testing.T, node *overload) {
		const conns = 200
		var last atomic.Int64
		node.repeat(conns, func() { node.Pass(clientAddr(last.Add(1)), 1) })
		time.Sleep(slowRound / 2)
		served := node.repeat(1, func() { node.Pass(clientAddr(0), 4) })
		time.Sleep(200 * slowRound)

		if served.Load() < 10 {
			t.Errorf("the client was served %d times, want at least 10", served.Load())
		}
		node.requests.mu.Lock()
		defer node.requests.mu.Unlock()
		if known := len(node.requests.finish); known > 8*conns {
			t.Errorf("%d addresses are remembered for %d connections", known, conns)
		}
	})
}

func TestJobsComeLast(t *testing.T) {
	tests := []struct {
		name        string
		conns       int
		stalled     bool
		wantPercent int64
	}{
		{"a few clients", 2, false, 100},
		{"a backlog", 500, false, 20},
		{"a few clients under a quota", 2, true, 20},
		{"a quota without clients", 0, true, 100},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			meter := new(Meter)
			overloaded(t, meter, func(t *testing.T, node *overload) {
				if test.stalled {
					meter.Ticked(time.Now(), Timing{}) // the next tick never comes
				}
				began := time.Now()
				node.repeat(test.conns, func() {
					node.Pass(clientAddr(1), 1)
					time.Sleep(10 * time.Millisecond)
					if time.Since(began) > 5*time.Second {
						<-node.ctx.Done()
					}
				})
				steps := node.repeat(1, func() {
					node.Yield(node.ctx)
					time.Sleep(jobPeriod / 100)
				})

				expect := func(when string, percent int64) {
					steps.Store(0)
					time.Sleep(jobPeriod)
					if got := steps.Load(); got < percent-2 || got > percent+2 {
						t.Errorf("%s, the job ran for %d%% of the time, want %d%%", when, got, percent)
					}
				}
				time.Sleep(2 * time.Second)
				expect("during the load", test.wantPercent)
				time.Sleep(10 * time.Second)
				expect("after the load", 100)
			})
		})
	}
}

func TestResize(t *testing.T) {
	tests := []struct {
		size Cost
		took time.Duration
		want Cost
	}{
		{400, roundTime / 4, 500},
		{400, roundTime, 400},
		{400, 2 * roundTime, 200},
		{maxRound, 0, maxRound},
		{maxRound, time.Hour, minRound},
	}
	for _, test := range tests {
		if got := resize(test.size, test.took); got != test.want {
			t.Errorf("resize(%d, %v) = %d, want %d", test.size, test.took, got, test.want)
		}
	}
}

// TestMessagesOvertakeClients counts the requests that the real scheduler runs between the arrival
// of a message and its receipt.
func TestMessagesOvertakeClients(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	message := newProbe()
	defer message.close()

	node := &overload{Turnstile: NewTurnstile(), ctx: t.Context()}
	t.Cleanup(node.running.Wait)
	node.running.Go(func() { node.Run(node.ctx) })

	const cost = 64
	served := node.repeat(1000, func() { node.Pass(clientAddr(1), cost) })

	// Clients also run while the machine holds up a system call of this goroutine, so the median
	// counts.
	var ahead []int64
	for len(ahead) < 51 {
		before := served.Load()
		if err := message.sendAndReceive(); err != nil {
			t.Fatal(err)
		}
		if before > 0 {
			ahead = append(ahead, served.Load()-before)
		}
	}

	slices.Sort(ahead)
	if median, limit := ahead[len(ahead)/2], 4*int64(maxRound/cost); median > limit {
		t.Errorf("%d requests ran ahead of a message, want at most %d", median, limit)
	}
}
