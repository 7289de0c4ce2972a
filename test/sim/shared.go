package sim

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"strings"
	"syscall"
	"time"

	"go.etcd.io/raft/v3/raftpb"

	"holdfast/internal/nfs/gateway"
	"holdfast/internal/raft/durable"
	"holdfast/internal/server/capacity"
	"holdfast/internal/server/peerreport"
	"holdfast/internal/storage/vfs"
	"holdfast/internal/storage/vfs/simdisk"
	"holdfast/internal/storage/wal"
)

// This file simulates several volumes that share and fill the disks of the same machines. Each
// volume is a World with its own clients, and the worlds are interleaved by simulated time. As in
// package volumeserver, package capacity divides a disk between them and handles a full disk.

// diskScale is the factor by which disks appear larger to package capacity than they are. This
// keeps its sizes realistic while little data is needed to fill a disk.
const diskScale = 1024

// Actual sizes of a shared disk.
const (
	sharedBytes   = 8 << 20
	sharedReserve = 512 << 10
	// sharedRetain is how much each log would retain on its own for an absent member. Together, the
	// logs would fill the disk.
	sharedRetain = 2 << 20
	sharedInodes = 64 << 10
	// fewInodes is the inode count of a disk that runs out of inodes before bytes. crowdedInodes is
	// how many of them other programs use.
	fewInodes     = 2600
	crowdedInodes = 1720
	// mostCrowded is the maximum number of bytes that other programs use. The rest is enough for
	// the reserve and the minimum logs of all volumes.
	mostCrowded = sharedBytes / 16 * 11
)

// errFull is the error from a full disk.
var errFull = fmt.Errorf("sim: %w", syscall.ENOSPC)

// sharedDisk is a machine's disk and the machine's availability.
type sharedDisk struct {
	*simdisk.Disk
	rack     *rack
	node     uint64
	capacity capacity.Disk
	inodes   uint64
	objects  uint64 // objects of all volumes; each is a file on a real disk
	crowd    struct {
		files uint64
		bytes int64
	} // used by other programs
	// started is set while the process runs, for all volumes. awayUntil is when the machine
	// returns.
	started   bool
	awayUntil int64
	// prepared is set if there was enough space to reserve some for the next start.
	prepared bool
	// pause blocks the worker that is currently using the disk. It is nil if there is none.
	pause func(time.Duration) bool
	// stolen is the space that another program has taken.
	stolen int64
	// outgrown is set once what was written while the machine was down has exhausted the disk.
	outgrown bool
}

func newSharedDisk(r *rack, node uint64, inodes uint64) *sharedDisk {
	d := &sharedDisk{Disk: simdisk.New(r.worlds[0].stream("disk", node).Uint64()), rack: r, node: node, inodes: inodes}
	d.SetTornSectors(false)
	d.SetCapacity(sharedBytes)
	d.capacity = capacity.Disk{
		Data: "/node", Log: quiet, FS: scaledFS{d.Disk}, Pause: d.wait,
		MeasureSpace: func(string) (free, total uint64, err error) {
			free, total, err = d.Space("/")
			return free * diskScale, total * diskScale, err
		},
		MeasureInodes: func(string) (free, total uint64) {
			used := d.Files() + d.objects + d.crowd.files
			return d.inodes - min(used, d.inodes), d.inodes
		},
	}
	return d
}

// scaledFS preallocates less space than requested.
type scaledFS struct{ vfs.FS }

type scaledFile struct{ vfs.File }

func (fs scaledFS) Create(name string) (vfs.File, error) {
	f, err := fs.FS.Create(name)
	if err != nil {
		return nil, err
	}
	return scaledFile{f}, nil
}

func (f scaledFile) Preallocate(off, length int64) error {
	return f.File.Preallocate(off/diskScale, length/diskScale)
}

// processes returns the volumes' processes on the machine, which are one process in reality.
func (d *sharedDisk) processes() []*serverProcess {
	var all []*serverProcess
	for _, w := range d.rack.worlds {
		if l := w.byID[d.node].up; l != nil && l.log != nil && l.manual != nil {
			all = append(all, l)
		}
	}
	return all
}

// tooSmall reports whether the volumes have outgrown this disk but not another, which can happen
// while its machine is down. The disk is full and would be below the reserve even with the shortest
// logs.
func (d *sharedDisk) tooSmall() bool {
	const leastLog = 4 * 32 << 10 // segments
	free, _, _ := d.Space("/")    // cannot fail
	room := int64(free) + d.stolen
	if room >= sharedReserve/4 {
		return false
	}
	for _, l := range d.processes() {
		st := l.log.Stats()
		room += max(st.DiskBytes()-leastLog, 0)
	}
	return room < sharedReserve && d.smaller()
}

