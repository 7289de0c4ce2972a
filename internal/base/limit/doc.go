// Package limit bounds what those may take of a port whom nobody knows yet: connections, and
// lines in the log. A source is an address, or a network of IPv6, of which one machine may have all
// addresses.
package limit
