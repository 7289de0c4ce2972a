package link

import (
	"bufio"
	"encoding/hex"
	"fmt"
	"io"
	"net/netip"
	"os"
	"slices"
	"strings"
)

// HalfOpenSources returns the addresses of the peers that are trying to connect to a local port but
// do not receive its replies. Their packets arrive here, but ours do not reach them.
func HalfOpenSources(port uint16) ([]netip.Addr, error) {
	var all []netip.Addr
	// An IPv4 connection to a dual-stack listener appears in the second file.
	for _, name := range []string{"/proc/self/net/tcp", "/proc/self/net/tcp6"} {
		f, err := os.Open(name)
		if os.IsNotExist(err) {
			continue // no IPv6
		}
		if err != nil {
			return nil, err
		}
		some, err := parseHalfOpen(f, port)
		_ = f.Close()
		if err != nil {
			return nil, fmt.Errorf("read %s: %w", name, err)
		}
		all = append(all, some...)
	}
	return all, nil
}

// synReceived is the state of a half-open connection in the kernel's connection lists.
const synReceived = "03"

// parseHalfOpen returns the remote addresses of the half-open connections in a kernel connection
// list. Each line has a number, the local address, the remote address and the state.
func parseHalfOpen(r io.Reader, port uint16) (all []netip.Addr, err error) {
	suffix := fmt.Sprintf(":%04X", port)
	lines := bufio.NewScanner(r)
	for lines.Scan() {
		f := strings.Fields(lines.Text())
		if len(f) < 4 || f[3] != synReceived || !strings.HasSuffix(f[1], suffix) {
			continue
		}
		text, _, _ := strings.Cut(f[2], ":")
		b, err := hex.DecodeString(text)
		if err != nil {
			return nil, err
		}
		// The words are in host byte order, which is little-endian on all platforms that Holdfast
		// runs on.
		for word := range slices.Chunk(b, 4) {
			slices.Reverse(word)
		}
		if addr, ok := netip.AddrFromSlice(b); ok {
			all = append(all, addr.Unmap())
		}
	}
	return all, lines.Err()
}
