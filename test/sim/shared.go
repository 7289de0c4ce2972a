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

	"holdfast/internal/node/capacity"
	"holdfast/internal/raft/replica"
	"holdfast/internal/storage/vfs"
	"holdfast/internal/storage/vfs/simdisk"
	"holdfast/internal/storage/wal"
)

// Several volumes on the same machines share and fill their disks. Each volume is a World with
// clients of its own; they take turns by the simulated time. What divides a disk between them, and
// what is done on a full one, is package capacity's, as in package volumeserver.

// diskScale is how much larger the disks seem to package capacity than they are, so that its sizes
// are right and little has to be written to fill them.
const diskScale = 1024

// Sizes of a shared disk, as it is.
const (
	sharedBytes   = 8 << 20
	sharedReserve = 512 << 10
	// sharedRetain is what each log alone keeps for a member that is away: together they would fill
	// the disk.
	sharedRetain = 2 << 20
	sharedInodes = 64 << 10
	// fewInodes are those of a disk on which they run out before the bytes, and crowdedInodes what
	// other programs take of them.
	fewInodes     = 2600
	crowdedInodes = 1720
	// mostCrowded is how many bytes other programs take at most. What they leave has room for the
	// reserve and for the logs of all volumes at their least.
	mostCrowded = sharedBytes / 16 * 11
)

// errFull is how a disk refuses something.
var errFull = fmt.Errorf("sim: %w", syscall.ENOSPC)

// sharedDisk is a machine's disk, and whether the machine is there.
type sharedDisk struct {
	*simdisk.Disk
	rack     *rack
	node     uint64
	capacity capacity.Disk
	inodes   uint64
	objects  uint64 // of the volumes; each is a file on a real disk
	crowd    struct {
		files uint64
		bytes int64
	} // of other programs
	// started: the process runs, for all volumes. awayUntil is when the machine is back.
	started   bool
	awayUntil int64
	// prepared: there was room to keep some free for the next start.
	prepared bool
	// pause has who works on the disk now wait; nil while nobody does.
	pause func(time.Duration) bool
	// stolen is what another program has taken.
	stolen int64
}

