package publicapi

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"holdfast/client"
	"holdfast/client/api"
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/admin/workflow"
	"holdfast/internal/cluster"
)

// fakeNode echoes requests in its responses.
type fakeNode struct {
	err error
}

func (f fakeNode) Status(_ context.Context, local bool) api.Status {
	if local {
		return api.Status{Node: "a", ID: 1}
	}
	return api.Status{Node: "a", ID: 1, Nodes: []api.NodeStatus{{Name: "b"}}}
}

func (f fakeNode) Check(_ context.Context, volume string, _ api.None) (api.CheckResult, error) {
	return api.CheckResult{
		Volume:   volume,
		Equal:    true,
		Replicas: []api.ReplicaDigest{{Node: "a", Index: 7, Digest: "00"}},
	}, f.err
}

func (f fakeNode) Transfer(ctx context.Context, volume string, request api.MoveRequest) (api.TransferResult, error) {
	return api.TransferResult{Volume: volume, From: apiserver.CallerOf(ctx).Name, To: request.To, Seconds: 0.5}, f.err
}

func (f fakeNode) Do(_ context.Context, by string, cmd cluster.Command) (cluster.Result, error) {
	if cmd.RemoveVolume == nil {
		return cluster.Result{Error: "that is not to be done", Code: cluster.CodeConflict}, f.err
	}
	return cluster.Result{Revision: 5, Number: uint64(len(by))}, f.err
}

func (fakeNode) State(context.Context) (*cluster.State, error) { return &cluster.State{}, nil }

// routes returns the public routes, with the fake's own handlers for checks and moves.
func (f fakeNode) routes() []apiserver.Route {
	routes := Routes(Backend{Env: workflow.Env{Cluster: f}, FullStatus: f.Status})
	routes = slices.DeleteFunc(routes, func(route apiserver.Route) bool {
		return route.Operation == api.OpMoveVolume.Operation
	})
	return append(routes, apiserver.HandleNamed(api.OpCheck, f.Check),
		apiserver.HandleNamed(api.OpMoveVolume, f.Transfer))
}

func quiet() *slog.Logger { return slog.New(slog.NewTextHandler(io.Discard, nil)) }

// serve runs Serve in a new data directory and returns the directory and a stop function.
func serve(t *testing.T, node fakeNode) (dir string, stop func() error) {
	t.Helper()
	dir = t.TempDir()

	// A socket left by a killed process must not prevent listening.
	stale, err := net.ListenUnix("unix", &net.UnixAddr{Name: filepath.Join(dir, api.SocketName), Net: "unix"})
	if err != nil {
		t.Fatal(err)
	}
	stale.SetUnlinkOnClose(false)
	stale.Close()

	listener, err := apiserver.Listen(t.Context(), dir)
	if err != nil {
		t.Fatal(err)
	}

	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- apiserver.Serve(ctx, listener, node.routes(), apiserver.LocalUser, quiet()) }()
	stop = func() error {
		cancel()
		return <-done
	}
	t.Cleanup(cancel)
	return dir, stop
}

func TestClientAndServer(t *testing.T) {
	caller := "root"
	if uid := os.Geteuid(); uid != 0 {
		caller = fmt.Sprint("uid ", uid)
	}

	dir, stop := serve(t, fakeNode{})
	info, err := os.Stat(filepath.Join(dir, api.SocketName))
	if err != nil {
		t.Fatal(err)
	}
	if info.Mode().Perm() != 0o660 {
		t.Errorf("the socket's mode is %v, want 0660", info.Mode())
	}

	ctx := context.Background()
	c := client.Local(dir)
	// These volume and node names would break under careless encoding.
	for _, name := range []string{"main", "a b", "x/y", "ü?to=z", "100%", "a&b=c"} {
		check, err := c.Check(ctx, name)
		want := api.CheckResult{
			Volume:   name,
			Equal:    true,
			Replicas: []api.ReplicaDigest{{Node: "a", Index: 7, Digest: "00"}},
		}
		if diff := cmp.Diff(want, check); err != nil || diff != "" {
			t.Errorf("Check(%q): error %v, result (-want +got):\n%s", name, err, diff)
		}

		moved, err := c.MoveVolume(ctx, name, name)
		wantMoved := api.TransferResult{Volume: name, From: caller, To: name, Seconds: 0.5}
		if diff := cmp.Diff(wantMoved, moved); err != nil || diff != "" {
			t.Errorf("MoveVolume(%q): error %v, result (-want +got):\n%s", name, err, diff)
		}
	}

	if err := stop(); err != nil {
		t.Errorf("Serve: %v", err)
	}
	if _, err := os.Stat(filepath.Join(dir, api.SocketName)); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("Stat of the socket after Serve: got %v, want ErrNotExist", err)
	}
}

