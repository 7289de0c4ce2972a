package rpc

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"fmt"
	"io"
	"os"
	"time"

	"holdfast/internal/base/pace"
)

// readBufferBytes is the size of a connection's read buffer. Many small pipelined records arrive in
// one system call, and data of at least this size bypasses the buffer and is read directly into its
// record.
const readBufferBytes = 16 << 10

// firstBufferBytes is the initial size of the read buffer, which grows when more data arrives at
// one time. It is small because, with thousands of clients, most send only an occasional small
// call.
const firstBufferBytes = 512

// recordReader extracts records from a stream (RFC 5531 section 11).
type recordReader struct {
	source      io.Reader // the socket, or the TLS session
	buffer      *bufio.Reader
	conn        *Conn
	receivedAny bool // data has arrived

	unpaid pace.Cost     // of the records that were read since the last turn
	waited time.Duration // see Conn.Waited
	// large is set if the current record exceeds smallBytes. Only such records add to backlog.
	large   bool
	backlog backlog
	// reserved is the memory for the current record, until a Record takes it over.
	reserved recordMemory
}

// Each fragment of a record follows a mark, which holds the fragment's length and a flag.
const (
	markBytes    = 4
	lastFragment = 1 << 31
)

// recordMark returns the mark of a record that has one fragment. wireSize includes the mark.
func recordMark(wireSize int) uint32 { return uint32(wireSize-markBytes) | lastFragment }

// The first bytes of the PROXY headers of TCP load balancers (HAProxy's PROXY protocol, versions 1
// and 2). As record marks, they would announce records larger than any server accepts.
const (
	proxyHeader1 = 'P'<<24 | 'R'<<16 | 'O'<<8 | 'X'
	proxyHeader2 = '\r'<<24 | '\n'<<16 | '\r'<<8 | '\n'
)

// next reads one record into a dedicated buffer, after the headroom. A large record first waits
// for its memory. io.EOF means that the stream ended between records.
func (r *recordReader) next() ([]byte, error) {
	var buf []byte
	headroom := r.conn.cfg.Headroom
	taken := 0               // bytes of the fragments so far
	var queued time.Duration // over all fragments

	// These are set once the record holds memory that others may wait for.
	var deadline time.Time
	stopWatching := func() {}
	defer func() { stopWatching() }()

	for first := true; ; first = false {
		pipelined := r.buffer.Buffered() > 0
		size, last, err := r.readMark(first)
		if err != nil {
			return nil, err
		}
		if !r.receivedAny {
			// The kernel receives data even before the connection is accepted.
			queued = r.conn.idleFor()
		}
		r.receivedAny = true

		if taken+size > r.conn.cfg.MaxRecord {
			return nil, fmt.Errorf("%w: %d bytes, limit %d", ErrTooLarge, taken+size, r.conn.cfg.MaxRecord)
		}
		outgrowsFirstBuffer := markBytes+max(size, r.buffer.Buffered()) >= firstBufferBytes
		if outgrowsFirstBuffer {
			r.widen()
		}

		if taken+size > maxUnauthorizedRecord {
			if err := r.admitLarge(size); err != nil {
				return nil, err
			}
		}

		r.large = taken+size > smallBytes
		overlaps := r.large && r.conn.hasCalls()

		// The peer is not to blame for these waits.
		stopWatching()
		began := time.Now()
		if err := r.payFor(size, pipelined); err != nil {
			return nil, err
		}
		if err := r.reserveLarge(taken+size, last); err != nil {
			return nil, err
		}
		taken += size

		waited := time.Since(began)
		queued += waited
		r.waited = max(r.waited, queued) // a pipelined record shares the wait of the one before
		if r.large {
			r.backlog.add(began, waited, overlaps)
		}

		if !r.reserved.isEmpty() {
			// Each fragment has a timeout of its own, so tiny ones could keep the memory forever.
			if deadline.IsZero() {
				deadline = began.Add(r.conn.cfg.ReadTimeout)
			}
			if began.After(deadline) {
				return nil, fmt.Errorf("rpc: reading a record: %w", os.ErrDeadlineExceeded)
			}
			deadline = deadline.Add(waited)
			stopWatching = r.conn.watchStall(r.reserved.node.pool, r.conn.bytesReceived)
		}

		buf = r.grow(buf, headroom+taken)
		if err := r.fill(buf[headroom+taken-size:]); err != nil {
			return nil, err
		}
		if last {
			return buf, nil
		}
	}
}

// reserveLarge waits for memory once a record has grown beyond smallBytes. If more fragments
// follow, it takes enough for all, because readers that each held a part and waited for the rest
// would deadlock.
func (r *recordReader) reserveLarge(bytes int, last bool) (err error) {
	if bytes <= smallBytes || !r.reserved.isEmpty() {
		return nil
	}
	if !last {
		bytes = r.conn.cfg.MaxRecord
	}

	r.reserved.node, err = r.conn.reserve(r.conn.plan().Requests, bytes)
	if err != nil {
		return err
	}
	r.reserved.server, err = r.conn.reserve(r.conn.inflightPool(), bytes)
	return err
}

