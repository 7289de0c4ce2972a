// Package link provides a node's single port and connects to the ports of other nodes. Connections
// use TLS from the first byte, both sides authenticate with certificates (package identity), and a
// protocol name (ALPN) states each connection's purpose.
//
// A Mux accepts connections, performs the handshakes and dispatches the connections to listeners by
// protocol. A Dialer opens connections. Both return a *Conn, which identifies its peer and supports
// nonblocking writes. If a node's address does not respond, a Dialer takes a detour: the node's
// second address or, for API calls, a third node as a relay.
package link
