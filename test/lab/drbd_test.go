//go:build drbd

package lab

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"holdfast/client/api"
)

// drbdMachine is the boot script of a machine whose disk DRBD replicates to the other machine.
const drbdMachine = `
cp /mnt/drbd.conf /etc/
modprobe -d /run/kernel drbd
if [ ! -e /mnt/made-$name ]; then
	drbdadm create-md --force r0 && drbdadm up r0 && touch /mnt/made-$name
fi
if [ $name = d1 ] && [ ! -e /mnt/made ]; then
	drbdadm wait-connect r0
	drbdadm new-current-uuid --clear-bitmap r0/0
	drbdadm primary r0 && mkfs.ext4 -q /dev/drbd0 && drbdadm secondary r0 && touch /mnt/made
fi
`

// joinedMachine starts a node that joined before its machine existed.
const joinedMachine = `
mkdir -p /var/lib/holdfast
[ -e /mnt/$name.data ] || mkfs.ext4 -q -d /mnt/identity-$name /mnt/$name.data 512M
modprobe -d /run/kernel loop; mount -o loop /mnt/$name.data /var/lib/holdfast
%s
/mnt/holdfast serve &
/mnt/holdfast node run-groups --watchdog %s &
`

const drbdConfig = `
global { usage-count no; }
resource r0 {
	protocol C;
	disk { fencing resource-and-stonith; c-plan-ahead 0; c-min-rate 0; resync-rate 20M; }
	handlers { fence-peer "/mnt/holdfast group fence-peer"; }
	device /dev/drbd0;
	disk /dev/ubda;
	meta-disk internal;
	on d1 { address %s:7788; }
	on d2 { address %s:7788; }
}
`

// diary is an application that needs the files written by its previous instance.
const diary = `#!/bin/sh
case $1 in
start) echo "$(hostname) start" >>/srv/data/diary; cp /srv/data/diary /mnt/diary; sync; touch /run/diary ;;
stop) rm -f /run/diary ;;
status) [ -e /run/diary ] ;;
esac
`

// drbdPair consists of machines d1 and d2, each with its own kernel, and a third node.
type drbdPair struct {
	*kernels
	c     *Cluster
	third *Node
}

// newDRBDPair boots the machines. watchdog is their watchdog device, and prepare is an extra script
// that they run at each boot.
func newDRBDPair(t *testing.T, watchdog, prepare string) *drbdPair {
	t.Helper()
	k := newKernels(t)
	for _, file := range []string{"/usr/sbin/drbdadm", "/usr/lib/ocf/resource.d/linbit/drbd"} {
		if _, err := os.Stat(file); err != nil {
			t.Fatal("the packages drbd-utils and resource-agents are not installed")
		}
	}

	l := k.l
	c, err := l.FormNodes(t.Context(), ClusterOptions{Binary: holdfastBinary(t), Roles: DataNodes(1), Tick: groupTick})
	mustAll(t, err)
	pair := &drbdPair{kernels: k, c: c, third: c.Nodes[0]}

	pair.share("drbd.conf", fmt.Sprintf(drbdConfig, kernelAddrs["d1"], kernelAddrs["d2"]))
	for _, name := range []string{"d1", "d2"} {
		pair.join(name, kernelAddrs[name])
		mustAll(t, run("truncate", "-s", "512M", filepath.Join(l.Dir, name+".disk")))
		pair.add(name, drbdMachine+fmt.Sprintf(joinedMachine, prepare, watchdog))
	}

	// A command returns only once its machine has booted.
	pair.shell("d1", "true")
	pair.shell("d2", "true")
	return pair
}

// join joins a machine from a namespace that holds its address until the machine exists.
func (p *drbdPair) join(name, addr string) {
	p.t.Helper()
	var token api.TokenResult
	mustAll(p.t, json.Unmarshal([]byte(command(p.t, p.third, "node", "add", "-o", "json")), &token))

	early := "early-" + name
	netns, err := p.l.Net.AddNode(early, addr)
	mustAll(p.t, err)
	_, err = holdfast(p.t.Context(), p.c.options.Binary, netns, "join", token.Address, "--token", token.Token,
		"--name", name, "--peer", addr+":7420",
		"--no-start", "--data", filepath.Join(p.shared, "identity-"+name))
	mustAll(p.t, err)
	mustAll(p.t, p.l.Net.LinkDown(early))
}

// await waits until the status of the only group satisfies a condition.
func (p *drbdPair) await(what string, is func(g *api.GroupStatus) bool) {
	p.t.Helper()
	p.until(what, func() (bool, string) {
		status, err := p.third.api.Status(p.t.Context(), false)
		reached := err == nil && len(status.Groups) == 1 && is(&status.Groups[0])
		return reached, fmt.Sprintf("%+v %v", status.Groups, err)
	})
	p.t.Log(what)
}

