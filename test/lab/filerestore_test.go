//go:build clients

package lab

import (
	"strings"
	"testing"
)

// TestClientSeesRestoredFiles restores files of which a client has cached the content or the
// absence.
func TestClientSeesRestoredFiles(t *testing.T) {
	t.Parallel()
	needPrograms(t, "mount.nfs")
	cluster, guests := startCluster(t, ForTest(t), 2)
	enableDelegations(t, cluster)
	reader, writer := guests[0], guests[1]
	node := cluster.Nodes[0]
	restore := func(args ...string) {
		t.Helper()
		command(t, node, append([]string{"export", "file", "restore", clusterVolume}, args...)...)
	}
	expect := func(script, want string) {
		t.Helper()
		if got := strings.Join(strings.Fields(sh(t, reader, script)), " "); got != want {
			t.Errorf("%s: got %q, want %q", script, got, want)
		}
	}

	sh(t, writer, "mount -t nfs -o vers=3,nolock "+clusterAddr+":/data /mnt; cd /mnt; mkdir dir; "+
		"for name in report log other dir/removed; do echo former >$name; done")
	command(t, node, "snapshot", "create", clusterVolume, "/data", "old")
	sh(t, writer, "cd /mnt; echo present >report; echo present >log; rm dir/removed; cd /; umount /mnt")

	// No cache of the reader expires during the test. One of its programs keeps two files open.
	sh(t, reader, "mount -t nfs -o vers=4.2,actimeo=3600 "+clusterAddr+":/data /mnt; mkfifo /tmp/go /tmp/result")
	awaitDelegations(t, cluster, 2, func() { expect("cat /mnt/report /mnt/other", "present former") })
	sh(t, reader, `exec 3</mnt/report 4>>/mnt/log 5</mnt/other
(read word </tmp/go; exec >/tmp/result 2>&1; cat <&3; echo more | dd conv=fsync status=none >&4) >/dev/null 2>&1 &`)
	awaitDelegations(t, cluster, 2, func() { expect("cat /mnt/report /mnt/other", "present former") })
	expect("test -e /mnt/dir/removed || echo missing", "missing")

	// Only the delegation of the replaced file is recalled.
	restore("/data/report", "--replace")
	awaitDelegations(t, cluster, 1)
	restore("/data/log", "--replace")
	restore("/data/dir/removed")

	// As after any other client's change, a cached name lasts until its directory is looked at.
	expect("test -e /mnt/dir/removed || echo missing", "missing")
	expect("ls /mnt/dir; cat /mnt/dir/removed", "removed former")
	expect("cd /mnt; ls >/dev/null; cat report .replaced-*/report~", "former present")

	expect("echo >/tmp/go; cat /tmp/result", "present")
	expect("cd /mnt; cat log .replaced-*/log~", "former present more")

	// A mount of a restored directory, and a working directory below it, see the restored files.
	sh(t, writer, "mount -t nfs -o vers=3,nolock "+clusterAddr+":/data/dir /mnt; mkdir /mnt/sub; echo good >/mnt/sub/f")
	command(t, node, "snapshot", "create", clusterVolume, "/data", "good")
	sh(t, writer, "echo bad >/mnt/sub/f; echo bad >/mnt/sub/new")
	restore("/data/dir", "--snapshot", "good", "--replace")
	const look = "cd /mnt/sub; ls >/dev/null; cat *; echo work >later"
	if got := strings.TrimSpace(sh(t, writer, look)); got != "good" {
		t.Errorf("%s: got %q, want only the good file", look, got)
	}
	expect("cd /mnt; ls . dir dir/sub >/dev/null; cat dir/sub/later", "work")
	checkEqual(t, cluster)
}
