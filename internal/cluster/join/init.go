package join

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/network/identity"
	"holdfast/internal/storage/vfs"
)

// Options configures a new node. Empty fields are detected or set to defaults.
type Options struct {
	// Data is the directory that holds all of the node's data.
	Data string
	// Name is the node's name. The default is the host name.
	Name string
	// Peer is the host and port at which other nodes reach this node. The default is one of the
	// machine's addresses and DefaultPort.
	Peer string
	// Cluster is the cluster's name, for Init. The default is "holdfast".
	Cluster string
	// Zone is the node's failure domain.
	Zone string
	// Role is the role that Join requests. Empty means the token's role.
	Role cluster.Role
	// Release is the node's software release.
	Release string
	// Timing is the cluster's timing, for Init. Zero fields get their defaults.
	Timing config.Timing
	// TimeZone is the time zone of the cluster's schedules, for Init. The default is UTC.
	TimeZone string
	// Now is the time from which the certificates that Init creates are valid. The default is the
	// current time.
	Now time.Time
}

// minValidTime is a date before this program was released. A clock that shows an earlier time must
// be wrong.
var minValidTime = time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)

// DefaultPort is the default port of a node.
const DefaultPort = "7420"

const (
	clusterDir = "cluster"
	initFile   = "init.json"
	hintsFile  = "hints.json"
)

// Dir returns the directory of the cluster's Raft group within a data directory.
func Dir(data string) string { return filepath.Join(data, clusterDir) }

// Init creates a cluster: its certificate authority, and this machine as its first node. The node
// proposes the cluster's first command when it starts (see PendingInit).
func Init(ctx context.Context, options Options) (*identity.Identity, error) {
	if err := options.complete(ctx, "" /* target */); err != nil {
		return nil, err
	}
	options.Cluster = cmp.Or(options.Cluster, "holdfast")
	if err := cluster.CheckName("cluster", options.Cluster); err != nil {
		return nil, err
	}
	options.Timing.Complete()
	if err := options.Timing.Validate(); err != nil {
		return nil, err
	}

	now := options.Now
	if now.IsZero() {
		now = time.Now()
	}
	if now.Before(minValidTime) {
		return nil, fmt.Errorf("this machine's clock shows %s, which must be wrong; set the clock (`timedatectl`, "+
			"`chronyc makestep`) and try again. Otherwise the cluster's certificates would expire as soon as the "+
			"clock is corrected",
			now.Local().Format(time.DateTime))
	}

	authority, err := identity.NewCA(options.Cluster, identity.NewClusterID(), now)
	if err != nil {
		return nil, err
	}
	id := &identity.Identity{
		ClusterID:   authority.ClusterID(),
		ClusterName: options.Cluster,
		Node:        1,
		Name:        options.Name,
		Role:        identity.RoleData,
		PeerAddress: options.Peer,
		CA:          authority.CertificatePEM(),
		ClusterKey:  identity.NewClusterKey(),
	}

	id.Key, err = identity.NewKey()
	if err != nil {
		return nil, err
	}
	request, err := identity.NewRequest(id.Key, options.Name)
	if err != nil {
		return nil, err
	}
	id.Certificate, err = authority.SignNode(request, identity.NodeInfo{Number: id.Node, Name: options.Name}, now)
	if err != nil {
		return nil, err
	}

	sealedKey, err := authority.Seal(id.ClusterKey)
	if err != nil {
		return nil, err
	}
	first := cluster.Init{
		ID:        id.ClusterID,
		Name:      options.Cluster,
		CA:        string(id.CA),
		SealedKey: sealedKey,
		Timing:    options.Timing,
		TimeZone:  options.TimeZone,
		Node: cluster.Node{
			Number:     1,
			Name:       options.Name,
			Peer:       options.Peer,
			Zone:       options.Zone,
			Release:    options.Release,
			MaxVersion: clusterversion.Newest,
		},
	}

	if err := vfs.WriteJSON(vfs.OS(), filepath.Join(Dir(options.Data), initFile), first); err != nil {
		return nil, err
	}
	hints := Hints{Timing: options.Timing}
	if err := vfs.WriteJSON(vfs.OS(), filepath.Join(Dir(options.Data), hintsFile), hints); err != nil {
		return nil, err
	}
	if err := saveHome(ctx, &options); err != nil {
		return nil, err
	}

	// The identity is saved last, because Init cannot be repeated once it exists.
	err = id.Save(identity.Dir(options.Data))
	return id, err
}

// PendingInit returns the Init command that the cluster's first node must propose while the cluster
// state is empty. It returns nil on any other node.
func PendingInit(data string) (*cluster.Init, error) {
	var first cluster.Init
	ok, err := loadJSON(filepath.Join(Dir(data), initFile), &first)
	if !ok || err != nil {
		return nil, err
	}
	return &first, nil
}

