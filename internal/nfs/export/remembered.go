package export

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net/netip"
	"slices"
	"time"

	"holdfast/internal/storage/vfs"
)

// saveEvery is the shortest time between two versions of the file.
const saveEvery = 5 * time.Second

// remembered is what the last answers of the name server were, as a file has them. After a power
// failure the name server may be up later than this node, or need this very volume to start.
type remembered struct {
	// Hosts are the addresses of names in client lists; without any, there was no such name.
	Hosts map[string][]netip.Addr `json:"hosts"`
	// Clients are the names of addresses that patterns in client lists match.
	Clients map[netip.Addr][]string `json:"clients,omitempty"`
}

// Remember continues with the addresses of names that a file has, and keeps them there from now on.
// It is called before Set and Run. Without the file names count when the name server has answered.
func (t *Table) Remember(file string, log *slog.Logger) error {
	s := t.names
	s.file, s.log = file, log
	b, err := vfs.ReadFile(vfs.OS(), file)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	var r remembered
	if err == nil {
		err = json.Unmarshal(b, &r)
	}
	if err != nil {
		return fmt.Errorf("read the last addresses of the clients' names: %w", err)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for name, addrs := range r.Hosts {
		s.hosts[name] = &lookup[netip.Addr]{answer: addrs, known: true, settled: true, missing: len(addrs) == 0}
	}
	for addr, names := range r.Clients {
		s.clients[addr] = &lookup[string]{answer: names, known: true, settled: true}
	}
	return nil
}

// save writes the file if an answer has changed, and returns for how long the next version has to
// wait; 0 if there is none to come. Without wait there may be several in a moment.
func (t *Table) save(wait bool) time.Duration {
	s := t.names
	s.mu.Lock()
	if s.file == "" || !s.unsaved || s.saving {
		s.mu.Unlock()
		return 0
	}
	if left := saveEvery - time.Since(s.saved); wait && left > 0 {
		s.mu.Unlock()
		return left
	}
	s.saving, s.unsaved, s.saved = true, false, time.Now()
	r := remembered{Hosts: make(map[string][]netip.Addr), Clients: make(map[netip.Addr][]string)}
	for name, l := range s.hosts {
		if l.known {
			r.Hosts[name] = l.answer
		}
	}
	for addr, l := range s.clients {
		if slices.ContainsFunc(l.answer, s.matched) {
			r.Clients[addr] = l.answer
		}
	}
	s.mu.Unlock()
	s.saves.Go(func() { // the disk may hang, and lookups must continue
		b, err := json.Marshal(&r)
		if err == nil {
			err = vfs.WriteFile(vfs.OS(), s.file, b)
		}
		s.mu.Lock()
		first := err != nil && !s.failed
		s.saving, s.failed, s.unsaved = false, err != nil, s.unsaved || err != nil
		s.mu.Unlock()
		if first {
			s.log.Warn("the addresses of the clients' host names could not be stored: clients that only their names let in wait for the name server after a restart", "err", err)
		}
		s.poke()
	})
	return 0
}

// matched reports whether a pattern in a client list matches a name. s.mu must be held.
func (s *names) matched(name string) bool {
	return slices.ContainsFunc(s.patterns, func(p string) bool { return matchPattern(p, name) })
}
