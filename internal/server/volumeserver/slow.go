package volumeserver

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"holdfast/internal/admin/activity"
	"holdfast/internal/cluster/config"
	"holdfast/internal/nfs/gateway"
	"holdfast/internal/raft/replica"
)

// waitNames names each wait in the log. docs/how-to/troubleshoot.md explains the names.
var waitNames = [waitKinds]string{
	awaitOwnName:             "DNS",
	awaitHostNames:           "DNS",
	gateway.AwaitIdentities:  "user lookup",
	awaitPrincipal:           "user lookup",
	gateway.AwaitDelegations: "delegations",
	gateway.AwaitOpens:       "commit",
	gateway.AwaitSlots:       "earlier reads",
	gateway.AwaitRepair:      "repair",
	gateway.AwaitSource:      "repair",
	gateway.AwaitSuccessor:   "leadership",
	gateway.AwaitRetry:       "leadership",
	gateway.AwaitLease:       "leadership",
	gateway.AwaitLog:         "disk space",
	awaitLimit:               "rate limit",
}

// waitName returns the name of a wait that the request has been through.
func (r *request) waitName(reason gateway.Wait) string {
	if reason == awaitFeature {
		return r.owner.features.pacers[r.pacer].WaitName()
	}
	return waitNames[reason]
}

// recordWait adds a wait that has just ended to the request's account, for logSlow.
func (r *request) recordWait(reason gateway.Wait, since time.Time) {
	if r.waited == nil {
		r.waited = new([waitKinds]time.Duration)
	}
	r.waited[reason] += time.Since(since)
}

// outsideWaits lists the waits that no resource of a node would shorten.
var outsideWaits = []gateway.Wait{
	awaitOwnName, awaitHostNames, gateway.AwaitIdentities, awaitPrincipal, awaitLimit, awaitFeature,
	gateway.AwaitDelegations,
}

// outsideWait returns how long the request has spent in outsideWaits.
func (r *request) outsideWait() time.Duration {
	if r.waited == nil {
		return 0
	}

	var total time.Duration
	for _, reason := range outsideWaits {
		total += r.waited[reason]
	}
	return total
}

// delay is a part of a request's latency.
type delay struct {
	name string
	took time.Duration
}

// admissionWaits lists the recorded waits that usually precede a request's admission.
var admissionWaits = []gateway.Wait{
	awaitOwnName, awaitHostNames, gateway.AwaitIdentities, awaitPrincipal, awaitLimit, awaitFeature,
}

// delays divides a request's latency by cause, the longest first. stages holds the timings of the
// request's log entry, and is nil if no entry was applied for it.
func (r *request) delays(latency time.Duration, stages *replica.Stages) []delay {
	// A cause gets at most what earlier ones have left, so that the parts add up to the latency.
	var all []delay
	unexplained := latency
	add := func(name string, took time.Duration) {
		took = min(took, unexplained)
		if took <= 0 {
			return
		}
		unexplained -= took

		if i := slices.IndexFunc(all, func(d delay) bool { return d.name == name }); i >= 0 {
			all[i].took += took
		} else {
			all = append(all, delay{name: name, took: took})
		}
	}

	// The wait for read slots is not timed. It is what the other waits leave of the time before the
	// admission. That can be negative, because names may also be looked up after admission.
	slotWait := r.admission.admittedAt.Sub(r.arrived)
	if r.waited != nil {
		for reason, took := range r.waited {
			if took > 0 {
				add(r.waitName(gateway.Wait(reason)), took)
			}
		}
		for _, reason := range admissionWaits {
			slotWait -= r.waited[reason]
		}
	}

	// The rest of the time goes to the last stage of the request's path. With Bypass, a mutating
	// request was answered like a read, without the log.
	switch {
	case !r.Mutates || r.Bypass:
		add(waitNames[gateway.AwaitSlots], slotWait)
		add("disk read", unexplained)
	case stages == nil:
		add("commit", unexplained)
	default:
		add("apply", stages.Apply)
		add("replication", stages.Replication)
		add("disk flush", stages.Flush)
		add("queue", unexplained)
	}

	slices.SortStableFunc(all, func(a, b delay) int { return cmp.Compare(b.took, a.took) })
	return all
}

// delaysText formats delays for the log. It leaves out those that are shorter than 1% of
// activity.Slow, the threshold for a slow request.
func delaysText(all []delay) string {
	var parts []string
	for _, d := range all {
		if d.took >= activity.Slow/100 {
			parts = append(parts, fmt.Sprintf("%s %v", d.name, d.took.Round(time.Millisecond)))
		}
	}
	return strings.Join(parts, ", ")
}

// logSlow logs a slow request in the background, because its caller may be applying entries.
// answered is false if the request was dropped.
func (q *requests) logSlow(req *request, load activity.Request, answered bool) {
	var stages *replica.Stages
	message := "a slow request was dropped; its client will send it again"
	if answered {
		message = "a request was slow"
		if req.Mutates && !req.Bypass {
			stages = new(q.replica.Stages(q.replyIndex.Load()))
		}
	}

	attrs := []any{
		"took", load.Took.Round(time.Millisecond),
		"waited", delaysText(req.delays(load.Took, stages)),
		"client", load.Client.Unmap().String(),
		"user", load.User.String(),
		"operation", OperationName(req.admission.protocol, req.admission.operation),
	}

	q.host.Run(func(ctx context.Context) {
		if load.File != 0 {
			// The paths of an encrypted volume stay out of the log, which is on another disk.
			var paths map[uint64]string
			if q.spec.Load().Encryption != config.EncryptionRequired {
				paths = q.namer.FilePaths(ctx, []uint64{load.File})
			}
			attrs = append(attrs, "file", activity.FileName(load.File, paths))
		}
		q.log.Warn(message, attrs...)
	})
}
