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
	hostRefreshInterval   = time.Minute      // refresh interval for the addresses of hosts in client lists
	clientRefreshInterval = 10 * time.Minute // refresh interval for the names of clients
	retryEvery            = 5 * time.Second  // after a failed lookup
	lookupTimeout         = 5 * time.Second  // per lookup
	maxLookups            = 8                // concurrent lookups
	maxNames              = 8                // names considered per address
	maxAddresses          = 1 << 16          // addresses for which names are cached
	// silentAfterTimeouts is the number of consecutive unanswered lookups after which callers stop
	// waiting for lookups. A single timeout may be due to a distant name server.
	silentAfterTimeouts = 2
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
	onChange func()        // called without mu whenever an answer changes
	wake     chan struct{} // signals Run that a lookup may be due
	file     string        // see Remember; "" for none
	log      *slog.Logger
	saves    sync.WaitGroup

	mu sync.Mutex // guards all following fields
	// hosts includes the domains of patterns, because resolving them reveals an unresponsive name
	// server early.
	hosts      map[string]*lookup[netip.Addr]
	clients    map[netip.Addr]*lookup[string]
	groups     map[string]*netgroup // by Match.Name
	patterns   []string             // patterns in the client lists
	inFlight   int
	unsaved    bool      // an answer has not been written to the file yet
	saving     bool      // the file is being written
	saveFailed bool      // the last write failed and will be retried
	lastSave   time.Time // when the last write started
	// unanswered is the number of lookups that have timed out after the last answer. The
	// unansweredSince field is the time of the first of these timeouts.
	unanswered      int
	unansweredSince time.Time
	lookupFinished  wait.Changes // signaled whenever a lookup finishes
}

// lookup is a name server query and its last answer.
type lookup[T comparable] struct {
	answer       []T
	due          time.Time // when to query again; zero means immediately
	firstQuery   time.Time // time of the first query; zero if there was none yet
	inProgress   bool      // a lookup is in progress
	finishedOnce bool      // a lookup has finished, successfully or not
	hasAnswer    bool      // there was an answer, even if it was "no such name"
	missing      bool      // the name does not exist, or the query cannot be made
}

