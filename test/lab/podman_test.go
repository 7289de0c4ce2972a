//go:build programs

package lab

import (
	"strings"
	"testing"
)

// podmanMachine does what systemd and a login would.
const podmanMachine = `mount -t cgroup2 none /sys/fs/cgroup
mount --make-rshared /
useradd --create-home --uid 1500 alice
install -d -o alice -m 700 /run/user/1500
cat >/etc/containers/containers.conf <<EOF
[containers]
netns = "none"
log_driver = "k8s-file"
[engine]
cgroup_manager = "cgroupfs"
events_logger = "file"
EOF`

// podmanImage makes the page's image from this machine's files, since the lab has no registry.
const podmanImage = `install -D /bin/busybox image/bin/busybox
image/bin/busybox --install image/bin
tar -C image --owner 0 --group 0 -cf image.tar .
podman import image.tar docker.io/library/busybox`

// podmanWriter appends numbers to a locked file, and prints the last one when it is stopped.
const podmanWriter = `podman run -d --name writer --userns keep-id:uid=999,gid=999 -v app:/data \
	-v /usr:/usr:ro -v /lib:/lib:ro -v /lib64:/lib64:ro -v ~/control:/control busybox sh -ec '
	exec 3>>/data/log
	/usr/bin/flock 3
	i=0
	while [ ! -e /control/stop ]; do
		i=$((i + 1))
		echo $i >&3
		/usr/bin/sync /data/log
	done
	echo $i'`

// TestPodmanGuide follows the page, and kills the leader while a rootless container writes.
func TestPodmanGuide(t *testing.T) {
	t.Parallel()
	needPrograms(t, "podman", "crun", "newuidmap", "busybox")
	guide := startProgramGuide(t, "apps", "client")
	guide.run("apps", podmanMachine)
	guide.run("alice@apps", podmanImage)
	guide.follow("use-with-podman.md")

	guide.run("client", "useradd --create-home --uid 1500 alice; mount -o vers=4.2 10.0.0.50:/app /mnt")
	guide.expect("client", "stat -c %u:%g /mnt/from-root /mnt/from-service", "1500:1500\n1500:1500")
	checkPodmanLimits(guide)

	guide.run("alice@apps", "mkdir control; "+podmanWriter)
	checkWriter := func() {
		guide.awaitGrowth("client", "/mnt/log")
		guide.expect("alice@client", "flock -n -E 9 /mnt/log true || echo $?", "9")
	}
	checkWriter()
	for range rounds(1) {
		guide.withoutLeader(checkWriter)
	}

	guide.expect("alice@apps", "touch control/stop; podman wait writer", "0")
	count := guide.run("alice@apps", "podman logs writer")
	guide.run("alice@client", "seq "+count+" | flock /mnt/log cmp - /mnt/log")
}

// checkPodmanLimits checks what the page lists as not working.
func checkPodmanLimits(guide *programGuide) {
	guide.run("alice@apps", "podman volume create -o type=nfs -o o=vers=4.2 -o device=10.0.0.50:/app direct")

	const store = "podman --root /mnt/app/$driver --runroot /tmp/$driver --storage-driver $driver import image.tar"
	for _, check := range []struct{ script, want string }{
		{"podman run --rm -v app:/data busybox chown 999 /data/from-root", "Operation not permitted"},
		{"podman run --rm -v /mnt/app:/data:U --user 999 busybox true", "failed to chown"},
		{"podman run --rm -v direct:/data busybox true", "mount.nfs: Operation not permitted"},
		{"driver=vfs; " + store, "permission denied"},
		{"driver=overlay; " + store, "a network file system with user namespaces is not supported"},
	} {
		got, code := guide.try("alice@apps", check.script)
		if code == 0 || !strings.Contains(got, check.want) {
			guide.t.Errorf("%s: got exit code %d and %q, want the error %q", check.script, code, got, check.want)
		}
	}
}
