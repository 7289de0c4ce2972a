//go:build clients

package lab

import (
	"context"
	"fmt"
	"os"
	"path"
	"strings"
	"testing"
	"time"

	"github.com/goccy/go-yaml"

	"holdfast/test/lab/work"
)

// deployFile decodes the first document of a file in deploy, with the lab's address for the volume.
func deployFile(t *testing.T, name string, v any) {
	t.Helper()
	text, err := os.ReadFile("../../deploy/" + name)
	if err != nil {
		t.Fatal(err)
	}

	first, _, _ := strings.Cut(strings.ReplaceAll(string(text), "10.0.0.50", clusterAddr), "\n---\n")
	if err := yaml.Unmarshal([]byte(first), v); err != nil {
		t.Fatal(err)
	}
}

// composeVolume returns the arguments with which Docker calls mount(2) for the Compose file.
func composeVolume(t *testing.T) work.SyscallMountArgs {
	var compose struct {
		Volumes map[string]struct {
			Options map[string]string `yaml:"driver_opts"`
		}
	}
	deployFile(t, "docker/compose.yaml", &compose)

	options := compose.Volumes["data"].Options
	return work.SyscallMountArgs{Source: options["device"], Type: options["type"], Data: options["o"]}
}

// TestContainerMounts loses the leader under mounts with the options of the files in deploy.
func TestContainerMounts(t *testing.T) {
	t.Parallel()
	needPrograms(t, "mount.nfs")

	var static struct {
		Spec struct {
			Options []string `yaml:"mountOptions"`
			NFS     struct{ Server, Path string }
		}
	}
	var class struct {
		Options    []string `yaml:"mountOptions"`
		Parameters struct{ Server, Share string }
	}
	deployFile(t, "kubernetes/persistent-volume.yaml", &static)
	deployFile(t, "kubernetes/csi-driver-nfs.yaml", &class)

	cluster, guests := startCluster(t, ForTest(t), 1)
	guest := guests[0]
	mountNFS := func(server, export string, options []string) {
		sh(t, guest, fmt.Sprintf("mount -t nfs -o %s %s:%s /mnt", strings.Join(options, ","), server, export))
	}
	sh(t, guest, "true") // sets up the scripts' /mnt
	mounted := path.Join(work.HostDir, "mnt")

	mounts := map[string]func(){
		"compose": func() {
			args := composeVolume(t)
			args.Dir = mounted
			if err := guest.Run(t.Context(), "mount-syscall", args, nil); err != nil {
				t.Fatal(err)
			}
		},
		"static": func() { mountNFS(static.Spec.NFS.Server, static.Spec.NFS.Path, static.Spec.Options) },
		"csi":    func() { mountNFS(class.Parameters.Server, class.Parameters.Share, class.Options) },
	}

	for name, mount := range mounts {
		mount()
		// A soft mount would also survive a failover as short as this one.
		sh(t, guest, "grep ' /mnt nfs' /proc/mounts | grep ,hard, && mkdir /mnt/"+name)

		dir := path.Join(mounted, name)
		load, err := guest.StartLoad(t.Context(), work.LoadArgs{Dir: dir, Holds: true})
		if err != nil {
			t.Fatal(err)
		}

		outage := loseLeader(t, cluster, []*Load{load}, LossKill)
		t.Logf("%s: outage %v", name, outage)
		result, err := load.Stop()
		if err != nil || result.ErrorCount > 0 {
			t.Fatalf("%s: the load ended with %v and saw %q, want no errors", name, err, result.Errors)
		}

		sh(t, guest, "umount /mnt")
		mount()
		var wrong []string
		err = guest.Run(t.Context(), "verify", work.VerifyArgs{Dir: dir, Results: []work.LoadResult{result}}, &wrong)
		if err != nil || len(wrong) > 0 {
			t.Errorf("%s: verifying the data: got error %v and differences %q, want neither", name, err, wrong)
		}
		sh(t, guest, "umount /mnt")
	}
}

// startDocker starts an engine without networking, and gives it an empty image. Containers get
// their programs from the host. The engine would give a containerd of its own only 15 s to start.
const startDocker = `mount -t cgroup2 none /sys/fs/cgroup; mount -t tmpfs none /etc/docker
echo 'disabled_plugins = ["cri", "opt"]' >/tmp/containerd.toml
containerd --config /tmp/containerd.toml --root /tmp/containerd --address /run/containerd.sock \
	>/tmp/containerd.log 2>&1 &
until grep -qs 'successfully booted' /tmp/containerd.log
do kill -0 $! || { cat /tmp/containerd.log; exit 1; }; sleep 1; done
DOCKER_RAMDISK=1 dockerd --containerd /run/containerd.sock --storage-driver vfs \
	--iptables=false --ip6tables=false --ip-forward=false --bridge=none --data-root /tmp/docker \
	>/tmp/dockerd.log 2>&1 &
until docker info >/dev/null 2>&1; do kill -0 $! || { cat /tmp/dockerd.log; exit 1; }; sleep 1; done
tar -c -T /dev/null | docker import - empty`

// TestDockerEngine loses the leader while a container writes to the volume of the Compose file.
func TestDockerEngine(t *testing.T) {
	t.Parallel()
	needPrograms(t, "dockerd", "docker")
	l := ForTest(t)
	guest, err := l.startGuest(t.Context(), "mem=1G")
	if err != nil {
		t.Fatal(err)
	}
	cluster := formCluster(t, l, ClusterOptions{Roles: DataNodes(3)})
	if err := AwaitGuests(t.Context(), []*Guest{guest}); err != nil {
		t.Fatal(err)
	}

	run := func(script string) (out string) {
		t.Helper()
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
		defer cancel()
		if err := guest.Run(ctx, "shell", work.ShellArgs{Script: script}, &out); err != nil {
			t.Fatalf("%s: %v", script, err)
		}
		return out
	}

	run(startDocker)
	volume := composeVolume(t)
	run(fmt.Sprintf("docker volume create --driver local --opt type=%s --opt o=%s --opt device=%s data",
		volume.Type, volume.Data, volume.Source))

	const container = "docker run --network none -v /usr:/usr:ro -v /lib:/lib:ro -v /lib64:/lib64:ro -v " +
		"data:/data:nocopy"
	run(container + ` -d --name writer empty /usr/bin/sh -ec '
		exec 3>>/data/log; flock 3; i=0
		while [ ! -e /data/stop ]; do i=$((i+1)); echo $i >&3; sync /data/log; done; echo $i'
		mount -t nfs -o vers=4.1 ` + clusterAddr + `:/data /mnt`)

	const grows = `until [ -s /mnt/log ]; do sleep .2; done; n=$(wc -l </mnt/log)
		while [ $(wc -l </mnt/log) -lt $((n+5)) ]; do [ -n "$(docker ps -q)" ] || { docker logs writer; exit 1; }; done`
	run(grows)

	for _, how := range []Loss{LossKill, LossLink} {
		heal, err := cluster.Lose(t.Context(), awaitHealthy(t, cluster), how)
		if err != nil {
			t.Fatal(err)
		}
		run(grows + "; if flock -n /mnt/log true; then echo the lock was lost; exit 1; fi")
		if err := heal(); err != nil {
			t.Fatal(err)
		}
	}

	lines := run(`touch /mnt/stop; test "$(docker wait writer)" = 0; ` +
		`seq "$(docker logs writer)" | cmp - /mnt/log; docker logs writer`)
	t.Logf("lines written: %s", lines)
}
