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
	// sharedAnswers holds the same answers by the entries that they follow from, so that thousands
	// of clients of thousands of exports need only a few.
	sharedAnswers map[string]answer
}

// member is an export's ID and the index of its client list in Table.lists.
type member struct {
	id        uint32
	listIndex int
}

// answer holds a client's rules for privileged ports and for any port at all. The unresolved rules
// may apply instead, depending on names that have not been resolved.
type answer struct {
	reservedPort, anyPort                     []exportfs.Rule
	reservedPortUnresolved, anyPortUnresolved []volume.UnresolvedRule
}

// NewTable returns a table without exports, which looks up host names with resolver.
func NewTable(resolver Resolver) *Table {
	table := new(Table)
	table.clearCache()
	table.names = newNames(resolver, table.clearCache)
	return table
}

// Set replaces the exports. It fails, and changes nothing, if they cannot be served together (see
// exportfs.Check).
func (t *Table) Set(exports []exportfs.Export) error {
	if err := exportfs.Check(exports); err != nil {
		return err
	}

	exports = slices.Clone(exports)
	byPath := make(map[string]*exportfs.Export, len(exports))
	for i := range exports {
		byPath[exports[i].Path] = &exports[i]
	}
	lists, members := groupByList(exports)
	t.names.setNames(lists)

	t.mu.Lock()
	defer t.mu.Unlock()
	t.exports = exports
	t.byPath = byPath
	t.lists = lists
	t.members = members
	t.answers = map[netip.Addr]answer{}
	t.sharedAnswers = map[string]answer{}
	return nil
}

// groupByList returns the values of Table.lists and Table.members for the exports.
func groupByList(exports []exportfs.Export) (lists []exportfs.Export, members []member) {
	members = make([]member, len(exports))
	indexByKey := map[string]int{}
	listIndex := 0
	for i := range exports {
		export := &exports[i]

		// Comparing with the previous export's list saves building a key.
		sameAsPrevious := i > 0 && slices.Equal(export.Clients, lists[listIndex].Clients)
		if !sameAsPrevious {
			key := listKey(export.Clients)
			if _, known := indexByKey[key]; !known {
				indexByKey[key] = len(lists)
				lists = append(lists, *export)
			}
			listIndex = indexByKey[key]
		}
		members[i] = member{id: exportfs.ID(export.Path), listIndex: listIndex}
	}

	slices.SortFunc(members, func(a, b member) int { return cmp.Compare(a.id, b.id) })
	return lists, members
}

// listKey returns a text that only equal client lists have in common.
func listKey(clients []exportfs.Client) string {
	var key strings.Builder
	for _, entry := range clients {
		key.WriteString(entry.String())
	}
	return key.String()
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
	if export := t.byPath[path]; export != nil {
		for _, entry := range export.Clients {
			list = append(list, entry.Match.String())
		}
	}
	return list
}

// Entry returns the entry of an export's client list that applies to an address, or nil.
func (t *Table) Entry(export *exportfs.Export, addr netip.Addr) *exportfs.Client {
	t.mu.Lock()
	defer t.mu.Unlock()

	info := t.names.client(exportfs.Canonical(addr))
	if i := match(export, &info); i >= 0 {
		return &export.Clients[i]
	}
	return nil
}

// Rules returns one rule for each export that the client at addr may use from a port below 1024,
// sorted by export. It never blocks. The caller must not modify the result.
func (t *Table) Rules(addr netip.Addr) []exportfs.Rule { return t.answer(addr).reservedPort }

// RulesFrom is like Rules, but takes the client's port into account. Only exports marked "insecure"
// admit requests from unprivileged ports.
func (t *Table) RulesFrom(client netip.AddrPort) []exportfs.Rule {
	rules := t.answer(client.Addr())
	if !exportfs.IsPrivilegedPort(client.Port()) {
		return rules.anyPort
	}
	return rules.reservedPort
}

// UnresolvedRules returns the rules that may replace the result of RulesFrom once all names in
// client lists are resolved. While the name server is unresponsive, a client must neither be
// refused permanently nor get rights that its own entry does not grant. The caller must not modify
// the result.
func (t *Table) UnresolvedRules(client netip.AddrPort) []volume.UnresolvedRule {
	rules := t.answer(client.Addr())
	if !exportfs.IsPrivilegedPort(client.Port()) {
		return rules.anyPortUnresolved
	}
	return rules.reservedPortUnresolved
}

// answer returns the rules for an address, from the cache if possible.
func (t *Table) answer(addr netip.Addr) answer {
	t.mu.RLock()
	rules, ok := t.answers[addr]
	t.mu.RUnlock()

	if ok {
		return rules
	}
	return t.compute(addr)
}

