package export

import (
	"cmp"
	"net/netip"
	"slices"
	"sync"

	"holdfast/internal/volume"
)

// maxCached limits the number of addresses that a Table caches. When the limit is reached, the
// cache is cleared.
const maxCached = 1 << 16

// Table determines which exports a client may use. It is safe for concurrent use. Host names in
// client lists take effect only while Run is running.
type Table struct {
	names *names

	mu      sync.RWMutex // guards all following fields
	exports []Export
	ids     []uint32 // the ID of each element of exports
	// answers caches the rules of the clients seen so far. It is replaced whenever any of its
	// inputs changes. The slices are never modified.
	answers map[netip.Addr]answer
}

// answer holds a client's rules for ports below firstUnprivilegedPort (reserved) and for any port
// (open). The unresolved rules may apply instead, depending on names that have not been resolved.
type answer struct {
	reserved, open                     []volume.Rule
	reservedUnresolved, openUnresolved []volume.UnresolvedRule
}

// firstUnprivilegedPort is the first unprivileged port, IPPORT_RESERVED.
const firstUnprivilegedPort = 1024

// NewTable returns a table without exports. r resolves host names; net.DefaultResolver is suitable.
func NewTable(r Resolver) *Table {
	t := &Table{answers: make(map[netip.Addr]answer)}
	t.names = newNames(r, t.clearCache)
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
	t.names.setNames(exports)
	t.mu.Lock()
	defer t.mu.Unlock()
	t.exports, t.ids = slices.Clone(exports), ids
	t.answers = make(map[netip.Addr]answer)
	return nil
}

// Exports returns the current exports. The caller must not modify the data that they refer to.
func (t *Table) Exports() []Export {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return slices.Clone(t.exports)
}

// ClientList returns the client specifications of an export, or nil if the export does not exist.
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
// sorted by export. It never blocks. The caller must not modify the result.
func (t *Table) Rules(addr netip.Addr) []volume.Rule { return t.answer(addr).reserved }

// RulesFrom is like Rules, but takes the client's port into account. Only exports marked "insecure"
// admit requests from unprivileged ports.
func (t *Table) RulesFrom(client netip.AddrPort) []volume.Rule {
	a := t.answer(client.Addr())
	if isUnprivileged(client) {
		return a.open
	}
	return a.reserved
}

// UnresolvedRules returns the rules that may replace the result of RulesFrom once all names in
// client lists are resolved. While the name server is unresponsive, a client must neither be
// refused permanently nor get rights that its own entry does not grant. The caller must not modify
// the result.
func (t *Table) UnresolvedRules(client netip.AddrPort) []volume.UnresolvedRule {
	a := t.answer(client.Addr())
	if isUnprivileged(client) {
		return a.openUnresolved
	}
	return a.reservedUnresolved
}

// isUnprivileged reports whether the client's port is unprivileged.
func isUnprivileged(client netip.AddrPort) bool {
	port := client.Port()
	return port == 0 || port >= firstUnprivilegedPort
}

func (t *Table) answer(addr netip.Addr) answer {
	t.mu.RLock()
	a, ok := t.answers[addr]
	t.mu.RUnlock()
	if ok {
		return a
	}
	return t.compute(addr)
}

// compute computes and caches the rules for an address.
func (t *Table) compute(addr netip.Addr) answer {
	t.mu.Lock()
	defer t.mu.Unlock()
	// We read names under t.mu, and forget takes t.mu after names has changed, so a result based on
	// old names is always discarded.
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
		for _, r := range e.candidates(known) {
			if known >= 0 && r.Options == o || t.names.knows(&r.Match, client.addr) {
				continue
			}
			d := volume.UnresolvedRule{Rule: r.Options.rule(t.ids[i])}
			a.reservedUnresolved = append(a.reservedUnresolved, d)
			if d.Denied = !r.Options.Insecure; !d.Denied || known >= 0 && o.Insecure {
				a.openUnresolved = append(a.openUnresolved, d)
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

// clearCache clears the cache. It is called when the answer for a name changes.
func (t *Table) clearCache() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.answers = make(map[netip.Addr]answer)
}

// client holds the known information about a client.
type client struct {
	addr  netip.Addr
	names []string            // reverse lookup results, confirmed by a forward lookup
	hosts map[string]struct{} // names in client lists that resolve to the address
}

// match returns the index of the entry that applies to a client, or -1.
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
