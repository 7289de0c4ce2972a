// Package failover tests changes of leadership: after crashes, stalls and overload, and in pairs.
// See package nodetest.
package failover
