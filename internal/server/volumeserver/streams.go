package volumeserver

import (
	"maps"
	"net/netip"
	"time"
)

// A client's writes form a long stream once they amount to streamBytes more than
// streamBytesPerSecond would allow, and until they pause for streamPause. Only writes of at least
// minStreamWriteBytes count, because a database reads its pages again however many it writes.
const (
	streamBytes          = 64 << 20
	streamBytesPerSecond = 16 << 20
	streamPause          = time.Second
	minStreamWriteBytes  = 256 << 10
)

// writeStreams tells long streams of writes, such as the copy of a large file, from bursts. The
// data of a stream is seldom read soon. Keeping it in the page cache would cost a copy, and evict
// data that is. The zero value is ready to use. It is not safe for concurrent use.
type writeStreams struct {
	// clients has only those that have written recently, so the disk's speed bounds its size.
	clients  map[netip.Addr]writeStream
	prunedAt time.Time
}

// writeStream is a leaky bucket for the writes of one client.
type writeStream struct {
	aheadBytes int64
	lastWrite  time.Time
}

// add counts a client's write, and reports whether it is part of a long stream.
func (w *writeStreams) add(now time.Time, client netip.Addr, bytes int) bool {
	if bytes < minStreamWriteBytes {
		return false
	}
	if w.clients == nil {
		w.clients = make(map[netip.Addr]writeStream)
	}
	if now.Sub(w.prunedAt) >= streamPause {
		maps.DeleteFunc(w.clients, func(_ netip.Addr, stream writeStream) bool { return stream.hasEnded(now) })
		w.prunedAt = now
	}

	var ahead int64
	if stream := w.clients[client]; !stream.hasEnded(now) {
		leaked := int64(now.Sub(stream.lastWrite).Seconds() * streamBytesPerSecond)
		ahead = max(stream.aheadBytes-leaked, 0)
	}

	// The limit lets a stream that has become slow end within seconds.
	ahead = min(ahead+int64(bytes), 2*streamBytes)
	w.clients[client] = writeStream{aheadBytes: ahead, lastWrite: now}
	return ahead > streamBytes
}

func (s writeStream) hasEnded(now time.Time) bool { return now.Sub(s.lastWrite) >= streamPause }
