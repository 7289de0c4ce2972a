package join

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"holdfast/internal/cluster"
	"holdfast/internal/network/identity"
	"holdfast/internal/network/link"
	"holdfast/internal/storage/vfs"
	"holdfast/test/tier"
)

// member serves join requests with the credentials of a node that Init created.
func member(t *testing.T, dir string, admit func(context.Context, *Request) (*Response, error)) (addr string) {
	t.Helper()
	id, err := identity.Load(identity.Dir(dir))
	if err != nil {
		t.Fatal(err)
	}
	creds, err := id.Credentials()
	if err != nil {
		t.Fatal(err)
	}

	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	mux := link.Listen(listener, creds, link.Options{})
	srv := &http.Server{Handler: Handler(admit), ReadHeaderTimeout: time.Minute}
	joins := mux.Listener(link.ProtoJoin)

	done := make(chan error, 2)
	go func() { done <- mux.Serve(ctx) }()
	go func() { done <- srv.Serve(joins) }()
	t.Cleanup(func() {
		cancel()
		srv.Close()
		<-done //nolint:errcheck // this only waits for a stopped server
		<-done //nolint:errcheck // this only waits for a stopped server
	})
	return listener.Addr().String()
}

// initial creates a cluster and returns its data directory, its certificate authority and a token.
func initial(t *testing.T) (dir string, authority *identity.CA, token string) {
	t.Helper()
	dir = t.TempDir()
	id, err := Init(t.Context(), Options{Data: dir, Name: "a", Peer: "127.0.0.1:1", Cluster: "test"})
	if err != nil {
		t.Fatal(err)
	}

	first, err := PendingInit(dir)
	if err != nil || first == nil {
		t.Fatalf("PendingInit: got %+v, %v; want the first command", first, err)
	}
	if authority, err = identity.OpenCA(id.CA, first.SealedKey, id.ClusterKey); err != nil {
		t.Fatal(err)
	}
	return dir, authority, identity.NewToken(authority.Certificate).String()
}

// TestJoin joins through a node that cannot sign and redirects to other nodes, the first of which
// is unreachable.
func TestJoin(t *testing.T) {
	dir, ca, token := initial(t)
	admit := func(_ context.Context, r *Request) (*Response, error) {
		cert, err := ca.SignNode([]byte(r.CSR), identity.NodeInfo{Number: 2, Name: r.Name}, time.Now())
		if err != nil {
			return nil, err
		}
		return &Response{
			Number:      2,
			Role:        cluster.RoleWitness,
			ClusterID:   ca.ClusterID(),
			ClusterName: "test",
			Certificate: string(cert),
			CA:          string(ca.CertificatePEM()),
			Hints:       Hints{Peers: map[uint64]string{1: "127.0.0.1:1"}},
		}, nil
	}

	able := member(t, dir, admit)
	unable := func(ask ...string) string {
		return member(t, dir, func(context.Context, *Request) (*Response, error) {
			return &Response{Redirects: ask}, errors.New("this is a witness")
		})
	}

	for _, tt := range []struct {
		name, addr, err string
	}{
		{"straight", able, ""},
		{"by a witness", unable("127.0.0.1:1", able), ""},
		{"by a witness that is alone", unable("127.0.0.1:1"), "this is a witness"},
		{"by a witness that knows nobody", unable(), "this is a witness"},
		{"by nobody", "127.0.0.1:1", "refused. Check that 127.0.0.1:1 is the address of a node"},
		{"nowhere", "", "is not the address of a node"},
		{"two ports", "127.0.0.1:1:2", "no such host"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			data := filepath.Join(t.TempDir(), "new")
			id, err := Join(t.Context(), tt.addr, token, Options{Data: data, Name: "b", Peer: "127.0.0.1:2"})
			if tt.err != "" {
				if err == nil || !strings.Contains(err.Error(), tt.err) {
					t.Errorf("error %v, want one with %q", err, tt.err)
				}
				if _, err := identity.Load(identity.Dir(data)); !errors.Is(err, identity.ErrNone) {
					t.Errorf("loading the identity after a failed join: got %v, want ErrNone", err)
				}
				return
			}
			if err != nil {
				t.Fatal(err)
			}

			hints, err := LoadHints(data)
			if err != nil || hints.Peers[1] != "127.0.0.1:1" || id.Node != 2 || id.ClusterKey != nil {
				t.Errorf("got %+v, %+v, %v; want node 2 without the cluster key, and node 1 at 127.0.0.1:1",
					id, hints, err)
			}

			_, err = Join(t.Context(), tt.addr, token, Options{Data: data, Name: "b", Peer: "127.0.0.1:2"})
			const want = "this machine is already node b of cluster test"
			if err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("joining a second time: got %v, want %q", err, want)
			}
		})
	}
}

