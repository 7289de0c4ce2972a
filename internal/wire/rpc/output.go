package rpc

import (
	"encoding/binary"
	"io"
	"net"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"holdfast/internal/base/buffers"
)

const (
	// maxBatch is the maximum number of records per writev. Each record takes two or more vectors,
	// and IOV_MAX is 1024.
	maxBatch = 256
	// maxBatchBytes limits the size of a batch, unless it is a single record. This also bounds the
	// write timeout for a slow peer.
	maxBatchBytes = 1 << 20
	// maxVectors bounds the vectors of a single system call.
	maxVectors = 1000
	// maxRounds is the number of batches that a sender writes before it hands the queue to a
	// background goroutine. The batches may include other senders' records, and a sender is often a
	// worker with more important work to do.
	maxRounds = 8
	// maxDeferredBytes is the amount of output at which Queue stops delaying it. One more small
	// reply still fits into what a sender encrypts itself.
	maxDeferredBytes = tlsBatchBytes - 2*smallBytes
	// slowPeerBytesPerSecond is the minimum rate at which a peer must read for a write to continue
	// beyond WriteTimeout.
	slowPeerBytesPerSecond = 64 << 10
	// gatherBytes is the size up to which vectors are merged into one write on a connection without
	// writev. Longer vectors are not copied. It matches the 16 KiB records of TLS.
	gatherBytes = 16 << 10
)

// outRecord is a queued record. Its content is head followed by tail.
type outRecord struct {
	head     []byte
	tail     net.Buffers
	release  func([]byte) // called with head once the record is written or dropped; may be nil
	isCall   bool         // an outgoing call; otherwise a reply
	deferred bool         // see Queue
}

// size returns the record's length on the wire, including the record mark.
func (r *outRecord) size() int {
	size := markBytes + len(r.head)
	for _, part := range r.tail {
		size += len(part)
	}
	return size
}

// drop releases the record's buffer and clears the record.
func (r *outRecord) drop() {
	if r.release != nil {
		r.release(r.head)
	}
	*r = outRecord{}
}

// output is the writing side of a Conn.
//
// Invariant: while hasDriver is true, exactly one goroutine, the driver, owns batch, marks and
// vecs, and only the driver writes to the socket. A sender that finds hasDriver false becomes the
// driver.
type output struct {
	conn *Conn

	mu               sync.Mutex // guards the fields below
	queue            []outRecord
	queuedBytes      int // bytes in queue and batch
	queuedReplyBytes int // the part of queuedBytes that is replies
	hasDriver        bool
	err              error // set once by abort

	// Owned by the driver.
	batch           []outRecord
	batchBytes      int         // bytes of batch
	batchReplyBytes int         // the part of batchBytes that is replies
	marks           []byte      // the record marks of batch
	vecs            net.Buffers // the part of batch that is still unwritten
	vecsArray       net.Buffers // the backing array of vecs
	gatherBuf       []byte      // small vectors merged into one piece, for connections without writev
	encrypted       []byte      // if not nil, batch as TLS records, to which vecs then refers
	// writeOnce is called by RawConn.Write. It is created once, to avoid an allocation per reply.
	writeOnce    func(fd uintptr) bool
	writtenBytes int
	writeErr     error
}

func (o *output) init(c *Conn) {
	o.conn = c
	o.writeOnce = func(fd uintptr) bool {
		o.writtenBytes, o.writeErr = writev(int(fd), o.vecs)
		return true // never block here; only flush may wait
	}
}

// Send queues one record (without its record mark) and writes as much of the queue as the socket
// accepts immediately. It never waits for the peer. The record must not change afterward. An error
// means that the connection is closed; success does not mean that the record arrived.
func (c *Conn) Send(record []byte) error { return c.out.send(outRecord{head: record}) }

// Queue is like Send, but delays the record until the next Send or Flush, so that they share one
// system call. It does not delay more than maxDeferredBytes.
func (c *Conn) Queue(record []byte) error { return c.out.send(outRecord{head: record, deferred: true}) }

