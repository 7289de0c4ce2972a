package driver

import (
	"context"
	"flag"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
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

var kernel = flag.Bool("kernel", false,
	"let csi-sanity mount with this machine's NFS client, as `./dev test-long kubernetes` does in a guest")

// TestSanity runs the conformance suite of the Kubernetes project.
func TestSanity(t *testing.T) {
	t.Parallel()
	fixture := newFixture(t, 1)
	var mounter Mounter = &userMounter{fixture: fixture}
	if *kernel {
		mounter = Kernel{}
	}
	server := &Server{
		Name:       "csi.holdfast",
		Version:    "test",
		Socket:     filepath.Join(fixture.dir, "csi.sock"),
		Controller: fixture.Controller,
		Node:       NewNode("test", fixture.relay, mounter),
		Log:        fixture.log,
	}
	fixture.background(server.Serve)

	config := sanity.NewTestConfig()
	config.Address = "unix://" + server.Socket
	config.TargetPath = filepath.Join(fixture.dir, "target")
	config.StagingPath = filepath.Join(fixture.dir, "staging")
	config.TestVolumeSize = 16 << 20
	config.TestVolumeExpandSize = 32 << 20
	sanity.Test(t, config)
	fixture.wantEmpty()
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

func testFullClaim(fixture *fixture) {
	id := fixture.create("full", 2, "")
	file := fixture.open(id)
	block := strings.Repeat("data", 16<<10)
	size := uint64(0)
	for size < 4<<20 {
		if err := fixture.write(file, block, size); err != nil {
			break
		}
		size += uint64(len(block))
	}
	if size < 1900<<10 || size > 2<<20 {
		fixture.t.Errorf("a claim of 2 MiB took %d bytes, want between 1900 KiB and 2 MiB", size)
	}

	// A clone must have room for the source's bytes and files.
	_, err := fixture.CreateVolume(fixture.ctx, request("small", 1, id))
	wantCode(fixture.t, err, codes.OutOfRange, "request at least")
	few := request("few", 2, id)
	few.Parameters = map[string]string{"files": "1"}
	_, err = fixture.CreateVolume(fixture.ctx, few)
	wantCode(fixture.t, err, codes.OutOfRange, "holds 2 files")

	limited := request("limited", 2, id)
	limited.Parameters = map[string]string{
		"opsPerSecond":   "100",
		"bytesPerSecond": "5MiB",
		"burst":          "3s",
		"audit":          "changes",
	}
	limitedID := must(fixture.CreateVolume(fixture.ctx, limited)).GetVolume().GetVolumeId()
	export := must(fixture.admin().Export(fixture.ctx, "main", api.PathOptions{Path: limitedID})).Export
	const wantLimit = "ops=100,bytes=5MiB,burst=3s"
	if export.Limit.String() != wantLimit || export.Audit != "changes" {
		fixture.t.Errorf("a clone has the limit %v and the audit log %q, want %s and changes",
			export.Limit, export.Audit, wantLimit)
	}

	clone := fixture.create("clone", 2, id)
	fixture.wantContent(clone, "data")
	if err := fixture.write(fixture.open(clone), block, size); err == nil {
		fixture.t.Error("a write to the full clone succeeded, want its quota to refuse it")
	}
	if left := must(fixture.admin().Snapshots(fixture.ctx, "main", api.SnapshotOptions{})); len(left) > 0 {
		fixture.t.Errorf("temporary snapshots: got %+v, want none", left)
	}

	_, err = fixture.ControllerExpandVolume(fixture.ctx, expansion(id, 2<<30))
	wantCode(fixture.t, err, codes.ResourceExhausted, "enlarge the volume")
	must(fixture.ControllerExpandVolume(fixture.ctx, expansion(id, 4<<20)))
	if err := fixture.write(file, block, size); err != nil {
		fixture.t.Errorf("a write after the expansion: got %v, want success", err)
	}
	fixture.remove(id, clone, limitedID)
}

func testOrphanedSnapshots(fixture *fixture) {
	id := fixture.create("source", 1, "")
	check(fixture.write(fixture.open(id), "first", 0))
	first := fixture.snapshot(id, "first")
	check(fixture.write(fixture.open(id), "second", 0))
	second := fixture.snapshot(id, "second")

	fixture.remove(id, id)
	if _, err := fixture.mountAt(fixture.relay.String(), id); err == nil {
		fixture.t.Error("a deleted claim can be mounted")
	}

	_, err := fixture.CreateVolume(fixture.ctx, request("source", 1, first))
	wantCode(fixture.t, err, codes.AlreadyExists, "earlier claim")

	must(fixture.DeleteSnapshot(fixture.ctx, &csi.DeleteSnapshotRequest{SnapshotId: second}))
	restored := fixture.create("restored", 1, first)
	must(fixture.DeleteSnapshot(fixture.ctx, &csi.DeleteSnapshotRequest{SnapshotId: first}))
	fixture.wantContent(fixture.create("restored", 1, first), "first")
	fixture.remove(restored)
}

func testInterruptedClone(fixture *fixture) {
	id := fixture.create("original", 1, "")
	check(fixture.write(fixture.open(id), "data", 0))
	clone := fixture.create("copy", 1, id)

	// An interrupted clone has its data but no export. Repeating the call adds the export.
	must(fixture.admin().DeleteExport(fixture.ctx, "main", clone))
	fixture.wantContent(fixture.create("copy", 1, id), "data")

	must(fixture.admin().DeleteExport(fixture.ctx, "main", clone)) // as after an interrupted deletion
	fixture.remove(id, clone)
}

func testAdministrators(fixture *fixture) {
	admin := fixture.admin()
	spec := must(admin.Config(fixture.ctx)).Spec
	id := fixture.create("kept", 1, "")
	check(fixture.write(fixture.open(id), "data", 0))

	// The driver does not delete an export that an administrator has made.
	own := client.NewExport("/claims/own")
	own.Clients = []client.ExportClient{{Match: "*"}}
	spec.Volumes[0].Exports = []client.Export{own}
	must(admin.Apply(fixture.ctx, api.ApplyRequest{
		Base:    must(admin.Config(fixture.ctx)).Revision,
		Spec:    spec,
		Confirm: true,
	}))
	_, err := fixture.DeleteVolume(fixture.ctx, &csi.DeleteVolumeRequest{VolumeId: own.Path})
	wantCode(fixture.t, err, codes.FailedPrecondition, "did not create")
	must(admin.DestroyExport(fixture.ctx, "main", own.Path))

	// The data survives the last snapshot if it was an administrator that removed the export.
	snapshot := fixture.snapshot(id, "last")
	saved := must(admin.Config(fixture.ctx)).Spec
	must(admin.DeleteExport(fixture.ctx, "main", id))
	must(fixture.DeleteSnapshot(fixture.ctx, &csi.DeleteSnapshotRequest{SnapshotId: snapshot}))
	must(admin.Apply(fixture.ctx, api.ApplyRequest{Base: must(admin.Config(fixture.ctx)).Revision, Spec: saved}))
	fixture.wantContent(id, "data")

	// So does the data of a deleted claim that an administrator has exported again.
	snapshot = fixture.snapshot(id, "rescue")
	fixture.remove(id)
	_, err = admin.Apply(fixture.ctx, api.ApplyRequest{Base: must(admin.Config(fixture.ctx)).Revision, Spec: saved})
	if err == nil || !strings.Contains(err.Error(), tombstone) {
		fixture.t.Fatalf("a rescue that leaves the tombstone: got %v, want a refusal that names it", err)
	}
	must(admin.DeleteSnapshots(fixture.ctx, "main", api.DeleteSnapshotOptions{Path: id, Name: tombstone}))
	must(admin.Apply(fixture.ctx, api.ApplyRequest{Base: must(admin.Config(fixture.ctx)).Revision, Spec: saved}))
	must(fixture.DeleteSnapshot(fixture.ctx, &csi.DeleteSnapshotRequest{SnapshotId: snapshot}))
	fixture.wantContent(id, "data")
	fixture.remove(id)
}

func testAccess(fixture *fixture) {
	id := fixture.create("private", 1, "")
	if _, err := fixture.mountAt(fixture.net+"200:12049", id); err == nil || fixture.ctx.Err() != nil {
		fixture.t.Errorf("a mount without the relay: got %v, want it refused", err)
	}

	_, err := onAnyNode(fixture.ctx, fixture.Controller, func(ctx context.Context, v volume) ([]api.Snapshot, error) {
		return v.api.CreateSnapshot(ctx, v.name, api.SnapshotRequest{LockedUntil: time.Now().Add(time.Hour)})
	})
	wantCode(fixture.t, err, codes.PermissionDenied, "cannot lock")
	fixture.remove(id)

	config := fixture.config
	user := api.UserRequest{Name: "other", Role: "provisioner", Volume: "main", Token: true}
	token := must(fixture.admin().AddUser(fixture.ctx, user)).Token
	config.TokenFile = fixture.file("other", token)
	open := must(backend.Open(config)).Tunnels()[0]
	tunnel := must(open(fixture.ctx))
	defer tunnel.Close()

	must(fixture.admin().SetUser(fixture.ctx, "other", api.UserRequest{Role: "administrator"}))
	check(tunnel.SetDeadline(time.Now().Add(8 * time.Second))) // before any idle timeout
	if _, err := tunnel.Read(make([]byte, 1)); err == nil || os.IsTimeout(err) {
		fixture.t.Errorf("a read after the user's role changed: got %v, want the tunnel closed", err)
	}
	if _, err := open(fixture.ctx); api.HTTPStatus(err) != http.StatusForbidden {
		fixture.t.Errorf("opening a tunnel with another role: got %v, want 403 Forbidden", err)
	}
}

// TestFailures loses leaders while a client writes and claims go through their whole lifetime. Each
// call is abandoned at later and later moments, and repeated by a new controller.
func TestFailures(t *testing.T) {
	t.Parallel()
	fixture := newFixture(t, 3)
	id := fixture.create("busy", 1, "")
	file := fixture.open(id)
	check(fixture.write(file, "data", 0))

	churning, stop := context.WithCancel(fixture.ctx)
	var churn sync.WaitGroup
	defer churn.Wait()
	defer stop()
	churn.Go(func() {
		for round := 0; churning.Err() == nil && !t.Failed(); round++ {
			fixture.lifetime(fmt.Sprint("r", round), id)
		}
	})

	for _, how := range []string{"killed", "frozen", "wiped"} {
		leader := fixture.awaitHealthy()
		if how == "frozen" {
			// The leader's kernel keeps the tunnel alive, so only the successor can end it.
			check(fixture.nodes[leader].Process.Signal(syscall.SIGSTOP))
		} else {
			fixture.kill(leader)
		}

		began := time.Now()
		if err := fixture.write(file, "data", 0); err != nil {
			t.Fatalf("a write with the leader %s: got %v, want success", how, err)
		}
		t.Logf("leader %s: outage %v", how, time.Since(began))

		fixture.kill(leader)
		fixture.eventually(func() error {
			health, err := fixture.ControllerGetVolumeHealth(fixture.ctx,
				&csi.ControllerGetVolumeHealthRequest{VolumeId: id})
			if !strings.Contains(health.String(), fmt.Sprint("not in sync: n", leader)) {
				return fmt.Errorf("health: got %v, %v; want n%d not in sync", health, err, leader)
			}
			return nil
		})

		if how == "wiped" {
			fixture.file("token", "holdfast_csi_"+fixture.text()) // the others must accept it without this node
			insist(fixture, (*Controller).GetCapacity, nil)
			check(os.RemoveAll(fixture.data(leader)))
		}
		fixture.start(leader)
	}

	fixture.awaitHealthy()
	stop()
	churn.Wait()
	fixture.remove(id)
	fixture.wantEmpty()

	for i := range fixture.nodes {
		fixture.kill(i)
	}
	_, err := fixture.CreateVolume(fixture.ctx, request("late", 1, ""))
	wantCode(t, err, codes.Unavailable, "check `holdfast status`")
}

// lifetime clones a claim, expands the clone, restores a snapshot of it, and deletes all that.
func (f *fixture) lifetime(name, source string) {
	id := insist(f, (*Controller).CreateVolume, request(name, 1, source)).GetVolume().GetVolumeId()
	insist(f, (*Controller).ControllerExpandVolume, expansion(id, 2<<20))
	taken := insist(f, (*Controller).CreateSnapshot, &csi.CreateSnapshotRequest{SourceVolumeId: id, Name: name})
	snapshot := taken.GetSnapshot().GetSnapshotId()

	insist(f, (*Controller).DeleteVolume, &csi.DeleteVolumeRequest{VolumeId: id})
	restored := insist(f, (*Controller).CreateVolume, request(name+"-restored", 1, snapshot)).GetVolume().GetVolumeId()
	insist(f, (*Controller).DeleteSnapshot, &csi.DeleteSnapshotRequest{SnapshotId: snapshot})

	if !f.t.Failed() {
		f.wantContent(restored, "data")
	}
	insist(f, (*Controller).DeleteVolume, &csi.DeleteVolumeRequest{VolumeId: restored})
}

// insist repeats a call for as long as the sidecars would consider it to be in progress.
func insist[Q, R any](fixture *fixture, method func(*Controller, context.Context, Q) (R, error), req Q) R {
	for timeout := time.Millisecond; ; timeout = min(timeout*3/2, 10*time.Second) {
		ctx, cancel := context.WithTimeout(fixture.ctx, timeout)
		resp, err := method(NewController(fixture.cluster), ctx, req)
		if err == nil {
			cancel()
			return resp
		}
		<-ctx.Done()
		cancel()

		inProgress := status.Code(err) == codes.Unavailable || status.Code(err) == codes.Aborted
		if fixture.ctx.Err() != nil || !inProgress {
			fixture.t.Errorf("%T %v: got %v, want it to succeed in the end", req, req, err)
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
		req.Parameters = map[string]string{tt.key: tt.value}
		req.VolumeCapabilities[0] = shared(tt.option)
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
		req.Parameters = map[string]string{key: value}
		req.VolumeCapabilities[0] = shared(option)
		export, err := exportFor(req)
		if err != nil {
			return
		}

		id := snapshotID{export.Path, snapshotPrefix + safeName(name)}
		parsed, ok := parseSnapshotID(id.String())
		roundTrips := ok && parsed == id
		if !roundTrips || len(id.String()) > 128 || filepath.Dir(export.Path)+"/" != claimsDir {
			t.Errorf("the ID %q parses as %q, %v; want the same ID, of at most 128 bytes, in %s",
				id, parsed, ok, claimsDir)
		}

		options := must(parseMountOptions([]string{option}))
		if data := strings.Join(options.data, ","); strings.Contains(data, ",addr=") {
			t.Errorf("the options are %q, want no addr", data)
		}
	})
}

// TestOnlyPublicAPI checks what the compiler does not, because the module's path is below holdfast.
func TestOnlyPublicAPI(t *testing.T) {
	imports := string(must(exec.Command("go", "list", "-f", "{{.Imports}}", "../../...").Output()))
	if !strings.Contains(imports, "holdfast/client") || strings.Contains(imports, "holdfast/internal") {
		t.Errorf("the driver imports %s, want holdfast/client and nothing of holdfast/internal", imports)
	}
}

// TestRestore follows the guide after the loss of a whole cluster.
func TestRestore(t *testing.T) {
	t.Parallel()
	lost := newFixture(t, 1)
	next := newFixture(t, 1)
	repository := t.TempDir()

	// One claim is in both the saved configuration and the backup, and one in each alone.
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
		t.Errorf("want the restore to report %s as missing and to suggest exporting %s, got:\n%s",
			unsaved, unlisted, out)
	}
	next.wantContent(id, "data")

	next.holdfast("export", "add", "main", unlisted, "--quota", "1MiB",
		"--client", "*:"+strings.Join(exportOptions, ","))
	next.wantContent(unlisted, "data")

	must(next.admin().DestroyExport(next.ctx, "main", unlisted))
	next.remove(id, unsaved)
	next.wantEmpty()
}

// BenchmarkRelay compares requests through the relay with requests to the NFS port.
func BenchmarkRelay(b *testing.B) {
	fixture := newFixture(b, 3)
	export := client.NewExport("/open")
	export.Mode = 0o777
	export.Clients = []client.ExportClient{{Match: "*", Options: []string{"rw", "insecure"}}}
	must(fixture.admin().AddExport(fixture.ctx, "main", export))

	measure := func(way, address string) {
		mount := must(fixture.mountAt(address, export.Path))
		file := must(mount.Open(fixture.ctx, mount.Root(), "file", nfsclient.OpenOptions{Create: nfsclient.Unchecked}))
		for _, buf := range [][]byte{make([]byte, 4<<10), make([]byte, 1<<20)} {
			b.Run(fmt.Sprintf("%s/write-%d", way, len(buf)), func(b *testing.B) {
				b.SetBytes(int64(len(buf)))
				for b.Loop() {
					check(file.Write(fixture.ctx, buf, 0))
				}
			})
			b.Run(fmt.Sprintf("%s/read-%d", way, len(buf)), func(b *testing.B) {
				b.SetBytes(int64(len(buf)))
				for b.Loop() {
					_, _, err := file.Read(fixture.ctx, buf, 0)
					check(err)
				}
			})
		}
	}

	measure("direct", fixture.net+"200:12049")
	measure("relay", fixture.relay.String())

	for i := range 1000 {
		fixture.create(fmt.Sprint(i), 1, "")
	}
	measure("relay-1000-claims", fixture.relay.String())
}
