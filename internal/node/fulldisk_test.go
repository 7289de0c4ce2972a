//go:build integration

package node_test

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"holdfast/client/api"
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/node"
	"holdfast/internal/storage/datadir"
	"holdfast/internal/storage/wal"
	"holdfast/internal/wire/nfsclient"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/xdr"
	"holdfast/test/nodetest"
	"holdfast/test/seed"
	"holdfast/test/tier"
)

// glutton is a client that goes on changing its files whatever the server answers.
type glutton struct {
	c     *testCluster
	cl    *nfsclient.V4
	rand  *rand.Rand
	noise []byte
	dir   nfsclient.Handle
	names []string
	made  int
	// refused counts the operations that ended in NOSPC, and done those that succeeded.
	refused, done map[string]int
}

// Operations of RFC 8881, RFC 7862 and RFC 8276 for which the client has no method.
const (
	opCreate, opLink                          = 6, 11
	opAllocate, opCopy, opDeallocate, opClone = 59, 60, 62, 71
	opSetXattr, opRemoveXattr                 = 73, 75
)

func (g *glutton) bytes(n int) []byte { return g.noise[g.rand.IntN(len(g.noise)-n):][:n] }

func (g *glutton) newName() string { g.made++; return fmt.Sprint("f", g.made) }

// create writes a new file.
func (g *glutton) create(size int) error {
	ctx, name := g.c.Context(), g.newName()
	f, err := g.cl.Open(ctx, g.dir, name, nfsclient.OpenOptions{Create: nfsclient.Guarded})
	if err != nil {
		return err
	}
	g.names = append(g.names, name)
	return errors.Join(f.Write(ctx, g.bytes(size), 0), f.Close(ctx))
}

func (g *glutton) setXattr(h nfsclient.Handle, name string) error {
	return g.cl.Do(g.c.Context(), h, h, opSetXattr, func(e *xdr.Encoder) {
		e.Uint32(0)
		e.String(name)
		e.Opaque(g.bytes(65000))
	})
}

