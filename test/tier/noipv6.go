//go:build noipv6

package tier

// IPv6 is false on a machine without IPv6.
const IPv6 = false
