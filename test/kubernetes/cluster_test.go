//go:build kubernetes

// Package kubernetes tests the Helm chart, the images and the CSI driver in a real Kubernetes.
// `./dev test-long kubernetes` installs the parts and runs it. The scripts in testdata describe the
// nodes.
package kubernetes

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"holdfast/test/lab"
)

var keep = flag.Bool("keep", false, "leave the cluster running until the test is interrupted")

// timeout limits each step. All five nodes may share two cores.
const timeout = 3 * time.Minute

// numbers holds the last byte of each node's address.
var numbers = map[string]int{"server1": 21, "server2": 22, "server3": 23, "guest1": 51, "guest2": 52}

var servers = []string{"server1", "server2", "server3"}

// cluster is a running Kubernetes, as one test sees it.
type cluster struct {
	*testing.T
	lab    *lab.Lab
	cache  string
	guests []*lab.Guest
}

func (c cluster) check(err error) {
	c.Helper()
	if err != nil {
		c.Fatal(err)
	}
}

// step runs a subtest, unless an earlier one has failed and left the cluster in an unknown state.
func (c cluster) step(name string, test func(cluster)) {
	passed := c.Run(name, func(t *testing.T) {
		sub := c
		sub.T = t
		test(sub)
	})
	if !passed {
		c.FailNow()
	}
}

// startCluster starts the control plane and all nodes, and waits until they are ready.
func startCluster(t *testing.T) cluster {
	cache, err := os.UserCacheDir()
	kube := cluster{T: t, cache: filepath.Join(cache, "holdfast-test")}
	kube.check(err)
	if _, err := os.Stat(kube.cache + "/kubernetes-images"); err != nil {
		t.Fatalf("%v; run `./dev setup kubernetes`", err)
	}

	cgroups := map[string][]string{}
	for _, name := range servers {
		cgroups[name] = kube.makeCgroups(name)
	}
	kube.lab = lab.ForTest(t)
	t.Cleanup(kube.inspect)

	work := kube.lab.Dir
	kube.check(os.CopyFS(filepath.Join(work, "bin"), os.DirFS("testdata")))
	for _, tool := range []string{"kubectl", "helm"} {
		command := kube.lab.Net.Command(t.Context(), filepath.Join(kube.cache, "kubernetes/bin", tool))
		const wrapper = "#!/bin/sh\nHOME=%s KUBECONFIG=%[1]s/kubeconfig exec %s \"$@\"\n"
		kube.check(os.WriteFile(filepath.Join(work, "bin", tool), fmt.Appendf(nil, wrapper, work, command), 0o755))
	}

	_, err = kube.lab.Start("", "control", "unshare", "--pid", "--mount-proc", "--kill-child",
		work+"/bin/control.sh", kube.cache, work)
	kube.check(err)
	kube.guests, err = kube.lab.StartGuests(t.Context(), 2, "mem=3G", "seccomp=on")
	kube.check(err)
	kube.until("kubectl get --raw /readyz")
	kube.check(lab.AwaitGuests(t.Context(), kube.guests))

	boot := func(name string) []string {
		return []string{work + "/bin/node.sh", kube.cache, work, name, fmt.Sprint(numbers[name])}
	}
	for _, guest := range kube.guests {
		_, err := guest.Start(t.Context(), "init", boot(guest.Name), nil)
		kube.check(err)
	}

	for _, name := range servers {
		netns, err := kube.lab.Net.AddNode(name, fmt.Sprint("10.94.0.", numbers[name]))
		kube.check(err)
		kube.check(os.Mkdir(filepath.Join(work, name), 0o755))

		// `ip netns exec` hides the cgroups, so the node reaches them through this process's root.
		const enter = `for dir in $0; do echo $$ >/proc/$PPID/root$dir/cgroup.procs; done
			exec unshare --mount --pid --uts --ipc --cgroup --kill-child "$@"`
		command := append([]string{"sh", "-ec", enter, strings.Join(cgroups[name], " ")}, boot(name)...)
		_, err = kube.lab.Start(netns, name, command...)
		kube.check(err)
	}

	kube.sh(`cd test/kubernetes/sidecars; crds=github.com/kubernetes-csi/external-snapshotter/client/v8
		go mod download $crds; kubectl create -k $(go list -m -f {{.Dir}} $crds)/config/crd`)
	kube.apply(`{apiVersion: storage.k8s.io/v1, kind: StorageClass,
		provisioner: kubernetes.io/no-provisioner, volumeBindingMode: WaitForFirstConsumer,
		metadata: {name: local, annotations: {storageclass.kubernetes.io/is-default-class: "true"}}}`)
	kube.until(`test $(kubectl get nodes | grep -cw Ready) = %d`, len(numbers))
	return kube
}

