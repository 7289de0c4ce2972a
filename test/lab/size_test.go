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
	"holdfast/internal/storage/datadir"
	"holdfast/internal/storage/fastpart"
	"holdfast/internal/storage/store/diskstore"
	"holdfast/internal/storage/vfs/vfstest"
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
	fast  []*Disk // the fast parts of disks, if they have any
}

// startLocal starts nodes that have no volume yet. If kind is not empty, each has a file system of
// that type and size.
func startLocal(t testing.TB, nodes int, kind string, size int64) *localCluster {
	t.Helper()
	lab := ForTest(t)
	cluster := &localCluster{t: t}
	if kind != "" {
		cluster.disks = addLocalDisks(t, lab, nodes, kind, size, "")
	}
	return formLocal(t, lab, cluster, nodes)
}

// startLocalWithFast is like startLocal, but gives each node a second file system as its fast part.
func startLocalWithFast(t testing.TB, nodes int, kind string, size int64) *localCluster {
	t.Helper()
	lab := ForTest(t)
	cluster := &localCluster{t: t}
	cluster.disks = addLocalDisks(t, lab, nodes, kind, size, "")
	cluster.fast = addLocalDisks(t, lab, nodes, kind, size/4, "-fast")
	return formLocal(t, lab, cluster, nodes)
}

// addLocalDisks creates an empty file system for each node, named after it with a suffix.
func addLocalDisks(t testing.TB, lab *Lab, nodes int, kind string, size int64, suffix string) (disks []*Disk) {
	t.Helper()
	for i := range nodes {
		disk, err := lab.AddDiskOf(kind, string(rune('a'+i))+suffix, size)
		mustAll(t, err)
		mustAll(t, os.RemoveAll(filepath.Join(disk.Dir, "lost+found")))
		disks = append(disks, disk)
	}
	return disks
}

// formLocal starts the nodes of a cluster that has its disks.
func formLocal(t testing.TB, lab *Lab, cluster *localCluster, nodes int) *localCluster {
	t.Helper()
	var err error
	cluster.Cluster, err = demo.NewCluster(holdfastBinary(t), lab.Dir, nodes, false /* witness */)
	mustAll(t, err)
	lab.onClose(func() error {
		_ = cluster.Close() // a node may have been killed
		return nil
	})

	cluster.configure(cluster.fast != nil)
	mustAll(t, cluster.FormNodes(t.Context(), t.Logf))
	return cluster
}

// configure gives the nodes the default settings, not those of the demo.
func (c *localCluster) configure(withFast bool) {
	c.t.Helper()
	for i, node := range c.Nodes {
		text := fmt.Appendf(nil, "data: %s\nlisten: %s\n", node.Dir, node.Peer)
		if withFast {
			text = fmt.Appendf(text, "fast: {data: %s}\n", c.fast[i].Dir)
		}
		mustAll(c.t, os.WriteFile(node.Config, text, 0o600))
	}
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
	nfs, err := nfsclient.Mount(c.t.Context(), nfsclient.Config{
		Address: c.Addr,
		Export:  demo.Export,
		Version: "3",
		Slots:   128,
	})
	mustAll(c.t, err)
	c.t.Cleanup(func() { _ = nfs.Close(context.Background()) })
	return nfs
}

// await waits until the leader's status satisfies met.
func (c *localCluster) await(what string, met func(v *api.VolumeStatus) bool) (*demo.Node, api.VolumeStatus) {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(c.t.Context(), 20*time.Minute)
	defer cancel()

	for {
		queryCtx, cancelQuery := context.WithTimeout(ctx, longWait)
		leader, status, err := c.Leader(queryCtx)
		cancelQuery()
		if err == nil && leader != nil && met(&status) {
			return leader, status
		}

		if ctx.Err() != nil {
			c.t.Fatalf("timed out waiting for %s: got the replicas %+v, %v", what, status.Replicas, err)
		}
		wait.Pause(ctx, 50*time.Millisecond)
	}
}

