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

// vanishedGrace is how long a netgroup keeps its members after the name service has stopped knowing
// it. The C library reports an unreachable server in the same way as an unknown netgroup. The
// kernel's server caches its decisions for as long.
const vanishedGrace = 30 * time.Minute

// anyHost is the member that an empty host field stands for.
const anyHost = ""

var (
	// triple matches "(host,user,domain)" and captures the host.
	triple = regexp.MustCompile(`\(([^(),]*),[^(),]*,[^(),]*\)`)

	errNoNetgroup = &net.DNSError{Err: "no such netgroup", IsNotFound: true}
	errVanished   = errors.New("the name service no longer knows the netgroup")
)

// netgroup is the lookup of a netgroup's hosts, which are sorted.
type netgroup struct {
	lookup[string]
	vanishedAt time.Time // since when the name service has not known it; zero if it does
}

// has reports whether a client is a member. Like rpc.mountd, it tries the address, the host names,
// and the host names without their domains.
func (g *netgroup) has(addr netip.Addr, names []string) bool {
	if g.lists(anyHost) || g.lists(addr.String()) {
		return true
	}

	for _, name := range names {
		short, _, _ := strings.Cut(name, ".")
		if g.lists(name) || g.lists(short) {
			return true
		}
	}
	return false
}

// lists reports whether host is literally one of the netgroup's hosts.
func (g *netgroup) lists(host string) bool {
	_, found := slices.BinarySearch(g.answer, host)
	return found
}

// hasNames reports whether membership can depend on a client's host names.
func (g *netgroup) hasNames() bool {
	for _, host := range g.answer {
		if _, err := netip.ParseAddr(host); err != nil {
			return true
		}
	}
	return false
}

// membersOf looks up the hosts of a netgroup, whose name includes the @. If the name service no
// longer knows a netgroup that had members, membersOf notes the time in group, and returns
// errVanished until vanishedGrace has passed.
func (s *names) membersOf(ctx context.Context, name string, group *netgroup) ([]string, error) {
	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	hosts, err := s.netgroup(ctx, name[1:])

	s.mu.Lock()
	defer s.mu.Unlock()

	if err == nil {
		group.vanishedAt = time.Time{}
		return hosts, nil
	}

	hadMembers := len(group.answer) > 0
	if isNotFound(err) && hadMembers {
		if group.vanishedAt.IsZero() {
			group.vanishedAt = time.Now()
		}
		if time.Since(group.vanishedAt) < vanishedGrace {
			// Unlike "not found", errVanished makes finish keep the previous members.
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
	cmd.WaitDelay = time.Second // A child of getent may keep the output open after getent has ended.
	out, err := cmd.Output()
	if err == nil {
		return parseTriples(string(out)), nil
	}

	const exitKeyNotFound = 2
	exit, exited := errors.AsType[*exec.ExitError](err)
	switch {
	case ctx.Err() != nil:
		err = ctx.Err()
	case exited && exit.ExitCode() == exitKeyNotFound:
		err = errNoNetgroup
	}
	return nil, fmt.Errorf("getent netgroup %s: %w", name, err)
}

// parseTriples returns the sorted hosts in text such as "name (host,user,domain) ( ,user,)". The
// host "-" stands for no host.
func parseTriples(text string) (hosts []string) {
	for _, captures := range triple.FindAllStringSubmatch(text, -1) {
		if host := strings.ToLower(strings.TrimSpace(captures[1])); host != "-" {
			hosts = append(hosts, host)
		}
	}

	slices.Sort(hosts)
	return slices.Compact(hosts)
}
