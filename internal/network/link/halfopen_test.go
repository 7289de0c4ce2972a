package link

import (
	"net/netip"
	"slices"
	"strings"
	"testing"
)

func TestParseHalfOpen(t *testing.T) {
	const list = `  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode
   0: 00000000:1CFC 00000000:0000 0A 00000000:00000000 00:00000000 00000000     0        0 1234 1
   1: 0B005F0A:1CFC 0C005F0A:9C40 03 00000000:00000000 01:00000064 00000000     0        0 0 1
   2: 0B005F0A:1CFC 0D005F0A:9C41 01 00000000:00000000 00:00000000 00000000     0        0 1235 1
   3: 0B005F0A:0801 0D005F0A:9C42 03 00000000:00000000 01:00000064 00000000     0        0 0 1
   4: 0000000000000000FFFF00000B005F0A:1CFC 0000000000000000FFFF00000E005F0A:9C43 03 00000000:00000000 01:00000064 00000000     0        0 0 1
   5: 000094FD000000000000000001000000:1CFC 000094FD000000000000000002000000:9C44 03 00000000:00000000 01:00000064 00000000     0        0 0 1
`
	want := []netip.Addr{netip.MustParseAddr("10.95.0.12"), netip.MustParseAddr("10.95.0.14"), netip.MustParseAddr("fd94::2")}
	got, err := parseHalfOpen(strings.NewReader(list), 7420)
	if err != nil || !slices.Equal(got, want) {
		t.Errorf("%v (%v), want %v", got, err, want)
	}
}
