//go:build clients || kernels

package lab

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/test/lab/work"
)

// holderLab has a cluster and clients that get delegations of old files.
// Such a client gets none unless it has reacted to a prompt, and the leader holds its renewal.
type holderLab struct {
	t       *testing.T
	lab     *Lab
	cluster *Cluster
	writer  *Guest
	holders []*Guest
	ahead   time.Duration // of the nodes' clocks
}

func newHolderLab(t *testing.T, holders int) *holderLab {
	lab := ForTest(t)
	options := ClusterOptions{Roles: DataNodes(3), Volume: []string{"--node-port", fmt.Sprint(forwardPort)}}
	cluster, guests := startClusterOf(t, lab, options, holders+1)
	command(t, cluster.Nodes[0], "export", "set", clusterVolume, "/data", "--client",
		"10.94.0.0/24:rw,no_root_squash,insecure")
	command(t, cluster.Nodes[0], "volume", "set", clusterVolume, "--delegations", "old")
	mount(t, guests[0], cluster.Export(), "4.2", "/mnt")
	return &holderLab{t: t, lab: lab, cluster: cluster, writer: guests[0], holders: guests[1:]}
}

// mount mounts /mnt so that rereading a delegated file sends no request.
func (h *holderLab) mount(guest *Guest, addr string, port int, options ...string) {
	h.t.Helper()
	args := work.MountArgs{
		Server:  addr,
		Port:    port,
		Path:    "/data",
		Dir:     "/mnt",
		Version: "4.2",
		Options: strings.Join(append(options, "actimeo=600"), ","),
	}
	mustAll(h.t, guest.Run(h.t.Context(), "mount", args, nil))
}

// createOld creates files, and sets the nodes' clocks ahead until they are old.
func (h *holderLab) createOld(files ...string) {
	h.t.Helper()
	for _, file := range files {
		fileStep(h.t, h.writer, work.FileStep{Path: file, Do: "write", Size: 100}, "")
	}

	h.ahead += 2 * time.Hour
	for _, node := range h.cluster.Nodes {
		mustAll(h.t, node.SetClock(h.t.Context(), h.ahead))
	}
}

// read has a guest read a file, which must have the given size.
func (h *holderLab) read(guest *Guest, file string, want int64) {
	h.t.Helper()
	if got := fileStep(h.t, guest, work.FileStep{Path: file, Do: "read"}, ""); got.Size != want {
		h.t.Errorf("%s reads %d bytes of %s, want %d", guest.Name, got.Size, file, want)
	}
}

// earn has the holders read until there are count delegations. files returns those of a holder.
func (h *holderLab) earn(count int, files func(holder int) []string) {
	h.t.Helper()
	awaitDelegations(h.t, h.cluster, count, func() {
		for i, guest := range h.holders {
			for _, file := range files(i) {
				h.read(guest, file, 100)
			}
		}
	})
}

// change appends a byte to each file at the same time, and returns how long each has taken.
func (h *holderLab) change(files ...string) []time.Duration {
	ctx, cancel := context.WithTimeout(h.t.Context(), longWait)
	defer cancel()

	waits := make([]time.Duration, len(files))
	began := time.Now()
	var writers sync.WaitGroup
	for i, file := range files {
		writers.Go(func() {
			var outcome work.FileOutcome
			err := h.writer.Run(ctx, "file", work.FileStep{Path: file, Do: "append", Size: 1}, &outcome)
			if err != nil || outcome.Errno != "" {
				h.t.Errorf("append to %s: got %v and %q, want success", file, err, outcome.Errno)
			}
			waits[i] = time.Since(began).Round(10 * time.Millisecond)
		})
	}
	writers.Wait()
	return waits
}

// wantNotLogged fails the test if a node has logged text.
func (h *holderLab) wantNotLogged(text string) {
	h.t.Helper()
	for _, node := range h.cluster.Nodes {
		if strings.Contains(node.Log(1<<20), text) {
			h.t.Errorf("node %s has logged %q, want it not to", node.Name, text)
		}
	}
}

