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
	// failed is the newest index that could not be digested for a reason other than damage, and err
	// is that reason.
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

// advance records the progress of begin(index).
func (d *digests) advance(index, bytes uint64) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if index == d.last.DigestIndex {
		d.last.Checked = bytes
	}
}

// end records the result of begin(index), unless a newer digest has started in the meantime.
func (d *digests) end(index uint64, sum volume.Digest, found heal.Findings, err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	damaged := txn.IsDamage(err)
	if err != nil && !damaged && index == d.last.DigestIndex {
		d.failedIndex = max(d.failedIndex, index)
		d.err = err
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
		d.last = peerreport.Report{DigestIndex: index, Digest: sum, Checked: found.Bytes, Repaired: found.Repaired * content.BlockBytes, Lost: found.Lost * content.BlockBytes}
	}
}

// newest returns the digest fields of this replica's report.
func (d *digests) newest() peerreport.Report {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.last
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
	environment
	volume   *volume.Volume
	replica  *Member
	gate     *gateway.Gateway
	healer   *heal.Healer
	damage   *damage
	reporter *reporter
	digests  *digests
	// escape handles damage that a check has found (mover.escape).
	escape func(err error) bool

	checking atomic.Pointer[string] // progress of a comparison
	callers  atomic.Int32           // calls of check in progress
	cancel   context.CancelFunc     // ends this replica's part of the last check; used by the apply worker
}

