package lab

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"holdfast/test/lab/slow"
	"holdfast/test/lab/work"
)

// Machine runs shell scripts with the host's programs, and has a disk whose speed can be set. It is
// either a guest or a set of namespaces on the host. /run, /tmp and /mnt are its own, and programs
// that a script leaves running end when the lab is closed.
type Machine struct {
	// Name is the name of its bridge port, and Addr its address on the interface Link.
	Name, Addr, Link string
	Disk             *slow.Disk
	// Device is the path of Disk on the machine.
	Device string

	guest *Guest
	init  *Process // holds the namespaces, if guest is nil
}

const machineDiskBytes = 4 << 30

// loadModules lets a guest's scripts call `modprobe -d /run/kernel`.
const loadModules = "mkdir -p /run/kernel/lib; ln -s %s /run/kernel/lib/modules; modprobe -d /run/kernel -a %s"

// BootMachines boots machines that are guests with 1 GiB of memory, and loads kernel modules.
func (l *Lab) BootMachines(ctx context.Context, count int, modules ...string) ([]*Machine, error) {
	var machines []*Machine
	var guests []*Guest
	for range count {
		disk, socket, err := l.listenVirtio()
		if err != nil {
			return nil, err
		}

		device := fmt.Sprintf("virtio_uml.device=%s:%d", socket, slow.VirtioSCSI)
		guest, err := l.startGuest(ctx, "mem=1G", "seccomp=auto", device)
		if err != nil {
			return nil, err
		}
		guests = append(guests, guest)
		machines = append(machines, &Machine{
			Name:   guest.Name,
			Addr:   guest.Addr,
			Link:   "vec0",
			Disk:   disk,
			Device: "/dev/sda",
			guest:  guest,
		})
	}
	if err := AwaitGuests(ctx, guests); err != nil {
		return nil, err
	}

	moduleList := strings.Join(append(modules, "virtio_scsi", "sd_mod"), " ")
	script := fmt.Sprintf(loadModules, filepath.Join(kernelRoot(), modulesRoot), moduleList)
	for _, machine := range machines {
		if _, err := machine.Shell(ctx, script+"; until [ -b "+machine.Device+" ]; do sleep .05; done"); err != nil {
			return nil, err
		}
	}
	return machines, nil
}

// listenVirtio returns a new disk, and a socket on which it is served to one guest.
func (l *Lab) listenVirtio() (disk *slow.Disk, socket string, err error) {
	if disk, err = slow.NewDisk(machineDiskBytes); err != nil {
		return nil, "", err
	}
	l.onClose(disk.Close)

	listener, err := unix.Socket(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, "", fmt.Errorf("open a disk's socket: %w", err)
	}
	l.onClose(func() error { return unix.Close(listener) })

	socket = filepath.Join(l.Dir, fmt.Sprintf("disk%d.socket", listener))
	if err := errors.Join(unix.Bind(listener, &unix.SockaddrUnix{Name: socket}), unix.Listen(listener, 1)); err != nil {
		return nil, "", fmt.Errorf("listen on %s: %w", socket, err)
	}

	done := make(chan error, 1)
	go func() {
		fd, _, err := unix.Accept4(listener, unix.SOCK_CLOEXEC)
		if err == nil {
			err = errors.Join(disk.ServeVirtio(fd), unix.Close(fd))
		}
		done <- err
	}()
	l.onClose(func() error {
		// The shutdown ends an Accept4 that no guest has answered.
		err := unix.Shutdown(listener, unix.SHUT_RDWR)
		return errors.Join(err, <-done)
	})
	return disk, socket, nil
}

// machineInit is the first process of a machine on the host. It creates the file $0 when it is
// ready.
const machineInit = `for dir in /run /tmp /mnt; do mount -t tmpfs none $dir; done; ` +
	`touch "$0"; exec sleep infinity`

// AddMachines adds machines that consist of namespaces on the host.
func (l *Lab) AddMachines(ctx context.Context, count int) ([]*Machine, error) {
	var machines []*Machine
	for range count {
		l.mu.Lock()
		l.guests++ // machines take their addresses from the same range
		machine := &Machine{
			Name:   fmt.Sprintf("host%d", l.guests),
			Addr:   guestAddr(l.guests),
			Link:   "eth0",
			Device: "/run/disk",
		}
		l.mu.Unlock()

		if err := l.startMachine(ctx, machine); err != nil {
			return nil, fmt.Errorf("start %s: %w", machine.Name, err)
		}
		machines = append(machines, machine)
	}
	return machines, nil
}

// startMachine creates the namespaces of a machine on the host, and serves its disk through FUSE.
func (l *Lab) startMachine(ctx context.Context, machine *Machine) error {
	netns, err := l.Net.AddNode(machine.Name, machine.Addr)
	if err != nil {
		return err
	}

	ready := filepath.Join(l.Dir, machine.Name+".ready")
	machine.init, err = startProcess(l.spawn, netns, machine.Name, filepath.Join(l.Dir, machine.Name+".log"),
		"unshare", "--pid", "--kill-child", "--mount-proc", "sh", "-ec", machineInit, ready)
	if err != nil {
		return err
	}
	l.onClose(machine.init.Kill)

	for {
		if _, err := os.Stat(ready); err == nil {
			break
		}
		if err := machine.init.pause(ctx, pollEvery); err != nil {
			return fmt.Errorf("%w: %s", err, machine.init.tail(5))
		}
	}

	machine.Disk, err = l.AttachDisk(ctx, machine, machine.Device)
	return err
}

