package sim

import (
	"errors"
	"net/netip"
	"slices"

	"holdfast/internal/nfs/gateway"
	"holdfast/internal/volume"
	"holdfast/internal/wire/rpc"
)

// strangers are machines that no export lets in. They see what clients send, and send it, too: as
// it is, or with some of it changed. The server must refuse them whatever they say, and go on.
var strangers = netip.MustParsePrefix("203.0.113.0/24")

// rulesOf are the rights of a client, to which one export is open.
func (w *World) rulesOf(rules []volume.Rule) func(netip.AddrPort) []volume.Rule {
	return func(client netip.AddrPort) []volume.Rule {
		if strangers.Contains(client.Addr()) && w.cfg.Mutation != LetStrangersIn {
			return nil
		}
		return rules
	}
}

// overhear has a stranger send what a client has just sent, at times.
func (l *life) overhear(c *conn, record []byte) {
	rng := &l.n.w.stranger
	if !rng.chance(0.02) {
		return
	}
	record = slices.Clone(record)
	if rng.chance(0.5) {
		record[rng.IntN(len(record))] ^= 1 << rng.IntN(8)
	}
	from := &conn{w: c.w, client: c.client, life: l, addr: netip.AddrPortFrom(strangers.Addr().Next(), c.addr.Port())}
	var req gateway.Request
	reply, err := l.gate.Decode(from, record, &req)
	if err != nil || req.Call.Proc == 0 || req.Call.Prog == rpc.ProgMount {
		return // it is no call any more, or one that anybody may make
	}
	var denied *rpc.ReplyError
	if reply != nil {
		_, _, err = rpc.ParseReply(reply)
	}
	if reply == nil || !errors.As(err, &denied) || !denied.Denied {
		l.w.fail("a stranger's call of procedure %d of program %d is taken", req.Call.Proc, req.Call.Prog)
	}
}
