package capacity

import (
	"math"
	"slices"
	"sync/atomic"
	"time"

	"holdfast/internal/base/wait"
	"holdfast/internal/server/peerreport"
	"holdfast/internal/storage/wal"
	"holdfast/internal/volume"
)

const (
	// floorBytes is for the cluster's state and the small files of all replicas.
	floorBytes = 8 << 20
	// removalBytes is about what the record of a file grows by when it is removed and a snapshot
	// keeps it.
	removalBytes = 128
	// ceilingSlack lets the last write pass the reserve, so that a volume that refuses growth is
	// also reported as full.
	ceilingSlack = 2 << 20
	// maxBrimMargin is the most that overwrites leave free above the floor, however large the
	// reserve is.
	maxBrimMargin = 8 * KeptFree
	// removalTrickle is what removals may copy for snapshots between two checks, however full the
	// disk is. Compactions free the originals much faster than that.
	removalTrickle = 256 << 10
	// floorGrace is how long a disk may be below its floor before it counts as exhausted. The space
	// that a compaction frees comes back with a delay.
	floorGrace = 3 * time.Second

	// A claim may be used after claimDelay, in which the other volumes' leaders learn of it. It
	// lapses if its client does not ask again within claimTime.
	claimDelay = 250 * time.Millisecond
	claimTime  = 20 * time.Second

	// A replica is idle if it logs less than idleBytes in idleTime, or sooner on a nearly full or
	// a full disk. It then gives back the space that only makes it faster.
	idleBytes    = 256 << 10
	idleTime     = time.Minute
	lowIdleTime  = 10 * time.Second
	fullIdleTime = 1500 * time.Millisecond

	// entryBytes is the least that an entry counts toward the next check, and entryInodes is the
	// number of spare inodes that allow one entry between checks. An entry can use two, for a file
	// and its directory, and more entries are in flight when a check fails.
	entryBytes  = 4 << 10
	entryInodes = 8
)

// Load is what a replica has on the disk and needs of it, in bytes.
type Load struct {
	volume.Footprint
	Log wal.Stats
	// Flush and Compaction are the free space that the replica's metadata needs for a flush and for
	// a compaction.
	Flush, Compaction uint64
	// Metadata is the space that the metadata takes now.
	Metadata uint64
	// Checkpointing is set while a checkpoint is running. The account must be woken after it.
	Checkpointing bool

	onFastPart bool // set by split
}

// held returns the bytes that the replica's files take on the disk. Unlike Used on a fast part, it
// falls when space is freed.
func (l *Load) held() uint64 {
	if l.onFastPart {
		return l.Metadata
	}
	return l.Used
}

// minLog returns the fewest bytes to which the log's files can be limited.
func (l *Load) minLog() int64 { return wal.MinSegments * l.Log.FirstBytes }

// logAndRemovals returns the bytes of the reserve for the log's growth and for removing all files.
func (l *Load) logAndRemovals() uint64 { return uint64(l.minLog()/2) + l.Files*removalBytes }

// split divides the load between the disk with the file data and the fast part.
func (l *Load) split() (data, fast Load) {
	// The large disk limits the log too, although it does not hold it: the space of the blocks that
	// entries replace or remove comes back only after a checkpoint.
	data.Used = l.Used
	data.Unwritten = l.Unwritten
	data.Log.FirstBytes = l.Log.FirstBytes

	fast = *l
	fast.Used = l.Admitted
	fast.Unwritten = 0
	fast.onFastPart = true
	return data, fast
}

// Replica is a replica as its Account sees it.
type Replica interface {
	// Load must not wait for the disk.
	Load() Load
	// LimitLog sets the bytes for the log's entries, and for its files.
	LimitLog(entries, files int64)
	// Checkpoint requests a checkpoint. With trim, the log then keeps only what a member lacks.
	Checkpoint(trim bool)
}

