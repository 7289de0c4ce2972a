package volumeserver

import (
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/dustin/go-humanize"

	"holdfast/client/api"
	"holdfast/internal/base/wait"
	"holdfast/internal/nfs/gateway"
	"holdfast/internal/raft/core"
	"holdfast/internal/raft/durable"
	"holdfast/internal/raft/transport"
	"holdfast/internal/server/heal"
	"holdfast/internal/server/leader"
	"holdfast/internal/server/peerreport"
	"holdfast/internal/server/quarantine"
	"holdfast/internal/volume"
	"holdfast/internal/volume/content"
	"holdfast/internal/volume/txn"
)

// A check writes a marker entry to the log. Each replica computes a digest of its metadata at that
// index, which includes the checksums of all blocks. It then verifies and repairs its blocks while
// the volume stays in use, and reports the results to the leader with its heartbeats.

const (
	// checkSilence is how long a member may be silent before a check continues without it.
	checkSilence = 3 * time.Second
	// leaverStall is how long a check waits for a leaving member that makes no progress. A disk
	// that hangs or is full may be the very reason for its removal.
	leaverStall = time.Minute
)

// The payloads of the marks that start a check and that cancel it. Other marks have none.
const (
	markStart  = "start"
	markCancel = "cancel"
)

// digests holds the newest digest of this replica.
type digests struct {
	mu   sync.Mutex
	last peerreport.Report // the digest fields only
	// failedIndex is the newest index that could not be digested for a reason other than damage,
	// and err is that reason.
	failedIndex uint64
	err         error
}

// begin records that the state at index is being digested.
func (d *digests) begin(index uint64) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if index > d.last.DigestIndex {
		d.last = peerreport.Report{DigestIndex: index, Digesting: true}
	}
}

// advance adds to the bytes that the check of the mark at index has read. It does nothing
// if a newer check has started.
func (d *digests) advance(index, bytes uint64) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if index == d.last.DigestIndex {
		d.last.Checked += bytes
	}
}

// end records the result of begin(index), unless a newer digest has started in the meantime. sum is
// the digest of the metadata, and found is the result of verifying the blocks. Damage counts as a
// result and is reported to the leader. Any other error leaves the replica without a digest to
// report.
func (d *digests) end(index uint64, sum volume.Digest, found heal.Findings, err error) {
	d.mu.Lock()
	defer d.mu.Unlock()

	if index != d.last.DigestIndex {
		return
	}

	switch {
	case txn.IsDamage(err):
		d.last = peerreport.Report{DigestIndex: index, Unreadable: true}
	case err != nil:
		d.failedIndex = max(d.failedIndex, index)
		d.err = err
		d.last = peerreport.Report{}
	default:
		d.last = peerreport.Report{
			DigestIndex: index,
			Digest:      sum,
			Checked:     max(d.last.Checked, found.Bytes),
			Repaired:    found.Repaired * content.BlockBytes,
			Lost:        found.Lost * content.BlockBytes,
		}
	}
}

// newest returns the digest fields of this replica's report.
func (d *digests) newest() peerreport.Report {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.last
}

// finishedAfter returns the digest fields of this replica's report. ok is true if they hold a
// finished digest for a log index greater than floor. If computing such a digest failed, it returns
// the error.
func (d *digests) finishedAfter(floor uint64) (own peerreport.Report, ok bool, err error) {
	d.mu.Lock()
	defer d.mu.Unlock()

	if d.failedIndex > floor {
		return peerreport.Report{}, false, d.err
	}
	ready := d.last.DigestIndex > floor && !d.last.Digesting
	return d.last, ready, nil
}

// checker compares the volume's replicas.
type checker struct {
	environment
	volume   *volume.Volume
	replica  *Member
	gate     *gateway.Gateway
	healer   *heal.Healer
	damage   *damage
	reporter *reporter
	digests  *digests
	// escapeDamage handles damage that a check has found (mover.escapeDamage).
	escapeDamage func(err error) bool

	shown         atomic.Pointer[checkStatus] // progress of a comparison
	digestedBytes atomic.Uint64               // the metadata that this replica's last check has read
	callers       atomic.Int32                // calls of check in progress
	cancel        context.CancelFunc          // ends this replica's part of the last check; used by the apply worker
}

// checkStatus is the progress of a comparison.
type checkStatus struct {
	text        string
	secondsLeft float64 // 0 if unknown
}

