//go:build scale

package lab

import (
	"bytes"
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"holdfast/client"
	"holdfast/client/api"
	"holdfast/internal/backup/offsite"
	"holdfast/internal/base/clusterversion"
	"holdfast/internal/base/wait"
	"holdfast/internal/cli/demo"
	"holdfast/internal/cluster/config"
	"holdfast/internal/storage/store/diskstore"
	"holdfast/internal/volume"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsclient"
	"holdfast/test/seed"
)

// The tests in this file need more speed than a guest has, so they use local nodes and the
// user-space client.

// localCluster is three nodes on the loopback network.
type localCluster struct {
	*demo.Cluster
	t     testing.TB
	disks []*Disk
}

// startLocal starts nodes that have no volume yet. If kind is not empty, each has a file system of
// that type and size.
func startLocal(t testing.TB, nodes int, kind string, size int64) *localCluster {
	t.Helper()
	l, c := ForTest(t), &localCluster{t: t}
	for i := 0; kind != "" && i < nodes; i++ {
		d, err := l.AddDiskOf(kind, string(rune('a'+i)), size)
		mustAll(t, err)
		mustAll(t, os.RemoveAll(filepath.Join(d.Dir, "lost+found")))
		c.disks = append(c.disks, d)
	}
	var err error
	c.Cluster, err = demo.NewCluster(holdfastBinary(t), l.Dir, nodes, false)
	mustAll(t, err)
	l.onClose(func() error { _ = c.Close(); return nil }) // a node may have been killed
	for _, n := range c.Nodes {                           // the default settings, not those of the demo
		mustAll(t, os.WriteFile(n.Config, fmt.Appendf(nil, "data: %s\nlisten: %s\n", n.Dir, n.Peer), 0o600))
	}
	mustAll(t, c.FormNodes(t.Context(), t.Logf))
	return c
}

func (c *localCluster) holdfast(args ...string) {
	c.t.Helper()
	mustAll(c.t, c.Holdfast(c.t.Context(), c.Nodes[0], args...))
}

func (c *localCluster) createVolume(flags ...string) {
	c.t.Helper()
	c.holdfast(slices.Concat([]string{"volume", "create", demo.Volume}, c.VolumeFlags(), flags)...)
}

func (c *localCluster) mount() nfsclient.Client {
	c.t.Helper()
	cl, err := nfsclient.Mount(c.t.Context(), nfsclient.Config{Address: c.Addr, Export: demo.Export, Version: "3", Slots: 128})
	mustAll(c.t, err)
	c.t.Cleanup(func() { _ = cl.Close(context.Background()) })
	return cl
}

// await waits until the leader's status satisfies met.
func (c *localCluster) await(what string, met func(v *api.VolumeStatus) bool) (*demo.Node, api.VolumeStatus) {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(c.t.Context(), 20*time.Minute)
	defer cancel()
	for ; ; wait.Pause(ctx, 50*time.Millisecond) {
		asked, cancel := context.WithTimeout(ctx, longWait)
		leader, v, err := c.Leader(asked)
		cancel()
		if err == nil && leader != nil && met(&v) {
			return leader, v
		}
		if ctx.Err() != nil {
			c.t.Fatalf("waited for %s: %+v, %v", what, v.Replicas, err)
		}
	}
}

// checkUnrepaired fails unless the replicas are equal and have needed no repair.
func (c *localCluster) checkUnrepaired() {
	c.t.Helper()
	c.await("three copies", func(v *api.VolumeStatus) bool { return v.Safety == api.SafetyFull })
	began := time.Now()
	c.holdfast("volume", "check")
	c.t.Logf("the check took %v", round(time.Since(began)))
	s, err := client.Local(c.Nodes[0].Dir).Status(c.t.Context(), false)
	mustAll(c.t, err)
	for _, scrub := range s.Volumes[0].Scrubs {
		if scrub.RepairedBytes > 0 {
			c.t.Errorf("node %s has repaired %d bytes, although no disk has rotted", scrub.Node, scrub.RepairedBytes)
		}
	}
}

// parallel calls f for each number below count, from several goroutines.
func parallel(t testing.TB, count, width int, f func(i int) error) {
	t.Helper()
	var next atomic.Int64
	var workers errgroup.Group
	for range width {
		workers.Go(func() (err error) {
			for i := int(next.Add(1)) - 1; i < count && err == nil; i = int(next.Add(1)) - 1 {
				err = f(i)
			}
			return err
		})
	}
	mustAll(t, workers.Wait())
}

