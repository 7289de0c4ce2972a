package nlm

import (
	"context"
	"errors"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"holdfast/internal/nfs/portmap"
	"holdfast/internal/volume"
	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/xdr"
)

// Clients say by UDP that they have restarted, and anybody can send a datagram with the address of
// another. So who is said to have restarted is asked by TCP: his own status monitor tells the state
// number that his machine is in, and one that is in the same as when it took its locks has not
// restarted.
//
// Whoever does not answer is believed, as a firewall may keep us from a client, and its locks would
// never be free. So is who has no status monitor: it is started with the first mount by NFSv3.

const (
	procStat = 1
	// maxQuestions bounds the machines that are asked at the same time. For the others, the notice
	// comes again.
	maxQuestions = 64
	// askAgain is how long an answer holds, so that whoever forges many notices has us ask little.
	// Clients say for minutes that they have restarted.
	askAgain = 3 * time.Second
	// warnEvery is how often forged notices are worth a line in the log.
	warnEvery = time.Minute
)

// Alibis asks machines whether they have restarted.
type Alibis struct {
	cfg CallerConfig
	m   *Monitor

	mu     sync.Mutex
	asking int
	asked  map[netip.Addr]time.Time // when the answer came; zero: there is none yet
	warned time.Time
}

// NewAlibis returns what checks the notices that m gets. Propose is not used.
func NewAlibis(m *Monitor, cfg CallerConfig) *Alibis {
	if cfg.MapperPort == 0 {
		cfg.MapperPort = portmap.DefaultPort
	}
	return &Alibis{cfg: cfg, m: m, asked: make(map[netip.Addr]time.Time)}
}

// Check calls believed unless the machine that has restarted, as the notice says, has not. It
// returns when that is known; at once if it was just found out, or is being.
func (a *Alibis) Check(ctx context.Context, req *volume.Request, believed func()) {
	n, ok := decodeNotice(req.Call.Args)
	addr := clientAddr(req)
	if !ok || !a.begin(addr) {
		return
	}
	defer a.end(addr)
	now, err := a.ask(ctx, addr)
	switch {
	case ctx.Err() != nil || isOurs(err):
		return
	case err == nil && now != n.state:
		// Share reservations do not tell the number; and behind a gateway somebody else may answer.
		if states := a.m.nfs4.StatesV3(a.cfg.Volume, addr.String(), n.name); len(states) == 0 || slices.Contains(states, now) {
			a.warn(addr, n.name)
			return
		}
	}
	believed()
}

// isOurs reports whether a machine was not asked for want of something here.
func isOurs(err error) bool {
	return slices.ContainsFunc([]error{unix.EMFILE, unix.ENFILE, unix.ENOBUFS, unix.ENOMEM, unix.EADDRINUSE, unix.EADDRNOTAVAIL}, func(lack error) bool {
		return errors.Is(err, lack)
	})
}

func (a *Alibis) begin(addr netip.Addr) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	maps.DeleteFunc(a.asked, func(_ netip.Addr, at time.Time) bool { return !at.IsZero() && time.Since(at) > askAgain })
	if _, ok := a.asked[addr]; ok || a.asking >= maxQuestions {
		return false
	}
	a.asking++
	a.asked[addr] = time.Time{}
	return true
}

func (a *Alibis) end(addr netip.Addr) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.asking--
	a.asked[addr] = time.Now()
}

func (a *Alibis) warn(addr netip.Addr, name string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if time.Since(a.warned) < warnEvery {
		return
	}
	a.warned = time.Now()
	a.cfg.Log.Warn("a datagram says that a client has restarted, and the client says that it has not: its locks stay. Somebody forges its address", "client", addr, "name", name)
}

// ask returns the state number that a machine is in.
func (a *Alibis) ask(ctx context.Context, addr netip.Addr) (number int32, err error) {
	for _, r := range routes(a.cfg.From(), addr) {
		if number, err = a.askFrom(ctx, r); err == nil || isOurs(err) {
			break
		}
	}
	return number, err
}

func (a *Alibis) askFrom(ctx context.Context, r route) (number int32, err error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	port, err := portmap.Lookup(ctx, r.from, netip.AddrPortFrom(r.to, a.cfg.MapperPort), rpc.ProgNSM, MonitorVersion)
	if err != nil {
		return 0, err
	}
	conn, err := rpc.DialFrom(ctx, r.from, netip.AddrPortFrom(r.to, port).String(), rpc.ConnConfig{Log: a.cfg.Log})
	if err != nil {
		return 0, err
	}
	done := make(chan struct{})
	go func() {
		defer close(done)
		_ = conn.Run() // the call gets its error
	}()
	defer func() { conn.Close(); <-done }()
	e := xdr.NewEncoder(nil)
	e.String("localhost") // it looks the name up before it answers, which takes no time for this one
	results, err := conn.Call(ctx, rpc.ProgNSM, MonitorVersion, procStat, &rpc.Auth{}, e.Bytes())
	if err != nil {
		return 0, err
	}
	d := xdr.NewDecoder(results)
	d.Uint32() // whether it would monitor the machine of that name
	number = int32(d.Uint32())
	return number, d.Err()
}
