package driver

import (
	"context"
	"flag"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"github.com/kubernetes-csi/csi-test/v5/pkg/sanity"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"holdfast/client"
	"holdfast/client/api"
	"holdfast/csi/internal/backend"
	"holdfast/internal/wire/nfsclient"
)

var kernel = flag.Bool("kernel", false, "let csi-sanity mount with this machine's NFS client, as `./dev test-long kubernetes` does in a guest")

// TestSanity runs the conformance suite of the Kubernetes project.
func TestSanity(t *testing.T) {
	t.Parallel()
	f := newFixture(t, 1)
	var m Mounter = &userMounter{fixture: f}
	if *kernel {
		m = Kernel{}
	}
	s := &Server{Name: "csi.holdfast", Version: "test", Socket: filepath.Join(f.dir, "csi.sock"), Controller: f.Controller, Node: NewNode("test", f.relay, m), Log: f.log}
	f.background(s.Serve)
	config := sanity.NewTestConfig()
	config.Address, config.TargetPath, config.StagingPath = "unix://"+s.Socket, filepath.Join(f.dir, "target"), filepath.Join(f.dir, "staging")
	config.TestVolumeSize = 16 << 20
	config.TestVolumeExpandSize = 32 << 20
	sanity.Test(t, config)
	f.wantEmpty()
}

func TestClaims(t *testing.T) {
	t.Parallel()
	f := newFixture(t, 1)
	for name, test := range map[string]func(*fixture){
		"a full claim is cloned and expanded": testFullClaim,
		"snapshots outlive their claim":       testOrphanedSnapshots,
		"an interrupted clone is completed":   testInterruptedClone,
		"administrators' changes are safe":    testAdministrators,
		"only the token gives access":         testAccess,
	} {
		t.Run(name, func(t *testing.T) {
			sub := *f
			sub.t = t
			test(&sub)
			sub.wantEmpty()
		})
	}
}

func testFullClaim(f *fixture) {
	id := f.create("full", 2, "")
	file := f.open(id)
	block := strings.Repeat("data", 16<<10)
	size := uint64(0)
	for ; size < 4<<20 && f.write(file, block, size) == nil; size += uint64(len(block)) {
	}
	if size < 1900<<10 || size > 2<<20 {
		f.t.Errorf("a claim of 2 MiB took %d bytes", size)
	}
	_, err := f.CreateVolume(f.ctx, request("small", 1, id))
	wantCode(f.t, err, codes.OutOfRange, "request at least")
	few := request("few", 2, id)
	few.Parameters = map[string]string{"files": "1"}
	_, err = f.CreateVolume(f.ctx, few)
	wantCode(f.t, err, codes.OutOfRange, "holds 2 files")
	limited := request("limited", 2, id)
	limited.Parameters = map[string]string{"opsPerSecond": "100", "bytesPerSecond": "5MiB", "burst": "3s", "audit": "changes"}
	made := must(f.CreateVolume(f.ctx, limited)).GetVolume().GetVolumeId()
	if got := must(f.admin().Export(f.ctx, "main", api.PathOptions{Path: made})).Export; got.Limit.String() != "ops=100,bytes=5MiB,burst=3s" || got.Audit != "changes" {
		f.t.Errorf("a clone has the limit %v and the audit log %q", got.Limit, got.Audit)
	}
	clone := f.create("clone", 2, id)
	f.wantContent(clone, "data")
	if f.write(f.open(clone), block, size) == nil {
		f.t.Error("the clone has no quota")
	}
	if left := must(f.admin().Snapshots(f.ctx, "main", api.SnapshotOptions{})); len(left) > 0 {
		f.t.Errorf("temporary snapshots remain: %+v", left)
	}
	_, err = f.ControllerExpandVolume(f.ctx, &csi.ControllerExpandVolumeRequest{VolumeId: id, CapacityRange: &csi.CapacityRange{RequiredBytes: 2 << 30}})
	wantCode(f.t, err, codes.ResourceExhausted, "enlarge the volume")
	must(f.ControllerExpandVolume(f.ctx, &csi.ControllerExpandVolumeRequest{VolumeId: id, CapacityRange: &csi.CapacityRange{RequiredBytes: 4 << 20}}))
	if err := f.write(file, block, size); err != nil {
		f.t.Errorf("after the expansion: %v", err)
	}
	f.remove(id, clone, made)
}

