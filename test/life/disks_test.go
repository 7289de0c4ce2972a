package life

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"holdfast/client"
	"holdfast/client/api"
	"holdfast/internal/storage/datadir"
	"holdfast/test/nodetest"
)

// diskActions apply only to layouts with drives.
var diskActions = []action{
	{name: "move a volume to another disk", weight: 6, do: changeDisk},
	{name: "hang a disk", weight: 4, do: hangDrive},
	{name: "fail a disk", weight: 3, do: failDrive},
	{name: "fill a named disk", weight: 2, do: fillDrive},
	{name: "unmount a disk", weight: 3, do: unmountDrive},
	{name: "mount the disks late", weight: 2, alone: true, do: mountLate},
	{name: "swap two disks", weight: 2, alone: true, do: swapDrives},
	{name: "replace a dead disk", weight: 2, alone: true, do: replaceDrive},
	{name: "change settings beside a hung disk", weight: 2, alone: true, do: changeBesideHungDrive},
}

const (
	bigDisk   = "big"
	smallDisk = "small"
)

// A bay is a place in which a node expects a drive.
type bay struct {
	// name is the disk's name. That of a fast part is its mount point.
	name       string
	mountPoint string
	drive      *nodetest.Drive
}

// installDrives gives a machine a disk with a fast part, and one without.
func installDrives(n *nodetest.Node) []*bay {
	big, small, ssd := n.Dir+"-big", n.Dir+"-small", n.Dir+"-ssd"
	n.Configure(
		fmt.Sprintf("disks: {%s: %s, %s: %s}", bigDisk, big, smallDisk, small),
		fmt.Sprintf("fast: {%s: %s}", bigDisk, ssd))

	return []*bay{
		{name: bigDisk, mountPoint: big, drive: n.NewDrive(big)},
		{name: smallDisk, mountPoint: small, drive: n.NewDrive(small)},
		{name: ssd, mountPoint: ssd, drive: n.NewDrive(ssd)},
	}
}

// someBay returns a bay of a running data node whose drive is in place, or nil.
func (t *turn) someBay() (*machine, *bay) {
	m := t.someDataNode()
	if m == nil {
		return nil, nil
	}

	// The first use of a name takes whatever is there, so nothing happens to a node that is new.
	chosen := pick(t.rng, t.bays[m.Node])
	_, err := os.Stat(filepath.Join(chosen.mountPoint, "lock"))
	if chosen.drive.MountPoint() != chosen.mountPoint || err != nil {
		return nil, nil
	}
	return m, chosen
}

func changeDisk(t *turn) {
	if v := t.useVolume(); v != nil {
		t.onVolume(v, "volume", "set", v.name, "--disk", pick(t.rng, []string{bigDisk, smallDisk, ""}))
	}
}

// probeTime is how much later than other faults the status may notice one of an idle disk.
const probeTime = time.Second

func hangDrive(t *turn) {
	if m, b := t.someBay(); b != nil {
		t.hangIn(m, b)
	}
}

func (t *turn) hangIn(m *machine, b *bay) {
	t.say("# %s of node %s hangs", b.mountPoint, m.Name)
	b.drive.Hang()
	t.disturb(m, probeTime)
}

func failDrive(t *turn) {
	if m, b := t.someBay(); b != nil {
		t.say("# %s of node %s fails, and loses what was not flushed", b.mountPoint, m.Name)
		t.site.Must(b.drive.Fail())
		t.disturb(m, 0)
	}
}

func fillDrive(t *turn) {
	m, b := t.someBay()
	if b == nil {
		return
	}

	free := pick(t.rng, []uint64{16 << 20, 48 << 20, 100 << 20})
	t.say("# another program fills %s of node %s, until %d MiB are free", b.mountPoint, m.Name, free>>20)
	used := nodetest.Usage(filepath.Join(b.mountPoint, datadir.Volumes))
	b.drive.Resize(used + nodetest.Usage(filepath.Join(b.mountPoint, datadir.FastParts)) + free)
	t.disturb(m, 0)
}

