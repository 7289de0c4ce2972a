package publicapi

import (
	"context"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/admin/workflow"
	"holdfast/internal/cluster"
)

// countingCluster counts the queries of the whole cluster's status.
type countingCluster struct {
	fakeNode
	queries *int
}

func (c countingCluster) Status(context.Context, bool) api.Status {
	*c.queries++
	return api.Status{Nodes: []api.NodeStatus{{Name: "a"}}}
}

func (c countingCluster) fullStatus(ctx context.Context, local bool) api.Status {
	status := c.Status(ctx, local)
	status.Volumes = []api.VolumeStatus{{Clients: []api.ClientStatus{{Owner: "laptop"}}}}
	return status
}

func TestStatusIsShared(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		queries := 0
		node := countingCluster{queries: &queries}
		handler := apiserver.Handler(Routes(Backend{Env: workflow.Env{Cluster: node}, FullStatus: node.fullStatus}))

		for _, tt := range []struct {
			party   cluster.Party
			path    string
			after   time.Duration
			queries int
			clients bool
		}{
			{cluster.PartyLocal, "/v1/status?brief", 0, 1, false},
			{cluster.PartyLocal, "/v1/status?brief", 0, 1, false},
			{cluster.PartyLocal, "/v1/what-if", 0, 1, false},
			{cluster.PartyViewer, "/v1/nodes", 0, 1, false},
			{cluster.PartyViewer, "/v1/status?brief&fresh", 0, 1, false},
			{cluster.PartyViewer, "/v1/status", 0, 2, true},
			{cluster.PartyViewer, "/v1/status", 0, 2, true},
			{cluster.PartyViewer, "/v1/volumes", 0, 2, false},
			{cluster.PartyLocal, "/v1/status", 0, 3, true},
			{cluster.PartyLocal, "/v1/status?brief&fresh", 0, 4, false},
			{cluster.PartyLocal, "/v1/status?brief&local", 0, 5, false},
			{cluster.PartyViewer, "/v1/status", sharedAge, 6, true},
		} {
			time.Sleep(tt.after)
			w := httptest.NewRecorder()
			ctx := apiserver.WithCaller(t.Context(), apiserver.Caller{Party: tt.party})
			handler.ServeHTTP(w, httptest.NewRequestWithContext(ctx, "GET", tt.path, nil))

			if queries != tt.queries || strings.Contains(w.Body.String(), "laptop") != tt.clients {
				t.Errorf("%s as %s: got %d queries and %s; want %d queries, and clients: %v",
					tt.path, tt.party, queries, w.Body, tt.queries, tt.clients)
			}
		}
	})
}
