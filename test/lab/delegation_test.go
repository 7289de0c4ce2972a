//go:build clients || kernels

package lab

import (
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/cluster/config"
	"holdfast/test/lab/work"
)

// TestDelegationOutlivesItsLeader makes an NFSv4 client read files repeatedly, which earns it
// delegations, and an NFSv3 client modify them, once after the leader dies. The reader sees every
// change.
func TestDelegationOutlivesItsLeader(t *testing.T) {
	t.Parallel()
	l := ForTest(t)
	cluster, guests := startCluster(t, l, 2)
	enableDelegations(t, cluster)
	reader, writer := guests[0], guests[1]
	mount(t, reader, cluster.Export(), "4.2", "/mnt")
	mount(t, writer, cluster.Export(), "3", "/mnt")

	files := []string{"/mnt/written", "/mnt/removed", "/mnt/survivor"}
	read := func(file string, want int64) {
		t.Helper()
		if got := fileStep(t, reader, work.FileStep{Path: file, Do: "read"}, ""); got.Size != want {
			t.Errorf("the reader of %s: got %d bytes, want %d", file, got.Size, want)
		}
	}
	change := func(step work.FileStep) { fileStep(t, writer, step, "") }

	for _, file := range files {
		fileStep(t, writer, work.FileStep{Path: file, Do: "write", Size: 1000}, "")
		for range 3 {
			read(file, 1000)
		}
	}
	awaitDelegations(t, cluster, len(files), func() {
		for _, file := range files {
			read(file, 1000)
		}
	})

	change(work.FileStep{Path: files[0], Do: "write", Size: 2000})
	read(files[0], 2000)
	change(work.FileStep{Path: files[1], Do: "remove"})
	fileStep(t, reader, work.FileStep{Path: files[1], Do: "read"}, "ENOENT")
	awaitDelegations(t, cluster, 1)

	heal, err := cluster.Lose(t.Context(), awaitHealthy(t, cluster), LossKill)
	if err != nil {
		t.Fatal(err)
	}

	// An idle reader can be called back once it has renewed its lease.
	change(work.FileStep{Path: files[2], Do: "write", Size: 3000})
	read(files[2], 3000)
	awaitDelegations(t, cluster, 0)

	if err := heal(); err != nil {
		t.Fatal(err)
	}
	checkEqual(t, cluster)
	unmount(t, reader, "/mnt")
	unmount(t, writer, "/mnt")
}

// requests returns how many requests of clients the nodes have answered, by operation.
func requests(t *testing.T, cluster *Cluster) map[string]float64 {
	t.Helper()
	counts := make(map[string]float64)
	series := regexp.MustCompile(`holdfast_nfs_operation_duration_seconds_count\{.*operation="(\w+)".* (.+)`)
	for _, n := range cluster.Nodes {
		for _, match := range series.FindAllStringSubmatch(scrape(t, n), -1) {
			count, _ := strconv.ParseFloat(match[2], 64)
			counts[match[1]] += count
		}
	}
	return counts
}

