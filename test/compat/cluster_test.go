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
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/network/identity"
	"holdfast/internal/node"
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
	Tuning:  node.Tuning{SegmentBytes: 4 << 20},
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
func backups(c *nodetest.Cluster) config.Repository {
	return config.Repository{Location: filepath.Join(c.Dir, "backups"), KeyFile: "key"}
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
	c := nodetest.New(t, site)
	c.AddVolume()
	ctx, admin := c.Context(), c.Nodes[0].API()
	cl, err := c.TryMount(ctx, nfsclient.Config{Export: "/data"}) // unlike Mount, with writes of 1 MiB
	c.Must(err)
	write := func(round string) {
		for name, content := range files(round) {
			c.MustWrite(cl, name, content)
		}
	}
	write("old")
	_, errSnapshot := admin.CreateSnapshot(ctx, "v", api.SnapshotRequest{Name: "old"})
	_, errKeys := admin.SetKeys(ctx, "v", api.KeysRequest{Keytab: krb5test.New(t).Keytab()})
	_, errUser := admin.AddUser(ctx, api.UserRequest{Name: "alice", Password: password})
	robot, errRobot := admin.AddUser(ctx, api.UserRequest{Name: "robot", Token: true})
	secrets := filepath.Join(c.Dir, "secrets")
	c.Must(errSnapshot, errKeys, errUser, errRobot, os.Mkdir(backups(c).Location, 0o700), os.Mkdir(secrets, 0o700),
		os.WriteFile(filepath.Join(secrets, "key"), []byte("only the tests use this key: 0123456789"), 0o600))
	_, err = admin.BackUpCopy(ctx, "v", api.CopyBackupRequest{Repository: backups(c)})
	c.Must(err)
	for _, n := range c.Nodes {
		c.MustStop(n)
		c.Start(n)
		c.InSync(len(c.Nodes))
	}
	write("new")
	out := issued{Handles: map[string][]byte{}, Token: robot.Token, Time: time.Now()}
	for name := range files("new") {
		f, err := cl.Open(ctx, cl.Root(), name, nfsclient.OpenOptions{Write: true})
		c.Must(err)
		c.Must(f.(*nfsclient.V4File).Lock(ctx, "holder", nfsclient.WriteLock, 0, 10))
		out.Handles[name] = []byte(f.Handle())
	}
	c.PowerOff(c.Nodes...)

	c.Must(vfs.WriteJSON(vfs.OS(), filepath.Join(c.Dir, "issued.json"), out))
	c.Must(filepath.WalkDir(c.Dir, func(path string, d fs.DirEntry, err error) error {
		if top := filepath.Dir(path) == c.Dir; err == nil && (d.Name() == api.SocketName || top && !d.IsDir() && d.Name() != "issued.json") {
			return os.Remove(path)
		}
		return err
	}))
	var packed bytes.Buffer
	w := zip.NewWriter(&packed)
	c.Must(w.AddFS(os.DirFS(c.Dir)), w.Close())
	c.Must(os.WriteFile(file, packed.Bytes(), 0o644))
}

func openCluster(t *testing.T, file string) {
	c := nodetest.NewEmpty(t, site)
	r, err := zip.OpenReader(file)
	c.Must(err)
	c.Must(os.CopyFS(c.Dir, r), r.Close(), os.Chmod(filepath.Join(c.Dir, "secrets", "key"), 0o600))
	var had issued
	text, err := os.ReadFile(filepath.Join(c.Dir, "issued.json"))
	c.Must(errors.Join(err, json.Unmarshal(text, &had)))
	time.Sleep(time.Until(had.Time.Add(time.Hour))) // virtual time
	for i, role := range site.Roles {
		n := c.NewNode(string(rune('a' + i)))
		n.Role = role
		c.Start(n)
	}
	c.InSync(len(c.Nodes))

	ctx, admin := c.Context(), c.Leader().API()
	cl, snapshot := c.Mount("4.1", "/data"), c.Mount("3", "/data/.snapshot/old")
	for name, content := range files("new") {
		c.MustRead(cl, name, content)
		c.MustRead(snapshot, name, files("old")[name])
		f, err := cl.Open(ctx, cl.Root(), name, nfsclient.OpenOptions{Write: true})
		c.Must(err)
		if string(f.Handle()) != string(had.Handles[name]) {
			t.Errorf("the handle of %s is %x, and was %x", name, f.Handle(), had.Handles[name])
		}
		if err := f.(*nfsclient.V4File).TestLock(ctx, "other", nfsclient.WriteLock, 0, 10); !errors.Is(err, nfsstatus.ErrDenied) {
			t.Errorf("the lock on %s is gone: %v", name, err)
		}
		c.Must(f.Write(ctx, []byte("more"), 50), f.Close(ctx))
	}
	c.Equal()

	_, err = admin.RestoreBackup(ctx, "v", api.BackupRestoreRequest{BackupSource: api.BackupSource{Repository: backups(c)}, Path: "/data/pack", To: "/data/restored"})
	c.Must(err)
	c.MustRead(cl, "restored", files("old")["pack"])

	if keys, err := admin.Keys(ctx, "v"); err != nil || len(keys.Keytab) == 0 {
		t.Errorf("the keytab: %+v, %v", keys, err)
	}
	audit, err := admin.Audit(ctx, "v", api.AuditOptions{Op: "create"})
	if err != nil || !slices.ContainsFunc(audit.Records, func(r api.AuditRecord) bool { return strings.HasSuffix(r.Path, "/inline") }) {
		t.Errorf("the audit log: %+v, %v", audit, err)
	}
	c.Join(c.NewNode("d"), cluster.RoleData, "") // needs the sealed key of the certificate authority

	c.MustStop(c.Nodes[0])
	id, err := identity.Load(filepath.Join(c.Nodes[0].Dir, "identity"))
	c.Must(err)
	stored, err := cluster.OpenMachine(vfs.OS(), cluster.Name(filepath.Join(c.Nodes[0].Dir, "cluster")), nil)
	c.Must(err)
	users := login.New(id.ClusterKey, stored.State)
	_, errPassword := users.Password(ctx, netip.Prefix{}, "alice", password)
	_, errToken := users.Token(had.Token)
	c.Must(errPassword, errToken)
}
