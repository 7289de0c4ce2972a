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
)

// Resolver looks up host names and addresses. *net.Resolver implements it.
type Resolver interface {
	// LookupNetIP returns the addresses of a host; network is ip, ip4 or ip6.
	LookupNetIP(ctx context.Context, network, host string) ([]netip.Addr, error)
	// LookupAddr returns the names of an address.
	LookupAddr(ctx context.Context, addr string) (names []string, err error)
}

// How names are resolved.
const (
	refreshHosts   = time.Minute      // an address of a host that a client list names is asked for again after this
	refreshClients = 10 * time.Minute // and the name of a client after this
	retryEvery     = 5 * time.Second  // after a lookup that failed
	lookupTimeout  = 5 * time.Second  // of one lookup
	maxLookups     = 8                // at the same time
	maxNames       = 8                // of one address that are considered
	maxAddresses   = 1 << 16          // that names are kept for
	// silentAfter lookups without an answer nobody waits for the next one. One alone may be due to
	// a distant name server.
	silentAfter = 2
	// moment is for how long after the first question about a name clients wait for the answer that
	// are let in without it, but may have other rights with it.
	moment = 500 * time.Millisecond
	// giveUpAfter is how long a name stays unanswered before new mounts stop waiting for it.
	giveUpAfter = 30 * time.Second
)

// names knows the addresses of the hosts that client lists name, and, when they contain patterns,
// the names of the clients seen.
type names struct {
	resolver Resolver
	changed  func()        // called without mu whenever an answer differs from the one before
	wake     chan struct{} // tells Run that there may be something to look up
	file     string        // see Remember; "" for none
	log      *slog.Logger
	saves    sync.WaitGroup

	mu       sync.Mutex                     // guards all following fields
	hosts    map[string]*lookup[netip.Addr] // also domains that patterns name, which tell early whether the name server answers
	clients  map[netip.Addr]*lookup[string]
	patterns []string // those in the client lists: if there are any, names of clients matter
	underway int
	unsaved  bool      // an answer is not in the file
	saving   bool      // the file is being written
	failed   bool      // that failed last, and is tried again
	saved    time.Time // when that began last
	// unanswered counts the lookups since the last answer that took too long, and since is when the
	// first of them ended.
	unanswered int
	since      time.Time
	next       chan struct{} // closed, and replaced, when a lookup has ended
}

// lookup is a question to the name server and its last answer.
type lookup[T comparable] struct {
	answer  []T
	due     time.Time // when to ask again; zero: at once
	asked   time.Time // when it was asked first; zero: not yet
	asking  bool      // a lookup is under way
	settled bool      // there was an answer, or a failure
	known   bool      // there was an answer, be it that there is no such name
	missing bool      // there is none, or the question cannot be asked
}

func newNames(r Resolver, changed func()) *names {
	return &names{
		resolver: r,
		changed:  changed,
		wake:     make(chan struct{}, 1),
		next:     make(chan struct{}),
		hosts:    make(map[string]*lookup[netip.Addr]),
		clients:  make(map[netip.Addr]*lookup[string]),
	}
}

// want takes note of the names that exports use. Answers to those that were there before are kept.
func (s *names) want(exports []Export) {
	s.mu.Lock()
	defer s.mu.Unlock()
	hosts := make(map[string]*lookup[netip.Addr])
	keep := func(name string) {
		if hosts[name] = s.hosts[name]; hosts[name] == nil {
			hosts[name] = &lookup[netip.Addr]{}
		}
	}
	s.patterns = nil
	for _, e := range exports {
		for _, c := range e.Clients {
			switch m := c.Match; {
			case m.Kind == MatchPattern:
				s.patterns = append(s.patterns, m.Name)
				if domain := domainOf(m.Name); domain != "" {
					keep(domain)
				}
			case m.Kind == MatchHost && m.Name != "":
				keep(m.Name)
			}
		}
	}
	s.hosts = hosts
	if s.patterns == nil {
		clear(s.clients)
	}
	s.poke()
}

// domainOf is what is certain of a pattern: the labels after the last wildcard.
func domainOf(pattern string) string {
	_, domain, _ := strings.Cut(pattern[strings.LastIndexAny(pattern, "*?")+1:], ".")
	return domain
}

// silent reports whether the name server does not answer, and for how long.
func (s *names) silent() (since time.Time, ok bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.since, s.unanswered >= silentAfter
}

// noteLocked takes note of whether a lookup had an answer in time. s.mu must be held.
func (s *names) noteLocked(err error) {
	if !timedOut(err) {
		s.unanswered, s.since = 0, time.Time{} // a refusal is an answer
		return
	}
	if s.unanswered++; s.unanswered == 1 {
		s.since = time.Now()
	}
}

