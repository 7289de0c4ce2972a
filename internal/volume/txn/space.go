package txn

import (
	"maps"
	"math"
	"slices"

	"holdfast/internal/base/cause"
	"holdfast/internal/base/clusterversion"
	"holdfast/internal/base/invariants"
	"holdfast/internal/volume/content"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/exportfs"
	"holdfast/internal/wire/nfsstatus"
)

// Space is the part of a Tx that counts usage, and checks growth against disks, limit and quotas.
//
// Replicas fill up together, so an entry that met a full disk would stop all of them. The space
// rule prevents that: what an entry adds is admitted before it is written. gateway.Budget applies
// the rule to the log, and Space to the state, with these invariants:
//
//  1. All replicas refuse the same requests. A decision depends only on the replicated state and on
//     the Room in the entry, never on this replica's disk.
//  2. The totals are exact. Each new version of an inode passes through account, unless only its
//     access time differs, and is not changed afterward. The code that stores old versions and
//     extents adds their cost to State.Used itself.
//  3. An operation is admitted before its first change, because a Tx cannot undo part of an entry.
//     On full disks, a client's entry therefore adds neither files nor data.
//  4. Clients can free space on full disks. Removals and truncations may use a part of the reserve,
//     and are refused only for what snapshots or clones make them copy (AdmitRemoval, AdmitTrim).
//  5. An overwrite is never refused (AdmitOverwrite). Its client has usually told the program long
//     ago that it is done, and drops the data after an error. It proceeds, or it gets ErrDelay.
//
// Comparing each request with the free space would not do, because every entry in flight would be
// granted the same bytes. Room limits the usage instead, which each entry raises for the next.
//
// invariants.go asserts 2 and 3 for each entry. Package fsck recounts the totals of a whole volume.
type Space struct {
	tx       *Tx
	Room     Room
	Counters map[schema.CounterKey]exportfs.Usage // those that have changed
	ledger   ledger                               // nil unless invariants.Enabled
}

// Room is what the leader knows of the replicas' disks when it proposes an entry. It travels in the
// entry, so that all replicas refuse the same requests. The zero value refuses nothing.
//
// Every change is one of three kinds. Growth stops first. Overwriting may use a part of the reserve
// to replace shared blocks. Otherwise it leaves only garbage, and goes on as long as the disks can
// collect it. Removal always goes on.
type Room struct {
	// Full refuses growth, because a replica is down to its reserve.
	Full bool
	// Exhausted stops overwriting too, because something else has used up the reserve.
	Exhausted bool
	// Ceiling is the largest usage (Volume.Usage) that leaves every replica its reserve. Unlike the
	// free space, it does not change as files grow, so it holds however many entries are in flight.
	// Brim is the same for overwrites, removals and rollbacks, which may use a part of the reserve
	// for what they must copy. 0 means no limit.
	Ceiling, Brim uint64
	// Share is the usage up to which the space is safe from the other volumes on the same disks. A
	// write takes too little at once to need it. An ALLOCATE beyond it claims the space
	// (TakeWantedBytes), and its client retries. 0 means no limit.
	Share uint64
	// Metadata holds the limits of the replicas that keep their metadata on a fast part.
	Metadata MetadataRoom
	// RemovalEnd is the value of State.Admitted from which removals wait if a snapshot makes them
	// copy a file's attributes or inline content. The usage does not show that cost, because the
	// copy replaces the original. But a disk gets the original's space back only when it compacts
	// its metadata. Each measurement moves RemovalEnd on a little, so no removal waits forever. 0
	// means no limit.
	RemovalEnd uint64
}

// MetadataRoom is like Room.Ceiling and Room.Brim for State.Admitted, which leaves out file data.
// The zero value refuses nothing.
//
// A limit on the usage would not suit a fast part, because one ALLOCATE may exceed its whole size.
// Nor would the limit on the log be enough, because a small entry can make a snapshot copy a
// megabyte of attributes. State.Admitted never falls, and need only be an upper bound: each
// measurement of the free space sets the limits anew, relative to its value at that time.
type MetadataRoom struct{ Ceiling, Brim uint64 }

// Limited reports whether any limit is set.
func (r MetadataRoom) Limited() bool { return r != MetadataRoom{} }

// Within reports whether used may grow by bytes without exceeding limit. A limit of 0 means no
// limit. Growth by 0 always fits, even if used is above the limit already.
func Within(limit, used, bytes uint64) bool {
	left := limit - min(used, limit)
	return limit == 0 || bytes <= left
}

