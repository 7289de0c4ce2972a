//go:build kubernetes

package kubernetes

import (
	"context"
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"strconv"
	"strings"
	"time"
)

// stallTime tells a failover, which takes a second or two, from waiting for Kubernetes to notice or
// for the NFS client's timeout, which take about a minute.
const stallTime = 40 * time.Second

// writers are two pods on different kernels that run command writer on one claim.
type writers struct {
	cluster
	release string
	ips     []string
}

func (c cluster) startWriters(release string) writers {
	c.bind("counter", release, "1Gi", "")
	for _, g := range c.guests {
		c.startPod(g.Name, g.Name, `image: "writer:dev", args: [/counter]`, "counter")
	}

	ips := strings.Fields(c.sh("kubectl get pod guest1 guest2 -o jsonpath={..podIP}"))
	return writers{cluster: c, release: release, ips: ips}
}

// longest waits until both writers have made progress, and returns their longest round since the
// last call.
func (w writers) longest() (longest time.Duration) {
	w.Helper()
	web := http.Client{Timeout: time.Minute, Transport: &http.Transport{
		DisableKeepAlives: true,
		DialContext: func(ctx context.Context, _, addr string) (net.Conn, error) {
			return w.lab.Net.Dial(ctx, addr)
		},
	}}

	for _, ip := range w.ips {
		var goal uint64
		w.eventually(func() error {
			resp, err := web.Get("http://" + ip + ":8080/")
			if err != nil {
				return err
			}
			defer resp.Body.Close()

			var report struct {
				Rounds  uint64
				Longest time.Duration
				Error   string
			}
			w.check(json.NewDecoder(resp.Body).Decode(&report))
			if report.Error != "" {
				w.Fatalf("the writer at %s has failed: %s", ip, report.Error)
			}

			longest = max(longest, report.Longest)
			if goal == 0 {
				goal = report.Rounds + 10
			}
			if report.Rounds < goal {
				return fmt.Errorf("the writer at %s makes no progress", ip)
			}
			return nil
		})
	}
	return longest
}

// record logs the writers' longest wait since the last measurement, which must not be a stall.
func (w writers) record(what string) {
	w.Helper()
	wait := w.longest()
	w.Logf("| %s | %.2f s |", what, wait.Seconds())
	if wait > stallTime {
		w.Errorf("%s: a pod waited for %v, want at most %v", what, wait, stallTime)
	}
}

// during measures a fault, which is given the leader's pod and node, and the recovery from it.
func (w writers) during(what string, fault func(pod, node string)) {
	w.Helper()
	pod, node := w.awaitHealthy(w.release)
	w.longest() // starts a new measurement

	fault(pod, node)
	w.awaitHealthy(w.release)
	w.record(what)
}

func testFailures(kube cluster) {
	writers := kube.startWriters("holdfast")
	writers.during("no fault", func(_, _ string) {})
	writers.during("the leader's pod is deleted", func(pod, _ string) {
		kube.sh("kubectl -n holdfast delete pod %s", pod)
	})

	kube.sh("kubectl -n holdfast exec holdfast-0 -- holdfast move main --to holdfast-1")
	writers.during("the leader's node is drained", func(pod, node string) {
		kube.sh("kubectl drain %s --delete-emptydir-data", node)
		kube.sh("kubectl drain -l kind=server,kubernetes.io/hostname!=%s --delete-emptydir-data --dry-run=server "+
			"--timeout 3s 2>&1 | grep 'disruption budget'", node)
		if pod != "holdfast-2" { // the pod that an upgrade stops first
			kube.sh("helm upgrade holdfast deploy/helm/holdfast -n holdfast --reuse-values 2>&1 | grep 'could stop " +
				"all claims'")
		}
		kube.sh("kubectl uncordon %s", node)
	})

	writers.during("helm upgrade replaces every pod", func(_, _ string) {
		kube.helm("upgrade", "holdfast", "--set image.pullPolicy=Never")
	})
	kube.Log(kube.sh("kubectl -n holdfast exec holdfast-0 -- holdfast events failovers"))
	writers.during("the leader is killed", func(_, node string) { kube.on(node, "pkill -9 -x holdfast") })

	_, node := kube.awaitHealthy("holdfast")
	const signalControlPlane = "pkill -%s --ns $(pgrep -of '^/bin/bash %s/bin/control.sh') -x 'kube-apiserver|coredns'"
	writers.longest()
	kube.sh(signalControlPlane, "STOP", kube.lab.Dir)
	kube.check(kube.lab.Net.Cut(node))
	writers.record("the leader's node is cut off, and the API server and DNS hang")
	kube.sh(signalControlPlane, "CONT", kube.lab.Dir)
	kube.bind("degraded", "holdfast", "1Gi", "")
	kube.check(kube.lab.Net.Reconnect(node))

	writers.during("the leader's pod loses its disk", func(pod, node string) {
		kube.addDisks(node)
		kube.sh("kubectl -n holdfast delete pvc/data-%s pod/%[1]s", pod)
	})
	kube.sh("kubectl -n holdfast exec holdfast-0 -- holdfast volume check main")

	writers.during("the node's driver is killed", func(_, _ string) {
		kube.on("guest1", "pkill -9 -f '^/usr/bin/holdfast-csi node'")
	})
	writers.during("the node's relay is killed", func(_, _ string) {
		kube.on("guest1", "pkill -9 -f '^/usr/bin/holdfast-csi relay'")
	})
	kube.clear()
}

