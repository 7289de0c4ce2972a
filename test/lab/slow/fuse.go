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

	fuseInHeader, fuseOutHeader, fuseWriteIn = 40, 16, 40
	fuseBigWrites, fuseMaxPages              = 1 << 5, 1 << 22
	fuseDirectIO                             = 1
	fuseMaxWrite                             = 1 << 20
)

var le = binary.LittleEndian

// ServeFile serves the disk as the only file of a mounted FUSE file system, until that is
// unmounted. A loop device on the file turns each flush into an fsync.
func (d *Disk) ServeFile(fd int) error {
	bePunctual()
	in := make([]byte, fuseMaxWrite+4096)
	out := make([]byte, fuseOutHeader+fuseMaxWrite)
	for {
		n, err := unix.Read(fd, in)
		switch {
		case errors.Is(err, unix.ENODEV), errors.Is(err, unix.ECONNABORTED):
			return nil
		case errors.Is(err, unix.EINTR), errors.Is(err, unix.ENOENT):
			continue
		case err != nil:
			return fmt.Errorf("read a FUSE request: %w", err)
		}
		opcode := le.Uint32(in[4:])
		if opcode == fuseForget || opcode == fuseBatchForget || opcode == fuseInterrupt {
			continue // these have no reply
		}
		size, errno := d.answerFUSE(opcode, in[fuseInHeader:n], out[fuseOutHeader:])
		le.PutUint32(out, uint32(fuseOutHeader+size))
		le.PutUint32(out[4:], uint32(-int32(errno)))
		copy(out[8:16], in[8:16]) // the request's ID
		if _, err := unix.Write(fd, out[:fuseOutHeader+size]); err != nil && !errors.Is(err, unix.ENOENT) {
			return fmt.Errorf("answer a FUSE request: %w", err)
		}
	}
}

// answerFUSE writes the body of a reply to out, and returns its size.
func (d *Disk) answerFUSE(opcode uint32, in, out []byte) (int, unix.Errno) {
	clear(out[:128])
	switch opcode {
	case fuseInit: // struct fuse_init_out, version 7.31
		le.PutUint32(out, 7)
		le.PutUint32(out[4:], 31)
		le.PutUint32(out[12:], fuseBigWrites|fuseMaxPages)
		le.PutUint32(out[20:], fuseMaxWrite)
		le.PutUint16(out[28:], uint16(fuseMaxWrite/unix.Getpagesize()))
		return 64, 0
	case fuseGetattr: // struct fuse_attr_out
		le.PutUint64(out, 1<<20) // seconds for which it is valid
		le.PutUint64(out[16:], 1)
		le.PutUint64(out[24:], uint64(len(d.data)))
		le.PutUint32(out[76:], unix.S_IFREG|0o600)
		le.PutUint32(out[80:], 1)
		return 104, 0
	case fuseOpen:
		le.PutUint32(out[8:], fuseDirectIO)
		return 16, 0
	case fuseRead:
		size := int(le.Uint32(in[16:]))
		if !d.do(read, le.Uint64(in[8:]), out[:size]) {
			return 0, unix.EIO
		}
		return size, 0
	case fuseWrite:
		if !d.do(write, le.Uint64(in[8:]), in[fuseWriteIn:]) {
			return 0, unix.ENOSPC
		}
		le.PutUint32(out, uint32(len(in)-fuseWriteIn))
		return 8, 0
	case fuseFsync:
		d.do(flush, 0)
		return 0, 0
	}
	return 0, unix.ENOSYS
}