func (p *drbdPair) awaitRuns(on string) {
	p.t.Helper()
	p.await("it runs on "+on, func(g *api.GroupStatus) bool { return g.State == api.GroupRunning && g.Node == on })
}

func (p *drbdPair) awaitAble(name string) {
	p.t.Helper()
	p.await(name+" could take over", func(g *api.GroupStatus) bool { return slices.Contains(g.EligibleNodes, name) })
}

// createGroup creates the group "disk", with the given resources after DRBD and its file system,
// and waits until it runs on d1.
func (p *drbdPair) createGroup(resources ...string) {
	p.t.Helper()
	command(p.t, p.third,
		append([]string{
			"group", "create", "disk", "--nodes", "d1,d2", "--prefer", "d1", "--failback", "auto", "--no-wait",
			"--drbd", "r0", "--mount", "/dev/drbd0 /srv/data ext4",
		}, resources...)...)

	failBackSoon(p.t, p.third)
	p.awaitRuns("d1")
	command(p.t, p.third, "group", "set", "disk", "--failback", "manual")
	p.awaitAble("d2")
}

// killAndConfirm kills a machine that runs the group and has no watchdog, and confirms that it is
// off.
func (p *drbdPair) killAndConfirm(name string) {
	p.t.Helper()
	mustAll(p.t, p.machines[name].Kill())
	p.until("the cluster believes that "+name+" is off", func() (bool, string) {
		_, err := p.third.Holdfast(p.t.Context(), "node", "confirm-off", name)
		return err == nil, fmt.Sprint(err)
	})
}

// TestDRBDGroup loses the machine that runs a group on DRBD. The other machine continues with all
// written data, and the lost machine's copy is not used until it has caught up.
func TestDRBDGroup(t *testing.T) {
	pair := newDRBDPair(t, noWatchdog, "")
	pair.share("diary-app", diary)
	pair.createGroup("--exec", "/mnt/diary-app")

	pair.killAndConfirm("d1")
	pair.awaitRuns("d2")
	if out := command(t, pair.third, "explain", "disk"); !strings.Contains(out, "has outdated data on node d1") {
		t.Errorf("explain: got\n%s\nwant outdated data on node d1, which DRBD must report before it goes on alone", out)
	}

	pair.boot("d1")
	pair.awaitAble("d1")
	command(t, pair.third, "move", "disk", "--to", "d1")
	text, err := os.ReadFile(filepath.Join(pair.shared, "diary"))
	if err != nil || !strings.HasSuffix(string(text), "d1 start\nd2 start\nd1 start\n") {
		t.Errorf("the diary: got %q and error %v, want it to end with starts on d1, d2 and d1", text, err)
	}
}

// TestDRBDPair loses each of two machines that use DRBD, whose own fencing must wait for the pair's
// fencing.
func TestDRBDPair(t *testing.T) {
	pair := newKernelPair(t, "drbdadm", "fence_virsh", "sshd", "ssh")
	pair.options = map[string]string{
		"d1": "ubd1=" + pair.image("d1.drbd", "512M"),
		"d2": "ubd1=" + pair.image("d2.drbd", "512M"),
	}
	conf := fmt.Sprintf(drbdConfig, kernelAddrs["d1"], kernelAddrs["d2"])
	pair.share("drbd.conf", strings.Replace(conf, "ubda", "ubdb", 1))
	pair.form(drbdMachine+pair.startHypervisor(), softWatchdog)

	pair.shell("d1", `for name in d1 d2; do holdfast node set $name --fence "`+virshDevice+`$name"; done
		holdfast group create disk --nodes d1,d2 --prefer d1 --drbd r0 \
				--mount '/dev/drbd0 /srv/data ext4' --volumes /srv/data/holdfast
		holdfast volume create files --group disk --export /srv/data --address `+clusterAddr+
		`/24 --reserve 64MiB --client 10.94.0.0/24:rw,no_root_squash`)
	loads, check := holdLock(t, pair.Export(), bootGuests(t, pair.l, 2))

	pair.awaitStatus("d1", "the pair is whole", isRedundant)
	pair.shell("d1", "holdfast move files --to d1")
	pair.awaitStatus("d1", "the pair is whole", isRedundant)
	pair.timed("a planned move", loads, func() { pair.shell("d1", "holdfast move files --to d2") })

	pair.survives("d1", "d1", "the secondary is killed", loads, func() { mustAll(t, pair.machines["d2"].Kill()) })
	check()

	pair.awaitFenced("d2")
	pair.survives("d1", "d2", "the primary is killed", loads, func() { mustAll(t, pair.machines["d1"].Kill()) })
	check()
}
