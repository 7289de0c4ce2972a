package cli

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/cluster/join"
	"holdfast/internal/network/identity"
	"holdfast/internal/network/link"
	"holdfast/internal/raft/durable"
)

// port serves f on a port as a node does, with the API for certificate holders and the join
// service.
func (f *fakeNode) port() string {
	f.t.Helper()
	return f.portOf(1)
}

// portOf is like port, but uses the certificate of the given node.
func (f *fakeNode) portOf(number uint64) string {
	f.t.Helper()
	key, err := identity.NewKey()
	if err != nil {
		f.t.Fatal(err)
	}
	request, err := identity.NewRequest(key, "a")
	if err != nil {
		f.t.Fatal(err)
	}
	cert, err := f.ca.SignNode(request, identity.NodeInfo{Number: number, Name: "a"}, time.Now())
	if err != nil {
		f.t.Fatal(err)
	}
	creds, err := identity.NewCredentials(cert, key, f.ca.CertificatePEM())
	if err != nil {
		f.t.Fatal(err)
	}

	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		f.t.Fatal(err)
	}
	log := slog.New(slog.DiscardHandler)
	mux := link.Listen(listener, creds, link.Options{Logger: log})
	apiListener := mux.Listener(link.ProtoAPI)
	joinListener := mux.Listener(link.ProtoJoin)

	ctx, cancel := context.WithCancel(context.Background())
	joiners := &http.Server{Handler: join.Handler(f.admit), ErrorLog: slog.NewLogLogger(log.Handler(), slog.LevelDebug)}
	done := make(chan error, 3)
	go func() { done <- mux.Serve(ctx) }()
	go func() {
		done <- apiserver.Serve(ctx, apiListener, f.routes(), func(c net.Conn) apiserver.Caller {
			return apiserver.Caller{Name: c.(*link.Conn).Peer().Name, Party: cluster.PartyAdmin}
		}, log)
	}()
	go func() { done <- joiners.Serve(joinListener) }()

	f.t.Cleanup(func() {
		cancel()
		joiners.Close()
		for range cap(done) {
			// The port may be closed before the servers on it have stopped.
			err := <-done
			closed := errors.Is(err, http.ErrServerClosed) || errors.Is(err, net.ErrClosed)
			if err != nil && !closed {
				f.t.Error(err)
			}
		}
	})
	return listener.Addr().String()
}

// admit admits a joining machine.
func (f *fakeNode) admit(_ context.Context, request *join.Request) (*join.Response, error) {
	token, err := identity.ParseToken(request.Token)
	if err != nil {
		return nil, err
	}
	if t := f.machine.State().Token(token.ID); t != nil {
		if err := request.CheckRole(t.Role); err != nil {
			return nil, err
		}
	}

	node := cluster.Node{
		Name:       request.Name,
		Peer:       request.Peer,
		Zone:       request.Zone,
		Release:    request.Release,
		MaxVersion: request.MaxVersion,
	}
	res := f.apply(request.Name, cluster.Command{
		AddNode: &cluster.AddNode{Token: token.ID, Hash: token.Hash(), Node: node},
	})
	if err := res.Err(); err != nil {
		return nil, err
	}

	cert, err := f.ca.SignNode([]byte(request.CSR), identity.NodeInfo{Number: res.Number, Name: request.Name},
		time.Now())
	if err != nil {
		return nil, err
	}
	resp := &join.Response{
		Number:      res.Number,
		Role:        f.machine.State().NodeNamed(request.Name).Role,
		ClusterID:   "abcdefgh",
		ClusterName: "office",
		Certificate: string(cert),
		CA:          string(f.ca.CertificatePEM()),
	}
	if resp.Role == cluster.RoleData {
		resp.ClusterKey = make([]byte, identity.ClusterKeyBytes)
	}
	return resp, nil
}

// lastToken returns the ID of the newest token.
func (f *fakeNode) lastToken() string {
	tokens := f.machine.State().Tokens
	return tokens[len(tokens)-1].ID
}