// Account is one replica's use of its disks. Only one goroutine may call Check.
type Account struct {
	// Due is signaled when Check should be called before its next regular time.
	Due chan struct{}

	replica     Replica
	data, fast  *tenant      // fast is nil without a fast part
	creditBytes atomic.Int64 // the bytes that may be applied until the next check
	usedBytes   atomic.Uint64
	idle        atomic.Bool

	quietSince  time.Time
	quietLogged uint64 // Load.Logged at quietSince
}

// tenant is the share of an Account in one Disk.
type tenant struct {
	account     *Account
	disk        *Disk
	wantedBytes atomic.Uint64 // see Claim

	// These fields are guarded by Disk.mu. The account is woken if less than wakeBelow is free.
	load      Load
	reserve   uint64 // as configured for the volume
	wakeBelow uint64
	claim     claim

	aboveFloorAt time.Time // when the disk was last seen above its floor
	// heldAtReserve is the Load.held beyond which the replica's growth has come out of the reserve.
	// It is 0 before the first check, and while the replica is being installed.
	heldAtReserve uint64
}

// NewAccount returns an account that counts from its first Check until it is closed.
func (p Parts) NewAccount(r Replica) *Account {
	account := &Account{replica: r, Due: make(chan struct{}, 1)}
	account.data = &tenant{account: account, disk: p.Data}
	if p.Fast != nil {
		account.fast = &tenant{account: account, disk: p.Fast}
	}
	return account
}

// Close takes the replica out of the disks' sums.
func (a *Account) Close() {
	a.data.leave()
	if a.fast != nil {
		a.fast.leave()
	}
}

func (t *tenant) leave() {
	disk := t.disk
	disk.mu.Lock()
	defer disk.mu.Unlock()
	disk.tenants = slices.DeleteFunc(disk.tenants, func(other *tenant) bool { return t == other })
}

// Wake signals Due.
func (a *Account) Wake() { wait.Notify(a.Due) }

// NoteApplied counts an applied entry of the given size, and asks for a Check once the entries have
// used up the credit that the last Check granted. used is the volume's usage after the entry.
func (a *Account) NoteApplied(bytes int, used uint64) {
	usedBefore := a.usedBytes.Swap(used)
	growth := int64(used - usedBefore) // negative if the entry has freed space
	cost := max(int64(bytes), growth, entryBytes)
	if left := a.creditBytes.Add(-cost); left <= 0 {
		a.Wake()
	}
}

// claim is space that is set aside for one volume's ALLOCATE. It has nothing to do with the exports
// that a provisioner manages.
type claim struct {
	bytes            uint64
	usedAtStart      uint64 // the volume's usage when it was made
	startsAt, endsAt time.Time
}

// Claim asks to set bytes aside for an ALLOCATE. If they fit, they become part of the replica's
// txn.Room.Share, and the other replicas no longer count on them.
func (a *Account) Claim(bytes uint64) {
	a.data.wantedBytes.Store(bytes)
	a.Wake()
}

// settleClaims drops the claims (see Claim) that have ended, and updates that of own. spare is the
// free space above the reserve. unclaimed is the part of it that no other account has claimed. safe
// is the part that own can count on: its own claim and an equal share of the rest.
func (d *Disk) settleClaims(own *tenant, now time.Time, spare uint64) (unclaimed, safe uint64) {
	d.mu.Lock()
	defer d.mu.Unlock()

	unclaimed = spare
	for _, tenant := range d.tenants {
		// The space counts as spent once the volume has grown by half of it. The growth can be
		// smaller than the allocation, because files may have been removed meanwhile.
		spent := tenant.load.Used >= tenant.claim.usedAtStart+tenant.claim.bytes/2
		if spent || now.After(tenant.claim.endsAt) {
			tenant.claim = claim{}
		} else if tenant != own {
			unclaimed -= min(unclaimed, tenant.claim.bytes)
		}
	}

	wanted := own.wantedBytes.Swap(0)
	needsMore := wanted > own.claim.bytes
	fits := wanted <= unclaimed
	if needsMore && fits {
		// The claim takes effect after a delay, in which the other volumes learn of it.
		own.claim = claim{
			bytes:       wanted,
			usedAtStart: own.load.Used,
			startsAt:    now.Add(claimDelay),
			endsAt:      now.Add(claimTime),
		}
		for _, tenant := range d.tenants {
			tenant.account.Wake()
		}
	} else if wanted > 0 {
		// The client is still asking, so any claim that it has must not lapse.
		own.claim.endsAt = now.Add(claimTime)
	}

	var granted uint64
	inEffect := !now.Before(own.claim.startsAt)
	if inEffect {
		granted = min(own.claim.bytes, unclaimed)
	}
	equalShare := (unclaimed - granted) / uint64(len(d.tenants))
	return unclaimed, granted + equalShare
}