// TestReadOnlyExportIsDelegated reads a web root with the default settings. Each file needs an
// OPEN, a READ and a CLOSE once, as with the kernel's server.
func TestReadOnlyExportIsDelegated(t *testing.T) {
	t.Parallel()
	const files, visits = 480, 1500
	cluster, guests := startCluster(t, ForTest(t), 1)
	guest := guests[0]

	path := func(i int) string { return fmt.Sprint("/mnt/page", i) }
	write := func(count int, size int64) {
		for i := range count {
			fileStep(t, guest, work.FileStep{Path: path(i), Do: "write", Size: size}, "")
		}
	}
	read := func(i int, want int64) {
		if got := fileStep(t, guest, work.FileStep{Path: path(i), Do: "read"}, ""); got.Size != want {
			t.Fatalf("reading %s: got %d bytes, want %d", path(i), got.Size, want)
		}
	}

	mount(t, guest, cluster.Export(), "4.2", "/mnt")
	write(files, 1000)
	command(t, cluster.Nodes[0], "snapshot", "create", clusterVolume, "/data", "old")
	write(files, 2000)
	unmount(t, guest, "/mnt")
	command(t, cluster.Nodes[0], "export", "set", clusterVolume, "/data", "--client", "10.94.0.0/15:ro,no_root_squash")
	mount(t, guest, cluster.Export(), "4.2", "/mnt")

	popular := rand.NewZipf(rand.New(rand.NewPCG(1, 2)), 1.1, 4, files-1)
	seen := make(map[int]bool)
	before := requests(t, cluster)
	entries := committed(t, cluster)
	began := time.Now()
	for range visits {
		i := int(popular.Uint64())
		seen[i] = true
		read(i, 2000)
	}

	sent := requests(t, cluster)
	for operation := range sent {
		sent[operation] -= before[operation]
		if sent[operation] == 0 {
			delete(sent, operation)
		}
	}
	t.Logf("%d visits of %d files: %d entries, and the requests %v",
		visits, len(seen), committed(t, cluster)-entries, sent)
	if sent["OPEN"] < float64(len(seen)) {
		t.Fatalf("the metrics count %v OPENs, want at least %d", sent["OPEN"], len(seen))
	}

	// On a slow machine, Linux returns the delegations of rarely read files, and opens them again.
	opens := sent["OPEN"] - timedReturns(sent["DELEGRETURN"], len(seen), time.Since(began))
	atMost(t, "OPENs for each file", opens/float64(len(seen)), 1.5) // 4.4 without delegations

	// A rollback changes the files under their delegations, and does not wait for the recalls.
	// Until its recall arrives, the holder opens a file with the handle that is now stale.
	command(t, awaitHealthy(t, cluster), "snapshot", "rollback", clusterVolume, "/data", "old", "--yes=old")
	awaitNoLocks(t, cluster)
	for i := range seen {
		read(i, 1000)
	}
	unmount(t, guest, "/mnt")
}

// TestStricterExportRecallsDelegations takes a file away from a client that reads it under a
// delegation, and would therefore never ask the server again.
func TestStricterExportRecallsDelegations(t *testing.T) {
	t.Parallel()
	const (
		lenient   = "10.94.0.0/15:ro,no_root_squash"
		mountData = "mount -t nfs -o vers=4.2 " + clusterAddr + ":/data /mnt; "
		file      = "/mnt/private/file"
	)
	for name, change := range map[string][]string{
		"squashing":     {"export", "set", clusterVolume, "/data", "--client", "10.94.0.0/15:ro,root_squash"},
		"TLS":           {"export", "set", clusterVolume, "/data", "--client", lenient + ",xprtsec=tls"},
		"nested export": {"export", "add", clusterVolume, "/data/private", "--client", "192.0.2.1", "--yes"},
	} {
		t.Run(name, func(t *testing.T) {
			cluster, guests := startCluster(t, ForTest(t), 1)
			guest := guests[0]

			sh(t, guest, mountData+"mkdir /mnt/private; echo secret >"+file+"; chmod 600 "+file+"; umount /mnt")
			command(t, cluster.Nodes[0], "export", "set", clusterVolume, "/data", "--client", lenient)

			await := func(what string, done func() bool) {
				t.Helper()
				ctx, cancel := context.WithTimeout(t.Context(), longWait)
				defer cancel()
				_, err := cluster.AwaitStatus(ctx, what, func(*api.VolumeStatus) bool { return done() })
				mustAll(t, err)
			}

			sh(t, guest, mountData)
			await("a delegation", func() bool {
				sh(t, guest, "cat "+file)
				return delegationCount(t, cluster) > 0
			})
			// An open file keeps Linux from returning the delegation by itself.
			sh(t, guest, "sleep 1000 <"+file+" >/dev/null 2>&1 & echo $! >/tmp/reader")

			command(t, cluster.Nodes[0], change...)
			await("no delegations", func() bool { return delegationCount(t, cluster) == 0 })
			if out := sh(t, guest, "cat "+file+" 2>&1 || true"); strings.Contains(out, "secret") {
				t.Errorf("the client can still read the file: got %q, want an error", out)
			}
			sh(t, guest, "kill $(cat /tmp/reader)")
		})
	}
}

