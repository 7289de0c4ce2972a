package transport

import "go.etcd.io/raft/v3/raftpb"

// Together calls f, and has the heartbeats that groups send meanwhile, and the answers to such,
// leave in one packet to each peer: sent one by one, those of a hundred groups take a small machine
// most of its time. They can wait for that, as a lease counts from when its heartbeat was made.
//
// All that waits leaves whenever one call ends, so an f that hangs holds others up until the next
// tick at most.
func (t *Transport) Together(f func()) {
	t.gathering.Add(1)
	f()
	t.gathering.Add(-1)
	for _, p := range *t.peers.Load() {
		p.control.flush()
	}
}

// isBeat reports whether a message is a heartbeat or the answer to one.
func isBeat(m *raftpb.Message) bool {
	return m.Type == raftpb.MsgHeartbeat || m.Type == raftpb.MsgHeartbeatResp
}
