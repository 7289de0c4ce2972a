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
	// floorGrace is how long a disk may be below its floor before it counts as exhausted. The space
	// that a compaction frees comes back with a delay.
	floorGrace = 3 * time.Second

	// A claim may be used after claimDelay, in which the other volumes' leaders learn of it. It
	// lapses if its client does not ask again within claimTime.
	claimDelay, claimTime = 250 * time.Millisecond, 20 * time.Second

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
	// Flush and Compaction are the free space that its metadata needs for those.
	Flush, Compaction uint64
}

func (l *Load) minLog() int64 { return wal.MinSegments * l.Log.FirstBytes }

// Replica is a replica as its Account sees it.
type Replica interface {
	// Load must not wait for the disk.
	Load() Load
	// LimitLog sets the bytes for the log's entries, and for its files.
	LimitLog(entries, files int64)
	// Checkpoint requests a checkpoint. With trim, the log then keeps only what a member lacks.
	Checkpoint(trim bool)
}

// Account is one replica's part in a Disk. Only one goroutine may call Check.
type Account struct {
	// Due is signaled when Check should be called before its next regular time.
	Due chan struct{}

	disk    *Disk
	replica Replica
	credit  atomic.Int64 // the bytes that may be applied until the next check
	used    atomic.Uint64
	wanted  atomic.Uint64 // see Claim
	idle    atomic.Bool

	// These fields are guarded by Disk.mu. The account is woken if less than wakeBelow is free.
	load      Load
	wakeBelow uint64
	claim     claim

	aboveFloor  time.Time // when the disk was last seen above its floor
	quietSince  time.Time
	quietLogged uint64 // Load.Logged at quietSince
}

// NewAccount returns an account that counts from its first Check until it is closed.
func (d *Disk) NewAccount(r Replica) *Account {
	return &Account{disk: d, replica: r, Due: make(chan struct{}, 1)}
}

// Close takes the replica out of the disk's sums.
func (a *Account) Close() {
	d := a.disk
	d.mu.Lock()
	defer d.mu.Unlock()
	d.accounts = slices.DeleteFunc(d.accounts, func(b *Account) bool { return a == b })
}

// Wake signals Due.
func (a *Account) Wake() { wait.Notify(a.Due) }

// Applied counts an applied entry of the given size, after which the volume's usage is used.
func (a *Account) Applied(bytes int, used uint64) {
	if a.credit.Add(-max(int64(bytes), int64(used-a.used.Swap(used)), entryBytes)) <= 0 {
		a.Wake()
	}
}

// claim is space that is set aside for one volume.
type claim struct {
	bytes       uint64
	used        uint64 // the volume's usage when it was made
	from, until time.Time
}

// Claim asks to set bytes aside for an ALLOCATE. If they fit, they become part of the replica's
// txn.Room.Share, and the other replicas no longer count on them.
func (a *Account) Claim(bytes uint64) {
	a.wanted.Store(bytes)
	a.Wake()
}

// settleClaims updates the claim of a, given the spare bytes above the reserve. It returns those
// that the others have not claimed, and those that are safe from the others.
func (d *Disk) settleClaims(a *Account, now time.Time, spare uint64) (unclaimed, safe uint64) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, b := range d.accounts {
		if c := &b.claim; now.After(c.until) || b.load.Used >= c.used+c.bytes/2 { // files may have gone meanwhile
			*c = claim{}
		} else if b != a {
			spare -= min(spare, c.bytes)
		}
	}
	c := &a.claim
	if wanted := a.wanted.Swap(0); wanted > c.bytes && wanted <= spare {
		*c = claim{wanted, a.load.Used, now.Add(claimDelay), now.Add(claimTime)}
		for _, b := range d.accounts {
			b.Wake()
		}
	} else if wanted > 0 {
		c.until = now.Add(claimTime)
	}
	if !now.Before(c.from) {
		safe = min(c.bytes, spare)
	}
	return spare, safe + (spare-safe)/uint64(len(d.accounts))
}

// Idle reports whether the replica has been idle for a while.
func (a *Account) Idle() bool { return a.idle.Load() }

// needs holds the sums over all replicas on a disk, in bytes.
type needs struct {
	replicas int64  // those whose logs are growing
	logs     int64  // what those logs have now
	floor    uint64 // for the next checkpoint of each replica, and for one compaction
	reserve  uint64 // the least that works: also for the logs' growth, and to remove all files
}