// startBalancer runs HAProxy as the manual configures it, but with the given idle timeout.
func (h *holderLab) startBalancer(addr, timeout string) {
	h.t.Helper()
	example, err := os.ReadFile("../../examples/haproxy.cfg")
	mustAll(h.t, err)

	changes := []string{
		"10.0.0.92:2049", fmt.Sprint(addr, ":", forwardPort),
		"/main", "/" + clusterVolume,
		"1h", timeout,
		" send-proxy-v2", "",
	}
	for i, node := range h.cluster.Nodes {
		changes = append(changes, fmt.Sprint("10.0.0.", 11+i), node.Addr)
	}
	config := "global\n    maxconn 100\n" + strings.NewReplacer(changes...).Replace(string(example))
	runHaproxy(h.t, h.lab, "lb"+timeout, addr, config)
}

// startRelay runs the relay of the Kubernetes driver on a machine of its own, which passes
// forwardPort on to its loopback address.
func (h *holderLab) startRelay(addr string) {
	t := h.t
	t.Helper()
	program := filepath.Join(h.lab.Dir, "holdfast-csi")
	mustAll(t, run("go", "-C", "../../csi", "build", "-o", program, "./cmd/holdfast-csi"))

	first := h.cluster.Nodes[0]
	output := command(t, first, "user", "add", "kubernetes", "--token", "--role", "provisioner",
		"--volume", clusterVolume)
	token := slices.MaxFunc(strings.Fields(output), func(a, b string) int { return len(a) - len(b) })
	tokenFile := filepath.Join(h.lab.Dir, "token")
	mustAll(t, os.WriteFile(tokenFile, []byte(token), 0o600))

	netns, err := h.lab.Net.AddNode("relay", addr)
	mustAll(t, err)
	rules := fmt.Sprintf("add table ip relay; add chain ip relay in { type nat hook prerouting priority -100; }; "+
		"add rule ip relay in tcp dport %d dnat to 127.0.0.1", forwardPort)
	mustAll(t, run("ip", "netns", "exec", netns, "nft", rules))
	mustAll(t, run("ip", "netns", "exec", netns, "sysctl", "net.ipv4.conf.all.route_localnet=1"))

	var nodes []string
	for _, node := range h.cluster.Nodes {
		nodes = append(nodes, node.PeerAddr)
	}
	relay, err := startProcess(h.lab.spawn, netns, "relay", filepath.Join(h.lab.Dir, "relay.log"),
		program, "relay", "--nodes", strings.Join(nodes, ","), "--volume", clusterVolume, "--token-file", tokenFile,
		"--ca-file", filepath.Join(first.Data, "identity", "ca.crt"), "--relay-port", fmt.Sprint(forwardPort))
	mustAll(t, err)
	h.lab.onClose(relay.Kill)

	ctx, cancel := context.WithTimeout(t.Context(), longWait)
	defer cancel()
	mustAll(t, h.lab.AwaitPort(ctx, relay, fmt.Sprint(addr, ":", forwardPort)))
}

// idle lets period pass. Each holder sends one request at a random moment, and otherwise only
// rereads its file from its cache. The result has the times since those requests.
func (h *holderLab) idle(period time.Duration, files []string, random *rand.Rand) []time.Duration {
	const step, stepsPerRead = 250 * time.Millisecond, 8
	steps := int(period / step)
	moments := make([]int, len(h.holders))
	for i := range moments {
		moments[i] = random.IntN(steps)
	}

	sentAt := make([]time.Time, len(h.holders))
	for now := range steps {
		time.Sleep(step)
		for i, guest := range h.holders {
			if now == moments[i] {
				fileStep(h.t, guest, work.FileStep{Path: "/mnt", Do: "space"}, "")
				sentAt[i] = time.Now()
			}
			if now%stepsPerRead == 0 {
				h.read(guest, files[i], 100)
			}
		}
	}

	var idle []time.Duration
	for _, at := range sentAt {
		idle = append(idle, time.Since(at).Round(100*time.Millisecond))
	}
	return idle
}

