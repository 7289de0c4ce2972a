package transport

import (
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"sync"
	"time"

	"holdfast/internal/base/buffers"
	"holdfast/internal/network/link"
)

// A TLS connection is encrypted by one core and decrypted by one core, which on a fast link limits
// the large writes of all volumes together. A busy bulk lane therefore opens a side connection, and
// sends the second half of each large frame on it:
//
//	lane's connection: splitFlag | length u32, side ID u64, the first length/2 bytes
//	side connection:   the rest of the message
//
// Both nodes finish one frame before they start the next, so messages stay in order and need no
// more memory. The halves of different frames cannot be joined: the acceptor gives each side
// connection a new ID after the hello, the dialer uses that ID on only one connection of the lane,
// and the acceptor closes that connection if a half is missing.
const (
	splitFlag   = 1 << 31
	sideIDBytes = 8

	// minSplitBytes is the size from which a frame repays waking a second goroutine on each node.
	minSplitBytes = 256 << 10
	// A lane is busy if it sends defaultBusyBytes in such frames within busyPeriod. On a slower
	// link, a second connection would only lengthen the queues that heartbeats have to pass.
	defaultBusyBytes = 32 << 20
	busyPeriod       = time.Second
	// retireAfter is the least time for which a side connection stays open after its last use.
	retireAfter = 10 * time.Second
	// orphanTimeout is how long a second half waits for the start of its frame, which never comes
	// if the lane's connection has broken.
	orphanTimeout = helloTimeout
)

// errSideClosed means that the second half of a frame cannot arrive.
var errSideClosed = errors.New("transport: the side connection is closed")

// AllowSplitting lets the transport split large frames between two connections. It must not be
// called before the cluster has reached clusterversion.SplitFrames. Such frames are always
// accepted.
func (t *Transport) AllowSplitting() { t.maySplit.Store(true) }

// splitter owns the side connection that belongs to one connection of a lane.
type splitter struct {
	peer    *peer
	primary *link.Conn
	ctx     context.Context // ends with primary

	mu          sync.Mutex
	running     bool          // the side connection is open or being dialed
	side        *outgoingSide // nil unless it is open
	busyUntil   time.Time     // frames are split until then
	periodStart time.Time
	periodBytes int
}

// outgoingSide is the dialer's end of a side connection.
type outgoingSide struct {
	conn *link.Conn
	id   [sideIDBytes]byte
}

// sideFor returns the side connection for a frame of the given size, or nil if the frame must be
// sent whole. If the frame makes the lane busy, a side connection is dialed for later frames.
func (s *splitter) sideFor(frameBytes int) *outgoingSide {
	if frameBytes < minSplitBytes || !s.peer.transport.maySplit.Load() || s.primary.UsesSmallSegments() {
		return nil
	}

	s.mu.Lock()
	defer s.mu.Unlock()

	if time.Since(s.periodStart) >= busyPeriod {
		s.periodStart = time.Now()
		s.periodBytes = 0
	}
	busyBytes := s.peer.transport.busyBytes
	wasBusy := s.periodBytes >= busyBytes
	s.periodBytes += frameBytes
	isBusy := s.periodBytes >= busyBytes
	if isBusy {
		s.busyUntil = time.Now().Add(2 * busyPeriod) // This covers the whole next period.
	}

	// A failed dial is not repeated within the same period.
	if isBusy && !wasBusy && !s.running {
		s.running = true
		// The lane does not wait for this goroutine, whose hello must not delay a reconnection.
		s.peer.transport.wg.Go(s.run)
	}

	if time.Now().After(s.busyUntil) {
		return nil
	}
	return s.side
}

// run opens the side connection, and keeps it until it is unused or either connection ends.
func (s *splitter) run() {
	defer func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.running = false
	}()

	t := s.peer.transport
	conn, err := t.dialWithFallback(s.ctx, s.peer, t.cfg.Dial, s.peer.address(), kindSide)
	if err != nil {
		t.cfg.Logger.Debug("cannot connect to a peer", "peer", s.peer.id, "kind", kindSide.String(), "err", err)
		return
	}
	defer conn.Close()
	if conn.UsesSmallSegments() {
		return // It would keep them after the path has recovered.
	}

	stopClose := context.AfterFunc(s.ctx, func() { _ = conn.Close() })
	defer stopClose()

	side := &outgoingSide{conn: conn}
	if _, err := io.ReadFull(conn, side.id[:]); err != nil {
		return
	}

	s.mu.Lock()
	s.side = side
	s.mu.Unlock()

	// The peer sends nothing more, so a read returns at its deadline or when the connection ends.
	for {
		_ = conn.SetReadDeadline(time.Now().Add(retireAfter)) // If this fails, so does the read.
		_, err := conn.Read(make([]byte, 1))
		broken := !errors.Is(err, os.ErrDeadlineExceeded)

		s.mu.Lock()
		unusedFor := time.Since(s.busyUntil)
		ends := broken || unusedFor >= retireAfter
		if ends {
			s.side = nil
		}
		s.mu.Unlock()

		// Halves of frames are probably lost, and the peer may take seconds to notice that. After a
		// timeout, the lane no longer counts as busy, and is ended by its own timeouts.
		if broken && unusedFor < 0 {
			_ = s.primary.Close()
		}
		if ends {
			return
		}
	}
}

