package life

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"holdfast/client"
	"holdfast/client/api"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/base/clusterversion"
	"holdfast/internal/base/platform/platformtest"
	"holdfast/internal/cluster"
	"holdfast/internal/network/identity"
	"holdfast/internal/network/link"
	"holdfast/internal/nfs/portmap"
	"holdfast/internal/wire/rpc"
)

// A scenario is a story that is written by hand, because it has once broken a rule.
type scenario struct {
	name   string
	layout layout
	do     func(*turn)
	// With the deliberate bug of that name, the story must break the rule; see bugs_test.go.
	bug, rule string
}

var scenarios = []scenario{
	{"removed client", twoAndWitness, removedClient, "old settings", ruleAccess},
	{"new export", twoAndWitness, newExportsHandles, "old settings", ruleData},
	{"more backups", twoAndWitness, moreBackups, "old settings", ruleRetention},
	{"more snapshots", twoAndWitness, moreSnapshots, "old settings", ruleRetention},
	{"recovery on a node that is behind", threeNodes, recoveryBehind, "old settings", ruleAccess},
	{"recovery without a secret", threeNodes, recoveryWithoutSecret, "old settings", ruleRetention},
	{"command during a recovery", threeNodes, commandDuringRecovery, "old settings", ruleAccess},
	{"recovery without the finalization", upgraded, recoveryWithoutFinalization, "old settings", ruleAccess},
	{"more backups before finalizing", upgradedWithWitness, moreBackups, "old settings", ruleRetention},
	{"new export before finalizing", upgradedWithWitness, newExportsHandles, "old settings", ruleData},
	{"revoked certificate", threeNodes, revokedCertificate, "unconfirmed requests", ruleAccess},
	{"removed node", fiveNodes, removedNode, "unconfirmed requests", ruleAccess},
	{"nothing to change", threeNodes, nothingToChange, "unconfirmed requests", ruleAccess},
	{"not found", threeNodes, notFound, "unconfirmed requests", ruleTruth},
	{"output of a node that is cut off", threeNodes, cutOffNode, "unconfirmed requests", ruleTruth},
	{"status while a node is behind", threeNodes, statusBehind, "hidden lag", ruleStatus},
	{"status while a new node is behind", threeNodes, newcomerBehind, "hidden lag", ruleStatus},
	{"one broken link", threeNodes, oneBrokenLink, "no relay", ruleTruth},
	{"isolated node", threeNodes, isolatedNode, "no advice about the network", ruleAdvice},
	{"lock", threeNodes, lockAfterFailover, "locks do not conflict", ruleData},
	{"failover after a hiccup", threeNodes, pulledCable, "one deposition is a pattern", ruleWait},
	{"overwrite at the size limit", oneNode, reachLimit, "overwrites count as growth", ruleData},
	{"hung disk", oneWithDrives, changeBesideHungDrive, "one loop for all disks", ruleAccess},
	{"lost mount of a backup directory", threeNodes, lostRepository, "jobs are not checked", ruleStatus},
	{"late disks", threeWithDrives, mountLate, "absence is a failure", ruleStatus},
	{"swapped disks", threeWithDrives, replaceSwappedDrive, "replace takes any disk", ruleData},
}

var (
	oneWithDrives   = layout{name: oneNode.name, roles: oneNode.roles, copies: oneNode.copies, drives: true}
	threeWithDrives = layout{name: threeNodes.name, roles: threeNodes.roles, copies: threeNodes.copies, drives: true}
)

// replaceSwappedDrive finds the fast part in place of its disk.
func replaceSwappedDrive(t *turn) {
	m := t.someDataNode()
	t.swapAndChange(m, t.bays[m.Node][0], t.bays[m.Node][2], api.DiskReplace)
}

var upgradedWithWitness = layout{
	name:    "two nodes and a witness that have been upgraded, but not finalized",
	roles:   twoAndWitness.roles,
	copies:  twoAndWitness.copies,
	version: clusterversion.Newest - 1,
}

