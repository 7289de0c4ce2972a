package lab

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"holdfast/internal/api"
	"holdfast/internal/wait"
)

// drbdMachine is /init of a machine with a disk that DRBD copies to another one. Its root is that
// of the host, which it cannot write to; %[1]s is the lab's folder there, which it can.
const drbdMachine = `#!/bin/sh
export PATH=/usr/sbin:/usr/bin:/sbin:/bin HOME=/
name=%[2]s addr=%[3]s lab=%[1]s
mount -t proc proc /proc; mount -t sysfs sysfs /sys; mount -t devtmpfs dev /dev
for dir in /run /mnt /srv /var/lib /tmp; do mount -t tmpfs tmpfs $dir; done
mkdir -p /run/lock /run/resource-agents /run/etc /var/lib/drbd /srv/data /run/holdfast-volumes
for file in passwd group hosts nsswitch.conf ld.so.cache ld.so.conf alternatives lvm netconfig services protocols rpc; do cp -a /etc/$file /run/etc; done
mount --bind /run/etc /etc
mount -t hostfs none /mnt -o $lab/shared
exec >>/mnt/$name.log 2>&1 </dev/null
set -x
cp -r /mnt/drbd.conf /etc/
hostname $name
mkdir -p /run/kernel/lib; ln -s /usr/lib/uml/modules /run/kernel/lib/modules
modprobe -d /run/kernel -a drbd tun softdog
ip link set lo up
ip addr add $addr/24 dev vec0
ip link set vec0 up
if [ ! -e /mnt/made-$name ]; then
	drbdadm create-md --force r0 && drbdadm up r0 && touch /mnt/made-$name
fi
if [ $name = d1 ] && [ ! -e /mnt/made ]; then
	drbdadm wait-connect r0
	drbdadm new-current-uuid --clear-bitmap r0/0
	drbdadm primary r0 && mkfs.ext4 -q /dev/drbd0 && drbdadm secondary r0 && touch /mnt/made
fi
mkdir -p /var/lib/holdfast
[ -e /mnt/$name.data ] || mkfs.ext4 -q -d /mnt/identity-$name /mnt/$name.data 512M
modprobe -d /run/kernel loop; mount -o loop /mnt/$name.data /var/lib/holdfast
%[5]s
set +x
/mnt/holdfast serve &
/mnt/holdfast run-groups --watchdog %[4]s &
while sleep 1; do
	[ ! -e /mnt/job-$name ] || { mv /mnt/job-$name /run/job; sh -e /run/job; echo $? >/mnt/done-$name; }
done
`

const drbdConfig = `
global { usage-count no; }
resource r0 {
	protocol C;
	disk { fencing resource-and-stonith; c-plan-ahead 0; resync-rate 20M; }
	handlers { fence-peer "/mnt/holdfast group fence-peer"; }
	device /dev/drbd0;
	disk /dev/ubda;
	meta-disk internal;
	on d1 { address %s:7788; }
	on d2 { address %s:7788; }
}
`

// diary is an application that needs the files of the one before.
const diary = `#!/bin/sh
case $1 in
start) echo "$(hostname) start" >>/srv/data/diary; cp /srv/data/diary /mnt/diary; sync; touch /run/diary ;;
stop) rm -f /run/diary ;;
status) [ -e /run/diary ] ;;
esac
`

// drbdPair are the machines d1 and d2, each with a kernel of its own, and a third node.
type drbdPair struct {
	t        *testing.T
	l        *Lab
	c        *Cluster
	third    *Node
	shared   string // what the machines have at /mnt
	machines map[string]*Process
}

