package volumeserver

import (
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"holdfast/internal/admin/api"
	"holdfast/internal/base/wait"
	"holdfast/internal/nfs/gateway"
	"holdfast/internal/node/peerreport"
	"holdfast/internal/raft/replica"
	"holdfast/internal/volume"
)

// A check writes a marker entry to the log. Each replica computes a digest of its state at that
// index and reports the digest to the leader with its heartbeats.

const (
	// checkPoll is how often the leader checks whether the digests have arrived. They come with
	// heartbeats, so they cannot arrive sooner than a tick.
	checkPoll = 20 * time.Millisecond
	// checkTries is how many times a check is attempted while file data keeps changing. Later
	// attempts block client writes, for at most checkHold, provided that the check is fast enough
	// to finish in that time.
	checkTries = 5
	checkHold  = time.Second
	// CheckLimit is the total time after which a check is no longer retried.
	CheckLimit = 5 * time.Minute
	// checkPause is the delay before an interrupted check is retried.
	checkPause = 300 * time.Millisecond
	// maxCheckPause is the longest delay between attempts. The delay doubles each time, up to
	// checkDoublings times.
	maxCheckPause  = 20 * time.Second
	checkDoublings = 8
	// checkSilence is how long a member may be silent before a check continues without it.
	checkSilence = 3 * time.Second
)

// digests holds the newest digest of this replica.
type digests struct {
	mu   sync.Mutex
	last peerreport.Report // the digest fields only
	// failed is the newest index that could not be digested for a reason other than damage, and err
	// is that reason.
	failedIndex uint64
	err         error
	// files holds the per-file checksums as of the index in last.
	files []volume.FileSum
}

// begin records that the state at index is being digested.
func (d *digests) begin(index uint64) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if index > d.last.DigestIndex {
		d.last, d.files = peerreport.Report{DigestIndex: index, Digesting: true}, nil
	}
}

// end records the result of begin(index), unless a newer digest has started in the meantime.
func (d *digests) end(index uint64, sum volume.Digest, stable bool, err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	damaged := volume.IsDamage(err)
	if err != nil && !damaged {
		d.failedIndex, d.err = max(d.failedIndex, index), err
	}
	if index != d.last.DigestIndex {
		return
	}
	switch {
	case damaged:
		d.last = peerreport.Report{DigestIndex: index, Unreadable: true}
	case err != nil:
		d.last = peerreport.Report{}
	default:
		d.last = peerreport.Report{DigestIndex: index, Digest: sum, DigestBusy: !stable}
	}
}

// after returns this replica's digest if its index is greater than floor. If computing such a
// digest failed, it returns the error.
func (d *digests) after(floor uint64) (own peerreport.Report, ok bool, err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.failedIndex > floor {
		return own, false, d.err
	}
	return d.last, d.last.DigestIndex > floor && !d.last.Digesting, nil
}

// checker compares the volume's replicas.
type checker struct {
	*instance
	damage   *damage
	reporter *reporter
	barrier  *writeBarrier
	digests  *digests
	// escape handles damage that a check has found (mover.escape).
	escape func(err error) bool

	checking atomic.Pointer[string] // progress of a comparison
}

// digest starts digesting the state as of index, the entry that was just applied. It is called by
// the apply worker, so that nothing is applied between the mark and the capture.
func (ch *checker) digest(index uint64) {
	ch.digests.begin(index)
	c, err := ch.volume.BeginChecksum()
	if err != nil {
		ch.log.Error("cannot capture the state for a check", "err", err)
		ch.digests.end(index, volume.Digest{}, false, err)
		return
	}
	began := time.Now()
	ch.work.Go(func() {
		ch.reporter.send()
		sum, stable, err := c.Sum(ch.ctx)
		if err != nil && ch.ctx.Err() == nil {
			ch.log.Error("cannot digest the state for a check", "index", index, "err", err)
		}
		if err == nil {
			ch.damage.clear(began)
		}
		ch.digests.keep(index, c.Files)
		ch.digests.end(index, sum, stable, err)
		ch.reporter.send()
	})
}

// StatusLeadershipLost is the HTTP status that a node returns if it lost leadership during a check.
// The check can be restarted on the next leader.
const StatusLeadershipLost = http.StatusGone

// check implements Server.Check.
func (ch *checker) check(ctx context.Context) (api.CheckResult, error) {
	defer ch.checking.Store(nil)
	var took time.Duration
	began := time.Now()
	for try := 1; ; try++ {
		res, busy, err := ch.checkTry(ctx, try, &took)
		if errors.Is(err, gateway.ErrNotServing) && !ch.isLeader() {
			return res, api.Errorf(StatusLeadershipLost, "%v", err)
		}
		if errors.Is(err, gateway.ErrNotServing) && time.Since(began) < CheckLimit && ctx.Err() == nil {
			// The lease lapsed briefly, which can happen repeatedly on an overloaded machine.
			wait.Pause(ctx, checkPause)
			continue
		}
		if err != nil || !busy {
			return res, err
		}
		if try >= checkTries && time.Since(began) > CheckLimit {
			return res, fmt.Errorf("volume %s: file data changed during the comparison, %d times in %v: reading it takes %v, which is too long to block clients. Check again when there are fewer writes",
				ch.name, try, time.Since(began).Round(time.Second), took.Round(time.Millisecond))
		}
		if try >= checkTries {
			wait.Pause(ctx, min(checkPause<<min(try-checkTries, checkDoublings), maxCheckPause))
		}
	}
}

