//go:build deploy

package packaging

import (
	"cmp"
	"fmt"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"syscall"
	"testing"
	"time"

	"holdfast/test/manual"
)

const ownMountPage = "../docs/how-to/mount-on-the-nodes.md"

// appProgram holds a lock on its machine's file, and appends numbered lines to it. It exits at the
// first error. /run/written has the number of the last acknowledged line, and /run/waits the time
// of each write, in seconds. /run/found has the number of lines at the start.
const appProgram = `#!/usr/bin/perl
use strict;
use Fcntl qw(:DEFAULT :flock);

sub now { open(my $clock, "<", "/proc/uptime"); return (split " ", <$clock>)[0] }
sub note { open(my $out, $_[0], $_[1]) or die "$_[1]: $!"; print $out "$_[2]\n" }

sysopen(my $file, "/mnt/data/$ARGV[0].log", O_RDWR | O_CREAT | O_APPEND | O_SYNC) or die "open: $!";
flock($file, LOCK_EX) or die "lock: $!";
seek($file, 0, 0);
my $count = () = <$file>;
note(">", "/run/found", $count);
while (1) {
	my $began = now();
	syswrite($file, ++$count . "\n") or die "write: $!";
	note(">>", "/run/waits", sprintf("%.2f", now() - $began));
	note(">", "/run/written.new", $count);
	rename("/run/written.new", "/run/written");
	select(undef, undef, undef, 0.1);
}
`

const appService = `[Service]
ExecStart=/usr/local/bin/app %H
[Install]
WantedBy=multi-user.target
`

// ownMounts is a site whose three machines each run a node, mount its volume and run appProgram.
type ownMounts struct{ *site }

var ownMountMachines = []string{"a", "b", "c"}

// TestNodesAreClients follows the page on machines with systemd and kernels of their own. Their
// programs must keep their files and locks through everything that happens to the nodes.
func TestNodesAreClients(t *testing.T) {
	site := newOwnMounts(t)
	site.check("the start")

	for _, name := range []string{"b", "c", "a"} {
		site.lead(name)
		site.check("a move to " + name)
	}

	// The node stays down, so that it cannot help its machine's mount.
	site.run("a", "systemctl kill --signal=KILL holdfast; systemctl stop holdfast")
	site.check("a killed leader")
	site.run("a", "systemctl start holdfast")

	site.lead("b")
	site.run("b", "systemctl kill --signal=STOP holdfast")
	site.check("a hung leader")
	site.run("b", "systemctl kill --signal=CONT holdfast || true") // the watchdog may have come first

	site.healthy(ownMountMachines...)
	site.follow("Upgrade the nodes", "")
	site.check("a rolling upgrade")

	site.lead("a")
	site.writeUnderMemoryPressure()
	site.check("memory pressure")

	// A node must be able to start beside a mount that hangs.
	site.everywhere("systemctl stop holdfast")
	site.everywhere("systemctl start holdfast")
	site.check("a restart of all nodes")

	site.lead("a")
	site.shutDown("a")
	site.powerOn("a")
	site.check("a reboot of the leader's machine")

	site.follow("Shut down all three machines", "")
	site.everywhere("systemctl start app")
	site.check("unmounting")

	// The last machine still has data to write when the other two would be off.
	site.run("c", "systemd-run --unit slow --property RequiresMountsFor=/mnt/data --remain-after-exit "+
		`--property ExecStop="sh -c 'sleep 20; echo saved >/mnt/data/last'" true`)
	site.shutDown(ownMountMachines...)
	site.powerOn("c")
	site.await("c", "systemctl is-active holdfast && [ $(systemctl is-active mnt-data.mount) = activating ]")
	site.powerOn("a")
	site.powerOn("b")
	site.check("a shutdown of all machines")
	site.run("a", "grep saved /mnt/data/last")

	written := strings.TrimSpace(site.run("a", "cat /run/written"))
	for _, name := range ownMountMachines {
		site.kill(name)
	}
	for _, name := range ownMountMachines {
		site.powerOn(name)
	}
	site.check("a power failure")
	site.run("a", "[ $(cat /run/found) -ge "+written+" ]")
	site.healthy(ownMountMachines...)
	site.run("a", "holdfast volume check main")
}

// newOwnMounts forms the cluster, and starts the programs.
func newOwnMounts(t *testing.T) ownMounts {
	site := ownMounts{newSite(t)}
	debian := site.debian
	copyModules(t, debian, "nfsv4")
	debian.write("/etc/cloud/cloud-init.disabled", nil)
	debian.write("/root/holdfast.deb", buildPackage(t, "1.1.0").deb)
	debian.write("/var/tmp/holdfast_1.2.0_"+runtime.GOARCH+".deb", buildPackage(t, "1.2.0").deb)
	debian.run("dpkg", "--install", "/root/holdfast.deb")
	debian.program("/usr/local/bin/app", appProgram)
	debian.write("/etc/systemd/system/app.service", []byte(appService))
	debian.write("/root/.ssh/id_ed25519", []byte(site.read(filepath.Join(site.dir, "key"))))
	debian.write("/root/.ssh/config", []byte("StrictHostKeyChecking no\n"))
	debian.run("chmod", "600", "/root/.ssh/id_ed25519")
	site.boot(ownMountMachines...)

	site.run("a", "holdfast init --cluster office --peer 10.0.0.11:7420 "+slowTiming)
	for _, name := range ownMountMachines[1:] {
		join := site.run("a", "holdfast node add | grep -o 'holdfast join .*'")
		site.run(name, strings.TrimSpace(join))
	}

	// The export does not admit the volume's own address, so no mount may have it as its source.
	site.run("a", "holdfast volume create main --address 10.0.0.50/24 --export /data --mode 0777 "+
		"--client 10.0.0.0/28:rw")
	site.lead("a")
	for _, name := range ownMountMachines {
		site.follow("Mount the volume", name)
		site.follow("Make a service wait for the mount", name)
		site.follow("Check the machine", name)
		site.run(name, "systemctl enable --now app")
	}
	return site
}