// step opens a file, and does one random operation with it.
func (g *glutton) step() error {
	ctx, r, at := g.c.Context(), g.rand, g.rand.IntN(len(g.names))
	f, err := g.cl.OpenFile(ctx, g.dir, g.names[at], nfsclient.OpenOptions{})
	if err != nil {
		return err
	}
	h := f.Handle()
	attr, err := g.cl.GetAttr(ctx, h)
	if err != nil {
		return err
	}
	write := func(n int, off uint64) error { return f.Write(ctx, g.bytes(n), off) }
	// ranged sends anonymous stateids, and then numbers.
	ranged := func(op uint32, to nfsclient.Handle, stateids int, numbers ...uint64) error {
		return g.cl.Do(ctx, h, to, op, func(e *xdr.Encoder) {
			e.Raw(make([]byte, 16*stateids))
			for _, n := range numbers {
				e.Uint64(n)
			}
			if op == opCopy {
				e.Bool(true)
				e.Bool(true)
				e.Uint32(0)
			}
		})
	}
	share := func(op uint32, off uint64) error {
		to, _, err := g.cl.Lookup(ctx, g.dir, g.names[r.IntN(len(g.names))])
		if err != nil || to == h || attr.Size < 8192 {
			return err
		}
		return ranged(op, to, 2, 0, off, attr.Size&^4095)
	}
	xattr := fmt.Sprint("x", r.IntN(4))
	type operation struct {
		name   string
		always bool // it must succeed on a full disk
		do     func() error
	}
	ops := []operation{
		{"create small", false, func() error { return g.create(3000) }},
		{"create large", false, func() error { return g.create(1 << 20) }},
		{"append", false, func() error { return write(1<<20, attr.Size) }},
		{"overwrite", false, func() error { return write(int(min(attr.Size, 1<<20)), 0) }},
		{"patch", false, func() error { return write(100, r.Uint64N(attr.Size+1)) }},
		{"chmod", false, func() error { return g.cl.SetAttr(ctx, h, nfsclient.SetAttr{Mode: new(0o600 | r.Uint32N(0o77))}) }},
		{"resize", false, func() error { return g.cl.SetAttr(ctx, h, nfsclient.SetAttr{Size: new(r.Uint64N(2*attr.Size + 1))}) }},
		{"mkdir", false, func() error { _, err := g.cl.Mkdir(ctx, g.dir, g.newName(), 0o755); return err }},
		{"symlink", false, func() error {
			return g.cl.Do(ctx, h, g.dir, opCreate, func(e *xdr.Encoder) {
				e.Uint32(5) // NF4LNK
				e.String(strings.Repeat("t", 1000))
				e.String(g.newName())
				e.Uint64(0) // no attributes
			})
		}},
		{"link", false, func() error { return g.cl.Do(ctx, h, g.dir, opLink, func(e *xdr.Encoder) { e.String(g.newName()) }) }},
		{"rename", false, func() error {
			name := g.newName()
			err := g.cl.Rename(ctx, g.dir, g.names[at], g.dir, name)
			if err == nil {
				g.names[at] = name
			}
			return err
		}},
		{"setxattr", false, func() error { return g.setXattr(h, xattr) }},
		{"removexattr", false, func() error {
			const noXattr = nfsstatus.Status(10095)
			if err := g.cl.Do(ctx, h, h, opRemoveXattr, func(e *xdr.Encoder) { e.String(xattr) }); !errors.Is(err, noXattr) {
				return err
			}
			return nil
		}},
		{"allocate", false, func() error { return ranged(opAllocate, h, 1, attr.Size, 1<<20) }},
		{"deallocate", false, func() error { return ranged(opDeallocate, h, 1, r.Uint64N(attr.Size+1), 20000) }},
		{"clone", false, func() error { return share(opClone, 4096) }},
		{"copy", false, func() error { return share(opCopy, 100) }},
		{"read", true, func() error { _, _, err := f.Read(ctx, make([]byte, 64<<10), r.Uint64N(attr.Size+1)); return err }},
		{"lock", true, func() error {
			return errors.Join(f.Lock(ctx, "o", nfsclient.WriteLock, 0, 1), f.Unlock(ctx, "o", 0, 1))
		}},
		{"remove", true, func() error {
			if len(g.names) < 10 {
				return nil
			}
			name := g.names[at]
			g.names = slices.Delete(g.names, at, at+1)
			return g.cl.Remove(ctx, g.dir, name)
		}},
	}
	op := ops[r.IntN(len(ops))]
	switch err := op.do(); {
	case err == nil:
		g.done[op.name]++
	case errors.Is(err, nfsstatus.ErrNoSpace) && !op.always:
		g.refused[op.name]++
	default:
		return fmt.Errorf("%s: %w", op.name, err)
	}
	return f.Close(ctx)
}

// clean removes everything.
func (g *glutton) clean() error {
	ctx := g.c.Context()
	return g.cl.ReadDir(ctx, g.dir, false, func(e nfsclient.DirEntry) error { return g.cl.Remove(ctx, g.dir, e.Name) })
}

// fullOptions has the default sizes of the log, and the smallest reserve.
func fullOptions() nodetest.Options {
	return nodetest.Options{Tmpfs: "size=300m", Tuning: node.Tuning{SegmentBytes: wal.DefaultSegmentBytes}}
}

// awaitOnly waits until the status has exactly the alerts with the given codes.
func (c *testCluster) awaitOnly(codes ...string) (s api.Status) {
	c.T.Helper()
	nodetest.Await(c.T, func() bool {
		s, _ = c.Nodes[0].API().Status(c.Context(), false)
		return s.Node != "" && slices.EqualFunc(s.Alerts, codes, func(a api.Alert, code string) bool { return a.Code == code })
	}, func() string {
		return fmt.Sprintf("want the alerts %v, got:\n%s", codes, strings.Join(s.Warnings(), "\n"))
	})
	return s
}