// checkUnrepaired fails unless the replicas are equal and have needed no repair.
func (c *localCluster) checkUnrepaired() {
	c.t.Helper()
	c.await("three copies", func(v *api.VolumeStatus) bool { return v.Safety == api.SafetyFull })
	began := time.Now()
	c.holdfast("volume", "check")
	c.t.Logf("the check took %v", round(time.Since(began)))

	status, err := client.Local(c.Nodes[0].Dir).Status(c.t.Context(), false /* local */)
	mustAll(c.t, err)
	for _, scrub := range status.Volumes[0].Scrubs {
		if scrub.RepairedBytes > 0 {
			c.t.Errorf("node %s has repaired %d bytes, want 0 as no disk has rotted", scrub.Node, scrub.RepairedBytes)
		}
	}
}

// parallel calls task for each number below count, from several goroutines.
func parallel(t testing.TB, count, goroutines int, task func(i int) error) {
	t.Helper()
	var next atomic.Int64
	var workers errgroup.Group
	for range goroutines {
		workers.Go(func() error {
			for {
				i := int(next.Add(1)) - 1
				if i >= count {
					return nil
				}
				if err := task(i); err != nil {
					return err
				}
			}
		})
	}
	mustAll(t, workers.Wait())
}

// pattern returns size bytes that depend on seed.
func pattern(seed, size int) []byte {
	key := [32]byte{byte(seed), byte(seed >> 8), byte(seed >> 16), byte(seed >> 24)}
	data := make([]byte, size)
	_, _ = rand.NewChaCha8(key).Read(data) // never fails
	return data
}

var createNew = nfsclient.OpenOptions{Create: nfsclient.Unchecked, Read: true, Write: true}

// scribbler overwrites a file with writes of all sizes, and remembers what was acknowledged.
type scribbler struct {
	file nfsclient.File
	want []byte
	stop func() (bytes int64, err error)
}

// startScribbler creates a file, and writes to it until verify is called or the test ends.
func startScribbler(t *testing.T, nfs nfsclient.Client, name string) *scribbler {
	t.Helper()
	file, err := nfs.Open(t.Context(), nfs.Root(), name, createNew)
	mustAll(t, err)
	writer := &scribbler{file: file}
	random := seed.Rand(t)

	var stopped atomic.Bool
	var written int64
	done := make(chan error, 1)
	go func() {
		sizes := []int{100, 4096, 20_000, 1 << 20}
		for i := 0; !stopped.Load(); i++ {
			data := pattern(i, sizes[random.IntN(len(sizes))])
			offset := min(random.IntN(64<<20), len(writer.want))
			if err := file.Write(t.Context(), data, uint64(offset)); err != nil {
				done <- err
				return
			}

			if growth := offset + len(data) - len(writer.want); growth > 0 {
				writer.want = append(writer.want, make([]byte, growth)...)
			}
			copy(writer.want[offset:], data)
			written += int64(len(data))
		}
		done <- nil
	}()

	writer.stop = sync.OnceValues(func() (int64, error) {
		stopped.Store(true)
		err := <-done
		return written, err
	})
	t.Cleanup(func() { _, _ = writer.stop() })
	return writer
}

// verify stops the writes and compares the file.
func (s *scribbler) verify(t *testing.T) (written int64) {
	t.Helper()
	written, err := s.stop()
	mustAll(t, err)

	got := make([]byte, len(s.want))
	if _, _, err := s.file.Read(t.Context(), got, 0); err != nil || !bytes.Equal(got, s.want) {
		t.Errorf("read the file: got other content or an error (%v), want the %d acknowledged bytes", err, len(s.want))
	}
	return written
}

// TestPowerCuts cuts the power of all nodes at once, on file systems that lose what was not
// flushed. No acknowledged byte is lost, and no block is left with the wrong checksum.
func TestPowerCuts(t *testing.T) {
	for _, kind := range vfstest.Kinds() {
		t.Run(kind, func(t *testing.T) { testPowerCuts(t, startLocal(t, 3, kind, 4<<30), kind) })
		t.Run(kind+" with a fast part", func(t *testing.T) {
			testPowerCuts(t, startLocalWithFast(t, 3, kind, 4<<30), kind+" with a fast part")
		})
	}
}

