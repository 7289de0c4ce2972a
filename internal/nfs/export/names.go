package export

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"holdfast/internal/base/wait"
	"holdfast/internal/wire/exportfs"
)

// Resolver looks up host names and addresses. *net.Resolver implements it.
type Resolver interface {
	// LookupNetIP returns the addresses of a host; network is ip, ip4 or ip6.
	LookupNetIP(ctx context.Context, network, host string) ([]netip.Addr, error)
	// LookupAddr returns the names of an address.
	LookupAddr(ctx context.Context, addr string) (names []string, err error)
}

// Name resolution parameters.
const (
	refreshHosts   = time.Minute      // refresh interval for the addresses of hosts in client lists
	refreshClients = 10 * time.Minute // refresh interval for the names of clients
	retryEvery     = 5 * time.Second  // after a failed lookup
	lookupTimeout  = 5 * time.Second  // per lookup
	maxLookups     = 8                // concurrent lookups
	maxNames       = 8                // names considered per address
	maxAddresses   = 1 << 16          // addresses for which names are cached
	// silentAfter is the number of unanswered lookups after which callers stop waiting for lookups.
	// A single timeout may be due to a distant name server.
	silentAfter = 2
	// firstLookupWait limits the wait of a client that another entry already admits, but whose
	// rights an unresolved name could change. It is measured from the start of the name's first
	// lookup.
	firstLookupWait = 500 * time.Millisecond
	// giveUpAfter is how long lookups of a name may go unanswered before new mounts stop waiting
	// for the name.
	giveUpAfter = 30 * time.Second
)

// names caches the addresses of the hosts in client lists and the members of their netgroups. If
// the lists contain patterns or netgroups, it also caches the names of the clients seen.
type names struct {
	resolver Resolver
	netgroup func(ctx context.Context, name string) (hosts []string, err error)
	changed  func()        // called without mu whenever an answer changes
	wake     chan struct{} // signals Run that a lookup may be due
	file     string        // see Remember; "" for none
	log      *slog.Logger
	saves    sync.WaitGroup

	mu       sync.Mutex                     // guards all following fields
	hosts    map[string]*lookup[netip.Addr] // includes the domains of patterns; resolving them reveals an unresponsive name server early
	clients  map[netip.Addr]*lookup[string]
	groups   map[string]*netgroup // by Match.Name
	patterns []string             // patterns in the client lists
	inFlight int
	unsaved  bool      // an answer has not been written to the file yet
	saving   bool      // the file is being written
	failed   bool      // the last write failed and will be retried
	lastSave time.Time // when the last write started
	// unanswered is the number of lookups that have timed out after the last answer. The since
	// field is the time of the first of these timeouts.
	unanswered int
	since      time.Time
	finished   wait.Changes // signaled whenever a lookup finishes
}

// lookup is a name server query and its last answer.
type lookup[T comparable] struct {
	answer     []T
	due        time.Time // when to query again; zero means immediately
	firstQuery time.Time // time of the first query; zero if there was none yet
	inProgress bool      // a lookup is in progress
	settled    bool      // a lookup has finished, successfully or not
	known      bool      // there was an answer, even if it was "no such name"
	missing    bool      // the name does not exist, or the query cannot be made
}

func newNames(r Resolver, changed func()) *names {
	return &names{
		resolver: r,
		netgroup: getentNetgroup,
		groups:   make(map[string]*netgroup),
		changed:  changed,
		wake:     make(chan struct{}, 1),
		hosts:    make(map[string]*lookup[netip.Addr]),
		clients:  make(map[netip.Addr]*lookup[string]),
	}
}

// setNames sets the names to resolve to those in the exports' client lists. Answers for names that
// were already in use are kept.
func (s *names) setNames(exports []exportfs.Export) {
	s.mu.Lock()
	defer s.mu.Unlock()
	hosts := make(map[string]*lookup[netip.Addr])
	keep := func(name string) {
		hosts[name] = s.hosts[name]
		if hosts[name] == nil {
			hosts[name] = &lookup[netip.Addr]{}
		}
	}
	groups := make(map[string]*netgroup)
	s.patterns = nil
	for _, e := range exports {
		for _, c := range e.Clients {
			switch m := c.Match; {
			case m.Kind == exportfs.MatchPattern:
				s.patterns = append(s.patterns, m.Name)
				if domain := domainOf(m.Name); domain != "" {
					keep(domain)
				}
			case m.Kind == exportfs.MatchNetgroup:
				groups[m.Name] = s.groups[m.Name]
				if groups[m.Name] == nil {
					groups[m.Name] = new(netgroup)
				}
			case m.Kind == exportfs.MatchHost && m.Name != "":
				keep(m.Name)
			}
		}
	}
	s.hosts = hosts
	s.groups = groups
	if !s.clientNamesMatter() {
		clear(s.clients)
	}
	wait.Notify(s.wake)
}

