package volumeserver

import (
	"context"
	"errors"
	"math"
	"net/netip"
	"sync/atomic"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/clusterversion"
	"holdfast/internal/base/wait"
	"holdfast/internal/nfs/gateway"
	"holdfast/internal/nfs/nfs4"
	"holdfast/internal/raft/core"
	"holdfast/internal/server/capacity"
	"holdfast/internal/server/peerreport"
	"holdfast/internal/server/quarantine"
	"holdfast/internal/storage/wal"
	"holdfast/internal/volume"
	"holdfast/internal/volume/txn"
)

// firstSegmentBytes is the size of a log's first two segments, unless the regular segment size is
// smaller. It determines how much space an empty volume uses. A segment must hold the largest
// entry, which is slightly more than 1 MiB.
const firstSegmentBytes = 8 << 20

// EmptyLogBytes returns the disk space that the log of a new replica uses.
func EmptyLogBytes(segmentBytes int64) int64 { return 2 * min(firstSegmentBytes, segmentBytes) }

const (
	// spaceStep sets the threshold for replicating a new free-space value: it must have changed by
	// more than 1/spaceStep of the total. The value is used only for display.
	spaceStep = 100
	// idleGarbage and fullGarbage are the fractions of the metadata that may be garbage while the
	// volume is idle, and while the disk is full.
	idleGarbage, fullGarbage = 1.0 / 8, 1.0 / 64
	// hungCheckpoint is how long a checkpoint may take before the requests that wait for it count
	// against a leader, and no longer wait for a follower.
	hungCheckpoint = 10 * time.Second
)

// space connects the replica to its disk's account (capacity.Replica), and keeps the budget by
// which the leader admits entries.
type space struct {
	environment
	parts    capacity.Parts
	volume   *volume.Volume
	wal      *wal.Log
	replica  *Member
	gate     *gateway.Gateway
	files    *ReplicaFiles
	reporter *reporter
	account  *capacity.Account
	gauge    capacity.Gauge

	dataWriter *dataWriter

	own           atomic.Pointer[peerreport.Space]
	verdict       atomic.Pointer[capacity.Verdict]
	decided       wait.Changes // signaled by each verdict
	awaitsReports atomic.Bool  // a request in awaitLog is waiting for reports
	logLimit      atomic.Int64 // the bytes that the log's files should not exceed
	// checkpointAt is when the running checkpoint began, or nil.
	checkpointAt atomic.Pointer[time.Time]

	// applied is the applied index at the last freePacks. swept holds the log's first index and the
	// applied index when it last looked for packs to sweep.
	applied uint64
	swept   struct{ first, applied uint64 }
}

// openAccount must be called before the other methods.
func (sp *space) openAccount() {
	sp.account = sp.parts.NewAccount(sp)
	sp.own.Store(new(peerreport.Space))
	sp.verdict.Store(new(capacity.Verdict))
}

// Load implements capacity.Replica.
func (sp *space) Load() capacity.Load {
	load := capacity.Load{Footprint: sp.volume.Footprint(), Log: sp.wal.Stats()}
	load.Flush, load.Compaction = sp.files.disk.SpaceNeeded()
	load.Metadata, _ = sp.files.disk.MetadataBytes()
	load.Checkpointing = sp.checkpointAt.Load() != nil
	return load
}

// LimitLog implements capacity.Replica. Both limits are in bytes: one for the log's entries, and
// one for its files.
func (sp *space) LimitLog(entries, files int64) {
	sp.replica.LimitLog(entries)
	sp.logLimit.Store(files)
	if err := sp.wal.LimitBytes(files); err != nil && sp.ctx.Err() == nil {
		sp.log.Warn("failed to remove unneeded log segments", "err", err)
	}
}

// Checkpoint implements capacity.Replica.
func (sp *space) Checkpoint(trim bool) {
	if trim {
		sp.replica.TrimLog()
	} else {
		sp.replica.RequestCheckpoint()
	}
}

// watch measures the disk until the server stops. It never waits for the volume, which may be
// waiting for space.
func (sp *space) watch() {
	defer sp.account.Close()
	timer := time.NewTimer(wait.UntilBeat(tickInterval))
	defer timer.Stop()

	for {
		select {
		case <-sp.ctx.Done():
			return
		case <-sp.account.Due:
		case <-timer.C:
			timer.Reset(wait.UntilBeat(tickInterval))
			sp.dataWriter.sample(sp.checkpointAt.Load() != nil)
		}
		sp.check()
	}
}

// check measures the disk, and passes the result on to the leader's budget.
func (sp *space) check() {
	sp.gauge.NoteUsage(sp.volume.Footprint())
	err := sp.account.Check(time.Now(), uint64(sp.spec.Load().Reserve), func(measured peerreport.Space) {
		sp.own.Store(&measured)
		sp.reporter.send()
		if sp.replica.Serving() {
			sp.decide(sp.replica.Status())
		}
	})
	if err != nil {
		sp.log.Error("failed to get the free space", "err", err)
	}
}