func TestScenarios(t *testing.T) {
	for _, test := range scenarios {
		t.Run(test.name, func(t *testing.T) {
			result := tell(t, script(test.layout, action{do: test.do}))
			switch {
			case result.rule != "":
				t.Errorf("\n%v", result)
			case *narrate:
				t.Log("\n" + strings.Join(result.lines, "\n"))
			}
		})
	}
}

// A change that has timed out can stay in the cluster's log, and take effect later. A request that
// takes it back must therefore neither succeed nor find nothing merely because it is not there yet.
func TestRequestBehindUndecidedChange(t *testing.T) {
	const (
		addClient = "export set v1 /data --add-client 10.0.0.222:rw"
		addExport = "export add v1 /new --client 10.0.0.222:rw"
	)
	tests := []struct{ name, change, takeBack string }{
		{"old setting of an export", "export set v1 /data --audit opens", "export set v1 /data --audit none"},
		{"old setting of a volume", "volume set v1 --delegations none", "volume set v1 --delegations auto"},
		{"old cluster file", addClient, "config apply --yes -f -"},
		{"removal of a client", addClient, "export set v1 /data --remove-client 10.0.0.222"},
		{"removal of an export", addExport, "export remove v1 /new"},
		{"removal of an export's files", addExport, "export remove v1 /new --delete-data --yes=/new"},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			do := func(t *turn) { t.takeBackUndecided(strings.Fields(test.change), strings.Fields(test.takeBack)) }
			if result := tell(t, script(threeWithDrives, action{do: do})); result.rule != "" {
				t.Errorf("\n%v", result)
			}
		})
	}
}

// takeBackUndecided runs the command takeBack, with the former cluster file as its input, while
// the command change is in the log but not committed.
func (t *turn) takeBackUndecided(change, takeBack []string) {
	defer t.reconnect()
	before := t.holdfast("config", "show").out

	_, leader := t.leaders()
	down := t.otherThan(leader)
	follower := t.otherThan(leader, down)
	t.powerOff(down)
	t.sleep(noticeTime)
	t.hang(leader)

	t.calm = false
	t.on(leader, change...)
	t.sleep(doubtTime)
	result := t.onWithInput(follower, before, takeBack...)

	// The other two nodes would elect a leader that lacks the change.
	leader.SystemDisk.Release()
	t.sleep(noticeTime)

	if !strings.Contains(result.errOut, "an earlier one may yet take effect") {
		t.fail(ruleTruth, "the command does not say that its outcome is open: %s%s", result.out, result.errOut)
	}
	if t.on(follower, "config", "show").out == before {
		t.fail(ruleTruth, "the first change has not taken effect, so this story shows nothing")
	}
}

// An NFSv3 client first asks the port mapper, and autofs does not try again if that fails. So the
// port mapper must be at a volume's new address by the time that the command has succeeded.
func TestPortMapperFollowsAddress(t *testing.T) {
	readdress := func(t *turn) {
		v := t.volumes[0]
		for host := range 5 {
			ip := netip.MustParseAddr(fmt.Sprintf("%s.%d", t.site.Network, firstVolumeHost+maxVolumes+host))
			if !t.holdfast("volume", "set", v.name, "--address", ip.String()+"/24", "--force").ok {
				t.fail(ruleTruth, "the address could not be changed")
			}
			v.address = ip.String() + ":2049"

			var err error
			t.asProcess(t.guest, "# a client asks for the port of MOUNT", func(ctx context.Context) reply {
				mapper := netip.AddrPortFrom(ip, portmap.DefaultPort)
				_, err = portmap.Lookup(ctx, netip.Addr{}, mapper, rpc.ProgMount, 3)
				return reply{ok: err == nil}
			})
			if err != nil {
				t.fail(ruleTruth, "an NFSv3 client cannot mount at the new address: %v", err)
			}
		}
	}

	if result := tell(t, script(threeNodes, action{do: readdress})); result.rule != "" {
		t.Errorf("\n%v", result)
	}
}

