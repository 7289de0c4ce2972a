//go:build clients || kernels

package lab

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"holdfast/test/lab/work"
)

// idleLab has two Linux clients. The holder uses files and then idles or is cut off; the other
// client then works on the same files, and its longest wait is recorded.
type idleLab struct {
	t             *testing.T
	l             *Lab
	c             *Cluster
	holder, other *Guest
	cutAt         time.Time
}

const (
	idleFiles   = 3
	beyondLease = 2 * time.Minute
	// keptLock is held by the holder, and no other client requests it while the holder is away.
	// takenLock is requested by the other client.
	keptLock  = "/mnt/kept"
	takenLock = "/mnt/taken"
)

func newIdleLab(t *testing.T, delegations bool) *idleLab {
	l := ForTest(t)
	c, guests := startCluster(t, l, 2)
	if delegations {
		enableDelegations(t, c)
	}
	for _, g := range guests {
		mount(t, g, c.Export(), "4.2", "/mnt")
	}
	return &idleLab{t: t, l: l, c: c, holder: guests[0], other: guests[1]}
}

// use has the holder re-read and append to files in a new directory, often enough to get
// delegations where they are enabled.
func (x *idleLab) use(dir string) {
	x.t.Helper()
	fileStep(x.t, x.holder, work.FileStep{Path: dir, Do: "directory"}, "")
	for i := range idleFiles {
		conf := fmt.Sprint(dir, "/conf", i)
		log := fmt.Sprint(dir, "/log", i)
		fileStep(x.t, x.holder, work.FileStep{Path: conf, Do: "write", Size: 100}, "")
		for range 4 {
			fileStep(x.t, x.holder, work.FileStep{Path: conf, Do: "read"}, "")
			fileStep(x.t, x.holder, work.FileStep{Path: log, Do: "append", Size: 100}, "")
		}
	}
}

// earnDelegations has the holder read the files of use until they are delegated.
func (x *idleLab) earnDelegations(dir string) {
	x.t.Helper()
	awaitDelegations(x.t, x.c, idleFiles, func() {
		for i := range idleFiles {
			fileStep(x.t, x.holder, work.FileStep{Path: fmt.Sprint(dir, "/conf", i), Do: "read"}, "")
		}
	})
}

// visit has the other client list a directory and, with edit, change and remove its files.
func (x *idleLab) visit(dir, when string, edit bool) {
	x.t.Helper()
	steps := []work.FileStep{{Path: dir, Do: "list"}}
	for i := 0; edit && i < idleFiles; i++ {
		for _, name := range []string{"/conf", "/log"} {
			path := fmt.Sprint(dir, name, i)
			steps = append(steps, work.FileStep{Path: path, Do: "append", Size: 1},
				work.FileStep{Path: path, Do: "remove"})
		}
	}

	var longest time.Duration
	for _, step := range steps {
		began := time.Now()
		outcome := fileStep(x.t, x.other, step, "")
		longest = max(longest, time.Since(began))
		if want := int64(idleFiles * 500); step.Do == "list" && outcome.Size != want {
			x.t.Errorf("%s: the listing shows %d bytes, want %d", when, outcome.Size, want)
		}
	}
	x.t.Logf("%s: the longest wait is %v", when, longest.Round(time.Millisecond))
}

// move transfers leadership to the next node.
func (x *idleLab) move() {
	x.t.Helper()
	leader := awaitHealthy(x.t, x.c)
	next := (slices.Index(x.c.Nodes, leader) + 1) % len(x.c.Nodes)
	command(x.t, leader, "move", clusterVolume, "--to", x.c.Nodes[next].Name)
}

// killAndVisit kills the leader, and visits a directory during the failover.
func (x *idleLab) killAndVisit(dir, when string) {
	x.t.Helper()
	heal, err := x.c.Lose(x.t.Context(), awaitHealthy(x.t, x.c), LossKill)
	if err != nil {
		x.t.Fatal(err)
	}

	x.visit(dir, when, true /* edit */)
	if err := heal(); err != nil {
		x.t.Fatal(err)
	}
}

