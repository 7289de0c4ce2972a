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

	mu          wait.Mutex // held while the status is collected
	last        api.Status
	collectedAt time.Time
}

// Status implements workflow.Cluster. A caller that may act on the status gets a fresh one.
func (s *sharedStatus) Status(ctx context.Context, local bool) api.Status {
	if local || !apiserver.CallerOf(ctx).ReadOnly() {
		return s.Cluster.Status(ctx, local)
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
		s.last = s.Cluster.Status(context.WithoutCancel(ctx), false /* local */)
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
	state, err := s.State(ctx)
	return err != nil || state.Revision != s.last.Revision
}

// status handles api.OpStatus.
func (s *sharedStatus) status(ctx context.Context, options api.StatusOptions) (api.Status, error) {
	// A witness queries each node itself and must not be able to make a node query all the others.
	local := options.Local || apiserver.CallerOf(ctx).Party == cluster.PartyWitness
	switch {
	case !options.Brief:
		return s.Status(ctx, local), nil
	case local:
		return withoutClients(s.Status(ctx, true /* local */)), nil
	}

	// A brief status is for frequent polling, so it is shared whatever the caller's rights.
	return withoutClients(s.get(ctx)), nil
}

// withoutClients returns a copy of a status, which may be shared, without its lists of clients.
func withoutClients(status api.Status) api.Status {
	status.Volumes = slices.Clone(status.Volumes)
	for i := range status.Volumes {
		status.Volumes[i].Clients = nil
	}
	return status
}

// whatIf handles api.OpWhatIf.
func (s *sharedStatus) whatIf(ctx context.Context, options api.WhatIfOptions) (api.WhatIf, error) {
	status := s.get(ctx)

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