// A node of a pair stops when its disk hangs. Its goroutines outlive that by some seconds, during
// which a power cut must not take it for a running node.
func TestPowerCutWhileANodeStopsItself(t *testing.T) {
	cut := func(t *turn) {
		m := t.someNode()
		t.hang(m)

		// The command gives the disk something to write.
		isStopping := func() bool { return strings.Contains(t.on(m, "standby", m.Name).errOut, "no node is running") }
		for began := time.Now(); !isStopping(); t.sleep(100 * time.Millisecond) {
			if time.Since(began) > time.Minute {
				t.fail(ruleTruth, "node %s does not stop", m.Name)
			}
		}
		cutSitePower(t)
	}

	if result := tell(t, script(twoNodes, action{do: cut})); result.rule != "" {
		t.Errorf("\n%v", result)
	}
}

// leaders returns the nodes that lead the first volume and the cluster.
func (t *turn) leaders() (ofVolume, ofCluster *machine) {
	for _, m := range t.dataMachines() {
		status, err := query(t, m, func(ctx context.Context, c *client.Client) (api.Status, error) {
			return c.Status(ctx, true /* local */)
		})
		t.site.Must(err)

		if status.Quorum.Serving {
			ofCluster = m
		}
		if status.Volumes[0].Leader == m.Name {
			ofVolume = m
		}
	}
	return ofVolume, ofCluster
}

// otherThan returns a data node that is none of the given ones, or nil.
func (t *turn) otherThan(excluded ...*machine) *machine {
	return t.someMachine(func(m *machine) bool { return !m.isWitness() && !slices.Contains(excluded, m) })
}

// leaveBehind makes a node miss all further changes to the settings, and returns it. It leads
// nothing. The administrator goes on at another node, where every command must succeed.
func (t *turn) leaveBehind() (behind *machine) {
	_, t.desk = t.leaders()
	behind = t.otherThan(t.desk)
	t.calm = true
	if ofVolume, _ := t.leaders(); ofVolume != t.desk {
		t.holdfast("move", "v1", "--to", t.desk.Name)
	}

	t.hang(behind)
	return behind
}

// failOverTo loses the administrator's node, so that the only other data node must serve. The
// cluster's group then has no leader.
func (t *turn) failOverTo(behind *machine) {
	t.say("# node %s loses its power", t.desk.Name)
	t.powerOff(t.desk)
	t.desk = behind
	t.calm = false
}

// reconnect ends all faults, and lets the administrator use any node again.
func (t *turn) reconnect() {
	t.desk = nil
	t.calm = false
	for _, m := range t.machines {
		m.SystemDisk.Release()
		t.start(m)
	}
}

func removedClient(t *turn) {
	defer t.reconnect()
	v := t.volumes[0]
	behind := t.leaveBehind()
	t.setAccess(v, v.data(), noAccess)

	// The volume must not wait for the cluster's group either.
	t.failOverTo(behind)
	if answered := t.checkGuest(v, v.data(), time.Second); !answered {
		t.fail(ruleAccess, "the volume is not served by its newest settings within a second")
	}
}

func newExportsHandles(t *turn) {
	defer t.reconnect()
	v := t.volumes[0]
	behind := t.leaveBehind()
	args := append([]string{"export", "add", v.name, "/new", "--mode", "1777"}, clientFlags(readWrite)...)
	added := t.addToModel(v, "/new", readWrite, t.holdfast(args...))
	t.site.Must(t.write(v, added, clientTimeout))

	// Until the upgrade is final, the export may be missing meanwhile, but its handles must last.
	t.failOverTo(behind)
	t.sleep(2 * servedTimeout)
	if !added.pending {
		t.site.Must(t.read(v, added, clientTimeout))
	}
}

func moreBackups(t *turn) {
	defer t.reconnect()
	v := t.volumes[0]
	t.addJob(v, 1)
	t.backUp(v)

	behind := t.leaveBehind()
	t.setRetention(v, 10)
	v.job.keep.settle() // even after a warning, nothing may be deleted by the old rule
	for range 3 {
		t.backUp(v)
		t.checkBackups(v)
	}

	t.failOverTo(behind)
	t.sleep(servedTimeout)
	t.backUp(v)
	t.checkBackups(v)
}

