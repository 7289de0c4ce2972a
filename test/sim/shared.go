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
	disk := &sharedDisk{
		Disk:   simdisk.New(r.worlds[0].stream("disk", node).Uint64()),
		rack:   r,
		node:   node,
		inodes: inodes,
	}
	disk.SetTornSectors(false)
	disk.SetCapacity(sharedBytes)

	disk.capacity = capacity.Disk{
		Data: "/node", Log: quiet, FS: scaledFS{disk.Disk}, Pause: disk.wait,
		MeasureSpace: func(string) (free, total uint64, err error) {
			free, total, err = disk.Space("/")
			return free * diskScale, total * diskScale, err
		},
		MeasureInodes: func(string) (free, total uint64) {
			used := disk.Files() + disk.objects + disk.crowd.files
			return disk.inodes - min(used, disk.inodes), disk.inodes
		},
	}
	return disk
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
	for _, world := range d.rack.worlds {
		if server := world.byID[d.node].up; server != nil && server.log != nil && server.manual != nil {
			all = append(all, server)
		}
	}
	return all
}

// tooSmall reports whether the volumes have outgrown this disk but not another, which can happen
// while its machine is down. The disk is full and would be below the reserve even with the shortest
// logs.
func (d *sharedDisk) tooSmall() bool {
	const leastLog = 4 * 32 << 10  // four segments
	free, _, _ := d.Space("/")     // cannot fail
	room := int64(free) + d.stolen // the other program will give its space back
	if room >= sharedReserve/4 {
		return false
	}

	for _, server := range d.processes() {
		stats := server.log.Stats()
		room += max(stats.DiskBytes()-leastLog, 0)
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
	var text strings.Builder
	free, total, _ := d.Space("/") // cannot fail
	files, _ := d.capacity.MeasureInodes("")
	fmt.Fprintf(&text, " disk of %d KiB with %d free, %d inodes free, %d taken by others",
		total>>10, free>>10, files, d.stolen>>10)

	for _, server := range d.processes() {
		stats := server.log.Stats()
		objects := int64(0)
		for _, bytes := range server.node.store.account.objects {
			objects += bytes
		}
		fmt.Fprintf(&text, ", volume %d: %d segments and %d spares of %d KiB, entries %d to %d, files of %d KiB",
			server.world.number, stats.Segments, stats.Spares, stats.SegmentBytes/int64(stats.Segments)>>10,
			stats.FirstIndex, stats.LastIndex, objects>>10)
	}
	return text.String()
}

// wait implements capacity.Disk.Pause. It suspends the coroutine of the worker that is using the
// disk.
func (d *sharedDisk) wait(ctx context.Context, duration time.Duration) {
	if pause := d.pause; pause != nil && ctx.Err() == nil {
		pause(duration)
		d.pause = pause // other workers have run in the meantime
	}
}

// admits reports whether a volume's replica may start on the machine. If not, the start is retried.
func (d *sharedDisk) admits(node *simNode) bool {
	world := node.world
	if world.now < d.awayUntil {
		world.after(d.awayUntil-world.now, node.start)
		return false
	}

	// The volumes share one process in reality, so only the first to start prepares the disk.
	if !d.started {
		if err := d.makeSpace(); err != nil {
			world.fail("node %d does not start: %v", node.id, err)
			return false
		}

		d.started = true
		if _, err := d.capacity.SpaceToOpen(); err != nil && d.prepared {
			world.fail("node %d does not start on a full disk, although there was room to keep some free for it: %v",
				node.id, err)
			return false
		}
		d.prepared = false
	}

	if _, err := d.capacity.SpaceToOpen(); err != nil {
		world.note("no space to open", node.id)
		world.after(sec, node.start)
		return false
	}
	return true
}

// makeSpace frees space for a start on a full disk, as package node does.
func (d *sharedDisk) makeSpace() error {
	if err := d.MkdirAll(d.capacity.Data); err != nil {
		return err
	}

	full, err := d.capacity.PrepareStart()
	if err != nil || !full {
		return err
	}

	d.rack.worlds[0].stats.FullStarts++
	for _, world := range d.rack.worlds {
		err = errors.Join(err, wal.RemoveSpares(d, world.byID[d.node].dir()+"/log"))
	}
	return err
}

// down stops the machine or its process for a while, along with all its volumes.
func (d *sharedDisk) down(now, away int64, losesPower bool) {
	d.awayUntil = now + away
	d.started = false
	for _, world := range d.rack.worlds {
		world.now = max(world.now, now) // each world's clock stands at its own last event
		node := world.byID[d.node]
		if losesPower {
			node.crash()
		} else {
			node.stop()
		}
		world.after(away, node.start)
	}

	// Recently removed files may reappear. File systems reuse their space only once the removal is
	// durable, so the other programs give up what no longer fits.
	if over := d.Excess(); over > 0 {
		d.AddExternalUsage(-over)
		d.crowd.bytes -= over
	}
}

// crowded makes other programs use part of the disk: inodes if it has few, and otherwise at least
// half of its bytes.
func (d *sharedDisk) crowded(rng stream) {
	if d.inodes == fewInodes {
		d.crowd.files = crowdedInodes
		return
	}

	d.crowd.bytes = rng.between(sharedBytes/16*8, mostCrowded)
	if d.rack.worlds[0].cfg.Mutation == GrowOnFullDisk {
		d.crowd.bytes = mostCrowded
	}
	d.AddExternalUsage(d.crowd.bytes)
}

// relieve makes the other programs release their space.
func (d *sharedDisk) relieve() {
	d.steal(false /* all */)
	d.AddExternalUsage(-d.crowd.bytes)
	d.crowd.files = 0
	d.crowd.bytes = 0
}

// steal makes another program take all the free space or, if all is false, release what it has
// taken.
func (d *sharedDisk) steal(all bool) {
	d.AddExternalUsage(-d.stolen)
	d.stolen = 0
	if free, _, err := d.Space("/"); all && err == nil {
		d.stolen = int64(free)
	}
	d.AddExternalUsage(d.stolen)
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
func (sp *serverProcess) share() {
	disk := sp.node.shared
	if disk == nil {
		return
	}

	ctx, cancel := context.WithCancel(context.Background())
	sp.stops = append(sp.stops, cancel)
	sp.diskShare = diskShare{
		ctx:     ctx,
		waiter:  capacity.NewWaiter(ctx, &disk.capacity, sp.fatal),
		account: capacity.Parts{Data: &disk.capacity}.NewAccount(sharedReplica{sp}),
	}
	sp.stops = append(sp.stops, sp.diskShare.account.Close)
	sp.diskShare.waiter.PrepareOpen()
	sp.after(0, sp.spaceTick)
}

// waiting returns the log and the metadata store, wrapped for a disk that may be full.
func (sp *serverProcess) waiting(meta durable.MetaStore) (durable.Log, durable.MetaStore) {
	if sp.node.shared == nil {
		return sp.log, meta
	}
	return sp.diskShare.waiter.WrapLog(sp.log), sharedMeta{Meta: sp.diskShare.waiter.WrapMeta(meta), server: sp}
}

// sharedMeta records which worker is writing.
type sharedMeta struct {
	capacity.Meta
	server *serverProcess
}

func (m sharedMeta) Save(meta *durable.Meta) error {
	share := &m.server.diskShare
	share.saving = share.worker
	defer func() { share.saving = 0 }()
	return m.Meta.Save(meta)
}

// runDiskWork runs fn on the disk and then calls done. On a shared disk, fn may have to wait for
// space while everything else continues.
func (sp *serverProcess) runDiskWork(fn func() error, done func(error)) {
	disk := sp.node.shared
	share := &sp.diskShare
	if disk == nil {
		done(fn())
		return
	}

	// fn runs as a coroutine, which yields whenever it has to wait for space.
	share.workers++
	worker := share.workers
	var err error
	next, stop := iter.Pull(func(yield func(time.Duration) bool) {
		disk.pause = yield
		err = fn()
	})

	waited := false
	var step func()
	step = func() {
		if sp.mustWaitFor(worker) {
			sp.after(10*msec, step)
			return
		}

		share.worker = worker
		pause, waits := next()
		sp.clearWorker()
		if !waits {
			done(err)
			return
		}

		sp.world.stats.FullWaits++
		if !waited {
			// If the process ends during a wait, the coroutine must end with it.
			waited = true
			sp.stops = append(sp.stops, stop)
		}
		sp.after(int64(pause), step)
	}
	step()
}

// installer is the worker that receives a snapshot.
const installer = -1

// mustWaitFor reports whether a worker must wait for another worker that is writing the replica's
// Meta.
func (sp *serverProcess) mustWaitFor(worker int) bool {
	return sp.diskShare.saving != 0 && sp.diskShare.saving != worker
}

// clearWorker records that no worker is using the disk.
func (sp *serverProcess) clearWorker() {
	sp.diskShare.worker = 0
	if disk := sp.node.shared; disk != nil {
		disk.pause = nil
	}
}

// waitIn lets the coroutine that installs a snapshot wait for space by calling yield. If it is
// aborted during such a wait, a panic unwinds it. The coroutine must defer end, which recovers
// that.
func (sp *serverProcess) waitIn(yield func(struct{}) bool) (end func()) {
	disk := sp.node.shared
	if disk == nil {
		return func() {}
	}

	sp.diskShare.worker = installer
	disk.pause = func(time.Duration) bool {
		if !yield(struct{}{}) {
			panic(errTransferCut)
		}
		sp.diskShare.worker = installer
		return true
	}

	return func() {
		if p := recover(); p != nil && p != errTransferCut {
			panic(p)
		}
	}
}

// sharedReplica is the process's replica, as package capacity sees it.
type sharedReplica struct{ server *serverProcess }

// Load implements capacity.Replica. It scales all sizes up by diskScale, like that of the disk.
func (s sharedReplica) Load() capacity.Load {
	load := capacity.Load{Log: s.server.log.Stats()}
	if s.server.volume != nil {
		load.Footprint = s.server.volume.Footprint()
	}

	for _, size := range [...]*int64{
		&load.Log.SegmentBytes, &load.Log.PackBytes, &load.Log.SpareBytes, &load.Log.FirstBytes,
	} {
		*size *= diskScale
	}
	for _, size := range [...]*uint64{&load.Used, &load.Logged, &load.Checkpointed} {
		*size *= diskScale
	}
	return load
}

// LimitLog implements capacity.Replica.
func (s sharedReplica) LimitLog(entries, files int64) {
	if s.server.world.cfg.Mutation == EndlessLogs {
		return
	}
	s.server.manual.LimitLog(entries / diskScale)
	if err := s.server.log.LimitBytes(files / diskScale); err != nil {
		s.server.world.logf("node %d: segments cannot be removed: %v", s.server.node.id, err)
	}
}

// Checkpoint implements capacity.Replica.
func (s sharedReplica) Checkpoint(trim bool) {
	if trim {
		s.server.manual.TrimLog()
	}
	s.server.after(0, s.server.checkpointNow)
}

// spaceTick checks the disk periodically, as volumeserver.Server.tick does.
func (sp *serverProcess) spaceTick() {
	sp.after(sec, sp.spaceTick)
	sp.watchSpace()
}

// watchSpace measures the free space, reports it to the leader and updates the budget, as
// space.check in package volumeserver does.
func (sp *serverProcess) watchSpace() {
	if sp.node.shared == nil || sp.failed != nil {
		return
	}

	err := sp.diskShare.account.Check(time.Unix(0, sp.world.now), sharedReserve*diskScale,
		func(space peerreport.Space) {
			disk := sp.node.shared
			changed := space.Exhausted != sp.diskShare.space.Exhausted
			if space.Exhausted && disk.awayUntil > 0 && disk.stolen == 0 {
				// The machine has been down, and the volumes may have outgrown its disk meanwhile.
				// Being exhausted does not prove that, because the state can outlast the other
				// program that caused it.
				fillsFirst := changed && disk.smaller()
				disk.outgrown = disk.outgrown || fillsFirst || disk.tooSmall()
			}
			if changed {
				sp.world.logf("node %d: exhausted %v:%s", sp.node.id, space.Exhausted, disk.describe())
			}

			sp.diskShare.space = space
			sp.sendReport()
			sp.decideSpace()
		})
	if err != nil {
		sp.world.fail("the space of node %d: %v", sp.node.id, err)
	}
}

// decideSpace sets how much a leader lets the volume grow, as space.decide in package volumeserver
// does.
func (sp *serverProcess) decideSpace() {
	status := sp.raftStatus()
	if !status.Serving || sp.world.cfg.Mutation == GrowOnFullDisk {
		return
	}

	budget := &sp.diskShare.budget
	own := capacity.NodeSpace{Node: sp.node.id, Space: sp.diskShare.space}
	footprint := sharedReplica{sp}.Load().Footprint
	*budget = capacity.Decide(own, footprint, &status).Budget

	// Package capacity sees sizes that are diskScale times the actual ones.
	for _, size := range [...]*uint64{&budget.Ceiling, &budget.Brim, &budget.Share, &budget.LogEnd} {
		*size = (*size + diskScale - 1) / diskScale
	}
}

// awaitSpace waits until the disk can hold the worst-case growth from the entries. On a real disk,
// each write of an entry waits individually.
func (sp *serverProcess) awaitSpace(entries []raftpb.Entry) error {
	disk := sp.node.shared
	if disk == nil {
		return nil
	}

	var bytes, files uint64
	for _, entry := range entries {
		// A large entry may create an object, and touch a partial page at each end of its data.
		if len(entry.Data) > simPage {
			bytes += uint64(len(entry.Data) + 2*simPage)
			files++
		}
		sp.diskShare.account.NoteApplied(len(entry.Data)*diskScale, 0 /* used */)
	}

	// The account asks for an early check once the entries have used up its credit.
	select {
	case <-sp.diskShare.account.Due:
		sp.after(0, sp.watchSpace)
	default:
	}

	for !disk.room(bytes, files) {
		if err := sp.diskShare.waiter.HandleRefusal(errFull); err != nil {
			return err
		}
	}
	return nil
}

// simPage is the unit of allocation.
const simPage = 4096

// room reports whether the disk has the given number of bytes and inodes free.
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

// measure charges the shared disk, if there is one, for the change in an object's size and
// existence.
func (st *simStore) measure(id uint64) {
	usage := &st.account
	if usage.disk == nil {
		return
	}

	was, had := usage.objects[id]
	now, has := st.Mem.ObjectBytes(id)
	usage.disk.AddExternalUsage(now - was)
	switch {
	case has && !had:
		usage.disk.objects++
	case had && !has:
		usage.disk.objects--
	}

	if has {
		usage.objects[id] = now
	} else {
		delete(usage.objects, id)
	}
}

// measureAll records the sizes of all objects after a crash.
func (st *simStore) measureAll() {
	if st.account.disk == nil {
		return
	}

	// Objects that have vanished must be measured too, to release their space.
	ids := map[uint64]bool{}
	for id := range st.account.objects {
		ids[id] = true
	}
	_ = st.Mem.ListObjects(func(id uint64) bool {
		ids[id] = true
		return true
	})

	for id := range ids {
		st.measure(id)
	}
}

func (st *simStore) share(disk *sharedDisk) {
	if disk != nil {
		st.account = account{disk: disk, objects: map[uint64]int64{}}
	}
}

func (sp *serverProcess) checkpointed() uint64 { return sharedReplica{sp}.Load().Checkpointed }