// Idle reports whether the replica has been idle for a while.
func (a *Account) Idle() bool { return a.idle.Load() }

// needs holds the sums over all replicas on a disk, in bytes.
type needs struct {
	replicas    int
	growingLogs int64  // those whose logs are growing
	logBytes    int64  // what those logs have now
	floor       uint64 // for the next checkpoint of each replica, and for one compaction
	reserve     uint64 // the least that works: also for the logs' growth, and to remove all files
	unwritten   uint64 // file data that has been applied, and is yet to take its space
}

// ReserveWith returns the bytes that must stay free for all volumes on the disk to grow, once it
// also has the log and the metadata of a replica with the given load and configured reserve.
func (d *Disk) ReserveWith(load Load, reserve uint64) uint64 {
	d.mu.Lock()
	defer d.mu.Unlock()

	least := d.MinFree() + d.marginBytes.Load() + load.Flush + load.Compaction + load.logAndRemovals()
	for _, tenant := range d.tenants {
		least += tenant.load.logAndRemovals()
		reserve = max(reserve, tenant.reserve)
	}
	return max(reserve, least)
}

// record stores load in the tenant own, which it registers on the first call, and returns what all
// replicas on the disk need together. It wakes the other accounts if much of the space that was
// free at their last check has gone. free is the disk's free bytes, and reserve is the bytes that
// own's volume is configured to leave free.
func (d *Disk) record(own *tenant, load Load, free, reserve uint64) needs {
	d.mu.Lock()
	defer d.mu.Unlock()

	own.load = load
	own.reserve = reserve
	if !slices.Contains(d.tenants, own) {
		d.tenants = append(d.tenants, own)
	}

	need := needs{replicas: len(d.tenants)}
	var flushes, compaction, logsAndRemovals uint64
	for _, tenant := range d.tenants {
		// Idle replicas keep the smallest log, so they take no part in sharing the space for logs.
		if tenant == own || !tenant.account.Idle() {
			need.growingLogs++
			need.logBytes += tenant.load.Log.DiskBytes()
		}

		// There must be room for all replicas to flush, but only for one compaction.
		flushes += tenant.load.Flush
		compaction = max(compaction, tenant.load.Compaction)
		logsAndRemovals += tenant.load.logAndRemovals()
		need.unwritten += tenant.load.Unwritten

		if tenant != own && free < tenant.wakeBelow {
			tenant.account.Wake()
		}
	}

	// MinFree reads metadataBytes, so the new value must be stored first.
	d.metadataBytes.Store(flushes + compaction)
	need.floor = floorBytes + flushes + compaction
	need.reserve = max(reserve, logsAndRemovals+d.MinFree()+d.marginBytes.Load())

	// The account is checked again once an eighth of the space above the reserve has gone.
	own.wakeBelow = 0
	if free >= need.reserve {
		own.wakeBelow = free - (free-need.reserve)/8
	}
	return need
}

