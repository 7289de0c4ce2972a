package vfs

import (
	"runtime"
	"sync"
	"sync/atomic"
	"unsafe"

	"golang.org/x/sys/unix"
)

// stage is a page-aligned staging buffer for direct I/O. It is outside the Go heap, and bytes is
// valid only while the stage is reachable.
type stage struct{ bytes []byte }

const (
	smallStageBytes = 64 << 10
	// largeStageBytes is the size of a huge page. If the kernel provides one, the disk receives one
	// contiguous segment instead of 512.
	largeStageBytes = 2 << 20
)

var (
	smallStages = sync.Pool{New: func() any { return newStage(smallStageBytes) }}
	largeStages = sync.Pool{New: func() any { return newLargeStage() }}
	// zeroStage is never written to, and so takes no memory.
	zeroStage = sync.OnceValue(func() *stage { return newStage(largeStageBytes) })
)

// largeStagesBytes is the memory of the large stages that exist, and stagingLimit its limit or 0.
var largeStagesBytes, stagingLimit atomic.Int64

// LimitStaging limits the bytes that the process uses to stage large direct writes. Beyond that,
// they fail with ErrNotDirect, and so go through the page cache, which the kernel can reclaim.
func LimitStaging(bytes int) { stagingLimit.Store(int64(bytes)) }

// newLargeStage is like newStage, but also returns nil at the limit.
func newLargeStage() *stage {
	release := func(bytes int64) { largeStagesBytes.Add(-bytes) }
	used := largeStagesBytes.Add(largeStageBytes)

	var created *stage
	if limit := stagingLimit.Load(); limit == 0 || used <= limit {
		created = newStage(largeStageBytes)
	}
	if created == nil {
		release(largeStageBytes)
		return nil
	}
	runtime.AddCleanup(created, release, largeStageBytes)
	return created
}

// newStage returns a zeroed stage, or nil if there is no memory.
func newStage(size int) *stage {
	// A mapping of twice the size always contains a range that is aligned to the size.
	mapped, err := unix.Mmap(-1 /* fd */, 0, 2*size, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE|unix.MAP_ANON)
	if err != nil {
		return nil
	}

	address := uintptr(unsafe.Pointer(&mapped[0]))
	padding := -address % uintptr(size) // the distance to the next multiple of size
	s := &stage{bytes: mapped[padding:][:size:size]}
	if size == largeStageBytes {
		_ = unix.Madvise(s.bytes, unix.MADV_HUGEPAGE) // optional
	}
	runtime.AddCleanup(s, func(b []byte) { _ = unix.Munmap(b) }, mapped)
	return s
}