// Flush writes the records added by Queue. Like Send, it never waits for the peer.
func (c *Conn) Flush() {
	out := &c.out
	out.mu.Lock()
	becameDriver := !out.hasDriver
	out.hasDriver = true
	out.mu.Unlock()

	if becameDriver {
		out.drive()
	}
}

// SendRelease is like Send, but calls release as soon as the record is no longer needed, whether or
// not it was written.
func (c *Conn) SendRelease(record []byte, release func([]byte)) error {
	return c.out.send(outRecord{head: record, release: release})
}

// QueueRelease is to Queue what SendRelease is to Send.
func (c *Conn) QueueRelease(record []byte, release func([]byte)) error {
	return c.out.send(outRecord{head: record, release: release, deferred: true})
}

// unreadReplies returns the number of reply bytes queued for the peer. Queued calls are not
// counted, because the two ends would deadlock if both stopped reading until their own calls had
// been read.
func (o *output) unreadReplies() int {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.queuedReplyBytes
}

// send queues a record. Unless the record is deferred or another goroutine is the driver, it then
// writes the queue. It closes the connection if the peer has left too much output unread.
func (o *output) send(record outRecord) error {
	size := record.size()

	o.mu.Lock()
	if err := o.err; err != nil {
		o.mu.Unlock()
		record.drop()
		return err
	}

	tooSlow := o.chargeLocked(size)
	o.queue = append(o.queue, record)
	o.queuedBytes += size
	if !record.isCall {
		o.queuedReplyBytes += size
	}
	deferred := record.deferred && o.queuedBytes <= maxDeferredBytes
	becameDriver := !o.hasDriver && !deferred
	if becameDriver {
		o.hasDriver = true
	}
	o.mu.Unlock()

	// Fail drops the queue and so takes mu.
	if tooSlow {
		o.conn.Fail(ErrSlowReader)
	}
	if becameDriver {
		o.drive()
	}
	return nil
}

// chargeLocked adds size bytes to two totals of unread output: that of the peer's address, and that
// of the whole server. It reports whether the connection must be closed because of either.
func (o *output) chargeLocked(size int) (tooSlow bool) {
	hostOverShare := o.conn.addHostOutput(size)
	serverFull := o.conn.shared.addOutput(size)
	if hostOverShare {
		return true
	}

	// A full server closes only the connections that are over their own limit.
	return serverFull && o.queuedReplyBytes > o.conn.cfg.MaxQueued
}

// drive writes batches until the queue is empty, the socket is full or maxRounds is reached. The
// caller must be the driver, and loses that role on return.
func (o *output) drive() {
	takenBytes := 0
	for range maxRounds {
		if !o.nextBatch() {
			return
		}

		// Encrypting more would keep the sender from its own work for too long.
		takenBytes += o.batchBytes
		if takenBytes > tlsBatchBytes && o.conn.tls.Load() != nil {
			break
		}
		if !o.tryWrite() {
			break
		}
	}

	// A flusher takes over the rest. It is added under mu, so that none is added after abort.
	o.mu.Lock()
	ended := o.err != nil
	if !ended {
		o.conn.flushWait.Add(1)
	}
	o.mu.Unlock()

	if ended {
		// With nothing left to write, nextBatch drops the batch and gives up the driver's role.
		o.vecs = nil
		o.nextBatch()
		return
	}
	go o.flush()
}

// nextBatch takes a batch off the queue once the previous batch is written. It returns false if
// there is none, in which case the caller is no longer the driver.
func (o *output) nextBatch() bool {
	batchUnfinished := len(o.vecs) > 0
	if batchUnfinished {
		return true
	}

	written := o.batch
	for i := range written {
		written[i].drop()
	}
	if o.encrypted != nil {
		buffers.Put(o.encrypted)
		o.encrypted = nil
		clear(o.vecsArray)
	}

	o.mu.Lock()
	repliesBefore := o.queuedReplyBytes
	o.queuedBytes -= o.batchBytes
	o.queuedReplyBytes -= o.batchReplyBytes
	o.conn.subOutput(o.batchBytes)

	o.takeLocked()
	more := len(o.batch) > 0
	o.hasDriver = more // if false, we no longer own batch once mu is released
	fellTo := func(limit int) bool { return repliesBefore > limit && o.queuedReplyBytes <= limit }
	relieved := fellTo(o.conn.cfg.MaxQueued) || fellTo(smallBytes)
	o.mu.Unlock()

	if relieved {
		// The reader may have paused because of the unread replies.
		o.conn.mu.Lock()
		o.conn.canRead.Broadcast()
		o.conn.mu.Unlock()
	}
	if more {
		o.buildVectors()
	}
	return more
}