func testPowerCuts(t *testing.T, cluster *localCluster, storage string) {
	cluster.createVolume()
	nfs := cluster.mount()
	writers := []*scribbler{startScribbler(t, nfs, "a"), startScribbler(t, nfs, "b"), startScribbler(t, nfs, "c")}
	verifySmallFiles := startSmallFiles(t, nfs)
	random := seed.Rand(t)

	for cut := range rounds(8) {
		_, before := cluster.await("three copies", func(v *api.VolumeStatus) bool { return v.Safety == api.SafetyFull })
		more := uint64(100 + random.IntN(2000))
		cluster.await("more writes", func(v *api.VolumeStatus) bool { return v.Raft.Commit > before.Raft.Commit+more })

		// With a fast part, each device loses its cache alone, and then both do.
		losing := cluster.disks
		if cluster.fast != nil {
			choices := [][]*Disk{cluster.disks, cluster.fast, slices.Concat(cluster.disks, cluster.fast)}
			losing = choices[cut%len(choices)]
		}
		cluster.cutPower(losing)
	}

	for _, writer := range writers {
		written := writer.verify(t)
		t.Logf("%d MiB were written", written>>20)
	}
	verifySmallFiles()
	cluster.checkUnrepaired()
	t.Logf("in all: %d cuts on %s", rounds(8), storage)
}

// TestMoveLosesPower cuts the power while the only copy gets or loses its fast part: once while the
// files are being copied, and once just after the switch.
func TestMoveLosesPower(t *testing.T) {
	cluster := startLocalWithFast(t, 1, "ext4", 4<<30)
	cluster.createVolume()
	nfs := cluster.mount()
	writer := startScribbler(t, nfs, "a")
	verifySmallFiles := startSmallFiles(t, nfs)

	awaitPath := func(exists bool, pattern ...string) {
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
		defer cancel()
		for wait.Pause(ctx, time.Millisecond) {
			if found, _ := filepath.Glob(filepath.Join(pattern...)); (found != nil) == exists {
				return
			}
		}
		t.Fatalf("timed out waiting for %s; want it to exist: %t", filepath.Join(pattern...), exists)
	}

	large, fast := cluster.disks[0], cluster.fast[0]
	for _, losing := range [][]*Disk{{large}, {fast}, {large, fast}} {
		for _, target := range []*Disk{large, fast} {
			awaitSwitch := func() { awaitPath(target == fast, large.Dir, datadir.Volumes, "*", fastpart.Pointer) }
			cluster.configure(target == fast)
			cluster.cutPower(nil)

			awaitPath(true /* exists */, target.Dir, datadir.Restored, "*", fastpart.MetadataDir, "*")
			cluster.cutPower(losing)
			awaitSwitch()
			cluster.cutPower(losing)

			// The cut may have undone the switch.
			awaitSwitch()
			cluster.await("the volume", func(v *api.VolumeStatus) bool { return v.Serving })
		}
		cluster.deleteUnusedFastParts()
	}

	t.Logf("%d MiB were written", writer.verify(t)>>20)
	verifySmallFiles()
	cluster.holdfast("volume", "check")
}

// deleteUnusedFastParts follows the advice of the first node's status until its SSD has only the
// fast part that is in use. A power cut during a switch leaves another, which the node reports but
// never deletes, and a few of those fill the test's small SSD.
func (c *localCluster) deleteUnusedFastParts() {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(c.t.Context(), 5*time.Minute)
	defer cancel()

	for {
		parts, err := fastpart.List(&datadir.Dir{Path: c.fast[0].Dir})
		mustAll(c.t, err)
		if len(parts) == 1 {
			return
		}

		status, err := client.Local(c.Nodes[0].Dir).Status(ctx, true /* local */)
		mustAll(c.t, err)
		faults := status.NodeNamed(status.Node).Faults
		for _, part := range parts {
			namesPart := func(f api.Fault) bool { return f.Kind == api.FaultKept && strings.Contains(f.Detail, part) }
			if slices.ContainsFunc(faults, namesPart) {
				c.t.Logf("deleting %s, as the status advises", part)
				c.holdfast("volume", "check")
				mustAll(c.t, os.RemoveAll(part))
			}
		}

		if !wait.Pause(ctx, time.Second) {
			c.t.Fatalf("the SSD has the fast parts %q, want one; the status has the faults %+v", parts, faults)
		}
	}
}