// TestRequests sends each kind of request that has a body or whose response is more than one JSON
// value.
func TestRequests(t *testing.T) {
	dir, _ := serve(t, fakeNode{})
	c := client.Local(dir)
	ctx := context.Background()

	if s, err := c.Status(ctx, false); err != nil || len(s.Nodes) != 1 {
		t.Errorf("Status: got %+v, %v; want one node", s, err)
	}
	if r, err := c.DeleteVolume(ctx, "v"); err != nil || r.Revision != 5 {
		t.Errorf("DeleteVolume: got %+v, %v; want revision 5", r, err)
	}

	var refusal *api.Error
	if _, err := c.EndMaintenance(ctx); !errors.As(err, &refusal) || refusal.Status != http.StatusConflict {
		t.Errorf("a refused change: got %v, want status 409", err)
	}
}

func TestErrors(t *testing.T) {
	for _, tt := range []struct {
		name   string
		err    error
		status int
	}{
		{"of the node", api.Errorf(http.StatusConflict, "volume %s is led by %s", "v", "b"), http.StatusConflict},
		{"wrapped", fmt.Errorf("volume v: %w", api.Errorf(http.StatusNotFound, "gone")), http.StatusNotFound},
		{"any other", errors.New("disk on fire"), http.StatusInternalServerError},
	} {
		t.Run(tt.name, func(t *testing.T) {
			dir, _ := serve(t, fakeNode{err: tt.err})
			_, err := client.Local(dir).Check(context.Background(), "v")
			var refusal *api.Error
			if !errors.As(err, &refusal) || refusal.Status != tt.status || refusal.Message != tt.err.Error() {
				t.Errorf("error %#v, want %d with %q", err, tt.status, tt.err)
			}
		})
	}
}

func TestRoutes(t *testing.T) {
	handler := apiserver.Handler(fakeNode{}.routes())
	ctx := apiserver.WithCaller(t.Context(), apiserver.Caller{Party: cluster.PartyLocal})

	for _, tt := range []struct {
		method, path string
		code         int
	}{
		{"GET", "/v1/status", 200},
		{"POST", "/v1/status", 405},
		{"POST", "/v1/volumes/v/check", 200},
		{"GET", "/v1/volumes/v/check", 405},
		{"POST", "/v1/volumes/v/move", 200},
		{"POST", "/v1/volumes/v/move?to=b", 400},
		{"GET", "/v1/status?local", 200},
		{"GET", "/v1/status?locl", 400},
		{"GET", "/v1/failovers?limit=x", 400},
		{"GET", "/v1/openapi.json", 200},
		{"GET", "/v1/volumes/v/move", 405},
		{"GET", "/", 404},
		{"POST", "/v1/commands", 404},
	} {
		w := httptest.NewRecorder()
		handler.ServeHTTP(w, httptest.NewRequestWithContext(ctx, tt.method, tt.path, nil))

		if w.Code != tt.code {
			t.Errorf("%s %s: %d, want %d", tt.method, tt.path, w.Code, tt.code)
		}
		if w.Header().Get("Content-Type") != "application/json" || !json.Valid(w.Body.Bytes()) {
			t.Errorf("%s %s: got %s %q, want valid application/json",
				tt.method, tt.path, w.Header().Get("Content-Type"), w.Body)
		}
	}
}

// TestProvisioner tries every route with a token that is limited to one volume.
func TestProvisioner(t *testing.T) {
	ctx := apiserver.WithCaller(t.Context(), apiserver.Caller{Party: cluster.PartyProvisioner, Volume: "own"})
	for volume, want := range map[string][]*api.Operation{
		"own": {
			api.OpHealth.Operation, api.OpTunnel.Operation, api.OpExports.Operation, api.OpExport.Operation,
			api.OpAddExport.Operation, api.OpDeleteExport.Operation,
			api.OpUpdateExport.Operation, api.OpDatasets.Operation, api.OpSnapshots.Operation,
			api.OpCreateSnapshot.Operation, api.OpDeleteSnapshots.Operation, api.OpClone.Operation,
		},
		"other": nil,
	} {
		for _, op := range api.Operations() {
			admitted := false
			route := apiserver.Route{Operation: op, Serve: func(http.ResponseWriter, *http.Request) { admitted = true }}

			pattern := strings.Replace(route.Pattern, "{"+route.Wildcard()+"}", volume, 1)
			method, path, _ := strings.Cut(pattern, " ")
			request := httptest.NewRequestWithContext(ctx, method, path, nil)
			apiserver.Handler([]apiserver.Route{route}).ServeHTTP(httptest.NewRecorder(), request)

			if allowed := slices.Contains(want, op); admitted != allowed {
				t.Errorf("volume %s: %s: admitted is %t, want %t", volume, op.Pattern, admitted, allowed)
			}
		}
	}
}