func moreSnapshots(t *turn) {
	defer t.reconnect()
	v := t.volumes[0]
	t.setSchedule(v, v.data(), 1)
	t.sleep(time.Second)

	behind := t.leaveBehind()
	t.setSchedule(v, v.data(), 24)
	t.checkSnapshots(v, v.data(), clientTimeout)

	// Wrong clocks are the only way to the next hour that does not restart the node.
	t.failOverTo(behind)
	t.say("# the clocks are stepped by an hour")
	for _, m := range t.machines {
		m.Machine.SetSkew(time.Hour)
	}
	t.sleep(2 * time.Minute)
	t.checkSnapshots(v, v.data(), clientTimeout)
}

// recoverBehind loses all nodes but one that is behind, and recovers the cluster there.
func (t *turn) recoverBehind(survivor *machine) {
	t.desk = nil
	t.calm = false
	t.recoverOn(survivor)
}

func recoveryBehind(t *turn) {
	v := t.volumes[0]
	survivor := t.leaveBehind()
	t.setAccess(v, v.data(), noAccess)
	t.recoverBehind(survivor)
	t.followAdvice()

	// The cluster must have learned of the change too, or the next one would undo it.
	t.holdfast("volume", "set", v.name, "--reserve", "65MiB")
}

func recoveryWithoutSecret(t *turn) {
	v := t.volumes[0]
	t.addJob(v, 1)
	survivor := t.leaveBehind()
	t.setRetention(v, 10)
	for range 2 {
		t.backUp(v)
		t.checkBackups(v)
	}

	repository := t.path("second")
	t.site.Must(os.Mkdir(repository, 0o700))
	t.holdfast("backup", "set", v.name, "second", "--repository", repository, "--key-file", t.storeKey(), "--force")

	t.recoverBehind(survivor)
	t.sleep(noticeTime)
	t.backUp(v)
	t.checkBackups(v)
	t.holdfast("backup", "remove", v.name, "second")
}

func commandDuringRecovery(t *turn) {
	v := t.volumes[0]
	survivor := t.leaveBehind()
	t.setAccess(v, v.data(), noAccess)

	// A new owner changes the settings of every volume. The script gets through as soon as the
	// cluster has a leader again.
	var retrying sync.WaitGroup
	defer t.outside(retrying.Wait)
	retrying.Go(func() {
		t.take(step{action: action{do: func(t *turn) {
			args := []string{"user", "add", "script", "--token", "--role", "owner"}
			for began := time.Now(); time.Since(began) < time.Minute; t.sleep(time.Millisecond) {
				if len(t.machines) == 1 && t.execute("script#", survivor.Machine, survivor.File, "", args).ok {
					return
				}
			}
		}}})
	})
	t.recoverBehind(survivor)
}

func recoveryWithoutFinalization(t *turn) {
	v := t.volumes[0]
	survivor := t.leaveBehind()
	t.holdfast("node", "finalize-upgrade", "--yes")
	t.setAccess(v, v.data(), noAccess)
	t.recoverBehind(survivor)
	t.followAdvice()
	t.holdfast("volume", "set", v.name, "--reserve", "65MiB")
}

func revokedCertificate(t *turn) {
	defer t.reconnect()
	stolen := t.issue(adminCertificate)
	t.sleep(time.Second)
	behind := t.leaveBehind()
	t.withdraw(stolen)
	if stolen.everywhere {
		t.fail(ruleAccess, "the revocation has not warned about node %s", behind.Name)
	}

	t.desk = behind
	t.attackWith(stolen)
}