// clientNamesMatter reports whether clients need reverse lookups. s.mu must be held.
func (s *names) clientNamesMatter() bool { return len(s.patterns) > 0 || len(s.groups) > 0 }

// domainOf returns the fixed part of a pattern: the labels after the last wildcard.
func domainOf(pattern string) string {
	_, domain, _ := strings.Cut(pattern[strings.LastIndexAny(pattern, "*?")+1:], ".")
	return domain
}

// silent reports whether the name server is unresponsive, and since when.
func (s *names) silent() (since time.Time, ok bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.since, s.unanswered >= silentAfter
}

// recordResultLocked records whether a lookup was answered in time. s.mu must be held.
func (s *names) recordResultLocked(err error) {
	if !timedOut(err) {
		s.unanswered, s.since = 0, time.Time{} // a refusal is an answer
		return
	}
	s.unanswered++
	if s.unanswered == 1 {
		s.since = time.Now()
	}
}

func timedOut(err error) bool {
	timeout := (net.Error)(nil)
	return errors.Is(err, context.DeadlineExceeded) || (errors.As(err, &timeout) && timeout.Timeout())
}

// client returns the current information about an address, and schedules a lookup of its names if
// they matter and are unknown.
func (s *names) client(addr netip.Addr) client {
	s.mu.Lock()
	defer s.mu.Unlock()
	c := client{addr: addr}
	for name, l := range s.hosts {
		if slices.Contains(l.answer, addr) {
			if c.hosts == nil {
				c.hosts = make(map[string]struct{})
			}
			c.hosts[name] = struct{}{}
		}
	}
	if l := s.clientLookup(addr); l != nil {
		c.names = l.answer
	}
	for name, g := range s.groups {
		if g.has(addr, c.names) {
			c.groups = append(c.groups, name)
		}
	}
	return c
}

// knows reports whether enough has been resolved to decide if the name-based entry m matches addr.
func (s *names) knows(m *exportfs.Match, addr netip.Addr) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if g := s.groups[m.Name]; g != nil {
		l := s.clientLookup(addr)
		return g.known && (l == nil || l.known || !g.hasNames())
	}
	if m.Kind == exportfs.MatchPattern {
		l := s.clientLookup(addr)
		return l == nil || l.known
	}
	l := s.hosts[m.Name]
	return l == nil || l.known
}

// clientLookup returns the lookup for an address, or nil if its names are not needed. s.mu must be
// held. Clients are not evicted while there is space, because a client that was idle for days must
// not be refused when it resumes on its old connection.
func (s *names) clientLookup(addr netip.Addr) *lookup[string] {
	if !s.clientNamesMatter() {
		return nil
	}
	l := s.clients[addr]
	if l == nil {
		if len(s.clients) >= maxAddresses {
			maps.DeleteFunc(s.clients, func(addr netip.Addr, l *lookup[string]) bool { return !l.inProgress && !s.admitsByName(addr, l) })
		}
		if len(s.clients) >= maxAddresses {
			return nil
		}
		l = &lookup[string]{}
		s.clients[addr] = l
		wait.Notify(s.wake)
	}
	return l
}

// ErrSilent is returned by Prepare while the name server is not responding.
var ErrSilent = errors.New("export: the name server is not responding")

// Prepare waits until the rights of the client at addr no longer depend on names whose first lookup
// is pending, or until ctx is done. It does not wait while the name server is unresponsive.
// Afterward, UnresolvedRules returns the rules that are still undecided.
//
// If another entry already admits the client, a name matters only if its entry has different
// options. In that case, Prepare waits only until firstLookupWait after the start of the name's
// first lookup, so that later clients are not delayed too.
func (t *Table) Prepare(ctx context.Context, addr netip.Addr) error {
	addr = exportfs.Canonical(addr)
	for {
		ended := t.names.finished.Next()
		hosts, name, entitled := t.nameDependencies(addr)
		asked, open := t.names.unsettled(addr, hosts, name)
		if !open {
			return nil
		}
		if _, silent := t.names.silent(); silent {
			return ErrSilent
		}
		var enough <-chan time.Time // never fires if no other entry admits the client
		if entitled {
			left := firstLookupWait - time.Since(asked)
			if left <= 0 {
				return nil
			}
			enough = time.After(left)
		}
		select {
		case <-ended:
		case <-enough:
			return nil
		case <-ctx.Done():
			t.names.recordTimeout(ctx.Err())
			return ctx.Err()
		}
	}
}