// smaller reports whether another machine has more space for the volumes.
func (d *sharedDisk) smaller() bool {
	return slices.ContainsFunc(d.rack.worlds[0].first, func(id uint64) bool {
		return d.rack.disks[id].crowd.bytes < d.crowd.bytes
	})
}

// describe summarizes the disk's usage.
func (d *sharedDisk) describe() string {
	var b strings.Builder
	free, total, _ := d.Space("/") // cannot fail
	files, _ := d.capacity.MeasureInodes("")
	fmt.Fprintf(&b, " disk of %d KiB with %d free, %d inodes free, %d taken by others", total>>10, free>>10, files, d.stolen>>10)
	for _, l := range d.processes() {
		st, objects := l.log.Stats(), int64(0)
		for _, bytes := range l.n.store.account.objects {
			objects += bytes
		}
		fmt.Fprintf(&b, ", volume %d: %d segments and %d spares of %d KiB, entries %d to %d, files of %d KiB", l.w.number, st.Segments, st.Spares, st.SegmentBytes/int64(st.Segments)>>10, st.FirstIndex, st.LastIndex, objects>>10)
	}
	return b.String()
}

// wait implements capacity.Disk.Pause.
func (d *sharedDisk) wait(ctx context.Context, t time.Duration) {
	if pause := d.pause; pause != nil && ctx.Err() == nil {
		pause(t)
		d.pause = pause // other workers have run in the meantime
	}
}

// admits reports whether a volume's replica may start on the machine. If not, the start is retried.
func (d *sharedDisk) admits(n *node) bool {
	w := n.w
	if w.now < d.awayUntil {
		w.after(d.awayUntil-w.now, n.start)
		return false
	}
	if !d.started {
		if err := d.makeSpace(); err != nil {
			w.fail("node %d does not start: %v", n.id, err)
			return false
		}
		d.started = true
		if _, err := d.capacity.SpaceToOpen(); err != nil && d.prepared {
			w.fail("node %d does not start on a full disk, although there was room to keep some free for it: %v", n.id, err)
			return false
		}
		d.prepared = false
	}
	if _, err := d.capacity.SpaceToOpen(); err != nil {
		w.note("no space to open", n.id)
		w.after(sec, n.start)
		return false
	}
	return true
}

// makeSpace mirrors the function in package node.
func (d *sharedDisk) makeSpace() error {
	if err := d.MkdirAll(d.capacity.Data); err != nil {
		return err
	}
	full, err := d.capacity.PrepareStart()
	if err != nil || !full {
		return err
	}
	d.rack.worlds[0].stats.FullStarts++
	for _, w := range d.rack.worlds {
		err = errors.Join(err, wal.RemoveSpares(d, w.byID[d.node].dir()+"/log"))
	}
	return err
}

// down stops the machine or its process for a while, along with all its volumes.
func (d *sharedDisk) down(now, away int64, power bool) {
	d.awayUntil = now + away
	d.started = false
	for _, w := range d.rack.worlds {
		w.now = max(w.now, now)
		n := w.byID[d.node]
		if power {
			n.crash()
		} else {
			n.stop()
		}
		w.after(away, n.start)
	}
	// Recently removed files may reappear. File systems reuse their space only once the removal is
	// durable.
	if over := d.Excess(); over > 0 {
		d.Take(-over)
		d.crowd.bytes -= over
	}
}

// crowded makes other programs use part of the disk.
func (d *sharedDisk) crowded(rng stream) {
	if d.inodes == fewInodes {
		d.crowd.files = crowdedInodes
		return
	}
	d.crowd.bytes = rng.between(sharedBytes/16*8, mostCrowded)
	if d.rack.worlds[0].cfg.Mutation == GrowOnFullDisk {
		d.crowd.bytes = mostCrowded
	}
	d.Take(d.crowd.bytes)
}

// relieve makes the other programs release their space.
func (d *sharedDisk) relieve() {
	d.steal(false)
	d.Take(-d.crowd.bytes)
	d.crowd.files = 0
	d.crowd.bytes = 0
}

// steal makes another program take all but a few bytes of the free space, or release it.
func (d *sharedDisk) steal(all bool) {
	d.Take(-d.stolen)
	d.stolen = 0
	if free, _, err := d.Space("/"); all && err == nil {
		d.stolen = int64(free)
	}
	d.Take(d.stolen)
}

