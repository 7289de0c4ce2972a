package atrest

import (
	"bytes"
	"encoding/binary"
	"unsafe"

	"golang.org/x/sys/unix"
)

// maxTableBytes is room for hundreds of targets, of which cryptsetup makes a handful.
const maxTableBytes = 64 << 10

// target is a line of a device-mapper table, without its key.
type target struct {
	kind       string
	nullCipher bool
}

// isPlain reports whether the target stores data as it is.
func (t target) isPlain() bool { return t.kind != "crypt" || t.nullCipher }

// readTable returns the table of the named device, or nil if it cannot be read. control is the path
// of /dev/mapper/control.
func readTable(control, name string) []target {
	fd, err := unix.Open(control, unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil
	}
	defer unix.Close(fd)

	// The table can contain the disk's key. DM_SECURE_DATA_FLAG has the kernel wipe its own copy.
	buffer := make([]byte, maxTableBytes)
	defer clear(buffer)
	header := (*unix.DmIoctl)(unsafe.Pointer(&buffer[0]))
	header.Version[0] = unix.DM_VERSION_MAJOR
	header.Data_size = maxTableBytes
	header.Data_start = unix.SizeofDmIoctl
	header.Flags = unix.DM_STATUS_TABLE_FLAG | unix.DM_SECURE_DATA_FLAG | unix.DM_NOFLUSH_FLAG
	copy(header.Name[:len(header.Name)-1], name)

	_, _, errno := unix.Syscall(unix.SYS_IOCTL, uintptr(fd), unix.DM_TABLE_STATUS, uintptr(unsafe.Pointer(header)))
	if errno != 0 || header.Flags&unix.DM_BUFFER_FULL_FLAG != 0 {
		return nil
	}
	return parseTable(buffer[header.Data_start:], header.Target_count)
}

// parseTable decodes the targets in the result of DM_TABLE_STATUS. Each is a struct dm_target_spec
// followed by its parameters, which for dm-crypt begin with the cipher.
func parseTable(data []byte, count uint32) (table []target) {
	var offset uint32
	for range count {
		var spec unix.DmTargetSpec
		size, err := binary.Decode(data[offset:], binary.NativeEndian, &spec)
		if err != nil {
			return nil
		}
		parameters, _, _ := bytes.Cut(data[offset:][size:], []byte{0})
		cipher, _, _ := bytes.Cut(parameters, []byte(" "))

		table = append(table, target{
			kind:       unix.ByteSliceToString(spec.Target_type[:]),
			nullCipher: bytes.Contains(cipher, []byte("cipher_null")),
		})
		offset = spec.Next // from the first target
	}
	return table
}
