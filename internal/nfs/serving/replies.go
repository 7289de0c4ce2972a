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

// getReply returns an empty buffer for a reply with the given bytes of data.
func getReply(dataBytes int) []byte {
	power := bits.Len(uint(max(dataBytes, 1) - 1)) // the logarithm to base 2, rounded up
	power = min(max(power, minReplyBits), maxReplyBits)
	if buf, ok := replyPools[power-minReplyBits].Get().(*[]byte); ok {
		return (*buf)[:0]
	}
	return make([]byte, 0, 1<<power+replyHeaderBytes)
}

// putReply recycles a buffer, which may have grown.
func putReply(buf []byte) {
	power := bits.Len(uint(cap(buf))) - 1 // rounded down
	if power >= minReplyBits && power <= maxReplyBits {
		replyPools[power-minReplyBits].Put(&buf)
	}
}