// marked handles the mark at index, the entry that was just applied. It is called by the apply
// worker, so that nothing is applied between the mark and the capture.
func (ch *checker) marked(index uint64, entry []byte) {
	var e volume.Entry
	if volume.DecodeEntry(entry, &e) != nil || len(e.Payload) == 0 {
		return
	}
	if ch.cancel != nil {
		ch.cancel()
	}
	if string(e.Payload) != markStart {
		return
	}
	ch.digests.begin(index)
	img, err := ch.volume.Image(0)
	if err != nil {
		ch.log.Error("cannot capture the state for a check", "err", err)
		ch.digests.end(index, volume.Digest{}, heal.Findings{}, err)
		return
	}
	ctx, cancel := context.WithCancel(ch.ctx)
	ch.cancel = cancel
	began := time.Now()
	ch.work.Go(func() {
		defer cancel()
		ch.reporter.send()

		// A restart applies the mark again, and would repeat a check that has crashed.
		const job = "the check"
		var sum volume.Digest
		err := quarantine.Run(ctx, job, func() (err error) {
			sum, err = img.Digest(ctx)
			return err
		})
		err = errors.Join(err, img.Close())

		var found heal.Findings
		if err == nil {
			progress := func(f heal.Findings) { ch.digests.advance(index, f.Bytes) }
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
	ch.callers.Add(1)
	defer func() {
		if ch.callers.Add(-1) > 0 {
			return
		}
		ch.checking.Store(nil)
		if ctx.Err() != nil {
			// If this fails, the replicas finish a scrub that has no reader.
			_ = ch.gate.Command(volume.EntryMark, netip.AddrPort{}, []byte(markCancel))
		}
	}()
	floor := ch.replica.Status().Last
	// The lease may lapse briefly, which can happen repeatedly on an overloaded machine.
	_ = ch.replica.News().Until(ctx, func() bool { // await reports the end of ctx
		return ch.gate.Command(volume.EntryMark, netip.AddrPort{}, []byte(markStart)) == nil || !ch.replica.isLeader()
	})
	return ch.await(ctx, floor)
}

// await waits for the results of a mark after floor, and compares them.
func (ch *checker) await(ctx context.Context, floor uint64) (res api.CheckResult, err error) {
	var skipped silentMembers
	progress := checkProgress{}
	for term := ch.replica.Status().Term; ; {
		news := ch.replica.News().Next()
		own, ok, err := ch.digests.after(floor)
		if err != nil {
			return res, fmt.Errorf("volume %s: verify this node's copy: %w", ch.name, err)
		}
		if ok && own.Unreadable && ch.escape(errDigestDamaged) {
			return res, api.Errorf(leader.StatusNotLeader, "volume %s: this node's copy is damaged, and the node is no longer the leader", ch.name)
		}
		st := ch.replica.Status()
		own.Missing = ch.healer.Status().Missing
		if ok {
			if res, done := ch.compare(own, st.Peers, &skipped, progress); done {
				res.LostFiles = lostFiles(ch.healer.Status().Lost)
				return res, nil
			}
		}
		if st.Role != core.RoleLeader || st.Term != term {
			return res, api.Errorf(leader.StatusNotLeader, "volume %s: this node stopped leading during the check", ch.name)
		}
		ch.showProgress(own, st.Peers)
		if wait.For(ctx, news) != nil {
			return res, fmt.Errorf("volume %s: check: %w", ch.name, context.Cause(ctx))
		}
	}
}

// showProgress puts the progress of the slowest replica in the status.
func (ch *checker) showProgress(own peerreport.Report, peers []core.PeerStatus) {
	least := own.Checked
	for _, p := range peers {
		if r, ok := peerreport.Decode(p.Report); ok && p.Active && r.DigestIndex == own.DigestIndex && r.Digesting {
			least = min(least, r.Checked)
		}
	}
	used, _ := ch.volume.Usage()
	text := fmt.Sprintf("its copies are being verified, %s of about %s", humanize.IBytes(least), humanize.IBytes(max(used, least)))
	ch.checking.Store(&text)
}

// silentMembers tracks the members that have applied a check's mark but not reported a digest, with
// the time when each was first seen in that state.
type silentMembers map[transport.MemberID]time.Time

// timedOut reports whether a member has been past the mark for the timeout without reporting a
// digest in progress. Such a member has skipped the mark, because it received a snapshot or was
// restarted.
func (p *silentMembers) timedOut(id transport.MemberID, passed bool, timeout time.Duration) bool {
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
		return time.Since(since) > timeout
	}
	return false
}

// checkProgress holds the bytes that each member has checked, and when that figure was first seen.
type checkProgress map[transport.MemberID]struct {
	bytes uint64
	since time.Time
}

// stalled records a member's figure, and reports whether it has been the same for leaverStall.
func (c checkProgress) stalled(id transport.MemberID, bytes uint64) bool {
	if p, ok := c[id]; !ok || p.bytes != bytes {
		p.bytes, p.since = bytes, time.Now()
		c[id] = p
	}
	return time.Since(c[id].since) > leaverStall
}

// errDigestDamaged represents the error that the digest goroutine encountered.
var errDigestDamaged = errors.New("it could not be digested")

// compare compares the peers' digests with this replica's digest. done is false while digests are
// outstanding.
func (ch *checker) compare(own peerreport.Report, peers []core.PeerStatus, skipped *silentMembers, progress checkProgress) (res api.CheckResult, done bool) {
	res.Volume = ch.name
	res.Equal = true
	var first *volume.Digest // first digest of a readable replica
	add := func(id uint64, r peerreport.Report) {
		d := api.ReplicaDigest{Node: ch.nodeName(id), Index: own.DigestIndex, RepairedBytes: r.Repaired, LostBytes: r.Lost}
		res.Equal = res.Equal && r.Lost == 0
		switch {
		case r.Unreadable:
			d.Damaged = true
			d.Error = "is damaged: its disk returns bad data or no data; see the node's log"
			res.Equal = false
		case first == nil:
			first = &r.Digest
		default:
			res.Equal = res.Equal && r.Digest == *first
		}
		if !r.Unreadable {
			d.Digest = hex.EncodeToString(r.Digest[:])
		}
		res.Replicas = append(res.Replicas, d)
	}
	skip := func(node uint64, why string) {
		res.Missing = append(res.Missing, ch.nodeName(node))
		res.Replicas = append(res.Replicas, api.ReplicaDigest{Node: ch.nodeName(node), Error: why})
	}
	const incomplete = "is still receiving its copy"
	if own.Missing > 0 {
		skip(ch.node.Number, incomplete)
	} else {
		add(ch.node.Number, own)
	}
	for _, p := range peers {
		if durable.IsWitness(p.ID.Node()) {
			continue
		}
		r, ok := peerreport.Decode(p.Report)
		if p.Incomplete && p.Active {
			skip(p.ID.Node(), incomplete)
			continue
		}
		if ok && r.DigestIndex == own.DigestIndex && !r.Digesting {
			add(p.ID.Node(), r)
			continue
		}
		why := "is not responding"
		silence := checkSilence + ch.slack() // reports arrive with heartbeats
		if v := ch.host.State().VolumeByID(ch.number); v != nil && slices.Contains(v.Former, p.ID.Node()) && progress.stalled(p.ID, r.Checked) {
			why = "is making no progress"
		} else if p.SeenNS >= 0 && p.SeenNS < int64(silence) {
			if !skipped.timedOut(p.ID, p.Applied >= own.DigestIndex && r.DigestIndex < own.DigestIndex, silence) {
				return res, false
			}
			why = "was restarted or rebuilt during the check"
		}
		skip(p.ID.Node(), why)
	}
	res.Equal = res.Equal && len(res.Missing) == 0
	return res, true
}
