package life

import (
	"cmp"
	"path/filepath"
	"slices"
	"time"

	"holdfast/internal/base/platform/platformtest"
	"holdfast/internal/wire/nfsclient"
	"holdfast/test/nodetest"
)

// A fault lasts until it ends by itself, or until the administrator is told to repair it.
var faults = []action{
	{name: "kill a node", weight: 6, do: killNode},
	{name: "cut a node's power", weight: 5, do: cutPower},
	{name: "cut the site's power", weight: 1, do: cutSitePower},
	{name: "pause a node", weight: 3, do: pauseNode},
	{name: "fail over after a hiccup", weight: 1, alone: true, do: failOverAfterHiccup},
	{name: "break a link", weight: 5, do: breakLink},
	{name: "isolate a node", weight: 2, do: isolateNode},
	{name: "hang a system disk", weight: 6, do: hangSystemDisk},
	{name: "fill a disk", weight: 2, do: fillDisk},
	{name: "step a clock", weight: 3, do: stepClock},
	{name: "break the fencing", weight: 1, do: breakFencing},
	{name: "end the faults of a node", weight: 12, do: endFaults},
	{name: "let time pass", weight: 5, alone: true, do: letTimePass},
	{name: "lose a machine", weight: 1, alone: true, do: loseMachine},
	{name: "lose all but one machine", weight: 1, alone: true, do: loseAllButOne},
}

func killNode(t *turn) {
	m := t.someNode()
	if m == nil {
		return
	}

	t.say("%s# kill -9 $(pidof holdfast)", m.Name)
	t.superviseNodes()
	m.up = false
	t.site.Kill(m.Node)
	t.disturb(m, 0)

	t.sleep(pick(t.rng, []time.Duration{100 * time.Millisecond, 2 * time.Second}))
	if !m.off {
		t.start(m)
	}
}

// powerOff cuts the power of machines at the same moment.
func (t *turn) powerOff(machines ...*machine) {
	t.superviseNodes()

	var nodes []*nodetest.Node
	for _, m := range machines {
		if !m.up {
			m.Machine.PowerOff()
		}
		nodes = append(nodes, m.Node)
		m.up = false
		m.off = true
		t.disturb(m, 0)
	}
	t.site.PowerOff(nodes...)
}

func cutPower(t *turn) {
	if m := t.someNode(); m != nil {
		t.say("# node %s loses its power", m.Name)
		t.powerOff(m)
	}
}

func cutSitePower(t *turn) {
	t.say("# the site loses its power")
	t.powerOff(t.machines...)
	t.startAll()
}

// startAll starts the machines one after the other, in any order.
func (t *turn) startAll() {
	all := slices.Clone(t.machines)
	t.rng.Shuffle(len(all), func(i, j int) { all[i], all[j] = all[j], all[i] })
	for _, m := range all {
		t.start(m)
		t.sleep(pick(t.rng, []time.Duration{0, 100 * time.Millisecond, time.Second}))
	}
}

func pauseNode(t *turn) {
	m := t.someNode()
	if m == nil {
		return
	}

	duration := pick(t.rng, []time.Duration{200 * time.Millisecond, time.Second, 3 * time.Second, 8 * time.Second})
	t.say("%s# kill -STOP $(pidof holdfast); sleep %g; kill -CONT $(pidof holdfast) &", m.Name, duration.Seconds())
	m.Pause(duration)
	t.disturb(m, duration)
}

// failOverAfterHiccup disturbs a calm cluster once, and then measures a failover.
func failOverAfterHiccup(t *turn) {
	if t.layout.name != threeNodes.name || t.grown || len(t.machines) != len(t.layout.roles) {
		return
	}
	t.followAdvice()
	if slices.ContainsFunc(t.machines, func(m *machine) bool { return m.troubled }) {
		return
	}
	t.sleep(time.Until(t.lastFault.Add(calmTime)))

	victim := t.someNode()
	duration := pick(t.rng, []time.Duration{300 * time.Millisecond, 2 * time.Second})
	if t.oneIn(2) {
		t.say("# node %s is paused for %v", victim.Name, duration)
		victim.Pause(duration)
		t.sleep(duration)
	} else {
		t.say("# the cable of node %s is pulled for %v", victim.Name, duration)
		t.outside(func() { t.site.IsolateFor(victim.Node, duration) })
	}
	t.sleep(3 * time.Second)
	t.measureFailover()
}

