//go:build switch

package lab

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// oldTree makes files that no client has seen yet.
const oldTree = `cd /srv/files; mkdir -p nested/deep old; cp /bin/sh old/sh; ln old/sh nested/link
touch old/empty; ln -s sh old/symlink
for v in 3 4.0 4.1 4.2; do mkdir work$v; touch work$v/log work$v/held; echo $v >nested/deep/$v; done
echo secret >old/setuid; chown 7:8 old/setuid; chmod 4750 old/setuid; cd /
`

// describeOld lists what must not change, after dropping what the client has cached.
const describeOld = "echo 3 >/proc/sys/vm/drop_caches; " +
	"stat -c '%n %i %u %a %Y %d' old old/* nested nested/link nested/deep/*; stat -c '%n %i' . work$v/*; " +
	"cat nested/deep/*; cksum old/sh"

// rootAccess is the client part of a line of exports(5). It lacks the closing parenthesis, so that
// more options can follow.
const rootAccess = " 10.94.0.0/24(rw,sync,no_root_squash,no_subtree_check"

// holdLocks makes the first client hold a lock with each version, and the second one contend for
// it. Neither changes a file. The returned function checks the locks, and releases them.
func (s *oldServer) holdLocks(except ...string) (check func()) {
	each := func(client int, script string) {
		s.t.Helper()
		s.each(client, "case ' "+strings.Join(except, " ")+` ' in *" $v "*) continue; esac; `+script)
	}

	// The holder keeps its lock until the FIFO is opened for writing, and then writes under it.
	each(0,
		`mkfifo /tmp/release$v; (cd work$v; exec 9<>held; flock 9; touch /tmp/held$v
cat /tmp/release$v; echo mine >&9; sync held; ls >/dev/null; touch /tmp/kept$v) >>/tmp/errors 2>&1 &
until [ -e /tmp/held$v ]; do sleep .2; done`)

	// The contender records each attempt that is denied.
	each(1,
		`(cd work$v; exec 9<>held; until flock -n -E 7 9; do [ $? = 7 ] || echo failed
echo >>/tmp/tries$v; sleep 1; done; touch /tmp/got$v) >>/tmp/errors 2>&1 &
until [ -e /tmp/tries$v ]; do sleep .2; done`)

	return func() {
		s.t.Helper()
		// One more attempt must be denied.
		each(1, ": >/tmp/tries$v")
		each(1, "until [ -s /tmp/tries$v -o -e /tmp/got$v ]; do sleep .2; done; "+
			"if [ -e /tmp/got$v ]; then echo the lock of $v was held twice; false; fi")

		// After the release, the contender gets the lock and sees what the holder wrote.
		each(0, ": >/tmp/release$v; until [ -e /tmp/kept$v -o -s /tmp/errors ]; do sleep .2; done; "+
			"! grep . /tmp/errors")
		each(1, "until [ -e /tmp/got$v ]; do sleep .2; done; if grep . /tmp/errors; then false; fi; "+
			"grep -q mine work$v/held")
	}
}

// makefile builds by creating, renaming and removing files.
const makefile = `all: a.o b.o c.o\n\tcat $^ >all.tmp && mv all.tmp all && cmp source a.o && rm $^\n` +
	`%%.o: source\n\tcp source $@.tmp && mv $@.tmp $@\n`