// Admit checks that the volume may grow by bytes of metadata, and by the old versions of the
// changing inodes that snapshots will keep. It must precede the change. Removals and truncations
// call AdmitRemoval or AdmitTrim instead.
func (sp *Space) Admit(bytes uint64, changing ...*schema.Inode) nfsstatus.Status {
	versions := sp.versionBytes(changing...)

	// A change such as a rename takes space only for a snapshot's sake. As for an overwrite, the
	// volume's size limit does not apply to that.
	onlyForSnapshots := bytes == 0 && versions > 0 && sp.OverwritesProceed()
	if onlyForSnapshots && sp.FitsOnDisks(versions) && sp.fitsOnFastParts(versions) && sp.FitsToBrim(versions) {
		sp.countMetadata(versions)
		return nfsstatus.OK
	}
	return sp.admit(0 /* data */, bytes+versions)
}

// AdmitData is like Admit for bytes of file data. Checksums and inline content take space on a fast
// part too, but they grow with the log, whose limit therefore bounds them.
func (sp *Space) AdmitData(bytes uint64, changing ...*schema.Inode) nfsstatus.Status {
	return sp.admit(bytes, sp.versionBytes(changing...))
}

func (sp *Space) admit(data, metadata uint64) nfsstatus.Status {
	bytes := data + metadata
	withinLimit := Within(sp.tx.State.Limit, sp.tx.State.Used, bytes)
	if !withinLimit || !sp.FitsOnDisks(bytes) || !sp.fitsOnFastParts(metadata) {
		return sp.Refuse(bytes)
	}

	sp.countMetadata(metadata)
	return nfsstatus.OK
}

// OverwritesProceed reports whether the volume's version has clusterversion.OverwritesProceed.
func (sp *Space) OverwritesProceed() bool {
	return sp.tx.State.Version >= clusterversion.OverwritesProceed
}

// AdmitOverwrite is like AdmitData for a change to blocks that inode already has. bytes is the
// space for replacing those that are shared. The volume's size limit does not apply, and the change
// may use a part of the disks' reserve. If that is used up too, the result is ErrDelay.
func (sp *Space) AdmitOverwrite(bytes uint64, inode *schema.Inode) nfsstatus.Status {
	if !sp.FitsOverwrite(bytes, inode) {
		return sp.DelayOverwrite()
	}

	sp.countMetadata(sp.overwriteMetadata(bytes, inode))
	return nfsstatus.OK
}

// DelayOverwrite returns the status of a change to existing data that must wait for space, and
// notes it for the volume's status.
func (sp *Space) DelayOverwrite() nfsstatus.Status {
	sp.tx.Base.OverwriteDelayed.Store(true)
	return nfsstatus.ErrDelay
}

// FitsOverwrite reports whether AdmitOverwrite would succeed. It changes nothing.
func (sp *Space) FitsOverwrite(bytes uint64, inode *schema.Inode) bool {
	state := &sp.tx.State
	metadata := sp.overwriteMetadata(bytes, inode)
	return !sp.Room.Exhausted &&
		Within(sp.Room.Brim, state.Used, bytes+metadata) &&
		Within(sp.metadataBrim(inode), state.Admitted, metadata)
}

// metadataBrim returns the limit of the fast parts for a change to the given inodes. If snapshots
// make it copy large attributes, that is halfway between the ceiling and the brim. A few such
// copies would otherwise take the space that the small changes of all volumes on the disk need.
func (sp *Space) metadataBrim(changing ...*schema.Inode) uint64 {
	room := sp.Room.Metadata
	if !sp.copiesMuch(changing...) || !sp.OverwritesProceed() {
		return room.Brim
	}

	ceiling := min(room.Ceiling, room.Brim)
	return room.Brim - (room.Brim-ceiling)/2
}

// copiesMuch reports whether snapshots would keep more of the inodes than their inline content.
func (sp *Space) copiesMuch(changing ...*schema.Inode) bool {
	return sp.versionBytes(changing...) > (coveredBytes+schema.InlineBytes)*uint64(len(changing))
}

// overwriteMetadata estimates the records that are added when an overwrite of inode replaces that
// many bytes of shared blocks.
func (sp *Space) overwriteMetadata(sharedBytes uint64, inode *schema.Inode) uint64 {
	bytes := sp.versionBytes(inode)
	if sharedBytes > 0 {
		// The new blocks get an extent, and split the one that they were in.
		bytes += 2 * schema.ExtentCost
	}
	return bytes
}

