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
var errEmptyMatch = errors.New(
	"a client must be an address, a network such as 10.0.0.0/24, a host name, or * for all clients")

// ParseMatch parses a client specification in the syntax of exports(5): an address, a network
// (10.0.0.0/24 or 10.0.0.0/255.255.255.0), a host name, a host name pattern (*.example.com; * also
// matches dots), a netgroup (@name) or "*" for all clients.
func ParseMatch(spec string) (Match, error) {
	switch {
	case spec == "":
		return Match{}, errEmptyMatch
	case spec == "*":
		return Match{Kind: MatchAnyone}, nil
	case spec[0] == '@':
		return parseNetgroup(spec)
	case strings.ContainsRune(spec, '/'):
		return parseNetwork(spec)
	}

	if addr, err := netip.ParseAddr(spec); err == nil {
		addr = Canonical(addr)
		broadcast := netip.AddrFrom4([4]byte{255, 255, 255, 255})
		if addr.IsUnspecified() || addr.IsMulticast() || addr == broadcast {
			return Match{}, errNoClient(spec)
		}
		return Match{Kind: MatchHost, Addr: addr}, nil
	}

	name := strings.ToLower(strings.TrimSuffix(spec, "."))
	if name == "*" {
		// The spec is "*.". As a pattern, it would be printed as "*", which means something else.
		return Match{}, fmt.Errorf("%q: write * for all clients", spec)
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

// parseNetwork parses an address with a prefix length or an IPv4 netmask.
func parseNetwork(spec string) (Match, error) {
	host, bits, _ := strings.Cut(spec, "/")
	if mask, err := netip.ParseAddr(bits); err == nil && mask.Is4() {
		ones, size := net.IPMask(mask.AsSlice()).Size()
		if size == 0 {
			// The ones of the mask are not contiguous.
			return Match{}, fmt.Errorf("%q: %s is not a valid netmask", spec, bits)
		}
		spec = fmt.Sprintf("%s/%d", host, ones)
	}

	network, err := netip.ParsePrefix(spec)
	if err != nil {
		return Match{}, fmt.Errorf("%q is not a network such as 10.0.0.0/24", spec)
	}
	if network.Addr().Is4In6() {
		return Match{}, fmt.Errorf("%q: write an IPv4 network in IPv4 notation", spec)
	}
	if network != network.Masked() {
		return Match{}, fmt.Errorf("%q has bits set beyond its prefix; did you mean %s, or the host %s?",
			spec, network.Masked(), network.Addr())
	}

	// A network that starts with the multicast range 224.0.0.0/4, but is larger, has other
	// addresses too.
	narrow := network.Addr().Is6() || network.Bits() >= 4
	onlyMulticast := network.Addr().IsMulticast() && narrow
	onlyUnspecified := network.IsSingleIP() && network.Addr().IsUnspecified()
	if onlyMulticast || onlyUnspecified {
		return Match{}, errNoClient(spec)
	}
	return Match{Kind: MatchNetwork, Network: network}, nil
}

// NoClientError is returned by ParseMatch for an entry that is well formed but matches no client.
type NoClientError struct{ error }

func errNoClient(spec string) error {
	return NoClientError{
		fmt.Errorf("%q cannot be the address of a client: write a network such as 10.0.0.0/24, or * for all clients",
			spec),
	}
}

// checkPattern rejects a pattern that looks like an address with wildcards. Patterns are compared
// only with host names, so such a pattern would match no client.
func checkPattern(name string) error {
	if !strings.ContainsAny(name, "*?") || !resemblesAddress(name) {
		return nil
	}

	err := fmt.Errorf("%q matches no client, because wildcards apply to host names, not to addresses: write %s",
		name, suggestNetwork(name))
	return NoClientError{err}
}

// resemblesAddress reports whether a pattern was probably meant to match IP addresses.
func resemblesAddress(pattern string) bool {
	const digits = "0123456789"
	onlyAddressChars := strings.Trim(pattern, digits+".*?") == ""
	likeIPv4 := onlyAddressChars && strings.ContainsAny(pattern, digits) && strings.Contains(pattern, ".")
	likeIPv6 := strings.Contains(pattern, ":")

	lastLabel := pattern[strings.LastIndexByte(pattern, '.')+1:]
	endsInNumber := lastLabel != "" && strings.Trim(lastLabel, digits) == ""
	return likeIPv4 || likeIPv6 || endsInNumber
}

// suggestNetwork returns what to write in place of a pattern, such as 10.1.0.0/16 for 10.1.*.
func suggestNetwork(pattern string) string {
	fixed := strings.TrimRight(pattern, ".*")
	octets := strings.Count(fixed, ".") + 1
	if octets < 4 && strings.HasPrefix(pattern, fixed+".*") {
		cidr := fmt.Sprintf("%s%s/%d", fixed, strings.Repeat(".0", 4-octets), 8*octets)
		if network, err := netip.ParsePrefix(cidr); err == nil {
			return network.String()
		}
	}
	return "a network such as 10.0.0.0/24"
}

// checkHostName rejects strings that cannot be a host name or pattern, so that a mistyped address
// is not looked up forever.
func checkHostName(name string) error {
	const maxHostBytes, maxLabelBytes = 253, 63
	if len(name) > maxHostBytes {
		return fmt.Errorf("host name of %d characters: at most 253 are allowed", len(name))
	}

	hasLetter := false
	for _, label := range strings.Split(name, ".") {
		if label == "" || len(label) > maxLabelBytes {
			return fmt.Errorf("%q is neither an address nor a host name", name)
		}
		for _, r := range label {
			isLetter := r >= 'a' && r <= 'z'
			isDigit := r >= '0' && r <= '9'
			isWildcard := r == '*' || r == '?'
			switch {
			case isLetter || isWildcard:
				hasLetter = true
			case isDigit || r == '-' || r == '_':
				continue
			default:
				return fmt.Errorf("%q is neither an address nor a host name: invalid character %q", name, r)
			}
		}
	}

	if !hasLetter {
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
	var patternPos, namePos int
	lastStar := -1 // the position of the latest * in pattern
	starEnd := 0   // the position in name up to which that * matches

	for namePos < len(name) {
		inPattern := patternPos < len(pattern)
		switch {
		case inPattern && pattern[patternPos] == '*':
			lastStar = patternPos
			starEnd = namePos
			patternPos++
		case inPattern && matchesByte(pattern[patternPos], name[namePos]):
			patternPos++
			namePos++
		case lastStar >= 0:
			// After a mismatch, the latest * takes one more character and the rest is tried again.
			starEnd++
			patternPos = lastStar + 1
			namePos = starEnd
		default:
			return false
		}
	}

	// The name is used up, so only stars may remain.
	return strings.TrimLeft(pattern[patternPos:], "*") == ""
}

// matchesByte reports whether a byte of a pattern, other than *, matches a byte of a name.
func matchesByte(inPattern, inName byte) bool {
	return inPattern == '?' || inPattern == inName
}

var netgroupName = regexp.MustCompile(`^@\w[\w.+-]{0,253}$`)

func parseNetgroup(spec string) (Match, error) {
	if !netgroupName.MatchString(spec) {
		return Match{}, fmt.Errorf("%q is not a netgroup such as @servers: use letters, digits and _.+- after the @",
			spec)
	}
	return Match{Kind: MatchNetgroup, Name: spec}, nil
}
