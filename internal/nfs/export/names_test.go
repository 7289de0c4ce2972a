package export

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"holdfast/internal/wire/exportfs"
)

// fakeResolver answers from maps. It is slow: every lookup takes a second of the test's time.
type fakeResolver struct {
	mu      sync.Mutex
	hosts   map[string][]string
	names   map[string][]string
	err     error
	mute    bool // never answers
	lookups int
	running int
	most    int // maximum number of concurrent lookups
}

// begin counts a lookup and waits for as long as it takes. It returns the lookup's error, if any.
func (r *fakeResolver) begin(ctx context.Context) error {
	r.mu.Lock()
	r.lookups++
	r.running++
	r.most = max(r.most, r.running)
	err := r.err
	r.mu.Unlock()

	defer func() {
		r.mu.Lock()
		r.running--
		r.mu.Unlock()
	}()

	answer := time.After(time.Second)
	if r.mute {
		answer = nil
	}
	select {
	case <-answer:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (r *fakeResolver) LookupNetIP(ctx context.Context, _, host string) ([]netip.Addr, error) {
	if err := r.begin(ctx); err != nil {
		return nil, err
	}

	r.mu.Lock()
	defer r.mu.Unlock()

	var addrs []netip.Addr
	for _, a := range r.hosts[host] {
		addrs = append(addrs, netip.MustParseAddr(a))
	}
	if addrs == nil {
		return nil, &net.DNSError{Err: "no such host", Name: host, IsNotFound: true}
	}
	return addrs, nil
}

func (r *fakeResolver) LookupAddr(ctx context.Context, addr string) ([]string, error) {
	if err := r.begin(ctx); err != nil {
		return nil, err
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	return r.names[addr], nil
}

// set runs fn under the resolver's lock.
func (r *fakeResolver) set(fn func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	fn()
}

// countUnresolved returns the number of unresolved rules for an address.
func (t *Table) countUnresolved(addr string) int {
	return len(t.UnresolvedRules(netip.AddrPortFrom(netip.MustParseAddr(addr), 700)))
}

// TestUnresolvedRules checks that a rule stays unresolved until the name server returns the host's
// address or reports that the host does not exist.
func TestUnresolvedRules(t *testing.T) {
	const addr = "10.0.0.7"
	for _, tt := range []struct {
		name    string
		clients []string
		want    int
	}{
		{"the name alone", []string{"web1(rw)"}, 1},
		{"less than others have", []string{"10.0.0.0/24(rw)", "web1(ro)"}, 1},
		{"more than others have", []string{"10.0.0.0/24(ro)", "web1(rw)"}, 1},
		{"the same", []string{"10.0.0.0/24(rw)", "web1(rw)"}, 0},
		{"the address counts", []string{"10.0.0.7(rw)", "web1(ro)"}, 0},
		{"the client's own name", []string{"*.example.com(rw)"}, 1},
		{"a network counts before its name", []string{"10.0.0.0/24(rw)", "*.example.com(ro)"}, 0},
	} {
		t.Run(tt.name, func(t *testing.T) {
			r := &fakeResolver{err: context.DeadlineExceeded, hosts: map[string][]string{"web1": {"10.0.0.9"}}}
			running(t, r, []exportfs.Export{parse(t, "/data", tt.clients...)}, func(t *testing.T, table *Table) {
				failures := []error{
					context.DeadlineExceeded, &net.DNSError{Err: "server misbehaving", IsTemporary: true},
				}
				for _, err := range failures {
					r.set(func() { r.err = err })
					if got := table.countUnresolved(addr); got != tt.want {
						t.Errorf("got %d unresolved rules, want %d, while lookups fail with: %v", got, tt.want, err)
					}
					time.Sleep(10 * retryEvery)
				}

				r.set(func() { r.err = nil })
				time.Sleep(2 * retryEvery)
				if got := table.countUnresolved(addr); got != 0 {
					t.Errorf("got %d unresolved rules after the name server has answered, want none", got)
				}
			})
		})
	}
}

// TestUnresolvedRulesByPort checks that a "secure" entry excludes unprivileged ports once it
// applies.
func TestUnresolvedRulesByPort(t *testing.T) {
	exports := []exportfs.Export{parse(t, "/data", "10.0.0.0/24(rw,insecure)", "web1(rw)")}
	running(t, &fakeResolver{mute: true}, exports, func(t *testing.T, table *Table) {
		for port, denied := range map[uint16]bool{700: false, 40000: true} {
			got := table.UnresolvedRules(netip.AddrPortFrom(netip.MustParseAddr("10.0.0.7"), port))
			if len(got) != 1 || got[0].Denied != denied {
				t.Errorf("port %d: got the unresolved rules %+v, want one with Denied %t", port, got, denied)
			}
		}
	})
}

// TestRemember restarts while the name server is unresponsive, as after a power failure.
func TestRemember(t *testing.T) {
	file := filepath.Join(t.TempDir(), "names.json")
	resolver := &fakeResolver{
		hosts: map[string][]string{"web1": {"10.0.0.1"}, "a.example.com": {"10.0.0.2"}, "b.other.org": {"10.0.0.3"}},
		names: map[string][]string{"10.0.0.2": {"a.example.com"}, "10.0.0.3": {"b.other.org"}},
	}
	exports := []exportfs.Export{parse(t, "/data", "web1(rw)", "gone(rw)", "*.example.com(rw)")}

	for restarts := range 3 {
		synctest.Test(t, func(t *testing.T) {
			table := NewTable(resolver)
			if err := table.Remember(file, slog.New(slog.DiscardHandler)); err != nil {
				t.Fatal(err)
			}
			if err := table.Set(exports); err != nil {
				t.Fatal(err)
			}

			ctx, cancel := context.WithCancel(t.Context())
			var wg sync.WaitGroup
			wg.Go(func() { table.Run(ctx) })

			if restarts == 0 {
				_ = table.allows("10.0.0.2")
				_ = table.allows("10.0.0.3")
				time.Sleep(time.Minute)
			}

			for addr, want := range map[string]bool{"10.0.0.1": true, "10.0.0.2": true, "10.0.0.3": false} {
				if got := table.allows(addr); got != want {
					t.Errorf("after %d restarts, %s is allowed: got %t, want %t", restarts, addr, got, want)
				}
			}

			cancel()
			wg.Wait()
		})
		resolver.set(func() { resolver.mute = true })
	}

	if err := os.WriteFile(file, []byte("{"), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := NewTable(resolver).Remember(file, slog.New(slog.DiscardHandler)); err == nil {
		t.Error("Remember accepted a damaged file, want an error")
	}
}

// running runs fn under a fake clock while the export table resolves names.
func running(t *testing.T, r *fakeResolver, exports []exportfs.Export, fn func(t *testing.T, table *Table)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		table := NewTable(r)
		if err := table.Set(exports); err != nil {
			t.Fatal(err)
		}

		ctx, cancel := context.WithCancel(t.Context())
		var wg sync.WaitGroup
		wg.Go(func() { table.Run(ctx) })

		fn(t, table)

		cancel()
		wg.Wait()
	})
}

func (t *Table) allows(addr string) bool { return len(t.Rules(netip.MustParseAddr(addr))) > 0 }

// TestUnknown checks names that do not exist, such as mistyped names.
func TestUnknown(t *testing.T) {
	r := &fakeResolver{hosts: map[string][]string{"client.example.com": {"10.0.0.1"}}}
	export := parse(t, "/data", "client.example.com(rw)", "cleint.example.com(rw)", "*.ci.example.com(ro)")
	running(t, r, []exportfs.Export{export}, func(t *testing.T, table *Table) {
		if got := table.UnknownHosts(); len(got) > 0 {
			t.Errorf("unknown hosts before any lookup: got %q, want none", got)
		}

		time.Sleep(2 * time.Second)
		if got := table.UnknownHosts(); len(got) != 1 || got[0] != "cleint.example.com" {
			t.Errorf("unknown hosts: got %q, want only the mistyped name", got)
		}

		r.set(func() { r.err = errors.New("the network is unreachable") })
		time.Sleep(hostRefreshInterval + 2*time.Second)
		if got := table.UnknownHosts(); len(got) != 1 {
			t.Errorf("unknown hosts while the resolver is unreachable: got %q, want one", got)
		}

		r.set(func() { r.err = nil })
		r.set(func() { r.hosts["cleint.example.com"] = []string{"10.0.0.2"} })
		time.Sleep(hostRefreshInterval + 2*time.Second)
		if got := table.UnknownHosts(); len(got) > 0 {
			t.Errorf("unknown hosts after the name was entered: got %q, want none", got)
		}
	})
}

func TestHostName(t *testing.T) {
	resolver := &fakeResolver{hosts: map[string][]string{"client.example.com": {"10.0.0.1", "::ffff:10.0.0.2"}}}
	running(t, resolver, []exportfs.Export{parse(t, "/data", "client.example.com(rw)")},
		func(t *testing.T, table *Table) {
			if table.allows("10.0.0.1") {
				t.Error("the client was allowed before its name was resolved")
			}

			start := time.Now()
			if err := table.Prepare(t.Context(), netip.MustParseAddr("10.0.0.1")); err != nil {
				t.Fatal(err)
			}
			if waited := time.Since(start); waited != time.Second {
				t.Errorf("Prepare waited for %v, want 1s", waited)
			}
			if !table.allows("10.0.0.1") || !table.allows("10.0.0.2") || table.allows("10.0.0.3") {
				t.Errorf("10.0.0.1, .2 and .3 are allowed: got %t, %t and %t, want only the first two",
					table.allows("10.0.0.1"), table.allows("10.0.0.2"), table.allows("10.0.0.3"))
			}

			resolver.set(func() { resolver.hosts["client.example.com"] = []string{"10.0.0.3"} })
			time.Sleep(hostRefreshInterval + 2*time.Second)
			if table.allows("10.0.0.1") || !table.allows("10.0.0.3") {
				t.Error("the name's new address was not noticed")
			}

			resolver.set(func() { resolver.err = errors.New("server failure") })
			time.Sleep(10 * hostRefreshInterval)
			if !table.allows("10.0.0.3") {
				t.Error("a known client was refused while the name server fails, want it allowed")
			}

			resolver.set(func() {
				resolver.err = nil
				delete(resolver.hosts, "client.example.com")
			})
			time.Sleep(retryEvery + 2*time.Second)
			if table.allows("10.0.0.3") {
				t.Error("the client is still allowed although its name is gone")
			}
		})
}

func TestHostPattern(t *testing.T) {
	r := &fakeResolver{
		hosts: map[string][]string{"a.example.com.": {"10.0.0.1"}, "liar.example.com": {"192.0.2.1"}},
		names: map[string][]string{"10.0.0.1": {"A.Example.com.", "a.example.com."}, "10.0.0.2": {"liar.example.com"}},
	}
	running(t, r, []exportfs.Export{parse(t, "/data", "*.example.com(rw)")}, func(t *testing.T, table *Table) {
		for addr, want := range map[string]bool{"10.0.0.1": true, "10.0.0.2": false, "10.0.0.3": false} {
			if err := table.Prepare(t.Context(), netip.MustParseAddr(addr)); err != nil {
				t.Fatal(err)
			}
			if got := table.allows(addr); got != want {
				t.Errorf("%s: allowed %v, want %v", addr, got, want)
			}
		}

		if table.allows("10.0.0.9") {
			t.Error("a client without a name was allowed")
		}

		r.set(func() {
			r.names["10.0.0.9"] = []string{"a.example.com."}
			r.hosts["a.example.com."] = []string{"10.0.0.9"}
		})
		time.Sleep(clientRefreshInterval + 10*time.Second)
		if table.allows("10.0.0.1") || !table.allows("10.0.0.9") {
			t.Error("the names' new addresses were not noticed")
		}
	})
}

// TestLookupsAreLimited checks the limit on lookups when many clients arrive simultaneously.
func TestLookupsAreLimited(t *testing.T) {
	r := &fakeResolver{}
	running(t, r, []exportfs.Export{parse(t, "/data", "*.example.com(rw)")}, func(t *testing.T, table *Table) {
		for i := range 100 {
			table.allows(fmt.Sprintf("10.0.0.%d", i))
		}
		time.Sleep(20 * time.Second)

		r.set(func() {
			if r.lookups != 101 || r.most != maxLookups {
				t.Errorf("got %d lookups, %d at a time; want 101 (the clients and the domain), %d at a time",
					r.lookups, r.most, maxLookups)
			}
		})
	})
}

// TestSilentNameServer checks that only clients whose rules depend on a name wait for it, and that
// no client waits once the name server is known to be unresponsive.
func TestSilentNameServer(t *testing.T) {
	resolver := &fakeResolver{err: context.DeadlineExceeded, hosts: map[string][]string{"example.com": nil}}
	exports := []exportfs.Export{
		parse(t, "/data", "10.0.0.0/24(rw)", "*.example.com(ro)"),
		parse(t, "/more", "10.0.0.1(rw)", "10.0.0.2(rw)", "backup(rw)"),
	}
	running(t, resolver, exports, func(t *testing.T, table *Table) {
		prepare := func(addr string) (time.Duration, error) {
			ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
			defer cancel()
			start := time.Now()
			err := table.Prepare(ctx, netip.MustParseAddr(addr))
			return time.Since(start), err
		}

		for _, addr := range []string{"10.0.0.1", "10.0.0.2"} {
			if waited, err := prepare(addr); waited > 0 || err != nil {
				t.Errorf("Prepare for %s, which is listed by address: took %v with error %v, want neither",
					addr, waited, err)
			}
		}

		if _, silent := table.NameServerSilent(); silent {
			t.Error("the name server was reported as silent before any lookup")
		}

		time.Sleep(3 * retryEvery)
		if since, silent := table.NameServerSilent(); !silent || time.Since(since) < retryEvery {
			t.Errorf("NameServerSilent: got %t since %v, want true for at least %v", silent, since, retryEvery)
		}
		if waited, err := prepare("10.1.0.1"); waited > 0 || !errors.Is(err, ErrSilent) {
			t.Errorf("Prepare with a silent name server: took %v with error %v, want ErrSilent at once", waited, err)
		}

		resolver.set(func() { resolver.err = nil })
		time.Sleep(3 * retryEvery)
		if _, silent := table.NameServerSilent(); silent {
			t.Error("the name server is reported as silent although it answers again")
		}
		if _, err := prepare("10.1.0.2"); err != nil {
			t.Error(err)
		}
	})
}

func TestPrepareGivesUp(t *testing.T) {
	r := &fakeResolver{}
	running(t, r, []exportfs.Export{parse(t, "/data", "client(rw)")}, func(t *testing.T, table *Table) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond)
		defer cancel()
		if err := table.Prepare(ctx, netip.MustParseAddr("10.0.0.1")); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("Prepare: got %v, want context.DeadlineExceeded", err)
		}
	})
}

