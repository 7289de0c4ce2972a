package export

import (
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"time"

	"holdfast/internal/base/wait"
	"holdfast/internal/storage/vfs"
	"holdfast/internal/wire/exportfs"
)

// saveEvery is the minimum interval between writes of the file.
const saveEvery = 5 * time.Second

// savedAnswers is the file format for the name server's last answers. They are saved because, after
// a power failure, the name server may start later than this node, or may even need this volume in
// order to start.
type savedAnswers struct {
	// Hosts holds the addresses of the names in client lists. An empty list means that the name
	// does not exist.
	Hosts map[string][]netip.Addr `json:"hosts"`
	// Clients maps client addresses to their host names. It includes only clients that match a
	// pattern or a netgroup in a client list.
	Clients map[netip.Addr][]string `json:"clients,omitempty"`
	// Netgroups holds the sorted hosts of the netgroups in client lists.
	Netgroups map[string][]string `json:"netgroups,omitempty"`
}

// Remember loads resolved names from a file and saves them there from now on. Call it before Set
// and Run. Without the file, names take effect only once the name server has answered.
func (t *Table) Remember(file string, log *slog.Logger) error {
	s := t.names
	s.file = file
	s.log = log
	var r savedAnswers
	if _, err := vfs.ReadJSON(vfs.OS(), file, &r); err != nil {
		return fmt.Errorf("read the saved addresses of client host names: %w", err)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for name, addrs := range r.Hosts {
		s.hosts[name] = &lookup[netip.Addr]{answer: addrs, known: true, settled: true, missing: len(addrs) == 0}
	}
	for name, hosts := range r.Netgroups {
		s.groups[name] = &netgroup{lookup: lookup[string]{answer: hosts, known: true, settled: true}}
	}
	for addr, names := range r.Clients {
		s.clients[addr] = &lookup[string]{answer: names, known: true, settled: true}
	}
	return nil
}

// save writes the file if an answer has changed. It returns the delay until the next write is
// allowed, or 0 if no write is pending. If spaced is false, the minimum interval is ignored.
func (t *Table) save(spaced bool) time.Duration {
	s := t.names
	s.mu.Lock()
	if s.file == "" || !s.unsaved || s.saving {
		s.mu.Unlock()
		return 0
	}
	if left := saveEvery - time.Since(s.lastSave); spaced && left > 0 {
		s.mu.Unlock()
		return left
	}
	s.saving, s.unsaved, s.lastSave = true, false, time.Now()
	r := savedAnswers{Hosts: make(map[string][]netip.Addr), Clients: make(map[netip.Addr][]string), Netgroups: make(map[string][]string)}
	for name, l := range s.hosts {
		if l.known {
			r.Hosts[name] = l.answer
		}
	}
	for name, g := range s.groups {
		if g.known {
			r.Netgroups[name] = g.answer
		}
	}
	for addr, l := range s.clients {
		if s.admitsByName(addr, l) {
			r.Clients[addr] = l.answer
		}
	}
	s.mu.Unlock()
	s.saves.Go(func() { // the disk may hang, and lookups must continue
		err := vfs.WriteJSON(vfs.OS(), s.file, &r)
		s.mu.Lock()
		first := err != nil && !s.failed
		s.saving = false
		s.failed = err != nil
		s.unsaved = s.unsaved || err != nil
		s.mu.Unlock()
		if first {
			s.log.Warn("failed to save the addresses of client host names; after a restart, clients that are admitted only by name will wait for the name server", "err", err)
		}
		wait.Notify(s.wake)
	})
	return 0
}

// admitsByName reports whether a client has a name that a client list matches. s.mu must be held.
func (s *names) admitsByName(addr netip.Addr, l *lookup[string]) bool {
	return slices.ContainsFunc(l.answer, s.matchesPattern) || s.inNetgroup(addr, l.answer)
}

// matchesPattern reports whether a pattern in a client list matches a name. s.mu must be held.
func (s *names) matchesPattern(name string) bool {
	return slices.ContainsFunc(s.patterns, func(p string) bool { return exportfs.MatchesPattern(p, name) })
}

// inNetgroup reports whether a netgroup in a client list contains a client. s.mu must be held.
func (s *names) inNetgroup(addr netip.Addr, names []string) bool {
	for _, g := range s.groups {
		if g.has(addr, names) {
			return true
		}
	}
	return false
}
