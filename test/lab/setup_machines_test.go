//go:build setups

package lab

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/test/lab/work"
	"holdfast/test/manual"
)

// oldMachine is the boot script of a machine that has Holdfast installed next to an older cluster
// manager. Its /etc and /var/lib survive a reboot. %[1]s is its host name, and %[2]s an extra
// script.
const oldMachine = `
hostname %[1]s
ip link set vec0 down; ip link set vec0 name eth0; ip link set eth0 up; ip route add default via 10.94.0.1
mount /dev/ubda /var/lib
if [ ! -e /var/lib/etc ]; then
	cp -a /run/etc /var/lib/etc; cp -a /mnt/etc/. /var/lib/etc
	touch /var/lib/etc/nfs.conf; sed -i /^manage-gids/d /var/lib/etc/nfs.conf # or import asks about it
	cd /var/lib; mkdir -p drbd nfs/sm nfs/sm.bak nfs/statd nfs/v4recovery heartbeat/cores/root corosync
	mkdir -p pacemaker/cib pacemaker/cores pacemaker/pengine root; touch nfs/etab
	chown -R hacluster:haclient pacemaker heartbeat
fi
mount --bind /var/lib/etc /etc
mkdir -p /dev/pts /dev/shm /run/bin /run/rpcbind /run/systemd/system /run/heartbeat/ccm /run/heartbeat/crm
mount -t devpts none /dev/pts; mount -t tmpfs -o mode=1777 none /dev/shm; mount -t tmpfs none /var/log
mkdir /var/log/pacemaker; chown hacluster:haclient /var/log/pacemaker
ln -s /mnt/services-%[1]s.log /var/log/ha-log
modprobe -d /run/kernel -a nfsd xfrm_user; mount -t nfsd nfsd /proc/fs/nfsd; rpcbind
ln -s /mnt/holdfast /mnt/systemctl /run/bin; PATH=/run/bin:$PATH
cd /var/lib/root
%[2]s
for unit in holdfast holdfast-groups; do [ ! -e /etc/enabled-$unit ] || systemctl start $unit; done
`

// systemctlScript stands in for systemd, which the machines do not have.
const systemctlScript = `#!/bin/sh
end() { pkill -x $1 || return 0; while pgrep -x $1 >/dev/null; do sleep 1; done; }
start() {
	case $1 in
	holdfast) setsid holdfast serve & ;;
	holdfast-groups) setsid holdfast node run-groups --watchdog ` + softWatchdog + ` & ;;
	corosync) PATH=/usr/sbin:/usr/bin corosync ;;
	pacemaker) PATH=/usr/sbin:/usr/bin PCMK_logfile=/var/log/pacemaker/log setsid pacemakerd &
		tail -F /var/log/pacemaker/log | grep --line-buffered -E 'ERROR|error:|Result of' & ;;
	heartbeat) PATH=/usr/sbin:/usr/bin /usr/libexec/heartbeat/heartbeat ;;
	esac >>/mnt/services-$(hostname).log 2>&1
}
stop() {
	case $1 in
	corosync) end corosync ;;
	pacemaker) end pacemakerd ;;
	heartbeat) /usr/libexec/heartbeat/heartbeat -k ;;
	nfs-server) /etc/init.d/nfs-kernel-server stop ;;
	esac
}
verb=$1; shift
for word; do
	unit=${word%.service}
	case $verb,$word in
	*,--now) now=true ;;
	*,-*) ;;
	show,holdfast*) echo loaded ;;
	is-enabled,*) [ -e /etc/enabled-$unit ] && echo enabled || exit 1 ;;
	enable,*) touch /etc/enabled-$unit; [ -z "$now" ] || start $unit ;;
	disable,*) rm -f /etc/enabled-$unit; [ -z "$now" ] || stop $unit ;;
	start,* | restart,*) start $unit ;;
	esac
done
`

// nfsInitScript is the init script of the kernel's NFS server.
const nfsInitScript = `#!/bin/sh
case $1 in
start) exportfs -ra && rpc.mountd && rpc.nfsd --lease-time 10 --grace-time 10 8 ;;
stop) rpc.nfsd 0; pkill -x rpc.mountd; exportfs -au; exportfs -f ;;
status) read threads </proc/fs/nfsd/threads; [ $threads != 0 ] && echo running || { echo stopped; exit 3; } ;;
esac
`