// work starts PostgreSQL, a build, a writer for each version, and `tail -f` on the other client.
// progress waits until each has got further, and stop checks what they have done.
func (s *oldServer) work(version string) (progress, stop func()) {
	needPrograms(s.t, "make", "setpriv")
	postgres, _ := filepath.Glob("/usr/lib/postgresql/*/bin/initdb")
	if len(postgres) == 0 {
		s.t.Fatal("needs the package postgresql")
	}

	// pgTool, followed by the name of a PostgreSQL program, runs it as an unprivileged user.
	pgTool := "setpriv --reuid 65534 --regid 65534 --clear-groups " + filepath.Dir(postgres[0]) + "/"
	psql := pgTool + "psql -h /tmp -At postgres -c "
	dir := "/mnt/" + version

	// Each workload adds a line to /tmp/count.NAME for each step, until /tmp/enough exists. It then
	// creates /tmp/done.NAME. The first one inserts rows into the database.
	sh(s.t, s.clients[0], "mkdir "+dir+"/pg; chown 65534 "+dir+"/pg; cd /tmp; "+
		pgTool+"initdb --no-sync --data-checksums -A trust -D "+dir+"/pg\n"+
		pgTool+"pg_ctl -w -t 300 -D "+dir+"/pg -l /tmp/pg.log "+
		`-o "-k /tmp -c listen_addresses= -c shared_buffers=2MB -c dynamic_shared_memory_type=sysv" `+"start\n"+
		psql+"'create table t (n int)'\n"+
		`(i=0; until [ -e /tmp/enough ]; do i=$((i+1)); echo "insert into t values ($i) returning n;"; `+
		`[ $((i%20)) != 0 ] || echo 'checkpoint;'; sleep .3; done | `+
		pgTool+`psql -h /tmp -Atq postgres >>/tmp/count.pg; touch /tmp/done.pg) >>/tmp/errors 2>&1 &`)

	sh(s.t, s.clients[1], "mkdir "+dir+"/build; cd "+dir+"/build; printf '"+makefile+`' >Makefile
(until [ -e /tmp/enough ]; do date >source; make -rsB 2>&1 | grep -v 'in the future\|Clock skew' || true
echo >>/tmp/count.build; sleep .3; done; touch /tmp/done.build) >>/tmp/errors 2>&1 &`)

	s.each(0, `(cd work$v; exec 8>>log; i=0; until [ -e /tmp/enough ]; do i=$((i+1)); echo $i >&8; sync log; `+
		`echo $i >>/tmp/count.$v; sleep .5; done; touch /tmp/done.$v) >>/tmp/errors 2>&1 &`)
	s.each(1, "tail ---disable-inotify -n +1 -f work$v/log >/tmp/tail$v 2>>/tmp/errors &")

	progress = func() {
		s.t.Helper()
		for _, guest := range s.clients {
			sh(s.t, guest, `sleep 1; for f in /tmp/count.*; do n=$(wc -l <$f); `+
				`until [ $(wc -l <$f) -gt $((n+1)) -o -s /tmp/errors ]; do sleep .5; done; done; ! grep . /tmp/errors`)
		}
	}

	stop = func() {
		s.t.Helper()
		for _, guest := range s.clients {
			sh(s.t, guest, "touch /tmp/enough; "+
				"for f in /tmp/count.*; do until [ -e /tmp/done.${f#*.} -o -s /tmp/errors ]; "+
				"do sleep .5; done; done; ! grep . /tmp/errors")
		}

		// The other client must see every line, in the file and in the output of tail.
		for _, v := range nfsVersions {
			last := sh(s.t, s.clients[0], "tail -n 1 /tmp/count."+v)
			sh(s.t, s.clients[1], "seq "+strings.TrimSpace(last)+" >/tmp/want; "+
				"cmp /tmp/want /mnt/"+v+"/work"+v+"/log; "+
				"until [ $(wc -c </tmp/tail"+v+") -ge $(wc -c </tmp/want) ]; do sleep .5; done; "+
				"cmp /tmp/want /tmp/tail"+v)
		}

		// After a restart, the database must have exactly the rows that it acknowledged.
		sh(s.t, s.clients[0], "cd /tmp; "+pgTool+"pg_ctl -w -t 300 -D "+dir+"/pg restart -l /tmp/pg.log; "+
			"echo 3 >/proc/sys/vm/drop_caches\n"+psql+"'select n from t order by n' | cmp - /tmp/count.pg\n"+
			pgTool+"pg_ctl -w -t 300 -D "+dir+"/pg stop; "+pgTool+"pg_checksums --check -D "+dir+"/pg\n"+
			// pg_ctl terminates an autovacuum worker that happens to run, which is logged as FATAL.
			"! grep -E 'ERROR|FATAL|PANIC' /tmp/pg.log | grep -v 'due to administrator command'")
	}
	return progress, stop
}

// sameFiles returns a function that checks that the clients see what they see now.
func (s *oldServer) sameFiles() (check func()) {
	before := s.each(0, describeOld)
	return func() {
		s.t.Helper()
		if after := s.each(0, describeOld); after != before {
			s.t.Errorf("the old files have changed: got\n%s\nwant\n%s", after, before)
		}
	}
}

