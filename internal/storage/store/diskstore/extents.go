package diskstore

import (
	"unsafe"

	"golang.org/x/sys/unix"
)

// fiemap is struct fiemap of linux/fiemap.h, with room for its result.
type fiemap struct {
	start, length          uint64
	_, mapped, capacity, _ uint32
	extents                [64]struct {
		logical, physical, length uint64
		_                         [2]uint64
		flags                     uint32
		_                         [3]uint32
	}
}

const (
	ioctlFiemap = 0xc020660b // FS_IOC_FIEMAP

	extentUnknown   = 0x2    // it has no address, for example because it is only in the page cache
	extentUnwritten = 0x800  // it is only reserved
	extentShared    = 0x2000 // another file or a snapshot uses it too

	// maxExtents bounds the result of extentsIn.
	maxExtents = 1 << 16
)

// extent is a range of a host file that is contiguous on the disk.
type extent struct {
	logical, physical, length int64 // bytes
	flags                     uint32
}

// extentsIn returns the parts of a file's extents that lie within a range, in order.
func extentsIn(fd int, off, length int64) ([]extent, error) {
	var extents []extent
	end := off + length
	for off < end && len(extents) < maxExtents {
		request := fiemap{start: uint64(off), length: uint64(end - off)}
		request.capacity = uint32(len(request.extents))
		_, _, errno := unix.Syscall(unix.SYS_IOCTL, uintptr(fd), ioctlFiemap, uintptr(unsafe.Pointer(&request)))
		if errno != 0 {
			return nil, errno
		}

		for _, whole := range request.extents[:request.mapped] {
			from := max(int64(whole.logical), off)
			to := min(int64(whole.logical+whole.length), end)
			if from >= to {
				continue
			}
			physical := int64(whole.physical) + from - int64(whole.logical)
			extents = append(extents, extent{logical: from, physical: physical, length: to - from, flags: whole.flags})
			off = to
		}
		if request.mapped < request.capacity {
			break
		}
	}
	return extents, nil
}