// diskShare is a process's state for sharing the disk.
type diskShare struct {
	ctx     context.Context
	waiter  *capacity.Waiter
	account *capacity.Account
	space   peerreport.Space
	budget  gateway.Budget
	// worker identifies the worker that is currently using the disk. saving identifies the worker
	// that is writing the replica's Meta, which excludes other writers.
	workers, worker, saving int
	checkpointing           bool
}

// share registers the process as a user of the shared disk.
func (l *serverProcess) share() {
	d := l.n.shared
	if d == nil {
		return
	}
	ctx, cancel := context.WithCancel(context.Background())
	l.stops = append(l.stops, cancel)
	l.diskShare = diskShare{ctx: ctx, waiter: capacity.NewWaiter(ctx, &d.capacity, l.fatal), account: d.capacity.NewAccount(sharedReplica{l})}
	l.stops = append(l.stops, l.diskShare.account.Close)
	l.after(0, l.spaceTick)
}

// waiting returns the log and the metadata store, wrapped for a disk that may be full.
func (l *serverProcess) waiting(meta durable.MetaStore) (durable.Log, durable.MetaStore) {
	if l.n.shared == nil {
		return l.log, meta
	}
	return l.diskShare.waiter.Log(l.log), sharedMeta{l.diskShare.waiter.Meta(meta), l}
}

// sharedMeta records which worker is writing.
type sharedMeta struct {
	capacity.Meta
	l *serverProcess
}

func (m sharedMeta) Save(meta *durable.Meta) error {
	t := &m.l.diskShare
	t.saving = t.worker
	defer func() { t.saving = 0 }()
	return m.Meta.Save(meta)
}

// runDiskWork runs fn on the disk and then calls done. On a shared disk, fn may have to wait for
// space while everything else continues.
func (l *serverProcess) runDiskWork(fn func() error, done func(error)) {
	d, t := l.n.shared, &l.diskShare
	if d == nil {
		done(fn())
		return
	}
	t.workers++
	me := t.workers
	var err error
	next, stop := iter.Pull(func(yield func(time.Duration) bool) {
		d.pause = yield
		err = fn()
	})
	waited := false
	var step func()
	step = func() {
		if l.mustWaitFor(me) {
			l.after(10*msec, step)
			return
		}
		t.worker = me
		pause, waits := next()
		l.clearWorker()
		if !waits {
			done(err)
			return
		}
		l.w.stats.FullWaits++
		if !waited {
			waited = true
			l.stops = append(l.stops, stop)
		}
		l.after(int64(pause), step)
	}
	step()
}

// installer is the worker that receives a snapshot.
const installer = -1

// mustWaitFor reports whether a worker must wait for another worker that is writing the replica's
// Meta.
func (l *serverProcess) mustWaitFor(me int) bool {
	return l.diskShare.saving != 0 && l.diskShare.saving != me
}

// clearWorker records that no worker is using the disk.
func (l *serverProcess) clearWorker() {
	l.diskShare.worker = 0
	if d := l.n.shared; d != nil {
		d.pause = nil
	}
}

// waitIn makes a snapshot installation, which is a coroutine, wait for space in the same way. The
// returned function ends an installation that is aborted while it waits.
func (l *serverProcess) waitIn(yield func(struct{}) bool) (end func()) {
	d := l.n.shared
	if d == nil {
		return func() {}
	}
	l.diskShare.worker = installer
	d.pause = func(time.Duration) bool {
		if !yield(struct{}{}) {
			panic(errTransferCut)
		}
		l.diskShare.worker = installer
		return true
	}
	return func() {
		if p := recover(); p != nil && p != errTransferCut {
			panic(p)
		}
	}
}

// sharedReplica is the process's replica, as package capacity sees it.
type sharedReplica struct{ l *serverProcess }

// Load implements capacity.Replica.
func (s sharedReplica) Load() capacity.Load {
	l := capacity.Load{Log: s.l.log.Stats()}
	if s.l.volume != nil {
		l.Footprint = s.l.volume.Footprint()
	}
	for _, n := range [...]*int64{&l.Log.SegmentBytes, &l.Log.PackBytes, &l.Log.SpareBytes, &l.Log.FirstBytes} {
		*n *= diskScale
	}
	for _, n := range [...]*uint64{&l.Used, &l.Logged, &l.Checkpointed} {
		*n *= diskScale
	}
	return l
}

// LimitLog implements capacity.Replica.
func (s sharedReplica) LimitLog(entries, files int64) {
	if s.l.w.cfg.Mutation == EndlessLogs {
		return
	}
	s.l.manual.LimitLog(entries / diskScale)
	if err := s.l.log.LimitBytes(files / diskScale); err != nil {
		s.l.w.logf("node %d: segments cannot be removed: %v", s.l.n.id, err)
	}
}

