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
	// Feed puts the reset off.
	Feed() error
	// After is how long after the last feeding the machine is reset.
	After() time.Duration
	// Bite resets the machine at once.
	Bite() error
	// Disarm ends the watchdog's work, if it can be ended.
	Disarm() error
}

// resetAfter is when a watchdog is to reset the machine: long enough for a process that waits for a
// processor, and what others wait for in vain when a machine is lost.
const resetAfter = 10 * time.Second

// ErrNoWatchdog: this machine has none.
var ErrNoWatchdog = errors.New("it has none: `modprobe softdog` loads the kernel's own, and `softdog` in /etc/modules does so at each boot")

// device is a watchdog of the kernel (Documentation/watchdog/watchdog-api.rst).
type device struct {
	file  *os.File
	after time.Duration
}

// OpenWatchdog arms a watchdog of the kernel.
func OpenWatchdog(path string) (Watchdog, error) {
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	switch {
	case errors.Is(err, os.ErrNotExist):
		return nil, ErrNoWatchdog
	case errors.Is(err, unix.EBUSY):
		return nil, fmt.Errorf("another program has the watchdog %s: name another device, or take it from that program (systemd has it where RuntimeWatchdogSec= is set)", path)
	case err != nil:
		return nil, fmt.Errorf("open the watchdog: %w", err)
	}
	fd := int(f.Fd())
	if info, err := unix.IoctlGetWatchdogInfo(fd); err != nil || info.Options&unix.WDIOF_MAGICCLOSE == 0 && !keepsOn(path) {
		// It would end with the process, which is the one thing that it must not do.
		return nil, errors.Join(fmt.Errorf("the watchdog %s does not reset a machine where the process has died that feeds it: name another device with --watchdog, such as that of `modprobe softdog`", path), err, (&device{file: f}).Disarm())
	}
	// Some cannot be set: then it is as it is.
	_ = unix.IoctlSetPointerInt(fd, unix.WDIOC_SETTIMEOUT, int(resetAfter/time.Second))
	seconds, err := unix.IoctlGetInt(fd, unix.WDIOC_GETTIMEOUT)
	if err != nil || seconds <= 0 {
		d := &device{file: f}
		return nil, errors.Join(fmt.Errorf("the watchdog %s does not say when it resets the machine: %w", path, err), d.Disarm())
	}
	return &device{f, time.Duration(seconds) * time.Second}, nil
}

// keepsOn reports whether a watchdog can never be ended.
func keepsOn(path string) bool {
	name := filepath.Base(path)
	if name == "watchdog" {
		name = "watchdog0" // the first one has two names
	}
	b, err := os.ReadFile(filepath.Join("/sys/class/watchdog", name, "nowayout"))
	return err == nil && string(bytes.TrimSpace(b)) == "1"
}

func (d *device) Bite() error {
	// Both return only if they have failed. The first one does not even sync disks.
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