// pattern returns size bytes that depend on seed.
func pattern(seed, size int) []byte {
	b := make([]byte, size)
	_, _ = rand.NewChaCha8([32]byte{byte(seed), byte(seed >> 8), byte(seed >> 16), byte(seed >> 24)}).Read(b) // never fails
	return b
}

var createNew = nfsclient.OpenOptions{Create: nfsclient.Unchecked, Read: true, Write: true}

// scribbler overwrites a file with writes of all sizes, and remembers what was acknowledged.
type scribbler struct {
	file nfsclient.File
	want []byte
	stop func() (bytes int64, err error)
}

func startScribbler(t *testing.T, cl nfsclient.Client, name string) *scribbler {
	t.Helper()
	f, err := cl.Open(t.Context(), cl.Root(), name, createNew)
	mustAll(t, err)
	s, random := &scribbler{file: f}, seed.Rand(t)
	var stopped atomic.Bool
	var written int64
	done := make(chan error, 1)
	go func() {
		var err error
		for i := 0; err == nil && !stopped.Load(); i++ {
			data := pattern(i, []int{100, 4096, 20_000, 1 << 20}[random.IntN(4)])
			off := min(random.IntN(64<<20), len(s.want))
			if err = f.Write(t.Context(), data, uint64(off)); err == nil {
				s.want = append(s.want, make([]byte, max(0, off+len(data)-len(s.want)))...)
				written += int64(copy(s.want[off:], data))
			}
		}
		done <- err
	}()
	s.stop = sync.OnceValues(func() (int64, error) { stopped.Store(true); err := <-done; return written, err })
	t.Cleanup(func() { _, _ = s.stop() })
	return s
}

// verify stops the writes and compares the file.
func (s *scribbler) verify(t *testing.T) (written int64) {
	t.Helper()
	written, err := s.stop()
	mustAll(t, err)
	got := make([]byte, len(s.want))
	if _, _, err := s.file.Read(t.Context(), got, 0); err != nil || !bytes.Equal(got, s.want) {
		t.Errorf("the file is not what was acknowledged (%v)", err)
	}
	return written
}

// TestPowerCuts cuts the power of all nodes at once, on file systems that lose what was not
// flushed. No acknowledged byte is lost, and no block is left with the wrong checksum.
func TestPowerCuts(t *testing.T) {
	for _, kind := range []string{"ext4", "xfs"} {
		t.Run(kind, func(t *testing.T) {
			needPrograms(t, "mkfs."+kind)
			c := startLocal(t, 3, kind, 4<<30)
			c.createVolume()
			cl := c.mount()
			writers := []*scribbler{startScribbler(t, cl, "a"), startScribbler(t, cl, "b"), startScribbler(t, cl, "c")}
			for range rounds(8) {
				_, before := c.await("three copies", func(v *api.VolumeStatus) bool { return v.Safety == api.SafetyFull })
				more := uint64(100 + seed.Rand(t).IntN(2000))
				c.await("more writes", func(v *api.VolumeStatus) bool { return v.Raft.Commit > before.Raft.Commit+more })
				for _, d := range c.disks {
					mustAll(t, d.CutPower())
				}
				for i, n := range c.Nodes {
					_ = c.Kill(n) // it may have ended by itself
					mustAll(t, c.disks[i].Remount(), c.Start(n))
				}
			}
			for _, w := range writers {
				t.Logf("%d MiB were written", w.verify(t)>>20)
			}
			c.checkUnrepaired()
			t.Logf("in all: %d cuts on %s", rounds(8), kind)
		})
	}
}

