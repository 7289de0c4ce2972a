package link

import (
	"fmt"
	"net/netip"
)

// sources counts the open connections by where they come from.
type sources struct {
	// members are those that have shown a certificate, strangers those that were not asked for one.
	members, strangers map[netip.Prefix]int
	strange            int // the sum of strangers
}

func newSources() sources {
	return sources{members: make(map[netip.Prefix]int), strangers: make(map[netip.Prefix]int)}
}

// crowded says why a stranger gets no connection.
func (s *sources) crowded(from netip.Prefix, o *Options) error {
	if s.strange < o.MaxStrangers && s.strangers[from] < o.MaxOfStranger {
		return nil
	}
	return fmt.Errorf("%w: %d of strangers, %d of them from there", errCrowd, s.strange, s.strangers[from])
}

// add counts a connection, or takes it out again if n is -1.
func (s *sources) add(from netip.Prefix, stranger bool, n int) {
	counts := s.members
	if stranger {
		counts = s.strangers
		s.strange += n
	}
	if counts[from] += n; counts[from] == 0 {
		delete(counts, from)
	}
}
