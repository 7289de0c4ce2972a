package nlm

import (
	"context"
	"errors"
	"net/netip"
	"time"

	"holdfast/internal/nfs/portmap"
	"holdfast/internal/volume"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/exportfs"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/rpc"
)

// The source of a datagram is easy to forge, so a call over UDP can do less than one over TCP:
//
//   - It needs a valid file handle, even to release a lock. Without one it is not logged and
//     causes no callback.
//   - Its locks have owners of their own (locks.UDPSuffix), so it cannot release or change what was
//     taken over TCP.
//   - NLM_FREE_ALL has no handle, and is verified like SM_NOTIFY.

const (
	// portTTL is how long a client's UDP port is cached. A call without a reply does not show that
	// the port has changed.
	portTTL = 10 * time.Second
	// probeTimeout limits the wait for a datagram that may be asked for again. It is also how long
	// a failed lookup is cached.
	probeTimeout = time.Second
)

func overUDP(req *volume.Request) bool { return req.Transport == exportfs.TransportUDP }

// HasValidHandle reports whether a call is an NLM call with a handle that v has issued or
// inherited. The file need not exist.
func HasValidHandle(v *volume.Volume, c *rpc.Call) (valid bool) {
	var a args
	proc, _ := syncProc(c.Proc)
	if c.Prog != rpc.ProgNLM || c.Vers != Version || !onFile(proc) || !a.decode(proc, c.Args) {
		return false
	}
	v.View(func(tx *volume.Tx) { valid = a.validHandle(tx) })
	if !valid && v.Predecessor() != nil {
		own, _ := v.Translate(a.handle) // the client retransmits after an error
		v.Peek(func(tx *volume.Tx) {    // the handle of an export's directory is too easy to guess
			h, errno := tx.Handles().Decode(own)
			n, _ := tx.Inode(h.Ino, h.Gen)
			valid = errno == nfsstatus.OK && n != nil && n.Type == schema.TypeFile
		})
	}
	return valid
}

func (a *args) validHandle(tx *volume.Tx) bool {
	_, errno := tx.Handles().Decode(a.handle)
	return errno == nfsstatus.OK
}

// ReportsRestart reports whether a call is SM_NOTIFY or NLM_FREE_ALL.
func ReportsRestart(c *rpc.Call) bool {
	return (c.Prog == rpc.ProgNSM && c.Proc == procNotify) || (c.Prog == rpc.ProgNLM && c.Proc == procFreeAll)
}

// udpCall returns a call to the UDP port of a client's lock manager. The port and any failure to
// find it are cached, so that a flood of datagrams causes few lookups.
func (c *Caller) udpCall(ctx context.Context, r route, proc uint32, args []byte) (rpc.UDPCall, error) {
	p, err := c.acquire(ctx, r)
	if err != nil {
		return rpc.UDPCall{}, err
	}
	defer p.release()
	if time.Now().After(p.udpUntil) {
		probe, cancel := context.WithTimeout(ctx, probeTimeout)
		defer cancel()
		p.udpPort, p.udpErr = portmap.LookupUDP(probe, r.from, netip.AddrPortFrom(r.to, c.cfg.MapperPort), rpc.ProgNLM, Version)
		p.udpUntil = time.Now().Add(portTTL)
		if p.udpErr != nil {
			p.udpUntil = time.Now().Add(probeTimeout)
		}
	}
	return rpc.UDPCall{From: r.from, To: netip.AddrPortFrom(r.to, p.udpPort), Prog: rpc.ProgNLM, Vers: Version, Proc: proc, Args: args}, p.udpErr
}

// sendUDP is like send.
func (c *Caller) sendUDP(ctx context.Context, r route, m *message) {
	call, err := c.udpCall(ctx, r, m.proc, m.args)
	if err == nil {
		err = call.Send(ctx)
	}
	if err != nil {
		c.cfg.Log.Debug("failed to send lock reply to client over UDP", "client", m.to, "err", err)
	}
}

// grantUDP is like grant. It sends NLM_GRANTED only once: a client refuses a repetition, and that
// would look as if it had never taken the lock.
func (c *Caller) grantUDP(ctx, reach context.Context, r route, args []byte) outcome {
	call, err := c.udpCall(reach, r, procNull, nil)
	if err == nil {
		probe, cancel := context.WithTimeout(reach, probeTimeout)
		defer cancel()
		_, err = call.Do(probe)
	}
	if _, answered := errors.AsType[*rpc.ReplyError](err); err != nil && !answered {
		c.cfg.Log.Debug("failed to reach client for lock callback over UDP", "client", r.to, "from", r.from, "err", err)
		return undelivered
	}
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	call.Proc = procGranted
	call.Args = args
	return outcomeOf(call.Do(ctx))
}