// setup runs a page of docs/failover-groups on the machines d1 and d2, which the page calls a and
// b.
type setup struct {
	kernelPair
	page   string            // the path of its file
	hosts  map[string]string // the host names of d1 and d2
	client *Guest
	// lb is the namespace of the page's machine lb, if it has one.
	lb      string
	changes pageChanges
	token   string
}

// newSetup prepares a setup. The caller adds files with etc, and then calls start.
func newSetup(t *testing.T, page, hostA, hostB string, programs ...string) *setup {
	pair := newKernelPair(t, append(programs, "rpc.nfsd", "rpcbind", "mount.nfs", "pkill")...)
	s := &setup{
		kernelPair: pair,
		page:       "../../docs/failover-groups/" + page,
		hosts:      map[string]string{"d1": hostA, "d2": hostB},
	}
	s.changes = pageChanges{"holdfast init", "holdfast init --tick 50ms"} // see kernelPair.form

	s.share("systemctl", systemctlScript)
	s.etc("init.d/nfs-kernel-server", nfsInitScript)
	s.etc("hosts", fmt.Sprintf("127.0.0.1 localhost\n%s %s\n"+
		"%s %s\n", kernelAddrs["d1"], hostA, kernelAddrs["d2"], hostB))
	s.etc("nsswitch.conf", "hosts: files\n")
	s.etc("exports", "")
	return s
}

// etc gives both machines a file in /etc.
func (s *setup) etc(name, text string) {
	s.t.Helper()
	mustAll(s.t, os.MkdirAll(filepath.Dir(filepath.Join(s.shared, "etc", name)), 0o755))
	s.share(filepath.Join("etc", name), text)
}

// start boots the machines, which run script at each boot, and a client.
func (s *setup) start(script string) {
	s.t.Helper()
	booted := startGuests(s.t, s.l, 1)
	for name, host := range s.hosts {
		mustAll(s.t, run("mkfs.ext4", "-q", s.image(name+".disk", "4G")))
		s.options[name] += " mem=1G" // Corosync locks its memory
		s.add(name, fmt.Sprintf(oldMachine, host, script))
	}
	s.client = booted()[0]
}

// both runs commands on both machines.
func (s *setup) both(commands string) {
	s.t.Helper()
	s.shell("d1", commands)
	s.shell("d2", commands)
}

// output runs commands on a machine and returns their output.
func (s *setup) output(name, commands string) string {
	s.t.Helper()
	const failed = "\nthe command has failed"
	s.shell(name, "( "+commands+"\n) >/mnt/output 2>&1 || echo \""+failed+" with exit code $?\" >>/mnt/output")

	out, err := os.ReadFile(filepath.Join(s.shared, "output"))
	mustAll(s.t, err)
	if strings.Contains(string(out), failed) {
		s.t.Fatalf("on %s: %s failed:\n%s", name, commands, out)
	}
	return string(out)
}

// tokenPlaceholder stands for a join token in the pages.
const tokenPlaceholder = "hf1-..."

var joinToken = regexp.MustCompile(`--token (hf1-\S+)`)

// follow runs the commands of a section of the page. If only is not empty, it runs only the
// commands that contain one of these texts.
func (s *setup) follow(section string, only ...string) {
	s.t.Helper()
	for _, step := range pageCommands(s.t, s.page, section) {
		inCommand := func(text string) bool { return strings.Contains(step.Command, text) }
		if len(only) == 0 || slices.ContainsFunc(only, inCommand) {
			s.runStep(step.Machine, &step)
		}
	}
}

// runStep runs a command of the page on one of the page's machines, and checks its output.
func (s *setup) runStep(machine string, step *manual.Step) {
	s.t.Helper()
	line := strings.ReplaceAll(s.changes.toLab(step.Command), tokenPlaceholder, s.token)

	began := time.Now()
	var out string
	switch machine {
	case "a":
		out = s.output("d1", stepScript(step, line))
	case "b":
		out = s.output("d2", stepScript(step, line))
	case "client":
		out = sh(s.t, s.client, stepScript(step, line))
	case "lb":
		s.startWitness(line)
	default:
		s.t.Fatalf("%v: the lab has no machine %s", step, machine)
	}

	out = visibleText(out)
	if token := joinToken.FindStringSubmatch(out); token != nil {
		s.token = token[1]
		out = strings.ReplaceAll(out, s.token, tokenPlaceholder)
	}
	s.t.Logf("%s# %s (%v)\n%s", machine, step.Command, time.Since(began).Round(time.Second), out)
	if s.t.Failed() {
		s.t.FailNow()
	}

	if err := step.Check(s.changes.toPage(out)); err != nil {
		s.t.Fatalf("%v: %v", step, err)
	}
}