func testOrphanedSnapshots(f *fixture) {
	id := f.create("source", 1, "")
	check(f.write(f.open(id), "first", 0))
	first := f.snapshot(id, "first")
	check(f.write(f.open(id), "second", 0))
	second := f.snapshot(id, "second")
	f.remove(id, id)
	if _, err := f.mountAt(f.relay.String(), id); err == nil {
		f.t.Error("a deleted claim can be mounted")
	}
	_, err := f.CreateVolume(f.ctx, request("source", 1, first))
	wantCode(f.t, err, codes.AlreadyExists, "earlier claim")
	must(f.DeleteSnapshot(f.ctx, &csi.DeleteSnapshotRequest{SnapshotId: second}))
	restored := f.create("restored", 1, first)
	must(f.DeleteSnapshot(f.ctx, &csi.DeleteSnapshotRequest{SnapshotId: first}))
	f.wantContent(f.create("restored", 1, first), "first")
	f.remove(restored)
}

func testInterruptedClone(f *fixture) {
	id := f.create("original", 1, "")
	check(f.write(f.open(id), "data", 0))
	clone := f.create("copy", 1, id)
	must(f.admin().DeleteExport(f.ctx, "main", clone))
	f.wantContent(f.create("copy", 1, id), "data")
	must(f.admin().DeleteExport(f.ctx, "main", clone)) // as after an interrupted deletion
	f.remove(id, clone)
}

func testAdministrators(f *fixture) {
	admin := f.admin()
	spec := must(admin.Config(f.ctx)).Spec
	id := f.create("kept", 1, "")
	check(f.write(f.open(id), "data", 0))
	own := client.NewExport("/claims/own")
	own.Clients = []client.ExportClient{{Match: "*"}}
	spec.Volumes[0].Exports = []client.Export{own}
	must(admin.Apply(f.ctx, api.ApplyRequest{Base: must(admin.Config(f.ctx)).Revision, Spec: spec, Confirm: true}))
	_, err := f.DeleteVolume(f.ctx, &csi.DeleteVolumeRequest{VolumeId: own.Path})
	wantCode(f.t, err, codes.FailedPrecondition, "did not create")
	must(admin.DestroyExport(f.ctx, "main", own.Path))

	snapshot := f.snapshot(id, "last")
	saved := must(admin.Config(f.ctx)).Spec
	must(admin.DeleteExport(f.ctx, "main", id))
	must(f.DeleteSnapshot(f.ctx, &csi.DeleteSnapshotRequest{SnapshotId: snapshot}))
	must(admin.Apply(f.ctx, api.ApplyRequest{Base: must(admin.Config(f.ctx)).Revision, Spec: saved}))
	f.wantContent(id, "data")

	snapshot = f.snapshot(id, "rescue")
	f.remove(id)
	must(admin.Apply(f.ctx, api.ApplyRequest{Base: must(admin.Config(f.ctx)).Revision, Spec: saved}))
	must(f.DeleteSnapshot(f.ctx, &csi.DeleteSnapshotRequest{SnapshotId: snapshot}))
	f.wantContent(id, "data")
	f.remove(id)
}

func testAccess(f *fixture) {
	id := f.create("private", 1, "")
	if _, err := f.mountAt(f.net+"200:12049", id); err == nil || f.ctx.Err() != nil {
		f.t.Errorf("a mount without the relay: %v", err)
	}
	_, err := call(f.ctx, f.Controller, func(ctx context.Context, v volume) ([]api.Snapshot, error) {
		return v.api.CreateSnapshot(ctx, v.name, api.SnapshotRequest{LockedUntil: time.Now().Add(time.Hour)})
	})
	wantCode(f.t, err, codes.PermissionDenied, "cannot lock")
	f.remove(id)

	config := f.config
	config.TokenFile = f.file("other", must(f.admin().AddUser(f.ctx, api.UserRequest{Name: "other", Role: "provisioner", Volume: "main", Token: true})).Token)
	open := must(backend.Open(config)).Tunnels()[0]
	tunnel := must(open(f.ctx))
	defer tunnel.Close()
	must(f.admin().SetUser(f.ctx, "other", api.UserRequest{Role: "administrator"}))
	check(tunnel.SetDeadline(time.Now().Add(8 * time.Second))) // before any idle timeout
	if _, err := tunnel.Read(make([]byte, 1)); err == nil || os.IsTimeout(err) {
		f.t.Errorf("the tunnel has outlived its right: %v", err)
	}
	if _, err := open(f.ctx); api.HTTPStatus(err) != http.StatusForbidden {
		f.t.Errorf("the tunnel of another role: %v", err)
	}
}