// checkTry compares the replicas once and shows the progress in the status. took holds the duration
// of the previous attempt and is updated. After checkTries attempts, checkTry blocks client writes
// during the comparison if that duration is short enough.
func (ch *checker) checkTry(ctx context.Context, try int, took *time.Duration) (res api.CheckResult, busy bool, err error) {
	text := "its copies are being compared"
	if try > 1 {
		text = fmt.Sprintf("its copies are being compared (attempt %d, because file data changed in the meantime)", try)
	}
	ch.checking.Store(&text)
	if try > checkTries && *took < checkHold/2 {
		defer ch.barrier.take(checkHold)()
	}
	began := time.Now()
	defer func() { *took = time.Since(began) }()
	return ch.checkOnce(ctx)
}

// isLeader reports whether this node is the leader, with or without the lease.
func (in *instance) isLeader() bool { return in.replica.Status().Role == replica.RoleLeader }

// checkOnce marks an index, waits for the digests, and compares them. busy is true if file data
// changed on some replica in the meantime, which invalidates the result.
func (ch *checker) checkOnce(ctx context.Context) (res api.CheckResult, busy bool, err error) {
	floor := ch.replica.Status().Last
	if err := ch.gate.Command(volume.EntryMark, netip.AddrPort{}, nil); err != nil {
		return res, false, fmt.Errorf("volume %s: mark an index: %w", ch.name, err)
	}
	var skipped silentMembers
	for {
		own, ok, err := ch.digests.after(floor)
		if err != nil {
			return res, false, fmt.Errorf("volume %s: digest this node's copy: %w", ch.name, err)
		}
		if ok && own.Unreadable && ch.escape(errDigestDamaged) {
			return res, false, api.Errorf(StatusLeadershipLost, "volume %s: this node's copy is damaged, and the node is no longer the leader: check again", ch.name)
		}
		if ok {
			res, busy, done := ch.compare(own, ch.replica.Status().Peers, &skipped)
			if done && !busy && !res.Equal {
				ch.nameDifferences(ctx, own.DigestIndex, &res)
			}
			if done {
				return res, busy, nil
			}
		}
		if !ch.replica.Serving() {
			return res, false, fmt.Errorf("volume %s: this node stopped leading during the check: check again: %w", ch.name, gateway.ErrNotServing)
		}
		if wait.Pause(ctx, checkPoll); ctx.Err() != nil {
			return res, false, fmt.Errorf("volume %s: check: %w", ch.name, context.Cause(ctx))
		}
	}
}

// silentMembers tracks the members that have applied a check's mark but not reported a digest, with
// the time when each was first seen in that state.
type silentMembers map[replica.MemberID]time.Time

// timedOut reports whether a member has been past the mark for checkSilence without reporting a
// digest in progress. Such a member has skipped the mark, because it received a snapshot or was
// restarted.
func (p *silentMembers) timedOut(id replica.MemberID, passed bool) bool {
	if *p == nil {
		*p = silentMembers{}
	}
	since, ok := (*p)[id]
	switch {
	case !passed:
		delete(*p, id)
	case !ok:
		(*p)[id] = time.Now()
	default:
		return time.Since(since) > checkSilence
	}
	return false
}

// errDigestDamaged represents the error that the digest goroutine encountered.
var errDigestDamaged = errors.New("it could not be digested")

// compare compares the peers' digests with this replica's digest. done is false while digests are
// outstanding.
func (ch *checker) compare(own peerreport.Report, peers []replica.PeerStatus, skipped *silentMembers) (res api.CheckResult, busy, done bool) {
	res.Volume, res.Equal = ch.name, true
	var first *volume.Digest // first digest of a readable replica
	add := func(id uint64, r peerreport.Report) {
		d := api.ReplicaDigest{Node: ch.nodeName(id), Index: own.DigestIndex}
		switch {
		case r.Unreadable:
			d.Damaged, d.Error, res.Equal = true, "is damaged: its disk returns bad data or no data; see the node's log", false
		case first == nil:
			first = &r.Digest
		default:
			res.Equal = res.Equal && r.Digest == *first
		}
		if !r.Unreadable {
			d.Digest, busy = hex.EncodeToString(r.Digest[:]), busy || r.DigestBusy
		}
		res.Replicas = append(res.Replicas, d)
	}
	add(ch.node.Number, own)
	for _, p := range peers {
		if replica.IsWitness(p.ID.Node()) {
			continue
		}
		r, ok := peerreport.Decode(p.Report)
		if ok && r.DigestIndex == own.DigestIndex && !r.Digesting {
			add(p.ID.Node(), r)
			continue
		}
		why := "is not responding"
		if p.SeenNS >= 0 && p.SeenNS < int64(checkSilence) {
			if !skipped.timedOut(p.ID, p.Applied >= own.DigestIndex && r.DigestIndex < own.DigestIndex) {
				return res, false, false
			}
			why = "was restarted or rebuilt during the check"
		}
		name := ch.nodeName(p.ID.Node())
		res.Missing = append(res.Missing, name)
		res.Replicas = append(res.Replicas, api.ReplicaDigest{Node: name, Error: why})
	}
	res.Equal = res.Equal && len(res.Missing) == 0
	return res, busy, true
}