// newDRBDPair boots them. watchdog is their device, and prepare what else they do at each boot.
func newDRBDPair(t *testing.T, watchdog, prepare string) *drbdPair {
	t.Helper()
	if !allTests() {
		t.Skip("boots two machines with a distribution: LAB_LONG=1")
	}
	for _, file := range []string{"/usr/sbin/drbdadm", "/usr/lib/ocf/resource.d/linbit/drbd"} {
		if _, err := os.Stat(file); err != nil {
			t.Skip("the packages drbd-utils and resource-agents are not installed")
		}
	}
	l := newLab(t)
	c, err := l.FormNodes(t.Context(), ClusterOptions{Binary: holdfastBinary(t), Roles: DataNodes(1)})
	mustAll(t, err)
	p := &drbdPair{t: t, l: l, c: c, third: c.Nodes[0], shared: filepath.Join(l.Dir, "shared"), machines: map[string]*Process{}}
	mustAll(t, run("install", "-D", c.options.Binary, filepath.Join(p.shared, "holdfast")))
	addr := map[string]string{"d1": "10.94.0.71", "d2": "10.94.0.72"}
	p.share("drbd.conf", fmt.Sprintf(drbdConfig, addr["d1"], addr["d2"]))
	t.Cleanup(func() {
		for name, m := range p.machines {
			if err := m.Kill(); err != nil {
				t.Error(err)
			}
			if t.Failed() {
				t.Logf("%s:\n%s\n%s", name, m.tail(15), tailFile(filepath.Join(p.shared, name+".log"), 60))
			}
		}
	})
	for _, name := range []string{"d1", "d2"} {
		p.join(name, addr[name])
		script := fmt.Appendf(nil, drbdMachine, l.Dir, name, addr[name], watchdog, prepare)
		mustAll(t, os.WriteFile(filepath.Join(l.Dir, "init-"+name), script, 0o755), run("truncate", "-s", "512M", filepath.Join(l.Dir, name+".disk")), l.Net.addTap(name))
		p.boot(name)
	}
	p.shell("d1", "true")
	p.shell("d2", "true")
	return p
}

// join lets a machine join from a namespace that has its address until the machine is there.
func (p *drbdPair) join(name, addr string) {
	p.t.Helper()
	var token api.TokenResult
	mustAll(p.t, json.Unmarshal([]byte(command(p.t, p.third, "node", "add", "-o", "json")), &token))
	early := "early-" + name
	netns, err := p.l.Net.AddNode(early, addr)
	mustAll(p.t, err)
	_, err = holdfast(p.t.Context(), p.c.options.Binary, netns, "join", token.Address, "--token", token.Token, "--name", name, "--peer", addr+":7420",
		"--no-start", "--data", filepath.Join(p.shared, "identity-"+name))
	mustAll(p.t, err, p.l.Net.LinkDown(early))
}

func (p *drbdPair) boot(name string) {
	p.t.Helper()
	l, core := p.l, strconv.Itoa(int(name[1]-'0')%runtime.NumCPU())
	m, err := startProcess(l.spawn, l.Net.hub, name, filepath.Join(l.Dir, name+".console"), "taskset", "-c", core, "linux.uml",
		"rootfstype=hostfs", "rootflags=/", "ro", "init="+filepath.Join(l.Dir, "init-"+name), "mem=512M",
		"ubd0="+filepath.Join(l.Dir, name+".disk"), "vec0:transport=tap,ifname="+name+",depth=128,gro=1",
		"con=null", "con0=null,fd:1", "panic=-1", "uml_dir="+l.Dir, "umid="+name)
	mustAll(p.t, err)
	p.machines[name] = m
}

// share gives both machines a file.
func (p *drbdPair) share(name, text string) {
	p.t.Helper()
	file := filepath.Join(p.shared, name)
	mustAll(p.t, os.WriteFile(file+".new", []byte(text), 0o755), os.Rename(file+".new", file))
}

// until waits until something is so. is also says how it is.
func (p *drbdPair) until(what string, is func() (bool, string)) {
	p.t.Helper()
	ctx, cancel := context.WithTimeout(p.t.Context(), 4*time.Minute)
	defer cancel()
	for ; ; wait.Pause(ctx, 500*time.Millisecond) {
		if met, how := is(); met {
			return
		} else if ctx.Err() != nil {
			p.t.Fatalf("waited until %s:\n%s", what, how)
		}
	}
}

