package driver

import (
	"context"
	"encoding/base32"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"holdfast/client"
	"holdfast/client/api"
	"holdfast/csi/internal/backend"
	"holdfast/csi/internal/relay"
	"holdfast/internal/wire/nfsclient"
	"holdfast/test/seed"
)

// binary is the path of holdfast.
var binary = os.Getenv("LAB_HOLDFAST")

func TestMain(m *testing.M) {
	if binary == "" {
		dir := must(os.MkdirTemp("", "holdfast-csi-"))
		defer os.RemoveAll(dir)
		binary = filepath.Join(dir, "holdfast")
		build := exec.Command("go", "-C", "../../..", "build", "-ldflags", "-s -w", "-o", binary, "./cmd/holdfast")
		build.Env = append(os.Environ(), "CGO_ENABLED=0")
		build.Stderr = os.Stderr
		check(build.Run())
	}
	m.Run()
}

// must and check are for steps whose failure is not the subject of a test.
func must[T any](v T, err error) T {
	check(err)
	return v
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

// fixture is a cluster of real processes that run as in the Helm chart, with a relay and a
// controller.
type fixture struct {
	*Controller
	t        testing.TB
	ctx      context.Context
	dir, net string
	config   backend.Config
	nodes    []*exec.Cmd
	relay    netip.AddrPort
	log      *slog.Logger
}

func newFixture(t testing.TB, nodes int) *fixture {
	ctx, cancel := context.WithTimeout(t.Context(), 4*time.Minute)
	t.Cleanup(cancel)
	ln := must(net.Listen("tcp", "127.0.0.1:0"))
	f := &fixture{t: t, ctx: ctx, dir: t.TempDir(), nodes: make([]*exec.Cmd, nodes), relay: netip.MustParseAddrPort(ln.Addr().String()), log: slog.New(slog.DiscardHandler)}
	f.net = fmt.Sprintf("127.%d.%d.", f.relay.Port()>>8, f.relay.Port()&0xff) // as unique as the port
	f.config = backend.Config{Volume: "main", TokenFile: f.file("token", "holdfast_csi_"+f.text()), CAFile: filepath.Join(f.data(0), "identity", "ca.crt")}
	f.file("secret", f.text())
	f.file("cluster.yaml", fmt.Sprintf("volumes: [{name: main, copies: %d, size: 1GiB, reserve: 64MiB, address: {kind: listen}, listen: '%s200:12049', exports: []}]", nodes, f.net))
	for i := range nodes {
		f.config.Nodes = append(f.config.Nodes, fmt.Sprint(f.net, 201+i))
	}
	for i := range nodes {
		f.start(i)
		t.Cleanup(func() {
			f.kill(i)
			if t.Failed() {
				t.Logf("log of n%d:\n%s", i, must(os.ReadFile(f.data(i)+".log")))
			}
		})
	}
	var cluster *backend.Cluster
	f.eventually(func() (err error) { cluster, err = backend.Open(f.config); return err })
	t.Cleanup(cluster.Close)
	f.Controller = NewController(cluster)
	f.awaitHealthy()
	r := relay.New(cluster.Tunnels(), f.log)
	r.Unprivileged = true
	f.background(func(ctx context.Context) error { return r.Serve(ctx, ln) })
	return f
}

func (f *fixture) background(run func(context.Context) error) {
	var running sync.WaitGroup
	running.Go(func() { check(run(f.ctx)) })
	f.t.Cleanup(running.Wait)
}

func (f *fixture) file(name, text string) string {
	path := filepath.Join(f.dir, name)
	check(os.WriteFile(path, []byte(text), 0o600))
	return path
}

// text returns a new secret or name.
func (f *fixture) text() string { return base32.StdEncoding.EncodeToString(seed.Bytes(f.t, 30)) }

func (f *fixture) data(node int) string { return filepath.Join(f.dir, fmt.Sprint("n", node)) }

func (f *fixture) start(node int) {
	cmd := exec.Command(binary, "node", "form", "--serve", "--data", f.data(node), "--name", fmt.Sprint("n", node), "--tick", "50ms",
		"--secret-file", "secret", "--initial", "cluster.yaml", "--provisioner-token", "token")
	for i, host := range f.config.Nodes {
		cmd.Args = append(cmd.Args, fmt.Sprintf("n%d=%s:7430", i, host), fmt.Sprint("--replace=n", i))
	}
	log := must(os.OpenFile(f.data(node)+".log", os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600))
	defer log.Close()
	cmd.Dir = f.dir
	cmd.Stderr = log
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	check(cmd.Start())
	f.nodes[node] = cmd
}

func (f *fixture) kill(node int) {
	_ = f.nodes[node].Process.Kill() // it may be dead already
	_ = f.nodes[node].Wait()
}

func (f *fixture) admin() *client.Client {
	c := client.Local(f.data(0))
	f.t.Cleanup(c.Close)
	return c
}

func (f *fixture) holdfast(args ...string) string {
	f.t.Helper()
	out, err := exec.CommandContext(f.ctx, binary, append(args, "--data", f.data(0))...).CombinedOutput()
	if err != nil {
		f.t.Fatalf("holdfast %v: %v\n%s", args, err, out)
	}
	return string(out)
}

func (f *fixture) eventually(try func() error) {
	f.t.Helper()
	for err := try(); err != nil; err = try() {
		select {
		case <-time.After(50 * time.Millisecond):
		case <-f.ctx.Done():
			f.t.Fatal(err)
		}
	}
}

// awaitHealthy waits until all copies are in sync and the token works, and returns the leader.
func (f *fixture) awaitHealthy() (leader int) {
	f.t.Helper()
	admin := f.admin()
	f.eventually(func() error {
		h, err := call(f.ctx, f.Controller, func(ctx context.Context, v volume) (api.Health, error) { return v.api.Health(ctx, v.name) })
		if err != nil || h.Complete < len(f.nodes) {
			return fmt.Errorf("%+v, %v", h, err)
		}
		s, err := admin.Status(f.ctx, true)
		if err != nil || len(s.Volumes) == 0 {
			return fmt.Errorf("no volume: %v", err)
		}
		leader, err = strconv.Atoi(strings.TrimPrefix(s.Volumes[0].Leader, "n"))
		return err
	})
	return leader
}

func (f *fixture) mountAt(address, id string) (nfsclient.Client, error) {
	c, err := nfsclient.Mount(f.ctx, nfsclient.Config{Address: address, Export: id, Version: "4.1", Name: f.text(), ReplyTimeout: time.Hour, Log: f.log})
	if err == nil {
		f.t.Cleanup(func() { _ = c.Close(f.ctx) })
	}
	return c, err
}

// open opens the file of a claim through the relay.
func (f *fixture) open(id string) nfsclient.File {
	c := must(f.mountAt(f.relay.String(), id))
	return must(c.Open(f.ctx, c.Root(), "file", nfsclient.OpenOptions{Create: nfsclient.Unchecked}))
}

func (f *fixture) write(file nfsclient.File, text string, at uint64) error {
	return file.Write(f.ctx, []byte(text), at)
}

func (f *fixture) wantContent(id, want string) {
	f.t.Helper()
	b := make([]byte, len(want))
	if _, _, err := f.open(id).Read(f.ctx, b, 0); err != nil || string(b) != want {
		f.t.Errorf("%s starts with %q, want %q: %v", id, b, want, err)
	}
}

// wantEmpty checks that the volume has no datasets, and so no snapshots.
func (f *fixture) wantEmpty() {
	f.t.Helper()
	if left := must(f.admin().Datasets(f.ctx, "main", api.DatasetOptions{Path: "/claims", Below: true})); len(left) > 0 {
		f.t.Errorf("left over: %+v", left)
	}
}

func wantCode(t testing.TB, err error, code codes.Code, text string) {
	t.Helper()
	if status.Code(err) != code || !strings.Contains(fmt.Sprint(err), text) {
		t.Errorf("got %v, want %v with %q", err, code, text)
	}
}

func shared(options ...string) *csi.VolumeCapability {
	return &csi.VolumeCapability{
		AccessType: &csi.VolumeCapability_Mount{Mount: &csi.VolumeCapability_MountVolume{MountFlags: options}},
		AccessMode: &csi.VolumeCapability_AccessMode{Mode: csi.VolumeCapability_AccessMode_MULTI_NODE_MULTI_WRITER},
	}
}

// request returns the request for a claim. source is the ID of a claim or a snapshot, or "".
func request(name string, mib int64, source string) *csi.CreateVolumeRequest {
	req := &csi.CreateVolumeRequest{Name: name, CapacityRange: &csi.CapacityRange{RequiredBytes: mib << 20}, VolumeCapabilities: []*csi.VolumeCapability{shared()}}
	if _, ok := parseSnapshotID(source); ok {
		req.VolumeContentSource = &csi.VolumeContentSource{Type: &csi.VolumeContentSource_Snapshot{Snapshot: &csi.VolumeContentSource_SnapshotSource{SnapshotId: source}}}
	} else if source != "" {
		req.VolumeContentSource = &csi.VolumeContentSource{Type: &csi.VolumeContentSource_Volume{Volume: &csi.VolumeContentSource_VolumeSource{VolumeId: source}}}
	}
	return req
}

func (f *fixture) create(name string, mib int64, source string) string {
	return must(f.CreateVolume(f.ctx, request(name, mib, source))).GetVolume().GetVolumeId()
}

func (f *fixture) remove(ids ...string) {
	for _, id := range ids {
		must(f.DeleteVolume(f.ctx, &csi.DeleteVolumeRequest{VolumeId: id}))
	}
}

func (f *fixture) snapshot(id, name string) string {
	return must(f.CreateSnapshot(f.ctx, &csi.CreateSnapshotRequest{SourceVolumeId: id, Name: name})).GetSnapshot().GetSnapshotId()
}

// userMounter is a Mounter for machines without root. It mounts with the user-space client.
type userMounter struct {
	*fixture
	table sync.Map
}

func (m *userMounter) Mount(source, target string, flags uintptr, _ string) error {
	_, id, _ := strings.Cut(source, ":")
	if _, err := m.mountAt(m.relay.String(), id); err != nil {
		return syscall.ENOENT
	}
	if _, twice := m.table.LoadOrStore(target, &Mount{source, flags&syscall.MS_RDONLY != 0}); twice {
		m.t.Errorf("%s was mounted twice", target)
	}
	return nil
}

func (m *userMounter) Unmount(target string) error {
	if _, ok := m.table.LoadAndDelete(target); !ok {
		return syscall.EINVAL
	}
	return nil
}

func (m *userMounter) Mounted(target string) (*Mount, error) {
	found, _ := m.table.Load(target)
	mount, _ := found.(*Mount)
	return mount, nil
}
