package config

import (
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"
)

// scalar is a value with its own syntax.
type scalar interface {
	// parse sets the value from the text in the file.
	parse(text string) error
}

// Size is a number of bytes. In the file it may carry a unit: KiB, MiB, GiB, TiB, or the decimal
// kB, MB, GB, TB.
type Size uint64

// binaryUnits is the number of entries at the start of sizeUnits that are powers of 1024.
const binaryUnits = 4

// sizeUnits ends with "B", because parse takes the first suffix that matches.
var sizeUnits = []struct {
	suffix string
	bytes  uint64
}{
	{"KiB", 1 << 10}, {"MiB", 1 << 20}, {"GiB", 1 << 30}, {"TiB", 1 << 40},
	{"kB", 1e3}, {"MB", 1e6}, {"GB", 1e9}, {"TB", 1e12}, {"B", 1},
}

func (s *Size) parse(text string) error {
	number := text
	unit := uint64(1)
	for _, u := range sizeUnits {
		if rest, ok := strings.CutSuffix(text, u.suffix); ok {
			number = strings.TrimSpace(rest)
			unit = u.bytes
			break
		}
	}

	count, err := strconv.ParseUint(number, 10, 64)
	overflows := err == nil && count > math.MaxInt64/unit
	switch {
	case errors.Is(err, strconv.ErrRange) || overflows:
		return fmt.Errorf("%q is too large", text)
	case err != nil:
		return fmt.Errorf("%q is not a size; write a whole number and a unit, such as 512KiB, 64MiB or 1GiB", text)
	}

	*s = Size(count * unit)
	return nil
}

// String returns s with the largest binary unit that divides it.
func (s Size) String() string {
	for _, unit := range slices.Backward(sizeUnits[:binaryUnits]) {
		if s != 0 && uint64(s)%unit.bytes == 0 {
			return strconv.FormatUint(uint64(s)/unit.bytes, 10) + unit.suffix
		}
	}
	return strconv.FormatUint(uint64(s), 10)
}

// MarshalText writes s as String does.
func (s Size) MarshalText() ([]byte, error) { return []byte(s.String()), nil }

// UnmarshalText parses the syntax used in files.
func (s *Size) UnmarshalText(text []byte) error { return s.parse(string(text)) }

// UnmarshalJSON accepts a string such as "64MiB" or a number of bytes.
func (s *Size) UnmarshalJSON(text []byte) error {
	unquoted := string(text)
	if unquoted == "null" {
		return nil
	}

	if strings.HasPrefix(unquoted, `"`) {
		if err := json.Unmarshal(text, &unquoted); err != nil {
			return err
		}
	}
	return s.parse(unquoted)
}

// Duration is a time.Duration, written as 20ms, 3s or 1m30s.
type Duration time.Duration

func (d *Duration) parse(text string) error {
	if err := d.UnmarshalText([]byte(text)); err != nil {
		return err
	}
	if *d <= 0 {
		return fmt.Errorf("%q: the duration must be positive", text)
	}
	return nil
}

// String formats d as in a file: 5m, not 5m0s.
func (d Duration) String() string {
	text := time.Duration(d).String()
	if strings.HasSuffix(text, "m0s") {
		text = strings.TrimSuffix(text, "0s")
	}
	if strings.HasSuffix(text, "h0m") {
		text = strings.TrimSuffix(text, "0m")
	}
	return text
}

// MarshalText writes d as String does.
func (d Duration) MarshalText() ([]byte, error) { return []byte(d.String()), nil }

// UnmarshalText parses the syntax used in files, and also accepts zero and negative values.
func (d *Duration) UnmarshalText(text []byte) error {
	v, err := time.ParseDuration(string(text))
	if err != nil {
		return fmt.Errorf("%q is not a duration; write a number and a unit, such as 20ms, 3s or 1m30s", text)
	}
	*d = Duration(v)
	return nil
}

// Prefix is an IP address with its prefix length, such as 10.94.0.100/24.
type Prefix netip.Prefix

func (p *Prefix) parse(text string) error {
	prefix, err := netip.ParsePrefix(text)
	if err != nil {
		if addr, err := netip.ParseAddr(text); err == nil {
			return fmt.Errorf("%q has no prefix length; add the network's prefix length, such as %s/24", text, addr)
		}
		return fmt.Errorf("%q is not an IP address with a prefix length, such as 10.94.0.100/24", text)
	}

	if !prefix.Addr().IsGlobalUnicast() && !prefix.Addr().IsLoopback() {
		return fmt.Errorf("%q cannot be assigned to a server; specify an unused address in the clients' network", text)
	}
	*p = Prefix(prefix)
	return nil
}

// String formats p as in a file, or returns "" for the zero Prefix.
func (p Prefix) String() string {
	if p == (Prefix{}) {
		return ""
	}
	return netip.Prefix(p).String()
}

// MarshalText writes p as String does.
func (p Prefix) MarshalText() ([]byte, error) { return []byte(p.String()), nil }

// UnmarshalText parses the syntax used in files. Empty text yields the zero Prefix.
func (p *Prefix) UnmarshalText(text []byte) error {
	if len(text) == 0 {
		*p = Prefix{}
		return nil
	}
	return p.parse(string(text))
}

// Network is an IP network, such as 10.94.0.0/24. In a file, a bare address stands for a
// single-host network.
type Network netip.Prefix

func (n *Network) parse(text string) error {
	if addr, err := netip.ParseAddr(text); err == nil && addr.Zone() == "" {
		addr = addr.Unmap()
		*n = Network(netip.PrefixFrom(addr, addr.BitLen()))
		return nil
	}

	prefix, err := netip.ParsePrefix(text)
	switch {
	case err != nil || prefix.Addr().Is4In6():
		return fmt.Errorf("%q is neither an IP address nor a network, such as 10.94.0.5 or 10.94.0.0/24", text)
	case prefix != prefix.Masked():
		return fmt.Errorf("%q is not a network; write %v for the whole network, or %v for the single address",
			text, prefix.Masked(), prefix.Addr())
	}

	*n = Network(prefix)
	return nil
}

// String formats n as in a file. A single address has no prefix length.
func (n Network) String() string {
	p := netip.Prefix(n)
	if p.IsValid() && p.IsSingleIP() {
		return p.Addr().String()
	}
	return p.String()
}

// MarshalText writes n as String does.
func (n Network) MarshalText() ([]byte, error) { return []byte(n.String()), nil }

// UnmarshalText parses the syntax used in files.
func (n *Network) UnmarshalText(text []byte) error { return n.parse(string(text)) }

// Mode is the permission bits of a directory, in octal: "0755".
type Mode uint32

func (m *Mode) parse(text string) error {
	v, err := strconv.ParseUint(strings.TrimPrefix(text, "0o"), 8, 32)
	if err != nil || v > 0o7777 {
		return fmt.Errorf("%q is not a mode; write it in octal, such as \"0755\"", text)
	}
	*m = Mode(v)
	return nil
}

// String formats m as in a file.
func (m Mode) String() string {
	return fmt.Sprintf("%04o", uint32(m))
}

// MarshalText writes m as String does.
func (m Mode) MarshalText() ([]byte, error) { return []byte(m.String()), nil }

// UnmarshalText parses the syntax used in files.
func (m *Mode) UnmarshalText(text []byte) error { return m.parse(string(text)) }