// run runs a script once, and returns its output.
func (s ownMounts) run(name, script string) string {
	s.t.Helper()
	out, err := s.ssh(name, script)
	if err != nil {
		journal, _ := s.ssh(name, "journalctl --lines 80")
		s.t.Fatalf("%s# %s: %v\n%s\n%s", name, script, err, out, journal)
	}
	return out
}

func (s ownMounts) everywhere(script string) {
	s.t.Helper()
	for _, name := range ownMountMachines {
		s.run(name, script)
	}
}

// follow runs a section of the page on a machine or, if name is "", where the page says.
func (s ownMounts) follow(section, name string) {
	s.t.Helper()
	steps, err := manual.ReadSection(ownMountPage, section)
	if err != nil {
		s.t.Fatal(err)
	}
	for _, step := range steps {
		command := strings.ReplaceAll(step.Command, "amd64", runtime.GOARCH)
		if err := step.Check(s.run(cmp.Or(name, step.Machine), command)); err != nil {
			s.t.Errorf("%v: %v", &step, err)
		}
	}
}

// lead makes a node the leader of the healthy volume.
func (s ownMounts) lead(name string) {
	s.t.Helper()
	s.healthy(ownMountMachines...)
	s.run(name, "holdfast move main --to "+name)
}

// check waits until every program has written more, and then looks at its file and its lock from
// another machine.
func (s ownMounts) check(after string) {
	s.t.Helper()
	const progress = `n=$(cat /run/written) || exit
		while [ $(cat /run/written) -lt $((n + 3)) ]; do systemctl is-active app >/dev/null || exit; sleep 1; done
		cat /run/written`

	written := map[string]string{}
	for _, name := range ownMountMachines {
		written[name] = strings.TrimSpace(s.await(name, progress))
	}

	var waits []string
	for i, name := range ownMountMachines {
		other := ownMountMachines[(i+1)%len(ownMountMachines)]
		s.run(other, fmt.Sprintf(`head -n %[1]s /mnt/data/%[2]s.log | cmp - <(seq %[1]s) || exit
			exec 9>>/mnt/data/%[2]s.log; flock --nonblock --conflict-exit-code 75 9; [ $? = 75 ]`, written[name], name))

		longest := s.run(name, "! dmesg | grep 'lost . locks' && sort -n /run/waits | tail -1 && : >/run/waits")
		waits = append(waits, name+" "+strings.TrimSpace(longest)+" s")
	}
	s.t.Logf("after %s, the longest waits were: %s", after, strings.Join(waits, ", "))
}

// writeUnderMemoryPressure has the leader's machine and another one write more than their memory
// holds, while a third of that memory is taken. The kernel can then free memory only through a
// node that needs memory itself.
func (s ownMounts) writeUnderMemoryPressure() {
	s.t.Helper()
	const script = `set -e -o pipefail
		node=$(systemctl show holdfast --value --property MainPID)
		head -c 160M /dev/urandom >/dev/shm/ballast
		data() { for i in 1 2 3 4; do cat /dev/shm/ballast; done; }
		data >/mnt/data/large
		data | cmp - /mnt/data/large
		rm /mnt/data/large /dev/shm/ballast
		[ $(systemctl show holdfast --value --property MainPID) = $node ]
		! dmesg | grep -i 'out of memory'`
	s.run("a", script)
	s.run("b", script)
}

// shutDown powers machines off, and checks that systemd has had to give up on nothing.
func (s ownMounts) shutDown(names ...string) {
	s.t.Helper()
	began := time.Now()
	for _, name := range names {
		s.run(name, "systemctl log-target console")
		_, _ = s.ssh(name, "systemctl poweroff") // the connection may end first
	}
	for _, name := range names {
		s.awaitOff(name, began)
	}
}

func (s ownMounts) awaitOff(name string, began time.Time) {
	s.t.Helper()
	kernel := s.guests[name]
	hung := time.AfterFunc(8*time.Minute, func() { _ = syscall.Kill(-kernel.Process.Pid, syscall.SIGKILL) })
	defer hung.Stop()
	err := kernel.Wait()

	console := s.read(filepath.Join(s.dir, name+".console"))
	trouble := regexp.MustCompile(`(?i)timed out|failed with result|failed unmounting mnt`).FindString(console)
	if err != nil || trouble != "" {
		s.t.Fatalf("the shutdown of %s: got %v and %q, want no error or trouble\n%s", name, err, trouble, console)
	}
	s.t.Logf("%s has shut down in %v", name, time.Since(began).Round(time.Second))
}
