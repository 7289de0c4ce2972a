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
	// Feed postpones the reset.
	Feed() error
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
var ErrNoWatchdog = errors.New("no watchdog device was found; load the kernel's software watchdog with `modprobe softdog`, and add `softdog` to /etc/modules to load it at boot")

// device is a kernel watchdog (Documentation/watchdog/watchdog-api.rst).
type device struct {
	file  *os.File
	after time.Duration
}

// OpenWatchdog arms a kernel watchdog.
func OpenWatchdog(path string) (Watchdog, error) {
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	switch {
	case errors.Is(err, os.ErrNotExist):
		return nil, ErrNoWatchdog
	case errors.Is(err, unix.EBUSY):
		return nil, fmt.Errorf("watchdog %s is in use by another program; specify another device, or make that program release it (systemd uses it if RuntimeWatchdogSec= is set)", path)
	case err != nil:
		return nil, fmt.Errorf("open the watchdog: %w", err)
	}
	fd := int(f.Fd())
	if info, err := unix.IoctlGetWatchdogInfo(fd); err != nil || info.Options&unix.WDIOF_MAGICCLOSE == 0 && !noWayOut(path) {
		// The watchdog would stop when the process dies, which is exactly when it is needed.
		return nil, errors.Join(fmt.Errorf("watchdog %s does not reset the machine if the process that feeds it dies; specify another device with --watchdog, such as the one from `modprobe softdog`", path), err, (&device{file: f}).Disarm())
	}
	// Some devices have a fixed timeout, which is then used as it is.
	_ = unix.IoctlSetPointerInt(fd, unix.WDIOC_SETTIMEOUT, int(resetAfter/time.Second))
	seconds, err := unix.IoctlGetInt(fd, unix.WDIOC_GETTIMEOUT)
	if err == nil && seconds <= 0 {
		err = fmt.Errorf("the device reports %d seconds", seconds)
	}
	if err != nil {
		d := &device{file: f}
		return nil, errors.Join(fmt.Errorf("read the timeout of watchdog %s: %w", path, err), d.Disarm())
	}
	return &device{f, time.Duration(seconds) * time.Second}, nil
}

// noWayOut reports whether a watchdog can never be stopped.
func noWayOut(path string) bool {
	name := filepath.Base(path)
	if name == "watchdog" {
		name = "watchdog0" // the first watchdog has two names
	}
	b, err := os.ReadFile(filepath.Join("/sys/class/watchdog", name, "nowayout"))
	return err == nil && string(bytes.TrimSpace(b)) == "1"
}

func (d *device) ResetNow() error {
	// Both calls return only on failure. The first does not even sync the disks.
	err := os.WriteFile("/proc/sysrq-trigger", []byte("b"), 0)
	return errors.Join(err, unix.Reboot(unix.LINUX_REBOOT_CMD_RESTART))
}

func (d *device) Feed() error {
	_, err := d.file.Write([]byte{0})
	return err
}

func (d *device) After() time.Duration { return d.after }

func (d *device) Disarm() error {
	_, err := d.file.WriteString("V") // the "magic close"
	return errors.Join(err, d.file.Close())
}
