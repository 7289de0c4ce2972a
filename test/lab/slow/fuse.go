package slow

import (
	"encoding/binary"
	"errors"
	"fmt"

	"golang.org/x/sys/unix"
)

// FileOptions are the options for mounting a descriptor of /dev/fuse, apart from fd=, on a regular
// file.
const FileOptions = "rootmode=100000,user_id=0,group_id=0,allow_other"

// From linux/fuse.h.
const (
	fuseForget      = 2
	fuseGetattr     = 3
	fuseOpen        = 14
	fuseRead        = 15
	fuseWrite       = 16
	fuseFsync       = 20
	fuseInit        = 26
	fuseInterrupt   = 36
	fuseBatchForget = 42

	// Sizes of structures.
	fuseInHeader  = 40
	fuseOutHeader = 16
	fuseWriteIn   = 40

	// Flags of the replies to fuseInit and fuseOpen.
	fuseBigWrites = 1 << 5
	fuseMaxPages  = 1 << 22
	fuseDirectIO  = 1

	fuseMaxWrite = 1 << 20
)

var le = binary.LittleEndian

// ServeFile serves the disk as the only file of a mounted FUSE file system, until that is
// unmounted. A loop device on the file turns each flush into an fsync.
func (d *Disk) ServeFile(fd int) error {
	bePunctual()

	request := make([]byte, fuseMaxWrite+4096) // with room for the headers
	reply := make([]byte, fuseOutHeader+fuseMaxWrite)
	for {
		received, err := unix.Read(fd, request)
		switch {
		case errors.Is(err, unix.ENODEV) || errors.Is(err, unix.ECONNABORTED):
			return nil // the file system was unmounted
		case errors.Is(err, unix.EINTR) || errors.Is(err, unix.ENOENT):
			continue // ENOENT means that the request was interrupted, here and for the reply
		case err != nil:
			return fmt.Errorf("read a FUSE request: %w", err)
		}

		opcode := le.Uint32(request[4:])
		if opcode == fuseForget || opcode == fuseBatchForget || opcode == fuseInterrupt {
			continue // these have no reply
		}

		size, errno := d.answerFUSE(opcode, request[fuseInHeader:received], reply[fuseOutHeader:])

		// A struct fuse_out_header has the length, the negated errno and the ID.
		le.PutUint32(reply, uint32(fuseOutHeader+size))
		le.PutUint32(reply[4:], uint32(-int32(errno)))
		copy(reply[8:16], request[8:16]) // the request's ID
		if _, err := unix.Write(fd, reply[:fuseOutHeader+size]); err != nil && !errors.Is(err, unix.ENOENT) {
			return fmt.Errorf("answer a FUSE request: %w", err)
		}
	}
}

// answerFUSE carries out a request, fills in the body of the reply, and returns the body's size.
func (d *Disk) answerFUSE(opcode uint32, request, reply []byte) (int, unix.Errno) {
	// The buffer is reused, and the structures below have fields that must be zero.
	clear(reply[:128])

	switch opcode {
	case fuseInit: // struct fuse_init_out, version 7.31
		le.PutUint32(reply, 7)
		le.PutUint32(reply[4:], 31)
		le.PutUint32(reply[12:], fuseBigWrites|fuseMaxPages)
		le.PutUint32(reply[20:], fuseMaxWrite)
		le.PutUint16(reply[28:], uint16(fuseMaxWrite/unix.Getpagesize()))
		return 64, 0

	case fuseGetattr: // struct fuse_attr_out
		le.PutUint64(reply, 1<<20)                   // seconds for which it is valid
		le.PutUint64(reply[16:], 1)                  // inode number
		le.PutUint64(reply[24:], d.size)             // size
		le.PutUint32(reply[76:], unix.S_IFREG|0o600) // mode
		le.PutUint32(reply[80:], 1)                  // links
		return 104, 0

	case fuseOpen: // struct fuse_open_out
		le.PutUint32(reply[8:], fuseDirectIO)
		return 16, 0

	case fuseRead:
		offset := le.Uint64(request[8:])
		size := int(le.Uint32(request[16:]))
		if ok := d.do(read, offset, reply[:size]); !ok {
			return 0, unix.EIO
		}
		return size, 0

	case fuseWrite: // struct fuse_write_out
		offset := le.Uint64(request[8:])
		if ok := d.do(write, offset, request[fuseWriteIn:]); !ok {
			return 0, unix.ENOSPC
		}
		le.PutUint32(reply, uint32(len(request)-fuseWriteIn))
		return 8, 0

	case fuseFsync:
		d.do(flush, 0 /* offset */)
		return 0, 0
	}
	return 0, unix.ENOSYS
}
