package node

import (
	"bytes"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"holdfast/internal/admin/api"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/raft/durable"
	"holdfast/internal/storage/vfs"
	"holdfast/internal/wire/nfsclient"
)

// killAndStartAll kills all nodes at once and starts them again. With reboot, those that have
// entries at risk find that they were written in another boot. It returns how many had.
func (c *testCluster) killAndStartAll(reboot bool) (buffering int) {
	c.t.Helper()
	for _, n := range c.nodes {
		c.signal(n, syscall.SIGKILL)
	}
	for _, n := range c.nodes {
		c.kill(n)
		names, _ := filepath.Glob(filepath.Join(n.dir, "volumes", "*", replicaFile))
		if len(names) != 1 {
			c.t.Fatalf("node %s has the replicas %v", n.name, names)
		}
		file := durable.MetaFile{FS: vfs.OS(), Name: names[0]}
		meta, err := file.Load()
		if err == nil && meta.Buffering != "" {
			if buffering++; reboot {
				meta.Buffering = "an earlier boot"
				err = file.Save(meta)
			}
		}
		if err != nil {
			c.t.Fatal(err)
		}
	}
	for _, n := range c.nodes {
		c.start(n)
	}
	c.inSync(3)
	return buffering
}

// killWhileBuffering calls write and killAndStartAll until most nodes were buffering when they were
// killed. On a busy machine the leader may fall back to the disks at any moment.
func (c *testCluster) killWhileBuffering(reboot bool, write func()) {
	c.t.Helper()
	for range 10 {
		c.awaitVolume("buffering", func(v *api.VolumeStatus) bool { return v.Buffering })
		if write(); c.killAndStartAll(reboot) >= 2 {
			return
		}
	}
	c.t.Fatal("nothing is acknowledged from memory")
}

func TestDurabilityMemory(t *testing.T) {
	c := newCluster(t, clusterOptions{processes: true, extra: "    durability: memory\n"}).startAll()
	losses := func() uint32 {
		_, v, err := c.view(c.leader())
		if err != nil {
			t.Fatal(err)
		}
		return v.Losses
	}

	// Killing all processes loses nothing.
	w := c.workload()
	c.killWhileBuffering(false, func() { c.busy(w, 300) })
	c.busy(w, 20)
	c.verify(w)
	if n := losses(); n != 0 {
		t.Errorf("%d losses after the processes were killed", n)
	}

	// After a power failure of all nodes, the volume returns by itself and tells its clients.
	content := bytes.Repeat([]byte("kept"), 5000)
	var files []nfsclient.File
	for _, version := range []string{"3", "4.1"} {
		cl := c.mount(version, "/data")
		c.mustWrite(cl, "file"+version, content)
		f, err := cl.Open(c.context(), cl.Root(), "file"+version, nfsclient.OpenOptions{})
		if err != nil {
			t.Fatal(err)
		}
		files = append(files, f)
	}
	v3 := c.mount("3", "/data")
	write := func() {
		for range 10 {
			c.mustWrite(v3, "last", content)
		}
	}
	c.killWhileBuffering(true, write)
	before := losses()
	if before == 0 {
		t.Error("the status reports no loss")
	}
	for _, f := range files {
		if err := f.Write(c.context(), content, 0, nfsclient.FileSync); err == nil {
			t.Error("a client continues to write although its earlier writes may be lost")
		}
	}
	c.mustRead(v3, "file4.1", content)
	c.mustRead(c.mount("4.1", "/data"), "file3", content)
	c.equal()
	await(t, testTimeout, func() bool {
		events, _ := c.leader().api().Events(c.context(), 0, false)
		return slices.ContainsFunc(events, func(e cluster.Event) bool { return strings.Contains(e.Text, "may have been lost") })
	}, func() string { return "no event reports the loss" })

	// Once the status says disk, a power failure puts nothing at risk.
	write()
	spec := c.spec()
	spec.Durability = config.DurabilityDisk
	c.mustDo(cluster.Command{SetVolume: &cluster.SetVolume{Spec: spec}})
	c.awaitVolume("durability disk", func(v *api.VolumeStatus) bool { return v.Serving && v.Durability == "" })
	c.killAndStartAll(true)
	if n := losses(); n != before {
		t.Errorf("%d losses with durability disk, want %d", n, before)
	}
	c.mustRead(v3, "last", content)
}
