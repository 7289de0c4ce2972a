package replica

import (
	"context"
	"encoding/binary"
	"path"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/raft/v3/raftpb"

	"holdfast/internal/raft/durable/durabletest"
	"holdfast/internal/raft/transport"
	"holdfast/internal/storage/vfs"
	"holdfast/internal/storage/vfs/simdisk"
	"holdfast/internal/storage/wal"
)

// The delays of a cloud. They pass in simulated time, in which computing is free.
const (
	cloudFlush     = 2 * time.Millisecond
	cloudRoundTrip = time.Millisecond
	cloudRate      = 125e6 // bytes per second
)

// cloudDisk transfers one write at a time, and its flushes may overlap. It discards the content of
// packs.
type cloudDisk struct {
	vfs.FS
	slow    atomic.Bool
	flushes atomic.Int64
	// batches counts the messages with entries that the disk's member has sent.
	batches atomic.Int64

	mu   sync.Mutex
	idle time.Time // when the transfers so far will be done
}

type cloudFile struct {
	vfs.File
	d    *cloudDisk
	pack bool
	done time.Time // when its transfers will be done; guarded by d.mu
}

func (d *cloudDisk) Create(name string) (vfs.File, error) {
	f, err := d.FS.Create(name)
	return &cloudFile{File: f, d: d, pack: path.Ext(name) == ".pack"}, err
}

// transfer queues n bytes behind the disk's other transfers.
func (f *cloudFile) transfer(n int64) {
	d := f.d
	d.mu.Lock()
	defer d.mu.Unlock()

	if d.slow.Load() {
		backlog := max(time.Until(d.idle), 0)
		d.idle = time.Now().Add(backlog + time.Duration(float64(n)/cloudRate*1e9))
		f.done = d.idle
	}
}

func (f *cloudFile) Preallocate(off, length int64) error {
	if f.pack {
		return nil
	}
	return f.File.Preallocate(off, length)
}

func (f *cloudFile) WriteAt(b []byte, off int64) (int, error) {
	f.transfer(int64(len(b)))
	if f.pack {
		return len(b), nil
	}
	return f.File.WriteAt(b, off)
}

func (f *cloudFile) WriteVAt(bufs [][]byte, off int64) (int64, error) {
	n, err := f.File.WriteVAt(bufs, off)
	f.transfer(n)
	return n, err
}

func (f *cloudFile) WriteVSync(bufs [][]byte, off int64) (int64, error) {
	n, err := f.WriteVAt(bufs, off)
	if err != nil {
		return n, err
	}
	return n, f.Sync()
}

func (f *cloudFile) Sync() error {
	disk := f.d
	if !disk.slow.Load() {
		return nil
	}

	disk.mu.Lock()
	wait := max(time.Until(f.done), 0) + cloudFlush
	disk.mu.Unlock()

	disk.flushes.Add(1)
	time.Sleep(wait)
	return nil
}

// cloudNetwork delivers messages in order, after half a round trip.
type cloudNetwork struct {
	noTransport
	queue chan delivery
}

type delivery struct {
	due  time.Time
	msgs []raftpb.Message
}

func (n cloudNetwork) Send(msgs []raftpb.Message) {
	n.queue <- delivery{due: time.Now().Add(cloudRoundTrip / 2), msgs: slices.Clone(msgs)}
}

type wallClock struct{}

func (wallClock) MonotonicNS() int64 { return time.Now().UnixNano() }

// counter is a state machine that ignores the content of entries.
type counter struct{ *durabletest.ToySM }

func (c counter) Apply(index uint64, _ []byte) ([]byte, error) { return nil, c.AdvanceTo(index) }