// handleMark handles the mark at index, the entry that was just applied. It is called by the apply
// worker, so that nothing is applied between the mark and the capture.
func (ch *checker) handleMark(index uint64, entry []byte) {
	var mark volume.Entry
	if volume.DecodeEntry(entry, &mark) != nil || len(mark.Payload) == 0 {
		return
	}

	// Both kinds of mark end the check that is running.
	if ch.cancel != nil {
		ch.cancel()
	}
	if string(mark.Payload) != markStart {
		return
	}

	ch.digests.begin(index)
	image, err := ch.volume.Image(0 /* since */)
	if err != nil {
		ch.log.Error("cannot capture the state for a check", "err", err)
		ch.digests.end(index, volume.Digest{}, heal.Findings{}, err)
		return
	}

	// The digest of a large volume takes many minutes, which must not look like a stall.
	progress := func(bytes uint64) { ch.digests.advance(index, bytes) }
	ch.digestedBytes.Store(0)
	image.OnDigest = func(bytes int) {
		ch.digestedBytes.Add(uint64(bytes))
		progress(uint64(bytes))
	}

	ctx, cancel := context.WithCancel(ch.ctx)
	ch.cancel = cancel
	began := time.Now()
	ch.work.Go(func() {
		defer cancel()
		ch.reporter.send() // or the leader would conclude that this replica has skipped the mark

		// A restart applies the mark again, and would repeat a check that has crashed.
		const job = "the check"
		var sum volume.Digest
		err := quarantine.Run(ctx, job, func() (err error) {
			sum, err = image.Digest(ctx)
			return err
		})
		err = errors.Join(err, image.Close())

		var found heal.Findings
		if err == nil {
			err = quarantine.Run(ctx, job, func() (err error) {
				found, err = ch.healer.Check(ctx, progress)
				return err
			})
		}

		if err != nil && ctx.Err() == nil {
			ch.log.Error("cannot verify this copy for a check", "index", index, "err", err)
		}
		if err == nil {
			ch.damage.clear(began)
		}

		ch.digests.end(index, sum, found, err)
		ch.reporter.send()
	})
}

// check implements api.OpCheck.
func (ch *checker) check(ctx context.Context) (api.CheckResult, error) {
	// Concurrent callers share the newest check, so only the last one to leave may cancel it.
	ch.callers.Add(1)
	defer func() {
		if ch.callers.Add(-1) > 0 {
			return
		}

		ch.shown.Store(nil)
		if ctx.Err() != nil {
			// If this fails, the replicas finish a scrub that has no reader.
			_ = ch.gate.Command(volume.EntryMark, netip.AddrPort{}, []byte(markCancel))
		}
	}()

	// The mark will get a higher index than floor. Digests up to floor are of earlier checks.
	floor := ch.replica.Status().Last
	startedOrDeposed := func() bool {
		err := ch.gate.Command(volume.EntryMark, netip.AddrPort{}, []byte(markStart))
		return err == nil || !ch.replica.isLeader()
	}
	// The mark is retried because the lease may lapse briefly, which can happen repeatedly on an
	// overloaded machine. If ctx ends, await reports that.
	_ = ch.replica.News().Until(ctx, startedOrDeposed)
	return ch.await(ctx, floor)
}

// await waits until the replicas have reported their digests for a mark whose log index is greater
// than floor, and compares the digests. It fails with leader.StatusNotLeader if this node stops
// leading, so that the next leader repeats the check.
func (ch *checker) await(ctx context.Context, floor uint64) (api.CheckResult, error) {
	var none api.CheckResult
	var skipped silentMembers
	progress := checkProgress{}
	term := ch.replica.Status().Term
	began := time.Now()

	for {
		news := ch.replica.News().Next()
		own, ready, err := ch.digests.finishedAfter(floor)
		if err != nil {
			return none, fmt.Errorf("volume %s: verify this node's copy: %w", ch.name, err)
		}
		if ready && own.Unreadable {
			// An intact replica should take over, and the router then repeats the check there. If
			// there is none, the result reports the damage.
			if moved := ch.escapeDamage(errDigestDamaged); moved {
				return none, api.Errorf(leader.StatusNotLeader,
					"volume %s: this node's copy is damaged, and the node is no longer the leader", ch.name)
			}
		}

		raft := ch.replica.Status()
		own.Missing = ch.healer.Status().Missing
		if ready {
			if result, done := ch.compare(own, raft.Peers, &skipped, progress); done {
				result.LostFiles = lostFiles(ch.healer.Status().Lost)
				return result, nil
			}
		}
		if raft.Role != core.RoleLeader || raft.Term != term {
			return none, api.Errorf(leader.StatusNotLeader, "volume %s: this node stopped leading during the check",
				ch.name)
		}

		ch.showProgress(own, raft.Peers, time.Since(began))
		if err := wait.For(ctx, news); err != nil {
			return none, fmt.Errorf("volume %s: check: %w", ch.name, context.Cause(ctx))
		}
	}
}

// showProgress puts the progress of the slowest replica in the status.
func (ch *checker) showProgress(own peerreport.Report, peers []core.PeerStatus, elapsed time.Duration) {
	least := own.Checked
	for _, peer := range peers {
		report, ok := peerreport.Decode(peer.Report)
		atWork := ok && report.DigestIndex == own.DigestIndex && report.Digesting
		if peer.Active && atWork {
			least = min(least, report.Checked)
		}
	}

	used, _ := ch.volume.Usage()
	total := max(used+ch.digestedBytes.Load(), least)

	var status checkStatus
	status.text = fmt.Sprintf("its copies are being verified, %s of about %s",
		humanize.IBytes(least), humanize.IBytes(total))
	if least > 0 && elapsed >= checkSilence {
		status.secondsLeft = elapsed.Seconds() * float64(total-least) / float64(least)
	}
	ch.shown.Store(&status)
}

