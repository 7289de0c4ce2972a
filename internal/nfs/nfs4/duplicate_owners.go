package nfs4

import (
	"context"
	"net/netip"
	"slices"
	"sync"
	"time"

	"holdfast/internal/base/wait"
	"holdfast/internal/nfs/locks"
	"holdfast/internal/nfs/nfs4/state"
	"holdfast/internal/volume"
)

const (
	// maxReplacedOwners limits the number of tracked client owners whose records were replaced.
	// maxMachines limits the machines tracked for each owner.
	maxReplacedOwners = 64
	maxMachines       = 16
	// replacedOwnerTTL is how long an owner is tracked after its last replacement.
	replacedOwnerTTL = 10 * time.Minute
	// duplicateThreshold is the number of times that replaced machines must reappear before their
	// client owner is reported as a duplicate.
	duplicateThreshold = 3
)

// linuxPurge is the verifier that Linux sends to discard its state on the server, before it sends
// its real verifier.
var linuxPurge = [8]byte{255, 255, 255, 255, 255, 255, 255, 255}

// DuplicateOwners describes machines that use the same client owner, as disk clones and pods do.
// The server must treat each as a reboot of the other, and discards the other's state (RFC 8881
// section 18.35.4).
type DuplicateOwners struct {
	Owner     string
	Addresses []netip.Addr // sorted; a single address if the machines share it
	// Returns is the number of times that a machine reappeared after another machine had replaced
	// it.
	Returns int
	// Last is the time of the last replacement, by the leader's clock.
	Last time.Time
}

// owner is the Leader's history of a client owner whose record was replaced. A machine gets a new
// verifier at each reboot, so if an old verifier reappears, the replaced machine is still running.
type owner struct {
	name          string
	machines      []state.Machine // most recently seen last, one entry per verifier
	reappearances int
	replacedAt    int64
}

// recordReplacement records that a machine's client record was replaced, by another machine or by a
// later incarnation of the same one.
func (f *Leader) recordReplacement(replacement *state.Replacement, now int64) {
	if replacement.Old.Verifier == linuxPurge || replacement.New.Verifier == linuxPurge {
		return
	}

	f.mu.Lock()
	defer f.mu.Unlock()

	f.replacedOwners = slices.DeleteFunc(f.replacedOwners, func(o owner) bool {
		return now-o.replacedAt > int64(replacedOwnerTTL)
	})
	at := slices.IndexFunc(f.replacedOwners, func(o owner) bool { return o.name == replacement.Owner })
	if at < 0 {
		if len(f.replacedOwners) == maxReplacedOwners {
			f.replacedOwners = slices.Delete(f.replacedOwners, 0, 1)
		}
		f.replacedOwners = append(f.replacedOwners, owner{name: replacement.Owner})
		at = len(f.replacedOwners) - 1
	}

	history := &f.replacedOwners[at]
	history.replacedAt = now
	history.addMachine(replacement.Old)
	if returned := history.addMachine(replacement.New); returned {
		history.reappearances++
	}
}

// A machine that presents an existing client owner from a different address may be the same machine
// after a restart. But if the original is still running, accepting the newcomer would let a clone,
// or an attacker that found the owner name in a client listing, destroy the original's opens and
// locks. The leader therefore first probes the original on its back channel and tells the new
// machine to retry, which Linux does once a second. An NFSv4.0 client has no back channel, so it
// counts as running until its lease expires.

const (
	// maxProbes limits the number of clients that are queued for a probe.
	maxProbes = 64
	// probeSuccessTTL and probeFailureTTL are how long the result of a probe remains valid, in
	// nanoseconds.
	probeSuccessTTL = int64(time.Second)
	probeFailureTTL = 10 * int64(time.Second)
)

// probeState is the state of the liveness probes of one client.
type probeState struct {
	startedAt int64 // monotonic time of the last probe
	pending   bool
	// answered and failed give the result of the last completed probe.
	answered, failed bool
}