func timedOut(err error) bool {
	timeout := (net.Error)(nil)
	return errors.Is(err, context.DeadlineExceeded) || errors.As(err, &timeout) && timeout.Timeout()
}

func (s *names) poke() {
	select {
	case s.wake <- struct{}{}:
	default:
	}
}

// client returns what is known about an address now, and has its names looked up if they matter and
// are not known yet.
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
	return c
}

// knows reports whether it is known if an entry with a name matches an address.
func (s *names) knows(m *Match, addr netip.Addr) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if m.Kind == MatchPattern {
		l := s.clientLookup(addr)
		return l == nil || l.known
	}
	l := s.hosts[m.Name]
	return l == nil || l.known
}

// clientLookup returns the question for an address, nil if nobody wants to know. s.mu must be held.
// A client is not forgotten while there is room: one that was silent for days must not be refused
// when it comes back on its old connection.
func (s *names) clientLookup(addr netip.Addr) *lookup[string] {
	if s.patterns == nil {
		return nil
	}
	l := s.clients[addr]
	if l == nil {
		if len(s.clients) >= maxAddresses {
			maps.DeleteFunc(s.clients, func(_ netip.Addr, l *lookup[string]) bool { return !l.asking && len(l.answer) == 0 })
		}
		if len(s.clients) >= maxAddresses {
			return nil
		}
		l = &lookup[string]{}
		s.clients[addr] = l
		s.poke()
	}
	return l
}

// ErrSilent is returned by Prepare while the name server does not answer.
var ErrSilent = errors.New("export: the name server does not answer")

// Prepare waits until what a client at addr may do does not depend on names that nobody has asked
// for yet, or until ctx is done. While the name server is silent nobody waits. Doubts tells
// afterwards what has remained open.
//
// Where another entry lets the client in, a name matters only if its entry says something else, and
// then for a moment after it was asked for first, not for each client.
func (t *Table) Prepare(ctx context.Context, addr netip.Addr) error {
	addr = canonical(addr)
	for {
		ended := t.names.ended()
		hosts, name, entitled := t.needs(addr)
		asked, open := t.names.unsettled(addr, hosts, name)
		if !open {
			return nil
		}
		if _, silent := t.names.silent(); silent {
			return ErrSilent
		}
		var enough <-chan time.Time // never, for whom nothing else lets in
		if entitled {
			left := moment - time.Since(asked)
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
			t.names.late(ctx.Err())
			return ctx.Err()
		}
	}
}

// Unresolvable reports whether each name that the rules of an address still depend on has gone
// unanswered for giveUpAfter.
func (t *Table) Unresolvable(addr netip.Addr) bool {
	addr = canonical(addr)
	hosts, name, _ := t.needs(addr)
	s := t.names
	s.mu.Lock()
	defer s.mu.Unlock()
	pending := func(known bool, asked time.Time) bool {
		return !known && (asked.IsZero() || time.Since(asked) < giveUpAfter)
	}
	if l := s.clients[addr]; name && l != nil && pending(l.known, l.asked) {
		return false
	}
	return !slices.ContainsFunc(hosts, func(h string) bool {
		l := s.hosts[h]
		return l != nil && pending(l.known, l.asked)
	})
}

// Silent reports since when the name server has not answered what client lists need it for.
func (t *Table) Silent() (since time.Time, ok bool) { return t.names.silent() }

// Unknown returns the host names in client lists that have no address, or none that can be found
// out, sorted. While the name server is merely silent there are none.
func (t *Table) Unknown() []string {
	t.mu.RLock()
	defer t.mu.RUnlock()
	t.names.mu.Lock()
	defer t.names.mu.Unlock()
	var unknown []string
	for i := range t.exports {
		for j := range t.exports[i].Clients {
			m := &t.exports[i].Clients[j].Match
			if l := t.names.hosts[m.Name]; m.Kind == MatchHost && l != nil && l.missing {
				unknown = append(unknown, m.Name)
			}
		}
	}
	slices.Sort(unknown)
	return slices.Compact(unknown)
}

// late takes note of a client that waited for a name in vain.
func (s *names) late(err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if errors.Is(err, context.DeadlineExceeded) {
		s.noteLocked(err)
	}
}

