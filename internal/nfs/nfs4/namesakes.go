package nfs4

import (
	"context"
	"net/netip"
	"slices"
	"sync"
	"time"

	"holdfast/internal/base/wait"
	"holdfast/internal/nfs/nfs4/state"
	"holdfast/internal/volume"
)

const (
	// maxNamesakes bounds the client owners that are remembered because their records were
	// replaced, and maxMachines the machines of each.
	maxNamesakes = 64
	maxMachines  = 16
	// namesakePause is how long after the last replacement an owner is forgotten.
	namesakePause = 10 * time.Minute
	// namesakeReturns is how often machines have come back before they count.
	namesakeReturns = 3
)

// linuxPurge is the verifier with which Linux discards what the server has of a client; its own
// follows.
var linuxPurge = [8]byte{255, 255, 255, 255, 255, 255, 255, 255}

// Namesakes are machines that call themselves the same, as clones of one disk and pods do. The
// server must take each for the other after a reboot, and ends what that one had (RFC 8881 section
// 18.35.4).
type Namesakes struct {
	Owner     string
	Addresses []netip.Addr // ascending; one if the machines share it
	// Returns is how often one of them came back that another had replaced.
	Returns int
	// Last is when one was last replaced, by the leader's clock.
	Last time.Time
}

// owner is what the front remembers of a client owner whose record was replaced. A machine that
// reboots has a new verifier each time; only one that still runs comes back with the one that it
// had.
type owner struct {
	name     string
	machines []state.Machine // by when they last came, each verifier once
	returns  int
	last     int64
}

// replaced notes that the record of a machine was replaced by that of another, or by a later one of
// its own.
func (f *Front) replaced(r *state.Replaced, now int64) {
	if r.Old.Verifier == linuxPurge || r.New.Verifier == linuxPurge {
		return
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.owners = slices.DeleteFunc(f.owners, func(o owner) bool { return now-o.last > int64(namesakePause) })
	at := slices.IndexFunc(f.owners, func(o owner) bool { return o.name == r.Owner })
	if at < 0 {
		if len(f.owners) == maxNamesakes {
			f.owners = slices.Delete(f.owners, 0, 1)
		}
		f.owners = append(f.owners, owner{name: r.Owner})
		at = len(f.owners) - 1
	}
	o := &f.owners[at]
	o.last = now
	o.come(r.Old)
	if o.come(r.New) {
		o.returns++
	}
}

// A machine that comes with the name of another, from another address, may be that one after a
// restart. Or the other still runs, and would lose its opens and locks to a clone, or to somebody
// who has read its name in a list. So the leader asks the other first, on its back channel, and has
// the newcomer come again: Linux tries once a second.

const (
	// maxAsked bounds the clients that are asked at a time.
	maxAsked = 64
	// answerLasts is for how long an answer counts, in nanoseconds, and silence.
	answerLasts = int64(time.Second)
	silentLasts = 10 * int64(time.Second)
)

// asked is what a client said that was asked whether it is there.
type asked struct {
	at      int64 // when it was asked last; monotonic
	pending bool
	// answered and silent are what the last question led to, before the pending one.
	answered, silent bool
}

// taken reports whether an owner's name belongs to another machine that may still run. now is the
// request's time.
func (f *Front) taken(owner string, m state.Machine, now, nowNS int64) bool {
	var id state.ClientID
	var old state.Machine
	var ok bool
	f.v.View(func(*volume.Tx) { id, old, ok = f.p.tables.Rival(owner, m.Verifier) })
	if !ok || host(old.Addr) == host(m.Addr) {
		return false
	}
	if _, _, connected := f.leases.BackChannelOf(id); !connected {
		return false
	}
	wait, there := f.ask(id, nowNS)
	if there {
		f.replaced(&state.Replaced{Owner: owner, Old: old, New: m}, now)
	}
	return wait
}

// takes reports the same of a client record that is to be confirmed. The other machine may have
// come back since it was made.
func (f *Front) takes(id state.ClientID, now, nowNS int64) bool {
	var owner string
	var m state.Machine
	var ok bool
	f.v.View(func(*volume.Tx) { owner, m, ok = f.p.tables.Unconfirmed(id) })
	return ok && f.taken(owner, m, now, nowNS)
}

// ask has a client asked whether it is there, if that is not known. wait: who wants its name has to
// come again; there: it has answered.
func (f *Front) ask(id state.ClientID, nowNS int64) (wait, there bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	a := f.asked[id]
	if a == nil {
		a = &asked{at: nowNS - silentLasts}
		f.asked[id] = a
	}
	switch age := nowNS - a.at; {
	case a.pending:
	case a.silent && age < silentLasts:
		return false, false
	case a.answered && age < answerLasts:
	default:
		select {
		case f.asks <- id:
			a.at, a.pending = nowNS, true
		default: // next time
		}
	}
	return true, a.answered
}

// askAll asks clients whether they are there, until ctx ends.
func (f *Front) askAll(ctx context.Context) {
	var calls sync.WaitGroup
	defer calls.Wait()
	for {
		select {
		case <-ctx.Done():
			return
		case id := <-f.asks:
			wait.Go(ctx, &calls, func() {
				err := f.null(ctx, id)
				f.mu.Lock()
				defer f.mu.Unlock()
				if a := f.asked[id]; a != nil {
					a.pending, a.answered, a.silent = false, err == nil, err != nil
				}
			})
		}
	}
}

// host is the address without the port.
func host(addr string) netip.Addr {
	at, _ := netip.ParseAddrPort(addr)
	return at.Addr().Unmap()
}

// come makes m the latest machine, and reports whether it was there before.
func (o *owner) come(m state.Machine) bool {
	before := len(o.machines)
	o.machines = slices.DeleteFunc(o.machines, func(x state.Machine) bool { return x.Verifier == m.Verifier })
	returned := len(o.machines) < before
	if len(o.machines) == maxMachines {
		o.machines = slices.Delete(o.machines, 0, 1)
	}
	o.machines = append(o.machines, m)
	return returned
}

// Namesakes returns the machines that replace each other again and again, as far as this leader has
// seen.
func (p *Program) Namesakes() []Namesakes {
	f := p.front.Load()
	if f == nil {
		return nil
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	var all []Namesakes
	for _, o := range f.owners {
		if o.returns < namesakeReturns {
			continue
		}
		n := Namesakes{Owner: o.name, Returns: o.returns, Last: time.Unix(0, o.last)}
		for _, m := range o.machines {
			if at, err := netip.ParseAddrPort(m.Addr); err == nil {
				n.Addresses = append(n.Addresses, at.Addr().Unmap())
			}
		}
		slices.SortFunc(n.Addresses, netip.Addr.Compare)
		n.Addresses = slices.Compact(n.Addresses)
		all = append(all, n)
	}
	return all
}
