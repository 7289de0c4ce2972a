//go:build switch

package lab

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"holdfast/test/lab/work"
	"holdfast/test/manual"
)

const knfsdPage = "../../docs/migration/migrate-from-knfsd.md"

// TestKnfsdPage follows docs/migration/migrate-from-knfsd.md. A client keeps a file open and locked
// through the switch, its undo, and a second switch.
func TestKnfsdPage(t *testing.T) {
	site := newKnfsdSite(t)
	site.on("client", mountHome+"\n"+holdNotes)

	site.follow("2. Let the old server manage the cluster")
	site.follow("3. Import the exports")
	site.follow("4. Let the nodes read the files")
	site.follow("5. Give the old server another address")
	site.logInAt(site.old.Addr)

	// The client makes changes for the second pass, and for the switch.
	site.follow("6. Copy the files")
	site.on("client", "echo copied >>/home/alice/report.txt")
	site.follow("7. Do a dry run")
	site.on("client", "echo rehearsed >>/home/alice/report.txt")

	before := site.on("client", describeHome)
	site.follow("8. Switch")
	site.on("a", awaitVolumeGrace)
	site.checkHome("the switch", before)
	site.follow("9. Check the result")

	site.follow("Undo the switch")
	site.on("old", awaitKnfsdGrace+"\ngrep POSIX.*WRITE /proc/locks")
	site.checkHome("the undo", before)

	site.on("client", "echo undone >>/home/alice/report.txt")
	before = site.on("client", describeHome)
	site.follow("8. Switch")
	site.on("a", awaitVolumeGrace)
	site.checkHome("the second switch", before)

	// The old server is free to act as a second client now.
	site.on("old", contendForNotes)
	site.on("client", releaseNotes)

	site.follow("10. Protect the files")
	site.on("client", "umount /home; "+mountHome)
	site.follow("11. Clean up")
	site.follow("Go back after a write")

	const want = "copied\nrehearsed\nundone\nlocked\n"
	if got := site.on("client", "cd /home/alice; cat report.txt notes.txt"); got != want {
		t.Errorf("the client's writes, back on the old server: got %q, want %q", got, want)
	}
	site.checkAllFollowed()
}

// The scripts of the clients.
const (
	mountHome = "mount -t nfs -o vers=4.2 " + clusterAddr + ":/srv/home /home"

	// describeHome leaves out the content of bob's directory, which a squashed root cannot read.
	describeHome = "echo 3 >/proc/sys/vm/drop_caches; cd /home; " +
		"stat -c '%n %i %u %a %Y' * alice/*; cksum alice/report.txt alice/photos/*"

	// holdNotes locks a file, and keeps sending requests. It writes only when releaseNotes tells it
	// to, because a write rules out the undo. Linux fails that write if the lock was lost.
	holdNotes = `(exec 9<>/home/alice/notes.txt; flock 9; touch /tmp/held
until [ -e /tmp/release ]; do stat -f /home >/dev/null; sleep .5; done
echo locked >&9; sync /home/alice/notes.txt; exec 9>&-; touch /tmp/released) >/tmp/errors 2>&1 &
until [ -e /tmp/held -o -s /tmp/errors ]; do sleep .2; done; ! grep . /tmp/errors`

	releaseNotes = `touch /tmp/release
until [ -e /tmp/released -o -s /tmp/errors ]; do sleep .2; done; ! grep . /tmp/errors`

	// contendForNotes fails unless another client holds the lock.
	contendForNotes = "mount -t nfs -o vers=4.2 " + clusterAddr + `:/srv/home /mnt
code=0; flock -n -E 7 9 9<>/mnt/alice/notes.txt || code=$?
umount /mnt; echo "flock: got exit code $code, want 7"; [ $code = 7 ]`
)

// These scripts wait for the end of a grace period, during which the page's output would differ.
const (
	awaitKnfsdGrace = "until grep -q Y /proc/fs/nfsd/v4_end_grace && grep -q Y /proc/fs/lockd/nlm_end_grace; " +
		"do sleep .5; done"
	awaitVolumeGrace = "while holdfast switch status main | grep -q reclaiming; do sleep .5; done"
)

