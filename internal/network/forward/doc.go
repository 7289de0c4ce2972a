// Package forward lets every node accept a volume's NFS clients on the node's own address. This
// serves networks where addresses cannot move, and TCP load balancers, which find the serving node
// through package health.
//
// A Proxy accepts client connections. If the local node serves the volume, the Proxy passes the
// connection directly to the server. Otherwise it opens a stream to the serving node and copies
// data in both directions. The stream starts with a header that identifies the volume and the
// client, so that export rules apply to the client and not to the forwarding node. A Receiver is
// the other end of the stream. It reads the header and either refuses the stream, if its node does
// not serve the volume, or passes on a connection that reports the client's address.
//
// The delay that users see depends on how a connection ends: a Linux client reconnects immediately
// after a reset, but only after 3 s if the connection was closed gracefully or refused. A Proxy
// therefore resets the connection when the leader changes, when the stream breaks or ends, and when
// no leader is found. While no leader is known, new connections wait.
//
// The code that passes connections to the Receiver is responsible for authorizing and encrypting
// them. The Receiver trusts the header.
package forward
