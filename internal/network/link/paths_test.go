package link

import (
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"slices"
	"testing"
	"time"

	"holdfast/internal/base/clock/clocktest"
	"holdfast/internal/network/identity/identitytest"
	"holdfast/internal/network/link/linktest"
)

// watch polls paths until the test ends.
func watch(t *testing.T, paths *Paths) {
	done, ended := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(ended)
		for {
			select {
			case <-time.After(paths.Poll()):
			case <-done:
				return
			}
		}
	}()
	t.Cleanup(func() { close(done); <-ended })
}

// ask writes size bytes and waits until all have been echoed.
func ask(c *Conn, size int) error {
	if err := c.WriteBuffers([][]byte{make([]byte, size)}); err != nil {
		return err
	}
	_, err := io.ReadFull(c, make([]byte, size))
	return err
}

// nodePair is two nodes with one connection that constantly carries small messages and another for
// large messages.
type nodePair struct {
	t             *testing.T
	addr          string
	dialer        *Dialer
	here, there   *Paths
	control, bulk *Conn
}

func newCompany(t *testing.T) *nodePair {
	cluster := identitytest.New(t)
	log := slog.New(slog.NewTextHandler(os.Stderr, nil))
	here, there := NewPaths(log), NewPaths(log)
	port := serve(t, cluster.Node(1), Options{Paths: there})
	raft := port.Listener(ProtoRaft)
	go func() {
		for {
			c, err := raft.Accept()
			if err != nil {
				return
			}
			go func() {
				defer c.Close()
				_, _ = io.Copy(c, c)
			}()
		}
	}()
	watch(t, here)
	watch(t, there)
	p := &nodePair{t: t, addr: port.addr(), here: here, there: there, dialer: &Dialer{Creds: cluster.Node(2), Paths: here}}
	p.control, p.bulk = p.connect(), p.connect()
	stop := make(chan struct{})
	t.Cleanup(func() {
		close(stop)
		p.control.Close()
		p.bulk.Close()
	})
	go func() {
		for ask(p.control, 100) == nil {
			select {
			case <-time.After(20 * time.Millisecond):
			case <-stop:
				return
			}
		}
	}()
	return p
}

func (p *nodePair) connect() *Conn {
	p.t.Helper()
	c, err := p.dialer.Dial(p.t.Context(), p.addr, 1, ProtoRaft)
	if err != nil {
		p.t.Fatal(err)
	}
	return c
}

// longest sends large requests for a while, reconnecting whenever the connection breaks, and
// returns the longest wait for a reply.
func (p *nodePair) longest(d time.Duration) (longest time.Duration) {
	p.t.Helper()
	clock := clocktest.Start(p.t)
	defer clock.Stop()
	for end := time.Now().Add(d); time.Now().Before(end); {
		began := clock.Elapsed()
		for ask(p.bulk, 20<<10) != nil {
			p.bulk.Close()
			p.bulk = p.connect()
		}
		longest = max(longest, clock.Elapsed()-began)
	}
	return longest
}

// TestLargePacketsAreLost checks that a sender of large packets is stuck only briefly, on both
// existing and new connections.
func TestLargePacketsAreLost(t *testing.T) {
	if !linktest.InNetwork(t) {
		return
	}
	const timeout = 2 * time.Second
	for _, direction := range []string{"", "tcp dport %s ", "tcp sport %s "} {
		p := newCompany(t)
		if direction != "" {
			_, port, _ := net.SplitHostPort(p.addr)
			direction = fmt.Sprintf(direction, port)
		}
		linktest.Lose(t, direction+"meta length > 1400")
		if wait := p.longest(2500 * time.Millisecond); wait > timeout {
			t.Errorf("%q: a wait of %v when large packets begin to be lost", direction, wait)
		}
		// After a stall of this process, there is no recent arrival until the next small message.
		for end := time.Now().Add(10 * time.Second); !p.here.Path(1).Arrives || !p.there.Path(2).Arrives; time.Sleep(5 * time.Millisecond) {
			if time.Now().After(end) {
				t.Fatalf("%q: the nodes do not reach each other: %+v, %+v", direction, p.here.Path(1), p.there.Path(2))
			}
		}
		// A dialer that has not detected the loss yet.
		p.dialer.Paths = NewPaths(slog.Default())
		clock := clocktest.Start(t)
		c := p.connect()
		if err := ask(c, 20<<10); clock.Stop() > timeout || err != nil {
			t.Errorf("%q: a new connection takes %v (%v)", direction, clock.Elapsed(), err)
		}
		c.Close()
		p.dialer.Paths = p.here
		linktest.Lose(t)
	}
}

