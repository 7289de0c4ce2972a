//go:build clients

package lab

import (
	"fmt"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"holdfast/test/lab/work"
)

// guestShell returns a function that runs a script in a guest, and checks its output.
// In the script, `as ID COMMAND` runs a command as that user and group, and ignores its failure.
func guestShell(t *testing.T, guest *Guest) func(script, want string) {
	return func(script, want string) {
		t.Helper()
		const as = `as() { id=$1; shift; setpriv --reuid $id --regid $id --groups $id "$@" 2>&1 || true; }; `
		var out string
		if err := guest.Run(t.Context(), "shell", work.ShellArgs{Script: as + script}, &out); err != nil {
			t.Fatal(err)
		}
		wantMatch(t, script, out, want)
	}
}

// wantMatch checks output against a regular expression, in which a dot also matches a newline.
func wantMatch(t *testing.T, what, got, pattern string) {
	t.Helper()
	if !regexp.MustCompile(`(?s)` + pattern).MatchString(got) {
		t.Errorf("%s: want output that matches %q, got:\n%s", what, pattern, got)
	}
}

// killLeader kills the leader of the cluster's volume, and returns another node.
func killLeader(t *testing.T, cluster *Cluster) (survivor *Node, heal func() error) {
	t.Helper()
	leader := awaitHealthy(t, cluster)
	heal, err := cluster.Lose(t.Context(), leader, LossKill)
	mustAll(t, err)

	survivor, err = cluster.AwaitLeader(t.Context(), leader)
	mustAll(t, err)
	return survivor, heal
}

// TestReferrals walks from one mount into a second volume, through a failover of that volume and a
// change of its address. An NFSv3 client gets the same tree from autofs.
func TestReferrals(t *testing.T) {
	t.Parallel()
	needPrograms(t, "mount.nfs", "automount")
	lab := ForTest(t)
	cluster, guests := startCluster(t, lab, 1)
	sh := guestShell(t, guests[0])
	leader := awaitHealthy(t, cluster)

	const clients = "10.94.0.0/24:rw,no_root_squash"
	command(t, leader, "volume", "create", "homes", "--address", "10.94.0.101/24", "--device", "eth0", "--reserve",
		"64MiB", "--export", "/users", "--client", clients, "--prefer", leader.Name)
	command(t, leader, "export", "add", clusterVolume, "/home", "--client", clients, "--refer", "homes:/users")
	command(t, leader, "export", "add", clusterVolume, "/data/my people", "--client", clients, "--refer",
		"/users@10.94.0.101")

	for _, version := range []string{"4.0", "4.1", "4.2"} {
		sh(fmt.Sprintf("mount -t nfs -o vers=%s %s:/ /mnt; echo %[1]s >/mnt/home/f; ls -l /mnt /mnt/data; "+
			"cat '/mnt/data/my people/f'; grep -c 10.94.0.101: /proc/mounts; umount -R /mnt", version, clusterAddr),
			`data\n.*home\n.*my people\n`+version+`\n2\n$`)
	}
	sh("mount -t nfs "+clusterAddr+":/home /mnt; cat /mnt/f; umount /mnt", `^4.2\n$`)

	// A program keeps a file of the second volume open and locked through the failover.
	sh("mount -t nfs "+clusterAddr+":/ /mnt; mkfifo /tmp/go; (exec 3>>/mnt/home/f; flock 3; echo >/tmp/go; "+
		"cat /tmp/go; echo after >&3) >/dev/null 2>&1 & cat /tmp/go", "")
	survivor, _ := killLeader(t, cluster)
	sh("echo >/tmp/go; flock /mnt/home/f cat '/mnt/data/my people/f'; umount -R /mnt", `^4.2\nafter\n$`)

	command(t, survivor, "export", "set", clusterVolume, "/data/my people", "--refer", "homes:/users", "--yes")
	command(t, survivor, "volume", "set", "homes", "--address", "10.94.0.102/24", "--force")
	sh("mount -t nfs "+clusterAddr+":/ /mnt; cat /mnt/home/f; grep ' /mnt/home ' /proc/mounts; "+
		"umount -R /mnt", `after\n10.94.0.102:/users `)

	autofs := command(t, survivor, "export", "map", clusterVolume, "/mnt/org")
	autofs = strings.ReplaceAll(autofs, "vers=3", "vers=3,nolock")
	loadAutofs := fmt.Sprintf(loadModules, filepath.Join(kernelRoot(), modulesRoot), "autofs4")
	sh(loadAutofs+"\ncat >/tmp/auto.org <<'EOF'\n"+autofs+`EOF
echo '/- file:/tmp/auto.org' >/tmp/auto.master; setsid automount /tmp/auto.master
cat /mnt/org/home/f '/mnt/org/data/my people/f'; grep -c 'vers=3' /proc/mounts`, `after\n4.2\nafter\n3\n$`)
}

