package reach

import (
	"encoding/binary"
	"hash/fnv"
	"net/netip"
	"slices"
)

// ID represents an address in the members' reports.
type ID uint32

// IDOf returns the ID of an address: a hash, which keeps reports short.
func IDOf(ip netip.Addr) ID {
	b := ip.Unmap().As16()
	h := fnv.New32a()
	_, _ = h.Write(b[:]) // hashing cannot fail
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
	// maxOwn is the maximum number of its own addresses that a member reports.
	maxOwn = 4
	// MaxTargets is the maximum number of addresses that a member probes.
	MaxTargets = 24

	// An encoded view consists of a header and IDs.
	viewHeaderBytes = 2
	idBytes         = 4
	maxViewBytes    = viewHeaderBytes + idBytes*(maxOwn+MaxTargets)

	// These are the bits of the flags byte.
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

	buf := make([]byte, 0, viewHeaderBytes+idBytes*(len(own)+len(reached)))
	buf = append(buf, v.flags(), byte(len(own)))
	for _, id := range own {
		buf = binary.BigEndian.AppendUint32(buf, uint32(id))
	}
	for _, id := range reached {
		buf = binary.BigEndian.AppendUint32(buf, uint32(id))
	}
	return buf
}

// flags returns the first byte of the encoded view.
func (v *View) flags() byte {
	var flags byte
	if v.Up {
		flags |= viewUp
	}
	if v.Paths.Near == PathClear {
		flags |= viewNear
	}
	if v.Paths.Far == PathClear {
		flags |= viewFar
	}
	if v.Paths.Jumbo {
		flags |= viewJumbo
	}

	switch v.Answer {
	case Answered:
		flags |= viewAnswered
	case Silent:
		flags |= viewSilent
	}
	return flags
}

// DecodeView decodes the output of Encode. ok is false if the input is malformed.
func DecodeView(data []byte) (view View, ok bool) {
	if len(data) < viewHeaderBytes || len(data) > maxViewBytes {
		return View{}, false
	}

	flags := data[0]
	ownCount := int(data[1])
	body := data[viewHeaderBytes:]
	if len(body)%idBytes != 0 {
		return View{}, false
	}

	var ids []ID
	for encoded := range slices.Chunk(body, idBytes) {
		ids = append(ids, ID(binary.BigEndian.Uint32(encoded)))
	}
	if ownCount > min(maxOwn, len(ids)) || len(ids)-ownCount > MaxTargets {
		return View{}, false
	}

	view = View{Up: flags&viewUp != 0, Own: ids[:ownCount:ownCount], Reached: ids[ownCount:]}
	view.Paths.Jumbo = flags&viewJumbo != 0
	if flags&viewNear != 0 {
		view.Paths.Near = PathClear
	}
	if flags&viewFar != 0 {
		view.Paths.Far = PathClear
	}

	switch {
	case flags&viewAnswered != 0:
		view.Answer = Answered
	case flags&viewSilent != 0:
		view.Answer = Silent
	}
	return view, true
}