// TestFailures loses leaders while a client writes and claims go through their whole lifetime. Each
// call is abandoned at later and later moments, and repeated by a new controller.
func TestFailures(t *testing.T) {
	t.Parallel()
	f := newFixture(t, 3)
	id := f.create("busy", 1, "")
	file := f.open(id)
	check(f.write(file, "data", 0))
	churning, stop := context.WithCancel(f.ctx)
	var churn sync.WaitGroup
	defer churn.Wait()
	defer stop()
	churn.Go(func() {
		for round := 0; churning.Err() == nil && !t.Failed(); round++ {
			f.lifetime(fmt.Sprint("r", round), id)
		}
	})
	for _, how := range []string{"killed", "frozen", "wiped"} {
		leader := f.awaitHealthy()
		if how == "frozen" { // its kernel keeps the tunnel alive, so only the successor can end it
			check(f.nodes[leader].Process.Signal(syscall.SIGSTOP))
		} else {
			f.kill(leader)
		}
		began := time.Now()
		if err := f.write(file, "data", 0); err != nil {
			t.Fatalf("leader %s: %v", how, err)
		}
		t.Logf("leader %s: outage %v", how, time.Since(began))
		f.kill(leader)
		f.eventually(func() error {
			h, err := f.ControllerGetVolumeHealth(f.ctx, &csi.ControllerGetVolumeHealthRequest{VolumeId: id})
			if !strings.Contains(h.String(), fmt.Sprint("not in sync: n", leader)) {
				return fmt.Errorf("health: %v, %v", h, err)
			}
			return nil
		})
		if how == "wiped" {
			f.file("token", "holdfast_csi_"+f.text()) // the others must accept it without this node
			insist(f, (*Controller).GetCapacity, nil)
			check(os.RemoveAll(f.data(leader)))
		}
		f.start(leader)
	}
	f.awaitHealthy()
	stop()
	churn.Wait()
	f.remove(id)
	f.wantEmpty()
	for i := range f.nodes {
		f.kill(i)
	}
	_, err := f.CreateVolume(f.ctx, request("late", 1, ""))
	wantCode(t, err, codes.Unavailable, "check `holdfast status`")
}

func (f *fixture) lifetime(name, source string) {
	id := insist(f, (*Controller).CreateVolume, request(name, 1, source)).GetVolume().GetVolumeId()
	insist(f, (*Controller).ControllerExpandVolume, &csi.ControllerExpandVolumeRequest{VolumeId: id, CapacityRange: &csi.CapacityRange{RequiredBytes: 2 << 20}})
	snapshot := insist(f, (*Controller).CreateSnapshot, &csi.CreateSnapshotRequest{SourceVolumeId: id, Name: name}).GetSnapshot().GetSnapshotId()
	insist(f, (*Controller).DeleteVolume, &csi.DeleteVolumeRequest{VolumeId: id})
	restored := insist(f, (*Controller).CreateVolume, request(name+"-restored", 1, snapshot)).GetVolume().GetVolumeId()
	insist(f, (*Controller).DeleteSnapshot, &csi.DeleteSnapshotRequest{SnapshotId: snapshot})
	if !f.t.Failed() {
		f.wantContent(restored, "data")
	}
	insist(f, (*Controller).DeleteVolume, &csi.DeleteVolumeRequest{VolumeId: restored})
}

// insist repeats a call for as long as the sidecars would consider it to be in progress.
func insist[Q, R any](f *fixture, method func(*Controller, context.Context, Q) (R, error), req Q) R {
	for timeout := time.Millisecond; ; timeout = min(timeout*3/2, 10*time.Second) {
		ctx, cancel := context.WithTimeout(f.ctx, timeout)
		resp, err := method(NewController(f.cluster), ctx, req)
		if err == nil {
			cancel()
			return resp
		}
		<-ctx.Done()
		cancel()
		if f.ctx.Err() != nil || !slices.Contains([]codes.Code{codes.Unavailable, codes.Aborted}, status.Code(err)) {
			f.t.Errorf("%T %[1]v: %v", req, err)
			return resp
		}
	}
}

func TestInvalidRequests(t *testing.T) {
	for _, tt := range []struct{ key, value, option, want string }{
		{key: "server", value: "x", want: "use only uid, gid"},
		{key: "uid", value: "-1", want: "write a number"},
		{key: "bytesPerSecond", value: "5Mi", want: "write a size"},
		{key: "mode", value: "0999", want: "octal mode"},
		{key: "clients", value: "10.0.0.0/8,", want: "write networks"},
		{key: "files", value: "5", option: "noatime,nfsvers=3", want: "NFS 4.2 or 4.1"},
		{key: "gid", value: "5", option: "port=2049", want: "remove the mount option port=2049"},
	} {
		req := request("x", 1, "")
		req.Parameters, req.VolumeCapabilities[0] = map[string]string{tt.key: tt.value}, shared(tt.option)
		_, err := exportFor(req)
		wantCode(t, err, codes.InvalidArgument, tt.want)
	}
}

