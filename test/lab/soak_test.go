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

var soakFor = flag.Duration("soak", 30*time.Minute,
	"how long TestSoak runs: 30m or more, as caches and logs grow to their sizes at first")

// resourceUsage is a node's use of machine resources over some time. Memory and descriptors are the
// peaks. Disk space is the lowest value, because the peak depends on when checkpoints shorten the
// log, which is later on a busy machine.
type resourceUsage struct{ memoryMB, descriptors, diskMB int64 }

// record updates u with a node's current usage.
func (u *resourceUsage) record(t *testing.T, pid int, dir string) {
	t.Helper()
	var size, resident, shared int64
	pages, err := os.ReadFile(fmt.Sprintf("/proc/%d/statm", pid))
	mustAll(t, err)
	_, err = fmt.Sscan(string(pages), &size, &resident, &shared)
	mustAll(t, err)

	open, err := os.ReadDir(fmt.Sprintf("/proc/%d/fd", pid))
	mustAll(t, err)

	var disk int64
	counted := map[uint64]bool{} // by inode, because the log and the store link to the same packs
	_ = filepath.Walk(dir, func(_ string, info fs.FileInfo, err error) error {
		if err == nil { // otherwise it has disappeared in the meantime
			stat := info.Sys().(*syscall.Stat_t)
			if !counted[stat.Ino] {
				counted[stat.Ino] = true
				disk += stat.Blocks * 512
			}
		}
		return nil
	})

	// The shared pages are the program's code. The kernel maps and drops tens of megabytes of them
	// as it likes, which would hide a leak or look like one.
	u.memoryMB = max(u.memoryMB, (resident-shared)*int64(os.Getpagesize())/1e6)
	u.descriptors = max(u.descriptors, int64(len(open)))
	if u.diskMB == 0 || disk/1e6 < u.diskMB {
		u.diskMB = disk / 1e6
	}
}

// TestSoak makes a series of clients mount from two data nodes and a witness, and write, read, list
// and remove files. The nodes must use no more resources in the last third of the run than in the
// middle third.
func TestSoak(t *testing.T) {
	// The caches of a larger node would still be filling at the end.
	t.Setenv("GOMEMLIMIT", "192MiB")

	cluster, err := demo.NewCluster(holdfastBinary(t), t.TempDir(), 2, true /* witness */)
	if err != nil {
		t.Fatal(err)
	}
	defer cluster.Close()
	if _, err := cluster.Form(t.Context(), t.Logf); err != nil {
		t.Fatal(err)
	}

	const every = 5 * time.Second
	pace := time.NewTicker(every) // the log size depends on the write rate
	defer pace.Stop()

	usage := make([][3]resourceUsage, len(cluster.Nodes))
	clients := 0
	for third := range 3 {
		steps := *soakFor / 3 / every // the same work in each third, however busy the machine is
		for step := range steps {
			<-pace.C
			clients++
			version := []string{"3", "4.1"}[clients%2]
			useOnce(t, nfsclient.Config{Address: cluster.Addr, Export: demo.Export, Version: version})
			for i, pid := range cluster.PIDs() {
				if step == steps*2/3 {
					// The lowest use of the disk must be a late one, or a leak could begin after
					// it.
					usage[i][third].diskMB = 0
				}
				usage[i][third].record(t, pid, cluster.Nodes[i].Dir)
			}
		}
		for i, node := range cluster.Nodes {
			t.Logf("after %d clients, node %s: %+v", clients, node.Name, usage[i][third])
		}
	}

	const (
		segmentMB  = 68
		heapStepMB = 4 // by which Go grows its heap
		witnessMB  = 20
	)
	for i, node := range cluster.Nodes {
		before, last := usage[i][1], usage[i][2]
		limit := resourceUsage{
			memoryMB:    before.memoryMB*115/100 + heapStepMB,
			descriptors: before.descriptors + 10,
			diskMB:      before.diskMB + segmentMB,
		}
		if last.memoryMB > limit.memoryMB || last.descriptors > limit.descriptors || last.diskMB > limit.diskMB {
			t.Errorf("node %s grew from %+v to %+v, want at most %+v", node.Name, before, last, limit)
		}
		if node.Witness && last.memoryMB > witnessMB {
			t.Errorf("memory of the witness: got %d MB, want at most %d MB", last.memoryMB, witnessMB)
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
	nfs, err := nfsclient.Mount(ctx, cfg)
	must(err)

	for i := range files {
		file, err := nfs.Open(ctx, nfs.Root(), fmt.Sprint(i), nfsclient.OpenOptions{Create: nfsclient.Guarded})
		must(err)
		must(file.Write(ctx, data[:len(data)>>(i%20)], 0))
		_, _, err = file.Read(ctx, data, 0)
		must(errors.Join(err, file.Close(ctx)))
	}

	must(nfs.ReadDir(ctx, nfs.Root(), true /* attrs */, func(nfsclient.DirEntry) error { return nil }))
	for i := range files {
		must(nfs.Remove(ctx, nfs.Root(), fmt.Sprint(i)))
	}
	must(nfs.Close(ctx))
}
