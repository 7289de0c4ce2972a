package rpc

import (
	"errors"
	"sync/atomic"
	"time"

	"holdfast/internal/base/memory"
)

const (
	// smallBytes is the size up to which a record or a reply takes no more memory than its
	// connection, and so need not be paid for in advance.
	smallBytes = readBufferBytes
	// callOverhead is the memory of a call in progress besides its record.
	callOverhead = 4 << 10

	// A peer has stalled if stallChecks checks in a row see no progress. Counting checks instead of
	// time keeps a pause of this process from being blamed on the peer.
	stallInterval = time.Second
	stallChecks   = 3
)

var errStalled = errors.New("rpc: peer has stalled with memory that other clients are waiting for")

// noLimits is the plan of a standalone connection, and the default of a server.
var noLimits memory.Plan

// plan returns the memory that the connection shares with those of all servers.
func (c *Conn) plan() *memory.Plan {
	if c.shared == nil {
		return &noLimits
	}
	return c.shared.plan
}

// inflightPool returns the pool that the connection shares with those of its server. A standalone
// connection has none.
func (c *Conn) inflightPool() *memory.Pool {
	if c.shared == nil {
		return nil
	}
	return c.shared.inflight
}

// owner returns the owner of the connection's part of the pools.
func (c *Conn) owner() memory.Owner {
	if c.shared == nil {
		return memory.Owner{}
	}
	return memory.Owner{Group: c.shared.group, Client: c.remote.Addr()}
}

// Reservation is memory that is set aside for a record or a reply. The zero value is empty.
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

// recordMemory is what a record holds in the pool of its node, and in that of its server. All
// records take them in this order.
type recordMemory struct{ node, server Reservation }

func (m recordMemory) isEmpty() bool { return m.node.IsEmpty() && m.server.IsEmpty() }

func (m recordMemory) release() {
	m.server.Release()
	m.node.Release()
}

// reserve waits for bytes of a pool. It fails with ErrClosed if the connection closes first.
func (c *Conn) reserve(pool *memory.Pool, bytes int) (Reservation, error) {
	if !pool.Acquire(c.owner(), bytes, c.done) {
		return Reservation{}, ErrClosed
	}
	return Reservation{conn: c, pool: pool, bytes: bytes}, nil
}

// reserveCall waits for the memory of a small call.
func (c *Conn) reserveCall(recordBytes int) (recordMemory, error) {
	node, err := c.reserveCallOnNode(recordBytes)
	if err != nil {
		return recordMemory{}, err
	}

	server, err := c.reserveCallOnServer(recordBytes)
	if err != nil {
		node.Release()
		return recordMemory{}, err
	}
	return recordMemory{node: node, server: server}, nil
}

func (c *Conn) reserveCallOnServer(recordBytes int) (Reservation, error) {
	// A call without data takes too little to delay the writes that are waiting.
	pool := c.inflightPool()
	if recordBytes <= firstBufferBytes && pool.TryOvertake(c.owner(), recordBytes) {
		return Reservation{conn: c, pool: pool, bytes: recordBytes}, nil
	}
	return c.reserveTimed(pool, recordBytes)
}

func (c *Conn) reserveCallOnNode(recordBytes int) (Reservation, error) {
	pool := c.plan().Calls
	if pool == nil {
		return Reservation{}, nil
	}
	bytes := recordBytes + callOverhead

	// A client with no call in flight can renew its lease, even if others have filled the pool.
	// Any other call keeps its place in the queue.
	if !c.hasCalls() && recordBytes <= firstBufferBytes {
		pool.Overdraw(c.owner(), bytes)
		return Reservation{conn: c, pool: pool, bytes: bytes}, nil
	}
	return c.reserveTimed(pool, bytes)
}

// reserveTimed is like reserve, and adds the wait to Conn.Waited.
func (c *Conn) reserveTimed(pool *memory.Pool, bytes int) (Reservation, error) {
	began := time.Now()
	reserved, err := c.reserve(pool, bytes)
	c.reader.waited += time.Since(began)
	return reserved, err
}

// watchStall closes the connection if its peer stalls while others wait for a pool, until stop is
// called. A few clients that vanish together would otherwise stop their volume until they time out.
// moved returns a count that changes with the peer's progress, or false if there is none.
func (c *Conn) watchStall(pool *memory.Pool, moved func() (uint64, bool)) (stop func()) {
	if pool == nil {
		return func() {}
	}

	var stopped atomic.Bool
	var check func(before uint64, stalls int)
	check = func(before uint64, stalls int) {
		count, known := moved()
		if stopped.Load() || !known {
			return
		}
		stalls++
		if count != before {
			stalls = 0
		}
		if stalls >= stallChecks && pool.HoldsUpOthers(c.owner()) {
			c.ResetOnClose()
			c.Fail(errStalled)
			return
		}
		time.AfterFunc(stallInterval, func() { check(count, stalls) })
	}

	first := time.AfterFunc(stallInterval, func() { check(0 /* before */, 0 /* stalls */) })
	return func() {
		stopped.Store(true)
		first.Stop()
	}
}

func (c *Conn) bytesReceived() (uint64, bool) {
	progress, ok := c.Progress()
	return progress.Received, ok
}

func (c *Conn) bytesAcknowledged() (uint64, bool) {
	progress, ok := c.Progress()
	return progress.Acknowledged, ok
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
