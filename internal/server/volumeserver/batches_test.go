package volumeserver

import (
	"bytes"
	"context"
	"errors"
	"net"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"holdfast/internal/base/platform"
	"holdfast/internal/cluster/config"
	"holdfast/internal/storage/store"
	"holdfast/internal/wire/nfsclient"
	"holdfast/internal/wire/rpc"
	"holdfast/test/bubble"
)

const (
	testReadBytes = 4 << 10
	testDepth     = 16
	testSlots     = 64
)

// tappedMachine keeps what was last written to any connection that it has dialed.
type tappedMachine struct {
	platform.Platform
	last atomic.Pointer[[]byte]
}

func (m *tappedMachine) Dial(ctx context.Context, network, address string, options net.Dialer) (net.Conn, error) {
	conn, err := m.Platform.Dial(ctx, network, address, options)
	if err != nil {
		return nil, err
	}
	return tappedConn{Conn: conn, machine: m}, nil
}

type tappedConn struct {
	net.Conn
	machine *tappedMachine
}

func (c tappedConn) Write(data []byte) (int, error) {
	c.machine.last.Store(new(bytes.Clone(data)))
	return c.Conn.Write(data)
}

// fileSocket is a connection that a server takes for a socket. Its input is a pipe and its output a
// file, because virtual time stands still while a goroutine waits for a real socket.
type fileSocket struct {
	net.Conn
	output *os.File
	writes atomic.Int64 // system calls
}

func (s *fileSocket) RemoteAddr() net.Addr                  { return &net.TCPAddr{IP: net.IP{127, 0, 0, 1}, Port: 700} }
func (s *fileSocket) SyscallConn() (syscall.RawConn, error) { return rawFileSocket{socket: s}, nil }

func (s *fileSocket) Write(data []byte) (int, error) {
	s.writes.Add(1)
	return s.output.Write(data)
}

type rawFileSocket struct{ socket *fileSocket }

func (rawFileSocket) Control(func(uintptr)) error   { return errors.ErrUnsupported }
func (rawFileSocket) Read(func(uintptr) bool) error { return errors.ErrUnsupported }

func (r rawFileSocket) Write(write func(fd uintptr) bool) error {
	r.socket.writes.Add(1)
	write(r.socket.output.Fd())
	return nil
}

// hookedStore calls a function before each read of file data.
type hookedStore struct {
	store.Store
	beforeRead atomic.Pointer[func()]
}

func (s *hookedStore) ReadObject(id uint64, off int64, buf []byte) error {
	if hook := s.beforeRead.Load(); hook != nil {
		(*hook)()
	}
	return s.Store.ReadObject(id, off, buf)
}

// readRig is a server with a disk store, and a connection on which a test repeats a client's READ.
type readRig struct {
	t      *testing.T
	disk   hookedStore
	socket fileSocket
	input  net.Conn
	call   []byte // with its record mark
	data   []byte // what the call reads

	client  nfsclient.Client
	machine *tappedMachine // the client's
}

// withReadRig runs a test in virtual time, with reads of the given size.
func withReadRig(
	t *testing.T, version string, readBytes int, test func(t *testing.T, rig *readRig), tweaks ...func(*Config),
) {
	bubble.Test(t, func(t *testing.T) { test(t, newReadRig(t, version, readBytes, tweaks...)) })
}

func newReadRig(t *testing.T, version string, readBytes int, tweaks ...func(*Config)) *readRig {
	rig := &readRig{t: t, data: bytes.Repeat([]byte("data"), readBytes/4)}
	ctx, v, cfg := soloVolume(t)
	export := config.Default[config.Export]()
	export.Path = "/e"
	export.Mode = 0o777
	export.Clients = []config.Client{{Match: "*", Options: []string{"rw", "insecure"}}}
	v.Spec.Exports = []config.Export{export}
	cfg.Wrap = func(disk store.Store) store.Store {
		rig.disk.Store = disk
		return &rig.disk
	}
	for _, tweak := range tweaks {
		tweak(cfg)
	}

	server, err := Open(ctx, v, cfg)
	rig.check(err)
	t.Cleanup(func() { closeSolo(t, server) })
	server.Start()
	time.Sleep(settle)
	rig.recordCall(ctx, version)

	rig.socket.output, err = os.Create(filepath.Join(t.TempDir(), "replies"))
	rig.check(err)
	rig.input, rig.socket.Conn = net.Pipe()
	var serving sync.WaitGroup
	serving.Go(func() { server.ServeConn(ctx, &rig.socket) })
	t.Cleanup(func() {
		serving.Wait()
		rig.check(rig.socket.output.Close())
	})
	return rig
}

