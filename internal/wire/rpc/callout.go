package rpc

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net"

	"holdfast/internal/wire/xdr"
)

// ErrNotReply is returned by ParseReply for a record that is not an RPC reply.
var ErrNotReply = errors.New("rpc: record is not a reply")

// ReplyError is a reply saying that the call was not executed (RFC 5531 section 9).
type ReplyError struct {
	Denied    bool       // rejected_reply; otherwise an accepted_reply other than SUCCESS
	Stat      AcceptStat // when !Denied
	Low, High uint32     // supported versions, when Stat is ProgMismatch or the RPC version was denied
	AuthStat  uint32     // auth_stat of a denial; 0 if the RPC version was denied
}

// Error describes why the call was not executed.
func (e *ReplyError) Error() string {
	versionDenied := e.Denied && e.AuthStat == 0
	switch {
	case versionDenied:
		return fmt.Sprintf("rpc: call denied: RPC versions %d to %d are supported", e.Low, e.High)
	case e.Denied:
		return fmt.Sprintf("rpc: call denied: auth_stat %d", e.AuthStat)
	case e.Stat == ProgMismatch:
		return fmt.Sprintf("rpc: program versions %d to %d are supported", e.Low, e.High)
	default:
		return fmt.Sprintf("rpc: call not executed: accept_stat %d", uint32(e.Stat))
	}
}

// Is reports whether target is an equal ReplyError.
func (e *ReplyError) Is(target error) bool {
	other, ok := target.(*ReplyError)
	return ok && *other == *e
}

// AppendCall appends the header of a call; the arguments follow. auth.Machine and auth.Groups are
// truncated to the limits of RFC 5531.
func AppendCall(e *xdr.Encoder, xid, prog, vers, proc uint32, auth *Auth) {
	e.Uint32(xid)
	e.Uint32(msgCall)
	e.Uint32(rpcVersion)
	e.Uint32(prog)
	e.Uint32(vers)
	e.Uint32(proc)

	e.Uint32(auth.Flavor)
	lengthOffset := e.Len()
	e.Uint32(0) // length of the credential, corrected below
	credentialStart := e.Len()
	if auth.Flavor == AuthSys {
		e.Uint32(0) // stamp
		e.String(auth.Machine[:min(len(auth.Machine), maxMachineNameBytes)])
		e.Uint32(auth.UID)
		e.Uint32(auth.GID)
		groups := auth.Groups[:min(len(auth.Groups), MaxGroups)]
		e.Uint32(uint32(len(groups)))
		for _, group := range groups {
			e.Uint32(group)
		}
		e.PutUint32(lengthOffset, uint32(e.Len()-credentialStart))
	}

	e.Uint32(AuthNone) // verifier flavor
	e.Uint32(0)        // verifier length
}

// ParseReply decodes the header of a reply record. The results alias the record. A *ReplyError is a
// well-formed reply to a call that was not executed; any other error is a malformed reply.
func ParseReply(record []byte) (xid uint32, results []byte, err error) {
	d := xdr.NewDecoder(record)
	xid = d.Uint32()
	if kind := d.Uint32(); d.Err() == nil && kind != msgReply {
		return xid, nil, ErrNotReply
	}

	replyStat := d.Uint32()
	switch {
	case d.Err() != nil:
		return xid, nil, fmt.Errorf("rpc: reply header: %w", d.Err())
	case replyStat == replyDenied:
		return xid, nil, parseDenied(d)
	case replyStat != replyOK:
		return xid, nil, fmt.Errorf("%w: reply_stat %d", ErrNotReply, replyStat)
	}

	d.Uint32()             // verifier flavor
	d.Opaque(maxAuthBytes) // verifier
	stat := AcceptStat(d.Uint32())
	if d.Err() != nil {
		return xid, nil, fmt.Errorf("rpc: reply header: %w", d.Err())
	}
	if stat == Success {
		return xid, d.Rest(), nil
	}

	replyErr := &ReplyError{Stat: stat}
	if stat == ProgMismatch {
		replyErr.Low = d.Uint32()
		replyErr.High = d.Uint32()
	}
	return xid, nil, replyErr
}