// MinFree returns the free bytes that copies and reservations must leave, so that the replicas on
// the disk can go on working.
func (d *Disk) MinFree() uint64 { return KeptFree + d.metadataBytes.Load() }

// KeptByFetch returns the bytes of a reserve that a replica leaves free while it fetches missing
// blocks. It is less than overwrites leave, so that a volume at its brim fits on an equal disk,
// unless the overwrites of other volumes on the disk need that space.
func KeptByFetch(reserve uint64, hasNeighbors bool) uint64 {
	if hasNeighbors {
		return reserve / 4
	}
	return min(reserve/4, maxBrimMargin*3/4)
}

// Check measures the disk, passes what the replica has room for to report, and then limits the
// replica's log to its share of the free space. reserve is the number of bytes that the volume is
// configured to leave free. Check must be called about every second, and whenever Due is signaled.
func (a *Account) Check(now time.Time, reserve uint64, report func(peerreport.Space)) error {
	// The load is read before the free space, which then errs on the low side. The reserve
	// covers the few entries whose data has yet to be written.
	load := a.replica.Load()
	measured, err := a.measure(now, &load, reserve)
	if err != nil {
		return err
	}
	space := measured.space
	logShare := measured.logShare
	entryShare := logShare / 2 // the rest is for segments that are partly used or prepared

	// A checkpoint starts halfway to LogEnd, where clients would have to wait for it. A request
	// during a checkpoint would start another right after it, however little was left to do.
	space.LogEnd = load.Checkpointed + uint64(entryShare/2)
	if load.Logged-load.Checkpointed > uint64(entryShare/4) && !load.Checkpointing {
		a.replica.Checkpoint(false /* trim */)
	}
	a.creditBytes.Store(measured.credit)
	report(space)

	// An idle replica gives back the log space that only makes it faster.
	rested := a.trackIdleness(now, load.Logged, idlePeriod(&space, &load, logShare))
	if a.Idle() {
		logShare = load.minLog()
	}
	a.replica.LimitLog(entryShare, logShare)

	// The log can drop only what a checkpoint covers, and an idle replica does not log enough to
	// trigger one.
	if rested {
		trim := load.Log.Packs > 0 || load.Log.DiskBytes()+load.Log.NextBytes > load.minLog()
		pendingOnFullDisk := space.Full() && load.Logged > load.Checkpointed
		if trim || pendingOnFullDisk {
			a.replica.Checkpoint(trim)
		}
	}
	return nil
}

// allowance is what a replica may use until its next check.
type allowance struct {
	space    peerreport.Space // without LogEnd
	logShare int64            // the bytes for the log's files
	credit   int64            // see creditFor
}

// measure applies the same rule to each of the replica's disks, and returns what fits all of them.
func (a *Account) measure(now time.Time, load *Load, reserve uint64) (allowance, error) {
	usage, err := a.data.disk.Usage()
	if err != nil {
		return allowance{}, err
	}
	if a.fast == nil {
		return a.data.allow(now, *load, usage, reserve), nil
	}

	fastUsage, err := a.fast.disk.Usage()
	if err != nil {
		return allowance{}, err
	}
	dataLoad, fastLoad := load.split()
	both := a.data.allow(now, dataLoad, usage, reserve)
	fast := a.fast.allow(now, fastLoad, fastUsage, FastReserve(reserve, fastUsage.Total))

	both.logShare = min(both.logShare, fast.logShare)
	both.credit = min(both.credit, fast.credit)
	both.space.Exhausted = both.space.Exhausted || fast.space.Exhausted
	both.space.RemovalEnd = fast.space.RemovalEnd
	both.space.Fast = peerreport.FastSpace{
		Free:     fast.space.Free,
		Total:    fast.space.Total,
		Unusable: fast.space.Unusable,
		Reserve:  fast.space.Reserve,
		Files:    fast.space.Files,
		AllFiles: fast.space.AllFiles,
		Below:    fast.space.Below,
		Ceiling:  fast.space.Ceiling,
		Brim:     fast.space.Brim,
	}
	return both, nil
}

