//go:build integration

package fulldisks

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"holdfast/client/api"
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/node"
	"holdfast/internal/storage/datadir"
	"holdfast/internal/storage/vfs"
	"holdfast/internal/storage/wal"
	"holdfast/internal/wire/nfsclient"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/xdr"
	"holdfast/test/nodetest"
	"holdfast/test/seed"
)

// glutton is a client that goes on changing its files whatever the server answers.
type glutton struct {
	c      *nodetest.Cluster
	client *nfsclient.V4
	rand   *rand.Rand
	noise  []byte
	dir    nfsclient.Handle
	names  []string
	made   int
	// withAttributes lists the files that may have large attributes.
	withAttributes []nfsclient.Handle
	// refused counts the operations that ended in NOSPC, and done those that succeeded.
	refused, done map[string]int
}

// Operations of RFC 8881, RFC 7862 and RFC 8276 for which the client has no method.
const (
	opCreate      = 6
	opLink        = 11
	opAllocate    = 59
	opCopy        = 60
	opDeallocate  = 62
	opClone       = 71
	opSetXattr    = 73
	opRemoveXattr = 75
)

// bytes returns n bytes from a random place in the noise.
func (g *glutton) bytes(n int) []byte {
	start := g.rand.IntN(len(g.noise) - n)
	return g.noise[start : start+n]
}

func (g *glutton) newName() string {
	g.made++
	return fmt.Sprint("f", g.made)
}

// create writes a new file.
func (g *glutton) create(size int) error {
	ctx := g.c.Context()
	name := g.newName()
	file, err := g.client.Open(ctx, g.dir, name, nfsclient.OpenOptions{Create: nfsclient.Guarded})
	if err != nil {
		return err
	}
	g.names = append(g.names, name)

	writeErr := file.Write(ctx, g.bytes(size), 0)
	closeErr := file.Close(ctx)
	return errors.Join(writeErr, closeErr)
}

const xattrBytes = 65000

func (g *glutton) setXattr(handle nfsclient.Handle, name string) error {
	g.withAttributes = append(g.withAttributes, handle)
	return g.client.Do(g.c.Context(), handle, handle, opSetXattr, func(e *xdr.Encoder) {
		e.Uint32(0) // SETXATTR4_EITHER
		e.String(name)
		e.Opaque(g.bytes(xattrBytes))
	})
}

// step opens a file, and does one random operation with it.
func (g *glutton) step() error {
	ctx := g.c.Context()
	index := g.rand.IntN(len(g.names))
	file, err := g.client.OpenFile(ctx, g.dir, g.names[index], nfsclient.OpenOptions{})
	if err != nil {
		return err
	}
	attr, err := g.client.GetAttr(ctx, file.Handle())
	if err != nil {
		return err
	}

	ops := g.operations(ctx, file, index, attr.Size)
	op := ops[g.rand.IntN(len(ops))]
	err = op.do()

	switch {
	case err == nil:
		g.done[op.name]++
	case errors.Is(err, nfsstatus.ErrNoSpace) && !op.worksWhenFull:
		g.refused[op.name]++
	default:
		return fmt.Errorf("%s: %w", op.name, err)
	}
	return file.Close(ctx)
}

// gluttonOp is one of the things that a glutton can do.
type gluttonOp struct {
	name          string
	worksWhenFull bool
	do            func() error
}