// parseDenied decodes a rejected_reply. It returns a *ReplyError unless the reply is malformed.
func parseDenied(d *xdr.Decoder) error {
	replyErr := &ReplyError{Denied: true}
	switch reason := d.Uint32(); reason {
	case rpcMismatch:
		replyErr.Low = d.Uint32()
		replyErr.High = d.Uint32()
	default:
		replyErr.AuthStat = d.Uint32()
	}

	if d.Err() != nil {
		return fmt.Errorf("rpc: reply header: %w", d.Err())
	}
	return replyErr
}

// PendingCall is a call that was sent and is awaiting its reply.
type PendingCall struct {
	conn    *Conn
	xid     uint32
	ready   chan struct{} // closed when results and err are set
	buf     []byte
	results []byte
	err     error
}

// NextXID returns a transaction ID that has not been used on this connection in the last 2^32
// calls.
func (c *Conn) NextXID() uint32 { return c.xid.Add(1) }

// Start sends a call and returns immediately. The caller has encoded the record, including the
// header. No other call with the same XID may be pending. The record must have at least one part
// and must not change before the reply arrives.
func (c *Conn) Start(xid uint32, record net.Buffers) (*PendingCall, error) {
	call := &PendingCall{conn: c, xid: xid, ready: make(chan struct{})}

	c.mu.Lock()
	if c.err != nil {
		defer c.mu.Unlock()
		return nil, fmt.Errorf("rpc: calling: %w", c.err)
	}
	if c.pending == nil {
		c.pending = make(map[uint32]*PendingCall)
	}
	if c.pending[xid] != nil {
		c.mu.Unlock()
		return nil, fmt.Errorf("rpc: a call with xid %#x is pending", xid)
	}
	c.pending[xid] = call
	c.mu.Unlock()

	if err := c.out.send(outRecord{head: record[0], tail: record[1:], isCall: true}); err != nil {
		call.Forget()
		return nil, fmt.Errorf("rpc: calling: %w", err)
	}
	return call, nil
}

// Wait waits for the reply and returns its results. If it returns ctx's error, the call is still
// pending and Wait may be called again. Any other error is a *ReplyError, an error for a malformed
// reply, or the error that closed the connection.
func (p *PendingCall) Wait(ctx context.Context) ([]byte, error) {
	// A reply that has already arrived takes precedence over a context that is done.
	select {
	case <-p.ready:
		return p.results, p.err
	default:
	}

	select {
	case <-p.ready:
		return p.results, p.err
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// Forget abandons the call. A late reply is dropped.
func (p *PendingCall) Forget() {
	c := p.conn
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.pending[p.xid] == p {
		delete(c.pending, p.xid)
	}
}

// Free releases the reply's buffer through ConnConfig.Free. Neither the results nor p may be used
// afterward. If ConnConfig.Free is nil, Free does nothing.
func (p *PendingCall) Free() {
	if buf := p.buf; buf != nil && p.conn.cfg.Free != nil {
		p.buf = nil
		p.results = nil
		p.conn.cfg.Free(buf)
	}
}

// finish completes the call with the reply in buf, or with err, and wakes its caller.
func (p *PendingCall) finish(buf []byte, err error) {
	p.buf = buf
	p.err = err
	if err == nil {
		_, p.results, p.err = ParseReply(buf[p.conn.cfg.Headroom:])
	}
	close(p.ready)
}

// deliver passes a reply to the waiting caller. Replies to abandoned calls are dropped.
func (c *Conn) deliver(buf []byte) {
	xid := binary.BigEndian.Uint32(buf[c.cfg.Headroom:])

	c.mu.Lock()
	call := c.pending[xid]
	delete(c.pending, xid)
	c.mu.Unlock()

	if call != nil {
		call.finish(buf, nil)
	}
}

// Call calls a procedure of the peer and waits for its results. Its errors are those of Start and
// PendingCall.Wait.
func (c *Conn) Call(ctx context.Context, prog, vers, proc uint32, auth *Auth, args []byte) ([]byte, error) {
	const usualHeaderBytes = 128
	xid := c.NextXID()
	e := xdr.NewEncoder(make([]byte, 0, usualHeaderBytes))
	AppendCall(e, xid, prog, vers, proc, auth)

	call, err := c.Start(xid, net.Buffers{e.Bytes(), args})
	if err != nil {
		return nil, err
	}

	results, err := call.Wait(ctx)
	if err != nil {
		call.Forget()
	}
	return results, err
}
