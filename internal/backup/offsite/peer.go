package offsite

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"sync"
	"time"

	"github.com/klauspost/compress/zstd"

	"holdfast/client/api"
	"holdfast/internal/base/limit"
	"holdfast/internal/cluster/config"
	"holdfast/internal/cluster/right"
	"holdfast/internal/network/identity"
	"holdfast/internal/network/link"
	"holdfast/internal/volume/dataset"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/snapdiff"
)

// The protocol between the sides of a mirror consists of three requests to the leader of the other
// volume. Clusters are upgraded separately, so a change needs a new prefix.
var (
	opState  = api.Declare[stateOptions, peerState]("GET /mirror/v1/{volume}", right.Mirror)
	opBegin  = api.Declare[beginRequest, beginResult]("POST /mirror/v1/{volume}", right.Mirror)
	opStream = api.Declare[streamOptions, api.None]("PUT /mirror/v1/{volume}", right.Mirror, api.Upload)
)

const (
	// answerTimeout limits the search for the other side's leader.
	answerTimeout = 10 * time.Second
	// stallTimeout ends a transfer that makes no progress.
	stallTimeout = 3 * time.Minute
	// windowBytes is the history of the compressed stream.
	windowBytes = 1 << 20
	// maxBatchBytes is enough for any batch of Volume.Send, and fits the smallest segment of a log.
	maxBatchBytes = 2 << 20
	// streamBytes is about the memory that each end of a stream needs.
	streamBytes = 2 * (windowBytes + maxBatchBytes)
)

// stateOptions asks for a peerState.
type stateOptions struct {
	Export string `json:"export"`
}

// peerState describes one side of a mirror.
type peerState struct {
	Cluster  string `json:"cluster"`
	ReadOnly bool   `json:"read_only"`
	// Snapshots lists the IDs of the mirror's snapshots, oldest first.
	Snapshots []string `json:"snapshots"`
	// Matches is the ID of the snapshot that the read-only side's files are equal to, if any.
	// Transfer is the ID of the snapshot that is being received.
	Matches  string `json:"matches"`
	Transfer string `json:"transfer"`
	// Changed means that a read-only side has changes from its writable time that are in no
	// snapshot.
	Changed bool `json:"changed"`
}

// beginRequest prepares the other side for the changes from Base to Target.
type beginRequest struct {
	Export string `json:"export"`
	Base   string `json:"base"`
	Target string `json:"target"`
	// Bytes and Files are the usage of Target, so that a transfer that cannot fit does not begin.
	Bytes uint64 `json:"bytes"`
	Files uint64 `json:"files"`
}

// errOverQuota means that the other side has no room for a snapshot. A later one may fit.
var errOverQuota = errors.New("the other cluster refuses the changes")

// errFull means that the other side has run out of space during a transfer.
var errFull = errors.New("the other cluster has no room")

// beginResult says where a transfer continues, or that the other side has the snapshot already.
type beginResult struct {
	Cursor   []byte `json:"cursor"`
	Complete bool   `json:"complete"`
}

// streamOptions describe the snapshot in a request's body. That is a Zstandard stream of batches,
// each preceded by its length (u32, big-endian). The length 0 ends the transfer.
type streamOptions struct {
	Export string `json:"export"`
	Target string `json:"target"`
	Name   string `json:"name"`
	Time   uint64 `json:"time"`
}

// peer is the leader of the other side.
type peer struct {
	conn           *api.Conn
	volume, export string
	state          peerState
}

// errUnreachable means that no node of the other side responds, so that it may be lost.
var errUnreachable = errors.New("the other cluster's volume is not reachable")

// withPeer finds the other side's leader, and calls use.
func (m *mirrorJob) withPeer(ctx context.Context, use func(leader *peer) error) error {
	if len(m.spec.To) == 0 {
		return conflict("the mirror names no cluster to send to: run `holdfast mirror set --to`")
	}

	creds, err := m.Host.mirrorCredentials(m.spec.CertificateFile)
	if err != nil {
		return err
	}

	peers := make([]peer, len(m.spec.To))
	for i, address := range m.spec.To {
		conn := connect(config.WithPort(address), creds)
		defer conn.Close()
		peers[i] = peer{
			conn:   conn,
			volume: cmp.Or(m.spec.ToVolume, m.Spec().Name),
			export: cmp.Or(m.spec.ToExport, m.spec.Export),
		}
	}

	p, err := findLeader(ctx, peers)
	if err != nil {
		return err
	}
	return use(p)
}