// TestLargeRebuild rebuilds a copy of 10 GiB and a million files under continuous writes, while the
// receiver is frozen and restarted and the leader is killed. -rounds gives the size in GiB.
func TestLargeRebuild(t *testing.T) {
	const mib, perDir = 1 << 20, 1000
	size := rounds(10)
	c := startLocal(t, 3, "", 0)
	ctx := t.Context()
	c.createVolume("--nodes", "a,b", "--copies", "2")
	cl, began := c.mount(), time.Now()
	large, err := cl.Open(ctx, cl.Root(), "large", createNew)
	mustAll(t, err)
	parallel(t, size<<10, 8, func(i int) error { return large.Write(ctx, pattern(i, mib), uint64(i)*mib) })
	parallel(t, size*100, 64, func(d int) error {
		dir, err := cl.Mkdir(ctx, cl.Root(), fmt.Sprint(d), 0o755)
		for i := 0; i < perDir && err == nil; i++ {
			var f nfsclient.File
			if f, err = cl.Open(ctx, dir, fmt.Sprint(i), createNew); err == nil && i%10 == 0 {
				err = f.Write(ctx, pattern(d*perDir+i, 8192), 0)
			}
		}
		return err
	})
	t.Logf("%d GiB and %d files were written in %v", size, size*100*perDir, round(time.Since(began)))

	w := startScribbler(t, cl, "busy")
	fresh := c.Nodes[2]
	var missing, mostLog uint64
	below := func(limit uint64) func(v *api.VolumeStatus) bool {
		return func(v *api.VolumeStatus) bool {
			mostLog = max(mostLog, v.Raft.Log.Bytes)
			i := slices.IndexFunc(v.Replicas, func(r api.ReplicaStatus) bool { return r.Node == fresh.Name })
			if i < 0 || !v.Replicas[i].Active || v.Replicas[i].MissingBytes == 0 {
				return v.Safety == api.SafetyFull && len(v.Replicas) == 3
			}
			r := &v.Replicas[i]
			if missing > 0 && r.MissingBytes > missing+uint64(size)<<30/4 {
				t.Fatalf("the rebuild has started again: %d bytes were missing, and now %d", missing, r.MissingBytes)
			}
			if missing = r.MissingBytes; missing < limit {
				t.Logf("after %v: %d MiB missing, %.0f MB/s, %.0f s left", round(time.Since(began)), missing>>20, r.Rate/1e6, r.Remaining)
			}
			return missing < limit
		}
	}
	quarter := uint64(size) << 30 / 4
	began = time.Now()
	c.holdfast("volume", "set", demo.Volume, "--nodes", "a,b,c", "--no-wait")
	c.await("the first quarter", below(3*quarter))
	pid := c.PIDs()[2]
	mustAll(t, syscall.Kill(pid, syscall.SIGSTOP))
	wait.Pause(ctx, 20*time.Second)
	mustAll(t, syscall.Kill(pid, syscall.SIGCONT))
	c.await("the second quarter", below(2*quarter))
	mustAll(t, c.Kill(fresh), c.Start(fresh))
	leader, _ := c.await("the third quarter", below(quarter))
	mustAll(t, c.Kill(leader), c.Start(leader))
	c.await("the end", below(0))
	took := time.Since(began)
	t.Logf("the rebuild took %v, while a client wrote %d MiB; the leader's log had at most %d MiB", round(took), w.verify(t)>>20, mostLog>>20)

	c.checkUnrepaired()
	c.holdfast("move", demo.Volume, "--to", fresh.Name)
	parallel(t, size<<10, 8, func(i int) error {
		got := make([]byte, mib)
		if _, _, err := large.Read(ctx, got, uint64(i)*mib); err != nil || !bytes.Equal(got, pattern(i, mib)) {
			return fmt.Errorf("MiB %d of the new copy is wrong (%v)", i, err)
		}
		return nil
	})
}