// TestRateLimit writes to a limited export through a failover, while the same client uses another.
func TestRateLimit(t *testing.T) {
	t.Parallel()
	needPrograms(t, "mount.nfs")
	lab := ForTest(t)
	cluster, guests := startCluster(t, lab, 1)
	sh := guestShell(t, guests[0])
	command(t, cluster.Nodes[0], "export", "add", clusterVolume, "/slow", "--client", "10.94.0.0/24:rw,no_root_squash",
		"--limit", "bytes=256KiB")
	sh("mkdir /mnt/slow /mnt/data; head -c 64M /dev/urandom >/tmp/big; mkfifo /tmp/done", "")

	for _, version := range []string{"4.2", "4.0", "3"} {
		// At this rate, the write would outlast the test.
		sh(fmt.Sprintf(`for dir in slow data; do mount -t nfs -o nolock,vers=%s %s:/$dir /mnt/$dir; done
(dd if=/tmp/big of=/mnt/slow/big bs=1M conv=fsync; echo $? >/tmp/done) >/dev/null 2>&1 &
until grep -q '^Writeback: *[1-9]' /proc/meminfo; do sleep 0.1; done`, version, clusterAddr), "")

		survivor, heal := killLeader(t, cluster)
		sh("echo x >/mnt/data/f; cat /mnt/data/f; pgrep -xc dd", `^x\n1\n$`)
		if err := heal(); err != nil {
			t.Fatal(err)
		}

		command(t, survivor, "export", "set", clusterVolume, "/slow", "--limit", "bytes=50MiB")
		sh("cat /tmp/done; dd if=/mnt/slow/big iflag=direct bs=1M status=none | cmp - /tmp/big; "+
			"rm /mnt/slow/big; umount /mnt/*", `^0\n$`)
		command(t, survivor, "export", "set", clusterVolume, "/slow", "--limit", "bytes=256KiB")
	}
}

// TestRansomware has a user and root on a client destroy files, and then kills the leader. The
// audit log says what they did, and a locked snapshot has the files.
func TestRansomware(t *testing.T) {
	t.Parallel()
	needPrograms(t, "mount.nfs", "setpriv", "setfacl")
	lab := ForTest(t)
	cluster, guests := startCluster(t, lab, 1)
	sh := guestShell(t, guests[0])
	command(t, cluster.Nodes[0], "export", "set", clusterVolume, "/data", "--audit", "opens")

	for _, version := range []string{"4.2", "3"} {
		sh(fmt.Sprintf(`mount -t nfs -o nolock,vers=%s %s:/data /mnt; cd /mnt
as 4000 sh -c 'mkdir -p x/papers; echo precious >x/papers/thesis.tex; chmod 600 x/papers/thesis.tex
ln -s papers x/link; ln x/papers/thesis.tex x/hard'`, version, clusterAddr), `^$`)
		command(t, cluster.Nodes[0], "snapshot", "create", clusterVolume, "/data", "v"+version, "--lock-until", "1d")

		sh("as 4001 rm -f /mnt/x/papers/thesis.tex; "+
			"rm -f /mnt/.snapshot/v"+version+"/x/hard 2>&1 || true", `Permission denied.*Read-only`)
		sh("cd /mnt; rm x/hard; chown 7 x/papers/thesis.tex; mv x/papers x/old; rm -r x", `^$`)

		survivor, heal := killLeader(t, cluster)
		sh("cat /mnt/.snapshot/v"+version+"/x/papers/thesis.tex; umount /mnt", `^precious\n$`)
		out, err := survivor.Holdfast(t.Context(), "snapshot", "delete", clusterVolume, "/data", "v"+version,
			"--yes=v"+version)
		if err == nil {
			t.Errorf("a locked snapshot was deleted, want a refusal: %s", out)
		}
		if err := heal(); err != nil {
			t.Fatal(err)
		}
		awaitHealthy(t, cluster)

		row := func(cells ...string) string { return guests[0].Addr + ` +` + strings.Join(cells, ` +`) + `.*` }
		const file, root = `/data/x/papers/thesis.tex`, `0 \(root\)`
		out = command(t, survivor, "audit", file, "-n", "6", "--op", "create,setattr,remove,rename", "--user", "4000")
		wantMatch(t, "audit", out, row("4000", "create", "ok", file)+
			row("4000", "setattr", "ok", file, `\(mode 0644 to 0600`))

		out = command(t, survivor, "audit", "/data/x", "-n", "9", "--op", "setattr,remove,rename")
		wantMatch(t, "audit", out, row("4001", "remove", "ACCESS", file)+
			row(root, "setattr", "ok", file, `\(owner 4000 to 7`)+
			row(root, "rename", "ok", "/data/x/papers -> /data/x/old")+
			row(root, "remove", "ok", "/data/x/old/thesis.tex")+
			row(root, "remove", "ok", `/data/x \(directory`))

		out = command(t, survivor, "audit", "-n", "2", "--op", "open")
		wantMatch(t, "audit", out, row(root, "open", "ok", `\S+( \d+)?`, `\(for reading, in a snapshot`))
	}
}