func unmountDrive(t *turn) {
	if m, b := t.someBay(); b != nil {
		t.say("%s# umount --lazy %s", m.Name, b.mountPoint)
		t.site.Must(b.drive.Unmount())
		t.disturb(m, 0)
	}
}

// mountLate starts the whole site before its disks are there. No command may be needed afterward.
func mountLate(t *turn) {
	t.followAdvice()
	t.say("# the site loses its power, and its disks will be mounted late")
	t.powerOff(t.machines...)
	for _, m := range t.machines {
		for _, b := range t.bays[m.Node] {
			t.site.Must(b.drive.Unmount())
		}
	}

	t.startAll()
	t.sleep(pick(t.rng, []time.Duration{0, time.Second, 20 * time.Second}))
	for _, m := range t.machines {
		t.repairDrives(m)
	}

	status, err := t.status(t.someDataNode())
	if err == nil && slices.ContainsFunc(status.Alerts, func(a api.Alert) bool { return a.Code == "disk-failed" }) {
		t.fail(ruleStatus, "disks that have been mounted are not used: %q", status.Warnings())
	}
}

// swapDrives has two disks change places in a reboot. The administrator takes one for dead.
func swapDrives(t *turn) {
	t.followAdvice()
	m := t.someDataNode()
	bays := slices.Clone(t.bays[m.Node])
	t.rng.Shuffle(len(bays), func(i, j int) { bays[i], bays[j] = bays[j], bays[i] })
	t.swapAndChange(m, bays[0], bays[1], pick(t.rng, []api.DiskAction{api.DiskAdd, api.DiskReplace}))
}

func (t *turn) swapAndChange(m *machine, first, second *bay, action api.DiskAction) {
	t.say("# node %s reboots, and %s and %s change places", m.Name, first.mountPoint, second.mountPoint)
	t.powerOff(m)
	t.site.Must(first.drive.Unmount(), second.drive.Unmount())
	t.site.Must(first.drive.Mount(second.mountPoint), second.drive.Mount(first.mountPoint))
	t.start(m)
	t.sleep(5 * time.Second)

	mark := filepath.Join(first.mountPoint, datadir.DiskMark)
	before, _ := os.ReadFile(mark) // a new node may not have marked it yet
	result := t.changeDiskOf(m, first, action, true /* force */)
	after, _ := os.ReadFile(mark)
	if result.ok || !bytes.Equal(before, after) {
		t.fail(ruleData, "node %s has taken over %s in place of %s", m.Name, second.name, first.name)
	}
}

// changeDiskOf adds or replaces a disk, with the command or as the page does.
func (t *turn) changeDiskOf(m *machine, b *bay, action api.DiskAction, force bool) reply {
	if t.oneIn(2) {
		return t.on(m, "node", "disk", string(action), b.name, fmt.Sprint("--force=", force))
	}

	what := fmt.Sprintf("%s disk %s of node %s", action, b.name, m.Name)
	return t.request(m, what, func(ctx context.Context, c *client.Client) error {
		_, err := c.ChangeDisk(ctx, m.Name, api.DiskRequest{Action: action, Name: b.name, Force: force})
		return err
	})
}

// replaceDrive destroys a disk while the status says that this is safe, and follows the manual.
func replaceDrive(t *turn) {
	if t.layout.copies == 1 {
		return
	}
	t.followAdvice()
	m, b := t.someBay()
	if b == nil || t.fencingBroken {
		return
	}

	t.say("# %s of node %s dies, and the administrator mounts an empty disk there", b.mountPoint, m.Name)
	t.site.Must(b.drive.Fail())
	t.disturb(m, 0)
	t.sleep(noticeTime)
	t.site.Must(b.drive.Unmount())
	b.drive = m.NewDrive(b.mountPoint)

	// The command is refused while a volume has no leader, as after the loss of its last one.
	for began := time.Now(); !t.changeDiskOf(m, b, api.DiskReplace, false /* force */).ok; t.sleep(10 * time.Second) {
		if isMarked(b) {
			break // there was only a warning
		}
		if time.Since(began) > adviceTimeout {
			t.fail(ruleAdvice, "disk %s of node %s cannot be replaced", b.name, m.Name)
		}
		t.repairAll()
	}
	t.followAdvice()
}