// record stores a replica's load, and wakes the others if they rely on much more free space.
func (d *Disk) record(a *Account, l Load, free, reserve uint64) (n needs) {
	d.mu.Lock()
	defer d.mu.Unlock()
	a.load = l
	if !slices.Contains(d.accounts, a) {
		d.accounts = append(d.accounts, a)
	}
	var compaction uint64
	for _, b := range d.accounts {
		l := &b.load
		if b == a || !b.Idle() {
			n.replicas, n.logs = n.replicas+1, n.logs+l.Log.DiskBytes()
		}
		n.floor = n.floor + l.Flush
		compaction = max(compaction, l.Compaction)
		n.reserve += uint64(l.minLog()/2) + l.Files*removalBytes
		if b != a && free < b.wakeBelow {
			b.Wake()
		}
	}
	d.metadata.Store(n.floor + compaction)
	n.floor, n.reserve = floorBytes+n.floor+compaction, max(reserve, n.reserve+d.Kept())
	a.wakeBelow = 0
	if free >= n.reserve {
		a.wakeBelow = free - (free-n.reserve)/8
	}
	return n
}

// Kept returns the free bytes that copies and reservations must leave, so that the replicas on the
// disk can go on working.
func (d *Disk) Kept() uint64 { return KeptFree + d.metadata.Load() }

// Check measures the disk, passes what the replica has room for to report, and then fits the
// replica's log into its share. reserve is the volume's setting. It must be called about every
// second, and whenever Due is signaled.
func (a *Account) Check(now time.Time, reserve uint64, report func(peerreport.Space)) error {
	d, l := a.disk, a.replica.Load() // before the free space, which then errs on the low side
	have, err := d.Usage()
	if err != nil {
		return err
	}
	n := d.record(a, l, have.Free, reserve)
	ballast := d.ballastParts.Load() * (ballastSize(have.Total) / ballastParts)
	s := peerreport.Space{Free: have.Free, Total: have.Total, Files: have.Inodes.Free, AllFiles: have.Inodes.Total, Reserve: n.reserve}
	if have.BallastUsed {
		s.Reserve += ballastSize(have.Total) - ballast
	}
	if have.Free+ballast >= n.floor || a.aboveFloor.IsZero() {
		a.aboveFloor = now
	}
	s.Exhausted = d.waiting.Load() > 0 || have.Free+ballast < floorBytes/2 || now.Sub(a.aboveFloor) > floorGrace
	s.Below = s.Exhausted || have.Below(s.Reserve)
	usageLeaving := func(bytes uint64) uint64 { return max(l.Used+have.Free, bytes+1) - bytes }
	s.Ceiling, s.Brim = usageLeaving(s.Reserve-ceilingSlack), usageLeaving(n.floor+min((n.reserve-n.floor)/2, 8*KeptFree))
	s.Share = s.Ceiling
	if s.Ceiling > l.Used {
		unclaimed, safe := d.settleClaims(a, now, s.Ceiling-l.Used)
		s.Ceiling = l.Used + unclaimed
		s.Share = l.Used + safe
	}

	// The logs get half of what is not needed, so they shrink as the disk fills. Even on a full
	// disk they get a part of the reserve, or overwriting would be slow.
	spare := int64(have.Free) + n.logs - int64(min(n.reserve-n.reserve/8, math.MaxInt64))
	share := max(spare/2/n.replicas, l.minLog())
	entries := share / 2 // the rest is for segments that are partly used or prepared
	s.LogEnd = l.Checkpointed + uint64(entries/2)
	if l.Logged-l.Checkpointed > uint64(entries/4) {
		a.replica.Checkpoint(false)
	}
	credit := entries / 8
	if files := have.Inodes; files.Total > 0 {
		credit = min(credit, int64(min(max(files.Free, files.Reserved())-files.Reserved()/2, math.MaxInt32))/entryInodes*entryBytes)
	}
	a.credit.Store(credit)
	report(s)

	period := idleTime
	if s.Below || l.Log.DiskBytes() > share {
		period = fullIdleTime
	} else if s.Free/2 < s.Reserve {
		period = lowIdleTime
	}
	busy := l.Logged-a.quietLogged >= idleBytes || a.quietSince.IsZero()
	rested := !busy && now.Sub(a.quietSince) >= period
	if busy || rested {
		a.quietSince = now
		a.quietLogged = l.Logged
		a.idle.Store(rested)
	}
	if a.Idle() {
		share = l.minLog()
	}
	a.replica.LimitLog(entries, share)
	if trim := l.Log.Packs > 0 || l.Log.DiskBytes()+l.Log.NextBytes > l.minLog(); rested && (trim || (s.Below && l.Logged > l.Checkpointed)) {
		a.replica.Checkpoint(trim)
	}
	return nil
}

// compactLogs drops at once what the logs can spare. It is called when the host refuses a write.
func (d *Disk) compactLogs() {
	d.mu.Lock()
	accounts := slices.Clone(d.accounts)
	d.mu.Unlock()
	for _, a := range accounts {
		l := a.replica.Load()
		a.replica.LimitLog(l.minLog()/2, l.minLog())
		a.replica.Checkpoint(false)
		a.Wake()
	}
}