// Unresolvable reports whether all unresolved names that affect the rules for addr have gone
// unanswered for at least giveUpAfter.
func (t *Table) Unresolvable(addr netip.Addr) bool {
	addr = exportfs.Canonical(addr)
	hosts, name, _ := t.nameDependencies(addr)
	s := t.names
	s.mu.Lock()
	defer s.mu.Unlock()
	pending := func(known bool, asked time.Time) bool {
		return !known && (asked.IsZero() || time.Since(asked) < giveUpAfter)
	}
	if l := s.clients[addr]; name && l != nil && pending(l.known, l.firstQuery) {
		return false
	}
	return !slices.ContainsFunc(hosts, func(h string) bool {
		l, g := s.hosts[h], s.groups[h]
		return (l != nil && pending(l.known, l.firstQuery)) || (g != nil && pending(g.known, g.firstQuery))
	})
}

// Silent reports whether, and since when, the name server has not been answering the queries for
// client lists.
func (t *Table) Silent() (since time.Time, ok bool) { return t.names.silent() }

// UnknownHosts returns the sorted host names in client lists that have no address or cannot be
// resolved, and the unknown netgroups. Names whose lookups merely time out are not included.
func (t *Table) UnknownHosts() []string {
	t.mu.RLock()
	defer t.mu.RUnlock()
	t.names.mu.Lock()
	defer t.names.mu.Unlock()
	var unknown []string
	for i := range t.lists {
		for j := range t.lists[i].Clients {
			m := &t.lists[i].Clients[j].Match
			if l := t.names.hosts[m.Name]; m.Kind == exportfs.MatchHost && l != nil && l.missing {
				unknown = append(unknown, m.Name)
			}
		}
	}
	for name, g := range t.names.groups {
		if g.missing || !g.vanished.IsZero() {
			unknown = append(unknown, name)
		}
	}
	slices.Sort(unknown)
	return slices.Compact(unknown)
}

// recordTimeout records that a client timed out waiting for a name.
func (s *names) recordTimeout(err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if errors.Is(err, context.DeadlineExceeded) {
		s.recordResultLocked(err)
	}
}

// nameDependencies returns the host names and netgroups on which the rules for addr depend, and
// whether the rules depend on the reverse lookup of addr. A name is irrelevant if an entry that
// already matches is at least as specific or has the same options. entitled reports whether an
// export already admits addr.
func (t *Table) nameDependencies(addr netip.Addr) (hosts []string, name, entitled bool) {
	t.mu.RLock()
	defer t.mu.RUnlock()
	c := t.names.client(addr)
	for i := range t.lists {
		e := &t.lists[i]
		known := match(e, &c)
		entitled = entitled || known >= 0
		candidates := candidates(e, known)
		if known >= 0 && !slices.ContainsFunc(candidates, func(r *exportfs.Client) bool { return r.Options != e.Clients[known].Options }) {
			continue
		}
		for _, r := range candidates {
			name = name || r.Match.Kind != exportfs.MatchHost
			if r.Match.Kind != exportfs.MatchPattern {
				hosts = append(hosts, r.Match.Name)
			}
		}
	}
	return hosts, name, entitled
}

// candidates returns the name-based entries that would override the entry at index known if they
// matched. If known is -1, it returns all name-based entries.
func candidates(e *exportfs.Export, known int) []*exportfs.Client {
	var candidates []*exportfs.Client
	for i := range e.Clients {
		m := &e.Clients[i].Match
		if m.Name == "" || (known >= 0 && (e.Clients[known].Match.Kind < m.Kind || (e.Clients[known].Match.Kind == m.Kind && known <= i))) {
			continue
		}
		candidates = append(candidates, &e.Clients[i])
	}
	return candidates
}

// unsettled reports whether the first lookup of any of these names is still pending, and when the
// latest such lookup started. A lookup that has not started counts as starting now.
func (s *names) unsettled(addr netip.Addr, hosts []string, name bool) (asked time.Time, open bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	note := func(settled bool, at time.Time) {
		if settled {
			return
		}
		open = true
		if at.IsZero() {
			at = time.Now()
		}
		if at.After(asked) {
			asked = at
		}
	}
	for _, h := range hosts {
		if l := s.hosts[h]; l != nil {
			note(l.settled, l.firstQuery)
		}
		if g := s.groups[h]; g != nil {
			note(g.settled, g.firstQuery)
		}
	}
	if !name {
		return asked, open
	}
	if l := s.clientLookup(addr); l != nil {
		note(l.settled, l.firstQuery)
	}
	return asked, open
}

// NextLookupDone returns a channel that is closed when the next lookup finishes.
func (t *Table) NextLookupDone() <-chan struct{} { return t.names.finished.Next() }