// TestRemoteNode creates a certificate and uses it to talk to a node over the network.
func TestRemoteNode(t *testing.T) {
	fake := newFake(t)
	session := newSession(fake)
	file := filepath.Join(t.TempDir(), "alice.pem")

	_, bundle, errOut := run("--data", session.dir, "cert", "create", "alice")
	mentions(t, bundle, "PRIVATE KEY")
	mentions(t, errOut, "holdfast cert revoke 1f2e3d")

	session.run(ExitOK, "cert", "create", "alice", "--out", file)
	session.run(ExitFailed, "cert", "create", "alice", "--out", file) // an existing file is not overwritten
	session.run(ExitUsage, "cert", "create", "a/b")
	session.run(ExitOK, "cert", "create", "alice", "-o", "json", "--out", file+"2")
	info, err := os.Stat(file)
	if err != nil {
		t.Error(err)
	} else if info.Mode().Perm() != 0o600 {
		t.Errorf("the certificate file: got mode %v, want 0600", info.Mode())
	}

	address := fake.port()
	for _, bundleFile := range []string{file, file + "2"} {
		code, out, errOut := run("--node", address, "--cert", bundleFile, "node", "list")
		if code != ExitOK || !strings.Contains(out, "10.0.0.13:7420") {
			t.Errorf("node list: want success and 10.0.0.13:7420, got exit code %d and:\n%s%s", code, out, errOut)
		}
	}

	t.Setenv("HOLDFAST_CERT", file)
	if code, _, errOut := run("--node", address, "node", "maintenance", "on"); code != ExitOK {
		t.Errorf("with HOLDFAST_CERT: got exit code %d, want 0: %s", code, errOut)
	}
	if events := fake.machine.State().Events; events[len(events)-1].By != "alice" {
		t.Errorf("the last event is by %q, want alice", events[len(events)-1].By)
	}

	code, _, errOut := run("--node", fake.portOf(3|durable.WitnessBit), "status")
	if code != ExitFailed || !strings.Contains(errOut, "specify a data node") {
		t.Errorf(`asking a witness: got exit code %d and %q, want %d and "specify a data node"`,
			code, errOut, ExitFailed)
	}

	// A certificate of another cluster is refused.
	other := newSession(newFake(t))
	other.run(ExitOK, "cert", "create", "bob", "--out", file+"3")
	code, out, errOut := run("--node", address, "--cert", file+"3", "status")
	if code != ExitFailed || !strings.Contains(errOut, "certificate") {
		t.Errorf("want another cluster's certificate refused, got exit code %d and:\n%s%s", code, out, errOut)
	}

	fake.must(cluster.Command{
		AddCertificate: &cluster.Certificate{Serial: "1f2e3d", Name: "alice", Expires: began.AddDate(100, 0, 0)},
	})
	session.run(ExitOK, "cert", "revoke", "1F:2E:3D", "--why", "lost laptop")
	if !fake.machine.State().IsRevoked(0, "1f2e3d") {
		t.Error("the certificate is still valid, want it revoked")
	}
	session.run(ExitUsage, "cert", "revoke", "alice")
	session.run(ExitAttention, "cert", "revoke", "1f2e3e") // a digit is wrong

	golden(t, "cert.txt", session.text.String())
}

// TestCertificates lists certificates, and revokes a certificate that was used to issue others.
func TestCertificates(t *testing.T) {
	fake := newFake(t, "a")
	session := newSession(fake)
	session.run(ExitOK, "cert", "list")

	made := func(by, serial, name, issuer string) {
		t.Helper()
		cert := &cluster.Certificate{
			Serial:   serial,
			Name:     name,
			Issuer:   issuer,
			SignedBy: "a",
			Expires:  began.AddDate(100, 0, 0),
		}
		if r := fake.apply(by, cluster.Command{AddCertificate: cert}); r.Err() != nil {
			t.Fatalf("adding the certificate of %s: got %v, want success", name, r.Err())
		}
	}
	made("root", "1f2e3d", "alice", "")
	made("administrator alice", "2f2e3d", "ci", "1f2e3d")
	made("administrator ci", "3f2e3d", "evil", "2f2e3d")
	made("root", "4f2e3d", "bob", "")

	session.run(ExitOK, "cert", "list")
	session.run(ExitOK, "cert", "revoke", "1f2e3d", "--why", "lost laptop")
	session.run(ExitOK, "cert", "list")
	session.run(ExitOK, "cert", "list", "-o", "json")
	golden(t, "certificates.txt", session.text.String())
}