func TestOptions(t *testing.T) {
	host, err := os.Hostname()
	if err != nil {
		t.Fatal(err)
	}

	taken, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer taken.Close()

	type testCase struct {
		name       string
		o          Options
		node, peer string
		err        string
	}
	cases := []testCase{
		{"all given", Options{Name: "x", Peer: "127.0.0.11:99"}, "x", "127.0.0.11:99", ""},
		{"no port", Options{Name: "x", Peer: "127.0.0.11"}, "x", "127.0.0.11:7420", ""},
		{"a name", Options{Name: "x", Peer: "x.example.com"}, "x", "x.example.com:7420", ""},
		{"another machine's", Options{Name: "x", Peer: "192.0.2.99"}, "", "", "does not have the address 192.0.2.99"},
		{"the host's name", Options{Peer: "127.0.0.11"}, shortName(host), "127.0.0.11:7420", ""},
		{"every address", Options{Name: "x", Peer: "0.0.0.0:7420"}, "", "", "other nodes cannot reach the address"},
		{"itself", Options{Name: "x", Peer: "127.0.0.1:7420"}, "", "", "is a loopback address"},
		{
			"another's port",
			Options{Name: "x", Peer: taken.Addr().String()},
			"",
			"",
			"already listening on " + taken.Addr().String(),
		},
		{"a bad name", Options{Name: "x y", Peer: "127.0.0.11"}, "", "", "--name"},
	}
	if tier.IPv6 {
		cases = append(cases, testCase{"IPv6", Options{Name: "x", Peer: "::1"}, "x", "[::1]:7420", ""})
	}

	for _, tt := range cases {
		t.Run(tt.name, func(t *testing.T) {
			tt.o.Data = t.TempDir()
			target := ""
			if tt.name == "itself" {
				target = "10.0.0.1:7420"
			}

			err := tt.o.complete(t.Context(), target)
			if tt.err != "" {
				if err == nil || !strings.Contains(err.Error(), tt.err) {
					t.Errorf("error %v, want one with %q", err, tt.err)
				}
				return
			}
			if err != nil || tt.o.Name != tt.node || tt.o.Peer != tt.peer {
				t.Errorf("got %+v, %v; want node %s at %s", tt.o, err, tt.node, tt.peer)
			}
		})
	}
}

// TestDeadClock checks that a cluster is not created if its certificates would expire once the
// clock is corrected.
func TestDeadClock(t *testing.T) {
	o := Options{Data: t.TempDir(), Name: "x", Peer: "127.0.0.11", Now: time.Unix(0, 0).AddDate(0, 6, 0)}
	_, err := Init(t.Context(), o)
	if err == nil || !strings.Contains(err.Error(), "1970") || !strings.Contains(err.Error(), "timedatectl") {
		t.Errorf("got %v, want an error that names 1970 and timedatectl", err)
	}

	o.Now = time.Time{}
	if _, err := Init(t.Context(), o); err != nil {
		t.Errorf("in the same directory, with the clock of this machine: %v", err)
	}
}

// TestLeftover checks that a data directory with another node's data but no identity is rejected,
// because its volumes would be deleted.
func TestLeftover(t *testing.T) {
	for _, name := range []string{"volumes", "groups.json", "cluster/state.json", "cluster/log"} {
		data := t.TempDir()
		if err := os.MkdirAll(filepath.Join(data, name), 0o700); err != nil {
			t.Fatal(err)
		}

		_, err := Init(t.Context(), Options{Data: data, Name: "a", Peer: "127.0.0.1:1"})
		if err == nil || !strings.Contains(err.Error(), "but not its identity") {
			t.Errorf("%s: got %v, want an error about the missing identity", name, err)
		}
	}

	// The leftovers of a failed attempt are harmless.
	data := t.TempDir()
	if err := makeDir(data); err != nil {
		t.Fatal(err)
	}
	if err := vfs.WriteJSON(vfs.OS(), filepath.Join(data, clusterDir, hintsFile), Hints{}); err != nil {
		t.Fatal(err)
	}

	if _, err := Init(t.Context(), Options{Data: data, Name: "a", Peer: "127.0.0.1:1"}); err != nil {
		t.Error(err)
	}
}

// TestDataDir checks that an unwritable directory is reported before the cluster is contacted.
func TestDataDir(t *testing.T) {
	file := filepath.Join(t.TempDir(), "file")
	if err := os.WriteFile(file, nil, 0o600); err != nil {
		t.Fatal(err)
	}

	_, _, token := initial(t)
	dir, _, _ := initial(t)
	asked := member(t, dir, func(context.Context, *Request) (*Response, error) {
		t.Error("the cluster was asked although the data directory is unwritable")
		return nil, errors.New("asked")
	})

	for _, data := range []string{file, "/proc/1"} {
		_, err := Join(t.Context(), asked, token, Options{Data: data, Name: "b", Peer: "127.0.0.1:2"})
		if err == nil || !strings.Contains(err.Error(), data) {
			t.Errorf("got %v, want an error that names %s", err, data)
		}
	}
}

func TestCheckRole(t *testing.T) {
	for _, tt := range []struct {
		wants, token cluster.Role
		ok           bool
	}{
		{"", cluster.RoleData, true},
		{"", cluster.RoleWitness, true},
		{cluster.RoleWitness, cluster.RoleWitness, true},
		{cluster.RoleWitness, cluster.RoleData, false},
		{cluster.RoleData, cluster.RoleWitness, false},
	} {
		r := Request{Role: tt.wants}
		if err := r.CheckRole(tt.token); (err == nil) != tt.ok {
			t.Errorf("a machine that is to be %q, with a token for %q: got %v, want ok=%v",
				tt.wants, tt.token, err, tt.ok)
		}
	}
}

// TestLargeRequest checks that the size of an unauthenticated request is limited before it is
// processed.
func TestLargeRequest(t *testing.T) {
	asked := 0
	srv := httptest.NewServer(Handler(func(context.Context, *Request) (*Response, error) {
		asked++
		return nil, errors.New("no")
	}))
	defer srv.Close()

	for _, bytes := range []int{1000, 100_000} {
		body := fmt.Sprintf(`{"release":%q}`, strings.Repeat("x", bytes))
		resp, err := http.Post(srv.URL+Path, "application/json", strings.NewReader(body))
		if err != nil {
			t.Fatal(err)
		}
		resp.Body.Close()
	}

	if asked != 1 {
		t.Errorf("%d requests were processed, want only the small one", asked)
	}
}
