package driver

import (
	"context"
	"encoding/json"
	"errors"
	"net"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"

	"holdfast/client"
	"holdfast/client/api"
	"holdfast/csi/internal/backend"
)

// laggingNode is the API of a node whose configuration still has the export of a deleted claim,
// until it catches up. The volume's leader has only the claim's files and its tombstone.
type laggingNode struct {
	export    client.Export
	caughtUp  atomic.Bool
	destroyed atomic.Bool
}

func (n *laggingNode) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Content-Type", "application/json")
	result, found := n.answer(r)
	if !found {
		w.WriteHeader(http.StatusNotFound)
		result = api.Errorf(http.StatusNotFound, "not found")
	}
	check(json.NewEncoder(w).Encode(result))
}

func (n *laggingNode) answer(r *http.Request) (result any, found bool) {
	if n.destroyed.Load() {
		return nil, false
	}

	switch r.Method + " " + r.URL.Path {
	case "GET /v1/volumes/main/datasets":
		return []api.Dataset{{Path: n.export.Path, Snapshots: 1}}, true
	case "GET /v1/volumes/main/snapshots":
		return []api.Snapshot{{Path: n.export.Path, Name: tombstone}}, true
	case "GET /v1/volumes/main/export":
		return api.ExportRequest{Export: n.export}, !n.caughtUp.Load()
	case "DELETE /v1/volumes/main/exports":
		// A node of release 1.0 keeps the files if it fails to remove an export that it knows.
		n.destroyed.Store(n.caughtUp.Load())
		return api.Change{}, n.destroyed.Load()
	}
	return nil, false
}

// serve starts the node, and returns the volume as the node presents it.
func (n *laggingNode) serve(t *testing.T) volume {
	server := httptest.NewServer(n)
	t.Cleanup(server.Close)

	address := server.Listener.Addr().String()
	nodeAPI := client.WebVia(address, "token", func(ctx context.Context) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "tcp", address)
	})
	t.Cleanup(nodeAPI.Close)
	return volume{api: nodeAPI, name: "main"}
}

// TestDeletionOnLaggingNode checks that no deletion succeeds while files remain that it should have
// deleted. Kubernetes would never ask again.
func TestDeletionOnLaggingNode(t *testing.T) {
	export := must(exportFor(request("claim", 1, "")))
	last := snapshotID{path: export.Path, name: snapshotPrefix + "last"}

	for _, tt := range []struct {
		name   string
		delete func(context.Context, volume) error
	}{
		{"the claim", func(ctx context.Context, v volume) error { return v.delete(ctx, export.Path) }},
		{"its last snapshot", func(ctx context.Context, v volume) error { return v.deleteSnapshot(ctx, last) }},
	} {
		t.Run(tt.name, func(t *testing.T) {
			node := &laggingNode{export: export}
			v := node.serve(t)
			if err := tt.delete(t.Context(), v); !errors.Is(err, backend.ErrAgain) {
				t.Fatalf("while the node lags: got %v, want another attempt", err)
			}

			node.caughtUp.Store(true)
			if err := tt.delete(t.Context(), v); err != nil {
				t.Errorf("after the node has caught up: got %v, want success", err)
			}
			if !node.destroyed.Load() {
				t.Error("the claim's files remain, want them deleted")
			}
		})
	}
}