// operations returns what can be done with an open file, whose name is g.names[index].
func (g *glutton) operations(ctx context.Context, file *nfsclient.V4File, index int, size uint64) []gluttonOp {
	handle := file.Handle()
	xattr := fmt.Sprint("x", g.rand.IntN(4))
	write := func(n int, off uint64) error { return file.Write(ctx, g.bytes(n), off) }

	// ranged sends an operation whose arguments are anonymous stateids, offsets and a length.
	ranged := func(op uint32, to nfsclient.Handle, stateids int, numbers ...uint64) error {
		return g.client.Do(ctx, handle, to, op, func(e *xdr.Encoder) {
			e.Raw(make([]byte, 16*stateids))
			for _, n := range numbers {
				e.Uint64(n)
			}
			if op == opCopy {
				e.Bool(true) // consecutive
				e.Bool(true) // synchronous
				e.Uint32(0)  // no source servers
			}
		})
	}

	// share clones or copies the file's whole blocks to an offset in another file.
	share := func(op uint32, off uint64) error {
		to, _, err := g.client.Lookup(ctx, g.dir, g.names[g.rand.IntN(len(g.names))])
		if err != nil || to == handle || size < 8192 {
			return err
		}
		return ranged(op, to, 2 /* stateids */, 0, off, size-size%4096)
	}

	return []gluttonOp{
		{name: "create small", do: func() error { return g.create(3000) }},
		{name: "create large", do: func() error { return g.create(1 << 20) }},
		{name: "append", do: func() error { return write(1<<20, size) }},
		{name: "overwrite", do: func() error { return write(int(min(size, 1<<20)), 0) }},
		{name: "patch", do: func() error { return write(100, g.rand.Uint64N(size+1)) }},
		{name: "chmod", do: func() error {
			return g.client.SetAttr(ctx, handle, nfsclient.SetAttr{Mode: new(0o600 | g.rand.Uint32N(0o77))})
		}},
		{name: "resize", do: func() error {
			return g.client.SetAttr(ctx, handle, nfsclient.SetAttr{Size: new(g.rand.Uint64N(2*size + 1))})
		}},
		{name: "mkdir", do: func() error {
			_, err := g.client.Mkdir(ctx, g.dir, g.newName(), 0o755)
			return err
		}},
		{name: "symlink", do: func() error {
			return g.client.Do(ctx, handle, g.dir, opCreate, func(e *xdr.Encoder) {
				e.Uint32(5) // NF4LNK
				e.String(strings.Repeat("t", 1000))
				e.String(g.newName())
				e.Uint64(0) // no attributes
			})
		}},
		{name: "link", do: func() error {
			return g.client.Do(ctx, handle, g.dir, opLink, func(e *xdr.Encoder) { e.String(g.newName()) })
		}},
		{name: "rename", do: func() error {
			name := g.newName()
			err := g.client.Rename(ctx, g.dir, g.names[index], g.dir, name)
			if err == nil {
				g.names[index] = name
			}
			return err
		}},
		{name: "setxattr", do: func() error { return g.setXattr(handle, xattr) }},
		{name: "removexattr", do: func() error {
			err := g.client.Do(ctx, handle, handle, opRemoveXattr, func(e *xdr.Encoder) { e.String(xattr) })
			if errors.Is(err, nfsstatus.ErrNoXattr) {
				return nil
			}
			return err
		}},
		{name: "allocate", do: func() error { return ranged(opAllocate, handle, 1 /* stateids */, size, 1<<20) }},
		{name: "deallocate", do: func() error {
			return ranged(opDeallocate, handle, 1 /* stateids */, g.rand.Uint64N(size+1), 20000)
		}},
		{name: "clone", do: func() error { return share(opClone, 4096) }},
		{name: "copy", do: func() error { return share(opCopy, 100) }},
		{name: "read", worksWhenFull: true, do: func() error {
			_, _, err := file.Read(ctx, make([]byte, 64<<10), g.rand.Uint64N(size+1))
			return err
		}},
		{name: "lock", worksWhenFull: true, do: func() error {
			lockErr := file.Lock(ctx, "o", nfsclient.WriteLock, 0, 1)
			unlockErr := file.Unlock(ctx, "o", 0, 1)
			return errors.Join(lockErr, unlockErr)
		}},
		{name: "remove", worksWhenFull: true, do: func() error {
			if len(g.names) < 10 {
				return nil
			}
			name := g.names[index]
			g.names = slices.Delete(g.names, index, index+1)
			return g.client.Remove(ctx, g.dir, name)
		}},
	}
}

// clean removes every name that it can. The only refusal that it accepts is that of a file with
// other names and large attributes, which a snapshot may have no space to copy (see "Snapshots on a
// full disk" in docs/reference/volumes.md).
func (g *glutton) clean() error {
	ctx := g.c.Context()
	return g.client.ReadDir(ctx, g.dir, false, func(e nfsclient.DirEntry) error {
		removeErr := g.client.Remove(ctx, g.dir, e.Name)
		if !errors.Is(removeErr, nfsstatus.ErrNoSpace) {
			return removeErr
		}

		handle, attr, err := g.client.Lookup(ctx, g.dir, e.Name)
		if err != nil {
			return err
		}
		if attr.Type == nfsclient.TypeDir || attr.Nlink == 1 {
			return fmt.Errorf("remove %s, which has no other name: %w", e.Name, removeErr)
		}
		if !slices.Contains(g.withAttributes, handle) {
			return fmt.Errorf("remove %s, which has no large attributes: %w", e.Name, removeErr)
		}
		g.c.T.Logf("the hard link %s cannot be removed yet", e.Name)
		return nil
	})
}