func (sp *Space) fitsOnFastParts(metadata uint64) bool {
	return Within(sp.Room.Metadata.Ceiling, sp.tx.State.Admitted, metadata)
}

// countMetadata keeps the entries that follow from being granted the same bytes of a disk.
func (sp *Space) countMetadata(bytes uint64) {
	if sp.Room.Metadata.Limited() || sp.Room.RemovalEnd != 0 {
		sp.tx.State.Admitted += bytes
	}
}

// FitsToBrim reports whether bytes of metadata fit if they may use a part of the disks' reserve.
func (sp *Space) FitsToBrim(bytes uint64) bool {
	state := &sp.tx.State
	return Within(sp.Room.Brim, state.Used, bytes) && Within(sp.Room.Metadata.Brim, state.Admitted, bytes)
}

// Refuse returns the error for growth by bytes that has no space. That is ErrDelay if it may fit
// once the files that are being trimmed and the snapshots that are being deleted have given up
// their blocks, so that users can count on the space of what they have removed.
func (sp *Space) Refuse(bytes uint64) nfsstatus.Status {
	return sp.refuse(bytes, sp.Room.Ceiling, sp.tx.State.Limit)
}

// refuse is like Refuse, for the given limits on the volume's usage. 0 means no limit.
func (sp *Space) refuse(bytes, diskLimit, volumeLimit uint64) nfsstatus.Status {
	if sp.OverwritesProceed() && sp.deletesSnapshots() {
		return nfsstatus.ErrDelay // only the job finds out how much it frees
	}

	pending := sp.bytesBeingFreed(func(*schema.Inode) bool { return true }) // the bytes that jobs are about to free
	usedAfterJobs := sp.tx.State.Used - min(pending, sp.tx.State.Used)
	if pending > 0 && Within(diskLimit, usedAfterJobs, bytes) && Within(volumeLimit, usedAfterJobs, bytes) {
		return nfsstatus.ErrDelay
	}

	sp.noteShortage(diskLimit, volumeLimit)
	return nfsstatus.ErrNoSpace
}

// Shortage describes the state in which a client's change was refused for lack of space.
type Shortage struct {
	// Used and Limit are the volume's usage and its size limit.
	Used, Limit uint64
	// OfDisk and OfSize say which of the two had no room.
	OfDisk, OfSize bool
}

// noteShortage records a refusal for the volume's status. A huge allocation that is refused while
// there is room for ordinary writes does not make the volume full.
func (sp *Space) noteShortage(diskLimit, volumeLimit uint64) {
	if !sp.tx.Writable || sp.tx.Internal {
		return
	}

	const largestWrite = 2 << 20 // with its metadata
	used := sp.tx.State.Used
	shortage := Shortage{
		Used:   used,
		Limit:  sp.tx.State.Limit,
		OfDisk: sp.Room.Full || !Within(diskLimit, used, largestWrite),
		OfSize: !Within(volumeLimit, used, min(largestWrite, volumeLimit/2)),
	}
	if shortage.OfDisk || shortage.OfSize {
		sp.tx.Base.Shortage.Store(&shortage)
	}
}

// deletesSnapshots reports whether a job is freeing the space of a deleted snapshot.
func (sp *Space) deletesSnapshots() bool {
	_, _, found := sp.tx.Jobs.First(schema.JobKey{Kind: schema.JobReclaim}, schema.JobKey{Kind: schema.JobReclaim + 1})
	return found
}

// bytesBeingFreed returns an upper bound on the bytes that jobs are about to free in the files that
// match.
func (sp *Space) bytesBeingFreed(match func(inode *schema.Inode) bool) (bytes uint64) {
	var files []schema.Ino
	lo := schema.JobKey{Kind: schema.JobTrim}
	hi := schema.JobKey{Kind: schema.JobTrim + 1}
	sp.tx.Jobs.Scan(lo, hi, func(job schema.JobKey, _ []byte) bool {
		// The key of a JobTrim has the file in place of a dataset.
		files = append(files, job.Dataset)
		return len(files) < StepRecords
	})
	if len(files) == StepRecords {
		// There are too many files to look at in one entry.
		return math.MaxUint64
	}

	for _, ino := range files {
		if inode, status := sp.tx.Record(ino); status == nfsstatus.OK && match(inode) {
			// At worst, each block has an extent of its own.
			blocks := inode.Used/content.BlockBytes + 1
			bytes += schema.InodeCost + blocks*(content.BlockBytes+schema.ExtentCost)
		}
	}
	return bytes
}

