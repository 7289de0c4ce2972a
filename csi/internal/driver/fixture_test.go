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
		defer func() { _ = os.RemoveAll(dir) }() // a leftover does not affect the result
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

	listener := must(net.Listen("tcp", "127.0.0.1:0"))
	fixture := &fixture{
		t:     t,
		ctx:   ctx,
		dir:   t.TempDir(),
		nodes: make([]*exec.Cmd, nodes),
		relay: netip.MustParseAddrPort(listener.Addr().String()),
		log:   slog.New(slog.DiscardHandler),
	}
	// The nodes' loopback network is made of the relay's port, which no other fixture has.
	port := fixture.relay.Port()
	fixture.net = fmt.Sprintf("127.%d.%d.", port>>8, port&0xff)
	fixture.config = backend.Config{
		Volume:    "main",
		TokenFile: fixture.file("token", "holdfast_csi_"+fixture.text()),
		CAFile:    filepath.Join(fixture.data(0), "identity", "ca.crt"),
	}

	fixture.file("secret", fixture.text())
	fixture.file(
		"cluster.yaml", fmt.Sprintf("volumes: [{name: main, copies: %d, size: 1GiB, reserve: 64MiB, address: {kind: "+
			"listen}, listen: '%s200:12049', exports: []}]", nodes, fixture.net))
	for i := range nodes {
		fixture.config.Nodes = append(fixture.config.Nodes, fmt.Sprint(fixture.net, 201+i))
	}

	for i := range nodes {
		fixture.start(i)
		t.Cleanup(func() {
			fixture.kill(i)
			if t.Failed() {
				t.Logf("log of n%d:\n%s", i, must(os.ReadFile(fixture.data(i)+".log")))
			}
		})
	}

	var cluster *backend.Cluster
	fixture.eventually(func() (err error) {
		cluster, err = backend.Open(fixture.config)
		return err
	})
	t.Cleanup(cluster.Close)
	fixture.Controller = NewController(cluster)
	fixture.awaitHealthy()

	server := relay.New(cluster.Tunnels(), fixture.log)
	server.Unprivileged = true
	fixture.background(func(ctx context.Context) error { return server.Serve(ctx, listener) })
	return fixture
}

func (f *fixture) background(run func(context.Context) error) {
	var running sync.WaitGroup
	running.Go(func() { check(run(f.ctx)) })
	f.t.Cleanup(running.Wait)
}

// file writes a file in the fixture's directory, and returns its path.
func (f *fixture) file(name, text string) string {
	path := filepath.Join(f.dir, name)
	check(os.WriteFile(path, []byte(text), 0o600))
	return path
}

// text returns a new secret or name.
func (f *fixture) text() string { return base32.StdEncoding.EncodeToString(seed.Bytes(f.t, 30)) }

func (f *fixture) data(node int) string { return filepath.Join(f.dir, fmt.Sprint("n", node)) }