// TestLiveHolders fails the leader while holders have been idle for random times, and changes their
// files. Each holder reaches the leader in another way. None loses a delegation or misses a change.
func TestLiveHolders(t *testing.T) {
	t.Parallel()
	const impatientAddr, relayAddr = "10.94.0.41", "10.94.0.42"
	ways := []string{"direct", "nconnect", "soft", "follower", "HAProxy", "HAProxy with 10 s", "relay"}
	h := newHolderLab(t, len(ways))
	entry := h.cluster.Nodes[2]
	h.startBalancer(balancerAddr, "1h")
	h.startBalancer(impatientAddr, "10s")
	h.startRelay(relayAddr)

	h.mount(h.holders[0], clusterAddr, 0)
	h.mount(h.holders[1], clusterAddr, 0, "nconnect=4")
	h.mount(h.holders[2], clusterAddr, 0, "soft", "timeo=20", "retrans=1")
	for i, addr := range []string{entry.Addr, balancerAddr, impatientAddr, relayAddr} {
		h.mount(h.holders[3+i], addr, forwardPort)
	}

	random := rand.New(rand.NewPCG(1, 2))
	var extras []time.Duration
	for round, seconds := range []time.Duration{6, 15, 30, 70} {
		if awaitHealthy(t, h.cluster) == entry {
			mustAll(t, h.cluster.Transfer(t.Context(), entry, h.cluster.Nodes[0]))
		}
		leader := awaitHealthy(t, h.cluster)

		// The last file has no holder, and shows how long the failover itself takes. Linux opens
		// one file of a directory for writing at a time.
		var files []string
		for i := range len(ways) + 1 {
			dir := fmt.Sprint("/mnt/", round, "-", i)
			fileStep(t, h.writer, work.FileStep{Path: dir, Do: "directory"}, "")
			files = append(files, dir+"/file")
		}
		h.createOld(files...)
		h.earn(len(ways), func(i int) []string { return files[i : i+1] })
		idle := h.idle(seconds*time.Second, files, random)
		awaitDelegations(t, h.cluster, len(ways))

		how := []Loss{LossKill, LossLink}[round%2]
		heal, err := h.cluster.Lose(t.Context(), leader, how)
		mustAll(t, err)
		failover := h.change(files[len(ways)])[0]
		waits := h.change(files[:len(ways)]...)
		extras = append(extras, waits...)
		for i, guest := range h.holders {
			t.Logf("%s, %s, idle for %v: the writer waits %v beyond the failover's %v",
				how, ways[i], idle[i], waits[i], failover)
			h.read(guest, files[i], 101)
		}
		mustAll(t, heal())
	}

	slices.Sort(extras)
	t.Logf("8 of 10 waits are at most %v, and the longest is %v", extras[len(extras)*8/10], slices.Max(extras))
	h.wantNotLogged("was revoked")
	for _, guest := range h.holders {
		unmount(t, guest, "/mnt")
	}
}

// TestHolderAfterTwoMoves moves the volume again before an idle holder has sent another renewal.
// Nothing can wake that holder, so the writer waits longest. The delegation must not be revoked.
func TestHolderAfterTwoMoves(t *testing.T) {
	t.Parallel()
	h := newHolderLab(t, 1)
	files := []string{"/mnt/file"}
	h.createOld(files...)
	h.mount(h.holders[0], clusterAddr, 0)
	h.earn(1, func(int) []string { return files })

	for range 2 {
		_, err := h.cluster.Lose(t.Context(), awaitHealthy(t, h.cluster), LossTransfer)
		mustAll(t, err)
		h.read(h.holders[0], files[0], 100)
	}

	t.Logf("the writer waits %v", h.change(files...)[0])
	h.read(h.holders[0], files[0], 101)
	h.wantNotLogged("was revoked")
}

