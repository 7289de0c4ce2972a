package paircontrol

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/admin/peerapi/apitest"
	"holdfast/internal/base/clusterversion"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/cluster/event"
	"holdfast/internal/failover/pair"
	"holdfast/internal/raft/core"
)

// bubbleClock follows the time of a synctest bubble. It starts above 0, which means "never".
type bubbleClock struct{ boot time.Time }

func newClock() bubbleClock              { return bubbleClock{time.Now().Add(-time.Hour)} }
func (c bubbleClock) MonotonicNS() int64 { return int64(time.Since(c.boot)) }
func (bubbleClock) Random() uint64       { return 1 }

// The fencing devices of nodes a and b.
var (
	power = [2]config.Fence{
		{Agent: "fence_test", With: []string{"plug=a"}},
		{Agent: "fence_test", With: []string{"plug=b"}},
	}
	disk = [2]config.Fence{
		{Agent: config.FenceByDisk, With: []string{"device=/dev/at-a"}},
		{Agent: config.FenceByDisk, With: []string{"device=/dev/at-b"}},
	}
	noDevice [2]config.Fence
)

var voucher = core.Voucher{Index: 7, Term: 1}

// world is the environment of node a's controller: its Raft member, the cluster and node b.
type world struct {
	*Controller
	ctx   context.Context // the test's context
	state *cluster.State

	mu     sync.Mutex
	member core.PairStatus
	leader uint64
	silent bool          // node b does not respond
	delay  time.Duration // delay of node b's responses
	calls  []string      // the controller's calls, in order
}

// start runs the controller of node a. setup, unless nil, changes the world first.
func start(t *testing.T, devices [2]config.Fence, setup func(*world)) *world {
	env := &world{
		ctx:    t.Context(),
		member: core.PairStatus{Voucher: voucher, SilentFor: time.Hour},
		state: &cluster.State{Version: clusterversion.Newest, Nodes: []cluster.Node{
			{Number: 1, Name: "a", Role: cluster.RoleData, Fence: devices[0]},
			{Number: 2, Name: "b", Role: cluster.RoleData, Fence: devices[1]},
		}},
	}
	if setup != nil {
		setup(env)
	}

	env.Controller = New(Config{
		Self: 1, Name: "a", Cluster: env, Peers: env, Clock: newClock(), Log: slog.New(slog.DiscardHandler),
		Members:       func() map[uint32]pair.Member { return map[uint32]pair.Member{cluster.OwnGroup: env} },
		Unusable:      func() []uint32 { return nil },
		SetPoweredOff: func(node uint64) { env.record(fmt.Sprint("off ", node)) },
		Mute:          sync.OnceFunc(func() { env.record("mute") }),
		Fail:          func(error) { env.record("fail") },
		Note:          func(event.Event) { env.record("event") },
	})

	var running sync.WaitGroup
	running.Go(func() { env.Run(t.Context()) })
	t.Cleanup(running.Wait)
	return env
}

func (w *world) with(f func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	f()
}

func (w *world) record(call string) { w.with(func() { w.calls = append(w.calls, call) }) }

// expect checks what the controller has done since the last check.
func (w *world) expect(t *testing.T, want ...string) {
	t.Helper()
	synctest.Wait()

	var got []string
	w.with(func() {
		got = w.calls
		w.calls = nil
	})
	if !slices.Equal(got, want) {
		t.Fatalf("the controller did %q, want %q", got, want)
	}
}

func (w *world) State() *cluster.State { return w.state }
func (w *world) Leader() uint64        { return w.leader }

// Client returns node b, which asks a question of its own whenever it answers one.
func (w *world) Client(uint64, string) (*peerapi.Client, error) {
	return apitest.Client(w.ctx, func(pair.Question) (pair.Response, error) {
		var silent bool
		var delay time.Duration
		w.with(func() {
			silent = w.silent
			delay = w.delay
		})
		if silent {
			return pair.Response{}, apitest.ErrSilent
		}

		devices := w.Answer(pair.Question{Incarnation: "life-of-b"}).Devices
		time.Sleep(delay)
		return pair.Response{
			Incarnation: "life-of-b",
			Devices:     devices,
			Key:         "b",
			Fit:         true,
			Vouchers:    map[uint32]core.Voucher{cluster.OwnGroup: voucher},
		}, nil
	}), nil
}