// TestSwitchFromKnfsd keeps programs running across a switch, and then across a failover.
func TestSwitchFromKnfsd(t *testing.T) {
	for _, tt := range []struct{ fs, exports, v4, database string }{
		{"ext4", "/srv/files" + rootAccess + ")\n/srv/files/nested" + rootAccess + ")", "/srv/files", "4.2"},
		{"xfs", "/srv/files" + rootAccess + ",fsid=0)\n/srv/files/nested" + rootAccess + ",fsid=7)", "/", "3"},
	} {
		t.Run(tt.fs, func(t *testing.T) {
			server := newOldServer(t, tt.fs, oldTree, tt.exports)
			server.mount("/srv/files", tt.v4)

			// These mounts have handles of the nested export, and of the pseudo file system.
			const others = "echo 3 >/proc/sys/vm/drop_caches; find /tmp/nested /tmp/root -name deep -prune -print " +
				"-exec sh -c 'stat -c \"%n %i %d\" {} {}/*' ';' -o -name pg -prune -o -name build -prune"
			before := sh(t, server.clients[1], "mkdir /tmp/nested /tmp/root; "+
				"mount -t nfs -o vers=3 "+clusterAddr+":/srv/files/nested /tmp/nested; "+
				"mount -t nfs -o vers=4.1 "+clusterAddr+":/ /tmp/root; cd /tmp/root; ls -R >/dev/null; "+others)

			same := server.sameFiles()
			locked := server.holdLocks()
			progress, stop := server.work(tt.database)
			progress()

			t.Log(server.sh("holdfast switch -f /run/cluster.yaml --dry-run --stop '" + stopKnfsd + "'"))
			out := server.sh(switchCommand)
			t.Log(out)
			if strings.Count(out, " reclaimed") != len(nfsVersions) || strings.Contains(out, "idle") {
				t.Errorf("want %d reclaimed locks and no idle client in the report, got:\n%s", len(nfsVersions), out)
			}

			progress()
			same()
			if after := sh(t, server.clients[1], others); after != before {
				t.Errorf("the files of the other mounts have changed: got\n%s\nwant\n%s", after, before)
			}

			out = server.sh("! holdfast switch undo --start true; ls /srv/node/adopt")
			if !strings.Contains(out, "cannot be undone") || !strings.HasSuffix(out, "release`.\nswitch\n") {
				t.Errorf(`undo after a write: want "cannot be undone", and only "switch" left in adopt, got: %s`, out)
			}

			server.failOver()
			progress()
			same()
			stop()
			locked()
		})
	}
}

// TestSwitchInterrupted kills the command at each step, and undoes the switch at each stage.
func TestSwitchInterrupted(t *testing.T) {
	server := newOldServer(t, "ext4", oldTree, "/srv/files"+rootAccess+")")
	server.mount("/srv/files", "/srv/files")

	const onDisk = "cd /srv/files; find . -printf '%p %i %n %U:%G %m %T@\\n' | sort; cd /; ip xfrm policy; " +
		"cat /proc/sys/fs/leases-enable /proc/sys/net/ipv4/tcp_orphan_retries"
	const undo = "$H switch undo --start '" + startKnfsd + "'"
	same := server.sameFiles()
	locked := server.holdLocks("3")
	sh(t, server.clients[0], "flock -F /mnt/3/work3/held sh -c 'echo $$ >/tmp/pid; "+
		"exec sleep 1h' >/dev/null 2>&1 & until [ -s /tmp/pid ]; do sleep .2; done")
	before := server.sh(onDisk)
	user := 1000
	locks := "4"

	wantHeld := func(want bool) {
		t.Helper()
		status := server.sh("holdfast status -o json || [ $? -ge 3 ]")
		if held := strings.Contains(status, `"code": "clients-held"`); held != want {
			t.Errorf("the alert clients-held is raised: %v, want %v\n%s", held, want, status)
		}
	}

	// back undoes the switch, and checks that the kernel's server has its files and locks again.
	back := func() {
		t.Helper()
		wantHeld(true)
		t.Log(server.sh(undo))
		wantHeld(false)
		if after := server.sh(onDisk); after != before {
			t.Fatalf("the server's files and settings after the undo: got\n%s\nwant\n%s", after, before)
		}

		server.sh("until grep -q Y /proc/fs/nfsd/v4_end_grace && [ $(grep -c POSIX.*WRITE /proc/locks) -ge " + locks +
			" ]; do sleep .5; done")
		same()

		// The kernel's server records an NFSv4.0 client anew only when it has a new open-owner.
		user++
		sh(t, server.clients[0], fmt.Sprintf("setpriv --reuid %d cat /mnt/4.0/nested/deep/3", user))
	}

	out := server.sh("! holdfast switch -f /run/cluster.yaml --yes --stop false")
	if !strings.Contains(out, "CLIENTS ARE WAITING") {
		t.Errorf(`after a failure to stop the old server: want "CLIENTS ARE WAITING", got: %s`, out)
	}
	back()

	server.killAt(switchCommand, "adopting the files")
	back()

	server.sh(switchCommand)
	same()
	if out := server.sh("! " + undo); !strings.Contains(out, "NFSv3 clients such as") {
		t.Fatalf("undo with an NFSv3 lock: want a refusal that names NFSv3 clients, got: %s", out)
	}

	sh(t, server.clients[0], "kill $(cat /tmp/pid)")
	server.sh("while holdfast volume locks | grep -q work3; do sleep .5; done")
	locks = "3"
	for _, text := range []string{"holding the clients back", "putting the files back", "starting the old server"} {
		server.killAt(undo, text)
	}
	back()

	steps := []string{
		"holding the clients back", "stopping the old server", "adopting the files", "letting the clients in",
	}
	for _, text := range steps {
		server.killAt(switchCommand, text)
	}
	t.Log(server.sh(switchCommand + "; test -z \"$(ip xfrm policy)\""))
	wantHeld(false)
	same()
	locked()
}