// TestHolderUnmounts checks that a held renewal does not keep a client from ending its session, or
// from mounting again at once.
func TestHolderUnmounts(t *testing.T) {
	t.Parallel()
	h := newHolderLab(t, 1)
	files := []string{"/mnt/file"}
	h.createOld(files...)

	var began time.Time
	for range 2 {
		h.mount(h.holders[0], clusterAddr, 0)
		h.earn(1, func(int) []string { return files })
		began = time.Now()
		unmount(t, h.holders[0], "/mnt")
		t.Logf("unmounting takes %v", time.Since(began))
		awaitDelegations(t, h.cluster, 0)
	}

	ctx, cancel := context.WithTimeout(t.Context(), longWait)
	defer cancel()
	_, err := h.cluster.AwaitStatus(ctx, "only the writer", func(s *api.VolumeStatus) bool {
		return len(s.Clients) == 1
	})
	mustAll(t, err)
	t.Logf("the client is gone after %v", time.Since(began))
}

// TestPromptsAreInvisible makes one kind of request after another the first that a new leader can
// refuse as a prompt.
func TestPromptsAreInvisible(t *testing.T) {
	t.Parallel()
	h := newHolderLab(t, 1)
	holder := h.holders[0]
	h.createOld("/mnt/file")
	h.mount(holder, clusterAddr, 0)
	h.earn(1, func(int) []string { return []string{"/mnt/file"} })

	onName := func(action string) { fileStep(t, holder, work.FileStep{Path: "/mnt/new", Do: action}, "") }
	onOpenFile := func(action string) {
		var outcome work.LockOutcome
		mustAll(t, holder.Run(t.Context(), "lock", work.LockStep{File: "/mnt/new", Do: action}, &outcome))
		if outcome.Errno != "" {
			t.Errorf("%s: got %s, want success", action, outcome.Errno)
		}
	}

	for _, tt := range []struct {
		operation string
		do        func(action string)
		actions   []string
	}{
		{"OPEN", onOpenFile, []string{"write", "fsync"}},
		{"WRITE", onOpenFile, []string{"write", "fsync", "close"}},
		{"REMOVE", onName, []string{"remove"}},
		{"CREATE", onName, []string{"directory"}},
	} {
		h.moveAndAwaitBinding(holder)
		h.read(holder, "/mnt/file", 100)

		_, before := h.callsOf(holder, tt.operation)
		for _, action := range tt.actions {
			tt.do(action)
		}
		if _, after := h.callsOf(holder, tt.operation); after == before {
			t.Errorf("no %s was refused, want a prompt", tt.operation)
		}
	}
	awaitDelegations(t, h.cluster, 1)
}

// callsOf returns how many calls of an operation a guest has completed, and how many have failed.
func (h *holderLab) callsOf(guest *Guest, operation string) (calls, failures int) {
	h.t.Helper()
	// A script has another root directory than process 1, and does not see its mounts.
	script := fmt.Sprintf(`awk '$1 == "%s:" { print $2, $NF }' /proc/1/mountstats`, operation)
	_, err := fmt.Sscan(sh(h.t, guest, script), &calls, &failures)
	mustAll(h.t, err)
	return calls, failures
}

// moveAndAwaitBinding moves the volume, and waits until a holder has bound its new connection.
func (h *holderLab) moveAndAwaitBinding(holder *Guest) {
	h.t.Helper()
	ctx, cancel := context.WithTimeout(h.t.Context(), longWait)
	defer cancel()

	before, _ := h.callsOf(holder, "BIND_CONN_TO_SESSION")
	_, err := h.cluster.Lose(ctx, awaitHealthy(h.t, h.cluster), LossTransfer)
	mustAll(h.t, err)

	_, err = h.cluster.AwaitStatus(ctx, "a bound connection", func(*api.VolumeStatus) bool {
		calls, _ := h.callsOf(holder, "BIND_CONN_TO_SESSION")
		return calls > before
	})
	mustAll(h.t, err)
}

