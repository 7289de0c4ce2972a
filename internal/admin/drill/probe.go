package drill

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"hash/crc32"
	"path"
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
	// holder owns the probe's lock, and tester is the owner with which the other client tests it.
	holder = "holder"
	tester = "tester"
)

// probe writes small records while holding a lock on the whole file. It waits for each record to
// reach stable storage before writing the next.
type probe struct {
	client, otherClient Client
	file, otherFile     File
	name                string
	acks                AckLog

	quit    chan struct{} // closed by stop
	stopped chan struct{} // closed when the writer has exited

	mu           sync.Mutex // guards the fields below
	nextWrite    uint64     // number of the next write; all earlier writes are acknowledged
	writeErr     error
	failureTexts []string
}

// newProbe mounts the export twice, creates the file and takes the lock. The second client is for
// checking the first one's lock and data.
func newProbe(ctx context.Context, cfg *Config) (_ *probe, err error) {
	ctx, cancel := context.WithTimeout(ctx, mountTimeout+cfg.Slack)
	defer cancel()

	created := &probe{
		name:    randomName(),
		quit:    make(chan struct{}),
		stopped: make(chan struct{}),
	}
	defer func() {
		if err != nil {
			cleanup, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanupTimeout+cfg.Slack)
			defer cancel()
			err = errors.Join(err, created.close(cleanup))
		}
	}()

	auth, err := created.credentials(ctx, cfg)
	if err != nil {
		return nil, err
	}

	created.client, created.file, err = mountAndOpen(ctx, cfg, auth, created.name, nfsclient.Guarded)
	if err != nil {
		return nil, err
	}
	created.otherClient, created.otherFile, err = mountAndOpen(ctx, cfg, auth, created.name, nfsclient.NoCreate)
	if err != nil {
		return nil, err
	}

	if err := created.file.Lock(ctx, holder, nfsclient.WriteLock, 0, nfsclient.ToEnd); err != nil {
		return nil, fmt.Errorf("lock the drill's file: %w", err)
	}
	return created, nil
}

// randomName returns a name for a drill's file or export.
func randomName() string {
	var random [6]byte
	_, _ = rand.Read(random[:]) // never fails
	return FilePrefix + hex.EncodeToString(random[:])
}

// mountAndOpen mounts the export and opens a file in its root. If only the open fails, it still
// returns the client, which the caller must close.
func mountAndOpen(
	ctx context.Context, cfg *Config, auth *rpc.Auth, name string, create nfsclient.CreateMode,
) (Client, File, error) {
	client, err := cfg.Mount(ctx, nfsclient.Config{
		Address: cfg.Address,
		From:    cfg.From,
		Export:  cfg.Export,
		Auth:    auth,
	})
	if err != nil {
		return nil, nil, explainMount(ctx, cfg, err)
	}

	file, err := client.OpenFile(ctx, client.Root(), name, nfsclient.OpenOptions{Create: create, Mode: 0o600})
	if err != nil {
		return client, file, explainOpen(ctx, cfg, auth, err)
	}
	return client, file, nil
}

// credentials returns the identity that the drill uses: the owner of the export's directory. That
// user can write there and, unlike root, is not squashed unless the export squashes all users.
func (p *probe) credentials(ctx context.Context, cfg *Config) (*rpc.Auth, error) {
	auth := &rpc.Auth{Flavor: rpc.AuthSys, Machine: "holdfast-drill"}
	client, err := cfg.Mount(ctx, nfsclient.Config{
		Address: cfg.Address,
		From:    cfg.From,
		Export:  cfg.Export,
		Auth:    auth,
	})
	if err != nil {
		return nil, explainMount(ctx, cfg, err)
	}

	attr, err := client.GetAttr(ctx, client.Root())
	closeErr := client.Close(ctx)
	if err := errors.Join(err, closeErr); err != nil {
		return nil, fmt.Errorf("get the attributes of %s: %w", cfg.Export, err)
	}

	auth.UID = attr.UID
	auth.GID = attr.GID
	return auth, nil
}