// FitsOnDisks reports whether the disks of all replicas have room for the volume to grow by bytes,
// according to the entry's Room. It ignores the volume's size limit.
func (sp *Space) FitsOnDisks(bytes uint64) bool {
	if sp.Room.Exhausted {
		// Even a change that adds no bytes leaves garbage.
		return false
	}
	if sp.Room.Full && bytes > 0 {
		return false
	}
	return Within(sp.Room.Ceiling, sp.tx.State.Used, bytes)
}

// AdmitTrim is like Admit for a change that gives up a part of an inode, such as a truncation. It
// may use a part of the disks' reserve (Room.Brim), and the volume's limit does not apply.
func (sp *Space) AdmitTrim(bytes uint64, changing ...*schema.Inode) nfsstatus.Status {
	bytes += sp.versionBytes(changing...)
	if !sp.FitsToBrim(bytes) || !Within(sp.metadataBrim(changing...), sp.tx.State.Admitted, bytes) {
		return sp.refuse(bytes, sp.Room.Brim, 0 /* volumeLimit */)
	}

	sp.countMetadata(bytes)
	return nfsstatus.OK
}

// AdmitTruncation is like AdmitTrim for a truncation or another change that only takes something
// from inode, which must still work when overwrites have used the reserve.
func (sp *Space) AdmitTruncation(inode *schema.Inode) nfsstatus.Status {
	if sp.OverwritesProceed() {
		return sp.AdmitRemoval(inode)
	}
	return sp.AdmitTrim(0 /* bytes */, inode)
}

// removalSlackBytes is the space beyond Room.Brim that only removals may use, so that truncations
// and rebuilds cannot take it from them.
const removalSlackBytes = 16 << 20

// AdmitRemoval checks that there is space to remove a name. staying lists the inodes that the
// removal changes but does not free, such as the directory. Snapshots keep copies of those, with
// their extended attributes and inline content, and only large copies can be refused. An inode that
// the removal frees needs AdmitFreeing.
func (sp *Space) AdmitRemoval(staying ...*schema.Inode) nfsstatus.Status {
	bytes := sp.versionBytes(staying...)
	count := uint64(len(staying))
	if !sp.copiesMuch(staying...) && sp.OverwritesProceed() {
		return sp.paceCopy(bytes, count)
	}

	coveredByReserve := bytes <= coveredBytes*count
	fitsInSlack := !sp.Room.Exhausted && sp.tx.State.Used+bytes <= sp.Room.Brim+removalSlackBytes
	if fast := sp.Room.Metadata; fast.Limited() {
		end := fast.Brim + removalSlackBytes
		if sp.OverwritesProceed() {
			// The slack must not reach the overwrites of other volumes.
			middle := sp.metadataBrim(staying...)
			end = middle + (fast.Brim-middle)/2
		}
		fitsInSlack = fitsInSlack && sp.tx.State.Admitted+bytes <= end
	}

	if coveredByReserve || fitsInSlack {
		sp.countMetadata(bytes)
		return nfsstatus.OK
	}
	return sp.AdmitTrim(0 /* bytes */, staying...)
}

// coveredBytes is the size of an inode's copy for which the disks' reserve allows.
const coveredBytes = 2 * schema.InodeCost

// AdmitFreeing checks that there is space to free inode, which a snapshot may have to copy first.
// The result is OK or ErrDelay; see Room.RemovalEnd.
func (sp *Space) AdmitFreeing(inode *schema.Inode) nfsstatus.Status {
	if !sp.OverwritesProceed() {
		return nfsstatus.OK
	}
	return sp.paceCopy(sp.versionBytes(inode), 1 /* inodes */)
}

// paceCopy admits the bytes that a removal copies of some inodes, or returns ErrDelay. A copy need
// only begin before Room.RemovalEnd, so that one of any size has its turn.
func (sp *Space) paceCopy(bytes, inodes uint64) nfsstatus.Status {
	coveredByReserve := bytes <= coveredBytes*inodes
	if !coveredByReserve && !Within(sp.Room.RemovalEnd, sp.tx.State.Admitted, 1 /* bytes */) {
		return nfsstatus.ErrDelay
	}

	sp.countMetadata(bytes)
	return nfsstatus.OK
}

