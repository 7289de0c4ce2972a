//go:build switch

package lab

import (
	"fmt"
	"strings"
	"testing"
)

// oddFiles adds what a plain copy would lose.
const oddFiles = `cd /mnt/data/old; rm ../nested/link; ln sh hard; ln sh ../link; cp sh ../nested/link
mknod null c 1 3; mkfifo fifo; truncate -s 64M sparse; echo middle | dd of=sparse bs=1M seek=40 conv=notrunc status=none
mkdir shared; touch shared/f; setfacl -m u:5:rw,g::-,m::r shared/f; setfacl -m g:6:rx -d -m g:6:rwx shared
setfattr -n user.note -v hello empty; touch -d '2001-02-03 04:05:06.7' empty; cd /
`

// describeOdd lists those files in the current directory.
const describeOdd = "find old -printf '%p %i %n %y %U:%G %m %T@ %l\\n' | sort; stat -c '%t:%T' old/null; " +
	"cksum old/sparse; test $(stat -c %b old/sparse) -lt 1000"

// newCopyTest returns a site with files, and two clients that have mounted them.
func newCopyTest(t *testing.T, server, mkfs string) (*copySite, *oldServer) {
	needPrograms(t, "rpc.nfsd", "ganesha.nfsd", "rpc.statd", "mount.nfs", "setfacl", "setfattr")
	l := ForTest(t)
	site := newCopySite(t, l, server, mkfs, strings.ReplaceAll(oldTree, "/srv/files", "/mnt/data")+oddFiles,
		"/mnt/data", "/mnt/data/nested")
	clients := &oldServer{t: t, l: l, clients: startGuests(t, l, 2)()}
	clients.mount("/mnt/data", "/mnt/data")
	return site, clients
}

// killAt returns a script that kills a command as soon as it has printed a text.
func killAt(command, text string) string {
	return `rm -f /run/said; mkfifo /run/said; ` + command + ` >/run/said 2>&1 &
while read -r line; do echo "$line"; case $line in *'` + text +
		`'*) kill -KILL $!; wait; exit 0; esac; done </run/said; false`
}

// TestSwitchAfterCopy keeps programs running across a copy, the switch, and then a failover.
func TestSwitchAfterCopy(t *testing.T) {
	for _, tt := range []struct{ name, server, mkfs, database string }{
		{"knfsd-ext4", "knfsd", mkfsExt4, "4.1"},
		{"knfsd-xfs", "knfsd", mkfsXFS, "3"},
		{"ganesha", "ganesha", mkfsExt4, "4.2"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			site, users := newCopyTest(t, tt.server, tt.mkfs)

			// These mounts have handles of the nested export, and of the pseudo file system.
			const others = "echo 3 >/proc/sys/vm/drop_caches; stat -c '%n %i %d' /tmp/nested/deep/* /tmp/root/mnt " +
				"/tmp/root/mnt/data/nested/deep/*"
			before := sh(t, users.clients[1],
				"mkdir /tmp/nested /tmp/root; mount -t nfs -o vers=3 "+clusterAddr+
					":/mnt/data/nested /tmp/nested; mount -t nfs -o vers=4.1 "+clusterAddr+":/ /tmp/root; "+others)

			checkSameFiles := users.sameFiles()
			checkLocks := users.holdLocks()
			progress, stop := users.work(tt.database)
			progress()
			copied := site.copy()

			run := site.switcher()
			t.Log(run("$H switch -f " + site.file + " --dry-run || [ $? = 3 ]"))
			t.Log(run("switch"))
			progress()
			checkSameFiles()
			if after := sh(t, users.clients[1], others); after != before {
				t.Errorf("the other mounts after the switch: got\n%s\nwant\n%s", after, before)
			}

			// New mounts, because an old one has settled on the old server's features.
			attrs := "; getfattr -d old/empty"
			acls := "; getfacl -nR old/shared"
			if tt.server == "ganesha" { // Debian's build shows neither
				attrs, acls = "", ""
				reportsACLs := strings.Contains(fmt.Sprint(copied.Problems), "without ACLs")
				reportsAttrs := strings.Contains(fmt.Sprint(copied.Warnings), "no extended attributes")
				if !reportsACLs || !reportsAttrs {
					t.Errorf("the copy: got %+v, want reports of missing ACLs and extended attributes", copied)
				}
			} else if len(copied.Problems) > 0 {
				t.Errorf("the copy: got %+v, want no problems", copied)
			}

			got := sh(t, users.clients[0],
				"mkdir /tmp/3 /tmp/4; mount -t nfs -o vers=3,nosharecache "+clusterAddr+
					":/mnt/data /tmp/3; mount -t nfs -o vers=4.2,nosharecache "+clusterAddr+":/mnt/data /tmp/4\n"+
					"cd /tmp/4; "+describeOdd+attrs+"; cd /tmp/3"+acls)
			if want := site.on(site.old, "cd /mnt/data; "+describeOdd+attrs+acls); got != want {
				t.Errorf("the volume has\n%s\nwant what the old server's disk has:\n%s", got, want)
			}

			leader, err := site.c.AwaitHealthy(t.Context())
			mustAll(t, err)
			_, err = site.c.Lose(t.Context(), leader, LossKill)
			mustAll(t, err)
			progress()
			checkSameFiles()
			stop()
			checkLocks()
		})
	}
}

