package drill

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"hash/crc32"
	"sync"
	"time"

	"holdfast/internal/wire/nfsclient"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/rpc"
)

const (
	// RecordBytes is the size of each write.
	RecordBytes = 4096
	slots       = 256 // record slots in the file, written round robin
	// FilePrefix is the prefix of the name of the file that a drill writes.
	FilePrefix = ".holdfast-drill-"
	holder     = "holder"
	tester     = "tester"
)

// probe writes small records while holding a lock on the whole file. It waits for each record to
// reach stable storage before writing the next.
type probe struct {
	client, other   Client
	file, otherFile File
	name            string
	acks            AckLog

	quit    chan struct{} // closed by stop
	stopped chan struct{} // closed when the writer has exited

	mu       sync.Mutex // guards the fields below
	next     uint64     // number of the next write; all earlier writes are acknowledged
	writeErr error
	failed   []string
}

// newProbe mounts the export twice, creates the file and takes the lock.
func newProbe(ctx context.Context, cfg *Config) (_ *probe, err error) {
	ctx, cancel := context.WithTimeout(ctx, mountTimeout)
	defer cancel()
	var random [6]byte
	_, _ = rand.Read(random[:]) // never fails
	p := &probe{name: FilePrefix + hex.EncodeToString(random[:]), quit: make(chan struct{}), stopped: make(chan struct{})}
	defer func() {
		if err != nil {
			cleanup, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanupTimeout)
			defer cancel()
			err = errors.Join(err, p.close(cleanup))
		}
	}()
	auth, err := p.credentials(ctx, cfg)
	if err != nil {
		return nil, err
	}
	for _, c := range []struct {
		client *Client
		file   *File
		create nfsclient.CreateMode
	}{{&p.client, &p.file, nfsclient.Guarded}, {&p.other, &p.otherFile, nfsclient.NoCreate}} {
		m, err := cfg.Mount(ctx, nfsclient.Config{Address: cfg.Address, From: cfg.From, Export: cfg.Export, Auth: auth})
		if err != nil {
			return nil, explainMount(ctx, cfg, err)
		}
		*c.client = m
		if *c.file, err = m.OpenFile(ctx, m.Root(), p.name, nfsclient.OpenOptions{Create: c.create, Mode: 0o600}); err != nil {
			return nil, explainOpen(cfg, auth, err)
		}
	}
	if err := p.file.Lock(ctx, holder, nfsclient.WriteLock, 0, nfsclient.ToEnd); err != nil {
		return nil, fmt.Errorf("lock the drill's file: %w", err)
	}
	return p, nil
}

// credentials returns the identity that the drill uses: the owner of the export's directory. That
// user can write there and, unlike root, is not squashed unless the export squashes all users.
func (p *probe) credentials(ctx context.Context, cfg *Config) (*rpc.Auth, error) {
	auth := &rpc.Auth{Flavor: rpc.AuthSys, Machine: "holdfast-drill"}
	m, err := cfg.Mount(ctx, nfsclient.Config{Address: cfg.Address, From: cfg.From, Export: cfg.Export, Auth: auth})
	if err != nil {
		return nil, explainMount(ctx, cfg, err)
	}
	attr, err := m.GetAttr(ctx, m.Root())
	if err := errors.Join(err, m.Close(ctx)); err != nil {
		return nil, fmt.Errorf("get the attributes of %s: %w", cfg.Export, err)
	}
	auth.UID = attr.UID
	auth.GID = attr.GID
	return auth, nil
}

func explainOpen(cfg *Config, auth *rpc.Auth, err error) error {
	var status nfsstatus.Status
	if !errors.As(err, &status) {
		return fmt.Errorf("create a file in %s: %w", cfg.Export, err)
	}
	switch status {
	case nfsstatus.ErrROFS:
		return fmt.Errorf("%s is read-only for this machine: give its address the option rw in the export's clients, or choose another export with --export: %w", cfg.Export, err)
	case nfsstatus.ErrAccess, nfsstatus.ErrPerm:
		return fmt.Errorf("this machine may not write to %s as user %d, the owner of its directory: the export rules map that user to another (root_squash, all_squash). Give this machine no_root_squash, or choose another export with --export: %w",
			cfg.Export, auth.UID, err)
	}
	return fmt.Errorf("create a file in %s: %w", cfg.Export, err)
}

