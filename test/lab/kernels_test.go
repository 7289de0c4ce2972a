//go:build drbd || fencing || setups

package lab

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"holdfast/internal/base/wait"
)

// kernelInit is /init of a machine with its own kernel and a distribution. Its root is the host's
// root, read-only. %[1]s is the lab's directory, which is writable.
const kernelInit = `#!/bin/sh
export PATH=/usr/sbin:/usr/bin:/sbin:/bin HOME=/
name=%[2]s addr=%[3]s lab=%[1]s
mount -t proc proc /proc; mount -t sysfs sysfs /sys; mount -t devtmpfs dev /dev
for dir in /run /mnt /srv /var/lib /tmp; do mount -t tmpfs tmpfs $dir; done
mkdir -p /run/lock /run/resource-agents /run/etc /var/lib/drbd /srv/data /run/holdfast-volumes
for file in passwd group hosts nsswitch.conf ld.so.cache ld.so.conf alternatives lvm netconfig services protocols rpc
do cp -a /etc/$file /run/etc; done
mount --bind /run/etc /etc
mount -t hostfs none /mnt -o $lab/shared
exec >>/mnt/$name.log 2>&1 </dev/null
: >/mnt/up-$name
# See Lab.save.
(until [ -e /mnt/dump ]; do sleep 3; done
ss -tanoip; ps -eo pid,stat,cls,time,wchan:24,args; pkill -QUIT -x holdfast) &
set -x
hostname $name
mkdir -p /run/kernel/lib; ln -s /usr/lib/uml/modules /run/kernel/lib/modules
modprobe -d /run/kernel -a tun softdog
ip link set lo up
ip addr add $addr/24 dev vec0
ip link set vec0 up
%[4]s
set +x
while sleep 1; do
	[ ! -e /mnt/job-$name ] || { mv /mnt/job-$name /run/job; sh -e /run/job; echo $? >/mnt/done-$name; }
done
`

// Devices for --watchdog. The first watchdog in user-mode Linux is the built-in one, whose timeout
// is a minute.
const noWatchdog, softWatchdog = "/dev/none", "/dev/watchdog1"

var kernelAddrs = map[string]string{"d1": "10.94.0.71", "d2": "10.94.0.72"}

// kernels is a pair of machines, d1 and d2, that boot with kernelInit. Each machine's disk is
// NAME.disk in the lab's directory.
type kernels struct {
	t        *testing.T
	l        *Lab
	shared   string // the directory that the machines mount at /mnt
	machines map[string]*Process
	options  map[string]string // extra kernel options, by machine
}

func newKernels(t *testing.T) *kernels {
	t.Helper()
	l := ForTest(t)
	p := &kernels{t: t, l: l, shared: filepath.Join(l.Dir, "shared"), machines: map[string]*Process{}}
	mustAll(t, run("install", "-D", holdfastBinary(t), filepath.Join(p.shared, "holdfast")))
	return p
}

// add boots a machine for the first time. It runs script at each boot.
func (p *kernels) add(name, script string) {
	p.t.Helper()
	text := fmt.Appendf(nil, kernelInit, p.l.Dir, name, kernelAddrs[name], script)
	mustAll(p.t, os.WriteFile(filepath.Join(p.l.Dir, "init-"+name), text, 0o755))
	mustAll(p.t, p.l.Net.addTap(name))
	p.boot(name)
}

// boot starts the kernel of a machine that was added.
func (p *kernels) boot(name string) {
	p.t.Helper()
	lab := p.l
	up := filepath.Join(p.shared, "up-"+name)
	mustAll(p.t, os.RemoveAll(up))

	argv, err := lab.kernelCommand("" /* root */)
	mustAll(p.t, err)
	argv = append(argv,
		"rootfstype=hostfs", "rootflags=/", "ro", "init="+filepath.Join(lab.Dir, "init-"+name), "mem=512M",
		"ubd0="+filepath.Join(lab.Dir, name+".disk"), "vec0:transport=tap,ifname="+name+",depth=128,gro=1",
		"con=null", "con0=null,fd:1", "panic=-1", "uml_dir="+lab.Dir, "umid="+name)
	argv = append(argv, strings.Fields(p.options[name])...)
	machine, err := startProcess(lab.spawn, lab.Net.hub, name, filepath.Join(lab.Dir, name+".console"), argv...)
	mustAll(p.t, err)
	p.machines[name] = machine
	lab.onClose(machine.Kill)

	isUp := func() bool {
		_, err := os.Stat(up)
		return err == nil
	}
	mustAll(p.t, lab.keepAwake(machine, isUp))
}

// share gives both machines a file.
func (p *kernels) share(name, text string) {
	p.t.Helper()
	file := filepath.Join(p.shared, name)
	mustAll(p.t, os.WriteFile(file+".new", []byte(text), 0o755))
	mustAll(p.t, os.Rename(file+".new", file))
}

// until waits until check reports true. check also describes the current state.
func (p *kernels) until(what string, check func() (bool, string)) {
	p.t.Helper()
	ctx, cancel := context.WithTimeout(p.t.Context(), 2*longWait)
	defer cancel()

	for {
		met, state := check()
		if met {
			return
		}
		if ctx.Err() != nil {
			p.t.Fatalf("timed out waiting until %s; the last state:\n%s", what, state)
		}
		wait.Pause(ctx, 500*time.Millisecond)
	}
}

// shell runs commands on a machine. Their output goes to the machine's log.
func (p *kernels) shell(name, commands string) {
	p.t.Helper()
	p.share("job-"+name, commands)

	file := filepath.Join(p.shared, "done-"+name)
	var code []byte
	p.until(name+" has run "+commands, func() (bool, string) {
		code, _ = os.ReadFile(file)
		return len(code) > 0, ""
	})

	mustAll(p.t, os.Remove(file))
	if string(code) != "0\n" {
		p.t.Fatalf("on %s: %s: got exit code %q, want 0", name, commands, code)
	}
}

// phaseLine matches the line that run-groups logs for a start or stop.
var phaseLine = regexp.MustCompile(`time=(\S+) level=INFO msg=(start|stop) group=\w+ resource="?([\w:]+).* took=(\S+)`)

// timed runs an action and logs how long clients waited, and for what.
func (p *kernels) timed(what string, loads []*Load, do func()) {
	p.t.Helper()
	awaitProgress(p.t, loads, time.Now(), "what was before")
	began := time.Now()
	do()
	gap := awaitProgress(p.t, loads, began, what)

	var phases []string
	for name := range p.machines {
		text, err := os.ReadFile(filepath.Join(p.shared, name+".log"))
		mustAll(p.t, err)
		for _, match := range phaseLine.FindAllStringSubmatch(string(text), -1) {
			ended, timeErr := time.Parse(time.RFC3339, match[1])
			took, err := time.ParseDuration(match[4])
			mustAll(p.t, timeErr, err)
			if ended.After(began) {
				started := ended.Sub(began) - took
				action, resource := match[2], match[3]
				phases = append(phases, fmt.Sprintf("%5.1f s: %s: %s %s, %.1f s",
					started.Seconds(), name, action, resource, took.Seconds()))
			}
		}
	}

	slices.Sort(phases)
	p.t.Logf("%s: clients waited %v\n%s", what, gap, strings.Join(phases, "\n"))
}