// takeLocked moves records from the queue to batch. It takes up to maxBatch records and
// maxBatchBytes, but always takes the first record, however large. The previous batch must be
// finished.
func (o *output) takeLocked() {
	o.batchBytes = 0
	o.batchReplyBytes = 0
	count := 0
	for count < min(len(o.queue), maxBatch) {
		record := &o.queue[count]
		size := record.size()
		batchFull := count > 0 && o.batchBytes+size > maxBatchBytes
		if batchFull {
			break
		}
		o.batchBytes += size
		if !record.isCall {
			o.batchReplyBytes += size
		}
		count++
	}

	o.batch = append(o.batch[:0], o.queue[:count]...)
	rest := copy(o.queue, o.queue[count:])
	clear(o.queue[rest:])
	o.queue = o.queue[:rest]
}

// buildVectors builds the write vectors for batch.
func (o *output) buildVectors() {
	// The vectors point into marks, so it gets room for all of them in advance.
	const minMarks = 8
	o.marks = o.marks[:0]
	if cap(o.marks) < markBytes*len(o.batch) {
		o.marks = make([]byte, 0, markBytes*max(len(o.batch), minMarks))
	}

	o.vecs = o.vecsArray[:0]
	for i := range o.batch {
		record := &o.batch[i]
		start := len(o.marks)
		o.marks = binary.BigEndian.AppendUint32(o.marks, recordMark(record.size()))
		o.vecs = append(o.vecs, o.marks[start:start+markBytes], record.head)
		o.vecs = append(o.vecs, record.tail...)
	}
	o.vecsArray = o.vecs
}

// tryWrite writes as much as the socket accepts without blocking and reports whether the batch is
// finished. A write error finishes the batch too, and closes the connection. With TLS, the batch
// must not exceed tlsBatchBytes.
func (o *output) tryWrite() bool {
	// Only a socket can be written without blocking. Other connections are left to flush.
	if o.conn.raw == nil {
		return false
	}

	if session := o.conn.tls.Load(); session != nil {
		var err error
		o.encrypted, err = o.encrypt(session)
		if err != nil {
			o.fail(err)
			return true
		}
		o.vecs = o.vecsArray[:1]
		o.vecs[0] = o.encrypted
	}

	for len(o.vecs) > 0 {
		if err := o.conn.raw.Write(o.writeOnce); err != nil {
			o.fail(err)
			return true
		}

		consume(&o.vecs, o.writtenBytes)
		if o.writeErr == unix.EAGAIN {
			return false
		}
		if o.writeErr != nil {
			o.fail(o.writeErr)
			return true
		}
	}
	return true
}

// writev writes up to maxVectors vectors with one system call, which it repeats if a signal
// interrupts it. The count is never negative.
func writev(fd int, vecs net.Buffers) (int, error) {
	for {
		n, err := unix.Writev(fd, vecs[:min(len(vecs), maxVectors)])
		if err != unix.EINTR {
			return max(n, 0), err
		}
	}
}

// consume drops the first n bytes of vecs.
func consume(vecs *net.Buffers, n int) {
	rest := *vecs
	for len(rest) > 0 && n >= len(rest[0]) {
		n -= len(rest[0])
		rest[0] = nil
		rest = rest[1:]
	}
	if len(rest) > 0 {
		rest[0] = rest[0][n:]
	}
	*vecs = rest
}

