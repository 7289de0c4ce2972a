package config

import (
	"cmp"
	"fmt"
	"math/bits"
	"net/netip"
	"reflect"
	"slices"
	"time"
)

// RateLimit limits requests per second. Requests that exceed it are delayed.
type RateLimit struct {
	// Ops is the number of requests per second.
	Ops uint32 `json:"ops,omitempty" zero:"no limit"`
	// Bytes is the file data per second, read and written together, such as 50MiB. Listings and
	// extended attributes count too.
	Bytes Size `json:"bytes,omitempty" min:"64KiB" zero:"no limit"`
	// Burst is how much unused allowance is saved up for use at full speed, in time at the limit.
	// The default is 1s.
	Burst Duration `json:"burst,omitempty" max:"1h"`
}

// EffectiveBurst returns Burst or its default.
func (l RateLimit) EffectiveBurst() Duration { return cmp.Or(l.Burst, Duration(time.Second)) }

// ClientLimit is the RateLimit of each client address in a network, for all exports together. An
// entry without limits exempts its clients from those of a larger network.
type ClientLimit struct {
	// Match is an address or a network. Each of its addresses gets the whole limit.
	Match Network `json:"match" required:"true"`
	// Ops is the number of requests per second.
	Ops uint32 `json:"ops,omitempty" zero:"no limit"`
	// Bytes is the file data per second, read and written together.
	Bytes Size `json:"bytes,omitempty" min:"64KiB" zero:"no limit"`
	// Burst is as for an export.
	Burst Duration `json:"burst,omitempty" max:"1h"`
}

// Limit returns the entry's limit.
func (c ClientLimit) Limit() RateLimit { return RateLimit{Ops: c.Ops, Bytes: c.Bytes, Burst: c.Burst} }

// String returns the limit as a flag takes it, or "" if there is none.
func (l RateLimit) String() string { return pairsText(l) }

// Limits reports whether l delays anything.
func (l RateLimit) Limits() bool { return l.Ops != 0 || l.Bytes != 0 }

// ClientLimit returns the limit of the most specific entry that matches an address.
func (v *VolumeSpec) ClientLimit(addr netip.Addr) (limit RateLimit) {
	longestPrefix := -1 // so that a /0 network can match
	for _, entry := range v.ClientLimits {
		if network := netip.Prefix(entry.Match); network.Bits() > longestPrefix && network.Contains(addr) {
			longestPrefix = network.Bits()
			limit = entry.Limit()
		}
	}
	return limit
}

// ParseClientLimit parses an argument for SetClientLimit. Besides rates as in RateLimit.String, it
// accepts "exempt", which yields an entry without limits, and Off, which yields nil for no entry.
func ParseClientLimit(text string) (*RateLimit, error) {
	switch text {
	case Off:
		return nil, nil
	case "exempt":
		return new(RateLimit), nil
	}

	// The rates have the same syntax and bounds as an export's limit.
	setting := declared[Export]("limit")
	text, err := setting.spell(text)
	if err != nil {
		return nil, err
	}

	limit := new(RateLimit)
	return limit, setting.set(reflect.ValueOf(limit).Elem(), text)
}

// SetClientLimit replaces the entry for a network, or removes it if limit is nil.
func (v *VolumeSpec) SetClientLimit(match Network, limit *RateLimit) {
	sameNetwork := func(entry ClientLimit) bool { return entry.Match == match }
	v.ClientLimits = slices.DeleteFunc(slices.Clone(v.ClientLimits), sameNetwork)

	if limit != nil {
		entry := ClientLimit{Match: match, Ops: limit.Ops, Bytes: limit.Bytes, Burst: limit.Burst}
		v.ClientLimits = append(v.ClientLimits, entry)
	}
}

// maxIOBytes returns the largest size of reads and writes (exportfs.Traits.MaxIOBytes) for an
// export with the rate limit l, or 0 if their size need not be reduced.
//
// A Linux client has 64 session slots for all its mounts of a volume, and its delayed writes take
// all of them. A request for another export then waits until the next write is answered. Smaller
// writes keep that wait to 1/64 s. The size is reduced no further than necessary, because the data
// of a write below 256 KiB goes to disk twice.
func (l RateLimit) maxIOBytes() uint32 {
	const (
		writesPerSecond = 64
		smallest        = 16 << 10
		largest         = 1 << 20
	)

	if l.Bytes == 0 {
		return 0
	}

	wanted := max(uint64(l.Bytes)/writesPerSecond, smallest)
	size := uint64(1) << (bits.Len64(wanted) - 1) // rounded down to a power of two

	// The allowed number of requests must be able to carry the allowed bytes.
	for l.Ops != 0 && size < largest && size*uint64(l.Ops) < uint64(l.Bytes) {
		size *= 2
	}

	if size >= largest {
		return 0
	}
	return uint32(size)
}

// checkRateLimit rejects a burst without a rate.
func (d *decoder) checkRateLimit(l RateLimit, key string) {
	if l.Burst != 0 && !l.Limits() {
		d.failAt(key, "a burst needs a limit; add ops or bytes")
	}
}

// checkClientLimits validates a volume's client limits, which may name each network only once.
func (d *decoder) checkClientLimits(all []ClientLimit, key string) {
	seen := map[Network]string{}
	for i, entry := range all {
		entryKey := fmt.Sprintf("%s[%d]", key, i)
		checkUnique(d, seen, entryKey+".match", entry.Match, "the network")
		d.checkRateLimit(entry.Limit(), entryKey)
	}
}
