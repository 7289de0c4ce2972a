//go:build clients

package lab

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"
)

// TestDatabaseOnFullVolume checks what docs/guide/mount.md says about databases. Without the mount
// option sync, Linux drops a page that the server has refused. It may then report that to a later
// write, which PostgreSQL simply repeats, and no longer to fsync.
func TestDatabaseOnFullVolume(t *testing.T) {
	t.Parallel()
	_, cluster, knfsd, clients := aclServers(t, 1)
	client := clients[0].Guest()

	setKnfsdFull := func(full bool) {
		if full {
			// Small writes take the blocks that large ones have left.
			sh(t, knfsd.Guest(), "for size in 1M 1k; do sync; dd if=/dev/zero bs=$size >>/mnt/fill || true; done")
		} else {
			sh(t, knfsd.Guest(), "rm /mnt/fill; sync")
		}
	}
	setVolumeFull := func(full bool) {
		size := "none"
		if full {
			size = "1MiB"
		}
		command(t, cluster.Nodes[0], "volume", "set", clusterVolume, "--size", size)
	}

	if lost := rowsLostWhenFull(t, client, clusterAddr, "sync", setVolumeFull); lost != 0 {
		t.Errorf("with sync, the database has lost %d rows, want none", lost)
	}

	got := rowsLostWhenFull(t, client, clusterAddr, "async", setVolumeFull)
	want := rowsLostWhenFull(t, client, knfsd.Addr, "async", setKnfsdFull)
	t.Logf("rows lost without sync: %d, and %d with the kernel's server", got, want)
	if got > want {
		t.Errorf("without sync, the database has lost %d rows, want at most %d as with the kernel's server", got, want)
	}
}

// rowsLostWhenFull mounts a server's /acl with an option, makes a table there grow while the server
// is full, and returns how many of its rows are missing afterward.
func rowsLostWhenFull(t *testing.T, client *Guest, server, option string, setFull func(bool)) int {
	t.Helper()
	programs, _ := filepath.Glob("/usr/lib/postgresql/*/bin")
	if len(programs) == 0 {
		t.Fatal("needs the package postgresql")
	}

	// With these settings, reading the table "other" is what writes out the changed pages.
	const settings = "-k /tmp -c listen_addresses= -c dynamic_shared_memory_type=sysv -c shared_buffers=1MB " +
		"-c autovacuum=off -c bgwriter_lru_maxpages=0 -c enable_seqscan=off -c enable_bitmapscan=off"
	run := func(script string) string {
		t.Helper()
		return sh(t, client, `cd /tmp
			pg() { setpriv --reuid 65534 --regid 65534 --clear-groups `+programs[0]+`/"$@"; }
			start() { pg pg_ctl -s -w -t 300 -D pg -l log -o "`+settings+`" start; }
			stop() { pg pg_ctl -s -w -t 300 -D pg stop; }
			sql() { pg psql -h /tmp -qAt postgres "$@" 2>&1; }
			`+script)
	}

	// The rows fill ten pages exactly, and the padding makes the volume larger than 1 MiB.
	const rows = 70
	run(fmt.Sprintf(`mount -t nfs -o vers=4.2,%[1]s %[2]s:/acl /mnt
		head -c 3M /dev/urandom >/mnt/padding; install -d -o 65534 /mnt/%[1]s
		chmod 1777 /tmp; rm -rf pg log; pg initdb --no-sync -A trust -D pg; start
		sql -v ON_ERROR_STOP=1 -c "create tablespace nfs location '/mnt/%[1]s'" \
			-c "create table kept (id int, pad char(1000)) tablespace nfs" \
			-c "insert into kept select generate_series(1, %[3]d), ''" \
			-c "create table other (id int primary key, pad char(1000))" \
			-c "insert into other select generate_series(1, 5000), ''" \
			-c vacuum -c checkpoint`, option, server, rows))

	// The first update moves a row to a new page. The checkpoint's write of the first page then
	// gets the error of that new page.
	setFull(true)
	out := run(`evict="select count(pad) from other where id > 0"
		sql -c "update kept set pad = 'a' where id = 1" -c '\! sync' -c "$evict" -c "$evict" -c "$evict" \
			-c '\! sync' -c "select from kept where id = 2 for update" -c checkpoint || true`)
	if !strings.Contains(out, "No space left") {
		t.Fatalf("%s, %s: got %q, want a lack of space", server, option, out)
	}
	setFull(false)

	var found int
	_, err := fmt.Sscan(run(`sql -c checkpoint; stop; sync; echo 1 >/proc/sys/vm/drop_caches
		start; sql -c "select count(*) from kept"; stop; umount /mnt`), &found)
	mustAll(t, err)
	return rows - found
}
