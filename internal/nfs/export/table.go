package export

import (
	"cmp"
	"net/netip"
	"slices"
	"sync"

	"holdfast/internal/volume"
)

// maxCached bounds the addresses that a Table remembers; a table that exceeds it forgets them all
// and starts afresh.
const maxCached = 1 << 16

// Table answers which exports a client may use. It is safe for concurrent use. Host names in client
// lists take effect as long as Run runs.
type Table struct {
	names *names

	mu      sync.RWMutex // guards all following fields
	exports []Export
	ids     []uint32 // of exports
	// answers are the rules of clients seen so far. It is replaced whenever something it follows
	// from changes; the slices are never modified.
	answers map[netip.Addr]answer
}

// answer is what a client may do: from a port below firstOpenPort, and from any. The doubts are
// what it may do instead, as far as that follows from names that are not known.
type answer struct {
	reserved, open             []volume.Rule
	reservedDoubts, openDoubts []volume.Doubt
}

// firstOpenPort is the first that every user of a machine may use, IPPORT_RESERVED.
const firstOpenPort = 1024

// NewTable returns a table without exports. r resolves host names; net.DefaultResolver does.
func NewTable(r Resolver) *Table {
	t := &Table{answers: make(map[netip.Addr]answer)}
	t.names = newNames(r, t.forget)
	return t
}

// Set replaces the exports. It fails, and changes nothing, if they cannot be served together (see
// Check).
func (t *Table) Set(exports []Export) error {
	if err := Check(exports); err != nil {
		return err
	}
	ids := make([]uint32, len(exports))
	for i, e := range exports {
		ids[i] = volume.ExportID(e.Path)
	}
	t.names.want(exports)
	t.mu.Lock()
	defer t.mu.Unlock()
	t.exports, t.ids = slices.Clone(exports), ids
	t.answers = make(map[netip.Addr]answer)
	return nil
}

// Exports returns the current exports. The caller must not modify what they refer to.
func (t *Table) Exports() []Export {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return slices.Clone(t.exports)
}

// ClientList returns whom an export is for, as client lists have it; nothing if there is no such
// export.
func (t *Table) ClientList(path string) []string {
	t.mu.RLock()
	defer t.mu.RUnlock()
	var list []string
	for i := range t.exports {
		if t.exports[i].Path == path {
			for _, c := range t.exports[i].Clients {
				list = append(list, c.Match.String())
			}
		}
	}
	return list
}

// Rules returns one rule for each export that the client at addr may use from a port below 1024,
// sorted by export. It never waits. The caller must not modify the result.
func (t *Table) Rules(addr netip.Addr) []volume.Rule { return t.answer(addr).reserved }

// RulesFrom is Rules for the port that the client has: what any user of a machine can send is let
// in by exports that say "insecure" only.
func (t *Table) RulesFrom(client netip.AddrPort) []volume.Rule {
	a := t.answer(client.Addr())
	if isOpen(client) {
		return a.open
	}
	return a.reserved
}

// Doubts returns what may be the rules of a client instead of those that RulesFrom returns, once
// the addresses of all names in client lists are known: the name server may be silent, and a client
// must neither be refused for good then, nor have rights that its own entry does not give it. The
// caller must not modify the result.
func (t *Table) Doubts(client netip.AddrPort) []volume.Doubt {
	a := t.answer(client.Addr())
	if isOpen(client) {
		return a.openDoubts
	}
	return a.reservedDoubts
}

// isOpen reports whether any user of a machine may have the port.
func isOpen(client netip.AddrPort) bool {
	port := client.Port()
	return port == 0 || port >= firstOpenPort
}

func (t *Table) answer(addr netip.Addr) answer {
	t.mu.RLock()
	a, ok := t.answers[addr]
	t.mu.RUnlock()
	if ok {
		return a
	}
	return t.work(addr)
}

// work computes and remembers the rules of an address.
func (t *Table) work(addr netip.Addr) answer {
	t.mu.Lock()
	defer t.mu.Unlock()
	// What names holds is read under t.mu, and forget takes t.mu after names has changed: an answer
	// that used the old names is always forgotten.
	client := t.names.client(canonical(addr))
	var a answer
	for i := range t.exports {
		e := &t.exports[i]
		known := e.match(&client)
		var o Options
		if known >= 0 {
			o = e.Clients[known].Options
			rule := o.rule(t.ids[i])
			a.reserved = append(a.reserved, rule)
			if o.Insecure {
				a.open = append(a.open, rule)
			}
		}
		for _, r := range e.rivals(known) {
			if known >= 0 && r.Options == o || t.names.knows(&r.Match, client.addr) {
				continue
			}
			d := volume.Doubt{Rule: r.Options.rule(t.ids[i])}
			a.reservedDoubts = append(a.reservedDoubts, d)
			if d.Shut = !r.Options.Insecure; !d.Shut || known >= 0 && o.Insecure {
				a.openDoubts = append(a.openDoubts, d)
			}
		}
	}
	byExport := func(a, b volume.Rule) int { return cmp.Compare(a.Export, b.Export) }
	slices.SortFunc(a.reserved, byExport)
	slices.SortFunc(a.open, byExport)
	if len(t.answers) >= maxCached {
		clear(t.answers)
	}
	t.answers[addr] = a
	return a
}

// forget drops all answers, because a name has changed its meaning.
func (t *Table) forget() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.answers = make(map[netip.Addr]answer)
}

// client is what is known about a client.
type client struct {
	addr  netip.Addr
	names []string            // that the address resolves to, and that resolve to it
	hosts map[string]struct{} // names of client lists that resolve to the address
}

// match returns the place of the entry that counts for a client, or -1.
func (e *Export) match(c *client) int {
	best := -1
	for i := range e.Clients {
		m := &e.Clients[i].Match
		if (best < 0 || m.Kind < e.Clients[best].Match.Kind) && m.matches(c) {
			best = i
		}
	}
	return best
}

func (m *Match) matches(c *client) bool {
	switch m.Kind {
	case MatchAnyone:
		return true
	case MatchNetwork:
		return m.Network.Contains(c.addr)
	case MatchPattern:
		return slices.ContainsFunc(c.names, func(name string) bool { return matchPattern(m.Name, name) })
	case MatchHost:
		if m.Addr.IsValid() {
			return m.Addr == c.addr
		}
		_, ok := c.hosts[m.Name]
		return ok
	}
	return false
}