// testLifeOnFullDisks has the clients of two volumes do every mutating operation, and an
// administrator run every job, long after the disks are full. The host must never refuse a write.
func testLifeOnFullDisks(t *testing.T, o nodetest.Options, rounds int) {
	c := newCluster(t, o).startAll()
	r := seed.Rand(t)
	admin := c.Nodes[0].API()
	noise := seed.Bytes(t, 4<<20)
	second := c.SpecAt("w", c.Network+".101:12049")
	second.Exports = append(second.Exports, second.Exports[0])
	second.Exports[1].Path = "/mirror"
	second.Mirrors = []config.Mirror{{Export: "/mirror", Accept: "v"}}
	c.MustDo(cluster.Command{AddVolume: &cluster.AddVolume{Spec: second}})
	var gluttons []*glutton
	for i, addr := range []string{c.Addr, c.Addr, c.Addr, second.Listen} {
		cl, err := c.TryMount(c.Context(), nfsclient.Config{Address: addr, Export: "/data", Version: "4.1"})
		c.Must(err)
		g := &glutton{c: c, cl: cl.(*nfsclient.V4), rand: rand.New(rand.NewPCG(r.Uint64(), 0)), noise: noise, refused: map[string]int{}, done: map[string]int{}}
		g.dir, err = cl.Mkdir(c.Context(), cl.Root(), fmt.Sprint(i), 0o755)
		c.Must(err, g.create(1<<20))
		for range 30 {
			c.Must(g.create(3000))
		}
		gluttons = append(gluttons, g)
	}
	c.MustWrite(gluttons[0].cl, "keep", noise[:1<<20])
	// Each snapshot would keep another copy of the attributes of these directories.
	var heavy []nfsclient.Handle
	for g := gluttons[3]; len(heavy) < 12; {
		h, err := g.cl.Mkdir(c.Context(), g.dir, g.newName(), 0o755)
		for i := 0; i < 15 && err == nil; i++ {
			err = g.setXattr(h, fmt.Sprint(i))
		}
		c.Must(err)
		heavy = append(heavy, h)
	}
	errOf := func(_ any, err error) error { return err }
	c.putSecret("w.pem", c.mirrorCertificate("v"))
	c.Must(errOf(admin.Mirror(c.Context(), "w", api.MirrorRequest{Export: "/mirror", Action: api.MirrorDemote})))
	c.setOffsite([]config.Backup{{Name: "job", Repository: config.Repository{Location: t.TempDir()}, Keep: config.Retention{Last: 2}}},
		[]config.Mirror{{Export: "/data", To: []string{c.Nodes[0].Peer, c.Nodes[1].Peer, c.Nodes[2].Peer}, ToVolume: "w", ToExport: "/mirror", CertificateFile: "w.pem", Every: config.Duration(time.Hour)}})
	c.runBackup(c.Leader())
	c.Must(errOf(admin.CreateSnapshot(c.Context(), "v", api.SnapshotRequest{Name: "first"})))
	c.Must(errOf(admin.Clone(c.Context(), "v", api.CloneRequest{Path: "/data", Name: "first", To: "/side"})))
	c.Must(errOf(admin.CreateSnapshot(c.Context(), "v", api.SnapshotRequest{Path: "/side", Name: "first"})))

	mayLackSpace := func(_ any, err error) {
		t.Helper()
		if err != nil && !strings.Contains(err.Error(), " full") {
			t.Error(err)
		}
	}
	discard := func(path string) {
		if _, err := admin.DestroyExport(c.Context(), "v", path); err != nil && apiserver.StatusOf(err) != 404 {
			t.Error(err)
		}
	}
	var snapshots []string
	jobs := []func(){
		func() {
			c.Must(errOf(admin.DeleteSnapshots(c.Context(), "v", api.DeleteSnapshotOptions{Path: "/data", Name: snapshots[0]})))
			snapshots = snapshots[1:]
		},
		func() {
			mayLackSpace(admin.Clone(c.Context(), "v", api.CloneRequest{Path: "/data", Name: snapshots[0], To: "/clone"}))
			discard("/clone")
		},
		func() {
			c.Must(errOf(admin.Rollback(c.Context(), "v", api.RollbackRequest{Path: "/side", Name: "first"})))
		},
		func() { c.runBackup(c.Leader()) },
		func() {
			mayLackSpace(admin.RestoreBackup(c.Context(), "v", api.BackupRestoreRequest{Path: "/data", To: "/restored"}))
			discard("/restored")
		},
		func() { mayLackSpace(c.mirror(api.MirrorSync)) },
		func() { c.Transfer(c.Other(c.Leader())) },
		func() {
			n := c.Leader()
			c.MustStop(n)
			c.MustRead(c.Mount("3", "/data"), "keep", noise[:1<<20])
			c.Start(n)
			c.InSync(3)
		},
		func() {
			c.MustDo(cluster.Command{RebuildCopy: &cluster.RebuildCopy{Volume: "v", Node: c.Other(c.Leader()).Name, Discard: true}})
			var s api.Status
			nodetest.Await(t, func() bool {
				state, err := c.Leader().API().State(c.Context())
				s, _ = admin.Status(c.Context(), false)
				return err == nil && len(state.Volume("v").Rebuild)+len(state.Volume("v").Former) == 0 && s.Volumes[0].Safety == api.SafetyFull
			}, func() string { return fmt.Sprint("the rebuild does not end: ", s.Warnings()) })
		},
	}
	round := func(job func()) {
		name := fmt.Sprint("s", r.Uint32())
		c.Must(errOf(admin.CreateSnapshot(c.Context(), "v", api.SnapshotRequest{Path: "/data", Name: name})))
		snapshots = append(snapshots, name)
		var wg sync.WaitGroup
		defer wg.Wait()
		for _, g := range gluttons {
			wg.Go(func() {
				for range 60 {
					if err := g.step(); err != nil {
						t.Error(err)
						return
					}
				}
			})
		}
		job()
	}
	for gluttons[0].refused["append"] == 0 && !t.Failed() {
		round(func() {})
	}
	for range rounds {
		for _, i := range r.Perm(len(jobs)) {
			round(jobs[i])
			if t.Failed() {
				t.Fatalf("during job %d", i)
			}
			c.Must(errOf(admin.CreateSnapshot(c.Context(), "w", api.SnapshotRequest{Path: "/data", Name: fmt.Sprint("s", r.Uint32())})))
			for _, h := range heavy {
				if err := gluttons[3].setXattr(h, "0"); !errors.Is(err, nfsstatus.ErrNoSpace) {
					c.Must(err)
				}
			}
			c.MustRead(c.Mount("4.1", "/data"), "keep", noise[:1<<20])
		}
	}
	t.Logf("one client's operations: done %v, refused %v", gluttons[0].done, gluttons[0].refused)
	c.Equal()
	for _, n := range c.Nodes {
		if b, err := os.ReadFile(n.Log); err != nil || bytes.Contains(b, []byte("the disk is full")) || bytes.Contains(b, []byte("overwriting_refused=true")) {
			t.Errorf("clients have used up the reserve of node %s: %v", n.Name, err)
		}
	}

	c.changeVolume(func(v *config.VolumeSpec) {
		v.Backups = nil
		v.Mirrors = nil
	})
	c.MustDo(cluster.Command{RemoveVolume: &cluster.RemoveVolume{Name: "w"}})
	for _, g := range gluttons[:3] {
		c.Must(g.clean())
	}
	discard("/side")
	c.Must(errOf(admin.CreateSnapshot(c.Context(), "v", api.SnapshotRequest{Name: "last"})))
	var used uint64
	nodetest.Await(t, func() bool {
		_, _ = admin.DeleteSnapshots(c.Context(), "v", api.DeleteSnapshotOptions{Name: "last", Older: true}) // once the jobs have let go
		used = 0
		for _, n := range c.Nodes {
			used = max(used, nodetest.Usage(filepath.Join(n.Dir, datadir.Volumes)))
		}
		return used < 36<<20
	}, func() string { return fmt.Sprintf("an idle volume of 1 MiB keeps %d MiB", used>>20) })
	c.MustWrite(gluttons[0].cl, "again", noise)
}