// versionBytes estimates the space for the versions that snapshots keep if the inodes change. Any
// of them may be nil.
func (sp *Space) versionBytes(changing ...*schema.Inode) (bytes uint64) {
	for _, inode := range changing {
		if inode == nil || !sp.tx.Datasets.Get(inode.Dataset).SnapshotSees(inode.Born) {
			continue
		}

		bytes += schema.InodeCost + uint64(inode.Xattrs.Bytes) + inode.ACLBytes()
		if inode.Inline || inode.Type == schema.TypeSymlink {
			bytes += inode.Size
		}
	}
	return bytes
}

// CheckRoom is like Admit for the volume's own work.
func (sp *Space) CheckRoom(bytes uint64) *cause.Error {
	switch {
	case !sp.FitsOnDisks(bytes), !sp.fitsOnFastParts(bytes):
		return schema.DiskFull(sp.tx.Base.Name)
	case sp.Admit(bytes) != nfsstatus.OK:
		return schema.Refuse(cause.NoSpace, "volume %s has reached its size limit", sp.tx.Base.Name).
			With(cause.Fields{Volume: sp.tx.Base.Name, Limit: cause.LimitSize})
	}
	return nil
}

// maxCachedCounters bounds the cache, because clients can invent any number of owners.
const maxCachedCounters = 1 << 14

// Charge is the growth of an inode.
type Charge struct {
	Inode *schema.Inode
	exportfs.Usage
}

// Counter returns the value of a counter. Disk errors are in tx.Err.
func (sp *Space) Counter(key schema.CounterKey) (usage exportfs.Usage) {
	if usage, ok := sp.Counters[key]; ok {
		return usage
	}
	if usage, ok := sp.tx.Base.counters[key]; ok {
		return usage
	}

	if value := sp.tx.Records.Get(key.Encode()); value != nil {
		if _, ok := schema.CutUvarints(value, &usage.Bytes, &usage.Files); !ok {
			_ = sp.tx.Corrupt("a counter", key.Encode()) // The Tx keeps the error.
		}
	}
	return usage
}

// ScanCounters calls fn for the published counters in [lo, hi), until it returns false.
func (sp *Space) ScanCounters(lo, hi schema.CounterKey, fn func(key schema.CounterKey, usage exportfs.Usage) bool) {
	sp.tx.Records.Scan(lo.Encode(), hi.Encode(), func(key, value []byte) bool {
		counter, keyOK := decodeCounterKey(key)
		var usage exportfs.Usage
		_, valueOK := schema.CutUvarints(value, &usage.Bytes, &usage.Files)
		if !keyOK || !valueOK {
			_ = sp.tx.Corrupt("a counter", key) // The Tx keeps the error.
			return false
		}
		return fn(counter, usage)
	})
}

// decodeCounterKey is the inverse of schema.CounterKey.Encode.
func decodeCounterKey(key []byte) (counter schema.CounterKey, ok bool) {
	const kindOffset = 1 + 8 // after the prefix and the dataset
	if len(key) <= kindOffset {
		return counter, false
	}

	counter.Dataset = schema.InoOfKey(key)
	counter.Kind = schema.CounterKind(key[kindOffset])
	ok = schema.ReadNumbers(key[kindOffset+1:], &counter.ID, &counter.Oldest)
	return counter, ok
}

// cacheCounters keeps the counters that an entry has changed, since the next one is likely to
// change them too. mu must be held.
func (base *Base) cacheCounters(changed map[schema.CounterKey]exportfs.Usage) {
	if len(base.counters)+len(changed) > maxCachedCounters {
		clear(base.counters)
	}
	maps.Copy(base.counters, changed)
}

// Quota returns the quota that limits the growth of inode, or nil. No quota limits the volume's own
// work.
func (sp *Space) Quota(inode *schema.Inode) *exportfs.Quota {
	if sp.tx.Internal {
		return nil
	}
	return sp.tx.Handles().Quotas[inode.Dataset]
}

