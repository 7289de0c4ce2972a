package nodetest

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/network/identity"
	"holdfast/internal/node"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsclient"
)

// BackUpCopy backs up a node's copy to a new repository.
func (c *Cluster) BackUpCopy(
	n *Node, volume string, request api.CopyBackupRequest,
) (config.Repository, api.CopyBackup) {
	c.T.Helper()
	request.Repository.Location = c.T.TempDir()
	backup, err := n.API().BackUpCopy(c.Context(), volume, request)
	c.Must(err)
	return request.Repository, backup
}

// NewSite starts a cluster whose log has the smallest segments that a node file allows.
func NewSite(t *testing.T, roles []cluster.Role, beside *Cluster) *Cluster {
	options := Options{Beside: beside, Roles: roles, Tuning: node.Tuning{SegmentBytes: 4 << 20}}
	return NewWithVolume(t, options)
}

// PutSecret writes a file into the directory of secrets, which all nodes share.
func (c *Cluster) PutSecret(name, text string) {
	c.T.Helper()
	dir := filepath.Join(c.Dir, "secrets")
	c.Must(os.MkdirAll(dir, 0o700))
	c.Must(os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600))
}

// SetOffsite replaces the volume's backup jobs and mirrors.
func (c *Cluster) SetOffsite(backups []config.Backup, mirrors []config.Mirror) {
	c.T.Helper()
	spec := c.Spec()
	spec.Backups = backups
	spec.Mirrors = mirrors
	c.MustDo(cluster.Command{SetVolume: &cluster.SetVolume{Spec: spec}})
}

// RunBackup runs the volume's backup job through a node, and fails the test on an error.
func (c *Cluster) RunBackup(n *Node) api.Backup {
	c.T.Helper()
	backup, err := n.API().RunBackup(c.Context(), "v", api.BackupRequest{})
	if err != nil {
		c.T.Fatal(err)
	}
	return backup
}

// MirrorCertificate returns a certificate for sending to c.
func (c *Cluster) MirrorCertificate(name string) string {
	c.T.Helper()
	key, err := identity.NewKey()
	c.Must(err)
	request, err := identity.NewRequest(key, name)
	c.Must(err)
	keyPEM, err := identity.MarshalKey(key)
	c.Must(err)

	options := api.CertificateRequest{Name: name, Lifetime: time.Hour, Request: string(request), Mirror: true}
	issued, err := c.Nodes[0].API().CreateCertificate(c.Context(), options)
	c.Must(err)
	return issued.Certificate + string(keyPEM) + issued.CA
}

// Mirror performs an action on the mirror of /data.
func (c *Cluster) Mirror(action api.MirrorAction) (api.MirrorResult, error) {
	return c.Nodes[0].API().Mirror(c.Context(), "v", api.MirrorRequest{Export: "/data", Action: action})
}

// MustMirror is like Mirror, but fails the test.
func (c *Cluster) MustMirror(action api.MirrorAction) api.MirrorResult {
	c.T.Helper()
	result, err := c.Mirror(action)
	if err != nil {
		c.T.Fatalf("%s: %v", action, err)
	}
	return result
}

// SnapshotNames returns the names of the snapshots of /data, as the leader lists them.
func (c *Cluster) SnapshotNames() (names []string) {
	c.T.Helper()
	all, err := c.Leader().API().Snapshots(c.Context(), "v", api.SnapshotOptions{Path: "/data"})
	if err != nil {
		c.T.Fatal(err)
	}

	for _, s := range all {
		names = append(names, s.Name)
	}
	return names
}

// SnapshotDirs returns the names of the snapshots that a client sees.
func (c *Cluster) SnapshotDirs(mounted nfsclient.Client) (names []string) {
	c.T.Helper()
	dir, _, err := mounted.Lookup(c.Context(), mounted.Root(), schema.SnapshotDir)
	c.Must(err)

	err = mounted.ReadDir(c.Context(), dir, false, func(e nfsclient.DirEntry) error {
		names = append(names, e.Name)
		return nil
	})
	c.Must(err)
	return names
}
