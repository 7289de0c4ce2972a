package config

import (
	"fmt"
	"net/netip"
	"strconv"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"holdfast/internal/wire/exportfs"
)

const (
	// maxNameBytes limits the names of nodes, zones, volumes and clusters to the length of a DNS
	// label.
	maxNameBytes   = 63
	maxDeviceBytes = 15          // IFNAMSIZ without its NUL
	minLifetime    = time.Second // the kernel counts address lifetimes in whole seconds
	maxLifetime    = time.Hour
	maxFailback    = 30 * 24 * time.Hour
)

// required reports whether a key is present. If not, it records an error, unless the key's parent
// is already invalid.
func (d *decoder) required(key string) bool {
	if d.has(key) {
		return true
	}
	if d.bad[parentOf(key)] {
		return false
	}
	d.failAt(key, "this key is required")
	return false
}

// parentOf returns the key of the mapping that contains key, or "" for the top level.
func parentOf(key string) string { return key[:max(0, strings.LastIndexByte(key, '.'))] }

// oneOf records an error if value is not one of the known values.
func (d *decoder) oneOf(key, value string, known ...string) {
	if !d.usable(key) {
		return
	}
	for _, k := range known {
		if value == k {
			return
		}
	}
	if meant := nearest(value, known); meant != "" {
		d.failAt(key, "unknown value %q; did you mean %q?", value, meant)
		return
	}
	d.failAt(key, "unknown value %q; valid values are %s", value, strings.Join(known, ", "))
}

// name validates a name that is used in file names, metrics and messages.
func (d *decoder) name(key, name string) {
	if !d.usable(key) {
		return
	}
	if name == "" || len(name) > maxNameBytes {
		d.failAt(key, "invalid name %q: a name must have 1 to %d characters", name, maxNameBytes)
		return
	}
	for i, r := range name {
		switch {
		case r >= 'a' && r <= 'z', r >= 'A' && r <= 'Z', r >= '0' && r <= '9', r == '_':
		case (r == '-' || r == '.') && i > 0:
		default:
			d.failAt(key, "invalid name %q: a name may contain only letters, digits, hyphens, underscores and periods, and must start with a letter, digit or underscore", name)
			return
		}
	}
}

// unique records an error if an earlier key has the same value.
func unique[T comparable](d *decoder, seen map[T]string, key string, value T, label string) {
	if d.bad[key] {
		return
	}
	if first, twice := seen[value]; twice {
		d.failAt(key, "%s %v is already used by %s", label, value, d.where(first))
		return
	}
	seen[value] = key
}

// where returns a key and its line number, for use in messages.
func (d *decoder) where(key string) string {
	if at, ok := d.positions[key]; ok && !d.generated {
		return fmt.Sprintf("%s on line %d", key, at.line)
	}
	return key
}

// validHost reports whether host is an IP address or a well-formed host name.
func validHost(host string) bool {
	if addr, err := netip.ParseAddr(host); err == nil {
		return addr.IsValid()
	}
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
	// node means that the port is bound on every node's own addresses. addr's IP is then
	// unspecified.
	node bool
	// floating means that addr is not a node's own address.
	floating bool
}

// collides reports whether l and o cannot listen on one node at the same time.
func (l listener) collides(o listener) bool {
	switch {
	case l.addr.Port() != o.addr.Port():
		return false
	case l.node && o.floating, l.floating && o.node:
		return l.addr.Addr().IsUnspecified() && o.addr.Addr().IsUnspecified()
	}
	return l.addr.Addr() == o.addr.Addr() || l.addr.Addr().IsUnspecified() || o.addr.Addr().IsUnspecified()
}

func (l listener) String() string {
	if l.node {
		return fmt.Sprintf("port %d of every node", l.addr.Port())
	}
	return l.addr.String()
}

// checkCollision records an error if l collides with one of others, and returns others with l
// appended.
func (d *decoder) checkCollision(others []listener, l listener) []listener {
	for _, o := range others {
		if !l.collides(o) {
			continue
		}
		if l.node || o.node {
			d.failAt(l.key, "%s collides with %s (%s); use another port", l, o, d.where(o.key))
		} else {
			d.failAt(l.key, "%s collides with %s (%s), because one node may lead both volumes; give each volume its own IP address to listen on", l, o, d.where(o.key))
		}
		break
	}
	return append(others, l)
}

// listen validates and returns the NFS listen address, or the zero AddrPort if it is invalid.
// example is shown in the error message.
func (d *decoder) listen(text, key, example string) netip.AddrPort {
	if d.bad[key] {
		return netip.AddrPort{}
	}
	listen, err := netip.ParseAddrPort(text)
	if err != nil || listen.Port() == 0 {
		d.failAt(key, "%q is not an IP address with a port, such as %s", text, example)
		return netip.AddrPort{}
	}
	return listen
}

// device checks the name of a network device.
func (d *decoder) device(key, name string) {
	odd := func(r rune) bool {
		return r == '/' || r == utf8.RuneError || unicode.IsSpace(r) || unicode.IsControl(r)
	}
	if d.usable(key) && (name == "" || len(name) > maxDeviceBytes || strings.ContainsFunc(name, odd)) {
		d.failAt(key, "%q is not the name of a network device, such as eth0", name)
	}
}

// lifetime validates how long the kernel keeps an address.
func (d *decoder) lifetime(key string, l Duration) {
	switch {
	case !d.usable(key):
	case time.Duration(l) < minLifetime:
		d.failAt(key, "the kernel counts in seconds; use at least %v", minLifetime)
	case time.Duration(l) > maxLifetime:
		d.failAt(key, "a hung node would keep the address for %v after another node has taken over; use at most %v", l, Duration(maxLifetime))
	}
}