// fullOptions has the default sizes of the log, and the smallest reserve.
func fullOptions() nodetest.Options {
	return nodetest.Options{Tmpfs: "size=300m", Tuning: node.Tuning{SegmentBytes: wal.DefaultSegmentBytes}}
}

// awaitOnly waits until the status has exactly the alerts with the given codes.
func awaitOnly(c *nodetest.Cluster, codes ...string) api.Status {
	c.T.Helper()
	return awaitOnlyBesides(c, "" /* ignored */, codes...)
}

// awaitOnlyBesides is like awaitOnly, but ignores the alerts with one code.
func awaitOnlyBesides(c *nodetest.Cluster, ignored string, codes ...string) (status api.Status) {
	c.T.Helper()
	nodetest.Await(c.T, func() bool {
		status, _ = c.Nodes[0].API().Status(c.Context(), false)
		status.Alerts = slices.DeleteFunc(status.Alerts, func(a api.Alert) bool { return a.Code == ignored })
		hasCode := func(a api.Alert, code string) bool { return a.Code == code }
		return status.Node != "" && slices.EqualFunc(status.Alerts, codes, hasCode)
	}, func() string {
		return fmt.Sprintf("want the alerts %v, got:\n%s", codes, strings.Join(status.Warnings(), "\n"))
	})
	return status
}

