package nlm

import (
	"context"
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

// HasValidHandle reports whether a call is an NLM call with a handle that vol has issued, or has
// inherited from the server that it replaces. In the first case, the file need not exist.
func HasValidHandle(vol *volume.Volume, c *rpc.Call) (valid bool) {
	proc, _ := syncProc(c.Proc)
	if c.Prog != rpc.ProgNLM || c.Vers != Version || !onFile(proc) {
		return false
	}
	var args args
	if !args.decode(proc, c.Args) {
		return false
	}

	vol.View(func(tx *volume.Tx) { valid = args.validHandle(tx) })
	if valid {
		return true
	}
	if vol.Predecessor() == nil {
		return false
	}

	// An inherited handle must belong to a regular file, because the handle of an export's
	// directory is too easy to guess.
	translated, _ := vol.Translate(args.handle) // the client retransmits after an error
	vol.Peek(func(tx *volume.Tx) {
		handle, errno := tx.Handles().Decode(translated)
		inode, _ := tx.Inode(handle.Ino, handle.Gen)
		valid = errno == nfsstatus.OK && inode != nil && inode.Type == schema.TypeFile
	})
	return valid
}

func (a *args) validHandle(tx *volume.Tx) bool {
	_, errno := tx.Handles().Decode(a.handle)
	return errno == nfsstatus.OK
}

// ReportsRestart reports whether a call is SM_NOTIFY or NLM_FREE_ALL.
func ReportsRestart(c *rpc.Call) bool {
	notify := c.Prog == rpc.ProgNSM && c.Proc == procNotify
	freeAll := c.Prog == rpc.ProgNLM && c.Proc == procFreeAll
	return notify || freeAll
}

// udpCall returns a call to the UDP port of a client's lock manager. The port and any failure to
// find it are cached, so that a flood of datagrams causes few lookups.
func (c *Caller) udpCall(ctx context.Context, via route, proc uint32, args []byte) (rpc.UDPCall, error) {
	client, err := c.acquire(ctx, via)
	if err != nil {
		return rpc.UDPCall{}, err
	}
	defer client.release()

	if time.Now().After(client.udpUntil) {
		probe, cancel := context.WithTimeout(ctx, probeTimeout)
		defer cancel()
		mapper := netip.AddrPortFrom(via.to, c.cfg.MapperPort)
		client.udpPort, client.udpErr = portmap.LookupUDP(probe, via.from, mapper, rpc.ProgNLM, Version)
		client.udpUntil = time.Now().Add(portTTL)
		if client.udpErr != nil {
			client.udpUntil = time.Now().Add(probeTimeout)
		}
	}

	call := rpc.UDPCall{
		From: via.from,
		To:   netip.AddrPortFrom(via.to, client.udpPort),
		Prog: rpc.ProgNLM,
		Vers: Version,
		Proc: proc,
		Args: args,
	}
	return call, client.udpErr
}

// sendUDP delivers the results of a _MSG call in a datagram.
func (c *Caller) sendUDP(ctx context.Context, via route, msg *message) {
	call, err := c.udpCall(ctx, via, msg.proc, msg.args)
	if err == nil {
		err = call.Send(ctx)
	}
	if err != nil {
		c.cfg.Log.Debug("failed to send lock reply to client over UDP", "client", msg.to, "err", err)
	}
}

// grantUDP calls NLM_GRANTED on one route over UDP. reachCtx limits only the attempt to reach the
// client, and ctx the call itself. It sends NLM_GRANTED only once: a client refuses a repetition,
// and that would look as if it had never taken the lock.
func (c *Caller) grantUDP(ctx, reachCtx context.Context, via route, args []byte) outcome {
	// A NULL call comes first, because a grant that was sent to a dead client could not be revoked.
	call, err := c.udpCall(reachCtx, via, procNull, nil)
	if err == nil {
		probe, cancel := context.WithTimeout(reachCtx, probeTimeout)
		defer cancel()
		_, err = call.Do(probe)
	}
	if gotNoReply(err) {
		c.cfg.Log.Debug("failed to reach client for lock callback over UDP",
			"client", via.to, "from", via.from, "err", err)
		return undelivered
	}

	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	call.Proc = procGranted
	call.Args = args
	return outcomeOf(call.Do(ctx))
}
