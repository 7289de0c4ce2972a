package lab

import (
	"encoding/binary"
	"fmt"
	"net"
	"time"

	"golang.org/x/sys/unix"
)

// wakeInterval is how often a guest is sent a dummy frame. The user-mode kernel's network driver
// occasionally does not notice frames until the next frame arrives, which may be a TCP
// retransmission 200 ms or more later. Real clients have no such delay, so it must not appear in
// measurements.
const wakeInterval = 5 * time.Millisecond

// alarmEvery is the number of dummy frames between SIGALRMs sent to a guest. SIGALRM is the guest
// kernel's timer interrupt. About once in several hundred runs, a SIGALRM was lost and the guest
// hung as if its clock, which each interrupt rearms, had stopped. An external SIGALRM revived it.
// An extra signal is no different from an early interrupt. Such a guest still handles packets, but
// its rate limit lets it answer only one keepalive, so idle connections time out after 5 seconds.
const alarmEvery = 20

// awakeFrame is addressed to no machine and has an experimental EtherType (IEEE 802).
var awakeFrame = append([]byte{
	0x02, 0x48, 0x46, 0, 0, 0x01, // destination
	0x02, 0x48, 0x46, 0, 0, 0x02, // source
	0x88, 0xb5,
}, make([]byte, 46)...)

// keepAwake sends dummy frames to a guest, bypassing the bridge, until the guest exits. It also
// sends SIGALRM once the guest is ready.
func (l *Lab) keepAwake(guest *Process, ready func() bool) error {
	var fd int
	err := inNamespace(l.Net.hub, func() (err error) {
		fd, err = openTapSocket(guest.Name)
		return err
	})
	if err != nil {
		return fmt.Errorf("keep %s awake: %w", guest.Name, err)
	}

	go func() {
		defer unix.Close(fd)
		tick := time.NewTicker(wakeInterval)
		defer tick.Stop()

		for frames := 1; ; frames++ {
			select {
			case <-guest.done:
				return
			case <-tick.C:
				_, _ = unix.Write(fd, awakeFrame) // the next frame will do
			}

			if frames%alarmEvery == 0 && ready() {
				_ = guest.cmd.Process.Signal(unix.SIGALRM) // it may have just exited
			}
		}
	}()
	return nil
}

// openTapSocket returns a socket that sends frames to a tap in the calling thread's namespace.
func openTapSocket(name string) (int, error) {
	tap, err := net.InterfaceByName(name)
	if err != nil {
		return 0, fmt.Errorf("find the tap: %w", err)
	}

	// The socket is opened without a protocol, since it only sends.
	fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return 0, fmt.Errorf("open a packet socket: %w", err)
	}

	etherType := binary.NativeEndian.Uint16([]byte{0x88, 0xb5}) // that of awakeFrame, in network order
	if err := unix.Bind(fd, &unix.SockaddrLinklayer{Protocol: etherType, Ifindex: tap.Index}); err != nil {
		unix.Close(fd)
		return 0, fmt.Errorf("bind to the tap: %w", err)
	}
	return fd, nil
}
