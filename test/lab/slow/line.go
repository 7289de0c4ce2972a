package slow

import (
	"errors"
	"fmt"
	"time"

	"golang.org/x/sys/unix"
)

// Line is a tap device that returns each frame that is sent to it after a delay, in order.
type Line struct {
	tap, stop int
	done      chan error
}

// maxFrame is the size of a frame that has not been segmented, with its headers.
const maxFrame = 65 << 10

// NewLine creates the tap device in the network namespace of the calling thread.
func NewLine(name string, delay time.Duration) (*Line, error) {
	request, err := unix.NewIfreq(name)
	if err != nil {
		return nil, fmt.Errorf("name the tap %s: %w", name, err)
	}

	line := &Line{done: make(chan error, 1)}
	if line.tap, err = unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_NONBLOCK|unix.O_CLOEXEC, 0); err != nil {
		return nil, fmt.Errorf("open /dev/net/tun: %w", err)
	}
	if err := line.setUp(request); err != nil {
		unix.Close(line.tap)
		return nil, fmt.Errorf("create the tap %s: %w", name, err)
	}

	go func() { line.done <- line.run(delay) }()
	return line, nil
}

// setUp creates the tap that the request names, and the event that stops the line.
func (l *Line) setUp(request *unix.Ifreq) (err error) {
	request.SetUint16(unix.IFF_TAP | unix.IFF_NO_PI | unix.IFF_VNET_HDR)
	if err := unix.IoctlIfreq(l.tap, unix.TUNSETIFF, request); err != nil {
		return err
	}

	// With offloads, 64 KiB pass as one frame.
	const offloads = unix.TUN_F_CSUM | unix.TUN_F_TSO4 | unix.TUN_F_TSO6
	if err := unix.IoctlSetInt(l.tap, unix.TUNSETOFFLOAD, offloads); err != nil {
		return err
	}

	l.stop, err = unix.Eventfd(0, unix.EFD_CLOEXEC)
	return err
}

// Close removes the device.
func (l *Line) Close() error {
	// Adding to the eventfd wakes run, which then returns.
	if _, err := unix.Write(l.stop, le.AppendUint64(nil, 1)); err != nil {
		return fmt.Errorf("stop a delay line: %w", err)
	}
	runErr := <-l.done
	return errors.Join(runErr, unix.Close(l.tap), unix.Close(l.stop))
}

// run queues the frames that arrive, and sends each when it is due, until the line is closed.
func (l *Line) run(delay time.Duration) error {
	bePunctual()

	type frame struct {
		data []byte
		due  time.Time
	}
	var queue []frame
	free := [][]byte{make([]byte, maxFrame)} // never empty
	ready := []unix.PollFd{{Fd: int32(l.tap), Events: unix.POLLIN}, {Fd: int32(l.stop), Events: unix.POLLIN}}

	for {
		for len(queue) > 0 && time.Until(queue[0].due) <= 0 {
			if _, err := unix.Write(l.tap, queue[0].data); err != nil {
				return fmt.Errorf("send a delayed frame: %w", err)
			}
			free = append(free, queue[0].data[:maxFrame])
			queue = queue[1:]
		}

		var timeout *unix.Timespec
		if len(queue) > 0 {
			untilDue := max(0, time.Until(queue[0].due))
			timeout = new(unix.NsecToTimespec(int64(untilDue)))
		}
		events, err := unix.Ppoll(ready, timeout, nil)
		switch {
		case errors.Is(err, unix.EINTR):
			continue
		case err != nil:
			return fmt.Errorf("wait for a frame: %w", err)
		case events == 0:
			continue // the next frame is due
		case ready[1].Revents != 0:
			return nil // Close was called
		}

		buffer := free[len(free)-1]
		n, err := unix.Read(l.tap, buffer)
		if err != nil {
			return fmt.Errorf("receive a frame: %w", err)
		}
		queue = append(queue, frame{data: buffer[:n], due: time.Now().Add(delay)})
		free = free[:len(free)-1]
		if len(free) == 0 {
			free = append(free, make([]byte, maxFrame))
		}
	}
}