// delegationCount returns the number of delegations that clients hold.
func delegationCount(t *testing.T, cluster *Cluster) (count int) {
	t.Helper()
	locks, err := cluster.Nodes[0].api.Locks(t.Context(), clusterVolume)
	mustAll(t, err)

	for _, lock := range locks {
		if lock.Kind == "delegation" {
			count++
		}
	}
	return count
}

// timedReturns returns how many of the DELEGRETURNs for the given number of files can be due to
// Linux's timer, which runs with its renewals. Any others must count against the server.
func timedReturns(returns float64, files int, elapsed time.Duration) float64 {
	const shortestUnusedTime = 10 * time.Second
	periods := int(elapsed / shortestUnusedTime)
	return min(returns, float64(files*periods))
}

// awaitNoLocks waits until the volume lists neither locks nor delegations. Unlike the counts in its
// status, that list includes the recalled delegations whose grants have not been logged.
func awaitNoLocks(t *testing.T, cluster *Cluster) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), longWait)
	defer cancel()

	_, err := cluster.AwaitStatus(ctx, "no locks", func(*api.VolumeStatus) bool {
		locks, err := cluster.Nodes[0].api.Locks(ctx, clusterVolume)
		return err == nil && len(locks) == 0
	})
	mustAll(t, err)
}

// TestOffersOutliveTheirLeader kills the leader while it has offered delegations of files that the
// reader never opens. A writer of those does not wait for them to be revoked.
func TestOffersOutliveTheirLeader(t *testing.T) {
	t.Parallel()
	cluster, guests := startCluster(t, ForTest(t), 2)
	enableDelegations(t, cluster)
	reader, writer := guests[0], guests[1]
	mount(t, reader, cluster.Export(), "4.2", "/mnt")
	mount(t, writer, cluster.Export(), "4.2", "/mnt")

	files := []string{"/mnt/first", "/mnt/granted", "/mnt/offered"}
	for _, file := range files {
		fileStep(t, writer, work.FileStep{Path: file, Do: "write", Size: 1000}, "")
	}

	leader := awaitHealthy(t, cluster)
	for _, file := range files[:2] {
		time.Sleep(300 * time.Millisecond) // for the log
		fileStep(t, reader, work.FileStep{Path: file, Do: "read"}, "")
	}

	if _, err := cluster.Lose(t.Context(), leader, LossKill); err != nil {
		t.Fatal(err)
	}
	fileStep(t, reader, work.FileStep{Path: "/mnt", Do: "space"}, "") // it reconnects

	for _, file := range files {
		began := time.Now()
		fileStep(t, writer, work.FileStep{Path: file, Do: "write", Size: 2000}, "")
		t.Logf("%s is written after %v", file, time.Since(began))
	}

	for _, file := range files {
		if got := fileStep(t, reader, work.FileStep{Path: file, Do: "read"}, ""); got.Size != 2000 {
			t.Errorf("the reader of %s: got %d bytes, want 2000", file, got.Size)
		}
	}
	for _, n := range cluster.Nodes {
		if strings.Contains(n.Log(1<<20), "was revoked") {
			t.Errorf("node %s has revoked a delegation, want none revoked", n.Name)
		}
	}
}

func atMost(t *testing.T, what string, got, most float64) {
	t.Helper()
	if got > most {
		t.Errorf("%s: got %.1f, want at most %.1f", what, got, most)
	}
}

// scrape returns a node's metrics.
func scrape(t *testing.T, n *Node) string {
	t.Helper()
	client := http.Client{Transport: &http.Transport{
		DisableKeepAlives: true,
		DialContext: func(_ context.Context, network, addr string) (conn net.Conn, err error) {
			err = inNamespace(n.netns, func() error {
				conn, err = net.Dial(network, addr)
				return err
			})
			return conn, err
		},
	}}

	answer, err := client.Get("http://" + config.DefaultMetrics + "/metrics")
	if err != nil {
		t.Fatal(err)
	}
	defer answer.Body.Close()

	text, err := io.ReadAll(answer.Body)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}
