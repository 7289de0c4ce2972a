//go:build !noipv6

package tier

// IPv6 reports whether a test may use real IPv6 sockets and addresses. `./dev test` sets the tag
// noipv6 on a machine that has none, and says so.
const IPv6 = true