// takeReserved hands the current record's memory to the caller.
func (r *recordReader) takeReserved() recordMemory {
	reserved := r.reserved
	r.reserved = recordMemory{}
	return reserved
}

// admitLarge checks that the peer is authorized, as it must be to send a record of more than
// maxUnauthorizedRecord bytes. It then waits until the start of the announced fragment, which has
// fragmentBytes in all, has arrived. Otherwise a peer could tie up memory merely by
// announcing a large fragment.
func (r *recordReader) admitLarge(fragmentBytes int) error {
	if r.conn.isUnauthorized() {
		if authorized := r.conn.becomesAuthorized(); !authorized {
			return ErrUnauthorized
		}
	}
	return r.await(min(fragmentBytes, readBufferBytes))
}

// widen grows the read buffer to its full size.
func (r *recordReader) widen() {
	if r.buffer.Size() == readBufferBytes {
		return
	}

	// The unread bytes move to the new buffer. Neither Peek can block or fail, because the bytes
	// have already arrived.
	buffered, _ := r.buffer.Peek(r.buffer.Buffered())
	r.buffer = bufio.NewReaderSize(io.MultiReader(bytes.NewReader(buffered), r.source), readBufferBytes)
	_, _ = r.buffer.Peek(len(buffered))
}

// await waits until n bytes have arrived. n must fit into the read buffer.
func (r *recordReader) await(n int) error {
	if r.buffer.Buffered() >= n {
		return nil
	}

	if err := r.conn.netConn.SetReadDeadline(time.Now().Add(r.conn.cfg.ReadTimeout)); err != nil {
		return err
	}
	defer r.clearDeadline()

	if _, err := r.buffer.Peek(n); err != nil {
		if err == io.EOF {
			err = io.ErrUnexpectedEOF
		}
		return fmt.Errorf("rpc: reading a record: %w", err)
	}
	return nil
}

// clearDeadline removes the read deadline. If the connection is closed, the next read reports it.
func (r *recordReader) clearDeadline() { _ = r.conn.netConn.SetReadDeadline(time.Time{}) }

// readMark reads one record mark. first says whether it is the mark of a record's first fragment.
// It returns the fragment's size, and whether the fragment ends its record. Only a peer that was
// authorized when it connected may be idle indefinitely between records.
func (r *recordReader) readMark(first bool) (size int, last bool, err error) {
	if r.conn.unauthorized {
		if err := r.conn.netConn.SetReadDeadline(time.Now().Add(unauthorizedTimeout)); err != nil {
			return 0, false, err
		}
		defer r.clearDeadline()
	} else if !first {
		// The earlier fragments may hold shared memory, so the peer may not idle here.
		if err := r.await(markBytes); err != nil {
			return 0, false, err
		}
	}

	encoded, err := r.buffer.Peek(markBytes)
	if err != nil {
		insideRecord := len(encoded) > 0 || !first
		if err == io.EOF && insideRecord {
			err = io.ErrUnexpectedEOF
		}
		return 0, false, err
	}

	mark := binary.BigEndian.Uint32(encoded)
	if mark == proxyHeader1 || mark == proxyHeader2 {
		return 0, false, fmt.Errorf("%w: received a load balancer's PROXY header from an untrusted peer: "+
			"to trust the peer, list it under `balancers`", ErrBadMark)
	}

	size = int(mark &^ lastFragment)
	last = mark&lastFragment != 0
	if size == 0 {
		// An empty record is not a message, and empty fragments would let a peer keep us busy with
		// a record that never grows.
		return 0, false, fmt.Errorf("%w: empty fragment", ErrBadMark)
	}

	_, err = r.buffer.Discard(markBytes)
	return size, last, err
}

// grow returns buf extended to size bytes. The first fragment gets exactly the size that it needs,
// because nearly all records have only one fragment.
func (r *recordReader) grow(buf []byte, size int) []byte {
	if buf == nil {
		return r.conn.cfg.Alloc(size)
	}
	if size <= cap(buf) {
		return buf[:size]
	}

	wanted := max(size, 2*len(buf))
	limit := r.conn.cfg.Headroom + r.conn.cfg.MaxRecord
	bigger := r.conn.cfg.Alloc(min(wanted, limit))
	copy(bigger, buf)
	return bigger[:size]
}

// fill reads all of buf. It fails after ReadTimeout if the peer stalls in the middle of a record.
func (r *recordReader) fill(buf []byte) error {
	if r.buffer.Buffered() < len(buf) {
		if err := r.conn.netConn.SetReadDeadline(time.Now().Add(r.conn.cfg.ReadTimeout)); err != nil {
			return err
		}
		defer r.clearDeadline()
	}

	if _, err := io.ReadFull(r.buffer, buf); err != nil {
		if err == io.EOF {
			err = io.ErrUnexpectedEOF
		}
		return fmt.Errorf("rpc: reading a record: %w", err)
	}
	return nil
}
