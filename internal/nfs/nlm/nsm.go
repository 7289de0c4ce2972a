package nlm

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"sync"

	"holdfast/internal/nfs/locks"
	"holdfast/internal/nfs/portmap"
	"holdfast/internal/volume"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/xdr"
)

// MonitorVersion is the version of the NSM program.
const MonitorVersion = 1

const procNotify = 6

// Monitor is a volume.Program that implements the part of the Network Status Monitor that clients
// need to report their restarts. The server itself reports no restart when a leader fails, because
// no locks are lost.
type Monitor struct {
	locks *locks.Manager

	// lastNotice holds the last notification from each address. It is not replicated, and only
	// keeps duplicates out of the log.
	mu         sync.Mutex
	lastNotice map[string]notice
}

// maxNotices limits the size of lastNotice.
const maxNotices = 4096

var _ volume.Scoped = (*Monitor)(nil)

// NewMonitor returns the status monitor of a volume whose locks are held by manager.
func NewMonitor(manager *locks.Manager) *Monitor {
	return &Monitor{locks: manager, lastNotice: make(map[string]notice)}
}

// Number implements volume.Program.
func (m *Monitor) Number() (prog, vers uint32) { return rpc.ProgNSM, MonitorVersion }

// Mutates implements volume.Program. Only root may report that a machine has restarted.
func (m *Monitor) Mutates(req *volume.Request) bool {
	return req.Call.Proc == procNotify && fromPrivilegedPort(req)
}

// Scope implements volume.Scoped: no export's rules matter.
func (m *Monitor) Scope(*volume.Request) (volume.Scope, bool) { return volume.Scope{}, true }

// Execute implements volume.Program.
func (m *Monitor) Execute(tx *volume.Tx, req *volume.Request, _ *xdr.Encoder) rpc.AcceptStat {
	if req.Call.Proc == procNull {
		return rpc.Success
	}
	if req.Call.Proc != procNotify {
		// The other procedures are for a machine's local lock manager.
		return rpc.ProcUnavail
	}

	restart, ok := decodeNotice(req.Call.Args)
	if !ok {
		return rpc.GarbageArgs
	}
	if m.Mutates(req) && !tx.ReadOnly() {
		m.locks.RestartedV3(tx, address(req), restart.name, restart.state)
		m.record(address(req), restart)
	}
	return rpc.Success
}

// NeedsLogging reports whether a call would change anything. It keeps notifications over UDP out of
// the log if the machine holds no locks, or if they are duplicates (clients send each notification
// twice). Applying a duplicate would release share reservations made after the restart, because
// reservations carry no state number.
func (m *Monitor) NeedsLogging(vol *volume.Volume, req *volume.Request) bool {
	restart, ok := decodeNotice(req.Call.Args)
	reportsRestart := req.Call.Proc == procNotify || req.Call.Proc == procFreeAll
	if !ok || !reportsRestart {
		return false
	}

	addr := address(req)
	if req.Call.Proc == procFreeAll {
		hasLocks, hasShares := m.locks.RestartReleasesV3(vol, addr, restart.name, anyState)
		return hasLocks || hasShares
	}

	hasLocks, hasShares := m.locks.RestartReleasesV3(vol, addr, restart.name, restart.state)
	switch {
	case hasLocks:
		return true
	case hasShares:
		return !m.isDuplicate(addr, restart)
	default:
		// There is nothing to release. The notification is remembered, so that its second copy does
		// not release share reservations that the client makes in between.
		m.record(addr, restart)
		return false
	}
}

// record remembers a notification that has been dealt with, so that isDuplicate recognizes its
// second copy. To bound the memory, a full map is emptied.
func (m *Monitor) record(addr string, restart notice) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if len(m.lastNotice) >= maxNotices {
		clear(m.lastNotice)
	}
	m.lastNotice[addr] = restart
}

func (m *Monitor) isDuplicate(addr string, restart notice) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	last, ok := m.lastNotice[addr]
	return ok && last.state == restart.state && locks.SameMachine(last.name, restart.name)
}

// Command implements volume.Program.
func (m *Monitor) Command(*volume.Tx, []byte) error { return errNoCommand }

// Load implements volume.Program.
func (m *Monitor) Load(*volume.Tx) error { return nil }

// InUse implements volume.Program.
func (m *Monitor) InUse(schema.Ino) bool { return false }

// NotifyRestart tells a client's status monitor that the server with one of the given names has
// restarted, so that the client reclaims its locks. A client reacts only once to each state number,
// which must be odd. from lists the server's addresses, and may be empty.
func NotifyRestart(ctx context.Context, from []netip.Addr, client netip.Addr, names []string, state uint32) error {
	var errs []error
	for _, via := range routes(from, client) {
		if err := notifyRestartVia(ctx, via, names, state); err != nil {
			errs = append(errs, fmt.Errorf("notify the status monitor of %s: %w", client, err))
		}
	}
	return errors.Join(errs...)
}

// notifyRestartVia calls SM_NOTIFY on one route, once for each name.
func notifyRestartVia(ctx context.Context, via route, names []string, state uint32) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()

	mapper := netip.AddrPortFrom(via.to, portmap.DefaultPort)
	port, err := portmap.LookupUDP(ctx, via.from, mapper, rpc.ProgNSM, MonitorVersion)
	if err != nil {
		return err
	}

	for _, name := range names {
		e := xdr.NewEncoder(nil)
		e.String(name)
		e.Uint32(state)

		notify := rpc.UDPCall{
			From: via.from,
			To:   netip.AddrPortFrom(via.to, port),
			Prog: rpc.ProgNSM,
			Vers: MonitorVersion,
			Proc: procNotify,
			Args: e.Bytes(),
		}
		if _, err := notify.Do(ctx); err != nil {
			return err
		}
	}
	return nil
}