// testLifeOnFullDisks has the clients of two volumes do every mutating operation, and an
// administrator run every job, long after the disks are full. The host must never refuse a write.
func testLifeOnFullDisks(t *testing.T, options nodetest.Options, rounds int) {
	c := nodetest.NewWithVolume(t, options)
	random := seed.Rand(t)
	admin := c.Nodes[0].API()
	noise := seed.Bytes(t, 4<<20)

	spareFile := func(n *nodetest.Node) string { return filepath.Join(smallerPart(t, n), "spare") }
	for _, n := range c.Nodes {
		c.Must(os.WriteFile(spareFile(n), bytes.Repeat(noise, 8), 0o600))
	}

	second := c.SpecAt("w", c.Network+".101:12049")
	second.Exports = append(second.Exports, second.Exports[0])
	second.Exports[1].Path = "/mirror"
	second.Mirrors = []config.Mirror{{Export: "/mirror", Accept: "v"}}
	c.MustDo(cluster.Command{AddVolume: &cluster.AddVolume{Spec: second}})

	var gluttons []*glutton
	for i, addr := range []string{c.Addr, c.Addr, c.Addr, second.Listen} {
		client, err := c.TryMount(c.Context(), nfsclient.Config{Address: addr, Export: "/data", Version: "4.1"})
		c.Must(err)
		g := &glutton{
			c:       c,
			client:  client.(*nfsclient.V4),
			rand:    rand.New(rand.NewPCG(random.Uint64(), 0)),
			noise:   noise,
			refused: map[string]int{},
			done:    map[string]int{},
		}

		g.dir, err = client.Mkdir(c.Context(), client.Root(), fmt.Sprint(i), 0o755)
		c.Must(err)
		c.Must(g.create(1 << 20))
		for range 30 {
			c.Must(g.create(3000))
		}
		gluttons = append(gluttons, g)
	}
	c.MustWrite(gluttons[0].client, "keep", noise[:1<<20])

	// Each snapshot would keep another copy of the attributes of these directories.
	var heavy []nfsclient.Handle
	onSecond := gluttons[3]
	for range 12 {
		handle, err := onSecond.client.Mkdir(c.Context(), onSecond.dir, onSecond.newName(), 0o755)
		c.Must(err)
		for i := range 15 {
			c.Must(onSecond.setXattr(handle, fmt.Sprint(i)))
		}
		heavy = append(heavy, handle)
	}

	errOf := func(_ any, err error) error { return err }
	c.PutSecret("w.pem", c.MirrorCertificate("v"))
	c.Must(errOf(admin.Mirror(c.Context(), "w", api.MirrorRequest{Export: "/mirror", Action: api.MirrorDemote})))
	backup := config.Backup{
		Name:       "job",
		Repository: config.Repository{Location: t.TempDir()},
		Keep:       config.Retention{Last: 2},
	}
	mirror := config.Mirror{
		Export:          "/data",
		To:              []string{c.Nodes[0].Peer, c.Nodes[1].Peer, c.Nodes[2].Peer},
		ToVolume:        "w",
		ToExport:        "/mirror",
		CertificateFile: "w.pem",
		Every:           config.Duration(time.Hour),
	}
	c.SetOffsite([]config.Backup{backup}, []config.Mirror{mirror})
	c.RunBackup(c.Leader())

	c.Must(errOf(admin.CreateSnapshot(c.Context(), "v", api.SnapshotRequest{Name: "first"})))
	c.Must(errOf(admin.Clone(c.Context(), "v", api.CloneRequest{Path: "/data", Name: "first", To: "/side"})))
	c.Must(errOf(admin.CreateSnapshot(c.Context(), "v", api.SnapshotRequest{Path: "/side", Name: "first"})))

	mayLackSpace := func(_ any, err error) {
		t.Helper()
		if err != nil && !strings.Contains(err.Error(), " full") {
			t.Errorf("got %v, want success or a full disk", err)
		}
	}
	discard := func(path string) {
		_, err := admin.DestroyExport(c.Context(), "v", path)
		if err != nil && apiserver.StatusOf(err) != http.StatusNotFound {
			t.Errorf("destroying %s: got %v, want success or status 404", path, err)
		}
	}

	var snapshots []string
	deleteOldest := func() {
		oldest := api.DeleteSnapshotOptions{Path: "/data", Name: snapshots[0]}
		c.Must(errOf(admin.DeleteSnapshots(c.Context(), "v", oldest)))
		snapshots = snapshots[1:]
	}
	jobs := []func(){
		deleteOldest,
		func() {
			request := api.CloneRequest{Path: "/data", Name: snapshots[0], To: "/clone"}
			mayLackSpace(admin.Clone(c.Context(), "v", request))
			discard("/clone")
		},
		func() {
			c.Must(errOf(admin.Rollback(c.Context(), "v", api.RollbackRequest{Path: "/side", Name: "first"})))
		},
		func() { mayLackSpace(c.Leader().API().RunBackup(c.Context(), "v", api.BackupRequest{})) },
		func() {
			request := api.BackupRestoreRequest{Path: "/data", To: "/restored"}
			mayLackSpace(admin.RestoreBackup(c.Context(), "v", request))
			discard("/restored")
		},
		func() { mayLackSpace(c.Mirror(api.MirrorSync)) },
		func() { c.Transfer(c.Other(c.Leader())) },
		func() {
			n := c.Leader()
			c.MustStop(n)
			c.MustRead(c.Mount("3", "/data"), "keep", noise[:1<<20])
			c.Start(n)
			c.AwaitInSync(3)
		},
		func() {
			// With the smallest reserve, overwrites can take the space that a new copy must leave.
			// The administrator then frees some on that node, as the alert says.
			rebuildCopy(c, func(n *nodetest.Node) { c.Must(os.RemoveAll(spareFile(n))) })
		},
	}

	// Overwrites wait once the snapshots have used up the reserve. The administrator does what the
	// alert says, but not before it says so.
	relieved := 0
	relieve := func() {
		status, err := admin.Status(c.Context(), false /* local */)
		waiting := slices.IndexFunc(status.Alerts, saysWritesWait)
		if err != nil || waiting < 0 {
			return
		}
		if len(snapshots) > 0 {
			deleteOldest()
			relieved++
			return
		}

		// The second volume's overwrites can wait for its own snapshots.
		advice := deletionOnSecond.FindStringSubmatch(status.Alerts[waiting].Remedy)
		if advice != nil {
			named := api.DeleteSnapshotOptions{Path: "/data", Name: advice[1], Older: true}
			_, err := admin.DeleteSnapshots(c.Context(), "w", named)
			if apiserver.StatusOf(err) == http.StatusNotFound {
				return // the status does not show the last deletion yet
			}
			c.Must(err)
			relieved++
		}
	}

	// A round takes a snapshot, and runs a job while all clients work.
	round := func(job func()) {
		name := fmt.Sprint("s", random.Uint32())
		c.Must(errOf(admin.CreateSnapshot(c.Context(), "v", api.SnapshotRequest{Path: "/data", Name: name})))
		snapshots = append(snapshots, name)

		var wg sync.WaitGroup
		defer wg.Wait()
		var finished atomic.Int32
		for _, g := range gluttons {
			wg.Go(func() {
				defer finished.Add(1)
				for range 60 {
					if err := g.step(); err != nil {
						t.Error(err)
						return
					}
				}
			})
		}
		job()

		// A glutton that is never relieved ends with an error.
		for int(finished.Load()) < len(gluttons) {
			time.Sleep(time.Second)
			relieve()
		}
	}

	// The jobs begin once the disks are full.
	fastFills := smallerPart(t, c.Nodes[0]) == c.Nodes[0].Fast
	for gluttons[0].refused["append"] == 0 && !t.Failed() {
		if fastFills {
			c.Must(gluttons[0].hoard(1 << 30))
		}
		round(func() {})
	}
	for range rounds {
		for _, i := range random.Perm(len(jobs)) {
			round(jobs[i])
			if t.Failed() {
				t.Fatalf("the failures above happened during job %d\n%s", i, describeSpace(c))
			}

			request := api.SnapshotRequest{Path: "/data", Name: fmt.Sprint("s", random.Uint32())}
			c.Must(errOf(admin.CreateSnapshot(c.Context(), "w", request)))
			for _, handle := range heavy {
				if err := onSecond.setXattr(handle, "0"); !errors.Is(err, nfsstatus.ErrNoSpace) {
					c.Must(err)
				}
			}
			c.MustRead(c.Mount("4.1", "/data"), "keep", noise[:1<<20])
		}
	}

	t.Logf("one client's operations: done %v, refused %v", gluttons[0].done, gluttons[0].refused)
	t.Logf("%d snapshots were deleted for waiting writes", relieved)
	c.ExpectEqualReplicas()
	for _, n := range c.Nodes {
		log, err := os.ReadFile(n.Log)
		exhausted := bytes.Contains(log, []byte("the disk is full")) ||
			bytes.Contains(log, []byte("overwriting_stopped=true"))
		if err != nil || exhausted {
			t.Errorf("the log of node %s says that clients have used up its reserve (error: %v)", n.Name, err)
		}
	}

	// Deleting everything must bring the space back.
	c.ChangeVolume(func(v *config.VolumeSpec) {
		v.Backups = nil
		v.Mirrors = nil
	})
	c.MustDo(cluster.Command{RemoveVolume: &cluster.RemoveVolume{Name: "w"}})
	discard("/side")

	// This comes before the removals, for which snapshots copy the attributes. Until a compaction
	// has dropped the originals, a disk that is full of metadata may refuse a snapshot.
	c.Must(errOf(admin.CreateSnapshot(c.Context(), "v", api.SnapshotRequest{Name: "last"})))
	for _, g := range gluttons[:3] {
		c.Must(g.clean())
	}

	var used uint64
	nodetest.Await(t, func() bool {
		// This fails until the jobs have let go of their snapshots.
		_, _ = admin.DeleteSnapshots(c.Context(), "v", api.DeleteSnapshotOptions{Name: "last", Older: true})
		for _, g := range gluttons[:3] {
			c.Must(g.clean()) // the hard links that had to wait for that
		}

		used = 0
		for _, n := range c.Nodes {
			dropPreallocation(n.Dir)
			bytes := nodetest.Usage(filepath.Join(n.Dir, datadir.Volumes))
			if n.Fast != "" {
				bytes += nodetest.Usage(filepath.Join(n.Fast, datadir.FastParts))
			}
			if fastFills {
				bytes -= min(bytes, tableBytes(n), unnoticedGarbage)
			}
			used = max(used, bytes)
		}
		return used < 36<<20
	}, func() string {
		return fmt.Sprintf("an idle volume of 1 MiB keeps %d MiB besides any unnoticed garbage, want less than 36:\n%s",
			used>>20, largeFiles(c))
	})

	// One compaction may have freed it all, and each replica measures its disk once a second.
	nodetest.Await(t, func() bool {
		status, err := admin.Status(c.Context(), false /* local */)
		return err == nil && !status.Volume("v").Space.Full
	}, func() string { return "the volume still counts as full" })
	c.MustWrite(gluttons[0].client, "again", noise)

	// No name is left, or its directory could not be removed.
	for i, g := range gluttons[:3] {
		c.Must(g.client.Remove(c.Context(), g.client.Root(), fmt.Sprint(i)))
	}
}