// needs returns the names that the rules of an address depend on: those of hosts, and whether its
// own does. Where an entry counts that is at least as specific, or says the same, a name does not
// matter. entitled tells that an export lets the address in already.
func (t *Table) needs(addr netip.Addr) (hosts []string, name, entitled bool) {
	t.mu.RLock()
	defer t.mu.RUnlock()
	c := t.names.client(addr)
	for i := range t.exports {
		e := &t.exports[i]
		known := e.match(&c)
		entitled = entitled || known >= 0
		rivals := e.rivals(known)
		if known >= 0 && !slices.ContainsFunc(rivals, func(r *Client) bool { return r.Options != e.Clients[known].Options }) {
			continue
		}
		for _, r := range rivals {
			if r.Match.Kind == MatchPattern {
				name = true
			} else {
				hosts = append(hosts, r.Match.Name)
			}
		}
	}
	return hosts, name, entitled
}

// rivals returns the entries with names that would count instead of the one at known if they
// matched; all of them if known is -1.
func (e *Export) rivals(known int) []*Client {
	var rivals []*Client
	for i := range e.Clients {
		m := &e.Clients[i].Match
		if m.Name == "" || known >= 0 && (e.Clients[known].Match.Kind < m.Kind || e.Clients[known].Match.Kind == m.Kind && known <= i) {
			continue
		}
		rivals = append(rivals, &e.Clients[i])
	}
	return rivals
}

// unsettled reports whether one of these names is still to be answered for the first time, and when
// the last of those was asked for: now, if that is still to come.
func (s *names) unsettled(addr netip.Addr, hosts []string, name bool) (asked time.Time, open bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	note := func(settled bool, at time.Time) {
		if settled {
			return
		}
		if open = true; at.IsZero() {
			at = time.Now()
		}
		if at.After(asked) {
			asked = at
		}
	}
	for _, h := range hosts {
		if l := s.hosts[h]; l != nil {
			note(l.settled, l.asked)
		}
	}
	if !name {
		return asked, open
	}
	if l := s.clientLookup(addr); l != nil {
		note(l.settled, l.asked)
	}
	return asked, open
}

// Answered returns a channel that is closed when the name server has been asked for a name again.
func (t *Table) Answered() <-chan struct{} { return t.names.ended() }

// ended returns a channel that is closed when the next lookup has ended.
func (s *names) ended() <-chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.next
}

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

// start begins the lookups that are due, as many as may run at once, and returns when the next one
// will be.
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
	for addr, l := range s.clients {
		if begin(s, l, now, &next) {
			wait.Go(ctx, lookups, func() { finish(s, l, refreshClients, func() ([]string, error) { return s.namesOf(ctx, addr) }) })
		}
	}
	return next
}

// begin decides whether a lookup starts now. One that finds all places taken is seen again when a
// place gets free, as finish pokes.
func begin[T comparable](s *names, l *lookup[T], now time.Time, next *time.Duration) bool {
	if l.asking {
		return false
	}
	if wait := l.due.Sub(now); wait > 0 {
		*next = min(*next, wait)
		return false
	}
	if s.underway >= maxLookups {
		return false
	}
	l.asking = true
	if l.asked.IsZero() {
		l.asked = now
	}
	s.underway++
	return true
}

// finish runs a lookup and takes its answer; that there is no such name is an answer too. A failure
// keeps the answer before it.
func finish[T comparable](s *names, l *lookup[T], refresh time.Duration, ask func() ([]T, error)) {
	answer, err := ask()
	missing := isNotFound(err)
	if missing {
		answer, err = nil, nil
	}
	s.mu.Lock()
	s.underway--
	s.noteLocked(err)
	l.asking = false
	changed := false
	if err == nil {
		l.due = time.Now().Add(refresh)
		changed = !l.known || !slices.Equal(answer, l.answer)
		l.answer, l.missing, l.known = answer, missing, true
		s.unsaved = s.unsaved || changed
	} else {
		l.due = time.Now().Add(retryEvery)
		l.missing = len(l.answer) == 0 && !timedOut(err)
	}
	s.mu.Unlock()
	if changed {
		s.changed()
	}
	// Last: whoever waited for it must find the rules that follow from the answer.
	s.mu.Lock()
	l.settled = true
	close(s.next)
	s.next = make(chan struct{})
	s.mu.Unlock()
	s.poke()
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
		addrs[i] = canonical(a)
	}
	slices.SortFunc(addrs, netip.Addr.Compare)
	return slices.Compact(addrs), nil
}

// namesOf returns the names of an address that lead back to it: anybody may claim any name in the
// reverse zone of his own network.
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
		if err == nil && slices.ContainsFunc(addrs, func(a netip.Addr) bool { return canonical(a) == addr }) {
			confirmed = append(confirmed, strings.ToLower(strings.TrimSuffix(name, ".")))
		}
	}
	if len(confirmed) == 0 && unconfirmed != nil {
		return nil, unconfirmed
	}
	slices.Sort(confirmed)
	return confirmed, nil
}
