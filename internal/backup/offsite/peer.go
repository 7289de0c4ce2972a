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
	// Matches is Dataset.Matches, and Transfer is the ID of the snapshot that is being received.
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

// withPeer finds the other side's leader, and calls f.
func (m *mirrorJob) withPeer(ctx context.Context, f func(p *peer) error) error {
	if len(m.spec.To) == 0 {
		return conflict("the mirror names no cluster to send to: run `holdfast mirror set --to`")
	}
	bundle, err := m.Host.secret(m.spec.CertificateFile)
	if err != nil {
		return err
	}
	creds, err := identity.ParseBundle(bundle)
	if err != nil {
		return fmt.Errorf("%s: %w", m.spec.CertificateFile, err)
	}
	peers := make([]peer, len(m.spec.To))
	for i, address := range m.spec.To {
		c := connect(config.WithPort(address), creds)
		defer c.Close()
		peers[i] = peer{conn: c, volume: cmp.Or(m.spec.ToVolume, m.Spec().Name), export: cmp.Or(m.spec.ToExport, m.spec.Export)}
	}
	p, err := findLeader(ctx, peers)
	if err != nil {
		return err
	}
	return f(p)
}

// connect uses package link, which unlike package client notices within seconds that a node has
// died during an upload.
func connect(address string, creds *identity.Credentials) *api.Conn {
	dialer := &link.Dialer{Creds: creds}
	return api.NewConn("the node at "+address, "", func(ctx context.Context) (net.Conn, error) {
		conn, err := dialer.Dial(ctx, address, 0, link.ProtoAPI)
		if err != nil {
			return nil, err
		}
		if err := conn.Peer().RefuseWitness(); err != nil {
			conn.Close()
			return nil, err
		}
		return conn, nil
	})
}

// findLeader asks all nodes at once, because a dead one does not refuse connections. During an
// election, it asks again.
func findLeader(ctx context.Context, peers []peer) (leader *peer, _ error) {
	ctx, cancel := context.WithTimeout(ctx, answerTimeout)
	defer cancel()
	var asking sync.WaitGroup
	var found sync.Once
	errs := make([]error, len(peers))
	for i := range peers {
		asking.Go(func() {
			p := &peers[i]
			_ = retry(ctx, func() (_ bool, err error) { // errs has the outcome
				p.state, err = opState.CallNamed(ctx, p.conn, p.volume, stateOptions{p.export})
				if errs[i] == nil || ctx.Err() == nil {
					errs[i] = err
				}
				if err == nil || refusal(err) != nil {
					found.Do(func() { leader = p })
					cancel()
				}
				return api.HTTPStatus(err) != http.StatusMisdirectedRequest, nil
			})
		})
	}
	asking.Wait()
	for i := range peers {
		if leader == &peers[i] {
			return leader, refusal(errs[i])
		}
	}
	for _, err := range errs {
		if api.HTTPStatus(err) != 0 {
			return nil, fmt.Errorf("the other cluster responds, but no leader of its volume does: %v; check that `to` lists all its data nodes", err)
		} else if !isSilence(err) {
			return nil, remote(err)
		}
	}
	return nil, fmt.Errorf("%w: %v", errUnreachable, errs[0])
}

// isSilence reports whether a request has failed without a sign of a running node. A failed TLS
// handshake, for example, is such a sign.
func isSilence(err error) bool {
	if errors.Is(err, identity.ErrRefused) || errors.Is(err, identity.ErrCertificate) {
		return false
	} else if op, ok := errors.AsType[*net.OpError](err); ok {
		return op.Op != "remote error" && op.Op != "local error" // these are alerts of TLS
	}
	_, ok := errors.AsType[net.Error](err)
	return ok || errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF)
}

// refusal returns an error if err is the other side's last word.
func refusal(err error) error {
	if s := api.HTTPStatus(err); s == 0 || s == http.StatusMisdirectedRequest || s == http.StatusServiceUnavailable {
		return nil
	}
	return remote(err)
}