// TestJoin joins machines as a data node and as a witness.
func TestJoin(t *testing.T) {
	fake := newFake(t)
	session := newSession(fake)
	address := fake.port()
	token := func(role cluster.Role) string {
		fake.mu.Lock()
		fake.now = time.Now()
		fake.mu.Unlock()
		res, err := fake.Token(t.Context(), "test", api.TokenRequest{Role: string(role), Lifetime: time.Hour})
		if err != nil {
			t.Fatal(err)
		}
		return res.Token
	}

	for _, tt := range []struct {
		name  string
		token string
		in    string
		args  []string
		code  int
		want  string
	}{
		{
			"data", "", token(cluster.RoleData),
			[]string{"--token", "-", "--peer", "127.0.0.20:7430", "--zone", "rack2"}, ExitOK,
			"node data of cluster office, a data node",
		},
		{"file", token(cluster.RoleData), "", []string{"--peer", "127.0.0.21:7420"}, ExitOK, "holdfast serve --data "},
		{
			"witness", "", token(cluster.RoleWitness),
			[]string{"--token", "-", "--witness", "--peer", "127.0.0.22:7420"}, ExitOK, "a witness node",
		},
		{
			"wrong", "", token(cluster.RoleData), []string{"--token", "-", "--witness", "--peer", "127.0.0.23:7420"},
			ExitFailed, "nothing was changed",
		},
		{"used", "", "", []string{"--token", "-", "--peer", "127.0.0.24:7420"}, ExitFailed, "unknown token"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			dir := t.TempDir()
			if tt.token != "" {
				file := filepath.Join(t.TempDir(), "token")
				if err := os.WriteFile(file, []byte(tt.token+"\n"), 0o600); err != nil {
					t.Fatal(err)
				}
				tt.args = append(tt.args, "--token", file)
			}
			if tt.name == "used" {
				tt.in = token(cluster.RoleData)
				remove := cluster.Command{RemoveToken: &cluster.RemoveToken{ID: fake.lastToken()}}
				if res := fake.apply("test", remove); res.Err() != nil {
					t.Fatalf("removing the token: got %v, want success", res.Err())
				}
			}

			args := append([]string{"join", address, "--data", dir, "--name", tt.name}, tt.args...)
			code, out, errOut := runWith(strings.NewReader(tt.in+"\nmore"), args...)
			if code != tt.code || !strings.Contains(out+errOut, tt.want) {
				t.Errorf("got exit code %d, %s%s\nwant %d and %q", code, out, errOut, tt.code, tt.want)
			}

			_, err := identity.Load(identity.Dir(dir))
			admitted := fake.machine.State().NodeNamed(tt.name) != nil
			if (err == nil) != admitted {
				t.Errorf("loading the identity: got error %v, want an identity: %t", err, admitted)
			}
		})
	}

	session.run(ExitOK, "node", "list")
}

func TestInit(t *testing.T) {
	dir := t.TempDir()
	session := &session{ctx: t.Context(), t: t, dir: dir}
	session.run(ExitOK, "init", "--cluster", "office", "--name", "a", "--peer", "127.0.0.11:7430", "--zone", "rack1",
		"--tick", "30ms")
	session.run(ExitFailed, "init")
	golden(t, "init.txt", session.text.String())

	first, err := join.PendingInit(dir)
	if err != nil || first.Name != "office" || first.Node.Zone != "rack1" ||
		first.Timing.Tick != config.Duration(30*time.Millisecond) || first.Node.Release != "v1.2.3" {
		t.Errorf("got %+v and error %v; want cluster office, zone rack1, tick 30ms, release v1.2.3", first, err)
	}
}

// TestService starts the node through systemd.
func TestService(t *testing.T) {
	fake := newFake(t)
	dir := fake.serve()
	file := filepath.Join(t.TempDir(), "holdfast.yaml")
	if err := os.WriteFile(file, []byte("data: "+dir+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}

	var calls []string
	var out strings.Builder
	opts := &options{
		release:       "v1",
		in:            strings.NewReader(""),
		out:           &out,
		errOut:        &out,
		progressDelay: time.Hour,
		pollInterval:  time.Millisecond,
		localFile:     file,
	}
	opts.machine.systemctl = func(_ context.Context, args ...string) (string, error) {
		calls = append(calls, strings.Join(args, " "))
		if args[0] == "show" {
			return "loaded", nil
		}
		return "", nil
	}

	code := execute(t.Context(), opts, []string{"init", "--name", "a", "--peer", "127.0.0.11"})
	if code != ExitOK || !strings.Contains(out.String(), "the node is responding") {
		t.Errorf("init: want success and a responding node, got exit code %d and:\n%s", code, out.String())
	}

	want := "show --property=LoadState --value holdfast.service; enable holdfast.service; restart holdfast.service"
	if got := strings.Join(calls, "; "); got != want {
		t.Errorf("systemctl %s, want %s", got, want)
	}
	if strings.Contains(out.String(), "holdfast serve") {
		t.Errorf("want no advice to run `holdfast serve`, got:\n%s", out.String())
	}
}
