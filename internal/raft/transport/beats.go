package transport

import "go.etcd.io/raft/v3/raftpb"

// Together calls f, and batches the heartbeats and heartbeat responses that groups send during the
// call into one packet per peer. Sent individually, the heartbeats of a hundred groups would take
// most of a small machine's time. The delay is safe, because a lease counts from the creation of
// its heartbeat.
//
// All waiting messages are flushed whenever any call returns, so a hung f delays other messages
// until the next tick at most.
func (t *Transport) Together(f func()) {
	t.gathering.Add(1)
	f()
	t.gathering.Add(-1)
	for _, p := range *t.peers.Load() {
		p.control.flush()
	}
}

// isBeat reports whether a message is a heartbeat or a heartbeat response.
func isBeat(m *raftpb.Message) bool {
	return m.Type == raftpb.MsgHeartbeat || m.Type == raftpb.MsgHeartbeatResp
}
