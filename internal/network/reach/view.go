package reach

import (
	"encoding/binary"
	"hash/fnv"
	"net/netip"
)

// ID represents an address in the members' reports.
type ID uint32

// IDOf returns the ID of an address.
func IDOf(ip netip.Addr) ID {
	b := ip.Unmap().As16()
	h := fnv.New32a()
	h.Write(b[:])
	return ID(h.Sum32())
}

// Answer is the result of a member's probes of the volume's address.
type Answer uint8

// The values of Answer.
const (
	// NotAsked means that the member is the leader, or has not probed for long enough to tell.
	NotAsked Answer = iota
	Answered
	Silent
)

// View is a member's view of the client network.
type View struct {
	// Up reports whether the member's client-facing interface exists and has a link.
	Up     bool
	Answer Answer
	// Own lists the member's own addresses. A failure to reach them does not count against other
	// members.
	Own []ID
	// Reached lists the addresses that responded recently.
	Reached []ID
	// Paths holds the paths to clients. The leader learns only which paths are clear.
	Paths Paths
}

const (
	maxOwn = 4
	// MaxTargets is the maximum number of addresses that a member probes.
	MaxTargets = 24

	viewUp       = 1
	viewAnswered = 2
	viewSilent   = 4
	viewNear     = 8
	viewFar      = 16
	viewJumbo    = 32
)

// Encode encodes a view for a report: a flags byte, the number of own addresses, and the IDs.
func (v *View) Encode() []byte {
	own := v.Own[:min(len(v.Own), maxOwn)]
	reached := v.Reached[:min(len(v.Reached), MaxTargets)]
	b := make([]byte, 2, 2+4*(len(own)+len(reached)))
	if v.Up {
		b[0] |= viewUp
	}
	if v.Paths.Near == PathClear {
		b[0] |= viewNear
	}
	if v.Paths.Far == PathClear {
		b[0] |= viewFar
	}
	if v.Paths.Jumbo {
		b[0] |= viewJumbo
	}
	switch v.Answer {
	case Answered:
		b[0] |= viewAnswered
	case Silent:
		b[0] |= viewSilent
	}
	b[1] = byte(len(own))
	for _, ids := range [][]ID{own, reached} {
		for _, id := range ids {
			b = binary.BigEndian.AppendUint32(b, uint32(id))
		}
	}
	return b
}

// DecodeView decodes the output of Encode. ok is false if the input is malformed.
func DecodeView(b []byte) (v View, ok bool) {
	if len(b) < 2 || len(b)%4 != 2 || len(b) > 2+4*(maxOwn+MaxTargets) {
		return View{}, false
	}
	flags, own := b[0], int(b[1])
	var ids []ID
	for b = b[2:]; len(b) > 0; b = b[4:] {
		ids = append(ids, ID(binary.BigEndian.Uint32(b)))
	}
	if own > min(maxOwn, len(ids)) || len(ids)-own > MaxTargets {
		return View{}, false
	}
	v = View{Up: flags&viewUp != 0, Own: ids[:own:own], Reached: ids[own:]}
	v.Paths.Jumbo = flags&viewJumbo != 0
	if flags&viewNear != 0 {
		v.Paths.Near = PathClear
	}
	if flags&viewFar != 0 {
		v.Paths.Far = PathClear
	}
	switch {
	case flags&viewAnswered != 0:
		v.Answer = Answered
	case flags&viewSilent != 0:
		v.Answer = Silent
	}
	return v, true
}