// compute computes and caches the rules for an address.
func (t *Table) compute(addr netip.Addr) answer {
	t.mu.Lock()
	defer t.mu.Unlock()

	// We read names under t.mu, and clearCache takes t.mu after names has changed, so a result
	// based on old names is always discarded.
	info := t.names.client(exportfs.Canonical(addr))
	key := t.sharedKey(&info)

	if len(t.answers) >= maxCached {
		clear(t.answers)
		clear(t.sharedAnswers)
	}

	rules, ok := t.sharedAnswers[string(key)]
	if !ok {
		rules = t.expand(key)
		t.sharedAnswers[string(key)] = rules
	}
	t.answers[addr] = rules
	return rules
}

// The states of a candidate in a key of Table.sharedAnswers.
const (
	candidateDecided    = 0
	candidateUnresolved = 1
)

// sharedKey returns a client's key in Table.sharedAnswers. Clients with the same key have the same
// rules. For each client list, the key holds the index of the matching entry plus one (0 if none
// matches). One byte follows for each candidate, a name-based entry that would override the match.
// It says whether the candidate is still unresolved and could change the client's rights. t.mu must
// be held.
func (t *Table) sharedKey(info *client) []byte {
	var key []byte
	for i := range t.lists {
		list := &t.lists[i]
		matched := match(list, info)
		key = binary.AppendUvarint(key, uint64(matched+1))

		for _, entry := range candidates(list, matched) {
			sameOptions := matched >= 0 && entry.Options == list.Clients[matched].Options
			if sameOptions || t.names.canDecide(&entry.Match, info.addr) {
				key = append(key, candidateDecided)
			} else {
				key = append(key, candidateUnresolved)
			}
		}
	}
	return key
}

// listOutcome is what one client list says about a client.
type listOutcome struct {
	matchedIndex int                // the index of the entry that applies, or -1
	unresolved   []*exportfs.Client // the entries that may apply instead
}

// parseSharedKey decodes a result of sharedKey into one outcome for each of t.lists.
func (t *Table) parseSharedKey(key []byte) []listOutcome {
	outcomes := make([]listOutcome, len(t.lists))
	for i := range t.lists {
		outcome := &outcomes[i]
		number, size := binary.Uvarint(key)
		outcome.matchedIndex = int(number) - 1 // sharedKey has added one, so that it can encode -1.
		key = key[size:]

		for _, entry := range candidates(&t.lists[i], outcome.matchedIndex) {
			if key[0] == candidateUnresolved {
				outcome.unresolved = append(outcome.unresolved, entry)
			}
			key = key[1:]
		}
	}
	return outcomes
}

// expand builds a client's rules for all exports from its result of sharedKey.
func (t *Table) expand(key []byte) answer {
	outcomes := t.parseSharedKey(key)

	var rules answer
	for _, export := range t.members {
		outcome := &outcomes[export.listIndex]
		admitsAnyPort := false
		if outcome.matchedIndex >= 0 {
			options := t.lists[export.listIndex].Clients[outcome.matchedIndex].Options
			rules.reservedPort = append(rules.reservedPort, options.Rule(export.id))
			if options.Insecure {
				admitsAnyPort = true
				rules.anyPort = append(rules.anyPort, options.Rule(export.id))
			}
		}

		for _, entry := range outcome.unresolved {
			rule := volume.UnresolvedRule{Rule: entry.Options.Rule(export.id)}
			rules.reservedPortUnresolved = append(rules.reservedPortUnresolved, rule)

			// For an unprivileged port, the entry matters if it would grant access or take it away.
			grants := entry.Options.Insecure
			revokes := admitsAnyPort && !grants
			if grants || revokes {
				rule.Denied = revokes
				rules.anyPortUnresolved = append(rules.anyPortUnresolved, rule)
			}
		}
	}
	return rules
}

// clearCache clears the cache. It is called when the answer for a name changes.
func (t *Table) clearCache() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.answers = map[netip.Addr]answer{}
	t.sharedAnswers = map[string]answer{}
}

// client holds the known information about a client.
type client struct {
	addr   netip.Addr
	names  []string            // reverse lookup results, confirmed by a forward lookup
	hosts  map[string]struct{} // names in client lists that resolve to the address
	groups []string            // netgroups in client lists that contain the client
}

// match returns the index of the entry that applies to a client, or -1. If several entries match,
// the most specific kind wins, and within a kind the earliest entry.
func match(list *exportfs.Export, info *client) int {
	best := -1
	for i := range list.Clients {
		if overrides(list, i, best) && matches(&list.Clients[i].Match, info) {
			best = i
		}
	}
	return best
}

// matches reports whether a client specification covers a client, as far as names are resolved.
func matches(spec *exportfs.Match, info *client) bool {
	switch spec.Kind {
	case exportfs.MatchAnyone:
		return true
	case exportfs.MatchNetwork:
		return spec.Network.Contains(info.addr)
	case exportfs.MatchPattern:
		return slices.ContainsFunc(info.names, func(name string) bool {
			return exportfs.MatchesPattern(spec.Name, name)
		})
	case exportfs.MatchNetgroup:
		return slices.Contains(info.groups, spec.Name)
	case exportfs.MatchHost:
		if spec.Addr.IsValid() {
			return spec.Addr == info.addr
		}
		_, ok := info.hosts[spec.Name]
		return ok
	}
	return false
}
