package lab

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"holdfast/internal/admin/api"
)

// everydayFiles creates an archive and a repository of 500 small files in the guest's memory.
// Twenty of them are source files that include 50 headers each.
const everydayFiles = `mkdir /tmp/src; cd /tmp/src; mkdir $(seq -f d%g 0 9)
	for i in $(seq 479); do printf "int f$i(void); /* %$((i * i % 8000))s */\n" '' >d$((i % 10))/$i.h; done
	for h in $(seq 50); do echo "#include \"d$((h % 10))/$h.h\""; done >/tmp/head
	for i in $(seq 20); do cp /tmp/head $i.c; echo "int f$i(void) { return $i; }" >>$i.c; done
	echo 'all: $(patsubst %.c,%.o,$(wildcard *.c))' >Makefile
	tar cf /tmp/src.tar .
	git init -q; git add .; git -c user.name=t -c user.email=t@t commit -qm all`

// everydayWork is run in this order, in an empty directory.
var everydayWork = []struct{ name, script string }{
	{"untar of 500 files", "mkdir tar; tar xf /tmp/src.tar -C tar"},
	{"git checkout of them", "git clone -q --shared /tmp/src git"},
	{"make: 20 sources, 50 headers", "make -s -C git"},
	{"web root: 479 files read 10 times", "for i in $(seq 10); do cat tar/d*/*.h; done >/dev/null"},
	{"500 lines appended to a log", "for i in $(seq 500); do echo $i >>log; done"},
	{"rm -rf of all that", "rm -rf tar git log"},
}

// everydayServer is a column of the table.
type everydayServer struct {
	name   string
	server Server
	// delegations is the setting of Holdfast's volume.
	delegations string
}

// everydayCost is the cost of one workload.
type everydayCost struct {
	took              time.Duration
	requests, entries uint64
}

func (c everydayCost) String() string {
	text := fmt.Sprintf("%.2f s, %d", c.took.Seconds(), c.requests)
	if c.entries > 0 {
		text += fmt.Sprintf(" (%d)", c.entries)
	}
	return text
}

// TestEverydayWork measures interactive workloads, with and without delegations, against other
// servers. The servers alternate, and the table shows the median of the rounds.
func TestEverydayWork(t *testing.T) {
	if !allTests() {
		t.Skip("measures; set LAB_LONG")
	}
	needPrograms(t, "mount.nfs", "tar", "git", "make", "cc")
	l := newLab(t)
	c, guests := startCluster(t, l, 1)
	servers := []everydayServer{
		{"Holdfast, `--delegations all`", c, "all"}, {"Holdfast, default", c, "none"},
		{"Ganesha", startGanesha(t, l), ""}, {"knfsd", startKnfsd(t, l), ""},
	}
	sh(t, guests[0], everydayFiles)
	costs := map[[2]int][]everydayCost{} // keyed by workload and server
	for range rounds(t, 3) {
		for s := range servers {
			for w, cost := range servers[s].measure(t, guests[0]) {
				costs[[2]int{w, s}] = append(costs[[2]int{w, s}], cost)
			}
		}
	}
	var table strings.Builder
	table.WriteString("time, requests (log entries):\n| |")
	for _, s := range servers {
		fmt.Fprintf(&table, " %s |", s.name)
	}
	for w, work := range everydayWork {
		fmt.Fprintf(&table, "\n| %s |", work.name)
		for s := range servers {
			all := costs[[2]int{w, s}]
			slices.SortFunc(all, func(a, b everydayCost) int { return int(a.took - b.took) })
			fmt.Fprintf(&table, " %v |", all[len(all)/2])
		}
	}
	t.Log(table.String())
	for w := 2; w <= 4; w++ { // the workloads that reopen files
		if with, without := costs[[2]int{w, 0}][0], costs[[2]int{w, 1}][0]; with.entries > without.entries/2 {
			t.Errorf("%s: delegations save too little: %v, without them %v", everydayWork[w].name, with, without)
		}
	}
}

// measure does all the work once, on a fresh mount.
func (s *everydayServer) measure(t *testing.T, g *Guest) (costs []everydayCost) {
	c, _ := s.server.(*Cluster)
	if c != nil {
		command(t, c.Nodes[0], "volume", "set", clusterVolume, "--delegations", s.delegations)
	}
	counts := func() (requests, entries uint64) {
		if _, err := fmt.Sscanf(sh(t, g, "grep ^rpc /proc/net/rpc/nfs"), "rpc %d", &requests); err != nil {
			t.Fatal(err)
		}
		if c != nil {
			entries = committed(t, c)
		}
		return requests, entries
	}
	e := s.server.Export()
	sh(t, g, "mount -t nfs -o vers=4.2 "+e.Addr+":"+e.Path+" /mnt")
	defer sh(t, g, "umount /mnt")
	for _, work := range everydayWork {
		requests, entries := counts()
		began := time.Now()
		sh(t, g, "cd /mnt; "+work.script)
		took := time.Since(began)
		requestsAfter, entriesAfter := counts()
		costs = append(costs, everydayCost{took, requestsAfter - requests, entriesAfter - entries})
	}
	return costs
}

// committed returns the index of the last committed entry in the volume's log.
func committed(t *testing.T, c *Cluster) (index uint64) {
	t.Helper()
	_, err := c.AwaitStatus(t.Context(), "a leader", func(s *api.VolumeStatus) bool {
		index = s.Commit
		return true
	})
	if err != nil {
		t.Fatal(err)
	}
	return index
}

// startKnfsd starts the kernel's server, or skips the test where it is not installed.
func startKnfsd(t *testing.T, l *Lab) *Knfsd {
	t.Helper()
	if reason := KnfsdMissing(); reason != "" {
		t.Skip(reason)
	}
	k, err := l.StartKnfsd(t.Context(), 512<<20)
	if err != nil {
		t.Fatal(err)
	}
	return k
}