// write sends whole frames, of which it splits the last. That one has frameBytes bytes, and starts
// at bufs[start].
func (s *outgoingSide) write(primary *link.Conn, bufs [][]byte, start, frameBytes int) error {
	length := frameBytes - frameHeaderBytes
	head := binary.BigEndian.AppendUint32(nil, splitFlag|uint32(length))
	head = append(head, s.id[:]...)

	first, second := cutBuffers(bufs[start:], frameHeaderBytes+length/2)
	first[0] = first[0][frameHeaderBytes:]
	first = slices.Concat(bufs[:start], [][]byte{head}, first)

	sideResult := make(chan error, 1)
	go s.writeHalf(second, sideResult)
	err := primary.WriteBuffers(first)
	return errors.Join(err, <-sideResult)
}

func (s *outgoingSide) writeHalf(bufs [][]byte, result chan<- error) {
	result <- s.conn.WriteBuffers(bufs)
}

// cutBuffers returns new lists of the first n bytes of bufs and of the rest. n must not exceed the
// total size.
func cutBuffers(bufs [][]byte, n int) (before, after [][]byte) {
	i := 0
	for n > len(bufs[i]) {
		n -= len(bufs[i])
		i++
	}

	before = slices.Clone(bufs[:i+1])
	before[i] = bufs[i][:n]
	after = slices.Clone(bufs[i:])
	after[0] = bufs[i][n:]
	return before, after
}

// incomingSide is the acceptor's end of a side connection.
type incomingSide struct {
	id     uint64
	conn   io.Closer
	halves chan half     // holds at most one
	closed chan struct{} // closed when no further half is read
}

// half is a request to fill buf from a side connection, and then to close filled.
type half struct {
	buf    []byte
	filled chan struct{}
}

// serveSide reads the second halves of the peer's frames until the connection closes.
func (p *peer) serveSide(conn io.WriteCloser, reader *bufio.Reader) error {
	side := &incomingSide{
		id:     p.transport.lastSideID.Add(1),
		conn:   conn,
		halves: make(chan half, 1),
		closed: make(chan struct{}),
	}
	defer close(side.closed)

	// A peer uses one side connection at a time, so it has abandoned any earlier one.
	if abandoned := p.side.Swap(side); abandoned != nil {
		_ = abandoned.conn.Close()
	}
	defer p.side.CompareAndSwap(side, nil)
	if _, err := conn.Write(binary.BigEndian.AppendUint64(nil, side.id)); err != nil {
		return err
	}

	for {
		// Waiting for data first is how the end of an idle connection is noticed.
		if _, err := reader.Peek(1); err != nil {
			return err
		}

		select {
		case next := <-side.halves:
			if _, err := io.ReadFull(reader, next.buf); err != nil {
				return err
			}
			close(next.filled)
		case <-time.After(orphanTimeout):
			return nil
		case <-p.ctx.Done():
			return nil
		}
	}
}

// readFrame reads a frame that the peer may have split, and returns its content in a buffer of its
// own.
func (p *peer) readFrame(reader *bufio.Reader) ([]byte, error) {
	word, err := reader.Peek(frameHeaderBytes)
	if err != nil {
		return nil, err
	}
	if binary.BigEndian.Uint32(word)&splitFlag == 0 {
		return readFrame(reader, MaxFrameBytes)
	}

	var head [frameHeaderBytes + sideIDBytes]byte
	if _, err := io.ReadFull(reader, head[:]); err != nil {
		return nil, err
	}
	length := binary.BigEndian.Uint32(head[:]) &^ splitFlag
	if length < messageHeaderBytes || length > MaxFrameBytes {
		return nil, fmt.Errorf("%w: a split frame of %d bytes", ErrBadFrame, length)
	}

	side := p.side.Load()
	if side == nil || side.id != binary.BigEndian.Uint64(head[frameHeaderBytes:]) {
		return nil, errSideClosed
	}
	return side.join(reader, int(length))
}

// join reads both halves of a message of length bytes at the same time.
func (s *incomingSide) join(primary io.Reader, length int) ([]byte, error) {
	// After an error, the buffer must not be recycled, because serveSide may still be filling it.
	frame := buffers.Get(length)
	second := half{buf: frame[length/2:], filled: make(chan struct{})}
	select {
	case s.halves <- second:
	case <-s.closed:
		return nil, errSideClosed
	}

	if _, err := io.ReadFull(primary, frame[:length/2]); err != nil {
		return nil, fmt.Errorf("read a frame: %w", err)
	}
	select {
	case <-second.filled:
	case <-s.closed:
	}

	// The connection may have closed right after a complete half.
	select {
	case <-second.filled:
		return frame, nil
	default:
		return nil, errSideClosed
	}
}