// remote hides an error's status, which would be mistaken for this cluster's.
func remote(err error) error {
	if err == nil {
		return nil
	}
	return api.Errorf(http.StatusBadGateway, "the other cluster: %v", err)
}

func (p *peer) begin(ctx context.Context, base string, target *dataset.Snapshot) (beginResult, error) {
	ctx, cancel := context.WithTimeout(ctx, stallTimeout)
	defer cancel()
	res, err := opBegin.CallNamed(ctx, p.conn, p.volume, beginRequest{p.export, base, target.ID, target.Usage.Bytes, target.Usage.Files})
	if api.HTTPStatus(err) == http.StatusInsufficientStorage {
		return res, fmt.Errorf("%w: %v", errOverQuota, err)
	}
	return res, remote(err)
}

// stream sends the batches that produce writes, and returns when the other side has the snapshot.
func (p *peer) stream(ctx context.Context, target schema.SnapshotSpec, produce func(ctx context.Context, write func(*snapdiff.Batch) error) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	stalled := time.AfterFunc(stallTimeout, func() { cancel(fmt.Errorf("no progress for %v", stallTimeout)) })
	defer stalled.Stop()
	from, to := io.Pipe()
	answer := make(chan error, 1)
	go func() {
		o := streamOptions{p.export, target.ID, target.Name, uint64(target.Time)}
		body, err := opStream.Open(ctx, p.conn, p.volume, o, from)
		if err == nil {
			body.Close()
		}
		from.Close()
		answer <- err
	}()
	defer context.AfterFunc(ctx, func() { from.Close() })()
	err := writeBatches(to, func(write func(*snapdiff.Batch) error) error {
		return produce(ctx, func(b *snapdiff.Batch) error {
			stalled.Reset(stallTimeout)
			return write(b)
		})
	})
	to.CloseWithError(err)
	if refused := <-answer; err == nil || errors.Is(err, io.ErrClosedPipe) {
		if api.HTTPStatus(refused) == http.StatusInsufficientStorage {
			return fmt.Errorf("%w: %v", errFull, refused)
		}
		return cmp.Or(remote(refused), err)
	}
	return err
}

func writeBatches(w io.Writer, produce func(write func(*snapdiff.Batch) error) error) error {
	z, err := zstd.NewWriter(w, zstd.WithEncoderConcurrency(1), zstd.WithWindowSize(windowBytes), zstd.WithEncoderLevel(zstd.SpeedFastest))
	if err != nil {
		return err
	}
	frame := func(b []byte) error {
		_, err := z.Write(binary.BigEndian.AppendUint32(nil, uint32(len(b))))
		if err == nil {
			_, err = z.Write(b)
		}
		return cmp.Or(err, z.Flush())
	}
	if err = produce(func(b *snapdiff.Batch) error { return frame(b.Encode()) }); err == nil {
		err = cmp.Or(frame(nil), z.Close())
	}
	return err
}

// readBatches returns nil only if the stream was complete.
func readBatches(r io.Reader, yield func(*snapdiff.Batch) error) error {
	z, err := zstd.NewReader(r, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxWindow(8*windowBytes))
	if err != nil {
		return err
	}
	defer z.Close()
	for {
		var n uint32
		var b []byte
		var batch *snapdiff.Batch
		if err = binary.Read(z, binary.BigEndian, &n); err == nil && n == 0 {
			return nil
		}
		if err == nil && n > maxBatchBytes {
			err = fmt.Errorf("a batch of %d bytes is too large", n)
		}
		if err == nil {
			b = make([]byte, n)
			_, err = io.ReadFull(z, b)
		}
		if err == nil {
			batch, err = snapdiff.DecodeBatch(b)
		}
		if err != nil {
			return api.Errorf(http.StatusBadRequest, "read the changes: %v", err)
		}
		if err := yield(batch); err != nil {
			return err
		}
	}
}