func (w *world) PairStatus() (status core.PairStatus) {
	w.with(func() { status = w.member })
	return status
}

// move changes the member's state if it is in state from, and reports whether it was.
func (w *world) move(from, to core.PairState) bool {
	w.mu.Lock()
	defer w.mu.Unlock()

	if w.member.State != from {
		return false
	}
	w.member.State = to
	return true
}

func (w *world) RevokeVouchers() { w.move(core.PairReady, core.PairBehind) }
func (w *world) Resume()         { w.move(core.PairWaits, core.PairAlone) }

func (w *world) Redeem(core.Voucher) bool {
	w.move(core.PairBehind, core.PairReady)
	return w.PairStatus().State == core.PairReady
}

func (w *world) ContinueAlone() bool {
	w.record("alone")
	return w.move(core.PairReady, core.PairAlone)
}

var registered = pair.Disk{Registration: "first", Key: "a", Others: []string{"b"}}

// report plays the process that operates the devices, until it gets an order to fence or a minute
// has passed.
func (w *world) report() pair.Order {
	var order pair.Order
	end := time.Now().Add(time.Minute)
	for order.Fence == "" && time.Now().Before(end) {
		order = w.HandleReport(pair.Report{Disk: registered})
		time.Sleep(askEvery)
	}
	return order
}

func TestFencesBeforeGoingAlone(t *testing.T) {
	for _, tt := range []struct {
		name         string
		devices      [2]config.Fence
		use          config.Fence
		fenced, back []string
	}{
		{"power switch", power, power[1], []string{"alone", "off 2", "event"}, []string{"off 0"}},
		// A machine that has lost its key still runs, so it must not be reported as off.
		{"shared disk", disk, disk[0], []string{"alone", "event"}, nil},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := start(t, tt.devices, nil)
				if order := w.report(); order.Fence != "" {
					t.Fatalf("while the partner answers: got the order %+v, want no fencing", order)
				}

				w.with(func() { w.silent = true })
				order := w.report()
				if order.Fence == "" || !slices.Equal(order.Device.With, tt.use.With) {
					t.Fatalf("the order is %+v, want one for %v", order, tt.use)
				}
				w.HandleReport(pair.Report{Disk: registered, Order: order.Fence})
				w.expect(t) // the device has failed

				order = w.report()
				w.HandleReport(pair.Report{Disk: registered, Order: order.Fence, Done: true})
				w.expect(t, tt.fenced...)

				w.with(func() { w.silent = false })
				time.Sleep(2 * askTimeout)
				w.expect(t, tt.back...)
			})
		})
	}
}

func TestStartedNodeDoesNotFence(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := start(t, power, func(w *world) { w.silent = true })
		if order := w.report(); order.Fence != "" {
			t.Errorf("without ever hearing the partner: got the order %+v, want no fencing", order)
		}
		if faults := w.Faults(w.state); len(faults) != 1 || faults[0].Kind != api.FaultPairBehind {
			t.Errorf("got the faults %+v, want only %v", faults, api.FaultPairBehind)
		}
	})
}

// TestVoucherInFlight checks that a voucher is invalid if the node lost its key on the shared disk
// after requesting it, because the partner may have continued alone since.
func TestVoucherInFlight(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := start(t, disk, func(w *world) { w.delay = time.Second })
		time.Sleep(time.Second / 2)
		w.HandleReport(pair.Report{Disk: registered})
		time.Sleep(time.Second)
		if state := w.PairStatus().State; state != core.PairBehind {
			t.Errorf("after a stale voucher the member is in state %v, want %v", state, core.PairBehind)
		}

		time.Sleep(time.Second)
		if state := w.PairStatus().State; state != core.PairReady {
			t.Errorf("after a fresh voucher the member is in state %v, want %v", state, core.PairReady)
		}

		w.with(func() { w.silent = true })
		time.Sleep(askTimeout) // wait for the response in flight
	})
}