// AttachDisk gives a machine on the host a new disk, which appears there as the file device.
func (l *Lab) AttachDisk(ctx context.Context, machine *Machine, device string) (*slow.Disk, error) {
	disk, err := slow.NewDisk(machineDiskBytes)
	if err != nil {
		return nil, err
	}
	l.onClose(disk.Close)

	fd, err := unix.Open("/dev/fuse", unix.O_RDWR|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, fmt.Errorf("open /dev/fuse: %w", err)
	}
	fuse := os.NewFile(uintptr(fd), "/dev/fuse")
	l.onClose(fuse.Close)

	script := fmt.Sprintf("touch %[1]s; mount -i -c -t fuse -o fd=3,%[2]s disk %[1]s", device, slow.FileOptions)
	mount := machine.command(ctx, script)
	mount.ExtraFiles = []*os.File{fuse} // becomes descriptor 3
	if out, err := mount.CombinedOutput(); err != nil {
		return nil, fmt.Errorf("mount the disk: %w: %s", err, out)
	}

	done := make(chan error, 1)
	go func() { done <- disk.ServeFile(fd) }()
	// The disk is served until the end of the namespaces has unmounted it.
	l.onClose(func() error {
		machine.Disk.SetSpeed(slow.Speed{}) // so that the last writes are not delayed
		err := machine.init.Kill()
		return errors.Join(err, <-done)
	})
	return disk, nil
}

// command prepares a script to run in the namespaces of a machine on the host.
func (m *Machine) command(ctx context.Context, script string) *exec.Cmd {
	pid := fmt.Sprint(m.init.Pid())
	cmd := exec.CommandContext(ctx, "nsenter", "--target", pid, "--net", "--mount",
		"--pid=/proc/"+pid+"/ns/pid_for_children", "sh", "-euc", script)
	cmd.Env = []string{"PATH=/usr/sbin:/usr/bin:/sbin:/bin", "LC_ALL=C.UTF-8"}
	cmd.WaitDelay = time.Minute
	return cmd
}

// Shell runs a script and returns its output. Programs that it leaves running must redirect theirs.
func (m *Machine) Shell(ctx context.Context, script string) (out string, err error) {
	if m.guest != nil {
		err = m.guest.Run(ctx, "shell", work.ShellArgs{Script: script}, &out)
		return out, err
	}

	text, err := m.command(ctx, script).CombinedOutput()
	if err != nil {
		return "", fmt.Errorf("%s: %w\n%s", m.Name, err, text)
	}
	return string(text), nil
}

// Pid returns the host's process from which the machine's programs descend once their scripts have
// ended, or 0 for a guest.
func (m *Machine) Pid() int {
	if m.init == nil {
		return 0
	}
	return m.init.Pid()
}

// Guest returns the machine's guest, or nil if it runs on the host.
func (m *Machine) Guest() *Guest { return m.guest }

// Delay adds round-trip times to IPv4 traffic: one between any two of the servers, and one between
// them and the client, which may have several addresses. It can be called once.
func (l *Lab) Delay(servers []*Machine, between time.Duration, client *Machine, toClient time.Duration) error {
	if between == 0 && toClient == 0 {
		return nil
	}

	lines := map[time.Duration]string{} // the name of the delay line for each round-trip time
	for _, roundTrip := range []time.Duration{between, toClient} {
		if roundTrip == 0 || lines[roundTrip] != "" {
			continue
		}
		name := fmt.Sprint("delay", len(lines))
		lines[roundTrip] = name
		if err := l.addDelayLine(name, roundTrip/2); err != nil {
			return err
		}
	}

	var batch strings.Builder
	for _, from := range append([]*Machine{client}, servers...) {
		fmt.Fprintf(&batch, "qdisc add dev %s clsact\n", from.Name)
		route := func(to string, roundTrip time.Duration) {
			fmt.Fprintf(&batch, "filter add dev %s ingress protocol ip prio 1 u32 match ip dst %s", from.Name, to)
			if roundTrip > 0 {
				fmt.Fprintf(&batch, " action mirred egress redirect dev %s\n", lines[roundTrip])
			} else {
				batch.WriteString(" classid :1\n") // matches without redirecting
			}
		}

		// The first route that matches a packet counts. Traffic to the harness is never delayed.
		route(hubAddr, 0)
		for _, to := range servers {
			if from != client {
				route(to.Addr, between)
			}
		}
		route("0.0.0.0/0", toClient)
	}

	tc := exec.Command("tc", "-n", l.Net.hub, "-batch", "-")
	tc.Stdin = strings.NewReader(batch.String())
	if out, err := tc.CombinedOutput(); err != nil {
		return fmt.Errorf("redirect traffic to the delay lines: %w: %s", err, out)
	}
	return nil
}

// addDelayLine adds a port to the bridge that returns each frame after the delay.
func (l *Lab) addDelayLine(name string, delay time.Duration) error {
	hub := l.Net.hub
	err := inNamespace(hub, func() error {
		line, err := slow.NewLine(name, delay)
		if err != nil {
			return err
		}
		l.onClose(line.Close)
		return nil
	})
	if err != nil {
		return err
	}

	// The bridge learns the ports of machines only from ARP, which is not delayed, and must not
	// forget them.
	return ipAll([]inNetns{
		{hub, "link set dev " + bridge + " type bridge ageing_time 8640000"},
		{hub, "link set dev " + name + " master " + bridge + " txqueuelen 10000"},
		{hub, "link set dev " + name + " type bridge_slave learning off flood off mcast_flood off bcast_flood off"},
		{hub, "link set dev " + name + " up"},
	})
}