// unnoticedGarbage is what an idle copy's tables may keep of a hoard (see KNOWN_ISSUES.md). Pebble
// takes each deleted record for one of average size, and an idle copy tolerates an eighth of
// garbage. So about 25 may stay beside the 175 records of the emptied volume, and each of them can
// be a snapshot's copy of a directory's attributes, with almost 1 MiB. The rest is a margin.
const unnoticedGarbage = 32 << 20

// tableBytes returns the disk space of the metadata's tables in a node's fast part of volume v.
func tableBytes(n *nodetest.Node) (total uint64) {
	pattern := filepath.Join(n.Fast, datadir.FastParts, "v-*", "store", "meta", "*", "*.sst")
	tables, _ := filepath.Glob(pattern) // the pattern is valid
	for _, table := range tables {
		total += nodetest.Usage(table)
	}
	return total
}

// deletionOnSecond matches the advice to delete a snapshot of volume w.
var deletionOnSecond = regexp.MustCompile(`holdfast snapshot remove w /data (s\d+)`)

// describeSpace says what an administrator would see of volume v's space.
func describeSpace(c *nodetest.Cluster) string {
	admin := c.Leader().API()
	status, statusErr := admin.Status(c.Context(), false /* local */)
	snapshots, listErr := admin.Snapshots(c.Context(), "v", api.SnapshotOptions{})
	if err := errors.Join(statusErr, listErr); err != nil {
		return err.Error()
	}
	volume := status.Volume("v")
	return fmt.Sprintf("alerts: %+v\nspace: %+v\nmirrors: %+v\nsnapshots: %+v",
		status.Alerts, volume.Space, volume.Mirrors, snapshots)
}