func TestLifeOnFullDisks(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) { testLifeOnFullDisks(t, fullOptions(), tier.Size(1, 10)) })
}

// testLastByte has another program take every byte that becomes free, while clients write.
func testLastByte(t *testing.T, o nodetest.Options) {
	c := newCluster(t, o).startAll()
	noise := seed.Bytes(t, 1<<20)
	cl := c.Mount("4.1", "/data")
	c.MustWrite(cl, "keep", noise)
	c.MustWrite(cl, "gone", noise)
	c.awaitBallast()
	var writers sync.WaitGroup
	for i := range 4 {
		cl := c.Mount("3", "/data")
		writers.Go(func() {
			for k := range 100 {
				if err := c.Write(cl, fmt.Sprint(i, "-", k), noise[:5000+k%2*300_000]); err != nil && !errors.Is(err, nfsstatus.ErrNoSpace) {
					t.Error(err)
					return
				}
				time.Sleep(100 * time.Millisecond)
			}
		})
	}
	reader := c.Mount("3", "/data")
	for i := range 60 {
		time.Sleep(250 * time.Millisecond)
		c.takeAll(fmt.Sprint("stolen-", i))
		c.MustRead(reader, "keep", noise)
	}
	c.awaitOnly("volume-full")
	c.MustRead(c.Mount("3", "/data"), "keep", noise)
	for _, n := range c.Nodes {
		give(t, n.Dir)
	}
	writers.Wait()
	c.Must(cl.Remove(c.Context(), cl.Root(), "gone"))
	c.awaitOnly()
	c.MustWrite(cl, "again", noise)
	c.Equal()
}