// startWitness runs a join command on lb, and starts its node.
func (s *setup) startWitness(join string) {
	s.t.Helper()
	binary := holdfastBinary(s.t)
	data := filepath.Join(s.l.Dir, "witness")
	args := strings.Fields(join)[1:]
	args = append(args, "--name", "lb", "--no-start", "--data", data)
	_, err := holdfast(s.t.Context(), binary, s.lb, args...)
	mustAll(s.t, err)

	witness, err := startProcess(s.l.spawn, s.lb, "witness", data+".log", binary, "serve", "--data", data)
	mustAll(s.t, err)
	s.l.onClose(witness.Kill)
}

// awaitOldServer waits until the client can mount the kernel's server, and write to it.
func (s *setup) awaitOldServer(mount string) {
	s.t.Helper()
	s.until("the old server serves", func() (bool, string) {
		script := "{ grep ' /mnt nfs' /proc/mounts || timeout 20 " + mount + " -o retry=0; } && touch /mnt/served"
		err := s.client.Run(s.t.Context(), "shell", work.ShellArgs{Script: script}, nil)
		return err == nil, fmt.Sprint(err)
	})
}

// oldFiles makes files through the old server, and returns a function that checks them.
func (s *setup) oldFiles() (check func()) {
	const describe = "cd /mnt; stat -c '%n %u %a %Y' old old/*; cksum old/*"
	before := sh(s.t, s.client, "mkdir -m 750 /mnt/old; cp --preserve=mode,timestamps /bin/sh /mnt/old; "+
		"ln /mnt/old/sh /mnt/old/link; "+describe)

	return func() {
		s.t.Helper()
		if after := sh(s.t, s.client, describe); after != before {
			s.t.Errorf("the old files have changed: got\n%s\nwant\n%s", after, before)
		}
	}
}

// probe starts a client that writes continuously. The returned function stops it, and checks that
// it saw no error.
func (s *setup) probe() (loads []*Load, stop func()) {
	load, err := s.client.StartLoad(s.t.Context(), work.LoadArgs{Dir: work.HostDir + "/mnt", ProbeOnly: true})
	mustAll(s.t, err)

	return []*Load{load}, func() {
		s.t.Helper()
		if result, err := load.Stop(); err != nil || result.ErrorCount > 0 {
			s.t.Errorf("the client saw %q, %v, want no errors", result.Errors, err)
		}
	}
}

// switchMounted follows the section "Switch" while a program on the client writes to an open file.
func (s *setup) switchMounted() {
	s.t.Helper()
	loads, stop := s.probe()
	s.timed("the switch", loads, func() { s.follow("Switch") })
	stop()
}

// awaitRedundant waits until either machine could take over, and returns the one that runs the
// group and the other.
func (s *setup) awaitRedundant() (holder, other string) {
	s.t.Helper()
	holder, other = "d1", "d2"
	s.awaitStatus("d1", "either machine could take over", func(status *api.Status) bool {
		if len(status.Groups) != 1 {
			return false
		}
		group := status.Groups[0]
		if group.State != api.GroupRunning || len(group.EligibleNodes) != 2 {
			return false
		}
		if severity := status.Verdict.Severity; severity != api.SeverityOK && severity != api.SeverityAttention {
			return false
		}

		if group.Node == s.hosts["d2"] {
			holder, other = "d2", "d1"
		}
		return true
	})
	return holder, other
}

// awaitRuns waits until the group runs on a machine.
func (s *setup) awaitRuns(name string) {
	s.t.Helper()
	s.awaitStatus(name, "the group runs on "+name, func(status *api.Status) bool {
		return status.Groups[0].State == api.GroupRunning && status.Groups[0].Node == s.hosts[name]
	})
}