// dropPreallocation has XFS free the blocks that it has allocated beyond the ends of growing files.
// By itself it does so only after five minutes, or when it runs out of space.
func dropPreallocation(dir string) {
	fd, err := unix.Open(dir, unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return // the space then shows up as used
	}
	defer unix.Close(fd)

	// This is XFS_IOC_FREE_EOFBLOCKS, with version 1 and the flag to wait. Other file systems
	// reject it.
	const freeEOFBlocks = 0x8080583a
	request := [32]uint32{1, 1}
	_, _, _ = unix.Syscall(unix.SYS_IOCTL, uintptr(fd), freeEOFBlocks, uintptr(unsafe.Pointer(&request)))
}

// largeFiles lists the files of the nodes' copies that take more than 256 KiB.
func largeFiles(c *nodetest.Cluster) string {
	var list strings.Builder
	describe := func(path string, entry fs.DirEntry, err error) error {
		if err == nil && !entry.IsDir() && nodetest.Usage(path) > 256<<10 {
			fmt.Fprintf(&list, "%6d KiB %s\n", nodetest.Usage(path)>>10, path)
		}
		return nil
	}

	for _, n := range c.Nodes {
		_ = filepath.WalkDir(filepath.Join(n.Dir, datadir.Volumes), describe) // describe returns no error
		if n.Fast != "" {
			_ = filepath.WalkDir(filepath.Join(n.Fast, datadir.FastParts), describe)
		}
	}
	return list.String()
}

