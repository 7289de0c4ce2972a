//go:build soak

package lab

import (
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"holdfast/internal/cli/demo"
	"holdfast/internal/wire/nfsclient"
)

var soakFor = flag.Duration("soak", 30*time.Minute, "how long TestSoak runs: 30m or more, as caches and logs grow to their sizes at first")

// resourceUsage is a node's use of machine resources.
type resourceUsage struct{ memoryMB, descriptors, diskMB int64 }

// recordPeak raises h to a node's current usage.
func (h *resourceUsage) recordPeak(t *testing.T, pid int, dir string) {
	t.Helper()
	var size, resident int64
	pages, err := os.ReadFile(fmt.Sprintf("/proc/%d/statm", pid))
	if err == nil {
		_, err = fmt.Sscan(string(pages), &size, &resident)
	}
	if err != nil {
		t.Fatal(err)
	}
	open, err := os.ReadDir(fmt.Sprintf("/proc/%d/fd", pid))
	if err != nil {
		t.Fatal(err)
	}
	var disk int64
	_ = filepath.Walk(dir, func(_ string, info fs.FileInfo, err error) error {
		if err == nil { // otherwise it has disappeared in the meantime
			disk += info.Sys().(*syscall.Stat_t).Blocks * 512
		}
		return nil
	})
	*h = resourceUsage{max(h.memoryMB, resident*int64(os.Getpagesize())/1e6), max(h.descriptors, int64(len(open))), max(h.diskMB, disk/1e6)}
}

// TestSoak makes a series of clients mount from two data nodes and a witness, and write, read, list
// and remove files. The nodes must use no more resources in the last third of the run than in the
// middle third.
func TestSoak(t *testing.T) {
	c, err := demo.NewCluster(holdfastBinary(t), t.TempDir(), 2, true)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	if _, err := c.Form(t.Context(), t.Logf); err != nil {
		t.Fatal(err)
	}
	const every = 5 * time.Second
	pace := time.NewTicker(every) // the log size depends on the write rate
	defer pace.Stop()
	most := make([][3]resourceUsage, len(c.Nodes))
	clients := 0
	for third := range 3 {
		for range *soakFor / 3 / every { // the same work in each third, however busy the machine is
			<-pace.C
			clients++
			useOnce(t, nfsclient.Config{Address: c.Addr, Export: demo.Export, Version: []string{"3", "4.1"}[clients%2]})
			for i, pid := range c.PIDs() {
				most[i][third].recordPeak(t, pid, c.Nodes[i].Dir)
			}
		}
		for i, n := range c.Nodes {
			t.Logf("after %d clients, node %s: %+v", clients, n.Name, most[i][third])
		}
	}
	const segmentMB, witnessMB = 68, 40
	for i, n := range c.Nodes {
		before, last := most[i][1], most[i][2]
		if last.memoryMB > before.memoryMB*115/100 || last.descriptors > before.descriptors+10 || last.diskMB > before.diskMB+segmentMB {
			t.Errorf("node %s grows: from %+v to %+v", n.Name, before, last)
		}
		if n.Witness && last.memoryMB > witnessMB {
			t.Errorf("the witness holds %d MB", last.memoryMB)
		}
	}
}

// useOnce mounts an export, writes, reads, lists and removes files of many sizes, and unmounts.
func useOnce(t *testing.T, cfg nfsclient.Config) {
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	const files = 100
	ctx := t.Context()
	data := make([]byte, 1<<20)
	c, err := nfsclient.Mount(ctx, cfg)
	must(err)
	for i := range files {
		f, err := c.Open(ctx, c.Root(), fmt.Sprint(i), nfsclient.OpenOptions{Create: nfsclient.Guarded})
		must(err)
		must(f.Write(ctx, data[:len(data)>>(i%20)], 0))
		_, _, err = f.Read(ctx, data, 0)
		must(errors.Join(err, f.Close(ctx)))
	}
	must(c.ReadDir(ctx, c.Root(), true, func(nfsclient.DirEntry) error { return nil }))
	for i := range files {
		must(c.Remove(ctx, c.Root(), fmt.Sprint(i)))
	}
	must(c.Close(ctx))
}