func removedNode(t *turn) {
	defer t.reconnect()
	behind := t.leaveBehind()
	stolen := t.machines[slices.IndexFunc(t.machines[3:], func(m *machine) bool { return m != behind })+3]
	id, err := identity.Load(identity.Dir(stolen.Dir))
	t.site.Must(err)
	credentials, err := id.Credentials()
	t.site.Must(err)

	t.discard(stolen)
	t.sleep(noticeTime)
	removal := t.holdfast("node", "remove", stolen.Name, "--force")
	if !strings.Contains(removal.errOut, "not confirmed") {
		t.fail(ruleAccess, "the removal has not warned about node %s", behind.Name)
	}

	var filesErr, commandErr error
	t.asProcess(t.guest, "# the thief calls node "+behind.Name, func(ctx context.Context) reply {
		dialer := link.Dialer{Creds: credentials}
		thief := peerapi.NewRemoteClient(behind.Name, "" /* by */, func(ctx context.Context) (net.Conn, error) {
			return dialer.Dial(ctx, behind.Peer, 0 /* node */, link.ProtoAPI)
		})
		defer thief.Close()

		_, filesErr = thief.Files(ctx, "v1", api.FileListOptions{Path: "/data"})
		result, err := thief.Do(ctx, cluster.Command{SetMaintenance: &cluster.SetMaintenance{On: true}})
		commandErr = errors.Join(err, result.Err())
		return reply{ok: true}
	})
	if filesErr == nil || commandErr == nil {
		t.fail(ruleAccess, "a removed node gets %v for files and %v for a command, want two errors",
			filesErr, commandErr)
	}
}

func nothingToChange(t *turn) {
	defer t.reconnect()
	v := t.volumes[0]
	behind := t.leaveBehind()
	t.setAccess(v, v.data(), noAccess)

	t.desk = behind
	t.calm = false
	t.setAccess(v, v.data(), readWrite)
	t.checkGuest(v, v.data(), clientTimeout)
}

func notFound(t *turn) {
	defer t.reconnect()
	behind := t.leaveBehind()
	t.holdfast("export", "add", "v1", "/new", "--client", guestAddress)

	t.desk = behind
	t.calm = false
	t.mustKnow(t.holdfast("export", "set", "v1", "/new", "--quota", "1GiB"), "export", "/new")
}

// cutOffNode asks a node that knows nothing for what only the others know.
func cutOffNode(t *turn) {
	leader, _ := t.leaders()
	cutOff := t.otherThan(leader)
	for _, m := range t.machines {
		t.setLink(cutOff, m, platformtest.Cut)
	}
	t.sleep(noticeTime)

	for _, command := range []string{
		"clients", "node list", "group list", "volume list", "export list", "user list", "cert list", "explain v1",
		"events", "config show",
	} {
		if t.on(cutOff, strings.Fields(command)...).inEffect() {
			t.fail(ruleTruth, "`holdfast %s` does not say that its output may be old", command)
		}
	}
}

func statusBehind(t *turn) {
	defer t.reconnect()
	behind := t.leaveBehind()
	t.issue(ownerToken)
	t.disturb(behind, 0)
	trustStatus(t)

	t.calm = false
	if t.holdfast("move", "v1", "--to", behind.Name).ok {
		t.fail(ruleStatus, "the volume was moved to node %s, which is behind", behind.Name)
	}
}

// newcomerBehind keeps a new node from ever receiving the cluster's log, so that it gets no vote.
func newcomerBehind(t *turn) {
	defer t.reconnect()
	_, t.desk = t.leaders()
	addNode(t)
	newcomer := t.machines[len(t.machines)-1]
	setLinks := func(link platformtest.Link) {
		for _, m := range t.machines {
			t.setLink(newcomer, m, link)
		}
	}

	setLinks(platformtest.Cut)
	t.sleep(time.Second)
	t.hang(newcomer)
	setLinks(platformtest.Normal)
	t.sleep(2 * noticeTime)
	trustStatus(t)
}

func oneBrokenLink(t *turn) {
	defer t.reconnect()
	_, leader := t.leaders()
	cutOff := t.otherThan(leader)
	t.say("# the link between the nodes %s and %s breaks", leader.Name, cutOff.Name)
	t.setLink(leader, cutOff, platformtest.Cut)

	t.calm = true
	t.desk = leader
	user := t.issue(ownerToken)
	t.sleep(2 * noticeTime)

	users, err := query(t, cutOff, func(ctx context.Context, c *client.Client) ([]api.User, error) {
		return c.Users(api.RequireCurrent(ctx))
	})
	if !slices.ContainsFunc(users, func(u api.User) bool { return u.Name == user.name }) {
		t.fail(ruleTruth, "node %s has not caught up (error: %v)", cutOff.Name, err)
	}
}

