package gateway

import (
	"bytes"

	"holdfast/internal/base/invariants"
)

// assertNewWaiterLocked asserts invariants 4 and 5 of Gateway. g.mu must be held.
func (g *Gateway) assertNewWaiterLocked(proposal uint64, added waiter) {
	if _, taken := g.waiters[proposal]; taken {
		invariants.Failf("gateway: proposal %#x already has a waiter", proposal)
	}

	// More may be reserved, by requests that are not registered yet or have just been removed.
	held := int64(added.reservedBytes)
	for _, waiting := range g.waiters {
		held += int64(waiting.reservedBytes)
	}
	if reserved := g.reservedBytes.Load(); reserved < held {
		invariants.Failf("gateway: the waiters hold %d bytes of log space, but %d are reserved", held, reserved)
	}
}

// assertFramed asserts invariant 3 of Gateway for an entry that was encoded in place. header was
// encoded before the buffer was overwritten.
func assertFramed(framed, header, args []byte) {
	rest, ok := bytes.CutPrefix(framed, header)
	if !ok {
		invariants.Failf("gateway: an entry's header is %.*x, but should be %x", len(header), framed, header)
	}
	if !bytes.Equal(rest, args) {
		invariants.Failf("gateway: an entry does not end with the arguments of its call")
	}
}
