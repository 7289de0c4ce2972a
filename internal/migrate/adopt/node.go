package adopt

import (
	"context"
	"fmt"
	"os"
	"path/filepath"

	"holdfast/client/api"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/failover/failoverapi"
	"holdfast/internal/migrate/console"
	"holdfast/internal/storage/datadir"
)

// Node is the node on this machine, through which an adoption or a release reaches the cluster.
type Node struct {
	Data    string // its data directory
	Config  *config.Local
	API     *peerapi.Client
	Console console.Console
}

// State fetches the cluster's internal state.
func (n *Node) State(ctx context.Context) (*cluster.State, error) {
	return console.Promptly(ctx, n.API.State)
}

// Disks returns the directories of the named disks. It asks the node, which knows about its flags
// and omits failed disks, and falls back on the configuration file.
func (n *Node) Disks(ctx context.Context) map[string]string {
	status, err := n.API.BriefStatus(ctx, true /* local */)
	if err != nil || status.NodeNamed(status.Node) == nil {
		return n.Config.Disks
	}

	disks := make(map[string]string)
	for _, disk := range status.NodeNamed(status.Node).Disks {
		// The disk without a name is the data directory.
		if disk.Name != "" && !disk.Failed {
			disks[disk.Name] = disk.Path
		}
	}
	return disks
}

// volumesDir returns the local volumes directory of a failover group, the directory of a named
// disk, or the node's data directory if both names are empty.
func (n *Node) volumesDir(ctx context.Context, group, disk string) (string, error) {
	if group != "" {
		return n.groupDir(ctx, group)
	}
	if disk != "" {
		return n.diskDir(ctx, disk)
	}

	data, err := Resolve(n.Data)
	if err != nil {
		return "", fmt.Errorf("resolve the node's data directory: %w", err)
	}
	return data, nil
}

// diskDir returns the resolved directory of one of the node's disks, which must be mounted.
func (n *Node) diskDir(ctx context.Context, name string) (string, error) {
	path := n.Disks(ctx)[name]
	if path == "" {
		return "", fmt.Errorf("this node has no working disk named %s: `holdfast status` lists the disks", name)
	}
	path, err := Resolve(path)
	if err != nil {
		return "", fmt.Errorf("resolve the directory of disk %s: %w", name, err)
	}

	// The node is less trusted than this command, so it must not be able to name any directory.
	if _, err := os.Lstat(filepath.Join(path, datadir.DiskMark)); err != nil {
		return "", fmt.Errorf("disk %s is not mounted: %w", name, err)
	}
	return path, nil
}

// groupDir returns the resolved volumes directory of a failover group, which must be running on
// this node.
func (n *Node) groupDir(ctx context.Context, name string) (string, error) {
	state, err := n.State(ctx)
	if err != nil {
		return "", err
	}
	group := state.FailoverGroup(name)
	if group == nil {
		var names []string
		for _, other := range state.Spec().Groups {
			names = append(names, other.Name)
		}
		return "", api.NotFound("failover group", name, names)
	}

	// An empty order only asks for the state of the storage.
	storage, err := failoverapi.OpStorage.CallNamed(ctx, n.API.Conn, name, api.StorageOrder{})
	switch {
	case err != nil:
		return "", err
	case group.Spec.VolumesDir() == "":
		return "", fmt.Errorf("group %s has no volumes directory: specify its resources again, "+
			"with --volumes DIR after the file system (`holdfast group set --help`)", name)
	case storage.State != api.StorageOpen:
		return "", fmt.Errorf("group %s is not running on this node: "+
			"run this command on the group's node (`holdfast group list`)", name)
	}
	return resolveGroupDir(group.Spec.VolumesDir())
}

// resolveGroupDir resolves path and verifies that it is a failover group's volumes directory.
func resolveGroupDir(path string) (string, error) {
	if _, err := os.Stat(filepath.Join(path, datadir.GroupMark)); err != nil {
		return "", fmt.Errorf("%s is not the volumes directory of a failover group: %w", path, err)
	}
	return Resolve(path)
}