// cloudGroup starts three replicas. propose returns once the leader has applied an entry, whose
// first two bytes must be the number of a client.
func cloudGroup(t *testing.T, clients int, buffering bool) (propose func(entry []byte), leader *cloudDisk) {
	network := cloudNetwork{queue: make(chan delivery, 1<<12)}
	applied := make([]chan struct{}, clients)
	for i := range applied {
		applied[i] = make(chan struct{}, 1)
	}

	var replicas []*Replica
	var disks []*cloudDisk
	t.Cleanup(func() {
		close(network.queue)
		time.Sleep(time.Second) // for the last ticks and deliveries
	})
	for id := range transport.MemberID(3) {
		disk := &cloudDisk{FS: simdisk.New(1)}
		wholeBlocks := func(data []byte) (int, int) { return 0, len(data) &^ 4095 }
		log, err := wal.Open(disk, "/log", wal.Options{FirstBytes: 1 << 20, Bulk: wholeBlocks})
		if err != nil {
			t.Fatal(err)
		}

		replica, err := New(Config{
			ID:              id + 1,
			Peers:           []transport.MemberID{1, 2, 3},
			Fresh:           true,
			Log:             log,
			Meta:            new(durabletest.MemMeta),
			StateMachine:    counter{durabletest.NewToySM()},
			Transport:       network,
			Clock:           wallClock{},
			Fatal:           func(err error) { t.Error(err) },
			Logger:          quiet,
			Boot:            "first",
			MayBuffer:       func([]byte) bool { return true },
			BurstPause:      time.Hour,
			CheckpointBytes: 1 << 40,
			Applied: func(_ uint64, entry, _ []byte, _ bool) {
				if replicas[id].Serving() {
					applied[binary.BigEndian.Uint16(entry)] <- struct{}{}
				}
			},
		})
		if err != nil {
			t.Fatal(err)
		}

		replicas = append(replicas, replica)
		disks = append(disks, disk)
		t.Cleanup(func() {
			_ = replica.Close()
			_ = log.Close()
		})
	}

	go func() {
		for d := range network.queue {
			time.Sleep(time.Until(d.due))
			for _, m := range d.msgs {
				if len(m.Entries) > 0 {
					disks[m.From-1].batches.Add(1)
				}
				replicas[m.To-1].Receive([]raftpb.Message{m})
			}
		}
	}()

	for _, replica := range replicas {
		replica.SetBuffering(buffering)
		replica.Start()
	}
	time.Sleep(3 * time.Second)
	leading := slices.IndexFunc(replicas, (*Replica).Serving)
	if leading < 0 {
		t.Fatal("no member leads")
	}

	for _, d := range disks {
		d.slow.Store(true)
	}
	propose = func(entry []byte) {
		if err := replicas[leading].Propose(context.Background(), entry); err != nil {
			t.Error(err)
			return
		}
		<-applied[binary.BigEndian.Uint16(entry)]
	}
	return propose, disks[leading]
}

// TestLatencyInCloud counts what an entry waits for: one round trip, and one flush unless it is
// buffered. Concurrent entries also wait for the flush in progress.
func TestLatencyInCloud(t *testing.T) {
	const once = cloudRoundTrip + cloudFlush
	transfer := func(bytes float64) time.Duration { return time.Duration(bytes / cloudRate * 1e9) }
	for _, tt := range []struct {
		name                 string
		clients, size, count int
		buffering            bool
		want                 time.Duration // for each entry of a client
	}{
		{"small", 1, 200, 50, false, once},
		{"16 small", 16, 200, 50, false, once + cloudFlush},
		{"256 KiB", 1, 256 << 10, 10, false, once + transfer(256<<10)},
		{"1 MiB", 1, 1 << 20, 10, false, once + transfer(1<<20)},
		{"16 of 1 MiB", 16, 1 << 20, 10, false, transfer(16<<20) * 100 / 85},
		{"small, buffered", 1, 200, 50, true, cloudRoundTrip},
		{"16 small, buffered", 16, 200, 50, true, cloudRoundTrip},
	} {
		t.Run(tt.name, func(t *testing.T) {
			now := time.Now()
			synctest.Test(t, func(t *testing.T) {
				time.Sleep(time.Until(now)) // ticks count from the start of the process
				propose, disk := cloudGroup(t, tt.clients, tt.buffering)
				propose(make([]byte, 2)) // the first entry of a leader is never buffered
				time.Sleep(10 * time.Millisecond)

				began := time.Now()
				before := disk.flushes.Load()
				var wg sync.WaitGroup
				for client := range tt.clients {
					entry := make([]byte, tt.size)
					binary.BigEndian.PutUint16(entry, uint16(client))
					wg.Go(func() {
						for range tt.count {
							propose(entry)
						}
					})
				}
				wg.Wait()

				took := time.Since(began)
				entries := float64(tt.clients * tt.count)
				each := took / time.Duration(tt.count)
				t.Logf("%v for each entry, %.2f flushes, %.0f MB/s",
					each, float64(disk.flushes.Load()-before)/entries, entries*float64(tt.size)/1e6/took.Seconds())
				if each > tt.want*105/100 {
					t.Errorf("an entry takes %v, want %v", each, tt.want)
				}
			})
		})
	}
}

// TestOneMessageForEachWrite checks that a busy leader sends small entries, which arrive at any
// time, in the same batches in which it writes them.
func TestOneMessageForEachWrite(t *testing.T) {
	now := time.Now()
	synctest.Test(t, func(t *testing.T) {
		time.Sleep(time.Until(now)) // ticks count from the start of the process
		const clients, followers = 2000, 2
		propose, disk := cloudGroup(t, clients, false /* buffering */)

		var wg sync.WaitGroup
		for client := range uint16(clients) {
			wg.Go(func() { propose(binary.BigEndian.AppendUint16(nil, client)) })
			time.Sleep(cloudFlush / 29)
		}
		wg.Wait()

		// Ticks start a few more batches.
		messages := disk.batches.Load() / followers
		if writes := disk.flushes.Load(); messages > writes*5/4 {
			t.Errorf("a follower got %d messages for %d writes, want about one for each", messages, writes)
		}
	})
}
