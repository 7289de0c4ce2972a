package export

import (
	"cmp"
	"encoding/binary"
	"net/netip"
	"slices"
	"strings"
	"sync"

	"holdfast/internal/volume"
	"holdfast/internal/wire/exportfs"
)

// maxCached limits the number of addresses that a Table caches. When the limit is reached, the
// cache is cleared.
const maxCached = 1 << 16

// Table determines which exports a client may use. It is safe for concurrent use. Host names in
// client lists take effect only while Run is running.
type Table struct {
	names *names

	mu      sync.RWMutex // guards all following fields
	exports []exportfs.Export
	byPath  map[string]*exportfs.Export
	// lists holds one export for each distinct client list, and members all exports, sorted by ID.
	lists   []exportfs.Export
	members []member
	// answers caches the rules of the clients seen so far. It is replaced whenever any of its
	// inputs changes. The slices are never modified.
	answers map[netip.Addr]answer
	// shared holds the same answers by the entries that they follow from, so that thousands of
	// clients of thousands of exports need only a few.
	shared map[string]answer
}

// member is an export's ID and the index of its client list in Table.lists.
type member struct {
	id   uint32
	list int
}

// answer holds a client's rules for ports below firstUnprivilegedPort (reserved) and for any port
// (open). The unresolved rules may apply instead, depending on names that have not been resolved.
type answer struct {
	reserved, open                     []exportfs.Rule
	reservedUnresolved, openUnresolved []volume.UnresolvedRule
}

// firstUnprivilegedPort is the first unprivileged port, IPPORT_RESERVED.
const firstUnprivilegedPort = 1024

// NewTable returns a table without exports. r resolves host names.
func NewTable(r Resolver) *Table {
	t := new(Table)
	t.clearCache()
	t.names = newNames(r, t.clearCache)
	return t
}

// Set replaces the exports. It fails, and changes nothing, if they cannot be served together (see
// Check).
func (t *Table) Set(exports []exportfs.Export) error {
	if err := exportfs.Check(exports); err != nil {
		return err
	}
	exports = slices.Clone(exports)
	var lists []exportfs.Export
	members := make([]member, len(exports))
	byPath := make(map[string]*exportfs.Export, len(exports))
	byText := map[string]int{}
	list := 0
	for i := range exports {
		e := &exports[i]
		if i == 0 || !slices.Equal(e.Clients, lists[list].Clients) {
			text, known := listKey(e.Clients), false
			if list, known = byText[text]; !known {
				list = len(lists)
				byText[text] = len(lists)
				lists = append(lists, *e)
			}
		}
		members[i], byPath[e.Path] = member{exportfs.ID(e.Path), list}, e
	}
	slices.SortFunc(members, func(a, b member) int { return cmp.Compare(a.id, b.id) })
	t.names.setNames(lists)
	t.mu.Lock()
	defer t.mu.Unlock()
	t.exports = exports
	t.byPath = byPath
	t.lists = lists
	t.members = members
	t.answers = map[netip.Addr]answer{}
	t.shared = map[string]answer{}
	return nil
}

// listKey returns a text that only equal client lists have in common.
func listKey(clients []exportfs.Client) string {
	var b strings.Builder
	for _, c := range clients {
		b.WriteString(c.String())
	}
	return b.String()
}

// Exports returns the current exports. The caller must not modify them.
func (t *Table) Exports() []exportfs.Export {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return t.exports
}

// ClientList returns the client specifications of an export, or nil if the export does not exist.
func (t *Table) ClientList(path string) []string {
	t.mu.RLock()
	defer t.mu.RUnlock()
	var list []string
	if e := t.byPath[path]; e != nil {
		for _, c := range e.Clients {
			list = append(list, c.Match.String())
		}
	}
	return list
}

// Rules returns one rule for each export that the client at addr may use from a port below 1024,
// sorted by export. It never blocks. The caller must not modify the result.
func (t *Table) Rules(addr netip.Addr) []exportfs.Rule { return t.answer(addr).reserved }