// cutPower restarts all nodes. The given disks lose what was not flushed, and the others keep it,
// as if their caches had a battery.
func (c *localCluster) cutPower(losing []*Disk) {
	c.t.Helper()
	if c.fast != nil {
		// No node must live to record on one device that the other has failed.
		for _, pid := range c.PIDs() {
			mustAll(c.t, syscall.Kill(pid, syscall.SIGKILL))
		}
	}
	for _, disk := range losing {
		mustAll(c.t, disk.CutPower())
	}

	for i, node := range c.Nodes {
		_ = c.Kill(node) // it may have ended already
		if c.fast != nil {
			mustAll(c.t, c.fast[i].Remount())
		}
		mustAll(c.t, c.disks[i].Remount(), c.Start(node))
	}
}

// startSmallFiles creates files that lie in the metadata or share host files, and removes every
// other one. The result stops that, and compares the files that remain.
func startSmallFiles(t *testing.T, nfs nfsclient.Client) (verify func()) {
	t.Helper()
	ctx := t.Context()
	content := func(i int) []byte { return pattern(i, 1000+i%5*7000) }
	create := func(i int) (nfsclient.File, error) {
		file, err := nfs.Open(ctx, nfs.Root(), fmt.Sprint(i), createNew)
		if err != nil {
			return nil, err
		}
		if err := file.Write(ctx, content(i), 0); err != nil || i%2 == 0 {
			return file, err
		}
		return file, nfs.Remove(ctx, nfs.Root(), fmt.Sprint(i-1))
	}

	var files []nfsclient.File
	var stopped atomic.Bool
	var writer errgroup.Group
	writer.Go(func() error {
		for !stopped.Load() {
			file, err := create(len(files))
			if err != nil {
				return err
			}
			files = append(files, file)
		}
		return nil
	})
	t.Cleanup(func() { _ = writer.Wait() }) // ctx has ended by then

	return func() {
		stopped.Store(true)
		mustAll(t, writer.Wait())
		for i := 1; i < len(files); i += 2 {
			want := content(i)
			got := make([]byte, len(want))
			if _, _, err := files[i].Read(ctx, got, 0); err != nil || !bytes.Equal(got, want) {
				t.Errorf("read small file %d: got other content or an error (%v)", i, err)
			}
		}
		t.Logf("%d small files were written", len(files))
	}
}