// TestResume restarts a node that had continued alone.
func TestResume(t *testing.T) {
	for _, tt := range []struct {
		name    string
		devices [2]config.Fence
		silent  bool
		leader  uint64
		want    core.PairState
	}{
		{"the partner answers", power, false, 0, core.PairAlone},
		{"the partner is silent", power, true, 1, core.PairWaits},
		{"no longer a pair, with a leader", noDevice, true, 1, core.PairAlone},
		{"no longer a pair, without a leader", noDevice, true, 0, core.PairWaits},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := start(t, tt.devices, func(w *world) {
					w.member.State = core.PairWaits
					w.silent = tt.silent
					w.leader = tt.leader
				})
				time.Sleep(time.Minute)
				if got := w.PairStatus().State; got != tt.want {
					t.Errorf("the member is in state %v, want %v", got, tt.want)
				}
			})
		})
	}
}

func TestConfirmOff(t *testing.T) {
	for _, tt := range []struct {
		name, node     string
		devices        [2]config.Fence
		heard, silence time.Duration // how long node b responds, and how long it is then silent
		refusal        string
	}{
		{"silent partner", "b", power, time.Second, time.Minute, ""},
		{"unknown node", "x", power, time.Second, time.Minute, `node "x" not found`},
		{"this node", "a", power, time.Second, time.Minute, "this is node a"},
		{"no pair", "b", noDevice, time.Second, time.Minute, api.ErrNoPair.Error()},
		{"heard a moment ago", "b", power, time.Second, time.Second, "responded within the last"},
		{"never heard", "b", power, 0, time.Minute, pair.ErrBehind.Error()},
		{"shared disk", "b", disk, time.Second, time.Minute, pair.ErrDisk.Error()},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := start(t, tt.devices, func(w *world) { w.silent = tt.heard == 0 })
				w.HandleReport(pair.Report{Disk: registered})
				time.Sleep(tt.heard)
				w.with(func() { w.silent = true })
				time.Sleep(tt.silence)

				_, err := w.ConfirmOff(tt.node)
				var refusal *api.Error
				refused := errors.As(err, &refusal) || errors.Is(err, api.ErrNoPair)
				switch {
				case tt.refusal == "" && err == nil:
					w.expect(t, "alone", "off 2", "event")
				case tt.refusal != "" && refused && strings.Contains(err.Error(), tt.refusal):
					w.expect(t)
				default:
					t.Errorf("got %v, want %q", err, tt.refusal)
				}
			})
		})
	}
}

// TestLeave checks the order of a planned stop. The partner continues alone when it reads that this
// node is leaving, so by then the node must have a voucher to give and its members must be muted.
func TestLeave(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		env := start(t, power, func(env *world) { env.member.Voucher = core.Voucher{} })
		time.Sleep(time.Second)

		// From now on, the test sends node b's questions.
		ask := func() pair.Response { return env.Answer(pair.Question{Incarnation: "life-of-b"}) }
		env.with(func() { env.silent = true })
		mute := env.cfg.Mute
		env.cfg.Mute = func() {
			if ask().Leaving {
				t.Error("the node says that it leaves before its members are mute")
			}
			mute()
		}

		go func() {
			env.Leave()
			env.record("left")
		}()
		time.Sleep(leaveTimeout / 2)
		env.expect(t)

		env.with(func() { env.member.Voucher = voucher })
		time.Sleep(askEvery)
		env.expect(t, "mute")
		if answer := ask(); !answer.Leaving || answer.Vouchers[cluster.OwnGroup] != voucher {
			t.Errorf("got the answer %+v, want Leaving with the voucher %+v", answer, voucher)
		}

		// The node waits for a second question, because the first answer may have been lost.
		env.expect(t)
		ask()
		env.expect(t, "left")
	})
}

// TestHangingDisk checks that a node whose disk blocks the pair stops, but only if the partner can
// continue.
func TestHangingDisk(t *testing.T) {
	for _, tt := range []struct {
		name   string
		silent bool
		want   []string
	}{
		{"the partner is fit", false, []string{"mute", "fail"}},
		{"the partner is silent", true, nil},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := start(t, power, nil)
				time.Sleep(time.Second)
				w.with(func() {
					w.member.DiskHangs = true
					w.silent = tt.silent
				})

				time.Sleep(w.state.BaseLease())
				w.expect(t)

				time.Sleep(time.Minute)
				w.expect(t, tt.want...)
			})
		})
	}
}
