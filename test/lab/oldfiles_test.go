//go:build clients || kernels

package lab

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/test/lab/work"
)

// oldLab is a volume with `delegations: old`, whose files were written two hours ago.
type oldLab struct {
	t              *testing.T
	lab            *Lab
	cluster        *Cluster
	reader, writer *Guest
}

func oldFile(i int) string { return fmt.Sprint("/mnt/page", i) }

// newOldLab mounts the volume on the reader with NFSv4.2, and on the writer with writerVersion.
func newOldLab(t *testing.T, files int, writerVersion string) *oldLab {
	lab := ForTest(t)
	options := ClusterOptions{Roles: DataNodes(3), Volume: []string{"--delegations", "old"}}
	cluster, guests := startClusterOf(t, lab, options, 2)
	old := &oldLab{t: t, lab: lab, cluster: cluster, reader: guests[0], writer: guests[1]}

	mount(t, old.writer, cluster.Export(), writerVersion, "/mnt")
	for i := range files {
		fileStep(t, old.writer, work.FileStep{Path: oldFile(i), Do: "write", Size: 1000}, "")
	}
	for _, node := range cluster.Nodes {
		mustAll(t, node.SetClock(t.Context(), 2*time.Hour))
	}
	mount(t, old.reader, cluster.Export(), "4.2", "/mnt")
	return old
}

func (x *oldLab) read(i int, want int64) {
	x.t.Helper()
	if got := fileStep(x.t, x.reader, work.FileStep{Path: oldFile(i), Do: "read"}, ""); got.Size != want {
		x.t.Fatalf("reading %s: got %d bytes, want %d", oldFile(i), got.Size, want)
	}
}

// traffic is what some steps have caused in all.
type traffic struct {
	requests, entries float64
	returns           float64 // the DELEGRETURNs among them
	elapsed           time.Duration
}

// count calls fn steps times, and returns the traffic of that.
func (x *oldLab) count(what string, steps int, fn func(i int)) (total traffic) {
	x.t.Helper()
	before := requests(x.t, x.cluster)
	firstEntry := committed(x.t, x.cluster)
	began := time.Now()
	for i := range steps {
		fn(i)
	}
	total.elapsed = time.Since(began)

	byOperation := make(map[string]float64)
	for operation, after := range requests(x.t, x.cluster) {
		n := after - before[operation]
		if n > 0 && operation != "NULL" { // NULL comes from health checks.
			byOperation[operation] = n
			total.requests += n
		}
	}
	total.returns = byOperation["DELEGRETURN"]
	total.entries = float64(committed(x.t, x.cluster) - firstEntry)

	x.t.Logf("%s: %d steps in %.1f s, with %.0f entries and the requests %v",
		what, steps, total.elapsed.Seconds(), total.entries, byOperation)
	return total
}

// lock performs a lock step, whose result must be errno. The reader opens files only for reading.
func (x *oldLab) lock(guest *Guest, file int, action, kind, errno string) {
	x.t.Helper()
	ctx, cancel := context.WithTimeout(x.t.Context(), longWait)
	defer cancel()

	var outcome work.LockOutcome
	step := work.LockStep{File: oldFile(file), Do: action, Kind: kind, ReadOnly: guest == x.reader}
	mustAll(x.t, guest.Run(ctx, "lock", step, &outcome))
	if outcome.Errno != errno {
		x.t.Errorf("%s: %+v: got %q, want %q", guest.Name, step, outcome.Errno, errno)
	}
}

// TestOldFilesAreDelegated counts the requests for reading a tree and a web root. As with the
// kernel's server, a file takes an OPEN and a READ once, and a CLOSE before Linux 6.11.
//
// The counts leave out what timers cause, so that they hold on a slow machine: Linux returns the
// delegations that it has not used for a while, and the leader renews its offers.
func TestOldFilesAreDelegated(t *testing.T) {
	t.Parallel()
	const files, visits = 480, 1500
	old := newOldLab(t, files, "3")
	perFile := 2.0
	if os.Getenv("LAB_KERNEL") == "" {
		perFile++
	}
	// The files that are read while the first offers are being logged get no delegation.
	perFile *= 1.15

	const offerEntriesPerSecond = 2
	tree := old.count("tree", files, func(i int) { old.read(i, 1000) })
	returns := timedReturns(tree.returns, files, tree.elapsed)
	timedEntries := returns + offerEntriesPerSecond*tree.elapsed.Seconds()
	atMost(t, "requests for each file of a tree", (tree.requests-returns)/files, perFile)
	atMost(t, "log entries for each file of a tree", (tree.entries-timedEntries)/files, 0.1)

	// Each delegation costs a logged DELEGRETURN in the end.
	returning := old.count("returns", 1, func(int) {
		unmount(t, old.reader, "/mnt")
		awaitDelegations(t, old.cluster, 0)
	})
	atMost(t, "requests to return each file", returning.requests/files, 1.1)
	atMost(t, "log entries to return each file", returning.entries/files, 1.1)

	mount(t, old.reader, old.cluster.Export(), "4.2", "/mnt")
	popular := rand.NewZipf(rand.New(rand.NewPCG(1, 2)), 1.1, 4, files-1)
	seen := make(map[int]bool)
	web := old.count("web root", visits, func(int) {
		i := int(popular.Uint64())
		seen[i] = true
		old.read(i, 1000)
	})

	// A file that was returned may need its requests again, with the return in place of the READ.
	// At the second visit, which about half of the files get, Linux asks for the access time.
	sent := web.requests - timedReturns(web.returns, len(seen), web.elapsed)*perFile
	atMost(t, "requests for each file of a web root", sent/float64(len(seen)), perFile+0.6)

	// The holder changes some of the files, and an NFSv3 client the others.
	old.count("reading the rest", files, func(i int) { old.read(i, 1000) })
	const part = files / 3
	old.count("removal by the holder", part, func(i int) {
		fileStep(t, old.reader, work.FileStep{Path: oldFile(i), Do: "remove"}, "")
	})
	for n, guest := range []*Guest{old.reader, old.writer} {
		old.count("overwriting by "+guest.Name, part, func(i int) {
			fileStep(t, guest, work.FileStep{Path: oldFile((n+1)*part + i), Do: "write", Size: 2000}, "")
		})
	}
	for i := part; i < files; i++ {
		old.read(i, 2000)
	}
	awaitDelegations(t, old.cluster, 0)
}