// debianMachine gives a guest a writable copy of the host's /etc, with Debian's nfs.conf, and
// terminals. It turns off DNS, because the page's gateway does not exist.
const debianMachine = `cp -a /etc /run/etc; mount --bind /run/etc /etc
echo 'hosts: files' >/etc/nsswitch.conf
mkdir -p /dev/pts; mount -t devpts none /dev/pts
`

// serveHome creates the old server's files and serves them. Only the page's line for /etc/exports
// lets the nodes read bob's files.
const serveHome = mkfsExt4 + ` /dev/sda; mount /dev/sda /srv
mkdir -p /mnt /srv/home/alice/photos /srv/home/bob; cd /srv/home
head -c 8M /dev/urandom | split -b 128K - alice/photos/
touch alice/notes.txt alice/report.txt; echo secret >bob/diary
chmod -R a+rX .; chmod 666 alice/*.txt; chmod 700 bob
chown -R 1001:1001 alice; chown -R 1002:1002 bob; cd /

rm -rf /etc/exports.d; echo '/srv/home 10.94.0.0/24(rw,sync,no_subtree_check)' >/etc/exports
mkdir /run/pipes; mount -t rpc_pipefs none /run/pipes; nfsdcld -p /run/pipes; rpcbind; rpc.statd --no-notify
echo 10 >/proc/sys/fs/nfs/nlm_grace_period
systemctl enable --now nfs-server
`

// The stand-ins for systemd and SSH, which the machines do not have.
const (
	// knfsdSystemctl does what Debian's nfs-server.service does, but with shorter periods.
	knfsdSystemctl = `#!/bin/sh -e
case $* in
'enable --now nfs-server')
	exportfs -r; rpc.mountd; rpc.nfsd --grace-time 60 --lease-time 20 8 ;;
'disable --now nfs-server rpc-statd')
	rpc.nfsd 0; exportfs -au; exportfs -f; pkill -x rpc.mountd ;;
*)
	echo "the lab has no stand-in for systemctl $*" >&2; exit 1 ;;
esac
`
	// knfsdSCP copies a file from the working directory of node a, which also holds this script.
	knfsdSCP = `#!/bin/sh
exec cp "$(dirname "$0")/${1#*:}" "$2"
`
)

// knfsdSite has the machines of knfsdPage: a cluster without a volume, the kernel's server with
// clusterAddr as its only address, and a client.
type knfsdSite struct {
	t      *testing.T
	node   *Node // the page's machine a
	old    *Machine
	client *Guest
	// dir holds holdfast and the stand-ins, and is the working directory on the node.
	dir      string
	changes  pageChanges
	followed map[string]bool // by section
}

func newKnfsdSite(t *testing.T) *knfsdSite {
	needPrograms(t, "rpc.nfsd", "rpc.statd", "nfsdcld", "mount.nfs", "rsync", "arping", "script")
	lab := ForTest(t)
	binary := holdfastBinary(t)

	dir := filepath.Join(lab.Dir, "page")
	mustAll(t, os.Mkdir(dir, 0o755))
	mustAll(t, os.Symlink(binary, filepath.Join(dir, "holdfast")))
	mustAll(t, os.WriteFile(filepath.Join(dir, "systemctl"), []byte(knfsdSystemctl), 0o755))
	mustAll(t, os.WriteFile(filepath.Join(dir, "scp"), []byte(knfsdSCP), 0o755))

	machines, err := lab.BootMachines(t.Context(), 1, "nfsd", "xfrm_user")
	mustAll(t, err)
	booted := startGuests(t, lab, 1)
	formed, err := lab.FormNodes(t.Context(), ClusterOptions{Binary: binary, Roles: DataNodes(3)})
	mustAll(t, err)

	site := &knfsdSite{
		t:        t,
		node:     formed.Nodes[0],
		old:      machines[0],
		client:   booted()[0],
		dir:      dir,
		followed: map[string]bool{},
	}
	site.changes = pageChanges{
		"10.0.0.50", clusterAddr,
		"10.0.0.51", site.old.Addr,
		"10.0.0.90", site.client.Addr,
		"10.0.0.", "10.94.0.",
		"eth0", site.old.Link,
	}

	site.on("client", "mkdir -p /dev/pts; mount -t devpts none /dev/pts")
	site.startOldServer()
	return site
}