// calmTime is how long a cluster may take to forget earlier faults.
const calmTime = 90 * time.Second

// measureFailover freezes the first volume's leader, and fails if clients wait too long.
func (t *turn) measureFailover() {
	v := t.volumes[0]
	leader, _ := t.leaders()
	if leader == nil {
		t.fail(ruleStatus, "%s has no leader 3s after a hiccup", v.name)
	}

	var waited time.Duration
	t.say("# node %s freezes while a client writes", leader.Name)
	err := t.asAuditor(v.address, v.data().path, servedTimeout, func(s session) error {
		file, err := s.Open(s.ctx, s.Root(), "probe", nfsclient.OpenOptions{Create: nfsclient.Unchecked})
		if err != nil {
			return err
		}

		began := time.Now()
		leader.Pause(servedTimeout)
		err = file.Write(s.ctx, []byte{1}, 0)
		waited = time.Since(began)
		return err
	})
	t.disturb(leader, servedTimeout)

	if err != nil || waited > nodetest.FailoverLimit {
		t.fail(ruleWait, "a client of %s waited %v for a failover (error: %v)", v.name, waited, err)
	}
}

func breakLink(t *turn) {
	from := t.someNode()
	to := t.someMachine(func(m *machine) bool { return m != from })
	if to == nil {
		return
	}

	if t.oneIn(3) {
		t.say("# the packets from node %s to node %s are lost", from.Name, to.Name)
		from.Machine.SetLinkTo(platformtest.Cut, to.Machine)
		t.broken[[2]*machine{from, to}] = true
	} else {
		t.say("# the link between the nodes %s and %s breaks", from.Name, to.Name)
		t.setLink(from, to, platformtest.Cut)
	}
	t.disturb(from, 0)
	t.disturb(to, 0)
}

// setLink changes both directions of the link between two machines.
func (t *turn) setLink(a, b *machine, link platformtest.Link) {
	if a == b {
		return
	}

	a.Machine.SetLink(link, b.Machine)
	t.broken[[2]*machine{a, b}] = link == platformtest.Cut
	t.broken[[2]*machine{b, a}] = link == platformtest.Cut
}

func isolateNode(t *turn) {
	m := t.someNode()
	if m == nil || len(t.machines) == 1 {
		return
	}

	// Clients and administrators can still reach it, which is more dangerous than a pulled cable.
	t.say("# node %s loses its links to all other nodes", m.Name)
	for _, other := range t.machines {
		t.setLink(m, other, platformtest.Cut)
	}
	t.disturb(m, 0)
}

func hangSystemDisk(t *turn) {
	if m := t.someNode(); m != nil {
		t.hang(m)
	}
}

// hang keeps a node behind in the cluster's log, while it keeps up with its volumes.
func (t *turn) hang(m *machine) {
	t.say("# the disk that holds the cluster's log on node %s hangs", m.Name)
	m.SystemDisk.Hang()
	t.disturb(m, 0)
}

func fillDisk(t *turn) {
	m := t.someDataNode()
	if m == nil {
		return
	}

	// A large disk gets its warnings long before it is down to the reserve.
	if t.oneIn(4) {
		percent := pick(t.rng, []uint64{85, 95})
		t.say("# another program fills the disk of node %s to %d %%", m.Name, percent)
		m.Disk.Crowd(percent)
		t.disturb(m, 0)
		return
	}

	// Less than the reserve stops growth, and less than 32 MiB stops everything.
	free := pick(t.rng, []uint64{16 << 20, 48 << 20, 100 << 20})
	t.say("# another program fills the disk of node %s, until %d MiB are free", m.Name, free>>20)
	m.Disk.Resize(nodetest.Usage(filepath.Join(m.Dir, "volumes")) + free)
	t.disturb(m, 0)
}

// maxSkew is the largest error of a clock.
const maxSkew = 3 * day

func stepClock(t *turn) {
	m := t.someNode()
	if m == nil {
		return
	}

	skew := pick(t.rng, []time.Duration{3 * time.Second, 20 * time.Minute, 3 * time.Hour, maxSkew})
	if t.oneIn(2) {
		skew = -skew
	}
	t.say("# the clock of node %s is stepped, and is now wrong by %v", m.Name, skew)
	m.Machine.SetSkew(skew)
	t.disturb(m, 0)
}