// FuzzRequest checks that no request names a path outside claimsDir, or a mount without the relay.
func FuzzRequest(f *testing.F) {
	f.Add("pvc-1", "mode", "0770", "noatime,nconnect=4")
	f.Add("../a@b", "clients", "::/0", "ro,vers=4.1")
	f.Fuzz(func(t *testing.T, name, key, value, option string) {
		req := request(name, 1, "")
		req.Parameters, req.VolumeCapabilities[0] = map[string]string{key: value}, shared(option)
		e, err := exportFor(req)
		if err != nil {
			return
		}
		id := snapshotID{e.Path, snapshotPrefix + safeName(name)}
		if parsed, ok := parseSnapshotID(id.String()); !ok || parsed != id || len(id.String()) > 128 || filepath.Dir(e.Path)+"/" != claimsDir {
			t.Errorf("the ID is %q", id)
		}
		if data := strings.Join(must(parseMountOptions([]string{option})).data, ","); strings.Contains(data, ",addr=") {
			t.Errorf("the options are %q", data)
		}
	})
}

// TestOnlyPublicAPI checks what the compiler does not, because the module's path is below holdfast.
func TestOnlyPublicAPI(t *testing.T) {
	imports := string(must(exec.Command("go", "list", "-f", "{{.Imports}}", "../../...").Output()))
	if !strings.Contains(imports, "holdfast/client") || strings.Contains(imports, "holdfast/internal") {
		t.Errorf("the driver imports %s", imports)
	}
}

// TestRestore follows the guide after the loss of a whole cluster.
func TestRestore(t *testing.T) {
	t.Parallel()
	lost := newFixture(t, 1)
	next := newFixture(t, 1)
	repository := t.TempDir()
	id := lost.create("saved", 1, "")
	check(lost.write(lost.open(id), "data", 0))
	unsaved := lost.create("unsaved", 1, "")
	config := strings.ReplaceAll(lost.holdfast("config", "show"), lost.net, next.net)
	lost.remove(unsaved)
	unlisted := lost.create("unlisted", 1, id)
	lost.holdfast("backup", "set", "main", "nightly", "--repository", repository)
	lost.holdfast("backup", "run", "main")
	next.holdfast("config", "apply", "-f", next.file("saved.yaml", config))
	out := next.holdfast("backup", "restore", "main", "--repository", repository)
	if !strings.Contains(out, unsaved+" is not in this backup") || !strings.Contains(out, "export add main "+unlisted) {
		t.Errorf("the restore says:\n%s", out)
	}
	next.wantContent(id, "data")
	next.holdfast("export", "add", "main", unlisted, "--quota", "1MiB", "--client", "*:"+strings.Join(exportOptions, ","))
	next.wantContent(unlisted, "data")
	must(next.admin().DestroyExport(next.ctx, "main", unlisted))
	next.remove(id, unsaved)
	next.wantEmpty()
}

// BenchmarkRelay compares requests through the relay with requests to the NFS port.
func BenchmarkRelay(b *testing.B) {
	f := newFixture(b, 3)
	e := client.NewExport("/open")
	e.Mode = 0o777
	e.Clients = []client.ExportClient{{Match: "*", Options: []string{"rw", "insecure"}}}
	must(f.admin().AddExport(f.ctx, "main", e))
	measure := func(way, address string) {
		c := must(f.mountAt(address, e.Path))
		file := must(c.Open(f.ctx, c.Root(), "file", nfsclient.OpenOptions{Create: nfsclient.Unchecked}))
		for _, buf := range [][]byte{make([]byte, 4<<10), make([]byte, 1<<20)} {
			b.Run(fmt.Sprintf("%s/write-%d", way, len(buf)), func(b *testing.B) {
				for b.SetBytes(int64(len(buf))); b.Loop(); {
					check(file.Write(f.ctx, buf, 0))
				}
			})
			b.Run(fmt.Sprintf("%s/read-%d", way, len(buf)), func(b *testing.B) {
				for b.SetBytes(int64(len(buf))); b.Loop(); {
					_, _, err := file.Read(f.ctx, buf, 0)
					check(err)
				}
			})
		}
	}
	measure("direct", f.net+"200:12049")
	measure("relay", f.relay.String())
	for i := range 1000 {
		f.create(fmt.Sprint(i), 1, "")
	}
	measure("relay-1000-claims", f.relay.String())
}
