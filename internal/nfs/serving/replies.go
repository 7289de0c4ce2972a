package serving

import (
	"math/bits"
	"sync"
)

// Reply buffers are pooled by size, so that a small reply that waits for its client does not hold a
// large buffer. Each has room for a power of two of data, and for the headers around it.
const (
	minReplyBits     = 12
	maxReplyBits     = 20
	replyHeaderBytes = 1 << 10
)

var replyPools [maxReplyBits - minReplyBits + 1]sync.Pool // of *[]byte

// spareHeaders holds the slice headers of the buffers that are in use. A pool takes only pointers,
// so putReply would otherwise allocate one each time.
var spareHeaders = sync.Pool{New: func() any { return new([]byte) }}

// getReply returns an empty buffer for a reply with the given bytes of data.
func getReply(dataBytes int) []byte {
	power := bits.Len(uint(max(dataBytes, 1) - 1)) // the logarithm to base 2, rounded up
	power = min(max(power, minReplyBits), maxReplyBits)
	if header, ok := replyPools[power-minReplyBits].Get().(*[]byte); ok {
		buf := *header
		*header = nil
		spareHeaders.Put(header)
		return buf[:0]
	}
	return make([]byte, 0, 1<<power+replyHeaderBytes)
}

// putReply recycles a buffer, which may have grown.
func putReply(buf []byte) {
	power := bits.Len(uint(cap(buf))) - 1 // rounded down
	if power >= minReplyBits && power <= maxReplyBits {
		header := spareHeaders.Get().(*[]byte)
		*header = buf
		replyPools[power-minReplyBits].Put(header)
	}
}