// TestLargeRebuild rebuilds a copy of 10 GiB and a million files under continuous writes, while the
// receiver is frozen and restarted and the leader is killed. -rounds gives the size in GiB.
func TestLargeRebuild(t *testing.T) {
	const mib, perDir = 1 << 20, 1000
	size := rounds(10)
	cluster := startLocal(t, 3, "", 0)
	ctx := t.Context()
	cluster.createVolume("--nodes", "a,b", "--copies", "2")

	nfs := cluster.mount()
	began := time.Now()
	large, err := nfs.Open(ctx, nfs.Root(), "large", createNew)
	mustAll(t, err)
	parallel(t, size<<10, 8, func(i int) error { return large.Write(ctx, pattern(i, mib), uint64(i)*mib) })

	parallel(t, size*100, 64, func(d int) error {
		dir, err := nfs.Mkdir(ctx, nfs.Root(), fmt.Sprint(d), 0o755)
		if err != nil {
			return err
		}

		for i := range perDir {
			file, err := nfs.Open(ctx, dir, fmt.Sprint(i), createNew)
			if err != nil {
				return err
			}
			if i%10 != 0 {
				continue
			}
			if err := file.Write(ctx, pattern(d*perDir+i, 8192), 0); err != nil {
				return err
			}
		}
		return nil
	})
	t.Logf("%d GiB and %d files were written in %v", size, size*100*perDir, round(time.Since(began)))

	writer := startScribbler(t, nfs, "busy")
	fresh := cluster.Nodes[2]
	quarter := (uint64(size) << 30) / 4
	var missing, mostLog uint64

	// below returns the condition that the new copy is complete, or lacks fewer than limit bytes.
	below := func(limit uint64) func(v *api.VolumeStatus) bool {
		return func(v *api.VolumeStatus) bool {
			mostLog = max(mostLog, v.Raft.Log.Bytes)
			i := slices.IndexFunc(v.Replicas, func(r api.ReplicaStatus) bool { return r.Node == fresh.Name })
			if i < 0 || !v.Replicas[i].Active || v.Replicas[i].MissingBytes == 0 {
				return v.Safety == api.SafetyFull && len(v.Replicas) == 3
			}

			replica := &v.Replicas[i]
			if missing > 0 && replica.MissingBytes > missing+quarter {
				t.Fatalf("the rebuild has started again: the missing bytes rose from %d to %d, want at most %d",
					missing, replica.MissingBytes, missing+quarter)
			}

			missing = replica.MissingBytes
			if missing < limit {
				t.Logf("after %v: %d MiB missing, %.0f MB/s, %.0f s left",
					round(time.Since(began)), missing>>20, replica.Rate/1e6, replica.Remaining)
			}
			return missing < limit
		}
	}

	began = time.Now()
	cluster.holdfast("volume", "set", demo.Volume, "--nodes", "a,b,c", "--no-wait")

	cluster.await("the first quarter", below(3*quarter))
	pid := cluster.PIDs()[2]
	mustAll(t, syscall.Kill(pid, syscall.SIGSTOP))
	wait.Pause(ctx, 20*time.Second)
	mustAll(t, syscall.Kill(pid, syscall.SIGCONT))

	cluster.await("the second quarter", below(2*quarter))
	mustAll(t, cluster.Kill(fresh), cluster.Start(fresh))

	leader, _ := cluster.await("the third quarter", below(quarter))
	mustAll(t, cluster.Kill(leader), cluster.Start(leader))

	cluster.await("the end", below(0))
	took := time.Since(began)
	written := writer.verify(t)
	t.Logf("the rebuild took %v, while a client wrote %d MiB; the leader's log had at most %d MiB",
		round(took), written>>20, mostLog>>20)

	cluster.checkUnrepaired()
	cluster.holdfast("move", demo.Volume, "--to", fresh.Name)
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
	store, err := diskstore.Open(t.TempDir(), diskstore.Options{})
	mustAll(t, err)
	defer store.Close()
	epoch := volume.Epoch{Now: time.Now().UnixNano(), Version: clusterversion.Newest, Secret: schema.Secret{1}}
	builder, err := volume.NewBuilder(store, epoch)
	mustAll(t, err)

	putDir := func(ino, parent schema.Ino, entries []schema.DirEntry, subdirs int) {
		inode := schema.Inode{
			Ino:     ino,
			Type:    schema.TypeDir,
			Mode:    0o777,
			Nlink:   uint32(2 + subdirs),
			Parent:  parent,
			Entries: uint64(len(entries)),
		}
		mustAll(t, builder.Put(&inode, nil, nil), builder.PutNames(ino, entries))
	}

	export := builder.AllocateIno()
	var top []schema.DirEntry
	for d := range dirs {
		dir := builder.AllocateIno()
		files := make([]schema.DirEntry, 1000)
		for i := range files {
			files[i] = schema.DirEntry{Name: fmt.Sprint(i), Ino: builder.AllocateIno(), Type: schema.TypeFile}
			inode := schema.Inode{Ino: files[i].Ino, Type: schema.TypeFile, Mode: 0o644, Nlink: 1}
			mustAll(t, builder.Put(&inode, nil, nil))
		}
		putDir(dir, export, files, 0)
		top = append(top, schema.DirEntry{Name: fmt.Sprint(d), Ino: dir, Type: schema.TypeDir})
	}
	putDir(export, schema.RootIno, top, dirs)
	root := []schema.DirEntry{{Name: filepath.Base(demo.Export), Ino: export, Type: schema.TypeDir}}
	putDir(schema.RootIno, schema.RootIno, root, 1)

	built, err := builder.Finish(volume.Config{ID: 1, Name: demo.Volume})
	mustAll(t, err)
	exports := volume.Entry{
		Kind:    volume.EntryExports,
		Payload: schema.EncodeExports([]schema.ExportSpec{{Path: demo.Export}}),
	}
	_, err = built.Apply(built.Applied()+1, exports.Encode())
	mustAll(t, err)

	repository := &config.Repository{Location: path}
	_, err = offsite.NewHost("").BackUp(t.Context(), &offsite.Copy{Volume: built}, repository, func(string) {})
	mustAll(t, err)
}

