package gateway

import "bytes"

// Hold takes over the reply that Read has made, if the request is a lease renewal that should stay
// unanswered for a while (see "Reaching idle holders" in ../nfs4/DESIGN.md). It then keeps a copy,
// sends that on conn in due time, and returns true. The request is finished either way.
func (g *Gateway) Hold(conn Conn, req *Request, reply []byte) bool {
	if !req.compound.MayHold() {
		return false
	}
	current := g.current.Load()
	if current == nil {
		return false
	}

	record := bytes.Clone(protect(req.Protector, reply))
	current.leader.HoldRenewal(&req.compound, g.cfg.Clock.MonotonicNS(), func() { conn.Reply(record) })
	return true
}

// Prompts reports whether the request was refused only to make its client renew its lease. The
// status in its reply is then not a failure.
func (r *Request) Prompts() bool { return r.compound.Prompts() }