// TestKnownNamesSurviveSet checks that a new table does not lock out the clients of the old one.
func TestKnownNamesSurviveSet(t *testing.T) {
	r := &fakeResolver{hosts: map[string][]string{"client": {"10.0.0.1"}}}
	running(t, r, []exportfs.Export{parse(t, "/data", "client(rw)")}, func(t *testing.T, table *Table) {
		if err := table.Prepare(t.Context(), netip.MustParseAddr("10.0.0.1")); err != nil {
			t.Fatal(err)
		}

		changed := []exportfs.Export{parse(t, "/data", "client(ro)"), parse(t, "/more", "10.0.0.0/8(ro)")}
		if err := table.Set(changed); err != nil {
			t.Fatal(err)
		}
		if rules := table.Rules(netip.MustParseAddr("10.0.0.1")); len(rules) != 2 || !rules[0].ReadOnly {
			t.Errorf("got the rules %+v, want two, of which the first is read-only", rules)
		}
	})
}

func TestAddressesAreBounded(t *testing.T) {
	s := newNames(nil, func() {})
	s.setNames([]exportfs.Export{parse(t, "/data", "*.example.com(rw)")})

	addr := netip.MustParseAddr("fd00::")
	for range maxAddresses + 10 {
		s.client(addr)
		addr = addr.Next()
	}

	if n := len(s.clients); n > maxAddresses {
		t.Errorf("%d addresses are known, want at most %d", n, maxAddresses)
	}
}

