// Package clients plays up to thousands of NFS clients for the overload benchmark.
//
// The clients of a cluster are a process of their own, which has its own network namespace, cgroup
// and limit of open files. Like a guest, it takes tasks through package control. Each task emits
// one event when it is ready, and returns a work.Trace after it has been told to stop.
package clients

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"

	"holdfast/internal/base/platform"
	"holdfast/internal/base/wait"
	"holdfast/internal/wire/nfsclient"
	"holdfast/test/lab/control"
	"holdfast/test/lab/work"
)

const (
	// Argument is the command-line argument with which the benchmark's program must call Serve.
	Argument = "clients"
	// Address is where Serve listens.
	Address = "127.0.0.1:9999"
)

// The tasks.
const (
	// Files has workers that each create, write, look up, read and remove ten files a second.
	Files = "files"
	// Stream has workers that write 1 MiB at a time, to one new file in each volume.
	Stream = "stream"
	// Idle has clients that each send a GETATTR every ten seconds.
	Idle = "idle"
	// Rush has NFSv4.1 clients with an open file. When told to stop, they all change it at once.
	Rush = "rush"
)

// Args are the arguments of a task.
type Args struct {
	// Volumes has host:port of each volume, and Export their path. Only Stream uses several.
	Volumes []string
	Export  string
	// Count is the number of clients, or of workers for each volume.
	Count int
	// Machines numbers the busy machines, from 0 to 3, over which Files and Stream spread their
	// workers. A machine has one connection to a volume, which its tasks share.
	Machines []int
	// Every is the shortest time from one write of a Stream worker to its next.
	Every time.Duration
	// FileMiB is the size at which Stream wraps around to the start of its file.
	FileMiB uint64
}

const (
	busyMachines  = 4
	crowdMachines = 100
	idleEvery     = 10 * time.Second
	redialDelay   = 100 * time.Millisecond
	mib           = 1 << 20
)

// Addrs returns the addresses that the process's network namespace must have.
func Addrs() (addrs []netip.Addr) {
	for machine := range busyMachines + crowdMachines {
		addrs = append(addrs, addrOf(machine))
	}
	return addrs
}

func addrOf(machine int) netip.Addr { return netip.AddrFrom4([4]byte{10, 94, 0, byte(140 + machine)}) }

func crowdMachine(client int) int { return busyMachines + client%crowdMachines }

func (a Args) config(volume, machine int) nfsclient.Config {
	return nfsclient.Config{
		Address:      a.Volumes[volume],
		From:         addrOf(machine),
		Export:       a.Export,
		Version:      "3",
		Slots:        128, // more than any task has in flight
		DialTimeout:  time.Second,
		ReplyTimeout: time.Minute,
	}
}

// slowRedial waits after a refused connection. With the short delays of nfsclient, thousands of
// clients would use up the CPUs that they share with the nodes.
type slowRedial struct{ platform.Platform }

func (p slowRedial) Dial(ctx context.Context, network, address string, options net.Dialer) (net.Conn, error) {
	conn, err := p.Platform.Dial(ctx, network, address, options)
	if errors.Is(err, syscall.ECONNREFUSED) {
		wait.Pause(ctx, redialDelay)
	}
	return conn, err
}

// process is what the tasks share. Connections stay open until the process ends.
type process struct {
	data    []byte // incompressible
	streams atomic.Int32

	mu     sync.Mutex // guards mounts
	mounts map[mountKey]nfsclient.Client
}

type mountKey struct{ volume, machine int }

// Serve runs tasks until the process is killed. It returns only if listening fails.
func Serve() error {
	listener, err := net.Listen("tcp", Address)
	if err != nil {
		return err
	}

	p := &process{data: make([]byte, 2*mib), mounts: map[mountKey]nfsclient.Client{}}
	_, _ = rand.NewChaCha8([32]byte{}).Read(p.data) // it never fails
	return control.Serve(listener, p.handle)
}

func (p *process) handle(ctx context.Context, request control.Request, emit func(any)) (any, error) {
	var args Args
	if err := json.Unmarshal(request.Args, &args); err != nil {
		return nil, err
	}
	ctx = platform.With(ctx, slowRedial{platform.From(ctx)})
	ready := func() { emit("ready") }

	switch request.Name {
	case Files:
		return p.files(ctx, args, ready)
	case Stream:
		return p.stream(ctx, args, ready)
	case Idle:
		return idle(ctx, args, ready)
	case Rush:
		return rush(ctx, args, ready)
	}
	return nil, errors.New("no such task")
}

// mount returns the connections of the task's machines to a volume.
func (p *process) mount(ctx context.Context, args Args, volume int) (mounts []nfsclient.Client, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()

	for _, machine := range args.Machines {
		key := mountKey{volume: volume, machine: machine}
		client, ok := p.mounts[key]
		if !ok {
			if client, err = nfsclient.Mount(ctx, args.config(volume, machine)); err != nil {
				return nil, err
			}
			p.mounts[key] = client
		}
		mounts = append(mounts, client)
	}
	return mounts, nil
}