// ownerInUse reports whether a client owner belongs to another machine that may still be running.
// now is the request's Unix time, and nowNS the monotonic time.
func (f *Leader) ownerInUse(owner string, machine state.Machine, now, nowNS int64) bool {
	var id locks.ClientID
	var old state.Machine
	var ok, v40 bool
	f.vol.View(func(*volume.Tx) {
		id, old, ok = f.program.sessions.ConflictingClient(owner, machine.Verifier)
		v40 = f.program.sessions.Client40(id) != nil
	})

	// A new verifier from the same address is taken for a restart.
	if !ok || host(old.Addr) == host(machine.Addr) {
		return false
	}

	var mustRetry, running bool
	if v40 {
		// An NFSv4.0 client cannot be probed, so it counts as running until its lease expires.
		mustRetry = true
		running = f.leases.Contest(id, nowNS)
	} else if _, _, connected := f.leases.BackChannelOf(id); connected {
		mustRetry, running = f.probeClient(id, nowNS)
	}

	// Nothing is replaced, but the attempt counts toward the report of DuplicateOwners.
	if running {
		f.recordReplacement(&state.Replacement{Owner: owner, Old: old, New: machine}, now)
	}
	return mustRetry
}

// wouldReplaceLiveClient repeats the ownerInUse check for a client record that is about to be
// confirmed, because the original machine may have reconnected since the record was created.
func (f *Leader) wouldReplaceLiveClient(id locks.ClientID, now, nowNS int64) bool {
	var owner string
	var machine state.Machine
	var ok bool
	f.vol.View(func(*volume.Tx) { owner, machine, ok = f.program.sessions.Unconfirmed(id) })
	return ok && f.ownerInUse(owner, machine, now, nowNS)
}

// probeClient starts a liveness probe of a client unless there is a recent result. The first result
// is true if another machine that presents the same client owner must be told to retry. The second
// result is true if the client has answered a probe.
func (f *Leader) probeClient(id locks.ClientID, nowNS int64) (mustRetry, running bool) {
	f.mu.Lock()
	defer f.mu.Unlock()

	probe := f.probes[id]
	if probe == nil {
		// A client without a probe is treated like one whose last result has expired.
		probe = &probeState{startedAt: nowNS - probeFailureTTL}
		f.probes[id] = probe
	}

	if probe.pending {
		return true, probe.answered
	}
	age := nowNS - probe.startedAt
	if probe.failed && age < probeFailureTTL {
		return false, false
	}
	if probe.answered && age < probeSuccessTTL {
		return true, true
	}

	select {
	case f.probeQueue <- id:
		probe.startedAt = nowNS
		probe.pending = true
	default:
		// The queue is full. The other machine's next request tries again.
	}
	return true, probe.answered
}

// runProbes probes clients for liveness until ctx is done.
func (f *Leader) runProbes(ctx context.Context) {
	var calls sync.WaitGroup
	defer calls.Wait()
	for {
		select {
		case <-ctx.Done():
			return
		case id := <-f.probeQueue:
			wait.Go(ctx, &calls, func() {
				err := f.callNull(ctx, id)

				f.mu.Lock()
				defer f.mu.Unlock()
				if probe := f.probes[id]; probe != nil {
					probe.pending = false
					probe.answered = err == nil
					probe.failed = err != nil
				}
			})
		}
	}
}

// host returns the address without the port.
func host(addr string) netip.Addr {
	at, _ := netip.ParseAddrPort(addr)
	return at.Addr().Unmap()
}

// addMachine makes machine the most recent machine and reports whether it was seen before.
func (o *owner) addMachine(machine state.Machine) bool {
	before := len(o.machines)
	o.machines = slices.DeleteFunc(o.machines, func(x state.Machine) bool { return x.Verifier == machine.Verifier })
	returned := len(o.machines) < before

	if len(o.machines) == maxMachines {
		o.machines = slices.Delete(o.machines, 0, 1)
	}
	o.machines = append(o.machines, machine)
	return returned
}

// DuplicateOwners returns the machines that this leader has seen replace each other repeatedly.
func (p *Program) DuplicateOwners() []DuplicateOwners {
	leader := p.leader.Load()
	if leader == nil {
		return nil
	}

	leader.mu.Lock()
	defer leader.mu.Unlock()

	var all []DuplicateOwners
	for _, history := range leader.replacedOwners {
		if history.reappearances < duplicateThreshold {
			continue
		}

		duplicate := DuplicateOwners{
			Owner:   history.name,
			Returns: history.reappearances,
			Last:    time.Unix(0, history.replacedAt),
		}
		for _, machine := range history.machines {
			if at, err := netip.ParseAddrPort(machine.Addr); err == nil {
				duplicate.Addresses = append(duplicate.Addresses, at.Addr().Unmap())
			}
		}
		slices.SortFunc(duplicate.Addresses, netip.Addr.Compare)
		duplicate.Addresses = slices.Compact(duplicate.Addresses)
		all = append(all, duplicate)
	}
	return all
}
