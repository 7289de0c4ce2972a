package link

import (
	"fmt"
	"net/netip"
)

// sources counts open connections by source address.
type sources struct {
	// authenticated counts the connections of peers that presented a certificate, and
	// unauthenticated counts the rest.
	authenticated, unauthenticated map[netip.Prefix]int
	totalUnauthenticated           int // sum of the counts in unauthenticated
}

func newSources() sources {
	return sources{authenticated: make(map[netip.Prefix]int), unauthenticated: make(map[netip.Prefix]int)}
}

// checkLimits returns an error if an unauthenticated peer may not open another connection.
func (s *sources) checkLimits(from netip.Prefix, opts *Options) error {
	if s.totalUnauthenticated < opts.MaxUnauthenticated && s.unauthenticated[from] < opts.MaxUnauthenticatedPerSource {
		return nil
	}
	return fmt.Errorf("%w: %d unauthenticated, %d of them from this address",
		errTooManyConns, s.totalUnauthenticated, s.unauthenticated[from])
}

// adjustCount changes the number of connections from a source by delta, which is 1 for a new
// connection and -1 for a closed one. unauthenticated means that the peer presented no certificate.
func (s *sources) adjustCount(from netip.Prefix, unauthenticated bool, delta int) {
	counts := s.authenticated
	if unauthenticated {
		counts = s.unauthenticated
		s.totalUnauthenticated += delta
	}

	counts[from] += delta
	if counts[from] == 0 {
		delete(counts, from)
	}
}