// TestSwitchAtOwnAddress switches a server whose address stays on the machine, and which has just
// restarted, so that it does not know all locks.
func TestSwitchAtOwnAddress(t *testing.T) {
	server := newOldServer(t, "xfs", oldTree, "/srv/files"+rootAccess+",fsid=11111111-2222-3333-4444-555555555555)")
	server.mount("/srv/files", "/srv/files")
	same := server.sameFiles()
	locked := server.holdLocks("3")
	sh(t, server.clients[0], "flock /mnt/3/work3/held true")

	out := server.sh(`sed -i 's/^    address:.*/    address: {kind: listen}\n    listen: ` + clusterAddr +
		`:2049/' /run/cluster.yaml
holdfast switch -f /run/cluster.yaml --dry-run || [ $? = 3 ]
rpc.nfsd 0; rpc.nfsd --grace-time 90 8
holdfast switch -f /run/cluster.yaml --yes --stop 'exportfs -au; rpc.nfsd 0; sleep 10'`)
	t.Log(out)
	if !strings.Contains(out, "has used NFSv3 locks") {
		t.Error("the warning about NFSv3 locks is missing")
	}

	same()
	locked()
}

// TestSwitchOnFullDisk has the disk fill up before the switch and in its pause, undoes that switch
// without freeing any space, and then switches with less than the volume's reserve.
func TestSwitchOnFullDisk(t *testing.T) {
	server := newOldServer(t, "xfs", oldTree, "/srv/files"+rootAccess+")")
	server.mount("/srv/files", "/srv/files")
	same := server.sameFiles()
	locked := server.holdLocks()
	// `sh /run/leave N` fills the disk until N MiB are free.
	server.sh(`sed -i 's/reserve: .*/reserve: 512MiB/' /run/cluster.yaml
echo 'rm -f /srv/filler; sleep 1; sync; fallocate -l $(($(stat -f -c "%a * %S" /srv) - ($1 << 20))) /srv/filler' \
	>/run/leave`)

	out := server.sh("sh /run/leave 16; " + switchCommand + ` || [ $? = 3 ]; test -z "$(ip xfrm policy)"`)
	if !strings.Contains(out, "is free") {
		t.Errorf("switch on a full disk: want it to say how much is free, got: %s", out)
	}
	same()

	// The disk fills up in the pause, as part of the command that stops the old server.
	out = server.sh("sh /run/leave 256; ! " + strings.TrimSuffix(switchCommand, "'") +
		"; sh /run/leave 2; cat /dev/zero >>/srv/filler || true'")
	for _, want := range []string{"clients cannot write with less", "CLIENTS ARE WAITING", "no space left"} {
		if !strings.Contains(out, want) {
			t.Errorf("switch on a disk that fills up: want %q, got: %s", want, out)
		}
	}
	t.Log(out, server.sh("cat /dev/zero >>/srv/filler || true; $H switch undo --start '"+startKnfsd+"'"))
	same()

	out = server.sh("sh /run/leave 256; " + switchCommand)
	t.Log(out)
	if strings.Count(out, " reclaimed") != len(nfsVersions) {
		t.Errorf("want %d reclaimed locks in the report, got:\n%s", len(nfsVersions), out)
	}
	same()

	server.sh("rm /srv/filler")
	sh(t, server.clients[0], "until dd if=/dev/zero of=/mnt/3/new bs=1M count=1 conv=fsync; do sleep .5; done")
	locked()
}