// recordCall has a client write a file and read a part of it.
func (r *readRig) recordCall(ctx context.Context, version string) {
	machine := &tappedMachine{Platform: platform.From(ctx)}
	ctx = platform.With(ctx, machine)
	auth := &rpc.Auth{Flavor: rpc.AuthSys, UID: 1000, GID: 1000, Groups: []uint32{27, 1000}, Machine: "client"}
	client, err := nfsclient.Mount(ctx, nfsclient.Config{
		Address: soloAddress,
		Export:  "/e",
		Version: version,
		Auth:    auth,
		Slots:   testSlots,
	})
	r.check(err)
	r.t.Cleanup(func() { _ = client.Close(ctx) }) // ctx is done by then, so this only disconnects
	r.client = client
	r.machine = machine

	file, err := client.Open(ctx, client.Root(), "f", nfsclient.OpenOptions{Create: nfsclient.Unchecked, Mode: 0o644})
	r.check(err)
	r.check(file.Write(ctx, bytes.Repeat(r.data, (1<<20)/len(r.data)), 0))
	r.check(file.Close(ctx))

	file, err = client.Open(ctx, client.Root(), "f", nfsclient.OpenOptions{Read: true})
	r.check(err)
	_, _, err = file.Read(ctx, make([]byte, len(r.data)), testReadBytes)
	r.check(err)
	r.call = *machine.last.Load()
}

func (r *readRig) check(err error) {
	if err != nil {
		r.t.Helper()
		r.t.Fatal(err)
	}
}

// send sends calls together, and waits until the server has done all it can without time passing.
func (r *readRig) send(calls []byte) {
	_, err := r.input.Write(calls)
	r.check(err)
	synctest.Wait()
}

// expectReplies checks how many replies with the right data the server has sent in all.
func (r *readRig) expectReplies(want int) {
	r.t.Helper()
	sent, err := os.ReadFile(r.socket.output.Name())
	r.check(err)
	if got := bytes.Count(sent, r.data); got != want {
		r.t.Errorf("the server has sent %d replies, want %d", got, want)
	}
}

func TestHungReadHoldsUpNothing(t *testing.T) {
	withReadRig(t, "4.1", testReadBytes, testHungReads)
	withReadRig(t, "3", 2*maxBatchedBytes, testHungReads)
}

func testHungReads(_ *testing.T, rig *readRig) {
	recovered := make(chan struct{})
	sent := 0
	hanging := 0

	// Each list has the places in a batch at which reads hang. Those of earlier batches stay,
	// so no call looks like a lone one, which the connection's reader would serve itself.
	for _, places := range [][]int32{{1}, {}, {7}, {testDepth}, {1, 2, 3, 9, 15, testDepth}} {
		var reads atomic.Int32
		rig.disk.beforeRead.Store(new(func() {
			if slices.Contains(places, reads.Add(1)) {
				<-recovered
			}
		}))
		rig.send(bytes.Repeat(rig.call, testDepth))
		sent += testDepth
		hanging += len(places)
		rig.expectReplies(sent - hanging)

		rig.send(rig.call)
		sent++
		rig.expectReplies(sent - hanging)
	}

	close(recovered)
	synctest.Wait()
	rig.expectReplies(sent)
}

type funcJob func()

func (f funcJob) work()  { f() }
func (f funcJob) Flush() { f() }

func TestIdleWorkersEnd(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		pool := &workerPool{tasks: &tasks{ctx: t.Context()}}
		expectIdle := func(want int) {
			t.Helper()
			synctest.Wait()
			pool.mu.Lock()
			defer pool.mu.Unlock()
			if got := len(pool.idle); got != want {
				t.Errorf("%d workers are idle, want %d", got, want)
			}
		}

		for range 2 * maxIdleWorkers {
			pool.start(funcJob(func() { time.Sleep(time.Millisecond) }))
		}
		time.Sleep(time.Millisecond)
		expectIdle(maxIdleWorkers)

		// A light load keeps only the worker that it needs.
		for range 2 * maxIdleWorkers {
			pool.start(funcJob(func() {}))
			time.Sleep(workerIdleTimeout / maxIdleWorkers)
		}
		expectIdle(1)

		pool.tasks.Wait()
		expectIdle(0)
	})
}

func TestRepliesLeaveWhileReadsKeepComing(t *testing.T) {
	var served int
	var flushedAt []int
	queue := &readQueue{conn: funcJob(func() { flushedAt = append(flushedAt, served) })}
	queue.arriving = 2 // this goroutine, and a worker that never gets a processor

	var read funcJob
	read = func() {
		served++
		if served <= 2*maxCorked {
			queue.add(read)
		}
	}
	queue.add(read)
	queue.work()

	if want := []int{maxCorked, 2 * maxCorked, 2*maxCorked + 1}; !slices.Equal(flushedAt, want) {
		t.Errorf("replies were sent after %v reads, want %v", flushedAt, want)
	}
	if len(queue.reads) > 2 {
		t.Errorf("the queue has grown to %d places for one read at a time", len(queue.reads))
	}
}

func TestLongerQueuesGetMoreWorkers(t *testing.T) {
	for readTime, want := range map[time.Duration]int{
		time.Microsecond:       1,
		10 * time.Microsecond:  4,
		150 * time.Microsecond: 32,
	} {
		// The pool has inboxes without goroutines, so the reads stay queued.
		pool := new(workerPool)
		for range maxIdleWorkers {
			pool.idle = append(pool.idle, make(chan job, 1))
		}
		queue := &readQueue{pool: pool}
		for range 100 {
			queue.noteRead(readTime)
		}

		for range 32 {
			queue.add(funcJob(func() {}))
		}
		if got := maxIdleWorkers - len(pool.idle); got != want {
			t.Errorf("32 reads of %v have woken %d workers, want %d", readTime, got, want)
		}
	}
}