// Run resolves names until ctx is done. Exactly one Run must be running for host names in client
// lists to take effect.
func (t *Table) Run(ctx context.Context) {
	s := t.names
	var lookups sync.WaitGroup
	defer func() {
		lookups.Wait()
		s.saves.Wait()
		t.save(false)
		s.saves.Wait()
	}()
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-s.wake:
		case <-timer.C:
		}
		next := s.start(ctx, &lookups)
		if wait := t.save(true); wait > 0 {
			next = min(next, wait)
		}
		timer.Reset(next)
	}
}

// start starts the lookups that are due, up to the concurrency limit, and returns the delay until
// the next lookup is due.
func (s *names) start(ctx context.Context, lookups *sync.WaitGroup) time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	now := time.Now()
	next := refreshHosts
	for name, l := range s.hosts {
		if begin(s, l, now, &next) {
			wait.Go(ctx, lookups, func() { finish(s, l, refreshHosts, func() ([]netip.Addr, error) { return s.addressesOf(ctx, name) }) })
		}
	}
	for name, g := range s.groups {
		if begin(s, &g.lookup, now, &next) {
			wait.Go(ctx, lookups, func() {
				finish(s, &g.lookup, refreshHosts, func() ([]string, error) { return s.membersOf(ctx, name, g) })
			})
		}
	}
	for addr, l := range s.clients {
		if begin(s, l, now, &next) {
			wait.Go(ctx, lookups, func() { finish(s, l, refreshClients, func() ([]string, error) { return s.namesOf(ctx, addr) }) })
		}
	}
	return next
}

// begin decides whether a lookup starts now. A lookup that finds no free slot is reconsidered when
// a slot is freed, because finish calls poke.
func begin[T comparable](s *names, l *lookup[T], now time.Time, next *time.Duration) bool {
	if l.inProgress {
		return false
	}
	if wait := l.due.Sub(now); wait > 0 {
		*next = min(*next, wait)
		return false
	}
	if s.inFlight >= maxLookups {
		return false
	}
	l.inProgress = true
	if l.firstQuery.IsZero() {
		l.firstQuery = now
	}
	s.inFlight++
	return true
}

// finish runs a lookup and stores its answer. "No such name" counts as an answer. After a failure,
// the previous answer is kept.
func finish[T comparable](s *names, l *lookup[T], refresh time.Duration, ask func() ([]T, error)) {
	answer, err := ask()
	missing := isNotFound(err)
	if missing {
		answer, err = nil, nil
	}
	s.mu.Lock()
	s.inFlight--
	s.recordResultLocked(err)
	l.inProgress = false
	changed := false
	if err == nil {
		l.due = time.Now().Add(refresh)
		changed = !l.known || !slices.Equal(answer, l.answer)
		l.answer = answer
		l.missing = missing
		l.known = true
		s.unsaved = s.unsaved || changed
	} else {
		l.due = time.Now().Add(retryEvery)
		l.missing = len(l.answer) == 0 && !timedOut(err)
	}
	s.mu.Unlock()
	if changed {
		s.changed()
	}
	// Do this last, so that waiting callers see the rules that follow from the answer.
	s.mu.Lock()
	l.settled = true
	s.finished.Signal()
	s.mu.Unlock()
	wait.Notify(s.wake)
}

// isNotFound reports whether a name server has answered that there is no such name.
func isNotFound(err error) bool {
	dns := (*net.DNSError)(nil)
	return errors.As(err, &dns) && dns.IsNotFound
}

func (s *names) addressesOf(ctx context.Context, name string) ([]netip.Addr, error) {
	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	addrs, err := s.resolver.LookupNetIP(ctx, "ip", name)
	if err != nil {
		return nil, err
	}
	for i, a := range addrs {
		addrs[i] = exportfs.Canonical(a)
	}
	slices.SortFunc(addrs, netip.Addr.Compare)
	return slices.Compact(addrs), nil
}

// namesOf returns the names of an address that resolve back to it. The owner of a network can claim
// any name in its reverse zone.
func (s *names) namesOf(ctx context.Context, addr netip.Addr) ([]string, error) {
	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	claimed, err := s.resolver.LookupAddr(ctx, addr.String())
	if err != nil {
		return nil, err
	}
	var confirmed []string
	var unconfirmed error
	for _, name := range claimed[:min(len(claimed), maxNames)] {
		addrs, err := s.resolver.LookupNetIP(ctx, "ip", name)
		if err != nil && !isNotFound(err) {
			unconfirmed = err
		}
		if err == nil && slices.ContainsFunc(addrs, func(a netip.Addr) bool { return exportfs.Canonical(a) == addr }) {
			confirmed = append(confirmed, strings.ToLower(strings.TrimSuffix(name, ".")))
		}
	}
	if len(confirmed) == 0 && unconfirmed != nil {
		return nil, unconfirmed
	}
	slices.Sort(confirmed)
	return confirmed, nil
}
