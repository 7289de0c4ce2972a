package nlm

import (
	"cmp"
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

// Clients announce restarts over UDP, where the source address is easy to forge. Each SM_NOTIFY is
// therefore verified by asking the client's status monitor, over TCP, for the machine's current
// state number. If the client acquired its locks under that same number, it has not restarted.
//
// If the client does not answer, the notification is accepted, because a firewall may block the
// query and the client's locks would otherwise never be released. The same applies if the client's
// status monitor is not running; it is started only with the first NFSv3 mount.

const (
	procStat = 1
	// maxChecks limits the number of machines that are queried concurrently. Other machines are
	// checked when they repeat their notification.
	maxChecks = 64
	// recheckInterval is how long a result remains valid, so that a flood of forged notifications
	// causes few queries. Clients repeat their notifications for minutes.
	recheckInterval = 3 * time.Second
	// warnEvery is the minimum interval between log messages about forged notifications.
	warnEvery = time.Minute
)

// NotifyVerifier verifies SM_NOTIFY calls by asking the machine whether it has restarted.
type NotifyVerifier struct {
	cfg     CallerConfig
	monitor *Monitor

	mu          sync.Mutex
	inFlight    int
	checkedAt   map[netip.Addr]time.Time // when the answer arrived; zero while the query is in flight
	lastWarning time.Time
}

// NewNotifyVerifier returns a verifier for the notifications that m receives. It does not use
// cfg.Propose.
func NewNotifyVerifier(m *Monitor, cfg CallerConfig) *NotifyVerifier {
	cfg.MapperPort = cmp.Or(cfg.MapperPort, portmap.DefaultPort)
	return &NotifyVerifier{cfg: cfg, monitor: m, checkedAt: make(map[netip.Addr]time.Time)}
}

// Check calls accept unless the machine named in the notification turns out not to have restarted.
// It blocks until the check is complete, but returns immediately if the address was just checked or
// is being checked.
func (v *NotifyVerifier) Check(ctx context.Context, req *volume.Request, accept func()) {
	restart, ok := decodeNotice(req.Call.Args)
	addr := clientAddr(req)
	if !ok || !v.begin(addr) {
		return
	}
	defer v.end(addr)

	current, err := v.queryState(ctx, addr)
	if ctx.Err() != nil || isLocalError(err) {
		// The machine had no chance to answer. It is checked when it repeats its notification.
		return
	}

	if err != nil {
		// A machine that does not answer is believed, because a firewall may block the query.
		accept()
		return
	}

	if v.seemsForged(req, restart, current) {
		v.warn(addr, restart.name)
		return
	}
	accept()
}

// seemsForged reports whether a notification must be rejected, given the state number that its
// machine has just reported as the current one.
func (v *NotifyVerifier) seemsForged(req *volume.Request, restart notice, currentState int32) bool {
	// SM_NOTIFY spares the locks with the state number that it carries. NLM_FREE_ALL spares
	// nothing.
	isFreeAll := req.Call.Prog == rpc.ProgNLM
	sparesCurrentLocks := !isFreeAll && restart.state == currentState
	if sparesCurrentLocks {
		return false
	}

	// A mismatch alone proves nothing, because behind a NAT a different machine may have answered.
	// A lock with the current state number shows that its holder has not restarted since.
	lockStates := v.monitor.locks.NSMStatesV3(v.cfg.Volume, clientAddr(req).String(), restart.name)
	onlyShares := len(lockStates) == 0 // share reservations carry no state number
	lockedSinceLastStart := slices.Contains(lockStates, currentState)
	return onlyShares || lockedSinceLastStart
}

// isLocalError reports whether a query failed because this node ran out of a resource.
func isLocalError(err error) bool {
	shortages := []error{unix.EMFILE, unix.ENFILE, unix.ENOBUFS, unix.ENOMEM, unix.EADDRINUSE, unix.EADDRNOTAVAIL}
	return slices.ContainsFunc(shortages, func(target error) bool { return errors.Is(err, target) })
}

// begin reports whether addr may be queried now. If so, the caller must call end afterward.
func (v *NotifyVerifier) begin(addr netip.Addr) bool {
	v.mu.Lock()
	defer v.mu.Unlock()

	maps.DeleteFunc(v.checkedAt, func(_ netip.Addr, at time.Time) bool {
		inFlight := at.IsZero()
		return !inFlight && time.Since(at) > recheckInterval
	})
	if _, ok := v.checkedAt[addr]; ok || v.inFlight >= maxChecks {
		return false
	}

	v.inFlight++
	v.checkedAt[addr] = time.Time{}
	return true
}

// end records that a query has finished. addr is not queried again for recheckInterval.
func (v *NotifyVerifier) end(addr netip.Addr) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.inFlight--
	v.checkedAt[addr] = time.Now()
}

func (v *NotifyVerifier) warn(addr netip.Addr, name string) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if time.Since(v.lastWarning) < warnEvery {
		return
	}

	v.lastWarning = time.Now()
	v.cfg.Log.Warn("ignoring a restart notification with a forged source address: the client reports no restart, "+
		"so its locks are kept", "client", addr, "name", name)
}

// queryState returns a machine's current NSM state number. It tries each source address in turn.
func (v *NotifyVerifier) queryState(ctx context.Context, addr netip.Addr) (number int32, err error) {
	for _, via := range routes(v.cfg.From(), addr) {
		number, err = v.queryStateFrom(ctx, via)
		if err == nil || isLocalError(err) {
			break
		}
	}
	return number, err
}

// queryStateFrom calls SM_STAT on one route.
func (v *NotifyVerifier) queryStateFrom(ctx context.Context, via route) (number int32, err error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()

	mapper := netip.AddrPortFrom(via.to, v.cfg.MapperPort)
	port, err := portmap.Lookup(ctx, via.from, mapper, rpc.ProgNSM, MonitorVersion)
	if err != nil {
		return 0, err
	}
	conn, err := rpc.DialFrom(ctx, via.from, netip.AddrPortFrom(via.to, port).String(), rpc.ConnConfig{Log: v.cfg.Log})
	if err != nil {
		return 0, err
	}
	stop := conn.Go()
	defer stop()

	// The monitor resolves the name before it answers, which is instant for localhost.
	e := xdr.NewEncoder(nil)
	e.String("localhost")
	results, err := conn.Call(ctx, rpc.ProgNSM, MonitorVersion, procStat, &rpc.Auth{}, e.Bytes())
	if err != nil {
		return 0, err
	}

	d := xdr.NewDecoder(results)
	d.Uint32() // whether it would monitor the named host
	number = int32(d.Uint32())
	return number, d.Err()
}
