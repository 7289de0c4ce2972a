package rpc

import "holdfast/internal/base/memory"

const (
	// smallBytes is the size up to which a record or a reply takes no more memory than its
	// connection, and so need not be paid for in advance.
	smallBytes = readBufferBytes
	// callOverhead is the memory of a call in progress besides its record.
	callOverhead = 4 << 10
)

// noLimits is the plan of a standalone connection, and the default of a server.
var noLimits memory.Plan

// plan returns the memory that the connection shares with those of all servers.
func (c *Conn) plan() *memory.Plan {
	if c.shared == nil {
		return &noLimits
	}
	return c.shared.plan
}

// owner returns the owner of the connection's part of the plan's pools.
func (c *Conn) owner() memory.Owner {
	if c.shared == nil {
		return memory.Owner{}
	}
	return memory.Owner{Group: c.shared.group, Client: c.remote.Addr()}
}

// Reservation is memory of the node that is set aside for a record or a reply. The zero value is
// empty.
type Reservation struct {
	conn  *Conn
	pool  *memory.Pool
	bytes int
}

// IsEmpty reports whether Release would do nothing.
func (r Reservation) IsEmpty() bool { return r.pool == nil }

// Release gives the memory back. It must be called exactly once, unless r is empty.
func (r Reservation) Release() {
	if !r.IsEmpty() {
		r.pool.Release(r.conn.owner(), r.bytes)
	}
}

// reserve waits for bytes of a pool. It fails with ErrClosed if the connection closes first.
func (c *Conn) reserve(pool *memory.Pool, bytes int) (Reservation, error) {
	if !pool.Acquire(c.owner(), bytes, c.done) {
		return Reservation{}, ErrClosed
	}
	return Reservation{conn: c, pool: pool, bytes: bytes}, nil
}

// ReserveReply waits until there is memory for a reply of the given bytes. A handler calls it
// before it builds a reply that can be much larger than its call, and releases the memory once the
// reply is written. It fails with ErrClosed if the connection closes first.
func (c *Conn) ReserveReply(bytes int) (Reservation, error) {
	if bytes <= smallBytes {
		return Reservation{}, nil
	}
	return c.reserve(c.plan().Replies, bytes)
}

// TryReserveReply is like ReserveReply, but returns false instead of waiting.
func (c *Conn) TryReserveReply(bytes int) (Reservation, bool) {
	if bytes <= smallBytes {
		return Reservation{}, true
	}

	pool := c.plan().Replies
	if !pool.TryAcquire(c.owner(), bytes) {
		return Reservation{}, false
	}
	return Reservation{conn: c, pool: pool, bytes: bytes}, true
}