// allow records the tenant's load, and returns what its disk has room for.
func (t *tenant) allow(now time.Time, load Load, usage Usage, reserve uint64) allowance {
	need := t.disk.record(t, load, usage.Free, reserve)
	space := t.assess(now, usage, need)
	t.limitGrowth(now, &space, &load, need)

	// The growing logs divide half of the spare space equally, so they shrink as the disk fills.
	// The spare space includes what they occupy now. It also includes an eighth of the reserve, or
	// overwriting would be slow on a full disk.
	withheld := int64(min(need.reserve-need.reserve/8, math.MaxInt64))
	spare := int64(usage.Free) + need.logBytes - withheld
	logShare := max(spare/2/need.growingLogs, load.minLog())
	return allowance{space: space, logShare: logShare, credit: creditFor(logShare/2, usage.Inodes)}
}

// assess returns the part of a report that says how full the disk is. The floor is the free space
// that checkpoints and compactions need. A disk that stays below its floor is exhausted, which
// means that it cannot even take overwrites.
func (t *tenant) assess(now time.Time, usage Usage, need needs) peerreport.Space {
	space := peerreport.Space{
		Free:         usage.Free,
		Total:        usage.Total,
		Unusable:     usage.Unusable,
		Files:        usage.Inodes.Free,
		AllFiles:     usage.Inodes.Total,
		Reserve:      need.reserve,
		HasNeighbors: need.replicas > 1,
	}

	// Ballast that has been released must be recreated, so its space is not for growth.
	fullBallast := ballastSize(usage.Total)
	ballast := t.disk.ballastParts.Load() * (fullBallast / ballastParts)
	if usage.BallastUsed {
		space.Reserve += fullBallast - ballast
	}

	// The disk may be below its floor for floorGrace, because the space that a compaction frees
	// comes back with a delay.
	obtainable := usage.Free + ballast
	firstCheck := t.aboveFloorAt.IsZero()
	if firstCheck || obtainable >= need.floor {
		t.aboveFloorAt = now
	}

	longBelowFloor := now.Sub(t.aboveFloorAt) > floorGrace
	farBelowFloor := obtainable < floorBytes/2
	writesWaiting := t.disk.waitingWrites.Load() > 0
	space.Exhausted = writesWaiting || farBelowFloor || longBelowFloor
	space.Below = space.Exhausted || usage.Below(space.Reserve)
	return space
}

// limitGrowth sets a report's limits: Ceiling for growth, Brim for overwrites, removals and
// rollbacks, Share for what is safe from other volumes, and RemovalEnd (see txn.Room).
func (t *tenant) limitGrowth(now time.Time, space *peerreport.Space, load *Load, need needs) {
	// usageLeaving returns the usage at which the given bytes are left free. It is at least 1,
	// because 0 means no limit.
	used := load.Used
	free := space.Free - min(space.Free, need.unwritten)
	usageLeaving := func(bytes uint64) uint64 { return max(used+free, bytes+1) - bytes }

	// Overwrites and removals may use a part of the reserve, but stay clear of the floor.
	brimMargin := min((need.reserve-need.floor)/2, maxBrimMargin)
	freeAtBrim := need.floor + brimMargin
	space.Brim = usageLeaving(freeAtBrim)

	// A volume takes at most half of what its neighbors have left of that part, so that their
	// overwrites do not wait for its snapshots.
	taken := t.takenFromReserve(load, need.reserve-min(need.reserve, free))
	if space.HasNeighbors {
		unused := min(free, need.reserve) - min(free, freeAtBrim)
		space.Brim = usageLeaving(freeAtBrim + (taken+unused)/2)
	}

	// Replacing a file's shared blocks can take an inode, so half of the reserved ones are a brim
	// too.
	inodes := Inodes{Free: space.Files, Total: space.AllFiles}
	if !inodes.Enough(inodes.Reserved() / 2) {
		space.Brim = min(space.Brim, max(used, 1))
	}

	// The garbage that one volume's removals leave must not reach the brim, where the overwrites of
	// all volumes on the disk would wait.
	freeAtRemovalEnd := (need.reserve + freeAtBrim) / 2
	space.RemovalEnd = load.Admitted + max(free-min(free, freeAtRemovalEnd), removalTrickle)

	// The slack lets the last write pass the reserve, so that a volume that refuses growth is also
	// reported as full.
	space.Ceiling = usageLeaving(space.Reserve - ceilingSlack)
	space.Share = space.Ceiling

	if space.Ceiling > used {
		unclaimed, safe := t.disk.settleClaims(t, now, space.Ceiling-used)
		space.Ceiling = used + unclaimed
		space.Share = used + safe
	}
}