// isMarked reports whether a node has marked the drive in a bay.
func isMarked(b *bay) bool {
	_, err := os.Stat(filepath.Join(b.mountPoint, datadir.DiskMark))
	return err == nil
}

// repairAll ends the faults that only show when something is written.
func (t *turn) repairAll() {
	t.superviseNodes()
	for _, m := range t.machines {
		m.SystemDisk.Release()
		m.Disk.Resize(0)
		t.emptyDrives(m)
		t.start(m)
	}
}

// changeBesideHungDrive hangs a disk on the leader of the first volume that this volume does not
// use, and deletes another volume. The first must go on following its settings.
func changeBesideHungDrive(t *turn) {
	t.followAdvice()
	if slices.ContainsFunc(t.machines, func(m *machine) bool { return m.troubled }) {
		return
	}
	status, err := t.status(t.someDataNode())
	v := t.volumes[0]
	if err != nil || !isOK(&status) || len(status.Volume(v.name).MovingFrom) > 0 {
		return
	}

	live := status.Volume(v.name)
	leader := t.machineNamed(live.Leader)
	unused := t.bays[leader.Node][0]
	if live.Disk == bigDisk {
		unused = t.bays[leader.Node][1]
	}
	t.hangIn(leader, unused)

	if len(t.volumes) > 1 && t.oneIn(2) {
		t.delete(t.volumes[1])
	}
	t.sleep(pick(t.rng, []time.Duration{0, time.Second, 10 * time.Second}))

	// A node of a pair stops if that lets the other one serve more volumes.
	result := t.setAccess(v, v.data(), pick(t.rng, []access{noAccess, readWrite}))
	notInEffect := !result.ok || strings.Contains(result.errOut, "do not see it yet")
	if notInEffect && !t.isPair() {
		t.fail(ruleAccess, "a hung disk keeps the settings of %s from taking effect: %s", v.name, result.errOut)
	}
	t.checkGuest(v, v.data(), clientTimeout)

	// The settings also reach a leader by other ways than a new volume does.
	if t.isPair() || t.createdVolumes >= maxVolumes {
		return
	}
	created := t.createVolumeOn("" /* the data directory */)
	if created == nil || t.write(created, created.data(), servedTimeout) != nil {
		t.fail(ruleAccess, "a hung disk keeps a new volume on another disk from being served")
	}
}

// repairDrives mounts each drive of a machine afresh in its own place, unless it works there.
func (t *turn) repairDrives(m *machine) {
	m.Drives.ReleaseAll()

	var misplaced []*bay
	for _, b := range t.bays[m.Node] {
		if b.drive.Fails() || b.drive.MountPoint() != b.mountPoint {
			t.site.Must(b.drive.Unmount())
			misplaced = append(misplaced, b)
		}
	}
	for _, b := range misplaced {
		t.say("%s# mount %s", m.Name, b.mountPoint)
		t.site.Must(b.drive.Mount(b.mountPoint))
		t.disturb(m, 0)
	}
}

// emptyDrives deletes the files of the program that has filled a machine's drives.
func (t *turn) emptyDrives(m *machine) {
	for _, b := range t.bays[m.Node] {
		b.drive.Resize(0)
	}
}

func (t *turn) hasLimitedDrive(m *machine) bool {
	return slices.ContainsFunc(t.bays[m.Node], func(b *bay) bool { return b.drive.Limited() })
}

// deleteKept deletes the contents of the directories that a node's status calls unused.
func (t *turn) deleteKept(m *machine) {
	status, err := query(t, m, func(ctx context.Context, c *client.Client) (api.Status, error) {
		return c.BriefStatus(ctx, true /* local */)
	})
	if err != nil || status.NodeNamed(m.Name) == nil {
		return
	}

	for _, fault := range status.NodeNamed(m.Name).Faults {
		if fault.Kind != api.FaultKept {
			continue
		}
		for word := range strings.FieldsSeq(fault.Detail) {
			if dir := strings.TrimSuffix(word, ","); filepath.IsAbs(dir) {
				t.say("%s# rm -r %s", m.Name, dir)
				t.site.Must(os.RemoveAll(dir))
			}
		}
	}
}