func TestLastByte(t *testing.T) {
	for _, durability := range []string{config.DurabilityDisk, config.DurabilityMemory} {
		o := fullOptions()
		o.Extra = "    durability: " + durability + "\n"
		nodetest.Subtest(t, durability, func(t *testing.T) { testLastByte(t, o) })
	}
}

// TestCopiesLeaveRoom backs a volume up to its own disk, and restores it there. Neither fits.
func TestCopiesLeaveRoom(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		o := fullOptions()
		o.Roles = oneDataNode
		o.Tmpfs = "size=210m"
		c := newCluster(t, o).startAll()
		n, cl := c.Nodes[0], c.Mount("3", "/data")
		c.MustWrite(cl, "f", seed.Bytes(t, 80<<20))
		where, _ := c.backUpCopy(n, "v", api.CopyBackupRequest{})
		c.Must(os.Mkdir(n.Dir+"/backups", 0o700), os.Mkdir(n.Dir+"/manual", 0o700))
		_, err := n.API().BackUpCopy(c.Context(), "v", api.CopyBackupRequest{Repository: config.Repository{Location: n.Dir + "/manual"}, AsIs: true})
		wantRefusal(t, "the backup of the copy", err, "must stay free")
		c.Must(os.RemoveAll(n.Dir + "/manual"))
		c.setOffsite([]config.Backup{{Name: "job", Repository: config.Repository{Location: n.Dir + "/backups"}}}, nil)
		_, err = n.API().RunBackup(c.Context(), "v", api.BackupRequest{})
		wantRefusal(t, "the backup", err, "must stay free")
		c.Must(cl.Remove(c.Context(), cl.Root(), "f"))
		c.MustDo(cluster.Command{RemoveVolume: &cluster.RemoveVolume{Name: "v"}})
		awaitFiles(t, 0, n.Dir, datadir.Volumes, "*")
		awaitFiles(t, 0, n.Dir, datadir.Trash, "*")
		spec := c.Spec()
		c.Must(os.RemoveAll(n.Dir+"/backups"), os.WriteFile(n.Dir+"/other", make([]byte, 130<<20), 0o600))
		_, err = n.API().TakeOver(c.Context(), "v", api.TakeOverRequest{Repository: where, Spec: &spec})
		wantRefusal(t, "a restore that cannot fit", err, "the backup holds 80 MiB")
		c.Must(os.Remove(n.Dir + "/other"))
		spec.Reserve = 300 << 20
		_, err = n.API().TakeOver(c.Context(), "v", api.TakeOverRequest{Repository: where, Spec: &spec, Force: true})
		wantRefusal(t, "the restore", err, "must stay free")
		awaitFiles(t, 0, n.Dir, datadir.Restored, "*")
	})
}

