package compat

import (
	"archive/zip"
	"bytes"
	"encoding/json"
	"errors"
	"io/fs"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/login"
	"holdfast/internal/base/clusterversion"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/network/identity"
	"holdfast/internal/node"
	"holdfast/internal/node/disklist"
	"holdfast/internal/storage/vfs"
	"holdfast/internal/wire/krb5/krb5test"
	"holdfast/internal/wire/nfsclient"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/test/nodetest"
)

const password = "correct horse battery"

// issued is what a cluster has given to clients and administrators, who keep it across upgrades.
type issued struct {
	Handles map[string][]byte
	Token   string
	Time    time.Time // of the power failure
}

// site has two data nodes and a witness, so that both kinds of data directory occur.
var site = nodetest.Options{
	Roles:   []cluster.Role{cluster.RoleData, cluster.RoleData, cluster.RoleWitness},
	Exports: nodetest.DefaultExports + "\n        audit: changes",
	Tuning:  node.Tuning{SegmentBytes: 4 << 20, IsMountPoint: func(string) bool { return true }},
}

// files has a file for each way of storing data: in the metadata, in blocks, and in a pack.
func files(round string) map[string][]byte {
	all := map[string][]byte{}
	for name, size := range map[string]int{"inline": 100, "blocks": 20_000, "pack": 1 << 20} {
		all[name] = bytes.Repeat([]byte(name+" "+round+"\n"), size)[:size]
	}
	return all
}

// backups returns the encrypted repository beside the cluster's data directories.
func backups(nodes *nodetest.Cluster) config.Repository {
	return config.Repository{Location: filepath.Join(nodes.Dir, "backups"), KeyFile: "key"}
}

// TestCluster starts nodes on the data directories of earlier releases, and uses all that those
// releases had stored or given out.
func TestCluster(t *testing.T) {
	forEachRelease(t, "cluster.zip", func(t *testing.T, file string) {
		nodetest.Run(t, func(t *testing.T) { writeCluster(t, file) })
	}, func(t *testing.T, file string) {
		nodetest.Run(t, func(t *testing.T) { openCluster(t, file) })
	})
}

// writeCluster leaves some data in the stores, and some only in the logs.
func writeCluster(t *testing.T, file string) {
	nodes := nodetest.New(t, site)
	nodes.AddVolume()
	ctx := nodes.Context()
	admin := nodes.Nodes[0].API()
	mount, err := nodes.TryMount(ctx, nfsclient.Config{Export: "/data"}) // unlike Mount, with writes of 1 MiB
	nodes.Must(err)
	write := func(round string) {
		for name, content := range files(round) {
			nodes.MustWrite(mount, name, content)
		}
	}

	write("old")
	_, err = admin.CreateSnapshot(ctx, "v", api.SnapshotRequest{Name: "old"})
	nodes.Must(err)
	_, err = admin.SetKeys(ctx, "v", api.KeysRequest{Keytab: krb5test.New(t).Keytab()})
	nodes.Must(err)
	_, err = admin.AddUser(ctx, api.UserRequest{Name: "alice", Password: password})
	nodes.Must(err)
	robot, err := admin.AddUser(ctx, api.UserRequest{Name: "robot", Token: true})
	nodes.Must(err)

	secrets := filepath.Join(nodes.Dir, "secrets")
	nodes.Must(os.Mkdir(backups(nodes).Location, 0o700))
	nodes.Must(os.Mkdir(secrets, 0o700))
	nodes.Must(os.WriteFile(filepath.Join(secrets, "key"), []byte("only the tests use this key: 0123456789"), 0o600))
	_, err = admin.BackUpCopy(ctx, "v", api.CopyBackupRequest{Repository: backups(nodes)})
	nodes.Must(err)

	for _, n := range nodes.Nodes {
		nodes.MustStop(n)
		nodes.Start(n)
		nodes.AwaitInSync(len(nodes.Nodes))
	}

	write("new")
	out := issued{Handles: map[string][]byte{}, Token: robot.Token, Time: time.Now()}
	for name := range files("new") {
		opened, err := mount.Open(ctx, mount.Root(), name, nfsclient.OpenOptions{Write: true})
		nodes.Must(err)
		nodes.Must(opened.(*nfsclient.V4File).Lock(ctx, "holder", nfsclient.WriteLock, 0, 10))
		out.Handles[name] = []byte(opened.Handle())
	}
	nodes.PowerOff(nodes.Nodes...)

	nodes.Must(vfs.WriteJSON(vfs.OS(), filepath.Join(nodes.Dir, "issued.json"), out))
	archiveCluster(nodes, file)
}

// archiveCluster writes a stopped cluster's directories and issued.json to a ZIP file. It first
// deletes the sockets, and the other files at the top.
func archiveCluster(nodes *nodetest.Cluster, file string) {
	err := filepath.WalkDir(nodes.Dir, func(path string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		otherTopFile := filepath.Dir(path) == nodes.Dir && !entry.IsDir() && entry.Name() != "issued.json"
		if otherTopFile || entry.Name() == api.SocketName {
			return os.Remove(path)
		}
		return nil
	})
	nodes.Must(err)

	var packed bytes.Buffer
	archive := zip.NewWriter(&packed)
	nodes.Must(archive.AddFS(os.DirFS(nodes.Dir)))
	nodes.Must(archive.Close())
	nodes.Must(os.WriteFile(file, packed.Bytes(), 0o644))
}