// backUpEmptyFiles writes a backup of a volume that has directories of a thousand empty files.
func backUpEmptyFiles(t *testing.T, path string, dirs int) {
	t.Helper()
	s, err := diskstore.Open(t.TempDir(), diskstore.Options{})
	mustAll(t, err)
	defer s.Close()
	b, err := volume.NewBuilder(s, volume.Epoch{Now: time.Now().UnixNano(), Version: clusterversion.Newest, Secret: schema.Secret{1}})
	mustAll(t, err)
	putDir := func(ino, parent schema.Ino, entries []schema.DirEntry, subdirs int) {
		n := schema.Inode{Ino: ino, Type: schema.TypeDir, Mode: 0o777, Nlink: uint32(2 + subdirs), Parent: parent, Entries: uint64(len(entries))}
		mustAll(t, b.Put(&n, nil, nil), b.PutNames(ino, entries))
	}
	export := b.Next()
	top := []schema.DirEntry(nil)
	for d := range dirs {
		dir := b.Next()
		files := make([]schema.DirEntry, 1000)
		for i := range files {
			files[i] = schema.DirEntry{Name: fmt.Sprint(i), Ino: b.Next(), Type: schema.TypeFile}
			mustAll(t, b.Put(&schema.Inode{Ino: files[i].Ino, Type: schema.TypeFile, Mode: 0o644, Nlink: 1}, nil, nil))
		}
		putDir(dir, export, files, 0)
		top = append(top, schema.DirEntry{Name: fmt.Sprint(d), Ino: dir, Type: schema.TypeDir})
	}
	putDir(export, schema.RootIno, top, dirs)
	putDir(schema.RootIno, schema.RootIno, []schema.DirEntry{{Name: filepath.Base(demo.Export), Ino: export, Type: schema.TypeDir}}, 1)
	v, err := b.Finish(volume.Config{ID: 1, Name: demo.Volume})
	mustAll(t, err)
	e := volume.Entry{Kind: volume.EntryExports, Payload: schema.EncodeExports([]schema.ExportSpec{{Path: demo.Export}})}
	_, err = v.Apply(v.Applied()+1, e.Encode())
	mustAll(t, err)
	_, err = offsite.NewHost("").BackUp(t.Context(), &offsite.Copy{Volume: v}, &config.Repository{Location: path}, func(string) {})
	mustAll(t, err)
}

// TestMemoryOfLargeVolume measures a node that holds ten million files and a sparse image of 1 TB.
// -rounds gives the number of files in millions.
func TestMemoryOfLargeVolume(t *testing.T) {
	const extents, imageBytes = 100_000, 1 << 40
	dirs, saved := rounds(10)*1000, t.TempDir()
	backUpEmptyFiles(t, saved, dirs)
	c := startLocal(t, 1, "", 0)
	ctx := t.Context()
	file := filepath.Join(t.TempDir(), "cluster.yaml")
	const spec = `volumes: [{name: %s, address: {kind: listen}, listen: %q, copies: 1, exports: [{path: %s, clients: [{match: 127.0.0.0/8, options: [rw, no_root_squash, insecure]}]}]}]`
	mustAll(t, os.WriteFile(file, fmt.Appendf(nil, spec, demo.Volume, c.Addr, demo.Export), 0o600))
	c.holdfast("backup", "restore", demo.Volume, "--repository", saved, "--take-over", "-f", file)
	cl := c.mount()
	image, err := cl.Open(ctx, cl.Root(), "image", createNew)
	mustAll(t, err)
	offset := func(i int) uint64 { return uint64(i) * (imageBytes / extents) &^ 4095 }
	parallel(t, extents, 32, func(i int) error { return image.Write(ctx, pattern(i, 4096), offset(i)) })

	mustAll(t, c.Kill(c.Nodes[0]))
	began := time.Now()
	mustAll(t, c.Start(c.Nodes[0]))
	c.await("the restart", func(v *api.VolumeStatus) bool { return v.Serving })
	restart := time.Since(began)
	parallel(t, dirs/10, 4, func(i int) error {
		dir, _, err := cl.Lookup(ctx, cl.Root(), fmt.Sprint(i*10))
		if err != nil {
			return err
		}
		return cl.ReadDir(ctx, dir, true, func(nfsclient.DirEntry) error { return nil })
	})
	if attr, err := cl.GetAttr(ctx, image.Handle()); err != nil || attr.Used != extents*4096 {
		t.Errorf("the image uses %d bytes in %d blocks (%v)", attr.Used, extents, err)
	}
	c.holdfast("volume", "check")
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", c.PIDs()[0]))
	mustAll(t, err)
	var peak int64
	_, rest, _ := strings.Cut(string(status), "VmHWM:")
	_, err = fmt.Sscan(rest, &peak)
	mustAll(t, err)
	peak = peak * 1024 / 1e6
	t.Logf("%d files: restart after a kill in %v, peak memory %d MB", dirs*1000, round(restart), peak)
	// A full cache, its garbage and the program take about 310 MB, whatever the volume's size. The
	// margin is for the collector's timing. Keeping two bytes for each file would exceed it.
	if peak > 340 {
		t.Error("want at most 340 MB")
	}
}