// makeCgroups makes a cgroup for a node in each hierarchy, and returns their directories.
func (c cluster) makeCgroups(node string) (dirs []string) {
	own, err := os.ReadFile("/proc/self/cgroup")
	c.check(err)

	lines := strings.Fields(string(own))
	for _, line := range lines {
		fields := strings.SplitN(line, ":", 3)
		controllers, path := fields[1], fields[2]
		parent := filepath.Join("/sys/fs/cgroup", controllers, path)
		if len(lines) == 1 {
			// This is version 2, in which a cgroup with processes cannot pass controllers on.
			parent = "/sys/fs/cgroup"
		} else if controllers == "" || strings.HasPrefix(controllers, "name=") {
			continue
		}

		dir := filepath.Join(parent, fmt.Sprintf("holdfast-%d-%s", os.Getpid(), node))
		c.check(os.Mkdir(dir, 0o755))
		c.Cleanup(func() { c.eventually(func() error { return removeCgroup(dir) }) })
		for _, file := range []string{"cpuset.cpus", "cpuset.mems"} {
			if value, err := os.ReadFile(filepath.Join(parent, file)); err == nil {
				c.check(os.WriteFile(filepath.Join(dir, file), value, 0))
			}
		}
		dirs = append(dirs, dir)
	}
	return dirs
}

// removeCgroup removes a cgroup and those below it. Their files go with the directories.
func removeCgroup(dir string) error {
	entries, err := os.ReadDir(dir)
	for _, entry := range entries {
		if entry.IsDir() {
			err = errors.Join(err, removeCgroup(filepath.Join(dir, entry.Name())))
		}
	}
	return errors.Join(err, os.Remove(dir))
}

// inspect describes the cluster after a failure, and implements -keep.
func (c cluster) inspect() {
	if c.Failed() {
		out, _ := c.try(`kubectl get nodes,pods -A -o wide
			kubectl events -A --types Warning | tail
			kubectl logs -n holdfast -l app.kubernetes.io/name=holdfast --prefix --tail 3`)
		c.Log(out)
	}

	if *keep {
		c.Logf("the cluster runs until you interrupt the test; for kubectl and helm: PATH=%s/bin:$PATH", c.lab.Dir)
		ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
		defer stop()
		<-ctx.Done()
	}
}

// try runs a script in the repository's root, with kubectl and helm, and returns its output.
func (c cluster) try(format string, args ...any) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 2*timeout)
	defer cancel()

	script := fmt.Sprintf(format, args...)
	var stderr bytes.Buffer
	cmd := exec.CommandContext(ctx, "bash", "-ec", script)
	cmd.Dir = "../.."
	cmd.Env = append(os.Environ(), "PATH="+c.lab.Dir+"/bin:"+os.Getenv("PATH"))
	cmd.Stderr = &stderr
	cmd.WaitDelay = time.Second

	out, err := cmd.Output()
	if err != nil {
		err = fmt.Errorf("%.500s: %w\n%s%s", script, err, out, &stderr)
	}
	return strings.TrimSpace(string(out)), err
}

// sh is like try for a script that must succeed.
func (c cluster) sh(format string, args ...any) string {
	c.Helper()
	out, err := c.try(format, args...)
	c.check(err)
	return out
}

// until repeats a script until it succeeds.
func (c cluster) until(format string, args ...any) (out string) {
	c.Helper()
	c.eventually(func() (err error) {
		out, err = c.try(format, args...)
		return err
	})
	return out
}

// eventually calls try every second until it succeeds. The test stops after the timeout.
func (c cluster) eventually(try func() error) {
	c.Helper()
	began := time.Now()
	tick := time.Tick(time.Second)
	for {
		if err := try(); err == nil || time.Since(began) > timeout {
			c.check(err)
			return
		}
		<-tick
	}
}

// apply creates the objects of a manifest.
func (c cluster) apply(format string, args ...any) {
	c.Helper()
	file := filepath.Join(c.TempDir(), "objects.yaml")
	c.check(os.WriteFile(file, fmt.Appendf([]byte("---\n"), format, args...), 0o600))
	c.sh("kubectl create --validate=false -f %q", file)
}

// on runs a script on a node, and returns its output.
func (c cluster) on(node, format string, args ...any) string {
	c.Helper()
	conn, err := c.lab.Net.Dial(c.Context(), fmt.Sprintf("10.94.0.%d:7000", numbers[node]))
	c.check(err)
	defer conn.Close()
	c.check(conn.SetDeadline(time.Now().Add(timeout)))

	script := fmt.Sprintf(format, args...)
	fmt.Fprintf(conn, "(set -e; %s) </dev/null 2>&1; echo status $?; exit\n", script)
	text, err := io.ReadAll(conn)
	out, ok := strings.CutSuffix(string(text), "status 0\n")
	if !ok {
		c.Fatalf("on %s: %s: want status 0, got (read error: %v):\n%s", node, script, err, out)
	}
	return strings.TrimSpace(out)
}

// addDisks gives each of the nodes a local PersistentVolume.
func (c cluster) addDisks(nodes ...string) {
	for _, node := range nodes {
		dir := c.on(node, "mktemp -d -p /disks")
		c.apply(`{apiVersion: v1, kind: PersistentVolume, metadata: {generateName: %s-},
			spec: {storageClassName: local, capacity: {storage: 100Gi}, accessModes: [ReadWriteOnce],
				local: {path: %s},
				nodeAffinity: {required: {nodeSelectorTerms: [
					{matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [%[1]s]}]}]}}}}`,
			node, dir)
	}
}
