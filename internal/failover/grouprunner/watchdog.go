package grouprunner

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"
)

// Watchdog resets the machine unless it is fed.
type Watchdog interface {
	// Feed postpones the reset until After from now, plus at most respite.
	Feed(respite time.Duration) error
	// After returns the time from the last feed to the reset.
	After() time.Duration
	// ResetNow resets the machine immediately.
	ResetNow() error
	// Disarm stops the watchdog, if it can be stopped.
	Disarm() error
}

// resetAfter is the watchdog timeout. It must be long enough to tolerate a process that is waiting
// for a CPU, but not much longer, because other nodes must wait for it to expire when a machine is
// lost.
const resetAfter = 10 * time.Second

// ErrNoWatchdog means that this machine has no watchdog device.
var ErrNoWatchdog = errors.New("no watchdog device was found; load the kernel's software watchdog with " +
	"`modprobe softdog`, and add `softdog` to /etc/modules to load it at boot")

// device is a kernel watchdog (Documentation/watchdog/watchdog-api.rst).
type device struct {
	file          *os.File
	normalTimeout time.Duration
	// currentTimeout is the device's current timeout, which includes a respite. timeoutIsFixed
	// means that the device cannot be given a respite.
	currentTimeout time.Duration
	timeoutIsFixed bool
}

// OpenWatchdog arms a kernel watchdog.
func OpenWatchdog(path string) (Watchdog, error) {
	file, err := os.OpenFile(path, os.O_WRONLY, 0)
	switch {
	case errors.Is(err, os.ErrNotExist):
		return nil, ErrNoWatchdog
	case errors.Is(err, unix.EBUSY):
		return nil, fmt.Errorf("watchdog %s is in use by another program; specify another device, "+
			"or make that program release it (systemd uses it if RuntimeWatchdogSec= is set)", path)
	case err != nil:
		return nil, fmt.Errorf("open the watchdog: %w", err)
	}
	watchdog := &device{file: file}
	fd := int(file.Fd())

	info, err := unix.IoctlGetWatchdogInfo(fd)
	survivesClose := err == nil && (info.Options&unix.WDIOF_MAGICCLOSE != 0 || noWayOut(path))
	if !survivesClose {
		// The watchdog would stop when the process dies, which is exactly when it is needed.
		unsuitable := fmt.Errorf("watchdog %s does not reset the machine if the process that feeds it dies; "+
			"specify another device with --watchdog, such as the one from `modprobe softdog`", path)
		disarmErr := watchdog.Disarm()
		return nil, errors.Join(unsuitable, err, disarmErr)
	}

	// Some devices have a fixed timeout, which is then used as it is.
	_ = unix.IoctlSetPointerInt(fd, unix.WDIOC_SETTIMEOUT, int(resetAfter/time.Second))
	seconds, err := unix.IoctlGetInt(fd, unix.WDIOC_GETTIMEOUT)
	if err == nil && seconds <= 0 {
		err = fmt.Errorf("the device reports %d seconds", seconds)
	}
	if err != nil {
		disarmErr := watchdog.Disarm()
		return nil, errors.Join(fmt.Errorf("read the timeout of watchdog %s: %w", path, err), disarmErr)
	}

	watchdog.normalTimeout = time.Duration(seconds) * time.Second
	watchdog.currentTimeout = watchdog.normalTimeout
	return watchdog, nil
}

// noWayOut reports whether a watchdog can never be stopped.
func noWayOut(path string) bool { return watchdogAttribute(path, "nowayout") == "1" }

// watchdogAttribute returns what sysfs says about a watchdog, or "".
func watchdogAttribute(path, attribute string) string {
	name := filepath.Base(path)
	if name == "watchdog" {
		name = "watchdog0" // the first watchdog has two names
	}
	value, _ := os.ReadFile(filepath.Join("/sys/class/watchdog", name, attribute))
	return string(bytes.TrimSpace(value))
}

// ResetNow implements Watchdog.
func (d *device) ResetNow() error {
	// Both calls return only on failure. The first does not even sync the disks.
	sysrqErr := os.WriteFile("/proc/sysrq-trigger", []byte("b"), 0)
	rebootErr := unix.Reboot(unix.LINUX_REBOOT_CMD_RESTART)
	return errors.Join(sysrqErr, rebootErr)
}

// Feed implements Watchdog. It grants the respite by changing the device's timeout. A device that
// refuses that once keeps its normal timeout from then on.
func (d *device) Feed(respite time.Duration) error {
	want := d.normalTimeout + respite.Truncate(time.Second)
	if d.timeoutIsFixed {
		want = d.normalTimeout
	}

	accepted := true
	if want != d.currentTimeout {
		err := d.setTimeout(want)
		accepted = err == nil && d.currentTimeout == want
	}

	var refused error
	if !accepted {
		d.timeoutIsFixed = true
		refused = fmt.Errorf("the device does not accept a timeout of %v, so a stall of %v resets this machine "+
			"regardless of the hold time", want, d.normalTimeout)

		// A device with a longer timeout than the other nodes assume must not be fed.
		err := d.setTimeout(d.normalTimeout)
		if d.currentTimeout > d.normalTimeout {
			return errors.Join(fmt.Errorf("the device's timeout is %v instead of %v",
				d.currentTimeout, d.normalTimeout), err)
		}
	}

	_, err := d.file.Write([]byte{0}) // any write feeds the watchdog
	return errors.Join(refused, err)
}

// setTimeout sets the device's timeout, and records the value that the device has chosen.
func (d *device) setTimeout(timeout time.Duration) error {
	fd := int(d.file.Fd())
	if err := unix.IoctlSetPointerInt(fd, unix.WDIOC_SETTIMEOUT, int(timeout/time.Second)); err != nil {
		return fmt.Errorf("set the timeout: %w", err)
	}
	d.currentTimeout = timeout // in case it cannot be read back

	seconds, err := unix.IoctlGetInt(fd, unix.WDIOC_GETTIMEOUT)
	if err != nil {
		return fmt.Errorf("read the timeout: %w", err)
	}
	d.currentTimeout = time.Duration(seconds) * time.Second
	return nil
}

// After implements Watchdog.
func (d *device) After() time.Duration { return d.normalTimeout }

// Disarm implements Watchdog.
func (d *device) Disarm() error {
	// The kernel stops the watchdog only if "V" is written before the close (the "magic close").
	_, err := d.file.WriteString("V")
	closeErr := d.file.Close()
	return errors.Join(err, closeErr)
}
