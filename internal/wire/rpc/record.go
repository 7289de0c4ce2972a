package rpc

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"fmt"
	"io"
	"time"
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
	source  io.Reader // the socket, or the TLS session
	br      *bufio.Reader
	conn    *Conn
	started bool // data has arrived
}

const lastFragment = 1 << 31

// The first bytes of the PROXY headers of TCP load balancers (HAProxy's PROXY protocol, versions 1
// and 2). As record marks, they would announce records larger than any server accepts.
const (
	proxyHeader1 = 'P'<<24 | 'R'<<16 | 'O'<<8 | 'X'
	proxyHeader2 = '\r'<<24 | '\n'<<16 | '\r'<<8 | '\n'
)

// next reads one record into a dedicated buffer, after the headroom. The record's bytes are taken
// from the shared budget. io.EOF means that the stream ended between records.
func (r *recordReader) next() ([]byte, error) {
	var buf []byte
	headroom := r.conn.cfg.Headroom
	taken := 0 // bytes taken from the budget
	fail := func(err error) ([]byte, error) {
		r.conn.releaseBudget(taken)
		return nil, err
	}
	for first := true; ; first = false {
		size, last, err := r.mark(first)
		if err != nil {
			return fail(err)
		}
		if !r.started {
			r.started = true
			r.conn.passTurnstile()
		}
		if taken+size > r.conn.cfg.MaxRecord {
			return fail(fmt.Errorf("%w: %d bytes, limit %d", ErrTooLarge, taken+size, r.conn.cfg.MaxRecord))
		}
		if 4+max(size, r.br.Buffered()) >= firstBufferBytes {
			r.widen()
		}
		if taken+size > maxUnauthorizedRecord {
			if r.conn.isUnauthorized() && !r.conn.becomesAuthorized() {
				return fail(ErrUnauthorized)
			}
			// Wait for data before charging the budget or allocating memory, so that a peer cannot
			// tie up resources merely by announcing a large record.
			if err := r.await(min(size, readBufferBytes)); err != nil {
				return fail(err)
			}
		}
		if err := r.conn.acquireBudget(size); err != nil {
			return fail(err)
		}
		taken += size
		buf = r.grow(buf, headroom+taken)
		if err := r.fill(buf[headroom+taken-size:]); err != nil {
			return fail(err)
		}
		if last {
			return buf, nil
		}
	}
}

// widen grows the read buffer to its full size.
func (r *recordReader) widen() {
	if r.br.Size() == readBufferBytes {
		return
	}
	// Neither Peek can block or fail, because the bytes are already buffered.
	buffered, _ := r.br.Peek(r.br.Buffered())
	r.br = bufio.NewReaderSize(io.MultiReader(bytes.NewReader(buffered), r.source), readBufferBytes)
	_, _ = r.br.Peek(len(buffered))
}

// await waits until n bytes have arrived. n must fit into the read buffer.
func (r *recordReader) await(n int) error {
	if r.br.Buffered() >= n {
		return nil
	}
	if err := r.conn.nc.SetReadDeadline(time.Now().Add(r.conn.cfg.ReadTimeout)); err != nil {
		return err
	}
	defer func() { _ = r.conn.nc.SetReadDeadline(time.Time{}) }()
	if _, err := r.br.Peek(n); err != nil {
		if err == io.EOF {
			err = io.ErrUnexpectedEOF
		}
		return fmt.Errorf("rpc: reading a record: %w", err)
	}
	return nil
}

// mark reads one record mark.
func (r *recordReader) mark(first bool) (size int, last bool, err error) {
	if r.conn.unauthorized {
		if err := r.conn.nc.SetReadDeadline(time.Now().Add(unauthorizedTimeout)); err != nil {
			return 0, false, err
		}
		defer func() { _ = r.conn.nc.SetReadDeadline(time.Time{}) }()
	}
	b, err := r.br.Peek(4)
	if err != nil {
		if err == io.EOF && (len(b) > 0 || !first) {
			err = io.ErrUnexpectedEOF
		}
		return 0, false, err
	}
	m := binary.BigEndian.Uint32(b)
	if m == proxyHeader1 || m == proxyHeader2 {
		return 0, false, fmt.Errorf("%w: received a load balancer's PROXY header from an untrusted peer: to trust the peer, list it under `balancers`", ErrBadMark)
	}
	size = int(m &^ lastFragment)
	last = m&lastFragment != 0
	if size == 0 {
		// An empty record is not a message, and empty fragments would let a peer keep us busy with
		// a record that never grows.
		return 0, false, fmt.Errorf("%w: empty fragment", ErrBadMark)
	}
	_, err = r.br.Discard(4)
	return size, last, err
}

// grow returns buf extended to n bytes. The first fragment gets exactly the size that it needs,
// because nearly all records have only one fragment.
func (r *recordReader) grow(buf []byte, n int) []byte {
	if buf == nil {
		return r.conn.cfg.Alloc(n)
	}
	if n <= cap(buf) {
		return buf[:n]
	}
	bigger := r.conn.cfg.Alloc(min(max(n, 2*len(buf)), r.conn.cfg.Headroom+r.conn.cfg.MaxRecord))
	copy(bigger, buf)
	return bigger[:n]
}

// fill reads all of p. It fails after ReadTimeout if the peer stalls in the middle of a record.
func (r *recordReader) fill(p []byte) error {
	if r.br.Buffered() < len(p) {
		if err := r.conn.nc.SetReadDeadline(time.Now().Add(r.conn.cfg.ReadTimeout)); err != nil {
			return err
		}
		defer func() { _ = r.conn.nc.SetReadDeadline(time.Time{}) }()
	}
	if _, err := io.ReadFull(r.br, p); err != nil {
		if err == io.EOF {
			err = io.ErrUnexpectedEOF
		}
		return fmt.Errorf("rpc: reading a record: %w", err)
	}
	return nil
}