// shell runs commands on a machine. What they print is in its log.
func (p *drbdPair) shell(name, commands string) {
	p.t.Helper()
	p.share("job-"+name, commands)
	file := filepath.Join(p.shared, "done-"+name)
	var code []byte
	p.until(name+" has run "+commands, func() (bool, string) {
		code, _ = os.ReadFile(file)
		return len(code) > 0, ""
	})
	if mustAll(p.t, os.Remove(file)); string(code) != "0\n" {
		p.t.Fatalf("on %s: %s: exit code %s", name, commands, code)
	}
}

func (p *drbdPair) await(what string, is func(g *api.GroupStatus) bool) {
	p.t.Helper()
	p.until(what, func() (bool, string) {
		s, err := p.third.api.Status(p.t.Context(), false)
		return err == nil && len(s.Groups) == 1 && is(&s.Groups[0]), fmt.Sprintf("%+v %v", s.Groups, err)
	})
	p.t.Log(what)
}

func (p *drbdPair) awaitRuns(on string) {
	p.t.Helper()
	p.await("it runs on "+on, func(g *api.GroupStatus) bool { return g.State == api.GroupRuns && g.Node == on })
}

func (p *drbdPair) awaitAble(name string) {
	p.t.Helper()
	p.await(name+" could take over", func(g *api.GroupStatus) bool { return slices.Contains(g.Able, name) })
}

// createGroup makes the group "disk", with more resources after DRBD and its file system, and waits
// until it runs on d1.
func (p *drbdPair) createGroup(resources ...string) {
	p.t.Helper()
	command(p.t, p.third, append([]string{"group", "create", "disk", "--nodes", "d1,d2", "--prefer", "d1", "--failback", "auto", "--failback-after", "1s", "--no-wait",
		"--drbd", "r0", "--mount", "/dev/drbd0 /srv/data ext4"}, resources...)...)
	p.awaitRuns("d1")
	command(p.t, p.third, "group", "set", "disk", "--failback", "manual")
	p.awaitAble("d2")
}

// killAndConfirm ends a machine that has the group, and no watchdog.
func (p *drbdPair) killAndConfirm(name string) {
	p.t.Helper()
	mustAll(p.t, p.machines[name].Kill())
	p.until("the cluster believes that "+name+" is off", func() (bool, string) {
		_, err := p.third.Holdfast(p.t.Context(), "group", "confirm-stopped", "disk", "--off", name)
		return err == nil, fmt.Sprint(err)
	})
}

// The devices for newDRBDPair. The first watchdog of user-mode Linux is its own, which takes a
// minute.
const noWatchdog, softWatchdog = "/dev/none", "/dev/watchdog1"

// TestDRBDGroup loses the machine that has a group on DRBD. The other one continues with all that
// was written, and the lost one's copy counts for nothing until it has caught up.
func TestDRBDGroup(t *testing.T) {
	p := newDRBDPair(t, noWatchdog, "")
	p.share("diary-app", diary)
	p.createGroup("--exec", "/mnt/diary-app")
	p.killAndConfirm("d1")
	p.awaitRuns("d2")
	if out := command(t, p.third, "group", "show", "disk"); !strings.Contains(out, "the data on node d1 is behind") {
		t.Errorf("DRBD did not ask before it went on alone:\n%s", out)
	}
	p.boot("d1")
	p.awaitAble("d1")
	command(t, p.third, "group", "move", "disk", "--to", "d1")
	text, err := os.ReadFile(filepath.Join(p.shared, "diary"))
	if err != nil || !strings.HasSuffix(string(text), "d1 start\nd2 start\nd1 start\n") {
		t.Errorf("the diary is %q: %v", text, err)
	}
}