// RulesFrom is like Rules, but takes the client's port into account. Only exports marked "insecure"
// admit requests from unprivileged ports.
func (t *Table) RulesFrom(client netip.AddrPort) []exportfs.Rule {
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
	client := t.names.client(exportfs.Canonical(addr))
	// The key lists the entries that apply or may apply: in each list, the index of the matching
	// entry plus one, and then for each candidate whether its name is unresolved.
	var key []byte
	for i := range t.lists {
		e := &t.lists[i]
		known := match(e, &client)
		key = binary.AppendUvarint(key, uint64(known+1))
		for _, r := range candidates(e, known) {
			if (known >= 0 && r.Options == e.Clients[known].Options) || t.names.knows(&r.Match, client.addr) {
				key = append(key, 0)
			} else {
				key = append(key, 1)
			}
		}
	}
	if len(t.answers) >= maxCached {
		clear(t.answers)
		clear(t.shared)
	}
	a, ok := t.shared[string(key)]
	if !ok {
		a = t.expand(key)
		t.shared[string(key)] = a
	}
	t.answers[addr] = a
	return a
}

// expand returns the answer for a key of Table.shared.
func (t *Table) expand(key []byte) (a answer) {
	type outcome struct {
		known      int
		unresolved []*exportfs.Client
	}
	outcomes := make([]outcome, len(t.lists))
	for i := range t.lists {
		number, size := binary.Uvarint(key)
		o := &outcomes[i]
		o.known = int(number) - 1
		key = key[size:]
		for _, r := range candidates(&t.lists[i], o.known) {
			if key[0] == 1 {
				o.unresolved = append(o.unresolved, r)
			}
			key = key[1:]
		}
	}
	for _, m := range t.members {
		o, insecure := &outcomes[m.list], false
		if o.known >= 0 {
			options := t.lists[m.list].Clients[o.known].Options
			a.reserved = append(a.reserved, options.Rule(m.id))
			if insecure = options.Insecure; insecure {
				a.open = append(a.open, options.Rule(m.id))
			}
		}
		for _, r := range o.unresolved {
			d := volume.UnresolvedRule{Rule: r.Options.Rule(m.id)}
			a.reservedUnresolved = append(a.reservedUnresolved, d)
			d.Denied = !r.Options.Insecure
			if !d.Denied || insecure {
				a.openUnresolved = append(a.openUnresolved, d)
			}
		}
	}
	return a
}

// clearCache clears the cache. It is called when the answer for a name changes.
func (t *Table) clearCache() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.answers = map[netip.Addr]answer{}
	t.shared = map[string]answer{}
}

// client holds the known information about a client.
type client struct {
	addr   netip.Addr
	names  []string            // reverse lookup results, confirmed by a forward lookup
	hosts  map[string]struct{} // names in client lists that resolve to the address
	groups []string            // netgroups in client lists that contain the client
}

// match returns the index of the entry that applies to a client, or -1.
func match(e *exportfs.Export, c *client) int {
	best := -1
	for i := range e.Clients {
		m := &e.Clients[i].Match
		if (best < 0 || m.Kind < e.Clients[best].Match.Kind) && matches(m, c) {
			best = i
		}
	}
	return best
}

func matches(m *exportfs.Match, c *client) bool {
	switch m.Kind {
	case exportfs.MatchAnyone:
		return true
	case exportfs.MatchNetwork:
		return m.Network.Contains(c.addr)
	case exportfs.MatchPattern:
		return slices.ContainsFunc(c.names, func(name string) bool { return exportfs.MatchesPattern(m.Name, name) })
	case exportfs.MatchNetgroup:
		return slices.Contains(c.groups, m.Name)
	case exportfs.MatchHost:
		if m.Addr.IsValid() {
			return m.Addr == c.addr
		}
		_, ok := c.hosts[m.Name]
		return ok
	}
	return false
}