// Hints holds the information that a node needs about its cluster before it has received the
// cluster state.
type Hints struct {
	// Peers maps node numbers to their addresses at the time this node joined.
	Peers map[uint64]string `json:"peers"`
	// Serials has the cluster.Node.Serial of the same nodes, which identifies their keys.
	Serials map[uint64]string `json:"serials,omitempty"`
	// Timing is the cluster's timing, which all nodes must share.
	Timing config.Timing `json:"timing"`
}

// LoadHints returns the hints that Init or Join saved.
func LoadHints(data string) (Hints, error) {
	var hints Hints
	found, err := loadJSON(filepath.Join(Dir(data), hintsFile), &hints)
	if err == nil && !found {
		err = fmt.Errorf("%s is missing, so the data directory is incomplete. "+
			"Restore the file, or replace this node (run `holdfast node replace` on another node)",
			filepath.Join(Dir(data), hintsFile))
	}
	return hints, err
}

// Check returns an error if Init and Join would refuse this machine. It creates the data directory,
// in order to test that it is writable.
func (o Options) Check(ctx context.Context) error { return o.complete(ctx, "" /* target */) }

// complete fills in missing options. It also rejects options that would fail later: a data
// directory that is not writable or already belongs to a cluster, an address that other nodes
// cannot reach, or a port that is in use. target, if set, is the address of the node to join.
func (o *Options) complete(ctx context.Context, target string) error {
	if o.Data == "" {
		return errors.New("a node needs a data directory")
	}

	old, err := identity.Load(identity.Dir(o.Data))
	switch {
	case err == nil && CheckLocal(ctx, old.PeerAddress) != nil:
		return fmt.Errorf("%s belongs to node %s of cluster %s, whose address (%s) this machine does not have. %s",
			o.Data, old.Name, old.ClusterName, old.PeerAddress, CloneRemedy(o.Data))
	case err == nil:
		return fmt.Errorf("this machine is already node %s of cluster %s (its data is in %s); "+
			"start it with `systemctl start holdfast`. If it was removed from that cluster, "+
			"stop it and empty that directory first",
			old.Name, old.ClusterName, o.Data)
	case !errors.Is(err, identity.ErrNone):
		return err
	}

	if left := leftover(o.Data); left != "" {
		return fmt.Errorf("%s contains a node's data (%s) but not its identity; "+
			"restore the `identity` directory if you have a copy, or give this node an empty data directory",
			o.Data, left)
	}
	if err := makeDir(o.Data); err != nil {
		return err
	}

	if o.Name == "" {
		host, err := os.Hostname()
		if err != nil {
			return fmt.Errorf("get the host name: %w; specify the node's name with --name", err)
		}
		o.Name = shortName(host)
	}
	if err := cluster.CheckName("node", o.Name); err != nil {
		return fmt.Errorf("%w; specify another name with --name", err)
	}

	peer, err := peerAddress(ctx, o.Peer, target)
	if err != nil {
		return err
	}
	o.Peer = peer
	return checkPeer(ctx, peer, target)
}

// leftover returns the name of a file that a previous node left in the data directory, or "". A new
// node would treat that data as its own and delete the volumes.
func leftover(data string) string {
	names := []string{
		"volumes", "groups.json", filepath.Join(clusterDir, "state.json"), filepath.Join(clusterDir, "log"),
	}
	for _, name := range names {
		if _, err := os.Lstat(filepath.Join(data, name)); err == nil {
			return name
		}
	}
	return ""
}

// makeDir creates the data directory and checks that it is writable.
func makeDir(data string) error {
	dir := Dir(data)
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return fmt.Errorf("create the data directory: %w", err)
	}

	probe, err := os.CreateTemp(dir, "probe-*")
	if err != nil {
		return fmt.Errorf("write to the data directory: %w", err)
	}
	closeErr := probe.Close()
	removeErr := os.Remove(probe.Name())
	if err := errors.Join(closeErr, removeErr); err != nil {
		return fmt.Errorf("write to the data directory: %w", err)
	}
	return nil
}

// loadJSON decodes a file into v and reports whether the file exists.
func loadJSON(name string, v any) (bool, error) {
	content, err := os.ReadFile(name)
	if errors.Is(err, os.ErrNotExist) {
		return false, nil
	}
	if err != nil {
		return false, errUnreadable(name, err)
	}

	if err := json.Unmarshal(content, v); err != nil {
		return false, errUnreadable(name, err)
	}
	return true, nil
}

func errUnreadable(name string, err error) error {
	return fmt.Errorf("%s is damaged or unreadable: %w; repair the disk, or replace this node (run "+
		"`holdfast node replace` on another node)", name, err)
}