// startOldServer starts the kernel's server, and takes its machine's own address away.
func (s *knfsdSite) startOldServer() {
	s.t.Helper()
	_, err := s.old.Shell(s.t.Context(), debianMachine+ownRoot)
	mustAll(s.t, err)
	s.on("old", serveHome+awaitKnfsdGrace)

	addAddress := "ip address add " + clusterAddr + "/24 dev " + s.old.Link
	s.on("old", addAddress)
	s.logInAt(clusterAddr)
	s.on("old", "ip -4 address flush dev "+s.old.Link+"; "+addAddress)
}

// logInAt chooses the address at which scripts reach the old server. Their connection depends on
// that address as an SSH session does.
func (s *knfsdSite) logInAt(addr string) { s.old.Guest().Addr = addr }

// on runs a script on one of the page's machines, and returns its output. The script must succeed.
func (s *knfsdSite) on(machine, script string) string {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(s.t.Context(), 2*longWait)
	defer cancel()

	out, err := s.try(ctx, machine, script)
	if err != nil {
		s.t.Fatalf("on %s: %s: got %v, want success\n%s", machine, script, err, out)
	}
	return out
}

// try is like on, but returns the error.
func (s *knfsdSite) try(ctx context.Context, machine, script string) (string, error) {
	const session = "export PATH=%s:$PATH HOLDFAST_DATA=%s; cd %s\n%s"
	switch machine {
	case "a":
		script = fmt.Sprintf(session, s.dir, s.node.Data, s.dir, script)
		out, err := exec.CommandContext(ctx, "ip", "netns", "exec", s.node.netns, "sh", "-ec", script).CombinedOutput()
		return string(out), err

	case "old":
		script = fmt.Sprintf(session, s.dir, "/run/holdfast", "/tmp", script)
		return s.old.Shell(ctx, "chroot /run/root sh -euc "+shellWord(script)) // see ownRoot

	case "client":
		var out string
		err := s.client.Run(ctx, "shell", work.ShellArgs{Script: script}, &out)
		return out, err
	}
	return "", fmt.Errorf("the lab has no machine %s", machine)
}

// follow runs the commands of a section of the page, and checks their output.
func (s *knfsdSite) follow(section string) {
	s.t.Helper()
	s.followed[section] = true

	for _, step := range pageCommands(s.t, knfsdPage, section) {
		out := s.on(step.Machine, stepScript(&step, s.changes.toLab(step.Command)))
		out = s.changes.toPage(visibleText(out))
		s.t.Logf("%v\n%s", &step, out)

		// Later commands do not depend on the wording, so one run reports all differences.
		if err := step.Check(out); err != nil {
			s.t.Errorf("%v: %v", &step, err)
		}
	}
}

// checkHome checks that the client sees the same files after an event. want is the earlier output
// of describeHome.
func (s *knfsdSite) checkHome(event, want string) {
	s.t.Helper()
	if got := s.on("client", describeHome); got != want {
		s.t.Errorf("the files after %s: got\n%s\nwant\n%s", event, got, want)
	}
}

// checkAllFollowed checks that the test has run every command of the page.
func (s *knfsdSite) checkAllFollowed() {
	s.t.Helper()
	steps, err := manual.Read(knfsdPage)
	mustAll(s.t, err)

	for _, step := range steps {
		if step.Directive == "" && !s.followed[step.Section] {
			s.t.Errorf("%v was not run, want the test to follow the section %q", &step, step.Section)
		}
	}
}