// isolatedNode leaves the rest to the advice, with which every story ends.
func isolatedNode(t *turn) { isolateNode(t) }

func lockAfterFailover(t *turn) {
	holdLock(t)
	leader, _ := t.leaders()
	t.say("# node %s loses its power", leader.Name)
	t.powerOff(leader)
	t.checkLock(t.volumes[0], servedTimeout)
}

// pulledCable is what people try first.
func pulledCable(t *turn) {
	leader, _ := t.leaders()
	t.say("# the cable of node %s is pulled for 2s", leader.Name)
	t.outside(func() { t.site.IsolateFor(leader.Node, 2*time.Second) })
	t.sleep(3 * time.Second)
	t.measureFailover()
}

// While a volume's members change, the new copy has no vote, and the old one may have the latest
// data. The status must see that the majority is lost, and no lost node may be replaced before the
// administrator has accepted that loss.
func TestMajorityLostDuringMove(t *testing.T) {
	tests := []struct {
		name   string
		layout layout
		// lose takes the majority from a volume, and returns that volume's name.
		lose func(*turn) string
	}{
		{"creation", threeWithDrives, createWithoutMajority},
		{"rebuild", fiveNodes, loseSecondDuringRebuild},
	}

	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			do := func(t *turn) {
				name := test.lose(t)
				t.sleep(2 * time.Minute) // until the nodes count as lost

				status, err := t.status(t.someDataNode())
				t.site.Must(err)
				for _, m := range t.machines {
					if m.lost && t.on(t.someDataNode(), "node", "replace", m.Name).ok {
						t.fail(ruleData, "node %s can be replaced, although volume %s needs it", m.Name, name)
					}
				}

				if warnings := strings.Join(status.Warnings(), "\n"); strings.Contains(warnings, "node replace") {
					t.fail(ruleAdvice, "the status advises to replace a node that %s needs:\n%s", name, warnings)
				}
				advises := func(alert api.Alert) bool { return alert.Volume == name && advisesRecovery(&alert) }
				if !slices.ContainsFunc(status.Alerts, advises) {
					t.fail(ruleAdvice, "the status names no way out for %s: %q", name, status.Warnings())
				}
			}
			if result := tell(t, script(test.layout, action{do: do})); result.rule != "" {
				t.Errorf("\n%v", result)
			}
		})
	}
}

// createWithoutMajority creates a volume while one node is lost and another lacks the disk. The
// latter becomes a member only later.
func createWithoutMajority(t *turn) string {
	lost, diskless := t.machines[0], t.machines[2]
	t.site.Must(t.bays[diskless.Node][1].drive.Unmount())
	t.disturb(diskless, 0)
	t.sleep(10 * time.Second) // until the node has reported that
	t.burn(lost)

	if t.createVolumeOn(smallDisk) != nil {
		t.fail(ruleTruth, "a volume without a majority was reported as ready")
	}
	t.repairDrives(diskless)
	return "v2"
}

// loseSecondDuringRebuild loses one copy of a volume, and another before the first has been
// replaced.
func loseSecondDuringRebuild(t *turn) string {
	v := t.volumes[0]
	status, err := t.status(t.someDataNode())
	t.site.Must(err)
	members := status.Volume(v.name).Members
	first, second, survivor := t.machineNamed(members[0]), t.machineNamed(members[1]), members[2]
	spare := t.someMachine(func(m *machine) bool { return !slices.Contains(members, m.Name) })

	t.burn(first)
	t.sleep(10 * time.Second)
	t.hang(spare) // so that its copy does not begin
	t.on(second, "volume", "set", v.name, "--nodes", strings.Join([]string{second.Name, survivor, spare.Name}, ","))
	t.burn(second)
	spare.SystemDisk.Release()

	// A recovery makes handles stale.
	v.recoverable = true
	v.data().files = withoutHandles(v.data().files)
	return v.name
}
