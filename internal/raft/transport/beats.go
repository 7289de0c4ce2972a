package transport

import "go.etcd.io/raft/v3/raftpb"

// Together calls f, and batches the heartbeats and heartbeat responses that groups send during the
// call into one packet per peer. Sent individually, the heartbeats of a hundred groups would use
// most of a small machine's CPU time. The delay is safe, because a lease is measured from when its
// heartbeat was created, not sent.
//
// All waiting messages are flushed whenever any call of Together returns, so a hung f delays other
// messages only until the next tick.
func (t *Transport) Together(f func()) {
	t.batchCalls.Add(1)
	f()
	t.batchCalls.Add(-1)
	for _, p := range *t.peers.Load() {
		p.control.flush()
	}
}

// isBeat reports whether a message is a heartbeat or a heartbeat response.
func isBeat(m *raftpb.Message) bool {
	return m.Type == raftpb.MsgHeartbeat || m.Type == raftpb.MsgHeartbeatResp
}