// TestRandomLoss checks that random loss is not mistaken for loss of large packets.
func TestRandomLoss(t *testing.T) {
	if !linktest.InNetwork(t) {
		return
	}
	p := newCompany(t)
	linktest.Lose(t, "numgen random mod 100 < 20")
	loss := 0.0
	for end := time.Now().Add(time.Minute); loss < 0.08 && time.Now().Before(end); loss = p.here.Path(1).Loss {
		p.longest(time.Second)
	}
	if loss < 0.08 || loss > 0.4 {
		t.Errorf("of 20 %% lost packets %.0f %% are seen", loss*100)
	}
	linktest.Lose(t)
}

func TestStuck(t *testing.T) {
	const large = 1
	passing := step{now: sample{acked: 100}}
	late := func(looks int) (s step) {
		for range looks {
			s = s.next(sample{waiting: true, timeouts: 1})
		}
		return s
	}
	for name, test := range map[string]struct {
		steps []step
		loss  float64
		want  []int
	}{
		"all is well":                           {[]step{passing, passing}, 0, nil},
		"one is late":                           {[]step{passing, late(stuckSamples - 1)}, 0, nil},
		"one is stuck":                          {[]step{passing, late(stuckSamples)}, 0, []int{large}},
		"one is stuck, but packets are lost":    {[]step{passing, late(stuckSamples)}, 0.2, nil},
		"stuck for longer than chance explains": {[]step{passing, late(lossySamples)}, 0.2, []int{large}},
		"nothing gets through":                  {[]step{late(9), late(9)}, 0, nil},
		"the other side is slow to read":        {[]step{passing, step{}.next(sample{probes: 4})}, 0, nil},
		"there are none":                        {nil, 0, nil},
	} {
		if got := stuck(test.steps, test.loss); !slices.Equal(got, test.want) {
			t.Errorf("%s: %v, want %v", name, got, test.want)
		}
	}
}

// TestMoved checks a connection that is stuck because a machine changed its address.
func TestMoved(t *testing.T) {
	was := endpoints{netip.MustParseAddr("10.0.0.11"), netip.MustParseAddr("10.0.0.99")}
	is := endpoints{was.local, netip.MustParseAddr("10.0.0.12")}
	steps := []step{{now: sample{acked: 100}, addrs: is}, {addrs: was}, {addrs: is}}
	if stuckDueToSize(steps, nil) || stuckDueToSize(steps, []int{1}) || !stuckDueToSize(steps, []int{1, 2}) {
		t.Error("large packets are held to be lost where a machine has moved, or not where they are")
	}
}

// TestTrials checks that large packets are used again once they get through, and that trials back
// off further with each relapse.
func TestTrials(t *testing.T) {
	now := time.Unix(0, 0)
	p := NewPaths(slog.New(slog.DiscardHandler))
	p.now = func() time.Time { return now }
	// due returns how long it takes until a trial is due.
	due := func() time.Duration {
		began := now
		for !p.TrialDue(1) {
			now = now.Add(time.Second)
		}
		return now.Sub(began)
	}
	if p.TrialDue(1) {
		t.Error("a trial although nothing was lost")
	}
	p.recordFallback(1, 1)
	for i, want := range []time.Duration{1, 2, 4, 8, 16, 32, 60, 60} {
		if got := due(); got != want*time.Second {
			t.Errorf("trial %d after %v, want %v", i, got, want*time.Second)
		}
		p.RecordTrial(1, false)
	}
	due()
	if p.SkipTrial(1); due() != time.Minute || p.Path(1).LargeLost {
		t.Error("a trial that did not come about counts")
	}
	if p.RecordTrial(1, true); p.size(1) != 0 {
		t.Error("large packets get through and are not used")
	}
	var pauses []time.Duration
	for range 14 {
		p.recordFallback(1, 1)
		pauses = append(pauses, due())
		p.RecordTrial(1, true)
	}
	if !slices.IsSorted(pauses) || pauses[0] > 5*time.Second || pauses[13] != time.Hour {
		t.Errorf("trials after %v", pauses)
	}
	now = now.Add(2 * time.Hour)
	p.recordFallback(1, 1)
	if got := due(); got != time.Second {
		t.Errorf("after hours without a fault a trial comes after %v", got)
	}
}
