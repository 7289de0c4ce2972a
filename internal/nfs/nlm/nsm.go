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
// need to report their restarts. The server sends none when a leader fails, because no locks are
// lost.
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
	switch req.Call.Proc {
	case procNull:
		return rpc.Success
	case procNotify:
	default: // the other procedures are for a machine's local lock manager
		return rpc.ProcUnavail
	}
	n, ok := decodeNotice(req.Call.Args)
	if !ok {
		return rpc.GarbageArgs
	}
	if m.Mutates(req) && !tx.ReadOnly() {
		m.locks.RestartedV3(tx, address(req), n.name, n.state)
		m.record(address(req), n)
	}
	return rpc.Success
}

// NeedsLogging reports whether a call would change anything. It keeps notifications out of the log
// if the machine holds no locks, or if they are duplicates (clients send each notification twice).
// Applying a duplicate would release share reservations made after the restart, because
// reservations carry no state number.
func (m *Monitor) NeedsLogging(v *volume.Volume, req *volume.Request) bool {
	n, ok := decodeNotice(req.Call.Args)
	if !ok || (req.Call.Proc != procNotify && req.Call.Proc != procFreeAll) {
		return false
	}
	if req.Call.Proc == procFreeAll {
		locks, shares := m.locks.HeldV3(v, address(req), n.name, 0)
		return locks || shares
	}
	locks, shares := m.locks.HeldV3(v, address(req), n.name, n.state)
	if !locks && !shares {
		m.record(address(req), n)
	}
	return locks || (shares && !m.isDuplicate(address(req), n))
}

// record remembers a notification that needs no further action.
func (m *Monitor) record(addr string, n notice) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if len(m.lastNotice) >= maxNotices {
		clear(m.lastNotice)
	}
	m.lastNotice[addr] = n
}

func (m *Monitor) isDuplicate(addr string, n notice) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	last, ok := m.lastNotice[addr]
	return ok && last.state == n.state && locks.SameMachine(last.name, n.name)
}

// Command implements volume.Program.
func (m *Monitor) Command(*volume.Tx, []byte) error { return errNoCommand }

// Load implements volume.Program.
func (m *Monitor) Load(*volume.Tx) error { return nil }

// InUse implements volume.Program.
func (m *Monitor) InUse(schema.Ino) bool { return false }

// NotifyRestart tells a client's status monitor that the server with one of the given names has
// restarted, so that the client reclaims its locks. It does so once for each state number, which
// must be odd. from lists the server's addresses, and may be empty.
func NotifyRestart(ctx context.Context, from []netip.Addr, client netip.Addr, names []string, state uint32) error {
	var errs []error
	for _, r := range routes(from, client) {
		ctx, cancel := context.WithTimeout(ctx, callTimeout)
		port, err := portmap.LookupUDP(ctx, r.from, netip.AddrPortFrom(client, portmap.DefaultPort), rpc.ProgNSM, MonitorVersion)
		for i := 0; i < len(names) && err == nil; i++ {
			e := xdr.NewEncoder(nil)
			e.String(names[i])
			e.Uint32(state)
			_, err = rpc.UDPCall{From: r.from, To: netip.AddrPortFrom(client, port), Prog: rpc.ProgNSM, Vers: MonitorVersion, Proc: procNotify, Args: e.Bytes()}.Do(ctx)
		}
		cancel()
		if err != nil {
			errs = append(errs, fmt.Errorf("notify the status monitor of %s: %w", client, err))
		}
	}
	return errors.Join(errs...)
}