// TestSwitchDryRun names the mounts that cannot be kept, and changes nothing.
func TestSwitchDryRun(t *testing.T) {
	server := newOldServer(t, "ext4", oldTree+"mkdir /srv/other", "/srv/files"+rootAccess+")\n"+
		"/srv/files/nested 10.94.0.0/24(rw,subtree_check)")
	server.mount("/srv/files", "/srv/files")
	sh(t, server.clients[1], "mkdir /tmp/own; mount -t nfs -o vers=3 "+server.machine.Addr+":/srv/files /tmp/own")

	out := server.sh("exportfs -i -o no_subtree_check '*:/srv/other'; " +
		"sed -i 's|10.94.0.0/24|" + server.clients[1].Addr + "|' /run/cluster.yaml\n" +
		"holdfast switch -f /run/cluster.yaml --dry-run || [ $? = 3 ]; " +
		"holdfast switch -f /run/cluster.yaml --stop false || [ $? = 2 ]; test -z \"$(ip xfrm policy)\"")
	t.Log(out)

	for _, want := range []string{
		"mounts of /srv/files/nested: They cannot be kept: with subtree_check",
		"mounts of /srv/other",
		"client " + server.clients[0].Addr + ": The file does not admit it",
		"client " + server.clients[1].Addr + ": It uses " + server.machine.Addr + ":2049",
		"This machine has the address",
		"Some clients may have to mount again",
		"add --yes",
	} {
		if !strings.Contains(out, want) {
			t.Errorf("the output of the dry run, logged above, lacks %q", want)
		}
	}
}

// TestSwitchPause reports how long a client waits for a switch of 100,000 files.
func TestSwitchPause(t *testing.T) {
	const makeFiles = "cd /srv/files; for d in $(seq 100); do mkdir $d; seq 1000 | split -l 1 -a 3 - $d/; done; cd /"
	server := newOldServer(t, "ext4", oldTree+makeFiles, "/srv/files"+rootAccess+")")
	server.mount("/srv/files", "/srv/files")
	same := server.sameFiles()
	server.each(1, "(while :; do stat -f . >/dev/null; sleep .5; done) >>/tmp/errors 2>&1 &")

	began := time.Now()
	out := server.sh("holdfast switch -f /run/cluster.yaml --dry-run --stop true; (" + switchCommand +
		` && echo exit code 0) 2>&1 | while read -r line; do read -r up _ </proc/uptime; echo "$up $line"; done`)
	t.Logf("%s\nThe commands took %v.", out, time.Since(began))
	if !strings.Contains(out, "exit code 0") {
		t.Fatal("the switch failed, want exit code 0")
	}

	same()
	server.each(1, "test $(cat 100/* | wc -l) = 1000; ! grep . /tmp/errors")
}

// TestInitBesideKnfsd creates no keys in a file system that the kernel exports. Its clients can
// leave the export by the handle of the file system's top directory.
func TestInitBesideKnfsd(t *testing.T) {
	server := newOldServer(t, "xfs", "", "/srv/files 10.94.0.0/24(rw,sync,no_subtree_check)")
	init := server.binary + " init --no-start --name b --peer 127.0.0.1:7430 --data "

	for _, dir := range []string{"/srv/files/inside", "/srv/outside"} {
		out := server.sh(init + dir + " 2>&1 || echo refused; [ ! -e " + dir + "/identity ] || echo has keys")
		if !strings.Contains(out, "exports /srv/files") || !strings.HasSuffix(out, "refused\n") {
			t.Errorf("init in %s: want a refusal that names the export and leaves no keys, got: %s", dir, out)
		}
	}
	server.sh(init + "/run/elsewhere")

	// The server may also start to export the file system of a node that exists. An installed node
	// has to notice that without being root.
	server.sh(`pkill -x holdfast; while pgrep -x -r D,R,S holdfast >/dev/null; do sleep .2; done
chown -R 749:749 /srv/node
setpriv --reuid 749 --regid 749 --clear-groups $H serve >/run/log 2>&1 &
until holdfast status | grep "lets its clients read the cluster's keys"; do sleep .5; done`)
}
