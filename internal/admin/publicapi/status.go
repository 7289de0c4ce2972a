package publicapi

import (
	"context"
	"slices"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/admin/report"
	"holdfast/internal/admin/workflow"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
)

// sharedAge is how long a shared status is reused.
const sharedAge = 500 * time.Millisecond

// sharedStatus is a cluster whose status is shared among the callers that poll or may only read, so
// that many of them cost the nodes no more than one.
type sharedStatus struct {
	workflow.Cluster

	mu   wait.Mutex // held while the status is collected
	last api.Status
	at   time.Time
}

// Status implements workflow.Cluster. A caller that may act on the status gets a fresh one.
func (b *sharedStatus) Status(ctx context.Context, local bool) api.Status {
	if local || !apiserver.CallerOf(ctx).ReadOnly() {
		return b.Cluster.Status(ctx, local)
	}
	return b.get(ctx)
}

func (b *sharedStatus) get(ctx context.Context) api.Status {
	b.mu.Lock()
	defer b.mu.Unlock()
	// State would wait if the node has none yet.
	stale := len(b.last.Nodes) == 0 || time.Since(b.at) >= sharedAge
	if !stale {
		// A caller that waits for the effect of a change must not get a status from before it.
		now, err := b.State(ctx)
		stale = err != nil || now.Revision != b.last.Revision
	}
	if stale {
		// If this caller's departure ended the queries, the next one would see silent nodes.
		b.last, b.at = b.Cluster.Status(context.WithoutCancel(ctx), false), time.Now()
	}
	return b.last
}

func (b *sharedStatus) status(ctx context.Context, o api.StatusOptions) (api.Status, error) {
	// A witness queries each node itself and must not be able to make a node query all the others.
	local := o.Local || apiserver.CallerOf(ctx).Party == cluster.PartyWitness
	switch {
	case !o.Brief:
		return b.Status(ctx, local), nil
	case local:
		return withoutClients(b.Status(ctx, true)), nil
	}
	return withoutClients(b.get(ctx)), nil
}

func withoutClients(s api.Status) api.Status {
	s.Volumes = slices.Clone(s.Volumes)
	for i := range s.Volumes {
		s.Volumes[i].Clients = nil
	}
	return s
}

func (b *sharedStatus) whatIf(ctx context.Context, o api.WhatIfOptions) (api.WhatIf, error) {
	s := b.get(ctx)
	var names []string
	for _, n := range s.Nodes {
		names = append(names, n.Name)
	}
	for _, name := range o.Without {
		if !slices.Contains(names, name) {
			return api.WhatIf{}, api.NotFound("node", name, names)
		}
	}
	return report.WhatIf(&s, o.Without), nil
}
