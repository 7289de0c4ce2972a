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
	awaitOwnName: "DNS", awaitHostNames: "DNS", gateway.AwaitIdentities: "user lookup", awaitPrincipal: "user lookup",
	gateway.AwaitDelegations: "delegations", gateway.AwaitOpens: "commit", gateway.AwaitSlots: "earlier reads",
	gateway.AwaitRepair: "repair", gateway.AwaitSource: "repair",
	gateway.AwaitSuccessor: "leadership", gateway.AwaitRetry: "leadership", gateway.AwaitLease: "leadership",
	gateway.AwaitLog: "disk space", awaitLimit: "rate limit",
}

// waitName returns the name of a wait that the request has been through.
func (r *request) waitName(reason gateway.Wait) string {
	if reason == awaitFeature {
		return r.owner.features.pacers[r.pacer].WaitName()
	}
	return waitNames[reason]
}

func (r *request) recordWait(reason gateway.Wait, since time.Time) {
	if r.waited == nil {
		r.waited = new([waitKinds]time.Duration)
	}
	r.waited[reason] += time.Since(since)
}

// delay is a part of a request's latency.
type delay struct {
	name string
	took time.Duration
}

// delays divides a request's latency by cause. stages is nil unless its entry was applied.
func (r *request) delays(latency time.Duration, stages *replica.Stages) (all []delay) {
	add := func(name string, took time.Duration) {
		took = max(min(took, latency), 0)
		latency -= took
		if i := slices.IndexFunc(all, func(d delay) bool { return d.name == name }); i >= 0 {
			all[i].took += took
		} else if took > 0 {
			all = append(all, delay{name, took})
		}
	}
	admission := r.began.at.Sub(r.arrived)
	if r.waited != nil {
		for reason, took := range r.waited {
			if took > 0 {
				add(r.waitName(gateway.Wait(reason)), took)
			}
		}
		admission -= r.waited[awaitOwnName] + r.waited[awaitHostNames] + r.waited[gateway.AwaitIdentities] + r.waited[awaitPrincipal] + r.waited[awaitLimit]
		admission -= r.waited[awaitFeature]
	}
	switch {
	case !r.Mutates || r.Bypass:
		add(waitNames[gateway.AwaitSlots], max(admission, 0)) // names may be looked up after admission
		add("disk read", latency)
	case stages == nil:
		add("commit", latency)
	default:
		add("apply", stages.Apply)
		add("replication", stages.Replication)
		add("disk flush", stages.Flush)
		add("queue", latency)
	}
	slices.SortStableFunc(all, func(a, b delay) int { return cmp.Compare(b.took, a.took) })
	return all
}

// delaysText lists the delays that matter.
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
func (q *requests) logSlow(r *request, load activity.Request, answered bool) {
	var stages *replica.Stages
	message := "a slow request was dropped; its client will send it again"
	if answered {
		message = "a request was slow"
		if r.Mutates && !r.Bypass {
			stages = new(q.replica.Stages(q.applying.Load()))
		}
	}
	attrs := []any{
		"took", load.Took.Round(time.Millisecond), "waited", delaysText(r.delays(load.Took, stages)),
		"client", load.Client.Unmap().String(), "user", load.User.String(), "operation", OperationName(r.began.protocol, r.began.operation),
	}
	q.host.Run(func(ctx context.Context) {
		if load.File != 0 && q.spec.Load().Encryption == config.EncryptionRequired {
			attrs = append(attrs, "file", activity.FileName(load.File, nil)) // the log is on another disk
		} else if load.File != 0 {
			attrs = append(attrs, "file", activity.FileName(load.File, q.namer.FilePaths(ctx, []uint64{load.File})))
		}
		q.log.Warn(message, attrs...)
	})
}