// silentMembers tracks the members that have applied a check's mark but not reported a digest, with
// the time when each was first seen in that state.
type silentMembers map[transport.MemberID]time.Time

// timedOut reports whether a member has been past the mark for the timeout without reporting a
// digest in progress. Such a member has skipped the mark, because it received a snapshot or was
// restarted. passed says whether the member is in that state now. The first such call starts the
// member's timer, and a call without passed resets it.
func (p *silentMembers) timedOut(id transport.MemberID, passed bool, timeout time.Duration) bool {
	if *p == nil {
		*p = silentMembers{}
	}

	since, tracked := (*p)[id]
	switch {
	case !passed:
		delete(*p, id)
	case !tracked:
		(*p)[id] = time.Now()
	default:
		return time.Since(since) > timeout
	}
	return false
}

// checkProgress holds the bytes that each member has checked, and when that figure was first seen.
type checkProgress map[transport.MemberID]struct {
	bytes uint64
	since time.Time
}

// stalled records how many bytes a member has checked, and reports whether that number has not
// changed for leaverStall.
func (c checkProgress) stalled(id transport.MemberID, bytes uint64) bool {
	if last, ok := c[id]; !ok || last.bytes != bytes {
		last.bytes = bytes
		last.since = time.Now()
		c[id] = last
	}
	return time.Since(c[id].since) > leaverStall
}

// errDigestDamaged represents the error that the digest goroutine encountered.
var errDigestDamaged = errors.New("it could not be digested")

// comparison collects the replicas' digests at one index.
type comparison struct {
	index  uint64
	first  *volume.Digest // first digest of a readable replica
	result api.CheckResult
}

// add records a replica that has finished its part of the check.
func (c *comparison) add(node string, report peerreport.Report) {
	entry := api.ReplicaDigest{Node: node, Index: c.index, RepairedBytes: report.Repaired, LostBytes: report.Lost}
	if report.Unreadable {
		entry.Damaged = true
		entry.Error = "is damaged: its disk returns bad data or no data; see the node's log"
	} else {
		entry.Digest = hex.EncodeToString(report.Digest[:])
		if c.first == nil {
			c.first = &report.Digest
		}
	}
	c.result.Replicas = append(c.result.Replicas, entry)

	agrees := !report.Unreadable && report.Lost == 0 && report.Digest == *c.first
	if !agrees {
		c.result.Equal = false
	}
}

// skip records a replica that the check goes without.
func (c *comparison) skip(node, why string) {
	c.result.Equal = false
	c.result.Missing = append(c.result.Missing, node)
	c.result.Replicas = append(c.result.Replicas, api.ReplicaDigest{Node: node, Error: why})
}

// compare compares the peers' digests with this replica's digest. done is false while digests are
// outstanding. The caller must pass the same skipped and progress to each call for one check: they
// record how long each peer has kept the check waiting.
func (ch *checker) compare(
	own peerreport.Report, peers []core.PeerStatus, skipped *silentMembers, progress checkProgress,
) (result api.CheckResult, done bool) {
	const incomplete = "is still receiving its copy"
	replicas := comparison{index: own.DigestIndex, result: api.CheckResult{Volume: ch.name, Equal: true}}
	if own.Missing > 0 {
		replicas.skip(ch.nodeName(ch.node.Number), incomplete)
	} else {
		replicas.add(ch.nodeName(ch.node.Number), own)
	}

	for _, peer := range peers {
		node := peer.ID.Node()
		if durable.IsWitness(node) {
			continue
		}

		report, ok := peerreport.Decode(peer.Report)
		if peer.Incomplete && peer.Active {
			replicas.skip(ch.nodeName(node), incomplete)
			continue
		}
		finished := ok && report.DigestIndex == own.DigestIndex && !report.Digesting
		if finished {
			replicas.add(ch.nodeName(node), report)
			continue
		}

		// The peer's digest is outstanding. The check waits for it only if it can still come.
		silence := checkSilence + ch.slack() // reports arrive with heartbeats
		everHeard := peer.SeenNS >= 0
		responding := everHeard && peer.SeenNS < int64(silence)
		passedMark := peer.Applied >= own.DigestIndex && report.DigestIndex < own.DigestIndex
		switch {
		case ch.isLeaving(node) && progress.stalled(peer.ID, report.Checked):
			replicas.skip(ch.nodeName(node), "is making no progress")
		case !responding:
			replicas.skip(ch.nodeName(node), "is not responding")
		case skipped.timedOut(peer.ID, passedMark, silence):
			replicas.skip(ch.nodeName(node), "was restarted or rebuilt during the check")
		default:
			return replicas.result, false
		}
	}
	return replicas.result, true
}

// isLeaving reports whether a node's replica is being given up.
func (ch *checker) isLeaving(node uint64) bool {
	vol := ch.host.State().VolumeByID(ch.number)
	return vol != nil && slices.Contains(vol.Former, node)
}