func newNames(resolver Resolver, changed func()) *names {
	return &names{
		resolver: resolver,
		netgroup: getentNetgroup,
		groups:   make(map[string]*netgroup),
		onChange: changed,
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
	for _, export := range exports {
		for _, entry := range export.Clients {
			name := entry.Match.Name
			switch entry.Match.Kind {
			case exportfs.MatchPattern:
				s.patterns = append(s.patterns, name)
				// Resolving the domain reveals an unresponsive name server before a client has to
				// wait for it.
				if domain := domainOf(name); domain != "" {
					keep(domain)
				}
			case exportfs.MatchNetgroup:
				groups[name] = s.groups[name]
				if groups[name] == nil {
					groups[name] = new(netgroup)
				}
			case exportfs.MatchHost:
				// A host that is given by its address has no name.
				if name != "" {
					keep(name)
				}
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
	lastWildcard := strings.LastIndexAny(pattern, "*?")
	_, domain, _ := strings.Cut(pattern[lastWildcard+1:], ".")
	return domain
}

// silent reports whether the name server is unresponsive, and since when.
func (s *names) silent() (since time.Time, ok bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.unansweredSince, s.unanswered >= silentAfterTimeouts
}

// recordResultLocked records whether a lookup was answered in time. s.mu must be held.
func (s *names) recordResultLocked(err error) {
	if !timedOut(err) {
		// A refusal is an answer too.
		s.unanswered = 0
		s.unansweredSince = time.Time{}
		return
	}

	s.unanswered++
	if s.unanswered == 1 {
		s.unansweredSince = time.Now()
	}
}

func timedOut(err error) bool {
	if errors.Is(err, context.DeadlineExceeded) {
		return true
	}
	netErr, ok := errors.AsType[net.Error](err)
	return ok && netErr.Timeout()
}

// client returns the current information about an address, and schedules a lookup of its names if
// they matter and are unknown.
func (s *names) client(addr netip.Addr) client {
	s.mu.Lock()
	defer s.mu.Unlock()

	info := client{addr: addr}
	for name, host := range s.hosts {
		if slices.Contains(host.answer, addr) {
			if info.hosts == nil {
				info.hosts = make(map[string]struct{})
			}
			info.hosts[name] = struct{}{}
		}
	}

	if reverse := s.clientLookup(addr); reverse != nil {
		info.names = reverse.answer
	}
	for name, group := range s.groups {
		if group.has(addr, info.names) {
			info.groups = append(info.groups, name)
		}
	}
	return info
}

// canDecide reports whether enough has been resolved to decide if the name-based entry spec matches
// addr. A lookup that does not exist counts as answered, because there is nothing to wait for. A
// host needs its addresses, and a pattern needs the names of addr. A netgroup needs its members,
// and also the names of addr unless all members are addresses.
func (s *names) canDecide(spec *exportfs.Match, addr netip.Addr) bool {
	s.mu.Lock()
	defer s.mu.Unlock()

	if group := s.groups[spec.Name]; group != nil {
		reverse := s.clientLookup(addr)
		namesKnown := reverse == nil || reverse.hasAnswer
		if !group.hasAnswer {
			return false
		}
		if namesKnown {
			return true
		}
		onlyAddresses := !group.hasNames()
		return onlyAddresses
	}

	if spec.Kind == exportfs.MatchPattern {
		reverse := s.clientLookup(addr)
		return reverse == nil || reverse.hasAnswer
	}

	host := s.hosts[spec.Name]
	return host == nil || host.hasAnswer
}

// clientLookup returns the reverse lookup for an address, and schedules one if the address is new.
// It returns nil if no client list needs the names of clients, or if the cache is full. s.mu must
// be held. Clients are not evicted while there is space, because a client that was idle for days
// must not be refused when it resumes on its old connection.
func (s *names) clientLookup(addr netip.Addr) *lookup[string] {
	if !s.clientNamesMatter() {
		return nil
	}

	if reverse := s.clients[addr]; reverse != nil {
		return reverse
	}

	// Room is made by forgetting the clients whose names give them no access.
	if len(s.clients) >= maxAddresses {
		maps.DeleteFunc(s.clients, func(other netip.Addr, reverse *lookup[string]) bool {
			keep := reverse.inProgress || s.admitsByName(other, reverse)
			return !keep
		})
	}
	if len(s.clients) >= maxAddresses {
		return nil
	}

	reverse := &lookup[string]{}
	s.clients[addr] = reverse
	wait.Notify(s.wake)
	return reverse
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
		// The channel is taken first, so that a lookup that finishes during the checks is not
		// missed.
		lookupDone := t.names.lookupFinished.Next()
		hosts, needsReverse, entitled := t.nameDependencies(addr)
		lastStart, pending := t.names.pendingFirstLookups(addr, hosts, needsReverse)
		if !pending {
			return nil
		}
		if _, silent := t.names.silent(); silent {
			return ErrSilent
		}

		var waitedEnough <-chan time.Time // never fires if no other entry admits the client
		if entitled {
			left := firstLookupWait - time.Since(lastStart)
			if left <= 0 {
				return nil
			}
			waitedEnough = time.After(left)
		}

		select {
		case <-lookupDone:
		case <-waitedEnough:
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
	hosts, needsReverse, _ := t.nameDependencies(addr)

	t.names.mu.Lock()
	defer t.names.mu.Unlock()

	if reverse := t.names.clients[addr]; needsReverse && reverse != nil && reverse.worthAwaiting() {
		return false
	}
	for _, name := range hosts {
		if host := t.names.hosts[name]; host != nil && host.worthAwaiting() {
			return false
		}
		if group := t.names.groups[name]; group != nil && group.worthAwaiting() {
			return false
		}
	}
	return true
}

// worthAwaiting reports whether the lookup has had no answer yet, and for less than giveUpAfter.
func (l *lookup[T]) worthAwaiting() bool {
	if l.hasAnswer {
		return false
	}
	return l.firstQuery.IsZero() || time.Since(l.firstQuery) < giveUpAfter
}

// NameServerSilent reports whether, and since when, the name server has not been answering the
// queries for client lists.
func (t *Table) NameServerSilent() (since time.Time, ok bool) { return t.names.silent() }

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
			spec := &t.lists[i].Clients[j].Match
			host := t.names.hosts[spec.Name]
			if spec.Kind == exportfs.MatchHost && host != nil && host.missing {
				unknown = append(unknown, spec.Name)
			}
		}
	}

	for name, group := range t.names.groups {
		vanished := !group.vanishedAt.IsZero()
		if group.missing || vanished {
			unknown = append(unknown, name)
		}
	}

	slices.Sort(unknown)
	return slices.Compact(unknown)
}

// recordTimeout counts a client's wait for a name as an unanswered lookup if err says that the wait
// has timed out, rather than been canceled.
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
func (t *Table) nameDependencies(addr netip.Addr) (hosts []string, needsReverse, entitled bool) {
	t.mu.RLock()
	defer t.mu.RUnlock()

	info := t.names.client(addr)
	for i := range t.lists {
		list := &t.lists[i]
		matched := match(list, &info)
		overriding := candidates(list, matched)
		listAdmits := matched >= 0
		if listAdmits {
			entitled = true
			differs := func(entry *exportfs.Client) bool { return entry.Options != list.Clients[matched].Options }
			if !slices.ContainsFunc(overriding, differs) {
				continue
			}
		}

		for _, entry := range overriding {
			switch entry.Match.Kind {
			case exportfs.MatchHost:
				hosts = append(hosts, entry.Match.Name)
			case exportfs.MatchPattern:
				needsReverse = true
			default: // a netgroup
				hosts = append(hosts, entry.Match.Name)
				needsReverse = true
			}
		}
	}
	return hosts, needsReverse, entitled
}

// candidates returns the name-based entries that would override the entry at index matched if they
// applied to the client. If matched is -1, it returns all name-based entries.
func candidates(list *exportfs.Export, matched int) []*exportfs.Client {
	var entries []*exportfs.Client
	for i := range list.Clients {
		entry := &list.Clients[i]
		if entry.Match.Name != "" && overrides(list, i, matched) {
			entries = append(entries, entry)
		}
	}
	return entries
}

// overrides reports whether the entry at index takes precedence over the one at other, which is -1
// for none. The more specific kind wins, and within a kind the earlier entry.
func overrides(list *exportfs.Export, index, other int) bool {
	if other < 0 {
		return true
	}

	kind := list.Clients[index].Match.Kind
	otherKind := list.Clients[other].Match.Kind
	if kind != otherKind {
		return kind < otherKind // The kinds are numbered from the most specific.
	}
	return index < other
}

// pendingFirstLookups reports whether the first lookup of any of these names is still pending, and
// when the latest such lookup started. The names are the hosts and netgroups in hosts, and those of
// addr if needsReverse is set. A lookup that has not started counts as starting now.
func (s *names) pendingFirstLookups(
	addr netip.Addr, hosts []string, needsReverse bool,
) (lastStart time.Time, pending bool) {
	s.mu.Lock()
	defer s.mu.Unlock()

	note := func(settled bool, started time.Time) {
		if settled {
			return
		}
		pending = true
		if started.IsZero() {
			started = time.Now()
		}
		if started.After(lastStart) {
			lastStart = started
		}
	}

	for _, hostName := range hosts {
		if host := s.hosts[hostName]; host != nil {
			note(host.finishedOnce, host.firstQuery)
		}
		if group := s.groups[hostName]; group != nil {
			note(group.finishedOnce, group.firstQuery)
		}
	}

	if !needsReverse {
		return lastStart, pending
	}
	if reverse := s.clientLookup(addr); reverse != nil {
		note(reverse.finishedOnce, reverse.firstQuery)
	}
	return lastStart, pending
}

// NextLookupDone returns a channel that is closed when the next lookup finishes.
func (t *Table) NextLookupDone() <-chan struct{} { return t.names.lookupFinished.Next() }

// Run resolves names until ctx is done. Exactly one Run must be running for host names in client
// lists to take effect.
func (t *Table) Run(ctx context.Context) {
	cache := t.names
	var lookups sync.WaitGroup
	defer func() {
		lookups.Wait()
		// save does nothing while a write is in progress, so the last answers are saved after that.
		cache.saves.Wait()
		t.save(false /* spaced */)
		cache.saves.Wait()
	}()

	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-cache.wake:
		case <-timer.C:
		}

		next := cache.start(ctx, &lookups)
		untilSave := t.save(true /* spaced */)
		if untilSave > 0 {
			next = min(next, untilSave)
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
	next := hostRefreshInterval
	for name, host := range s.hosts {
		if claimIfDue(s, host, now, &next) {
			ask := func() ([]netip.Addr, error) { return s.addressesOf(ctx, name) }
			wait.Go(ctx, lookups, func() { runLookup(s, host, hostRefreshInterval, ask) })
		}
	}

	for name, group := range s.groups {
		if claimIfDue(s, &group.lookup, now, &next) {
			ask := func() ([]string, error) { return s.membersOf(ctx, name, group) }
			wait.Go(ctx, lookups, func() { runLookup(s, &group.lookup, hostRefreshInterval, ask) })
		}
	}

	for addr, reverse := range s.clients {
		if claimIfDue(s, reverse, now, &next) {
			ask := func() ([]string, error) { return s.namesOf(ctx, addr) }
			wait.Go(ctx, lookups, func() { runLookup(s, reverse, clientRefreshInterval, ask) })
		}
	}
	return next
}

// claimIfDue reports whether a lookup starts now, and if so marks it as in progress. If it is not
// due yet, begin lowers *next to the time until it is. A lookup that finds no free slot is
// reconsidered when a slot is freed, because finish wakes Run. cache.mu must be held.
func claimIfDue[T comparable](cache *names, query *lookup[T], now time.Time, next *time.Duration) bool {
	if query.inProgress {
		return false
	}
	if untilDue := query.due.Sub(now); untilDue > 0 {
		*next = min(*next, untilDue)
		return false
	}
	if cache.inFlight >= maxLookups {
		return false
	}

	query.inProgress = true
	if query.firstQuery.IsZero() {
		query.firstQuery = now
	}
	cache.inFlight++
	return true
}

// runLookup runs a lookup and stores its answer. "No such name" counts as an answer. After a
// failure, the previous answer is kept. ask makes the query. The lookup is due again after refresh,
// or after retryEvery if it has failed.
func runLookup[T comparable](cache *names, query *lookup[T], refresh time.Duration, ask func() ([]T, error)) {
	answer, err := ask()
	missing := isNotFound(err)
	if missing {
		answer = nil
		err = nil
	}

	cache.mu.Lock()
	cache.inFlight--
	cache.recordResultLocked(err)
	query.inProgress = false
	changed := false
	if err == nil {
		query.due = time.Now().Add(refresh)
		changed = !query.hasAnswer || !slices.Equal(answer, query.answer)
		query.answer = answer
		query.missing = missing
		query.hasAnswer = true
		cache.unsaved = cache.unsaved || changed
	} else {
		query.due = time.Now().Add(retryEvery)
		// A timeout says nothing about the name itself, so UnknownHosts must not report it.
		query.missing = len(query.answer) == 0 && !timedOut(err)
	}
	cache.mu.Unlock()

	if changed {
		cache.onChange()
	}

	// Do this last, so that waiting callers see the rules that follow from the answer.
	cache.mu.Lock()
	query.finishedOnce = true
	cache.lookupFinished.Signal()
	cache.mu.Unlock()
	wait.Notify(cache.wake)
}

// isNotFound reports whether a name server has answered that there is no such name.
func isNotFound(err error) bool {
	dnsErr, ok := errors.AsType[*net.DNSError](err)
	return ok && dnsErr.IsNotFound
}

// addressesOf looks up the addresses of a host, and returns them sorted and in canonical form.
func (s *names) addressesOf(ctx context.Context, name string) ([]netip.Addr, error) {
	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()

	addrs, err := s.resolver.LookupNetIP(ctx, "ip", name)
	if err != nil {
		return nil, err
	}

	for i, addr := range addrs {
		addrs[i] = exportfs.Canonical(addr)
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

	isClient := func(other netip.Addr) bool { return exportfs.Canonical(other) == addr }
	var confirmed []string
	var lookupErr error
	for _, name := range claimed[:min(len(claimed), maxNames)] {
		addrs, err := s.resolver.LookupNetIP(ctx, "ip", name)
		if isNotFound(err) {
			continue
		}
		if err != nil {
			lookupErr = err
			continue
		}
		if slices.ContainsFunc(addrs, isClient) {
			confirmed = append(confirmed, strings.ToLower(strings.TrimSuffix(name, ".")))
		}
	}

	// An empty answer would replace the previous one, and take the client's access away because of
	// a failed lookup.
	if len(confirmed) == 0 && lookupErr != nil {
		return nil, lookupErr
	}
	slices.Sort(confirmed)
	return confirmed, nil
}
