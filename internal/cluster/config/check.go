package config

import (
	"errors"
	"fmt"
	"net"
	"net/mail"
	"net/netip"
	"path"
	"slices"
	"strconv"
	"strings"
	"time"

	"holdfast/internal/base/calendar"
	"holdfast/internal/wire/exportfs"
)

const (
	// maxNameBytes limits the names of nodes, zones, volumes and clusters to the length of a DNS
	// label.
	maxNameBytes   = 63
	maxDeviceBytes = 15 // IFNAMSIZ without its NUL
)

var errRequired = errors.New("this key is required")

// checks are the values of the check tag.
var checks = map[string]func(text string) error{
	"agent": expect("a resource agent as PROVIDER:TYPE, such as heartbeat:Filesystem", func(s string) bool {
		provider, agent, _ := strings.Cut(s, ":")
		return isPlainFileName(provider) && isPlainFileName(agent)
	}),
	"client": func(s string) error {
		_, err := exportfs.ParseMatch(s)
		return err
	},
	"date": expect("a date, such as 2027-06-30", func(s string) bool {
		_, err := time.Parse(time.DateOnly, s)
		return err == nil
	}),
	"device": expect("the name of a network device, such as eth0", func(s string) bool {
		return len(s) <= maxDeviceBytes && isWord(s) && !strings.Contains(s, "/")
	}),
	"directory": expect("the absolute path of a directory other than /", func(s string) bool {
		return path.IsAbs(s) && path.Clean(s) == s && s != "/"
	}),
	"export":   checkExportPath,
	"filename": expect("a plain name", isPlainFileName),
	"hostname": expect("a DNS name, such as example.com", isDNSName),
	"mail": expect("a plain mail address, such as ops@example.com", func(s string) bool {
		a, err := mail.ParseAddress(s)
		return err == nil && a.Address == s && isWord(s)
	}),
	"name":   checkName,
	"option": checkExportOption,
	"parameter": expect("a parameter; write name=value", func(s string) bool {
		name, _, ok := strings.Cut(s, "=")
		return ok && isParameterName(name) && !strings.ContainsRune(s, 0)
	}),
	"path": expect("an absolute path", path.IsAbs),
	"peer": expect("a host with an optional port, such as 10.1.0.11", isPeer),
	"principal": func(s string) error {
		_, err := exportfs.ParsePrincipal(s)
		return err
	},
	"referral": checkReferral,
	"time": expect("a time of day, such as 02:30", func(s string) bool {
		_, err := time.Parse(timeOfDayLayout, s)
		return err == nil
	}),
	"timezone": calendar.CheckZone,
	"word":     expect("a name without spaces", isWord),
}

// expect returns a check whose error says what a valid value is.
func expect(what string, valid func(string) bool) func(string) error {
	return func(text string) error {
		if !valid(text) {
			return fmt.Errorf("%q is not %s", text, what)
		}
		return nil
	}
}

// oneOf returns an error if value is not one of the known values.
func oneOf(value string, known []string) error {
	if slices.Contains(known, value) {
		return nil
	}
	if meant := nearest(value, known); meant != "" {
		return fmt.Errorf("unknown value %q; did you mean %q?", value, meant)
	}
	return fmt.Errorf("unknown value %q; valid values are %s", value, strings.Join(known, ", "))
}

// checkName validates a name that is used in file names, metrics and messages.
func checkName(name string) error {
	if name == "" || len(name) > maxNameBytes {
		return fmt.Errorf("invalid name %q: a name must have 1 to %d characters", name, maxNameBytes)
	}

	// A name may have the characters of a parameter's name, and periods too.
	if !isParameterName(strings.ReplaceAll(name, ".", "-")) || !isPlainFileName(name) {
		return fmt.Errorf("invalid name %q: a name may contain only letters, digits, hyphens, "+
			"underscores and periods, and must start with a letter, digit or underscore", name)
	}
	return nil
}

// isPeer reports whether peer is a machine's address or name, with or without a port.
func isPeer(peer string) bool {
	host, port, err := net.SplitHostPort(peer)
	if err != nil {
		// There is no port.
		host = peer
	} else if !validPort(port) || port[0] == '0' {
		return false
	}
	if !isWord(host) {
		return false
	}

	if ip, err := netip.ParseAddr(host); err == nil {
		return !ip.IsUnspecified() && !ip.IsMulticast()
	}

	// A host name may have the characters of a parameter's name, and periods too.
	return len(host) <= maxHostName && isParameterName(strings.ReplaceAll(host, ".", "-"))
}

