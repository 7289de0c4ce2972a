package sim

import (
	"errors"
	"net/netip"
	"slices"

	"holdfast/internal/nfs/gateway"
	"holdfast/internal/wire/exportfs"
	"holdfast/internal/wire/rpc"
)

// intruders is the network of machines that no export allows. They observe clients' requests and
// replay them, unchanged or modified. The server must reject every such request and keep running.
var intruders = netip.MustParsePrefix("203.0.113.0/24")

// rulesOf returns the access rules for a client, which may use one export.
func (w *World) rulesOf(rules []exportfs.Rule) func(netip.AddrPort) []exportfs.Rule {
	return func(client netip.AddrPort) []exportfs.Rule {
		if intruders.Contains(client.Addr()) && w.cfg.Mutation != AdmitUnlistedClients {
			return nil
		}
		return rules
	}
}

// overhear occasionally makes an intruder replay the request that a client has just sent.
func (sp *serverProcess) overhear(conn *simConn, record []byte) {
	rng := &sp.node.world.intruder
	if !rng.chance(0.02) {
		return
	}

	record = slices.Clone(record)
	if rng.chance(0.5) {
		at := rng.IntN(len(record))
		record[at] ^= 1 << rng.IntN(8)
	}

	addr := netip.AddrPortFrom(intruders.Addr().Next(), conn.addr.Port())
	from := &simConn{world: conn.world, client: conn.client, serverProcess: sp, addr: addr}
	var req gateway.Request
	reply, err := sp.gate.Decode(from, record, &req)
	const procNull = 0
	if err != nil || req.Call.Proc == procNull || req.Call.Prog == rpc.ProgMount {
		return // it is no longer a valid call, or any machine may make it
	}

	// A nil reply means that the gateway has admitted the request for execution.
	var denied *rpc.ReplyError
	if reply != nil {
		_, _, err = rpc.ParseReply(reply)
	}
	if reply == nil || !errors.As(err, &denied) || !denied.Denied {
		sp.world.fail("an unlisted client's call to procedure %d of program %d was accepted",
			req.Call.Proc, req.Call.Prog)
	}
}