// decide computes a new verdict from this replica's space and from the peers' reports in raft, and
// returns it. The verdict sets the budget for new entries and the free space that clients see. The
// requests that wait in awaitLog are woken.
func (sp *space) decide(raft core.Status) *capacity.Verdict {
	if raft.Role != core.RoleLeader {
		raft.Peers = nil // only a leader has the reports of the others
	}
	own := capacity.NodeSpace{Node: sp.node.Number, Space: *sp.own.Load()}
	verdict := capacity.Decide(own, sp.volume.Footprint(), &raft)
	if sp.volume.Version() < clusterversion.FastParts {
		verdict.Metadata = txn.MetadataRoom{}
	}
	if sp.volume.Version() < clusterversion.OverwritesProceed {
		verdict.RemovalEnd = 0
		verdict.OverwriteEnd = 0
	}

	previous := sp.verdict.Swap(&verdict)
	crossed := previous.Full != verdict.Full || previous.Exhausted != verdict.Exhausted
	if crossed && sp.replica.Serving() {
		fullest := verdict.Least.Node
		fastPart := len(verdict.ShortFast) > 0
		if fastPart {
			fullest = verdict.ShortFast[0].Node
		}
		sp.log.Warn("free space crossed the reserve",
			"growth_refused", verdict.Full, "overwriting_stopped", verdict.Exhausted,
			"fullest", sp.nodeName(fullest), "fast_part", fastPart)
	}

	// The total is 0 until the disk has been measured.
	if verdict.Least.Total > 0 {
		files, filesLimited := verdict.FreeFiles()
		sp.volume.SetCapacity(txn.Capacity{
			Free:      verdict.Least.Free,
			Total:     verdict.Least.Total,
			Available: verdict.Available(),
			Inodes:    files,
			FewInodes: filesLimited,
		})
	}

	sp.decided.Signal()
	return &verdict
}

// budget implements gateway.Config.Budget.
func (sp *space) budget() gateway.Budget { return sp.verdict.Load().Budget }

// awaitLog waits until the budget has been decided anew, for a request that has found no room in
// the log. One of the waiting requests watches for the followers' reports and decides, which wakes
// the others.
func (sp *space) awaitLog(ctx context.Context) {
	decided := sp.decided.Next()
	isListener := sp.awaitsReports.CompareAndSwap(false, true)
	if !isListener {
		_ = wait.For(ctx, decided) // the callers check ctx
		return
	}

	_ = wait.For(ctx, sp.replica.News().Next())
	sp.awaitsReports.Store(false)
	sp.decide(sp.replica.Status())
}

// checkpointHangs reports whether a checkpoint has been running for longer than hungCheckpoint.
func (sp *space) checkpointHangs() bool {
	began := sp.checkpointAt.Load()
	return began != nil && time.Since(*began) > hungCheckpoint
}

// exec is like gateway.Gateway.Exec, but waits for room in the log.
func (sp *space) exec(ctx context.Context, kind volume.EntryKind, payload []byte) error {
	for ctx.Err() == nil {
		if err := sp.gate.Exec(ctx, kind, payload); !errors.Is(err, gateway.AwaitLog) {
			return err
		}
		sp.awaitLog(ctx)
	}
	return ctx.Err()
}

// collectGarbage frees the garbage in the metadata while the volume is idle or the disk is full.
func (sp *space) collectGarbage() {
	for sp.ctx.Err() == nil {
		full := sp.own.Load().Full()
		sp.parts.Data.Settle(full)
		sp.parts.Fast.Settle(full)

		// Collect is called even if any amount of garbage is tolerated, because it also resumes the
		// compactions that had no space.
		tolerated := math.MaxFloat32
		if full {
			tolerated = fullGarbage
			sp.files.disk.CloseIdleFiles()
		} else if sp.account.Idle() {
			tolerated = idleGarbage
		}

		var more bool
		err := quarantine.Run(sp.ctx, "the compaction", func() (err error) {
			more, err = sp.files.disk.Collect(sp.ctx, tolerated)
			return err
		})
		if capacity.IsFull(err) {
			// A compaction needs space before it frees any.
			_, err = sp.parts.Metadata().DropBallast()
		}
		if err != nil && !errors.Is(err, quarantine.ErrOff) {
			sp.log.Warn("failed to free unused space", "err", err)
		}

		if !more {
			wait.Pause(sp.ctx, wait.UntilBeat(tickInterval))
		}
	}
}