// explainOpen adds advice for the administrator to an error from opening the drill's file.
func explainOpen(ctx context.Context, cfg *Config, auth *rpc.Auth, err error) error {
	var status nfsstatus.Status
	if !errors.As(err, &status) {
		return fmt.Errorf("create a file in %s: %w", cfg.Export, err)
	}

	switch status {
	case nfsstatus.ErrROFS:
		return fmt.Errorf("%s is read-only for this machine: give its address the option rw in the export's clients, "+
			"or choose another export with --export: %w", cfg.Export, err)
	case nfsstatus.ErrAccess, nfsstatus.ErrPerm:
		ownExport := path.Join(cfg.NFS4Root, "/drill")
		return squashedError{fmt.Errorf("this machine may not write to %s as user %d, the owner of its directory: "+
			"the export rules map that user to another (root_squash, all_squash). "+
			"Run the drill in an export of its own, with `--export %s`. If that export does not exist yet, "+
			"first run `holdfast export add %s %s --mode 0777 --client '%s:rw'` (%w)",
			cfg.Export, auth.UID, ownExport, cfg.Volume, ownExport, sourceAddr(ctx, cfg), err)}
	}
	return fmt.Errorf("create a file in %s: %w", cfg.Export, err)
}

// record returns the content of a write: its number, a pattern that depends on it, and a checksum.
func record(number uint64) []byte {
	const (
		patternOffset  = 8
		checksumOffset = RecordBytes - crc32.Size
	)

	content := make([]byte, RecordBytes)
	binary.BigEndian.PutUint64(content, number)
	for i := patternOffset; i < checksumOffset; i++ {
		content[i] = byte(number) + byte(i)
	}
	binary.BigEndian.PutUint32(content[checksumOffset:], crc32.ChecksumIEEE(content[:checksumOffset]))
	return content
}

func slotOffset(number uint64) uint64 { return (number % slots) * RecordBytes }

// start starts the writer, which runs until stop is called, a write fails, or ctx is done. timeout
// limits each write.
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

// write writes the next record, and counts it once it is acknowledged.
func (p *probe) write(ctx context.Context, timeout time.Duration) error {
	number := p.ackedWrites()
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	if err := p.file.Write(ctx, record(number), slotOffset(number)); err != nil {
		if errors.Is(ctx.Err(), context.DeadlineExceeded) {
			return fmt.Errorf("a write was not acknowledged within %v: %w", timeout, err)
		}
		return fmt.Errorf("a write failed: %w", err)
	}

	p.mu.Lock()
	p.nextWrite = number + 1
	p.mu.Unlock()
	return nil
}

// ackedWrites returns how many writes were acknowledged.
func (p *probe) ackedWrites() uint64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.nextWrite
}

// runFor waits for the next acknowledged write and then lets the writer run for duration. It
// returns true, and does so early, if the writer stops or ctx ends.
func (p *probe) runFor(ctx context.Context, duration time.Duration) (stopped bool) {
	before := p.acks.count()
	for p.acks.count() == before {
		select {
		case <-p.stopped:
			return true
		case <-p.acks.arrivals.Next():
		}
	}

	timer := time.NewTimer(duration)
	defer timer.Stop()
	select {
	case <-p.stopped:
		return true
	case <-ctx.Done():
		return true
	case <-timer.C:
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
	p.failureTexts = append(p.failureTexts, fmt.Sprintf(format, args...))
}

func (p *probe) failures() []string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.failureTexts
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

	next := p.ackedWrites()
	got := make([]byte, RecordBytes)
	// The file holds only the last record of each slot. One slot is left out: the write after the
	// last acknowledged one may have been interrupted, so its slot may hold either record.
	oldest := next - min(next, slots-1)
	for number := oldest; number < next; number++ {
		read, _, err := p.otherFile.Read(ctx, got, slotOffset(number))
		if err != nil {
			p.fail("read back write number %d: %v", number, err)
			return
		}
		if string(got[:read]) != string(record(number)) {
			p.fail("write number %d was acknowledged but is missing", number)
		}
	}
}

// close removes the file and releases the clients' state on the server. It also works on a partly
// initialized probe.
func (p *probe) close(ctx context.Context) error {
	var errs []error
	for _, file := range []File{p.file, p.otherFile} {
		if file != nil {
			errs = append(errs, file.Close(ctx))
		}
	}

	// The file exists only if the first client has opened it.
	if p.file != nil {
		errs = append(errs, p.client.Remove(ctx, p.client.Root(), p.name))
	}

	for _, client := range []Client{p.client, p.otherClient} {
		if client != nil {
			errs = append(errs, client.Close(ctx))
		}
	}
	return errors.Join(errs...)
}