// TestOthersDoNotWait uses a name server that never responds. A client admitted by a network entry
// waits only briefly for a host name in the same list, and only if that entry has different
// options.
func TestOthersDoNotWait(t *testing.T) {
	for _, tt := range []struct {
		name    string
		clients []string
		after   time.Duration // since the name's first lookup
		want    time.Duration
	}{
		{"the same rights", []string{"10.0.0.0/24(rw)", "web1.example.org(rw)"}, 0, 0},
		{"other rights", []string{"10.0.0.0/24(rw)", "web1.example.org(ro)"}, 0, 500 * time.Millisecond},
		{"other rights, later", []string{"10.0.0.0/24(rw)", "web1.example.org(ro)"}, time.Second, 0},
		{"the name alone", []string{"web1.example.org(ro)"}, time.Second, 2 * time.Second},
	} {
		t.Run(tt.name, func(t *testing.T) {
			exports := []exportfs.Export{parse(t, "/data", tt.clients...)}
			running(t, &fakeResolver{mute: true}, exports, func(t *testing.T, table *Table) {
				time.Sleep(tt.after)
				ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
				defer cancel()

				start := time.Now()
				addr := netip.MustParseAddr("10.0.0.7")
				err := table.Prepare(ctx, addr)
				if waited := time.Since(start); waited != tt.want {
					t.Errorf("waited for %v, want %v: %v", waited, tt.want, err)
				}
				if rules := table.Rules(addr); len(tt.clients) > 1 && (len(rules) != 1 || rules[0].ReadOnly) {
					t.Errorf("rules %+v, want those of the network", rules)
				}
			})
		})
	}
}

func TestUnresolvable(t *testing.T) {
	for _, name := range []string{"ws1.example.com", "*.example.com"} {
		m, err := exportfs.ParseMatch(name)
		if err != nil {
			t.Fatal(err)
		}

		exports := []exportfs.Export{
			{Path: "/data", Clients: []exportfs.Client{{Match: m, Options: exportfs.DefaultOptions()}}},
		}
		running(t, &fakeResolver{mute: true}, exports, func(t *testing.T, table *Table) {
			for _, want := range []bool{false, false, true} {
				if got := table.Unresolvable(netip.MustParseAddr("10.0.0.1")); got != want {
					t.Errorf("%s: unresolvable: %v, want %v", name, got, want)
				}
				time.Sleep(giveUpAfter * 2 / 3)
			}
		})
	}
}