// testLastByte has another program take every byte that becomes free, while clients write.
func testLastByte(t *testing.T, options nodetest.Options) {
	c := nodetest.NewWithVolume(t, options)
	noise := seed.Bytes(t, 1<<20)
	client := c.Mount("4.1", "/data")
	c.MustWrite(client, "keep", noise)
	c.MustWrite(client, "gone", noise)
	awaitBallast(c)

	var writers sync.WaitGroup
	for i := range 4 {
		client := c.Mount("3", "/data")
		writers.Go(func() {
			for k := range 100 {
				size := 5000 + k%2*300_000 // small and large files alternate
				err := c.Write(client, fmt.Sprint(i, "-", k), noise[:size])
				if err != nil && !errors.Is(err, nfsstatus.ErrNoSpace) {
					t.Errorf("a write: got %v, want success or ErrNoSpace", err)
					return
				}
				time.Sleep(100 * time.Millisecond)
			}
		})
	}

	reader := c.Mount("3", "/data")
	for i := range 60 {
		time.Sleep(250 * time.Millisecond)
		takeAll(c, fmt.Sprint("stolen-", i))
		c.MustRead(reader, "keep", noise)
	}

	// The cluster's log overwrites space that it has reserved, but a full ZFS pool refuses that
	// too. A node can therefore miss an entry that the others have stored, until it gets space.
	var ignored string
	space, err := vfs.SpaceOf(c.Nodes[0].Dir)
	c.Must(err)
	if space.Kind == vfs.ZFS {
		ignored = "node-behind"
	}
	awaitOnlyBesides(c, ignored, "volume-full")
	c.MustRead(c.Mount("3", "/data"), "keep", noise)

	for _, n := range c.Nodes {
		give(t, smallerPart(t, n))
	}
	writers.Wait()
	c.Must(client.Remove(c.Context(), client.Root(), "gone"))
	awaitOnly(c)
	c.MustWrite(client, "again", noise)
	c.ExpectEqualReplicas()
}

func TestLastByte(t *testing.T) {
	for _, durability := range []string{config.DurabilityDisk, config.DurabilityMemory} {
		options := fullOptions()
		options.Extra = "    durability: " + durability + "\n"
		nodetest.Subtest(t, durability, func(t *testing.T) { testLastByte(t, options) })
	}
}

// TestCopiesLeaveRoom backs a volume up to its own disk, and restores it there. Neither fits.
func TestCopiesLeaveRoom(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		options := fullOptions()
		options.Roles = nodetest.OneDataNode
		options.Tmpfs = "size=213m"
		c := nodetest.NewWithVolume(t, options)
		server := c.Nodes[0]
		client := c.Mount("3", "/data")
		c.MustWrite(client, "f", seed.Bytes(t, 80<<20))
		repository, _ := c.BackUpCopy(server, "v", api.CopyBackupRequest{})

		c.Must(os.Mkdir(server.Dir+"/backups", 0o700))
		c.Must(os.Mkdir(server.Dir+"/manual", 0o700))
		manual := config.Repository{Location: server.Dir + "/manual"}
		_, err := server.API().BackUpCopy(c.Context(), "v", api.CopyBackupRequest{Repository: manual, AsIs: true})
		nodetest.WantRefusal(t, "the backup of the copy", err, "must stay free")
		c.Must(os.RemoveAll(server.Dir + "/manual"))

		c.SetOffsite([]config.Backup{{Name: "job", Repository: config.Repository{Location: server.Dir + "/backups"}}},
			nil)
		_, err = server.API().RunBackup(c.Context(), "v", api.BackupRequest{})
		nodetest.WantRefusal(t, "the backup", err, "must stay free")

		c.Must(client.Remove(c.Context(), client.Root(), "f"))
		c.MustDo(cluster.Command{RemoveVolume: &cluster.RemoveVolume{Name: "v"}})
		nodetest.AwaitFiles(t, 0, server.Dir, datadir.Volumes, "*")
		nodetest.AwaitFiles(t, 0, server.Dir, datadir.Trash, "*")
		spec := c.Spec()
		c.Must(os.RemoveAll(server.Dir + "/backups"))
		c.Must(os.WriteFile(server.Dir+"/other", make([]byte, 130<<20), 0o600))
		_, err = server.API().TakeOver(c.Context(), "v", api.TakeOverRequest{Repository: repository, Spec: &spec})
		nodetest.WantRefusal(t, "a restore that cannot fit", err, "the backup holds 80 MiB")

		c.Must(os.Remove(server.Dir + "/other"))
		spec.Reserve = 300 << 20
		_, err = server.API().TakeOver(c.Context(), "v", api.TakeOverRequest{
			Repository: repository,
			Spec:       &spec,
			Force:      true,
		})
		nodetest.WantRefusal(t, "the restore", err, "must stay free")
		nodetest.AwaitFiles(t, 0, server.Dir, datadir.Restored, "*")
	})
}