// testRecovery follows the guide after the loss of two disks. Unlike lost machines, the lost pods
// are at once replaced by empty ones with the same names.
func testRecovery(kube cluster) {
	const survivor = "kubectl -n holdfast exec holdfast-2 -- holdfast"
	kube.awaitHealthy("holdfast")

	// Only the leader's copy is sure to have the last write.
	kube.sh(survivor + " move main --to holdfast-2")
	kube.bind("kept", "holdfast", "10Mi", "")
	kube.startPod("owner", "guest1", sleeper, "kept")
	kube.expect("owner", "echo before >/kept/file && cat /kept/file", "before")

	kube.addDisks(strings.Fields(kube.sh("kubectl -n holdfast get pod holdfast-{0,1} -o jsonpath={..nodeName}"))...)
	kube.sh("kubectl -n holdfast delete pvc/data-holdfast-{0,1} pod/holdfast-{0,1}")
	began := time.Now()
	kube.until(survivor + " status | grep 'CUT OFF'")
	kube.until(survivor + " status -o json | grep 'holdfast recover'")
	kube.Log(kube.sh(survivor + " recover --yes"))
	kube.Logf("| two disks are lost, until the recovery has ended | %.0f s |", time.Since(began).Seconds())

	kube.awaitHealthy("holdfast")
	kube.expect("owner", "echo after >>/kept/file && cat /kept/file", "before\nafter")
	kube.startPod("newcomer", "guest2", sleeper, "kept")
	kube.expect("newcomer", "cat /kept/file", "before\nafter")
	kube.clear()
}

// testScale compares the idle CPU time of the servers and controllers with 1 and 1,000 claims.
func testScale(kube cluster) {
	const claims, seconds = 1000, 30

	used := func() (total time.Duration) {
		for _, node := range servers {
			// These fields are the user and system time, in ticks of 10 ms.
			times := kube.on(node, `for p in $(pgrep ^holdfast); do cut -d' ' -f14,15 /proc/$p/stat; done`)
			for field := range strings.FieldsSeq(times) {
				ticks, err := strconv.Atoi(field)
				kube.check(err)
				total += time.Duration(ticks) * 10 * time.Millisecond
			}
		}
		return total
	}
	idle := func() float64 {
		kube.awaitHealthy("holdfast")
		before := used()
		time.Sleep(seconds * time.Second)
		return 100 * (used() - before).Seconds() / seconds
	}

	kube.bind("first", "holdfast", "1Gi", "")
	one := idle()

	var all []string
	for i := range claims - 2 {
		all = append(all, claim(fmt.Sprint("many", i), "holdfast", "1Gi", ""))
	}
	began := time.Now()
	kube.apply("%s", strings.Join(all, "\n---\n"))
	kube.until("test $(kubectl get pvc | grep -cw Bound) = %d", claims-1)
	kube.Logf("| %d claims at once | %.0f s |", len(all), time.Since(began).Seconds())

	kube.bind("last", "holdfast", "1Gi", "")
	many := idle()
	kube.Logf("| idle CPU with 1 and %d claims | %.1f %% and %.1f %% of a core |", claims, one, many)
}

// testShutdown powers off an undrained node that runs the leader, and a pod with cached writes.
func testShutdown(kube cluster) {
	guest := kube.guests[1]
	kube.awaitHealthy("holdfast")
	kube.addDisks(guest.Name)
	kube.sh(`kubectl -n holdfast exec holdfast-0 -- holdfast volume set main --reserve 64MiB
		kubectl -n holdfast delete pvc/data-holdfast-2 pod/holdfast-2`)
	kube.awaitHealthy("holdfast")

	kube.bind("cached", "holdfast", "10Mi", "")
	kube.startPod("survivor", "guest1", sleeper, "cached")
	// The pod writes well after the relay and the server have been told to stop.
	const lateWriter = `image: "busybox:1.37",
		args: [-c, 'exec >/cached/file; trap "sleep 5; echo last; exit" TERM; echo first; while :; do sleep 1; done']`
	kube.startPod("stopping", guest.Name, lateWriter, "cached")
	kube.until("kubectl -n holdfast exec holdfast-0 -- holdfast move main --to holdfast-2")

	began := time.Now()
	kube.on(guest.Name,
		"pgrep -x holdfast; systemd-run --on-active=1 --timer-property AccuracySec=1ms systemctl start poweroff.target")
	select {
	case <-guest.Done():
		kube.Logf("| a node with the leader and a client powers off | %.0f s |", time.Since(began).Seconds())
	case <-time.After(time.Minute): // systemd would use force after 90 s
		kube.Fatalf("the node still runs after a minute, want it powered off:\n%s", guest.Console(40))
	}
	kube.expect("survivor", "cat /cached/file", "first\nlast")
}
