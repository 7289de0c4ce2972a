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

// Knocks returns the addresses of those that try to connect to a port of this machine and do not
// get its answer: what they send arrives, what they are sent does not.
func Knocks(port uint16) ([]netip.Addr, error) {
	var all []netip.Addr
	// An IPv4 connection to a listener for both families is in the second one.
	for _, name := range []string{"/proc/self/net/tcp", "/proc/self/net/tcp6"} {
		f, err := os.Open(name)
		if os.IsNotExist(err) {
			continue // no IPv6
		}
		if err != nil {
			return nil, err
		}
		some, err := parseKnocks(f, port)
		_ = f.Close()
		if err != nil {
			return nil, fmt.Errorf("read %s: %w", name, err)
		}
		all = append(all, some...)
	}
	return all, nil
}

// synReceived is the state of a connection that was asked for and is not there yet, in the kernel's
// lists.
const synReceived = "03"

// parseKnocks finds the remote addresses of such connections in a list of the kernel: a line for
// each, with number, local address, remote address and state.
func parseKnocks(r io.Reader, port uint16) (all []netip.Addr, err error) {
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
		// Words in the byte order of the machine, which is little-endian wherever Holdfast runs.
		for word := range slices.Chunk(b, 4) {
			slices.Reverse(word)
		}
		if addr, ok := netip.AddrFromSlice(b); ok {
			all = append(all, addr.Unmap())
		}
	}
	return all, lines.Err()
}