func breakFencing(t *turn) {
	if t.isPair() {
		t.say("# the fencing devices stop responding")
		t.fencingBroken = true
	}
}

// endFaults stands for the many faults that end before anyone looks.
func endFaults(t *turn) {
	troubled := slices.DeleteFunc(slices.Clone(t.machines), func(m *machine) bool { return !m.troubled || m.lost })
	if len(troubled) == 0 {
		return
	}

	m := pick(t.rng, troubled)
	t.say("# the disks and the links of node %s work again", m.Name)
	m.SystemDisk.Release()
	m.Disk.Resize(0)
	t.repairDrives(m)
	t.emptyDrives(m)
	for _, other := range t.machines {
		t.setLink(m, other, platformtest.Normal)
	}
	t.start(m)
}

// maxDays limits the days that pass in a story. A node that misses the renewal of its certificate
// for longer needs more than the status can say.
const maxDays = 55

// letTimePass shuts the site down until a schedule or a certificate is due. Running through weeks
// would take hours.
func letTimePass(t *turn) {
	days := pick(t.rng, []int{0, 0, 0, 0, 1, 8, 25})
	if t.daysPassed+days > maxDays {
		days = 0
	}
	t.daysPassed += days
	t.shutDownFor(time.Duration(days)*day + time.Hour)
}

// shutDownFor stops all nodes and clients, and starts the nodes again after some time.
func (t *turn) shutDownFor(duration time.Duration) {
	for _, v := range t.volumes {
		v.dropLock()
	}
	t.superviseNodes()
	for _, m := range t.machines {
		t.stop(m)
	}
	if t.mirror != nil {
		t.mirror.site.MustStop(t.mirror.machine.Node)
	}

	t.say("# %v pass", duration)
	t.sleep(duration)

	if t.mirror != nil {
		t.mirror.site.Start(t.mirror.machine.Node)
	}
	t.startAll()
	t.sleep(2 * time.Second) // for the schedules
}

// loseMachine destroys a machine while the status says that this is safe.
func loseMachine(t *turn) {
	if len(t.layout.roles) < 3 || len(t.site.Nodes) >= maxMachines {
		return
	}

	t.followAdvice()
	t.burn(t.someNode())
}

// burn destroys a machine.
func (t *turn) burn(m *machine) {
	t.say("# node %s burns down", m.Name)
	t.powerOff(m)
	m.lost = true
}

// loseAllButOne destroys all other machines, perhaps while the survivor is behind in the cluster's
// log, and recovers the cluster there.
func loseAllButOne(t *turn) {
	if t.layout.name != threeNodes.name && t.layout.name != twoAndWitness.name {
		return
	}
	if len(t.site.Nodes) > len(t.layout.roles) {
		return // the survivor might lack a copy
	}

	t.followAdvice()
	survivor := t.someDataNode()
	if t.oneIn(2) && !t.calm {
		t.hang(survivor)
		changeAccess(t)
		t.release()
	}
	t.recoverOn(survivor)
}

// recoverOn destroys all machines but one, recovers the cluster there, and adds new ones.
func (t *turn) recoverOn(survivor *machine) {
	t.sleep(time.Second) // until its copies have everything
	others := slices.DeleteFunc(slices.Clone(t.machines), func(m *machine) bool { return m == survivor })
	t.say("# all nodes but %s burn down", survivor.Name)
	t.powerOff(t.machines...)
	for _, m := range others {
		m.lost = true
	}
	t.machines = []*machine{survivor}

	// A recovery makes handles stale. A change that has not reached the volume may be lost.
	for _, v := range t.volumes {
		v.dropLock()
		for _, e := range v.exports {
			e.files = withoutHandles(e.files)
			e.guest.configured = slices.Clone(e.guest.inForce)
		}
	}

	t.start(survivor)
	t.sleep(5 * time.Second)
	calm := t.calm
	t.calm = true
	t.on(survivor, "recover", "--yes", "--force")
	// A witness is refused until there are two data nodes.
	slices.SortStableFunc(others, func(a, b *machine) int { return cmp.Compare(a.Role, b.Role) })
	for _, m := range others {
		t.join(t.on(survivor, "node", "add", "--role", string(m.Role), "-o", "json"), m.Role)
	}
	t.calm = calm
}