// record returns the content of write number n.
func record(n uint64) []byte {
	b := make([]byte, RecordBytes)
	binary.BigEndian.PutUint64(b, n)
	for i := 8; i < RecordBytes-4; i++ {
		b[i] = byte(n) + byte(i)
	}
	binary.BigEndian.PutUint32(b[RecordBytes-4:], crc32.ChecksumIEEE(b[:RecordBytes-4]))
	return b
}

func slotOffset(n uint64) uint64 { return n % slots * RecordBytes }

// start starts the writer, which runs until stop is called, a write fails, or ctx is done.
func (p *probe) start(ctx context.Context, timeout time.Duration) {
	go func() {
		defer close(p.stopped)
		for {
			select {
			case <-p.quit:
				return
			default:
			}
			begin := time.Now()
			if err := p.write(ctx, timeout); err != nil {
				p.mu.Lock()
				p.writeErr = err
				p.mu.Unlock()
				return
			}
			p.acks.Add(begin, time.Now())
		}
	}()
}

func (p *probe) write(ctx context.Context, timeout time.Duration) error {
	n := p.written()
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	if err := p.file.Write(ctx, record(n), slotOffset(n)); err != nil {
		if errors.Is(ctx.Err(), context.DeadlineExceeded) {
			return fmt.Errorf("a write was not acknowledged within %v: %w", timeout, err)
		}
		return fmt.Errorf("a write failed: %w", err)
	}
	p.mu.Lock()
	p.next = n + 1
	p.mu.Unlock()
	return nil
}

// written returns how many writes were acknowledged.
func (p *probe) written() uint64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.next
}

// runFor waits for the next acknowledged write and then lets the writer run for d. It reports
// whether the writer has stopped in the meantime.
func (p *probe) runFor(ctx context.Context, d time.Duration) (stopped bool) {
	for before := p.acks.count(); p.acks.count() == before; {
		select {
		case <-p.stopped:
			return true
		case <-p.acks.more.Next():
		}
	}
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-p.stopped:
		return true
	case <-ctx.Done():
		return true
	case <-t.C:
		return false
	}
}

// stop waits for the writer to finish its current write, and returns the error that stopped it
// early, if any.
func (p *probe) stop() error {
	close(p.quit)
	<-p.stopped
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.writeErr
}

func (p *probe) fail(format string, args ...any) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.failed = append(p.failed, fmt.Sprintf(format, args...))
}

func (p *probe) failures() []string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.failed
}

// testLock checks from another client that the lock is held.
func (p *probe) testLock(ctx context.Context) {
	err := p.otherFile.TestLock(ctx, tester, nfsclient.ReadLock, 0, RecordBytes)
	switch {
	case err == nil:
		p.fail("a lock was lost: another client could take it")
	case !errors.Is(err, nfsstatus.ErrDenied):
		p.fail("test the lock: %v", err)
	}
}

// verify releases the lock and reads back the acknowledged writes through the other client.
func (p *probe) verify(ctx context.Context, timeout time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	p.testLock(ctx)
	if err := p.file.Unlock(ctx, holder, 0, nfsclient.ToEnd); err != nil {
		p.fail("release the lock: %v", err)
	}
	next := p.written()
	got := make([]byte, RecordBytes)
	// The write after the last acknowledged one may have been interrupted, so its slot may hold
	// either record.
	for n := next - min(next, slots-1); n < next; n++ {
		read, _, err := p.otherFile.Read(ctx, got, slotOffset(n))
		if err != nil {
			p.fail("read back write number %d: %v", n, err)
			return
		}
		if string(got[:read]) != string(record(n)) {
			p.fail("write number %d was acknowledged but is missing", n)
		}
	}
}

// close removes the file and releases the clients' state on the server. It also works on a partly
// initialized probe.
func (p *probe) close(ctx context.Context) error {
	var errs []error
	for _, f := range []File{p.file, p.otherFile} {
		if f != nil {
			errs = append(errs, f.Close(ctx))
		}
	}
	if p.file != nil {
		errs = append(errs, p.client.Remove(ctx, p.client.Root(), p.name))
	}
	for _, c := range []Client{p.client, p.other} {
		if c != nil {
			errs = append(errs, c.Close(ctx))
		}
	}
	return errors.Join(errs...)
}