// TestBackUpFullLastCopy backs up a copy that has neither a leader nor a free byte.
func TestBackUpFullLastCopy(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := newCluster(t, fullOptions()).startAll()
		c.MustWrite(c.Mount("3", "/data"), "f", seed.Bytes(t, 1<<20))
		c.Equal()
		c.MustStop(c.Nodes[1:]...)
		c.takeAll("stolen")
		if _, b := c.backUpCopy(c.Nodes[0], "v", api.CopyBackupRequest{AsIs: true}); b.LostBytes != 0 || b.AddedBytes < 1<<20 {
			t.Errorf("the backup is %+v", b)
		}
		give(t, c.Nodes[0].Dir)
	})
}

// TestOutgrownWhileDown lets a volume outgrow the disk of a node that is down. That node must not
// fill its disk when it returns, and must catch up once the files are removed.
func TestOutgrownWhileDown(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		o := fullOptions()
		o.Tmpfs = "size=4g"
		o.Prepare = func(n *nodetest.Node) {
			if n.Name == "c" && unix.Mount("", n.Dir, "", unix.MS_REMOUNT, "size=140m") != nil {
				t.Fatal("cannot shrink the disk")
			}
		}
		c := newCluster(t, o).startAll()
		c.MustStop(c.Nodes[2])
		cl := c.Mount("3", "/data")
		c.MustWrite(cl, "f", make([]byte, 130<<20))
		time.Sleep(5 * time.Second) // a checkpoint follows the burst, and truncates the log
		c.Start(c.Nodes[2])
		c.awaitOnly("no-space")
		c.Must(cl.Remove(c.Context(), cl.Root(), "f"))
		c.Equal()
	})
}

// TestAllocateOnSharedDisk has three volumes allocate most of the free space at the same moment.
func TestAllocateOnSharedDisk(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := newCluster(t, nodetest.Options{Tmpfs: "size=200m"}).startAll()
		var allocations []func() error
		for i := range 3 {
			spec := c.SpecAt(fmt.Sprint("w", i), fmt.Sprintf("%s.%d:2049", c.Network, 101+i))
			c.MustDo(cluster.Command{AddVolume: &cluster.AddVolume{Spec: spec}})
			cl, err := c.TryMount(c.Context(), nfsclient.Config{Address: spec.Listen, Export: "/data", Version: "4.1"})
			c.Must(err)
			f, err := cl.(*nfsclient.V4).OpenFile(c.Context(), cl.Root(), "f", nfsclient.OpenOptions{Create: nfsclient.Guarded})
			c.Must(err)
			allocations = append(allocations, func() error {
				return cl.(*nfsclient.V4).Do(c.Context(), f.Handle(), f.Handle(), opAllocate, func(e *xdr.Encoder) {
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
				t.Error(err)
			}
		}
		var wg sync.WaitGroup
		for _, allocate := range allocations {
			wg.Go(func() { try(allocate) })
		}
		// None succeeds if the disks favor different volumes.
		wg.Wait()
		if granted.Swap(0) > 1 {
			t.Error("the same space was granted to several volumes at once")
		}
		time.Sleep(time.Minute) // the claims lapse
		for _, allocate := range allocations {
			try(allocate)
		}
		if granted.Load() != 1 {
			t.Errorf("space for one file was granted %d times", granted.Load())
		}
	})
}