// TestDeadHolder changes the files of a holder that has lost power. Writers wait only once, and not
// until its lease has expired.
func TestDeadHolder(t *testing.T) {
	t.Parallel()
	h := newHolderLab(t, 2)
	mount(t, h.writer, h.cluster.Export(), "3", "/v3")
	name := func(dir string, holder, file int) string { return fmt.Sprint(dir, "/", holder, "-", file) }
	files := func(holder int) (all []string) {
		for i := range 10 {
			all = append(all, name("/mnt", holder, i))
		}
		return all
	}
	h.createOld(slices.Concat(files(0), files(1))...)
	for _, guest := range h.holders {
		h.mount(guest, clusterAddr, 0)
	}
	h.earn(20, files)
	for _, guest := range h.holders {
		mustAll(t, guest.Kill())
	}

	for i, when := range []string{"without a failover", "including a failover"} {
		if i > 0 {
			_, err := h.cluster.Lose(t.Context(), awaitHealthy(t, h.cluster), LossKill)
			mustAll(t, err)
		}
		first := h.change(name("/mnt", i, 0), name("/v3", i, 1))
		rest := slices.Max(h.change(files(i)[2:]...))
		t.Logf("%s: NFSv4 waits %v, NFSv3 %v, and the other files take %v", when, first[0], first[1], rest)

		_, err := h.cluster.AwaitStatus(t.Context(), "clients", func(s *api.VolumeStatus) bool {
			for _, client := range s.Clients {
				if !client.V3 && !client.SilentSince.IsZero() {
					t.Errorf("%s: the writers have waited for the lease of %s", when, client.Owner)
				}
			}
			return len(s.Clients) > 0
		})
		mustAll(t, err)
	}
}

// TestKerberosHolder checks that the client accepts an encrypted reply that was held, and that a
// holder with state protection can be recalled after a failover.
func TestKerberosHolder(t *testing.T) {
	t.Parallel()
	secure := newSecureLab(t, KDCMissing(), "--principals", "host/*@"+Realm+"=root", "--delegations", "read")
	kdc, err := secure.lab.StartKDC(t.Context())
	mustAll(t, err)
	keytab, err := kdc.Keytab(t.Context(), "nfs/"+ServerName)
	mustAll(t, err)
	secure.holdfast("volume", "keys", "set", clusterVolume, "--keytab", keytab)
	secure.demand("sec=krb5p")
	for _, client := range secure.clients {
		mustAll(t, kdc.Enroll(t.Context(), client))
		secure.mount(client, ServerName, "vers=4.2,sec=krb5p")
	}

	holder, writer := secure.clients[0], secure.clients[1]
	secure.shell(writer, "echo old >/mnt/a/file; echo old >/mnt/a/unread")

	// An export grants no delegations for a while after it has become stricter, and renewals are
	// held only from then on.
	awaitDelegations(t, secure.Cluster, 1, func() { secure.shell(holder, "cat /mnt/a/file") })
	secure.shell(holder, "for i in $(seq 40); do cat /mnt/a/file; sleep 1; done")
	awaitDelegations(t, secure.Cluster, 1)

	// The eighth column is the sum of all round-trip times, and the last counts the errors.
	var waitedMS, failures int
	_, err = fmt.Sscan(secure.shell(holder, `awk '$1 == "SEQUENCE:" { print $8, $NF }' /proc/self/mountstats`),
		&waitedMS, &failures)
	mustAll(t, err)
	if waitedMS < 10_000 || failures != 0 {
		t.Errorf("renewals have waited for %d ms and had %d errors, want a held reply and no errors",
			waitedMS, failures)
	}

	_, err = secure.Lose(t.Context(), awaitHealthy(t, secure.Cluster), LossKill)
	mustAll(t, err)
	secure.shell(writer, "echo new >/mnt/a/unread")
	began := time.Now()
	secure.shell(writer, "echo new >/mnt/a/file")
	t.Logf("the writer waits %v beyond the failover", time.Since(began))
	if got := secure.shell(holder, "cat /mnt/a/file"); got != "new" {
		t.Errorf("the holder reads %q, want new", got)
	}
}
