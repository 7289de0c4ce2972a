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

// sharingCluster is a cluster whose status is shared. The two kinds of status are collected
// separately, so that a brief one never waits for lists of clients.
type sharingCluster struct {
	workflow.Cluster
	brief, full *sharedStatus
}

// Status implements workflow.Cluster.
func (c sharingCluster) Status(ctx context.Context, local bool) api.Status {
	return c.brief.forCaller(ctx, local)
}

// sharedStatus is a status that is shared among the callers that poll or may only read, so that
// many of them cost the nodes no more than one.
type sharedStatus struct {
	cluster workflow.Cluster
	collect func(ctx context.Context, local bool) api.Status

	mu          wait.Mutex // held while the status is collected
	last        api.Status
	collectedAt time.Time
}

// forCaller returns the status. A caller that may act on it gets a fresh one.
func (s *sharedStatus) forCaller(ctx context.Context, local bool) api.Status {
	if local || !apiserver.CallerOf(ctx).ReadOnly() {
		return s.collect(ctx, local)
	}
	return s.get(ctx)
}

// get returns the shared status of the whole cluster, and collects it first if it is stale.
func (s *sharedStatus) get(ctx context.Context) api.Status {
	s.mu.Lock()
	defer s.mu.Unlock()

	if s.staleLocked(ctx) {
		// The queries outlast this caller. If they were canceled, the next caller would get a
		// status in which the other nodes do not respond.
		s.last = s.collect(context.WithoutCancel(ctx), false /* local */)
		s.collectedAt = time.Now()
	}
	return s.last
}

// staleLocked reports whether the status must be collected again.
func (s *sharedStatus) staleLocked(ctx context.Context) bool {
	// The node may have no cluster state yet, and the call to State below would wait for one.
	if len(s.last.Nodes) == 0 {
		return true
	}
	if time.Since(s.collectedAt) >= sharedAge {
		return true
	}

	// A caller that waits for the effect of a change must not get a status from before it.
	state, err := s.cluster.State(ctx)
	return err != nil || state.Revision != s.last.Revision
}

// status handles api.OpStatus.
func (c sharingCluster) status(ctx context.Context, options api.StatusOptions) (api.Status, error) {
	// A witness queries each node itself and must not be able to make a node query all the others.
	local := options.Local || apiserver.CallerOf(ctx).Party == cluster.PartyWitness
	switch {
	case !options.Brief:
		return c.full.forCaller(ctx, local), nil
	case local, options.Fresh:
		return c.brief.forCaller(ctx, local), nil
	}

	// A brief status is for frequent polling, so it is shared whatever the caller's rights.
	return c.brief.get(ctx), nil
}

// whatIf handles api.OpWhatIf.
func (c sharingCluster) whatIf(ctx context.Context, options api.WhatIfOptions) (api.WhatIf, error) {
	status := c.brief.get(ctx)

	var names []string
	for _, node := range status.Nodes {
		names = append(names, node.Name)
	}
	for _, name := range options.Without {
		if !slices.Contains(names, name) {
			return api.WhatIf{}, api.NotFound("node", name, names)
		}
	}

	return report.WhatIf(&status, options.Without), nil
}
