//go:build faults

package lab

import (
	"errors"
	"net"
	"net/netip"
	"slices"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// TestForgedARP sends a forged ARP reply that maps the volume's address to a nonexistent machine.
// It goes only to the single node that probes the volume as a client would. Real clients are still
// served, so the status must not report that they get no response.
func TestForgedARP(t *testing.T) {
	t.Parallel()
	l := ForTest(t)
	c := formCluster(t, l, ClusterOptions{Roles: TwoPlusWitness(), TwoNetworks: true})
	s := setScene(t, c)

	var link *net.Interface
	err := inNamespace(s.asked.netns, func() (err error) {
		link, err = net.InterfaceByName("eth0")
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	netns, err := l.Net.AddNode("forger", "10.94.0.67")
	if err != nil {
		t.Fatal(err)
	}

	asker := s.asked.PollStatus(t.Context())
	// The kernel ignores updates to an ARP entry for a second after learning it.
	for range 2 {
		if err := inNamespace(netns, func() error { return forgeReply(clusterAddr, link.HardwareAddr) }); err != nil {
			t.Fatal(err)
		}
		<-time.After(1100 * time.Millisecond)
	}

	<-time.After(2 * verdictLimit)
	for _, verdict := range asker.Stop() {
		if verdict.Code == exitDown {
			t.Fatalf("status says %q, want the volume not to be reported as down", verdict.Text)
		}
	}
}

// forgeReply sends an ARP reply (RFC 826) to one machine through eth0.
func forgeReply(address string, to net.HardwareAddr) error {
	link, err := net.InterfaceByName("eth0")
	if err != nil {
		return err
	}

	ip := netip.MustParseAddr(address).As4()
	nobody := net.HardwareAddr{2, 0, 0, 0, 0, 0x99}
	header := []byte{
		8, 6, // the EtherType of ARP
		0, 1, 8, 0, // Ethernet and IPv4
		6, 4, // the lengths of their addresses
		0, 2, // a reply
	}
	frame := slices.Concat(to, nobody, header, nobody, ip[:], to, ip[:])

	fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}
	sendErr := unix.Sendto(fd, frame, 0, &unix.SockaddrLinklayer{Ifindex: link.Index})
	return errors.Join(sendErr, unix.Close(fd))
}