func (f *fixture) start(node int) {
	cmd := exec.Command(binary, "node", "form", "--serve", "--data", f.data(node), "--name", fmt.Sprint("n", node),
		"--tick", "50ms",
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

// eventually repeats try until it succeeds. The test stops if the fixture's time runs out first.
func (f *fixture) eventually(try func() error) {
	f.t.Helper()
	for err := try(); err != nil; err = try() {
		select {
		case <-time.After(50 * time.Millisecond):
		case <-f.ctx.Done():
			f.t.Fatalf("timed out waiting for success; the last attempt gave: %v", err)
		}
	}
}

// awaitHealthy waits until all copies are in sync and the token works, and returns the leader.
func (f *fixture) awaitHealthy() (leader int) {
	f.t.Helper()
	admin := f.admin()
	f.eventually(func() error {
		health, err := onAnyNode(f.ctx, f.Controller, func(ctx context.Context, v volume) (api.Health, error) {
			return v.api.Health(ctx, v.name)
		})
		if err != nil || health.Complete < len(f.nodes) {
			return fmt.Errorf("health: got %+v, %v; want %d complete copies", health, err, len(f.nodes))
		}

		cluster, err := admin.Status(f.ctx, true /* local */)
		if err != nil || len(cluster.Volumes) == 0 {
			return fmt.Errorf("no volume: %v", err)
		}
		leader, err = strconv.Atoi(strings.TrimPrefix(cluster.Volumes[0].Leader, "n"))
		return err
	})
	return leader
}

func (f *fixture) mountAt(address, id string) (nfsclient.Client, error) {
	mount, err := nfsclient.Mount(f.ctx, nfsclient.Config{
		Address:      address,
		Export:       id,
		Version:      "4.1",
		Name:         f.text(),
		ReplyTimeout: time.Hour,
		Log:          f.log,
	})
	if err == nil {
		f.t.Cleanup(func() { _ = mount.Close(f.ctx) })
	}
	return mount, err
}

// open opens the file of a claim through the relay.
func (f *fixture) open(id string) nfsclient.File {
	c := must(f.mountAt(f.relay.String(), id))
	return must(c.Open(f.ctx, c.Root(), "file", nfsclient.OpenOptions{Create: nfsclient.Unchecked}))
}

func (f *fixture) write(file nfsclient.File, text string, offset uint64) error {
	return file.Write(f.ctx, []byte(text), offset)
}

func (f *fixture) wantContent(id, want string) {
	f.t.Helper()
	got := make([]byte, len(want))
	if _, _, err := f.open(id).Read(f.ctx, got, 0); err != nil || string(got) != want {
		f.t.Errorf("%s starts with %q, want %q: %v", id, got, want, err)
	}
}

// wantEmpty checks that the volume has no datasets, and so no snapshots.
func (f *fixture) wantEmpty() {
	f.t.Helper()
	left := must(f.admin().Datasets(f.ctx, "main", api.DatasetOptions{Path: "/claims", Below: true}))
	if len(left) > 0 {
		f.t.Errorf("datasets at the end: got %+v, want none", left)
	}
}

func wantCode(t testing.TB, err error, code codes.Code, text string) {
	t.Helper()
	if status.Code(err) != code || !strings.Contains(fmt.Sprint(err), text) {
		t.Errorf("got %v, want %v with %q", err, code, text)
	}
}

// shared returns the capability of a mount to which many nodes write.
func shared(options ...string) *csi.VolumeCapability {
	return &csi.VolumeCapability{
		AccessType: &csi.VolumeCapability_Mount{Mount: &csi.VolumeCapability_MountVolume{MountFlags: options}},
		AccessMode: &csi.VolumeCapability_AccessMode{Mode: csi.VolumeCapability_AccessMode_MULTI_NODE_MULTI_WRITER},
	}
}

// request returns the request for a claim. source is the ID of a claim or a snapshot, or "".
func request(name string, mib int64, source string) *csi.CreateVolumeRequest {
	req := &csi.CreateVolumeRequest{
		Name:               name,
		CapacityRange:      &csi.CapacityRange{RequiredBytes: mib << 20},
		VolumeCapabilities: []*csi.VolumeCapability{shared()},
	}

	if _, ok := parseSnapshotID(source); ok {
		req.VolumeContentSource = &csi.VolumeContentSource{
			Type: &csi.VolumeContentSource_Snapshot{
				Snapshot: &csi.VolumeContentSource_SnapshotSource{SnapshotId: source},
			},
		}
	} else if source != "" {
		req.VolumeContentSource = &csi.VolumeContentSource{
			Type: &csi.VolumeContentSource_Volume{Volume: &csi.VolumeContentSource_VolumeSource{VolumeId: source}},
		}
	}
	return req
}

// expansion returns the request to enlarge a claim to size bytes.
func expansion(id string, size int64) *csi.ControllerExpandVolumeRequest {
	return &csi.ControllerExpandVolumeRequest{VolumeId: id, CapacityRange: &csi.CapacityRange{RequiredBytes: size}}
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
	resp := must(f.CreateSnapshot(f.ctx, &csi.CreateSnapshotRequest{SourceVolumeId: id, Name: name}))
	return resp.GetSnapshot().GetSnapshotId()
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

	mount := &Mount{Source: source, ReadOnly: flags&syscall.MS_RDONLY != 0}
	if _, twice := m.table.LoadOrStore(target, mount); twice {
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
