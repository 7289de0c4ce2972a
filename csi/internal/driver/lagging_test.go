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

// The routes that a deletion uses.
const (
	getDatasets  = "GET /v1/volumes/main/datasets"
	getSnapshots = "GET /v1/volumes/main/snapshots"
	getExport    = "GET /v1/volumes/main/export"
	deleteExport = "DELETE /v1/volumes/main/exports"
)

// laggingNode is the API of a node whose configuration still has the export of a deleted claim,
// until it catches up. The volume's leader has only the claim's files and its tombstone.
type laggingNode struct {
	export    client.Export
	caughtUp  atomic.Bool
	destroyed atomic.Bool
}

func (n *laggingNode) answer(route string) (result any, found bool) {
	if n.destroyed.Load() {
		return nil, false
	}

	switch route {
	case getDatasets:
		return []api.Dataset{{Path: n.export.Path, Snapshots: 1}}, true
	case getSnapshots:
		return []api.Snapshot{{Path: n.export.Path, Name: tombstone}}, true
	case getExport:
		return api.ExportRequest{Export: n.export}, !n.caughtUp.Load()
	case deleteExport:
		// A node of release 1.0 keeps the files if it fails to remove an export that it knows.
		n.destroyed.Store(n.caughtUp.Load())
		return api.Change{}, n.destroyed.Load()
	}
	return nil, false
}

// fakeVolume returns the volume of a node that responds to each request as answer says.
func fakeVolume(t *testing.T, answer func(route string) (result any, found bool)) volume {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		result, found := answer(r.Method + " " + r.URL.Path)
		if !found {
			w.WriteHeader(http.StatusNotFound)
			result = api.Errorf(http.StatusNotFound, "not found")
		}
		check(json.NewEncoder(w).Encode(result))
	}))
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
			v := fakeVolume(t, node.answer)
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

// TestPendingRescueKeepsFiles deletes the last snapshot of a claim that an administrator has just
// exported again. Until the leader follows, the node looks like one that lags.
func TestPendingRescueKeepsFiles(t *testing.T) {
	node := &laggingNode{export: must(exportFor(request("claim", 1, "")))}
	v := fakeVolume(t, func(route string) (any, bool) {
		if route == deleteExport {
			t.Error("the driver has asked to delete the rescued claim, want it kept")
		}
		return node.answer(route)
	})

	last := snapshotID{path: node.export.Path, name: snapshotPrefix + "last"}
	if err := v.deleteSnapshot(t.Context(), last); !errors.Is(err, backend.ErrAgain) {
		t.Errorf("got %v, want another attempt", err)
	}
}

// TestDeletionBeforeDatasetExists deletes a claim whose dataset the leader may be about to create.
func TestDeletionBeforeDatasetExists(t *testing.T) {
	export := must(exportFor(request("claim", 1, "")))
	var removed atomic.Bool
	v := fakeVolume(t, func(route string) (any, bool) {
		switch route {
		case getExport:
			return api.ExportRequest{Export: export}, !removed.Load()
		case deleteExport:
			removed.Store(true)
			return api.Change{}, true
		}
		return nil, false
	})

	if err := v.delete(t.Context(), export.Path); !errors.Is(err, backend.ErrAgain) {
		t.Fatalf("removing the export: got %v, want another look for the dataset", err)
	}
	if err := v.delete(t.Context(), export.Path); err != nil {
		t.Errorf("with nothing left: got %v, want success", err)
	}
}
