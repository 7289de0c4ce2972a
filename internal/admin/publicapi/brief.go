package publicapi

import (
	"context"
	"slices"
	"sync"
	"time"

	"holdfast/internal/admin/api"
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/admin/report"
	"holdfast/internal/admin/workflow"
	"holdfast/internal/cluster"
)

// briefAge is how long a brief status is reused.
const briefAge = 500 * time.Millisecond

// briefStatus shares one status among the callers that poll, so that many open pages cost the
// cluster no more than one.
type briefStatus struct {
	cluster workflow.Cluster

	mu   sync.Mutex // held while the status is collected
	last api.Status
	at   time.Time
}

func (b *briefStatus) status(ctx context.Context, o api.StatusOptions) (api.Status, error) {
	// A witness queries each node itself and must not be able to make a node query all the others.
	local := o.Local || apiserver.CallerOf(ctx).Party == cluster.PartyWitness
	switch {
	case !o.Brief:
		return b.cluster.Status(ctx, local), nil
	case local:
		return withoutClients(b.cluster.Status(ctx, true)), nil
	}
	return b.get(ctx), nil
}

func (b *briefStatus) get(ctx context.Context) api.Status {
	b.mu.Lock()
	defer b.mu.Unlock()
	if time.Since(b.at) >= briefAge {
		// If this caller's departure ended the queries, the next one would see silent nodes.
		b.last, b.at = withoutClients(b.cluster.Status(context.WithoutCancel(ctx), false)), time.Now()
	}
	return b.last
}

func withoutClients(s api.Status) api.Status {
	s.Volumes, s.Warnings = slices.Clone(s.Volumes), nil
	for i := range s.Volumes {
		s.Volumes[i].Clients = nil
	}
	return s
}

func (b *briefStatus) whatIf(ctx context.Context, o api.ExplainOptions) (api.WhatIf, error) {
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