// newLocallyLocked returns a lab whose reader has a shared lock on each file, which it has taken
// under a delegation without telling the server.
func newLocallyLocked(t *testing.T, files int) *oldLab {
	old := newOldLab(t, files, "4.2")
	awaitDelegations(t, old.cluster, files, func() {
		for i := range files {
			old.read(i, 1000)
		}
	})

	for i := range files {
		old.lock(old.reader, i, "fcntl", "r", "")
	}
	if got := requests(t, old.cluster)["LOCK"]; got != 0 {
		t.Fatalf("got %v LOCK requests, want the locks taken locally", got)
	}
	return old
}

// emptyCache makes the reader's next reads go to the server. It touches no locked file, because
// closing one would release its lock.
func (x *oldLab) emptyCache() {
	fileStep(x.t, x.reader, work.FileStep{Path: "/mnt/missing", Do: "digest"}, "ENOENT")
}

// TestLocalLocksSurviveFailover checks that the next leader's recalls preserve the opens and locks
// that only the holder knows.
func TestLocalLocksSurviveFailover(t *testing.T) {
	t.Parallel()
	const contested, removed, files = 0, 1, 2
	old := newLocallyLocked(t, files)

	_, err := old.cluster.Lose(t.Context(), awaitHealthy(t, old.cluster), LossKill)
	mustAll(t, err)
	old.lock(old.writer, contested, "fcntl", "w", "EAGAIN")
	fileStep(t, old.writer, work.FileStep{Path: oldFile(removed), Do: "remove"}, "")

	old.emptyCache()
	old.lock(old.reader, contested, "read", "", "")
	old.lock(old.reader, removed, "read", "", "")
}

// TestLocalLocksOfCutOffHolder checks that a holder loses only the lock that another client needs,
// and learns of that although the lock is free again when it returns.
func TestLocalLocksOfCutOffHolder(t *testing.T) {
	t.Parallel()
	const lost, kept, files = 0, 1, 2
	old := newLocallyLocked(t, files)
	reader, writer := old.reader, old.writer

	mustAll(t, old.lab.Net.Cut(reader.Name))
	began := time.Now()
	old.lock(writer, lost, "fcntl", "w", "")
	t.Logf("the writer has its lock after %v", time.Since(began))
	old.lock(writer, lost, "write", "", "")
	old.lock(writer, lost, "close", "", "")
	mustAll(t, old.lab.Net.Reconnect(reader.Name))

	fileStep(t, reader, work.FileStep{Path: "/mnt", Do: "space"}, "")
	awaitDelegations(t, old.cluster, 0) // Until it is returned, the other one may be revoked too.
	old.lock(writer, kept, "fcntl", "w", "EAGAIN")
	old.emptyCache()
	old.lock(reader, lost, "read", "", "EIO")
	old.lock(reader, kept, "read", "", "")
}

// TestOpenFileLosesItsDelegation checks that a delegation ends although its holder can no longer
// report its local open.
func TestOpenFileLosesItsDelegation(t *testing.T) {
	t.Parallel()
	for name, change := range map[string][]string{
		"rollback":       {"snapshot", "rollback", clusterVolume, "/data", "old", "--yes=old"},
		"removed client": {"export", "set", clusterVolume, "/data", "--client", "192.0.2.1:rw"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			old := newLocallyLocked(t, 1)
			// A client that no export admits could send no request at all.
			command(t, old.cluster.Nodes[0], "export", "add", clusterVolume, "/spare", "--client", "10.94.0.0/24:rw")
			command(t, old.cluster.Nodes[0], "snapshot", "create", clusterVolume, "/data", "old")
			command(t, old.cluster.Nodes[0], change...)
			awaitDelegations(t, old.cluster, 0)

			// The delegation would let the holder read from its cache.
			var outcome work.LockOutcome
			step := work.LockStep{File: oldFile(0), Do: "read", ReadOnly: true}
			ctx, cancel := context.WithTimeout(t.Context(), longWait)
			defer cancel()
			_, err := old.cluster.AwaitStatus(ctx, "a failed read", func(*api.VolumeStatus) bool {
				mustAll(t, old.reader.Run(t.Context(), "lock", step, &outcome))
				return outcome.Errno != ""
			})
			mustAll(t, err)
			awaitLog(ctx, t, awaitHealthy(t, old.cluster), 0, "may no longer open it")
		})
	}
}

// TestChangeThroughAnotherMount checks that a delegation does not hide what its holder changes
// through a mount with a separate cache.
func TestChangeThroughAnotherMount(t *testing.T) {
	t.Parallel()
	h := newHolderLab(t, 1)
	holder := h.holders[0]
	h.createOld("/mnt/page")
	h.mount(holder, clusterAddr, 0 /* port */)
	mount(t, holder, h.cluster.Export(), "4.2", "/other")
	h.earn(1, func(int) []string { return []string{"/mnt/page"} })

	fileStep(t, holder, work.FileStep{Path: "/other/page", Do: "remove"}, "")
	fileStep(t, holder, work.FileStep{Path: "/mnt/page", Do: "read"}, "ENOENT")
}