func newSharedDisk(r *rack, node uint64, inodes uint64) *sharedDisk {
	d := &sharedDisk{Disk: simdisk.New(r.worlds[0].stream("disk", node).Uint64()), rack: r, node: node, inodes: inodes}
	d.SetTornSectors(false)
	d.SetCapacity(sharedBytes)
	d.capacity = capacity.Disk{
		Data: "/node", Log: quiet, TidyLogs: d.tidyLogs, FS: scaledFS{d.Disk}, Pause: d.wait,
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

// scaledFS takes less for what is preallocated than it is asked for.
type scaledFS struct{ vfs.FS }

type scaledFile struct{ vfs.File }

func (fs scaledFS) Create(name string) (vfs.File, error) {
	f, err := fs.FS.Create(name)
	if err != nil {
		return nil, err
	}
	return scaledFile{f}, nil
}

func (f scaledFile) Preallocate(off, length int64, keepSize bool) error {
	return f.File.Preallocate(off/diskScale, length/diskScale, keepSize)
}

// lives are the volumes' processes on the machine: in truth it is one.
func (d *sharedDisk) lives() []*life {
	var all []*life
	for _, w := range d.rack.worlds {
		if l := w.byID[d.node].up; l != nil && l.log != nil && l.manual != nil {
			all = append(all, l)
		}
	}
	return all
}

// tooSmall reports whether the volumes have outgrown this disk and not another, as they may while
// its machine is away: it is full, and would be below the reserve with the shortest logs.
func (d *sharedDisk) tooSmall() bool {
	const leastLog = 4 * 32 << 10 // segments
	free, _, _ := d.Space("/")    // it does not fail
	room := int64(free) + d.stolen
	if room >= sharedReserve/4 {
		return false
	}
	for _, l := range d.lives() {
		st := l.log.Stats()
		room += max(st.DiskBytes()-leastLog, 0)
	}
	return room < sharedReserve && slices.ContainsFunc(d.rack.worlds[0].first, func(id uint64) bool {
		return d.rack.disks[id].crowd.bytes < d.crowd.bytes
	})
}

// describe says what takes the disk.
func (d *sharedDisk) describe() string {
	var b strings.Builder
	free, total, _ := d.Space("/") // it does not fail
	files, _ := d.capacity.MeasureInodes("")
	fmt.Fprintf(&b, " disk of %d KiB with %d free, %d inodes free, %d taken by others", total>>10, free>>10, files, d.stolen>>10)
	for _, l := range d.lives() {
		st, objects := l.log.Stats(), int64(0)
		for _, bytes := range l.n.store.account.objects {
			objects += bytes
		}
		fmt.Fprintf(&b, ", volume %d: %d segments and %d spares of %d KiB, entries %d to %d, files of %d KiB", l.w.number, st.Segments, st.Spares, st.SegmentBytes/int64(st.Segments)>>10, st.FirstIndex, st.LastIndex, objects>>10)
	}
	return b.String()
}

func (d *sharedDisk) tidyLogs() {
	for _, l := range d.lives() {
		capacity.TidyLog(sharedLog{l})
	}
}

// wait is capacity.Disk.Pause.
func (d *sharedDisk) wait(ctx context.Context, t time.Duration) {
	if pause := d.pause; pause != nil && ctx.Err() == nil {
		pause(t)
		d.pause = pause // others have worked meanwhile
	}
}

// admits reports whether a volume's part may start on the machine. If not, that is tried again.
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

// makeSpace is package node's.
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

// down lets the machine or its process go for a while, with all volumes on it.
func (d *sharedDisk) down(now, away int64, power bool) {
	d.awayUntil, d.started = now+away, false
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
	// What was removed last may be there again. File systems give its room to others only when it
	// cannot come back.
	if over := d.Excess(); over > 0 {
		d.Take(-over)
		d.crowd.bytes -= over
	}
}

// crowded has other programs take a part of the disk.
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

// relieve has them give it back.
func (d *sharedDisk) relieve() {
	d.steal(false)
	d.Take(-d.crowd.bytes)
	d.crowd.files, d.crowd.bytes = 0, 0
}

// steal has another program take all that is free but some bytes, or give it back.
func (d *sharedDisk) steal(all bool) {
	d.Take(-d.stolen)
	d.stolen = 0
	if free, _, err := d.Space("/"); all && err == nil {
		d.stolen = int64(free)
	}
	d.Take(d.stolen)
}

// tenant is a process's part in sharing the disk.
type tenant struct {
	ctx    context.Context
	waiter *capacity.Waiter
	margin *capacity.Margin
	full   bool // growth is refused
	// worker is who works on the disk now, by number, and saving who writes the replica's Meta,
	// which nobody else may begin to do then.
	workers, worker, saving int
	checkpointing           bool
}

// share makes the process one of those that share the disk.
func (l *life) share() {
	d := l.n.shared
	if d == nil {
		return
	}
	ctx, cancel := context.WithCancel(context.Background())
	l.stops = append(l.stops, cancel)
	l.tenant = tenant{ctx: ctx, waiter: capacity.NewWaiter(ctx, &d.capacity, l.fatal), margin: capacity.NewMargin()}
	l.after(0, l.spaceTick)
}

// waiting returns the log and what is stored beside it as they are written on a disk that may be
// full.
func (l *life) waiting(meta replica.MetaStore) (replica.Log, replica.MetaStore) {
	if l.n.shared == nil {
		return l.log, meta
	}
	return l.tenant.waiter.Log(l.log), sharedMeta{l.tenant.waiter.Meta(meta), l}
}

// sharedMeta notes who writes.
type sharedMeta struct {
	capacity.Meta
	l *life
}

func (m sharedMeta) Save(meta *replica.Meta) error {
	t := &m.l.tenant
	t.saving = t.worker
	defer func() { t.saving = 0 }()
	return m.Meta.Save(meta)
}

// labour does something on the disk, and then done. On a shared disk it may have to wait for room,
// while everything else goes on.
func (l *life) labour(fn func() error, done func(error)) {
	d, t := l.n.shared, &l.tenant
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
		l.rests()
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

// mustWaitFor reports whether a worker would meet another one that writes the replica's Meta.
func (l *life) mustWaitFor(me int) bool { return l.tenant.saving != 0 && l.tenant.saving != me }

// rests notes that nobody works on the disk.
func (l *life) rests() {
	l.tenant.worker = 0
	if d := l.n.shared; d != nil {
		d.pause = nil
	}
}

// waitIn has the installation of a snapshot, which yields to others, wait for room in the same way.
// What it returns ends an installation that is broken off while it waits.
func (l *life) waitIn(yield func(struct{}) bool) (end func()) {
	d := l.n.shared
	if d == nil {
		return func() {}
	}
	l.tenant.worker = installer
	d.pause = func(time.Duration) bool {
		if !yield(struct{}{}) {
			panic(errTransferCut)
		}
		l.tenant.worker = installer
		return true
	}
	return func() {
		if p := recover(); p != nil && p != errTransferCut {
			panic(p)
		}
	}
}

// sharedLog is the process's log, as package capacity sees it.
type sharedLog struct{ l *life }

// Stats implements capacity.CopyLog.
func (s sharedLog) Stats() wal.Stats {
	st := s.l.log.Stats()
	st.SegmentBytes *= diskScale
	st.SpareBytes *= diskScale
	return st
}

// Limit implements capacity.CopyLog.
func (s sharedLog) Limit(bytes int64) {
	if s.l.w.cfg.Mutation == EndlessLogs {
		return
	}
	s.l.manual.LimitLog(bytes / diskScale)
	if err := s.l.log.LimitBytes(bytes / diskScale); err != nil {
		s.l.w.logf("node %d: segments cannot be removed: %v", s.l.n.id, err)
	}
}

// Tidy implements capacity.CopyLog.
func (s sharedLog) Tidy() { s.l.after(0, s.l.checkpointNow) }

// spaceTick looks at the disk again and again, as volumeserver.Server.tick does.
func (l *life) spaceTick() {
	l.after(sec, l.spaceTick)
	l.watchSpace()
}

// watchSpace is that of volumeserver.Server.
func (l *life) watchSpace() {
	d := l.n.shared
	if l.failed != nil {
		return
	}
	have, err := d.capacity.Usage()
	if err != nil {
		l.w.fail("the space of node %d: %v", l.n.id, err)
		return
	}
	l.tenant.margin.Note(have, sharedReserve*diskScale)
	l.sendReport()
	var logs []wal.Stats
	for _, o := range d.lives() {
		logs = append(logs, sharedLog{o}.Stats())
	}
	d.capacity.LimitLog(sharedLog{l}, logs, sharedReserve*diskScale)
	st := l.manual.Core.Status(l.n.clock())
	if !st.Serving {
		return
	}
	l.tenant.full = len(capacity.ShortOfRoom(l.n.id, have, sharedReserve*diskScale, st.Peers)) > 0 && l.w.cfg.Mutation != GrowOnFullDisk
}

// awaitRoom waits until the disk takes what entries will add to it, in the worst case. On a real
// disk each write of an entry waits by itself.
func (l *life) awaitRoom(entries []raftpb.Entry) error {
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
		l.tenant.margin.Applied(len(e.Data) * diskScale)
	}
	select {
	case <-l.tenant.margin.Crossed:
		l.after(0, l.watchSpace)
	default:
	}
	for !d.room(bytes, files) {
		if err := l.tenant.waiter.Refused(errFull); err != nil {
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

// account is what a store takes of a shared disk.
type account struct {
	disk    *sharedDisk
	objects map[uint64]int64
	// installing: what does not fit is refused, not waited for; outgrown says that this happened.
	installing, outgrown bool
}

// measure notes what an object takes now.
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

// measureAll notes what all objects take, after a crash.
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

// outgrown throws away what was received of a copy that did not fit; it is received anew.
func (n *node) outgrown() {
	w := n.w
	w.note("outgrown", n.id)
	w.stats.Outgrown++
	n.stop()
	for id := range n.store.account.objects {
		_ = n.store.Mem.RemoveObject(id)
	}
	n.store.measureAll()
	n.store = newStore(w, n.rng)
	n.store.share(n.shared)
	w.after(2*sec, n.start)
}

func (st *simStore) share(d *sharedDisk) {
	if d != nil {
		st.account = account{disk: d, objects: map[uint64]int64{}}
	}
}