// connect returns a connection to a node of the other cluster. It uses package link, which unlike
// package client notices within seconds that a node has died during an upload.
func connect(address string, creds *identity.Credentials) *api.Conn {
	dialer := &link.Dialer{Creds: creds}
	return api.NewConn("the node at "+address, "" /* by */, func(ctx context.Context) (net.Conn, error) {
		const anyNode = 0
		conn, err := dialer.Dial(ctx, address, anyNode, link.ProtoAPI)
		if err != nil {
			return nil, err
		}

		// A witness has a certificate of that cluster too, but must not get its data.
		if err := conn.Peer().RefuseWitness(); err != nil {
			conn.Close()
			return nil, err
		}
		return conn, nil
	})
}

// findLeader returns the peer that leads the other volume, with its state filled in. It asks all
// nodes at once, because a dead one does not refuse connections. During an election, it asks again.
func findLeader(ctx context.Context, peers []peer) (*peer, error) {
	ctx, cancel := context.WithTimeout(ctx, answerTimeout)
	defer cancel()

	// The first node that answers for the volume ends the search, even with a refusal.
	var leader *peer
	var leaderErr error
	var found sync.Once

	var asking sync.WaitGroup
	errs := make([]error, len(peers))
	for i := range peers {
		node := &peers[i]
		ask := func() (done bool, err error) {
			node.state, err = opState.CallNamed(ctx, node.conn, node.volume, stateOptions{Export: node.export})
			// The end of the search must not hide what the node has said before.
			if errs[i] == nil || ctx.Err() == nil {
				errs[i] = err
			}

			if err == nil || refusal(err) != nil {
				found.Do(func() {
					leader = node
					leaderErr = refusal(errs[i])
				})
				cancel()
			}

			// Only a node that says that it does not lead is asked again, since it may be elected.
			return api.HTTPStatus(err) != http.StatusMisdirectedRequest, nil
		}
		asking.Go(func() {
			_ = retry(ctx, ask) // errs has the outcome
		})
	}
	asking.Wait()

	if leader == nil {
		return nil, errNoLeader(errs)
	}
	return leader, leaderErr
}

// errNoLeader explains why no leader was found, given the error of each node. It is an
// errUnreachable only if no node has shown a sign of running.
func errNoLeader(errs []error) error {
	for _, err := range errs {
		if responded := api.HTTPStatus(err) != 0; responded {
			return fmt.Errorf("the other cluster responds, but no leader of its volume does: %v; "+
				"check that `to` lists all its data nodes", err)
		}
		if !isSilence(err) {
			return wrapRemote(err)
		}
	}
	return fmt.Errorf("%w: %v", errUnreachable, errs[0])
}

// isSilence reports whether a request has failed without a sign of a running node. A failed TLS
// handshake, for example, is such a sign.
func isSilence(err error) bool {
	if errors.Is(err, identity.ErrRefused) || errors.Is(err, identity.ErrNewKeys) {
		return false
	}
	if opErr, ok := errors.AsType[*net.OpError](err); ok {
		// Package tls reports its alerts under these two names.
		isTLSAlert := opErr.Op == "remote error" || opErr.Op == "local error"
		return !isTLSAlert
	}

	_, isNetErr := errors.AsType[net.Error](err)
	return isNetErr || errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF)
}

// refusal returns an error if err is a final response, which asking another node would not change.
func refusal(err error) error {
	status := api.HTTPStatus(err) // 0 without a response
	if status == 0 || status == http.StatusMisdirectedRequest || status == http.StatusServiceUnavailable {
		return nil
	}
	return wrapRemote(err)
}

// wrapRemote gives an error of the other cluster the HTTP status 502, because its own status would
// be mistaken for this cluster's. It returns nil for nil.
func wrapRemote(err error) error {
	if err == nil {
		return nil
	}
	return api.Errorf(http.StatusBadGateway, "the other cluster: %v", err)
}

// begin prepares the other side for the changes from base to target, and learns where to continue.
func (p *peer) begin(ctx context.Context, base string, target *dataset.Snapshot) (beginResult, error) {
	ctx, cancel := context.WithTimeout(ctx, stallTimeout)
	defer cancel()

	request := beginRequest{
		Export: p.export,
		Base:   base,
		Target: target.ID,
		Bytes:  target.Usage.Bytes,
		Files:  target.Usage.Files,
	}
	result, err := opBegin.CallNamed(ctx, p.conn, p.volume, request)
	if api.HTTPStatus(err) == http.StatusInsufficientStorage {
		return result, fmt.Errorf("%w: %v", errOverQuota, err)
	}
	return result, wrapRemote(err)
}

