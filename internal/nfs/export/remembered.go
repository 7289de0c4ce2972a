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
	cache := t.names
	cache.file = file
	cache.log = log

	var saved savedAnswers
	if _, err := vfs.ReadJSON(vfs.OS(), file, &saved); err != nil {
		return fmt.Errorf("read the saved addresses of client host names: %w", err)
	}

	cache.mu.Lock()
	defer cache.mu.Unlock()

	for name, addrs := range saved.Hosts {
		cache.hosts[name] = &lookup[netip.Addr]{
			answer:       addrs,
			hasAnswer:    true,
			finishedOnce: true,
			missing:      len(addrs) == 0,
		}
	}
	for name, hosts := range saved.Netgroups {
		cache.groups[name] = &netgroup{lookup: lookup[string]{answer: hosts, hasAnswer: true, finishedOnce: true}}
	}
	for addr, names := range saved.Clients {
		cache.clients[addr] = &lookup[string]{answer: names, hasAnswer: true, finishedOnce: true}
	}
	return nil
}

// save writes the file if an answer has changed. It returns the delay until the next write is
// allowed, or 0 if no write is pending. If spaced is false, the minimum interval is ignored.
func (t *Table) save(spaced bool) time.Duration {
	cache := t.names
	cache.mu.Lock()
	needsWrite := cache.file != "" && cache.unsaved
	if !needsWrite || cache.saving {
		cache.mu.Unlock()
		return 0
	}
	if left := saveEvery - time.Since(cache.lastSave); spaced && left > 0 {
		cache.mu.Unlock()
		return left
	}

	cache.saving = true
	cache.unsaved = false
	cache.lastSave = time.Now()
	saved := cache.answersLocked()
	cache.mu.Unlock()

	// The file is written in the background, because the disk may hang, and lookups must continue.
	cache.saves.Go(func() { cache.write(saved) })
	return 0
}

// answersLocked returns the answers that belong in the file. s.mu must be held.
func (s *names) answersLocked() *savedAnswers {
	saved := &savedAnswers{
		Hosts:     make(map[string][]netip.Addr),
		Clients:   make(map[netip.Addr][]string),
		Netgroups: make(map[string][]string),
	}

	for name, host := range s.hosts {
		if host.hasAnswer {
			saved.Hosts[name] = host.answer
		}
	}
	for name, group := range s.groups {
		if group.hasAnswer {
			saved.Netgroups[name] = group.answer
		}
	}
	for addr, reverse := range s.clients {
		if s.admitsByName(addr, reverse) {
			saved.Clients[addr] = reverse.answer
		}
	}
	return saved
}

// write writes the file and wakes Run, which tries again after a failure.
func (s *names) write(saved *savedAnswers) {
	err := vfs.WriteJSON(vfs.OS(), s.file, saved)
	failed := err != nil

	s.mu.Lock()
	firstFailure := failed && !s.saveFailed
	s.saving = false
	s.saveFailed = failed
	if failed {
		s.unsaved = true
	}
	s.mu.Unlock()

	if firstFailure {
		s.log.Warn("failed to save the addresses of client host names; after a restart, clients that are admitted "+
			"only by name will wait for the name server", "err", err)
	}
	wait.Notify(s.wake)
}

// admitsByName reports whether a client has a name that a client list matches. s.mu must be held.
func (s *names) admitsByName(addr netip.Addr, reverse *lookup[string]) bool {
	return slices.ContainsFunc(reverse.answer, s.matchesPattern) || s.inNetgroup(addr, reverse.answer)
}

// matchesPattern reports whether a pattern in a client list matches a name. s.mu must be held.
func (s *names) matchesPattern(name string) bool {
	return slices.ContainsFunc(s.patterns, func(pattern string) bool { return exportfs.MatchesPattern(pattern, name) })
}

// inNetgroup reports whether a netgroup in a client list contains a client. s.mu must be held.
func (s *names) inNetgroup(addr netip.Addr, names []string) bool {
	for _, group := range s.groups {
		if group.has(addr, names) {
			return true
		}
	}
	return false
}
