// Command vmguest is /init of the virtual machines that QEMU runs in the lab. It counts the intact
// records on its two disks, and then keeps appending and flushing further ones.
//
// After each record it prints a status as JSON on its second serial port. There it also accepts the
// commands "fill" and "discard", which apply to a scratch area at the start of both disks.
package main

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

const (
	scratchBytes = 16 << 20
	// recordBytes makes records straddle the server's blocks and the clusters of qcow2.
	recordBytes = 33 * 512
	// recordInterval leaves some CPU time for the nodes.
	recordInterval = 50 * time.Millisecond
)

// status is complete in itself, because the harness misses lines while it is not connected.
type status struct {
	// Found counts the records that were intact at boot, and Flushed those that are durable now.
	Found, Flushed int
	// Done is the latest command that has finished.
	Done  string `json:",omitempty"`
	Error string `json:",omitempty"`
}

type machine struct {
	disks []*os.File
	// buffer is aligned for direct I/O.
	buffer []byte
	status status
}

func main() {
	fmt.Fprintln(os.Stderr, "vmguest:", run())
}

func run() error {
	if os.Getpid() != 1 {
		return fmt.Errorf("this program is the first process of a test machine and nothing else")
	}
	if err := loadDevices(); err != nil {
		return err
	}

	port, err := openPort()
	if err != nil {
		return err
	}
	commands := make(chan string)
	go func() {
		for lines := bufio.NewScanner(port); lines.Scan(); {
			commands <- lines.Text()
		}
	}()

	var vm machine
	err = vm.open()
	for tick := time.Tick(recordInterval); ; <-tick {
		if err == nil {
			err = vm.step(commands)
		}
		if err != nil {
			vm.status.Error = err.Error()
		}
		if err := json.NewEncoder(port).Encode(vm.status); err != nil {
			return err
		}
	}
}

// loadDevices mounts /dev, and loads the modules in the order of their names.
func loadDevices() error {
	if err := unix.Mount("none", "/dev", "devtmpfs", 0, ""); err != nil {
		return fmt.Errorf("mount /dev: %w", err)
	}

	modules, err := filepath.Glob("/*.ko")
	if err != nil {
		return err
	}
	for _, module := range modules {
		image, err := os.ReadFile(module)
		if err != nil {
			return err
		}
		if err := unix.InitModule(image, ""); err != nil {
			return fmt.Errorf("load %s: %w", module, err)
		}
	}
	return nil
}

// openPort opens the serial port to the harness, without echo.
func openPort() (*os.File, error) {
	port, err := os.OpenFile("/dev/ttyS1", os.O_RDWR, 0)
	if err != nil {
		return nil, err
	}
	settings := unix.Termios{Cflag: unix.B115200 | unix.CS8 | unix.CREAD | unix.CLOCAL, Lflag: unix.ICANON}
	return port, unix.IoctlSetTermios(int(port.Fd()), unix.TCSETS, &settings)
}

// open opens the disks, and finds the first record that either of them lacks.
func (m *machine) open() (err error) {
	m.buffer, err = unix.Mmap(-1, 0, scratchBytes, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_ANON|unix.MAP_PRIVATE)
	if err != nil {
		return err
	}
	for _, name := range []string{"/dev/vda", "/dev/vdb"} {
		disk, err := os.OpenFile(name, os.O_RDWR|unix.O_DIRECT, 0)
		if err != nil {
			return err
		}
		m.disks = append(m.disks, disk)
	}

	got := m.buffer[:recordBytes]
	want := make([]byte, recordBytes)
	for number := 0; ; number++ {
		fillPattern(want, recordOffset(number))
		for _, disk := range m.disks {
			if _, err := disk.ReadAt(got, recordOffset(number)); err != nil {
				return err
			}
			if !bytes.Equal(got, want) {
				m.status = status{Found: number, Flushed: number}
				return nil
			}
		}
	}
}

// step carries out a command if one has arrived, and otherwise appends a record.
func (m *machine) step(commands <-chan string) error {
	select {
	case command := <-commands:
		m.status.Done = command
		if command == "discard" {
			return m.discard()
		}
		return m.write(0 /* offset */, scratchBytes)
	default:
	}

	if err := m.write(recordOffset(m.status.Flushed), recordBytes); err != nil {
		return err
	}
	m.status.Flushed++
	return nil
}

func (m *machine) write(offset int64, size int) error {
	data := m.buffer[:size]
	fillPattern(data, offset)
	for _, disk := range m.disks {
		if _, err := disk.WriteAt(data, offset); err != nil {
			return err
		}
		if err := disk.Sync(); err != nil {
			return err
		}
	}
	return nil
}

func (m *machine) discard() error {
	area := [2]uint64{0, scratchBytes}
	for _, disk := range m.disks {
		_, _, errno := unix.Syscall(unix.SYS_IOCTL, disk.Fd(), unix.BLKDISCARD, uintptr(unsafe.Pointer(&area)))
		if errno != 0 {
			return fmt.Errorf("discard on %s: %w", disk.Name(), errno)
		}
		if err := disk.Sync(); err != nil {
			return err
		}
	}
	return nil
}

func recordOffset(number int) int64 { return scratchBytes + int64(number)*recordBytes }

// fillPattern gives each word of a disk a value of its own, so that misplaced data shows too.
func fillPattern(data []byte, offset int64) {
	const scatter = 0x9e3779b97f4a7c15
	for i := 0; i < len(data); i += 8 {
		binary.LittleEndian.PutUint64(data[i:], uint64(offset+int64(i)+1)*scatter)
	}
}