// openCluster starts the cluster in a ZIP file, and checks all that writeCluster has put into it.
func openCluster(t *testing.T, file string) {
	nodes := nodetest.NewEmpty(t, site)
	archive, err := zip.OpenReader(file)
	nodes.Must(err)
	nodes.Must(os.CopyFS(nodes.Dir, archive))
	nodes.Must(archive.Close())
	nodes.Must(os.Chmod(filepath.Join(nodes.Dir, "secrets", "key"), 0o600))

	var had issued
	text, err := os.ReadFile(filepath.Join(nodes.Dir, "issued.json"))
	nodes.Must(err)
	nodes.Must(json.Unmarshal(text, &had))
	time.Sleep(time.Until(had.Time.Add(time.Hour))) // virtual time

	for i, role := range site.Roles {
		n := nodes.NewNode(string(rune('a' + i)))
		n.Role = role
		nodes.Start(n)
	}
	nodes.AwaitInSync(len(nodes.Nodes))

	ctx := nodes.Context()
	admin := nodes.Leader().API()
	mount := nodes.Mount("4.1", "/data")
	snapshot := nodes.Mount("3", "/data/.snapshot/old")
	for name, content := range files("new") {
		nodes.MustRead(mount, name, content)
		nodes.MustRead(snapshot, name, files("old")[name])

		opened, err := mount.Open(ctx, mount.Root(), name, nfsclient.OpenOptions{Write: true})
		nodes.Must(err)
		if string(opened.Handle()) != string(had.Handles[name]) {
			t.Errorf("the handle of %s: got %x, want %x as before", name, opened.Handle(), had.Handles[name])
		}
		err = opened.(*nfsclient.V4File).TestLock(ctx, "other", nfsclient.WriteLock, 0, 10)
		if !errors.Is(err, nfsstatus.ErrDenied) {
			t.Errorf("LOCKT on the locked file %s: got %v, want NFS4ERR_DENIED", name, err)
		}
		nodes.Must(opened.Write(ctx, []byte("more"), 50))
		nodes.Must(opened.Close(ctx))
	}
	nodes.ExpectEqualReplicas()

	_, err = admin.RestoreBackup(ctx, "v", api.BackupRestoreRequest{
		BackupSource: api.BackupSource{Repository: backups(nodes)},
		Path:         "/data/pack",
		To:           "/data/restored",
	})
	nodes.Must(err)
	nodes.MustRead(mount, "restored", files("old")["pack"])

	if keys, err := admin.Keys(ctx, "v"); err != nil || len(keys.Keytab) == 0 {
		t.Errorf("the keys: got %+v and error %v, want a keytab", keys, err)
	}

	audit, err := admin.Audit(ctx, "v", api.AuditOptions{Op: "create"})
	isInline := func(r api.AuditRecord) bool { return strings.HasSuffix(r.Path, "/inline") }
	if err != nil || !slices.ContainsFunc(audit.Records, isInline) {
		t.Errorf("the audit log: got %+v and error %v, want the creation of the file inline", audit, err)
	}

	nodes.Join(nodes.NewNode("d"), cluster.RoleData, "") // needs the sealed key of the certificate authority

	addDiskEarly(t, nodes)
	changeBackupKey(t, nodes)

	nodes.MustStop(nodes.Nodes[0])
	id, err := identity.Load(filepath.Join(nodes.Nodes[0].Dir, "identity"))
	nodes.Must(err)
	stored, err := cluster.OpenMachine(vfs.OS(), cluster.StateFile(filepath.Join(nodes.Nodes[0].Dir, "cluster")), nil)
	nodes.Must(err)

	users := login.New(cluster.FixedKey(id.ClusterKey), stored.State)
	_, errPassword := users.LogIn(ctx, netip.Prefix{}, "alice", password)
	_, errToken := users.CallerOfToken(had.Token)
	nodes.Must(errPassword, errToken)
}

// addDiskEarly checks that the API adds no disk that the earlier release would not find.
func addDiskEarly(t *testing.T, nodes *nodetest.Cluster) {
	first := nodes.Nodes[0]
	state, err := first.API().State(nodes.Context())
	nodes.Must(err)
	dir := filepath.Join(disklist.MountDir(first.Dir), "big")
	nodes.Must(os.MkdirAll(dir, 0o700))

	request := api.DiskRequest{Action: api.DiskAdd, Name: "big", Path: dir}
	_, err = first.API().ChangeDisk(nodes.Context(), first.Name, request)
	if allowed := state.Version >= clusterversion.DiskOverrides; allowed != (err == nil) {
		t.Errorf("a new disk at version %d: got %v, want success = %t", state.Version, err, allowed)
	}
}

// changeBackupKey finalizes the upgrade, and reads the release's backup with a new key.
func changeBackupKey(t *testing.T, nodes *nodetest.Cluster) {
	ctx := nodes.Context()
	admin := nodes.Leader().API()
	nodes.Must(os.WriteFile(filepath.Join(nodes.Dir, "secrets", "new"), bytes.Repeat([]byte("n"), 32), 0o600))
	request := api.RepositoryKeyRequest{Repository: backups(nodes), NewKeyFile: "new"}

	_, earlyErr := admin.ChangeRepositoryKey(ctx, request)
	time.Sleep(time.Minute) // virtual time, in which a new node reports its release
	finalized, err := admin.FinalizeUpgrade(ctx)
	nodes.Must(err)
	if allowed := finalized.PreviousVersion >= clusterversion.BackupKeyChanges; allowed != (earlyErr == nil) {
		t.Errorf("a new key at version %d: got %v, want success = %t", finalized.PreviousVersion, earlyErr, allowed)
	}

	_, err = admin.ChangeRepositoryKey(ctx, request)
	nodes.Must(err)
	request.Repository.KeyFile = request.NewKeyFile
	verified, err := admin.VerifyBackup(ctx, "v", api.BackupSource{Repository: request.Repository})
	if err != nil || !verified.Intact {
		t.Errorf("the backup with a new key: got %+v and error %v, want it intact", verified, err)
	}
}