// lock performs a whole-file lock step, whose result must be errno.
func (x *idleLab) lock(guest *Guest, file, action, errno string) {
	x.t.Helper()
	// After a long outage, the client's TCP is slow to retransmit.
	ctx, cancel := context.WithTimeout(x.t.Context(), longWait)
	defer cancel()

	var outcome work.LockOutcome
	if err := guest.Run(ctx, "lock", work.LockStep{File: file, Do: action, Kind: "w"}, &outcome); err != nil {
		x.t.Fatal(err)
	}
	if outcome.Errno != errno {
		x.t.Errorf("%s: %s of %s: got %q, want %q", guest.Name, action, file, outcome.Errno, errno)
	}
}

// lockAndCut has the holder lock files that it has opened often, and cuts it off.
func (x *idleLab) lockAndCut(files ...string) {
	x.t.Helper()
	for _, file := range files {
		for range 4 {
			fileStep(x.t, x.holder, work.FileStep{Path: file, Do: "append", Size: 1}, "")
		}
		x.lock(x.holder, file, "fcntl", "")
	}

	if err := x.l.Net.Cut(x.holder.Name); err != nil {
		x.t.Fatal(err)
	}
	x.cutAt = time.Now()
}

// reconnect ends the isolation, and checks that the holder still has keptLock.
func (x *idleLab) reconnect() {
	x.t.Helper()
	if err := x.l.Net.Reconnect(x.holder.Name); err != nil {
		x.t.Fatal(err)
	}
	x.t.Logf("the holder was isolated for %v", time.Since(x.cutAt).Round(time.Second))

	fileStep(x.t, x.holder, work.FileStep{Path: "/mnt", Do: "space"}, "")
	x.lock(x.holder, keptLock, "write", "")
	x.lock(x.holder, keptLock, "fsync", "")
	x.lock(x.other, keptLock, "fcntl", "EAGAIN")
}

// TestIdleClientDelaysNoOther checks the guarantee for default settings. Whatever happens to the
// leader, an idle or unreachable client holds nothing that others must wait for, and loses only
// the lock that another client requests.
func TestIdleClientDelaysNoOther(t *testing.T) {
	t.Parallel()
	idle := newIdleLab(t, false /* delegations */)
	idle.use("/mnt/a")
	idle.move()
	idle.visit("/mnt/a", "idle, leader moved", true /* edit */)

	idle.use("/mnt/b")
	idle.killAndVisit("/mnt/b", "idle, leader killed")

	for _, dir := range []string{"/mnt/c", "/mnt/d", "/mnt/e"} {
		idle.use(dir)
	}
	idle.lockAndCut(keptLock, takenLock)
	awaitDelegations(t, idle.c, 0)

	idle.visit("/mnt/c", "cut off", true /* edit */)
	idle.move()
	idle.visit("/mnt/d", "cut off, leader moved", true /* edit */)
	idle.killAndVisit("/mnt/e", "cut off, leader killed")
	idle.lock(idle.other, takenLock, "fcntl", "EAGAIN") // no visit has waited for the lease to expire

	time.Sleep(beyondLease)
	idle.lock(idle.other, takenLock, "fcntl", "")
	idle.reconnect()
	idle.lock(idle.holder, takenLock, "write", "")
	idle.lock(idle.holder, takenLock, "fsync", "EIO")
}

// TestIdleDelegationHolder checks the guarantees that still apply with delegations: a planned move
// and a listing do not make any client wait for the holder, and its delegations and locks survive
// an outage.
func TestIdleDelegationHolder(t *testing.T) {
	t.Parallel()
	idle := newIdleLab(t, true /* delegations */)
	idle.use("/mnt/a")
	idle.earnDelegations("/mnt/a")
	idle.move()
	awaitDelegations(t, idle.c, 0) // the move has recalled them
	idle.visit("/mnt/a", "idle, leader moved", true /* edit */)

	idle.use("/mnt/b")
	idle.earnDelegations("/mnt/b")
	idle.lockAndCut(keptLock)
	awaitDelegations(t, idle.c, idleFiles)
	idle.visit("/mnt/b", "cut off", false /* edit */)
	awaitDelegations(t, idle.c, idleFiles) // the listing has not waited for them to be revoked

	time.Sleep(beyondLease)
	fileStep(t, idle.other, work.FileStep{Path: keptLock, Do: "size"}, "")
	idle.reconnect()
}