// flush writes the queue from a background goroutine, which acts as the driver. It is used while
// the peer is slow, after a sender has written maxRounds batches, for a large batch with TLS, or if
// the connection is not a socket.
func (o *output) flush() {
	defer o.conn.flushWait.Done()
	stopWatching := o.conn.watchStall(o.conn.plan().Replies, o.conn.bytesAcknowledged)
	defer stopWatching()

	// The loop continues after a failure, because nextBatch must still drop the batch and give up
	// the driver's role.
	for o.nextBatch() {
		timeout := o.conn.cfg.WriteTimeout + time.Duration(o.batchBytes)*time.Second/slowPeerBytesPerSecond
		if err := o.conn.netConn.SetWriteDeadline(time.Now().Add(timeout)); err != nil {
			o.fail(err)
			continue
		}
		if err := o.write(); err != nil {
			o.fail(err)
		}
	}
}

// write writes the entire batch, waiting for the peer as necessary.
func (o *output) write() error {
	if session := o.conn.tls.Load(); session != nil && o.encrypted == nil {
		return o.writeEncrypted(session)
	}

	isSocket := o.conn.raw != nil
	if isSocket {
		if _, err := o.vecs.WriteTo(o.conn.netConn); err != nil {
			return err
		}
		// If the deadline stayed, a send after it would close the connection.
		return o.conn.netConn.SetWriteDeadline(time.Time{})
	}

	// Some connections, such as a link.Conn, take all vectors in one call.
	if writer, ok := o.conn.netConn.(interface{ WriteBuffers([][]byte) error }); ok {
		if err := writer.WriteBuffers(o.vecs); err != nil {
			return err
		}
		clear(o.vecs)
		o.vecs = nil
		return nil
	}

	return o.writePieces(o.conn.netConn, o.batchBytes)
}

// writeEncrypted is like write for a batch that has yet to be encrypted.
func (o *output) writeEncrypted(session *tlsSession) error {
	for len(o.vecs) > 0 {
		records, err := o.encrypt(session)
		if err == nil {
			_, err = o.conn.netConn.Write(records)
		}
		buffers.Put(records)
		if err != nil {
			return err
		}
	}
	return o.conn.netConn.SetWriteDeadline(time.Time{})
}

// encrypt consumes up to tlsBatchBytes of the batch, and returns their TLS records in a buffer of
// package buffers. It never waits for the peer.
func (o *output) encrypt(session *tlsSession) ([]byte, error) {
	session.under.beginBatch()
	err := o.writePieces(session.conn, tlsBatchBytes)
	return session.under.endBatch(), err
}

// writePieces writes up to limit bytes of the batch to a writer that has no writev.
func (o *output) writePieces(w io.Writer, limit int) error {
	for len(o.vecs) > 0 && limit > 0 {
		piece := o.vecs[0]
		if len(piece) < gatherBytes {
			piece = o.gather()
		}
		piece = piece[:min(len(piece), limit)]

		if _, err := w.Write(piece); err != nil {
			return err
		}
		consume(&o.vecs, len(piece))
		limit -= len(piece)
	}
	return nil
}

// gather copies the first vectors into one piece of at most gatherBytes.
func (o *output) gather() []byte {
	if o.gatherBuf == nil {
		o.gatherBuf = make([]byte, 0, gatherBytes)
	}

	o.gatherBuf = o.gatherBuf[:0]
	for _, vec := range o.vecs {
		if len(o.gatherBuf)+len(vec) > gatherBytes {
			break
		}
		o.gatherBuf = append(o.gatherBuf, vec...)
	}
	return o.gatherBuf
}

// fail closes the connection after a write error. The following call to nextBatch drops the rest of
// the batch.
func (o *output) fail(err error) {
	o.vecs = nil
	o.conn.end(err)
}

// abort drops the queue. The driver is responsible for dropping the batch.
func (o *output) abort(err error) {
	o.mu.Lock()
	if o.err == nil {
		o.err = err
	}

	dropped := o.queue
	o.queue = nil
	droppedBytes := 0
	for i := range dropped {
		size := dropped[i].size()
		droppedBytes += size
		if !dropped[i].isCall {
			o.queuedReplyBytes -= size
		}
	}
	o.queuedBytes -= droppedBytes
	o.mu.Unlock()

	o.conn.subOutput(droppedBytes)
	for i := range dropped {
		dropped[i].drop()
	}
}