// runWorkers runs workers at the same time. It returns their calls, and the first error that came
// before the end of ctx.
func runWorkers(ctx context.Context, count int, run func(worker int, trace *work.Trace) error) (work.Trace, error) {
	traces := make([]work.Trace, count)
	var workers errgroup.Group
	for worker := range count {
		workers.Go(func() error {
			err := run(worker, &traces[worker])
			if ctx.Err() != nil {
				return nil
			}
			return err
		})
	}

	err := workers.Wait()
	return slices.Concat(traces...), err
}

var creating = nfsclient.OpenOptions{Create: nfsclient.Unchecked}

func (p *process) files(ctx context.Context, args Args, ready func()) (work.Trace, error) {
	mounts, err := p.mount(ctx, args, 0 /* volume */)
	if err != nil {
		return nil, err
	}
	ready()

	return runWorkers(ctx, args.Count, func(worker int, trace *work.Trace) error {
		client := mounts[worker%len(mounts)]
		return work.PaceFiles(ctx, worker, func(name string) error { return p.oneFile(ctx, client, name, trace) })
	})
}

func (p *process) oneFile(ctx context.Context, client nfsclient.Client, name string, trace *work.Trace) error {
	var file nfsclient.File
	create := func() (err error) {
		file, err = client.Open(ctx, client.Root(), name, creating)
		return err
	}
	write := func() error { return file.Write(ctx, p.data[:work.PacedFileBytes], 0) }
	lookUp := func() error {
		_, _, err := client.Lookup(ctx, client.Root(), name)
		return err
	}
	read := func() error {
		_, _, err := file.Read(ctx, make([]byte, work.PacedFileBytes), 0)
		return err
	}
	remove := func() error { return client.Remove(ctx, client.Root(), name) }
	return trace.Record(create, write, lookUp, read, remove)
}

func (p *process) stream(ctx context.Context, args Args, ready func()) (work.Trace, error) {
	name := fmt.Sprint("stream-", p.streams.Add(1))
	files := make([][]nfsclient.File, len(args.Volumes)) // by volume and machine
	for volume := range args.Volumes {
		mounts, err := p.mount(ctx, args, volume)
		if err != nil {
			return nil, err
		}
		for _, client := range mounts {
			file, err := client.Open(ctx, client.Root(), name, creating)
			if err != nil {
				return nil, err
			}
			files[volume] = append(files[volume], file)
		}
	}
	ready()

	writes := make([]atomic.Uint64, len(args.Volumes))
	return runWorkers(ctx, args.Count*len(args.Volumes), func(worker int, trace *work.Trace) error {
		volume := worker / args.Count
		file := files[volume][worker%len(args.Machines)]
		write := func() error {
			index := writes[volume].Add(1) - 1
			shifted := p.data[index%mib:] // so that no two writes are alike
			return file.Write(ctx, shifted[:mib], index%args.FileMiB*mib)
		}

		for ctx.Err() == nil {
			next := time.Now().Add(args.Every)
			if err := trace.Record(write); err != nil {
				return err
			}
			wait.Pause(ctx, time.Until(next))
		}
		return nil
	})
}

func idle(ctx context.Context, args Args, ready func()) (work.Trace, error) {
	var mounted atomic.Int64
	return runWorkers(ctx, args.Count, func(worker int, trace *work.Trace) error {
		wait.Pause(ctx, idleEvery*time.Duration(worker)/time.Duration(args.Count))
		client, err := nfsclient.Mount(ctx, args.config(0 /* volume */, crowdMachine(worker)))
		if mounted.Add(1) == int64(args.Count) {
			ready()
		}
		if err != nil {
			return err
		}

		getAttr := func() error {
			_, err := client.GetAttr(ctx, client.Root())
			return err
		}
		for wait.Pause(ctx, idleEvery) {
			if err := trace.Record(getAttr); err != nil {
				return err
			}
		}
		return nil
	})
}

// rushTimeout is how long the clients of Rush wait for their replies.
const rushTimeout = 45 * time.Second

func rush(ctx context.Context, args Args, ready func()) (work.Trace, error) {
	mounts := make([]nfsclient.Client, args.Count)
	files := make([]nfsclient.File, args.Count)
	var mounting errgroup.Group
	mounting.SetLimit(64)
	for i := range args.Count {
		mounting.Go(func() (err error) {
			config := args.config(0 /* volume */, crowdMachine(i))
			config.Version = "4.1"
			config.Slots = 2
			config.DialTimeout = time.Minute // as on Linux, TCP retransmits a lost SYN
			if mounts[i], err = nfsclient.Mount(ctx, config); err != nil {
				return err
			}
			files[i], err = mounts[i].Open(ctx, mounts[i].Root(), fmt.Sprint(i), creating)
			return err
		})
	}
	if err := mounting.Wait(); err != nil {
		return nil, err
	}
	ready()
	<-ctx.Done()

	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), rushTimeout)
	defer cancel()
	return runWorkers(ctx, args.Count, func(i int, trace *work.Trace) error {
		return trace.Record(func() error {
			return mounts[i].SetAttr(ctx, files[i].Handle(), nfsclient.SetAttr{Mode: new(uint32(0o600))})
		})
	})
}