// TestMemoryOfLargeVolume measures a node that holds ten million files and a sparse image of 1 TB.
// -rounds gives the number of files in millions.
func TestMemoryOfLargeVolume(t *testing.T) {
	const extents, imageBytes = 100_000, 1 << 40
	dirs := rounds(10) * 1000
	saved := t.TempDir()
	backUpEmptyFiles(t, saved, dirs)

	// The cache would otherwise grow with the memory of the test's machine.
	t.Setenv("GOMEMLIMIT", "3GiB")
	cluster := startLocal(t, 1, "", 0)
	ctx := t.Context()
	file := filepath.Join(t.TempDir(), "cluster.yaml")
	const spec = `volumes: [{name: %s, address: {kind: listen}, listen: %q, copies: 1, ` +
		`exports: [{path: %s, clients: [{match: 127.0.0.0/8, options: [rw, no_root_squash, insecure]}]}]}]`
	mustAll(t, os.WriteFile(file, fmt.Appendf(nil, spec, demo.Volume, cluster.Addr, demo.Export), 0o600))
	cluster.holdfast("backup", "restore", demo.Volume, "--repository", saved, "--take-over", "-f", file)

	nfs := cluster.mount()
	image, err := nfs.Open(ctx, nfs.Root(), "image", createNew)
	mustAll(t, err)
	// The extents are spread evenly over the image, and aligned to blocks.
	offset := func(i int) uint64 { return uint64(i) * (imageBytes / extents) &^ 4095 }
	parallel(t, extents, 32, func(i int) error { return image.Write(ctx, pattern(i, 4096), offset(i)) })

	mustAll(t, cluster.Kill(cluster.Nodes[0]))
	began := time.Now()
	mustAll(t, cluster.Start(cluster.Nodes[0]))
	cluster.await("the restart", func(v *api.VolumeStatus) bool { return v.Serving })
	restart := time.Since(began)

	parallel(t, dirs/10, 4, func(i int) error {
		dir, _, err := nfs.Lookup(ctx, nfs.Root(), fmt.Sprint(i*10))
		if err != nil {
			return err
		}
		return nfs.ReadDir(ctx, dir, true /* attrs */, func(nfsclient.DirEntry) error { return nil })
	})
	if attr, err := nfs.GetAttr(ctx, image.Handle()); err != nil || attr.Used != extents*4096 {
		t.Errorf("bytes used by the image: got %d, %v, want %d", attr.Used, err, extents*4096)
	}
	cluster.holdfast("volume", "check")

	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", cluster.PIDs()[0]))
	mustAll(t, err)
	var peakKiB int64
	_, rest, _ := strings.Cut(string(status), "VmHWM:")
	_, err = fmt.Sscan(rest, &peakKiB)
	mustAll(t, err)
	peakMB := peakKiB * 1024 / 1e6
	t.Logf("%d files: restart after a kill in %v, peak memory %d MB", dirs*1000, round(restart), peakMB)

	// A full cache, its garbage and the program take about 310 MB, whatever the volume's size. The
	// margin is for the collector's timing. Keeping two bytes for each file would exceed it.
	if peakMB > 340 {
		t.Errorf("peak memory: got %d MB, want at most 340 MB", peakMB)
	}
}
