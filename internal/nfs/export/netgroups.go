package export

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"time"

	"holdfast/internal/base/platform"
)

// vanishedFor is how long a netgroup keeps its members after the name service has stopped knowing
// it. The C library reports an unreachable server in the same way as an unknown netgroup. The
// kernel's server caches its decisions for as long.
const vanishedFor = 30 * time.Minute

// anyHost is the member that an empty host field stands for.
const anyHost = ""

var (
	triple = regexp.MustCompile(`\(([^(),]*),[^(),]*,[^(),]*\)`)

	errNoNetgroup = &net.DNSError{Err: "no such netgroup", IsNotFound: true}
	errVanished   = errors.New("the name service no longer knows the netgroup")
)

// netgroup is the lookup of a netgroup's hosts, which are sorted.
type netgroup struct {
	lookup[string]
	vanished time.Time // since when the name service has not known it; zero if it does
}

// has reports whether a client is a member. Like rpc.mountd, it tries the address, the host names,
// and the host names without their domains.
func (g *netgroup) has(addr netip.Addr, names []string) bool {
	member := func(host string) bool { _, ok := slices.BinarySearch(g.answer, host); return ok }
	return member(anyHost) || member(addr.String()) || slices.ContainsFunc(names, func(name string) bool {
		short, _, _ := strings.Cut(name, ".")
		return member(name) || member(short)
	})
}

// hasNames reports whether membership can depend on a client's host names.
func (g *netgroup) hasNames() bool {
	return slices.ContainsFunc(g.answer, func(host string) bool { _, err := netip.ParseAddr(host); return err != nil })
}

// membersOf looks up the hosts of the netgroup g, whose name includes the @.
func (s *names) membersOf(ctx context.Context, name string, g *netgroup) ([]string, error) {
	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	hosts, err := s.netgroup(ctx, name[1:])
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case err == nil:
		g.vanished = time.Time{}
	case isNotFound(err) && len(g.answer) > 0:
		if g.vanished.IsZero() {
			g.vanished = time.Now()
		}
		if time.Since(g.vanished) < vanishedFor {
			return nil, errVanished
		}
	}
	return hosts, err
}

// getentNetgroup returns the sorted hosts of a netgroup and of those that it includes. It runs
// getent(1), because programs built without cgo cannot use the host's name service.
func getentNetgroup(ctx context.Context, name string) ([]string, error) {
	cmd := platform.Command(ctx, "getent", "--", "netgroup", name)
	cmd.Env = []string{"PATH=" + os.Getenv("PATH"), "LC_ALL=C"}
	cmd.WaitDelay = time.Second
	out, err := cmd.Output()
	switch exit, exited := errors.AsType[*exec.ExitError](err); {
	case err == nil:
		return parseTriples(string(out)), nil
	case ctx.Err() != nil:
		err = ctx.Err()
	case exited && exit.ExitCode() == 2:
		err = errNoNetgroup
	}
	return nil, fmt.Errorf("getent netgroup %s: %w", name, err)
}

// parseTriples returns the sorted hosts in text such as "name (host,user,domain) ( ,user,)". The
// host "-" stands for no host.
func parseTriples(text string) (hosts []string) {
	for _, m := range triple.FindAllStringSubmatch(text, -1) {
		if host := strings.ToLower(strings.TrimSpace(m[1])); host != "-" {
			hosts = append(hosts, host)
		}
	}
	slices.Sort(hosts)
	return slices.Compact(hosts)
}