// freePacks requests a checkpoint if that would free unused parts of packs or bundles. It is called
// at each tick. If the volume is busy and has enough space, the data of removed files waits for the
// next regular checkpoint.
func (sp *space) freePacks() {
	first := sp.wal.Stats().FirstIndex
	applied := sp.volume.Applied()
	busy := applied != sp.applied
	sp.applied = applied

	enoughSpace := !sp.own.Load().NearlyFull()
	if busy && enoughSpace {
		// Each checkpoint would release another pack of a long copy, and so cause the next.
		return
	}

	// Parts of packs become free when entries are applied, or when the start of the log advances.
	if first == sp.swept.first && applied == sp.swept.applied {
		return
	}

	// A few small files are worth a checkpoint only if their space is needed.
	worthwhile := uint64(1)
	if enoughSpace {
		worthwhile = 4 << 20
	}

	// One checkpoint may not free everything, so the next tick looks again.
	if sp.volume.HasUnswept(worthwhile) {
		sp.replica.RequestCheckpoint()
		return
	}
	sp.swept.first = first
	sp.swept.applied = applied
}

// publish replicates the free space, so that apply reports the same on every replica. It proposes
// nothing while the changes are within 1/spaceStep of the disk's size.
func (sp *space) publish() {
	verdict := sp.verdict.Load()
	var published volume.FSStat
	sp.volume.View(func(tx *volume.Tx) { published = tx.ReplicatedSpace() })

	least := &verdict.Least
	step := least.Total / spaceStep
	freeChange := difference(published.FreeBytes, least.Free)
	availableChange := difference(published.AvailBytes, verdict.Available())
	if published.TotalBytes == least.Total && freeChange <= step && availableChange <= step {
		return
	}

	// If this fails, the next tick tries again, here or on the next leader.
	payload := volume.SpacePayload(least.Total, least.Free, verdict.Available())
	_ = sp.gate.Command(volume.EntrySpace, netip.AddrPort{}, payload)
}

// BelowReserve implements feature.Space.
func (sp *space) BelowReserve() bool {
	usage, err := sp.parts.Data.Usage()
	return err == nil && usage.Below(uint64(sp.spec.Load().Reserve))
}

// Guard implements feature.Space. A feature's files may take half of the reserve, because a full
// volume needs its features too.
func (sp *space) Guard() *capacity.Guard {
	return &capacity.Guard{Disk: sp.parts.Data, Fast: sp.parts.Fast, Reserve: sp.own.Load().Reserve / 2}
}

// Lacks implements feature.Space. It returns the bytes that must be freed to end the most urgent
// shortage, of the disks or of the volume's size. It ignores fast parts, to which the bytes of file
// data make no difference.
func (sp *space) Lacks() uint64 {
	verdict := sp.verdict.Load()
	footprint := sp.volume.Footprint()
	status := api.VolumeStatus{
		UsedBytes: footprint.Used,
		SizeBytes: footprint.Limit,
		Space:     sp.gauge.Describe(verdict, footprint, sp.replica.Serving(), sp.nodeName),
	}
	status.Space.Full = len(verdict.Short) > 0 || status.Space.Refused

	if !status.Space.Full && status.SizeLevel() >= status.Space.Level() {
		return status.SizeLacks()
	}
	return status.Space.Lacks()
}

// Headroom implements feature.Space.
func (sp *space) Headroom() (bytes uint64, writesWait bool) {
	verdict := sp.verdict.Load()
	if verdict.Least.Total == 0 {
		return math.MaxUint64, false // the disk has not been measured yet
	}

	// Writes to exhausted disks wait whether or not their blocks are shared.
	writesWait = sp.writesWait(verdict) && !verdict.Exhausted
	bytes = verdict.Available()
	if used, limit := sp.volume.Usage(); limit > 0 {
		bytes = min(bytes, surplus(limit, used))
	}
	return bytes, writesWait
}

// writesWait reports whether clients' overwrites are waiting for space.
func (sp *space) writesWait(verdict *capacity.Verdict) bool {
	// A client takes a while to come back, so the shortage may have ended since its last attempt.
	used, _ := sp.volume.Usage()
	stillShort := verdict.Full || !txn.Within(verdict.OverwriteEnd, used, nfs4.MaxIOBytes+gateway.OverwriteMargin)
	return stillShort && sp.gate.DelaysWrites()
}

// status describes the space. Only a leader has the reports of the other replicas.
func (sp *space) status(raft *core.Status) api.SpaceStatus {
	verdict := sp.decide(*raft)
	leads := raft.Role == core.RoleLeader

	status := sp.gauge.Describe(verdict, sp.volume.Footprint(), leads, sp.nodeName)
	status.Exhausted = verdict.Exhausted && leads
	status.WritesWait = sp.writesWait(verdict) && leads
	if status.Fast != nil {
		status.Fast.MetadataBytes, _ = sp.files.disk.MetadataBytes()
	}
	return status
}

func difference(a, b uint64) uint64 { return max(a, b) - min(a, b) }

// surplus returns by how much a exceeds b, or 0.
func surplus(a, b uint64) uint64 { return a - min(a, b) }