// takenFromReserve returns how many of the bytes that the reserve lacks are due to this replica's
// growth. What was missing before it began to grow is not its doing.
func (t *tenant) takenFromReserve(load *Load, lacking uint64) uint64 {
	if load.Used == 0 {
		t.heldAtReserve = 0 // its usage will jump when the installation is complete
		return 0
	}

	held := load.held()
	if t.heldAtReserve == 0 || t.heldAtReserve > held {
		t.heldAtReserve = held
	}

	// Growth that the reserve does not lack came out of the space above it.
	taken := min(held-t.heldAtReserve, lacking)
	t.heldAtReserve = held - taken
	return taken
}

// creditFor returns the bytes that may be applied until the next check, given the bytes that the
// log has for entries.
func creditFor(entryShare int64, inodes Inodes) int64 {
	credit := entryShare / 8
	if inodes.Total == 0 {
		return credit // inodes are allocated on demand
	}

	// Inodes must not run out between two checks either. Half of the reserved ones count as spare,
	// so there is some credit even on a full disk. Each entry costs at least entryBytes of credit.
	spareInodes := max(inodes.Free, inodes.Reserved()) - inodes.Reserved()/2
	entries := int64(min(spareInodes, math.MaxInt32)) / entryInodes
	return min(credit, entries*entryBytes)
}

// idlePeriod returns how long a replica must be quiet to count as idle. An idle replica gives back
// log space, so the period is shorter the more that space is needed. logShare is the number of
// bytes that the log's files may take.
func idlePeriod(space *peerreport.Space, load *Load, logShare int64) time.Duration {
	switch {
	case space.Full() || load.Log.DiskBytes() > logShare:
		return fullIdleTime
	case space.NearlyFull():
		return lowIdleTime
	default:
		return idleTime
	}
}

// trackIdleness updates the result of Idle. logged is the replica's current Load.Logged. The result
// is true if the replica has just completed a period in which it logged less than idleBytes. A new
// period starts then, and whenever the replica reaches idleBytes.
func (a *Account) trackIdleness(now time.Time, logged uint64, period time.Duration) bool {
	firstCheck := a.quietSince.IsZero()
	busy := logged-a.quietLogged >= idleBytes || firstCheck
	rested := !busy && now.Sub(a.quietSince) >= period
	if busy || rested {
		a.quietSince = now
		a.quietLogged = logged
		a.idle.Store(rested)
	}
	return rested
}

// compactLogs drops at once what the logs can spare. It is called when the host refuses a write.
func (d *Disk) compactLogs() {
	d.mu.Lock()
	tenants := slices.Clone(d.tenants)
	d.mu.Unlock()

	for _, tenant := range tenants {
		load := tenant.account.replica.Load()

		// As in Check, half of the log's bytes are for entries.
		tenant.account.replica.LimitLog(load.minLog()/2, load.minLog())
		tenant.account.replica.Checkpoint(false /* trim */)
		tenant.account.Wake()
	}
}