// TestCopySwitchInterrupted kills the commands at each step, and undoes the switch.
func TestCopySwitchInterrupted(t *testing.T) {
	site, users := newCopyTest(t, "knfsd", mkfsExt4)
	checkSameFiles := users.sameFiles()
	checkLocks := users.holdLocks("3")
	run := site.switcher()

	sh(t, users.clients[0], "flock -F /mnt/3/work3/held sh -c 'echo $$ >/tmp/pid; "+
		"exec sleep 1h' >/dev/null 2>&1 & until [ -s /tmp/pid ]; do sleep .2; done")
	const undo = "$H switch undo --start '" + startCopied + "'"
	run("timeout -s KILL 4 $H switch copy -f " + site.file + " --rate 4KiB || [ $? = 137 ]")

	// The command would lose its own connection with the address.
	route := site.c.Nodes[0].Addr + " dev vec0 src " + clusterAddr
	out := run("ip route add " + route + "; (switch) || [ $? = 3 ]; ip route del " + route)
	if !strings.Contains(out, "could not finish") {
		t.Fatalf(`a switch from the volume's address: got %q, want "could not finish"`, out)
	}

	t.Log(run("switch"))
	checkSameFiles()

	if out := run("! " + undo); !strings.Contains(out, "NFSv3 clients such as") {
		t.Fatalf("undo with an NFSv3 lock: got %q, want a refusal that names the NFSv3 clients", out)
	}
	sh(t, users.clients[0], "kill $(cat /tmp/pid)")
	run("while $H volume locks | grep -q work3; do sleep .5; done")

	for _, text := range []string{"taking its address", "starting the old server"} {
		run(killAt(undo, text))
	}
	t.Log(run(undo +
		"; until grep -q Y /proc/fs/nfsd/v4_end_grace && [ $(grep -c POSIX.*WRITE /proc/locks) -ge 3 ]; " +
		"do sleep .5; done"))
	checkSameFiles()
	users.each(0, "echo $v >>work$v/log")

	for _, text := range []string{
		"up to date", "holding the clients back", "making the last pass", "verifying", "stopping the old server",
		"its address",
	} {
		run(killAt("switch", text))
	}
	t.Log(run("(switch); test -z \"$(ip xfrm policy)\""))
	checkSameFiles()
	users.each(1, "grep -qx $v work$v/log")
	checkLocks()
}

// TestCopyWithOneVersion copies from servers that offer only some versions of NFS.
func TestCopyWithOneVersion(t *testing.T) {
	files := strings.ReplaceAll(oldTree, "/srv/files", "/mnt/data") + oddFiles
	site := newCopySite(t, ForTest(t), "knfsd", mkfsExt4, files, "/mnt/data")
	run := site.switcher()

	// Only NFSv4.2 has extended attributes, and only NFSv3 the permissions that a mask hides.
	describe := describeOdd + "; getfacl -nd old/shared; getfacl -ne old/shared/f | grep -o 'user:5:.*r--$' | wc -l"
	want := site.on(site.old, "cd /mnt/data; "+describe)

	for i, tt := range []struct{ flags, used string }{
		{"-V 3 -N 4", "3"},
		{"-N 3 -V 4 -V 4.1 -N 4.2", "4.1"},
		{"-N 3 -V 4 -V 4.0 -N 4.1 -N 4.2", "4.0"},
	} {
		out := run(fmt.Sprintf(`rpc.nfsd 0; rpc.nfsd --grace-time 10 %[1]s 8
sed 's/name: .*/name: v%[2]d/; s/ip: %[3]s/ip: 10.94.0.11%[2]d/' %[4]s >/run/v.yaml
$H switch copy -f /run/v.yaml || [ $? = 3 ]; $H switch -f /run/v.yaml --yes --lossy --block true --stop true`,
			tt.flags, i, clusterAddr, site.file))
		t.Log(out)
		if !strings.Contains(out, "with NFS "+tt.used+"\n") {
			t.Errorf("NFS %s was not used", tt.used)
		}

		got := site.on(site.old, fmt.Sprintf(
			"mkdir /tmp/%[1]d; mount -t nfs -o vers=3,nolock 10.94.0.11%[1]d:/mnt/data /tmp/%[1]d; cd /tmp/%[1]d; %s",
			i, describe))
		if got != want {
			t.Errorf("with NFS %s, the volume has\n%s\nwant what the old server's disk has:\n%s", tt.used, got, want)
		}
	}
}
