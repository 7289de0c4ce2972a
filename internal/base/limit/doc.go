// Package limit bounds the connections, log lines and concurrent operations that one peer can
// consume. A source is an IPv4 address or an IPv6 network, because one machine may own all
// addresses of an IPv6 network. Throttle paces what the node itself sends.
package limit