// CheckCounter returns refusal if quota does not let the counter key grow by more. It returns
// ErrDelay instead if the growth may fit once jobs have freed the blocks of truncated files. What
// does not grow is never refused, even if the quota has been lowered below the usage.
func (sp *Space) CheckCounter(
	quota *exportfs.Quota, key schema.CounterKey, more exportfs.Usage, refusal nfsstatus.Status,
) nfsstatus.Status {
	limit := schema.LimitOf(quota, key)
	if unlimited := limit == (exportfs.Usage{}); unlimited {
		return nfsstatus.OK
	}

	used := sp.Counter(key)
	switch {
	case !Within(limit.Files, used.Files, more.Files):
		return refusal
	case Within(limit.Bytes, used.Bytes, more.Bytes):
		return nfsstatus.OK
	}

	// The bytes do not fit now, but they may once the jobs that trim files have ended.
	pending := sp.bytesBeingFreed(func(inode *schema.Inode) bool {
		// A removed file has left its counters already.
		keys := schema.CountersOf(inode)
		return !inode.Remnant && slices.Contains(keys[:], key)
	})
	usedAfterJobs := used.Bytes - min(pending, used.Bytes)
	if Within(limit.Bytes, usedAfterJobs, more.Bytes) {
		return nfsstatus.ErrDelay
	}
	return refusal
}

// CheckTotal returns a refusal if the quota of the whole export does not let a mirror or a restore
// change the usage of dataset between the values from and to. It ignores the quotas of users and
// groups. dataset may be nil.
func (sp *Space) CheckTotal(dataset *schema.Dataset, from, to exportfs.Usage) *cause.Error {
	if dataset == nil {
		return nil
	}

	quota := sp.tx.Handles().Quotas[dataset.Root]
	limit := schema.LimitOf(quota, schema.CounterKey{Dataset: dataset.Root})
	if limit.Allows(from, to) {
		return nil
	}

	refusal := schema.Refuse(cause.NoSpace,
		"the files exceed the quota of %s: raise it with `holdfast quota set`", dataset.Path)
	return refusal.With(cause.Fields{Volume: sp.tx.Base.Name, Path: dataset.Path, Limit: cause.LimitQuota})
}

// CheckQuota checks charges in one dataset against its quota. As for a project quota in XFS, the
// export's own limit gives ErrNoSpace. That of a user or a group gives ErrDQuot. There must be at
// least one charge.
func (sp *Space) CheckQuota(charges ...Charge) nfsstatus.Status {
	quota := sp.Quota(charges[0].Inode)
	if quota == nil {
		return nfsstatus.OK
	}

	// These are in the order of schema.CountersOf: the export, the user and the group.
	refusals := [...]nfsstatus.Status{nfsstatus.ErrNoSpace, nfsstatus.ErrDQuot, nfsstatus.ErrDQuot}
	for i, refusal := range refusals {
		for _, charge := range charges {
			// All charges to the same counter must fit together.
			key := schema.CountersOf(charge.Inode)[i]
			sum := chargedTo(key, i, charges)
			if status := sp.CheckCounter(quota, key, sum, refusal); status != nfsstatus.OK {
				return status
			}
		}
	}
	return nfsstatus.OK
}

// chargedTo adds up the charges to the counter key, which has the given position in
// schema.CountersOf.
func chargedTo(key schema.CounterKey, position int, charges []Charge) exportfs.Usage {
	var sum exportfs.Usage
	for _, charge := range charges {
		if schema.CountersOf(charge.Inode)[position] == key {
			sum = sum.Plus(charge.Usage)
		}
	}
	return sum
}

// account updates all totals for an inode that changes from old to inode. Either may be nil.
func (sp *Space) account(old, inode *schema.Inode) {
	if invariants.Enabled {
		sp.ledger.note(old, inode)
	}

	if old != nil {
		sp.tx.State.Used -= old.Cost()
	}
	if inode != nil {
		sp.tx.State.Used += inode.Cost()
	}
	if sp.tx.Switch.Predecessor != nil {
		sp.tx.Switch.account(old, inode)
	}

	// A remnant takes space in the volume, but is no file and counts against no quota.
	existed := old != nil && !old.Remnant
	exists := inode != nil && !inode.Remnant
	if existed && exists {
		countsTheSame := old.Usage() == inode.Usage() && schema.CountersOf(old) == schema.CountersOf(inode)
		if countsTheSame {
			return
		}
	}

	if existed {
		sp.tx.State.Inodes--
		for _, key := range schema.CountersOf(old) {
			sp.Counters[key] = sp.Counter(key).Minus(old.Usage())
		}
	}
	if exists {
		sp.tx.State.Inodes++
		for _, key := range schema.CountersOf(inode) {
			sp.Counters[key] = sp.Counter(key).Plus(inode.Usage())
		}
	}
}
