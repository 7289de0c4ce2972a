// Package transport carries the messages of Raft groups between nodes.
//
// A node opens two outgoing connections to each peer, and the peer opens two in return. One carries
// small, urgent messages (heartbeats, votes and leases), and the other carries entries and their
// acknowledgements. All groups share these connections. Each snapshot uses a temporary third
// connection. Once many large entries are sent, they are split between their connection and a side
// connection, so that two cores can encrypt them.
//
// Package link dials and accepts the connections, using TLS to authenticate the other end. Each
// connection starts with a hello in which both sides confirm their identities. The rest is frames,
// each consisting of a length and a message. Entries are encrypted directly from their buffers, and
// are received into one buffer that they then alias. The wire format does not use protocol buffers.
//
// Nothing blocks on a peer. Queues are bounded, and a message that does not fit or cannot be sent
// is dropped. On the connection for entries, the peer is then reported as unreachable, so that Raft
// resends them. Messages queued for a broken connection are never sent on the next connection, so a
// restarted peer receives nothing that was meant for its previous process.
//
// The peers can change at any time (SetPeers).
package transport
