package nlm

import (
	"sync"

	"holdfast/internal/nfs/nfs4"
	"holdfast/internal/nfs/nfs4/state"
	"holdfast/internal/volume"
	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/xdr"
)

// MonitorVersion is the version of the NSM program.
const MonitorVersion = 1

const procNotify = 6

// Monitor is the Network Status Monitor, a volume.Program, as far as clients need it: they tell it
// when they have restarted. It tells nobody anything, as no lock is lost when a leader is.
type Monitor struct {
	nfs4 *nfs4.Program

	// heard is the last notice from each address. It is not part of the state: it only spares the
	// log what has been done.
	mu    sync.Mutex
	heard map[string]notice
}

// maxHeard bounds the notices that are remembered.
const maxHeard = 4096

var _ volume.Scoped = (*Monitor)(nil)

// NewMonitor returns the status monitor of a volume; v4 has the locks.
func NewMonitor(v4 *nfs4.Program) *Monitor {
	return &Monitor{nfs4: v4, heard: make(map[string]notice)}
}

// Number implements volume.Program.
func (m *Monitor) Number() (prog, vers uint32) { return rpc.ProgNSM, MonitorVersion }

// Mutates implements volume.Program. Only root can say that his machine has restarted.
func (m *Monitor) Mutates(req *volume.Request) bool {
	return req.Call.Proc == procNotify && byRoot(req)
}

// Scope implements volume.Scoped: no export's rules matter.
func (m *Monitor) Scope(*volume.Request) (volume.Scope, bool) { return volume.Scope{}, true }

// Execute implements volume.Program.
func (m *Monitor) Execute(tx *volume.Tx, req *volume.Request, _ *xdr.Encoder) rpc.AcceptStat {
	switch req.Call.Proc {
	case procNull:
		return rpc.Success
	case procNotify:
	default: // the others are for the machine's own lock manager
		return rpc.ProcUnavail
	}
	n, ok := decodeNotice(req.Call.Args)
	if !ok {
		return rpc.GarbageArgs
	}
	if m.Mutates(req) && !tx.ReadOnly() {
		m.nfs4.RestartedV3(tx, address(req), n.name, n.state)
		m.note(address(req), n)
	}
	return rpc.Success
}

// Concerns reports whether a call has anything to change. It spares the log the copies of notices,
// which clients send twice, and those of machines that hold no lock. A copy would free the share
// reservations that were made since: they do not tell after which restart.
func (m *Monitor) Concerns(v *volume.Volume, req *volume.Request) bool {
	n, ok := decodeNotice(req.Call.Args)
	if !ok || req.Call.Proc != procNotify {
		return false
	}
	locks, shares := m.nfs4.HeldV3(v, address(req), n.name, n.state)
	if !locks && !shares {
		m.note(address(req), n)
	}
	return locks || shares && !m.knows(address(req), n)
}

// note remembers a notice that leaves nothing to be done.
func (m *Monitor) note(addr string, n notice) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if len(m.heard) >= maxHeard {
		clear(m.heard)
	}
	m.heard[addr] = n
}

func (m *Monitor) knows(addr string, n notice) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	last, ok := m.heard[addr]
	return ok && last.state == n.state && state.SameMachine(last.name, n.name)
}

// Command implements volume.Program.
func (m *Monitor) Command(*volume.Tx, []byte) error { return errNoCommand }

// Load implements volume.Program.
func (m *Monitor) Load(*volume.Tx) error { return nil }

// InUse implements volume.Program.
func (m *Monitor) InUse(volume.Ino) bool { return false }