// Checkpoint implements capacity.Replica.
func (s sharedReplica) Checkpoint(trim bool) {
	if trim {
		s.l.manual.TrimLog()
	}
	s.l.after(0, s.l.checkpointNow)
}

// spaceTick checks the disk periodically, as volumeserver.Server.tick does.
func (l *serverProcess) spaceTick() {
	l.after(sec, l.spaceTick)
	l.watchSpace()
}

// watchSpace mirrors space.check in package volumeserver.
func (l *serverProcess) watchSpace() {
	if l.n.shared == nil || l.failed != nil {
		return
	}
	err := l.diskShare.account.Check(time.Unix(0, l.w.now), sharedReserve*diskScale, func(s peerreport.Space) {
		d := l.n.shared
		changed := s.Exhausted != l.diskShare.space.Exhausted
		if s.Exhausted && d.awayUntil > 0 && d.stolen == 0 {
			// A disk that another program has exhausted may stay so after that has freed its space.
			d.outgrown = d.outgrown || (changed && d.smaller()) || d.tooSmall()
		}
		if changed {
			l.w.logf("node %d: exhausted %v:%s", l.n.id, s.Exhausted, d.describe())
		}
		l.diskShare.space = s
		l.sendReport()
		l.decideSpace()
	})
	if err != nil {
		l.w.fail("the space of node %d: %v", l.n.id, err)
	}
}

// decideSpace mirrors space.decide in package volumeserver.
func (l *serverProcess) decideSpace() {
	st := l.manual.Core.Status(l.n.clock())
	if !st.Serving || l.w.cfg.Mutation == GrowOnFullDisk {
		return
	}
	b := &l.diskShare.budget
	*b = capacity.Decide(capacity.NodeSpace{Node: l.n.id, Space: l.diskShare.space}, sharedReplica{l}.Load().Footprint, &st).Budget
	for _, n := range [...]*uint64{&b.Ceiling, &b.Brim, &b.Share, &b.LogEnd} {
		*n = (*n + diskScale - 1) / diskScale
	}
}

// awaitSpace waits until the disk can hold the worst-case growth from the entries. On a real disk,
// each write of an entry waits individually.
func (l *serverProcess) awaitSpace(entries []raftpb.Entry) error {
	d := l.n.shared
	if d == nil {
		return nil
	}
	var bytes, files uint64
	for _, e := range entries {
		if len(e.Data) > simPage {
			bytes += uint64(len(e.Data) + 2*simPage)
			files++
		}
		l.diskShare.account.Applied(len(e.Data)*diskScale, 0)
	}
	select {
	case <-l.diskShare.account.Due:
		l.after(0, l.watchSpace)
	default:
	}
	for !d.room(bytes, files) {
		if err := l.diskShare.waiter.HandleRefusal(errFull); err != nil {
			return err
		}
	}
	return nil
}

// simPage is the unit of allocation.
const simPage = 4096

func (d *sharedDisk) room(bytes, files uint64) bool {
	if bytes == 0 && files == 0 {
		return true
	}
	free, _, err := d.Space("/")
	left, _ := d.capacity.MeasureInodes("")
	return err == nil && free >= bytes && left >= files
}

// account is a store's usage of a shared disk.
type account struct {
	disk    *sharedDisk
	objects map[uint64]int64
}

// measure records an object's current size.
func (st *simStore) measure(id uint64) {
	a := &st.account
	if a.disk == nil {
		return
	}
	was, had := a.objects[id]
	now, has := st.Mem.ObjectBytes(id)
	a.disk.Take(now - was)
	switch {
	case has && !had:
		a.disk.objects++
	case had && !has:
		a.disk.objects--
	}
	if has {
		a.objects[id] = now
	} else {
		delete(a.objects, id)
	}
}

// measureAll records the sizes of all objects after a crash.
func (st *simStore) measureAll() {
	if st.account.disk == nil {
		return
	}
	ids := map[uint64]bool{}
	for id := range st.account.objects {
		ids[id] = true
	}
	_ = st.Mem.ListObjects(func(id uint64) bool { ids[id] = true; return true })
	for id := range ids {
		st.measure(id)
	}
}

func (st *simStore) share(d *sharedDisk) {
	if d != nil {
		st.account = account{disk: d, objects: map[uint64]int64{}}
	}
}

func (l *serverProcess) checkpointed() uint64 { return sharedReplica{l}.Load().Checkpointed }