// TestBackUpFullLastCopy backs up a copy that has neither a leader nor a free byte.
func TestBackUpFullLastCopy(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, fullOptions())
		c.MustWrite(c.Mount("3", "/data"), "f", seed.Bytes(t, 1<<20))
		c.ExpectEqualReplicas()

		c.MustStop(c.Nodes[1:]...)
		takeAll(c, "stolen")
		_, backup := c.BackUpCopy(c.Nodes[0], "v", api.CopyBackupRequest{AsIs: true})
		if backup.LostBytes != 0 || backup.AddedBytes < 1<<20 {
			t.Errorf("the backup is %+v, want nothing lost and at least 1 MiB added", backup)
		}
		give(t, c.Nodes[0].Dir)
	})
}

// TestOutgrownWhileDown lets a volume outgrow the disk of a node that is down. That node must not
// fill its disk when it returns, and must catch up once the files are removed.
func TestOutgrownWhileDown(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		options := fullOptions()
		options.Tmpfs = "size=4g"
		options.Prepare = func(n *nodetest.Node) {
			if n.Name != "c" {
				return
			}
			if err := unix.Mount("", n.Dir, "", unix.MS_REMOUNT, "size=140m"); err != nil {
				t.Fatalf("shrink the disk: %v", err)
			}
		}
		c := nodetest.NewWithVolume(t, options)

		c.MustStop(c.Nodes[2])
		client := c.Mount("3", "/data")
		c.MustWrite(client, "f", make([]byte, 130<<20))
		time.Sleep(5 * time.Second) // a checkpoint follows the burst, and truncates the log

		c.Start(c.Nodes[2])
		awaitOnly(c, "no-space")

		c.Must(client.Remove(c.Context(), client.Root(), "f"))
		c.ExpectEqualReplicas()
	})
}

// TestAllocateOnSharedDisk has three volumes allocate most of the free space at the same moment.
func TestAllocateOnSharedDisk(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{Tmpfs: "size=200m"})
		var allocations []func() error
		for i := range 3 {
			spec := c.SpecAt(fmt.Sprint("w", i), fmt.Sprintf("%s.%d:2049", c.Network, 101+i))
			c.MustDo(cluster.Command{AddVolume: &cluster.AddVolume{Spec: spec}})

			client, err := c.TryMount(c.Context(), nfsclient.Config{
				Address: spec.Listen,
				Export:  "/data",
				Version: "4.1",
			})
			c.Must(err)
			v4 := client.(*nfsclient.V4)
			file, err := v4.OpenFile(c.Context(), v4.Root(), "f", nfsclient.OpenOptions{Create: nfsclient.Guarded})
			c.Must(err)
			allocations = append(allocations, func() error {
				return v4.Do(c.Context(), file.Handle(), file.Handle(), opAllocate, func(e *xdr.Encoder) {
					e.Raw(make([]byte, 16+8)) // the anonymous stateid, and the offset
					e.Uint64(70 << 20)
				})
			})
		}
		time.Sleep(5 * time.Second) // each replica measures its disk once a second

		var granted atomic.Int32
		try := func(allocate func() error) {
			if err := allocate(); err == nil {
				granted.Add(1)
			} else if !errors.Is(err, nfsstatus.ErrNoSpace) {
				t.Errorf("ALLOCATE: got %v, want success or ErrNoSpace", err)
			}
		}

		var wg sync.WaitGroup
		for _, allocate := range allocations {
			wg.Go(func() { try(allocate) })
		}
		// None succeeds if the disks favor different volumes.
		wg.Wait()
		if got := granted.Load(); got > 1 {
			t.Errorf("the same space was granted to %d volumes at once, want at most 1", got)
		}

		granted.Store(0)
		time.Sleep(time.Minute) // the claims lapse
		for _, allocate := range allocations {
			try(allocate)
		}
		if granted.Load() != 1 {
			t.Errorf("space for one file was granted %d times, want 1", granted.Load())
		}
	})
}