// checkRequired reports whether a key is present. If not, it records an error, unless the key's
// parent is already invalid.
func (d *decoder) checkRequired(key string) bool {
	if d.has(key) {
		return true
	}
	if d.hasError[key] || d.hasError[parentOf(key)] {
		return false
	}
	d.failAt(key, "%v", wording{inFile: errRequired.Error(), inForm: "this is required"})
	return false
}

// parentOf returns the key of the mapping that contains key, or "" for the top level.
func parentOf(key string) string { return key[:max(0, strings.LastIndexByte(key, '.'))] }

// checkUnique records an error if an earlier key has the same value. seen maps each value to the
// key that first had it, and label names the value in the message, as in "the address".
func checkUnique[T comparable](d *decoder, seen map[T]string, key string, value T, label string) {
	if !d.usable(key) {
		return
	}
	if first, twice := seen[value]; twice {
		d.failAt(key, "%s %v is already used by %s", label, value, d.where(first))
		return
	}
	seen[value] = key
}

// where returns a key and its line number, for use in messages.
func (d *decoder) where(key string) wording {
	cited := wording{inFile: key, inForm: "another entry"}
	if at, ok := d.positions[key]; ok && !d.generated {
		cited.inFile = fmt.Sprintf("%s on line %d", key, at.line)
	}
	return cited
}

// aside is like where, in parentheses that a form leaves out.
func (d *decoder) aside(key string) wording {
	return wording{inFile: fmt.Sprintf(" (%s)", d.where(key))}
}

// validHost reports whether host is an IP address or a well-formed host name.
func validHost(host string) bool {
	if addr, err := netip.ParseAddr(host); err == nil {
		return addr.IsValid()
	}

	// The parser of client lists checks host names, but it accepts patterns and networks too.
	_, err := exportfs.ParseMatch(host)
	return err == nil && !strings.ContainsAny(host, "*?/")
}

func validPort(port string) bool {
	n, err := strconv.ParseUint(port, 10, 16)
	return err == nil && n > 0
}

// listener is a listen address and the key that configures it.
type listener struct {
	addr netip.AddrPort
	key  string
	// isNodePort means that the port is bound on every node's own addresses. addr's IP is then
	// unspecified.
	isNodePort bool
	// floating means that addr is not a node's own address.
	floating bool
}

// collides reports whether l and other cannot listen on one node at the same time.
func (l listener) collides(other listener) bool {
	if l.addr.Port() != other.addr.Port() {
		return false
	}

	ip := l.addr.Addr()
	otherIP := other.addr.Addr()

	// A node port is not bound on floating addresses, although its own addr is a wildcard. So the
	// two collide only if the floating listener binds a wildcard as well.
	nodeAndFloating := (l.isNodePort && other.floating) || (l.floating && other.isNodePort)
	if nodeAndFloating {
		return ip.IsUnspecified() && otherIP.IsUnspecified()
	}
	return ip == otherIP || ip.IsUnspecified() || otherIP.IsUnspecified()
}

func (l listener) String() string {
	if l.isNodePort {
		return fmt.Sprintf("port %d of every node", l.addr.Port())
	}
	return l.addr.String()
}

// checkCollision records an error if added collides with one of others, and returns others with
// added appended.
func (d *decoder) checkCollision(others []listener, added listener) []listener {
	for _, other := range others {
		if !added.collides(other) {
			continue
		}

		if added.isNodePort || other.isNodePort {
			d.failAt(added.key, "%s collides with %s%s; use another port", added, other, d.aside(other.key))
		} else {
			d.failAt(added.key, "%s collides with %s%s, because one node may lead both volumes; "+
				"give each volume its own IP address to listen on", added, other, d.aside(other.key))
		}
		break
	}
	return append(others, added)
}

// parseListen validates and returns the NFS listen address, or the zero AddrPort if it is invalid.
// example is shown in the error message.
func (d *decoder) parseListen(text, key, example string) netip.AddrPort {
	if d.hasError[key] {
		return netip.AddrPort{}
	}

	listen, err := netip.ParseAddrPort(text)
	if err != nil || listen.Port() == 0 {
		d.failAt(key, "%q is not an IP address with a port, such as %s", text, example)
		return netip.AddrPort{}
	}
	return listen
}
