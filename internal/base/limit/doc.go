// Package limit bounds the connections and log lines that unauthenticated peers can consume on a
// port. A source is an IPv4 address or an IPv6 network, because one machine may own all addresses
// of an IPv6 network.
package limit