// stream sends the batches that produce writes, and returns when the other side has the snapshot.
func (p *peer) stream(
	ctx context.Context,
	target schema.SnapshotSpec,
	throttle *limit.Throttle,
	produce func(ctx context.Context, write func(*snapdiff.Batch) error) error,
) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	stalled := time.AfterFunc(stallTimeout, func() { cancel(fmt.Errorf("no progress for %v", stallTimeout)) })
	defer stalled.Stop()

	reader, writer := io.Pipe()
	answer := make(chan error, 1)
	go func() {
		options := streamOptions{Export: p.export, Target: target.ID, Name: target.Name, Time: uint64(target.Time)}
		body, err := opStream.Open(ctx, p.conn, p.volume, options, reader)
		if err == nil {
			body.Close()
		}
		reader.Close() // if the request has ended early, the writer is blocked on the pipe
		answer <- err
	}()
	stop := context.AfterFunc(ctx, func() { reader.Close() })
	defer stop()

	paced := writerFunc(func(data []byte) (int, error) {
		return throttle.Write(ctx, data, func(piece []byte, _ bool) error {
			_, err := writer.Write(piece)
			return err
		})
	})

	// Even at the lowest rate, the largest batch passes well within stallTimeout.
	err := writeBatches(paced, func(write func(*snapdiff.Batch) error) error {
		// Only waiting for the other side counts. This side may read for long between two batches.
		stalled.Stop()
		defer stalled.Reset(stallTimeout)
		return produce(ctx, func(batch *snapdiff.Batch) error {
			stalled.Reset(stallTimeout)
			defer stalled.Stop()
			return write(batch)
		})
	})
	writer.CloseWithError(err)
	answerErr := <-answer

	// A closed pipe only means that the request has ended, and the answer says why.
	failedHere := err != nil && !errors.Is(err, io.ErrClosedPipe)
	if failedHere || answerErr == nil {
		return err
	}
	if api.HTTPStatus(answerErr) == http.StatusInsufficientStorage {
		return fmt.Errorf("%w: %v", errFull, answerErr)
	}
	return wrapRemote(answerErr)
}

// writerFunc implements io.Writer.
type writerFunc func(data []byte) (int, error)

func (f writerFunc) Write(data []byte) (int, error) { return f(data) }

// writeBatches encodes what produce writes; see streamOptions. It ends the stream only on success.
func writeBatches(w io.Writer, produce func(write func(*snapdiff.Batch) error) error) error {
	encoder, err := zstd.NewWriter(w, zstd.WithEncoderConcurrency(1), zstd.WithWindowSize(windowBytes),
		zstd.WithEncoderLevel(zstd.SpeedFastest))
	if err != nil {
		return err
	}

	err = produce(func(batch *snapdiff.Batch) error { return writeFrame(encoder, batch.Encode()) })
	if err != nil {
		return err
	}

	endErr := writeFrame(encoder, nil) // an empty frame marks the end
	closeErr := encoder.Close()
	if endErr != nil {
		return endErr
	}
	return closeErr
}

// writeFrame writes a payload after its length, and flushes both.
func writeFrame(encoder *zstd.Encoder, payload []byte) error {
	length := binary.BigEndian.AppendUint32(nil, uint32(len(payload)))
	_, err := encoder.Write(length)
	if err == nil {
		_, err = encoder.Write(payload)
	}

	flushErr := encoder.Flush()
	if err != nil {
		return err
	}
	return flushErr
}

// readBatches passes the batches of a stream to yield. It returns nil only if the stream was
// complete.
func readBatches(r io.Reader, yield func(*snapdiff.Batch) error) error {
	decoder, err := zstd.NewReader(r, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxWindow(8*windowBytes))
	if err != nil {
		return err
	}
	defer decoder.Close()

	for {
		batch, end, err := readBatch(decoder)
		if err != nil {
			return api.Errorf(http.StatusBadRequest, "read the changes: %v", err)
		}
		if end {
			return nil
		}
		if err := yield(batch); err != nil {
			return err
		}
	}
}

// readBatch reads the next batch of a decompressed stream, or the mark of its end.
func readBatch(stream io.Reader) (batch *snapdiff.Batch, end bool, err error) {
	var length uint32
	if err := binary.Read(stream, binary.BigEndian, &length); err != nil {
		return nil, false, err
	}
	if length == 0 {
		return nil, true, nil
	}
	if length > maxBatchBytes {
		return nil, false, fmt.Errorf("a batch of %d bytes is too large", length)
	}

	payload := make([]byte, length)
	if _, err := io.ReadFull(stream, payload); err != nil {
		return nil, false, err
	}
	batch, err = snapdiff.DecodeBatch(payload)
	return batch, false, err
}
