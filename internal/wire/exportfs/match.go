package exportfs

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"regexp"
	"strings"
)

// MatchKind is the kind of a client specification. If several entries of an export match a client,
// the kinds take precedence in the order of the constants, as in exports(5). Among entries of the
// same kind, the first entry wins.
type MatchKind uint8

// The values of MatchKind, the most specific first.
const (
	MatchHost     MatchKind = iota + 1 // one address or one host name
	MatchNetwork                       // a network in CIDR notation
	MatchPattern                       // host names with the wildcards * and ?
	MatchNetgroup                      // the hosts of a netgroup
	MatchAnyone                        // "*"
)

// Match specifies the clients to which an entry of a client list applies.
type Match struct {
	Kind    MatchKind
	Addr    netip.Addr   // MatchHost by address
	Name    string       // the host name for MatchHost (lower case), the pattern, or @ and the netgroup
	Network netip.Prefix // MatchNetwork
}

// errEmptyMatch is returned for an empty client specification.
var errEmptyMatch = errors.New("a client must be an address, a network such as 10.0.0.0/24, a host name, or * for all clients")

// ParseMatch parses a client specification in the syntax of exports(5): an address, a network
// (10.0.0.0/24 or 10.0.0.0/255.255.255.0), a host name, a host name pattern (*.example.com; * also
// matches dots), a netgroup (@name) or "*" for all clients.
func ParseMatch(s string) (Match, error) {
	switch {
	case s == "":
		return Match{}, errEmptyMatch
	case s == "*":
		return Match{Kind: MatchAnyone}, nil
	case s[0] == '@':
		return parseNetgroup(s)
	case strings.ContainsRune(s, '/'):
		return parseNetwork(s)
	}
	if addr, err := netip.ParseAddr(s); err == nil {
		if a := Canonical(addr); a.IsUnspecified() || a.IsMulticast() || a == netip.AddrFrom4([4]byte{255, 255, 255, 255}) {
			return Match{}, errNoClient(s)
		}
		return Match{Kind: MatchHost, Addr: Canonical(addr)}, nil
	}
	name := strings.ToLower(strings.TrimSuffix(s, "."))
	if name == "*" {
		return Match{}, fmt.Errorf("%q: write * for all clients", s)
	}
	if err := checkPattern(name); err != nil {
		return Match{}, err
	}
	if err := checkHostName(name); err != nil {
		return Match{}, err
	}
	if strings.ContainsAny(name, "*?") {
		return Match{Kind: MatchPattern, Name: name}, nil
	}
	return Match{Kind: MatchHost, Name: name}, nil
}

func parseNetwork(s string) (Match, error) {
	host, bits, _ := strings.Cut(s, "/")
	if mask, err := netip.ParseAddr(bits); err == nil && mask.Is4() {
		ones, size := net.IPMask(mask.AsSlice()).Size()
		if size == 0 {
			return Match{}, fmt.Errorf("%q: %s is not a valid netmask", s, bits)
		}
		s = fmt.Sprintf("%s/%d", host, ones)
	}
	p, err := netip.ParsePrefix(s)
	if err != nil {
		return Match{}, fmt.Errorf("%q is not a network such as 10.0.0.0/24", s)
	}
	if p.Addr().Is4In6() {
		return Match{}, fmt.Errorf("%q: write an IPv4 network in IPv4 notation", s)
	}
	if p != p.Masked() {
		return Match{}, fmt.Errorf("%q has bits set beyond its prefix; did you mean %s, or the host %s?", s, p.Masked(), p.Addr())
	}
	if multicast := p.Addr().IsMulticast() && (p.Addr().Is6() || p.Bits() >= 4); multicast || (p.IsSingleIP() && p.Addr().IsUnspecified()) {
		return Match{}, errNoClient(s)
	}
	return Match{Kind: MatchNetwork, Network: p}, nil
}

// NoClientError is returned by ParseMatch for an entry that is well formed but matches no client.
type NoClientError struct{ error }

func errNoClient(s string) error {
	return NoClientError{fmt.Errorf("%q cannot be the address of a client: write a network such as 10.0.0.0/24, or * for all clients", s)}
}

// checkPattern rejects a pattern that looks like an address with wildcards. Patterns are compared
// only with host names, so such a pattern would match no client.
func checkPattern(name string) error {
	if !strings.ContainsAny(name, "*?") {
		return nil
	}
	const digits = "0123456789"
	last := name[strings.LastIndexByte(name, '.')+1:]
	numeric := strings.Trim(name, digits+".*?") == "" && strings.ContainsAny(name, digits) && strings.Contains(name, ".")
	if !numeric && !strings.Contains(name, ":") && (last == "" || strings.Trim(last, digits) != "") {
		return nil
	}
	remedy := "a network such as 10.0.0.0/24"
	fixed := strings.TrimRight(name, ".*")
	if n := strings.Count(fixed, ".") + 1; n < 4 && strings.HasPrefix(name, fixed+".*") {
		if p, err := netip.ParsePrefix(fmt.Sprintf("%s%s/%d", fixed, strings.Repeat(".0", 4-n), 8*n)); err == nil {
			remedy = p.String()
		}
	}
	return NoClientError{fmt.Errorf("%q matches no client, because wildcards apply to host names, not to addresses: write %s", name, remedy)}
}

// checkHostName rejects strings that cannot be a host name or pattern, so that a mistyped address
// is not looked up forever.
func checkHostName(name string) error {
	if len(name) > 253 {
		return fmt.Errorf("host name of %d characters: at most 253 are allowed", len(name))
	}
	letters := false
	for _, label := range strings.Split(name, ".") {
		if label == "" || len(label) > 63 {
			return fmt.Errorf("%q is neither an address nor a host name", name)
		}
		for _, r := range label {
			switch {
			case r >= 'a' && r <= 'z', r == '*', r == '?':
				letters = true
			case r >= '0' && r <= '9', r == '-', r == '_':
			default:
				return fmt.Errorf("%q is neither an address nor a host name: invalid character %q", name, r)
			}
		}
	}
	if !letters {
		return fmt.Errorf("%q is neither an address nor a host name", name)
	}
	return nil
}

// String returns m in the form that ParseMatch accepts.
func (m Match) String() string {
	switch {
	case m.Kind == MatchAnyone:
		return "*"
	case m.Kind == MatchNetwork:
		return m.Network.String()
	case m.Addr.IsValid():
		return m.Addr.String()
	}
	return m.Name
}

// Canonical normalizes an address for comparison by unmapping IPv4 and removing the zone.
func Canonical(a netip.Addr) netip.Addr { return a.Unmap().WithZone("") }

// MatchesPattern reports whether name matches a pattern in which * stands for any characters and ?
// for one.
func MatchesPattern(pattern, name string) bool {
	star, retry := -1, 0
	p, n := 0, 0
	for n < len(name) {
		switch {
		case p < len(pattern) && pattern[p] == '*':
			star, retry = p, n
			p++
		case p < len(pattern) && (pattern[p] == '?' || pattern[p] == name[n]):
			p++
			n++
		case star >= 0:
			retry++
			p, n = star+1, retry
		default:
			return false
		}
	}
	for p < len(pattern) && pattern[p] == '*' {
		p++
	}
	return p == len(pattern)
}

var netgroupName = regexp.MustCompile(`^@\w[\w.+-]{0,253}$`)

func parseNetgroup(s string) (Match, error) {
	if !netgroupName.MatchString(s) {
		return Match{}, fmt.Errorf("%q is not a netgroup such as @servers: use letters, digits and _.+- after the @", s)
	}
	return Match{Kind: MatchNetgroup, Name: s}, nil
}
