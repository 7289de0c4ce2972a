// Package peerapi is the internal API that nodes use among themselves, and that programs on a
// node's machine use for its socket. It has no stability promise and skips the safety checks of the
// public API, so administrators' certificates are refused. Its routes for failover groups are in
// package failoverapi.
//
// A node that forwards a public request to a leader uses the public route.
package peerapi

import (
	"bytes"
	"context"
	"io"
	"net/http"

	"holdfast/client"
	"holdfast/client/api"
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/admin/shutdown"
	"holdfast/internal/base/cause"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/cluster/right"
	"holdfast/internal/network/identity"
)

// Prefix starts the path of every internal route.
const Prefix = "/peer/v1"

var (
	// OpState returns the cluster's state, without secrets.
	OpState = api.Declare[api.None, *cluster.State]("GET "+Prefix+"/state", right.Command)
	// OpCommand executes a command, and returns once the node has applied it. It also needs the
	// command's own right.
	OpCommand = api.Declare[cluster.Command, cluster.Result]("POST "+Prefix+"/commands", right.Status)
	// OpProgress says how much of the cluster's log the node has applied. Releases before 1.2 lack
	// it.
	OpProgress = api.Declare[api.None, Progress]("GET "+Prefix+"/progress", right.Vote)
	// OpRenew renews the certificate of the calling node, given a signing request.
	OpRenew = api.Declare[string, api.CertificateResult]("POST "+Prefix+"/certificate", right.Renew)
	// OpCanServe reports whether the node could serve a volume with this configuration.
	OpCanServe = api.Declare[config.VolumeSpec, []api.ServeCheck]("POST "+Prefix+"/can-serve", right.Command)
	// OpCopies describes the node's replicas as candidates for continuing without the others.
	OpCopies = api.Declare[api.None, []api.LastCopy]("GET "+Prefix+"/copies", right.Command)
	// OpLeader returns the leader of a volume that has a replica on the node.
	OpLeader = api.Declare[LeaderOptions, LeaderResult]("GET "+Prefix+"/volumes/{volume}/leader", right.Command)
	// OpBlocks streams the file data that another replica asks for (heal.Healer.Supply).
	OpBlocks = api.Declare[BlocksOptions, api.Stream]("POST "+Prefix+"/blocks", right.Command, api.Upload)
	// OpDeliver sends a message to a channel in the node's own copy of the configuration.
	OpDeliver = api.Declare[api.Notification, api.Delivery]("POST "+Prefix+"/channels/{channel}",
		right.Command, api.Report)
	// OpNotice tells the node why the caller has stopped serving. Releases before 1.2 lack it.
	OpNotice = api.Declare[Notice, api.None]("POST "+Prefix+"/notices", right.Command)
	// OpCheckRepository tries out a backup job's repository.
	OpCheckRepository = api.Declare[api.RepositoryCheck, api.None]("POST "+Prefix+"/repository", right.Command)
)

// The steps that workflows take on a volume's leader.
var (
	// OpTransfer moves the leadership, and returns once the new leader is serving.
	OpTransfer = api.Declare[api.MoveRequest, api.TransferResult]("POST "+Prefix+"/volumes/{volume}/transfer",
		right.Command, api.Once)
	// OpExec executes an encoded dataset.Command.
	OpExec = api.Declare[[]byte, api.None]("POST "+Prefix+"/volumes/{volume}/exec", right.Command)
	// OpSurveyExports describes the directories that a change of exports concerns.
	OpSurveyExports = api.Declare[ExportsChange, ExportsSurvey]("POST "+Prefix+"/volumes/{volume}/survey-exports",
		right.Command)
	// OpCheckExports refuses a change of exports that the volume's snapshots are in the way of.
	OpCheckExports = api.Declare[ExportsChange, api.None]("POST "+Prefix+"/volumes/{volume}/check-exports",
		right.Command)
	// OpMissingPaths returns those of the paths at which the volume has nothing.
	OpMissingPaths = api.Declare[Paths, []string]("POST "+Prefix+"/volumes/{volume}/missing-paths", right.Command)
	// OpOfferBackupKey lets a new key open a job's repository too.
	OpOfferBackupKey = api.Declare[BackupKey, api.None]("POST "+Prefix+"/volumes/{volume}/offer-backup-key",
		right.Command)
	// OpConfirmBackupKey waits until the job has the new key, and retires the old one.
	OpConfirmBackupKey = api.Declare[BackupKey, api.None]("POST "+Prefix+"/volumes/{volume}/confirm-backup-key",
		right.Command)
	// OpAwaitSettings waits until the volume is served by the given settings, or by newer ones.
	// Releases before 1.2 lack it.
	OpAwaitSettings = api.Declare[SettingsRevision, api.None]("POST "+Prefix+"/volumes/{volume}/await-settings",
		right.Command)
	// OpWithdrawals is like OpAwaitSettings, and then returns warnings about the clients that have
	// just lost a credential or an export. It returns each only once. Releases before 1.2 lack it.
	OpWithdrawals = api.Declare[SettingsRevision, []string]("POST "+Prefix+"/volumes/{volume}/withdrawals",
		right.Command)
	// OpShutdown returns how the node's machine depends on the cluster. If its option is true, it
	// first records that the machine is shutting down, and asks the other nodes too. Releases
	// before 1.2 lack it.
	OpShutdown = api.Declare[bool, shutdown.View]("POST "+Prefix+"/shutdown", right.Command)
	// OpAwaitExport waits until clients see an export as configured, or returns why they cannot.
	OpAwaitExport = api.Declare[ExportRevision, string]("POST "+Prefix+"/volumes/{volume}/await-export", right.Command)
)

// The steps by which a node gets new keys; see cluster.Rotation.
var (
	// OpPrepareKeys stores the keys that the cluster is about to change over to.
	OpPrepareKeys = api.Declare[identity.Keys, api.None]("POST "+Prefix+"/keys/next", right.Vouch)
	// OpSaveKeys waits until the node has saved the keys that a revision calls for.
	OpSaveKeys = api.Declare[uint64, api.None]("POST "+Prefix+"/keys/save", right.Vouch)
	// OpReturn makes a node that is shut out fetch new keys.
	OpReturn = api.Declare[ReturnRequest, api.None]("POST "+Prefix+"/keys/return", right.Local)
)

// Notice holds the options of OpNotice.
type Notice struct {
	Volume uint32 `json:"volume,omitzero"` // 0 if any volume may be affected
	Cause  string `json:"cause"`
}

// ReturnRequest has a token from api.OpReadmit, and the address of the node that has issued it.
type ReturnRequest struct {
	Address string `json:"address"`
	Token   string `json:"token" secret:"text"`
}

// OpChangeDisk starts or stops using a disk, as the node's configuration file now says.
var OpChangeDisk = api.Declare[DiskChange, DiskChanged]("POST "+Prefix+"/disks", right.Local)

// DiskChange holds the options of OpChangeDisk.
type DiskChange struct {
	Action api.DiskAction `json:"action"`
	// Name is that of a disk, or the path of a directory that holds only fast parts.
	Name string `json:"name"`
	Dir  string `json:"dir,omitzero"`
	// Force gives up a failed disk even if no other node serves a volume on it.
	Force bool `json:"force,omitzero"`
	// DryRun only checks that the change is allowed. The file need not have been changed yet.
	DryRun bool `json:"dry_run,omitzero"`
}

// DiskChanged is the result of OpChangeDisk.
type DiskChanged struct {
	// Rebuilding names the volumes of which the node gets new copies.
	Rebuilding []string `json:"rebuilding,omitzero"`
	Warnings   []string `json:"warnings,omitzero"`
}

// LeaderOptions are the options of OpLeader.
type LeaderOptions struct {
	// Wait delays the response for up to a few seconds, until the leader's node ID differs from
	// Known.
	Wait  bool   `json:"wait"`
	Known uint64 `json:"known"`
}

// LeaderResult identifies a volume's leader, as reported by a node that holds a replica.
type LeaderResult struct {
	ID   uint32 `json:"id"`   // volume ID
	Node uint64 `json:"node"` // the leader's node ID, or 0 if there is none
	Term uint64 `json:"term"` // the term that the answer applies to
}

// BlocksOptions are the options of OpBlocks.
type BlocksOptions struct {
	Volume uint64 `json:"volume"` // its ID
}

// ExportsChange lists the paths that are to be exported, and those that no longer are.
type ExportsChange struct {
	Add    []string `json:"add,omitempty"`
	Remove []string `json:"remove,omitempty"`
	// MayShare lists all exports that need no dataset of their own after the change, also those
	// that it does not touch. It is empty before clusterversion.SharedDatasets.
	MayShare []string `json:"may_share,omitempty"`
}

// ExportsSurvey selects paths of an ExportsChange.
type ExportsSurvey struct {
	// Existing lists the added paths that are directories already.
	Existing []string `json:"existing,omitzero"`
	// Detached lists the removed paths whose files would stay out of an enclosing export.
	Detached []string `json:"detached,omitzero"`
	// Sharing lists the paths of MayShare whose files are, or stay, part of an enclosing export.
	Sharing []string `json:"sharing,omitzero"`
	// Unmarked lists the added paths that are exported, and in which the old handles of files with
	// hard links may still work.
	Unmarked []string `json:"unmarked,omitzero"`
}

// Paths lists paths in a volume.
type Paths struct {
	Paths []string `json:"paths"`
}

// BackupKey describes the change of a backup job's key.
type BackupKey struct {
	Job string `json:"job,omitzero"`
	// Repository names the old key. The leader's own configuration may be behind.
	Repository config.Repository `json:"repository,omitzero"`
	NewKeyFile string            `json:"new_key_file,omitzero"`
}

// Progress is the result of OpProgress.
type Progress struct {
	// Count is the cluster.State.Count of the node's state, and Index the last entry in that state.
	Count uint64 `json:"count,omitzero"`
	Index uint64 `json:"index,omitzero"`
	// Current means that the node is the cluster leader and holds the lease, so that its state has
	// every command that was acknowledged before the request.
	Current bool `json:"current,omitzero"`
	// Pending means that the node's log has entries that are not in that state yet.
	Pending bool `json:"pending,omitzero"`
}

// SettingsRevision identifies the settings that a volume has in one cluster state.
type SettingsRevision struct {
	// Revision is cluster.Volume.Revision. Count is cluster.State.Count, which stands in for it
	// until the upgrade to clusterversion.CarriedSettings is final.
	Revision uint64 `json:"revision,omitzero"`
	Count    uint64 `json:"count,omitzero"`
}

// ExportRevision is an export as of a revision of the configuration.
type ExportRevision struct {
	Path     string `json:"path"`
	Revision uint64 `json:"revision"`
}

// Client calls the internal and the public routes of one node.
type Client struct {
	*client.Client
	Conn       *api.Conn
	distrusted bool // see Distrust
}

// NewClient returns a client for the socket of the node with the given data directory.
func NewClient(dataDir string) *Client { return newClient(api.LocalConn(dataDir)) }

// NewRemoteClient returns a client for another node; see api.NewConn. A request that is made while
// serving another passes that one's credential on.
func NewRemoteClient(where, by string, dial api.Dial) *Client {
	conn := api.NewConn(where, by, dial)
	conn.Annotate(apiserver.PassCredential)
	return newClient(conn)
}

func newClient(conn *api.Conn) *Client { return &Client{Client: (*client.Client)(conn), Conn: conn} }

// State returns the cluster's state, without secrets.
func (c *Client) State(ctx context.Context) (*cluster.State, error) {
	return OpState.Call(ctx, c.Conn, api.None{})
}

// Progress calls OpProgress. For a data node of an older release, it works the answer out from the
// node's status and state, and leaves Index zero.
func (c *Client) Progress(ctx context.Context) (Progress, error) {
	progress, err := OpProgress.Call(ctx, c.Conn, api.None{})
	if api.HTTPStatus(err) != http.StatusNotFound || c.distrusted {
		return progress, err
	}

	// The lease is checked first. A state that is read later has at least what the leader had then.
	status, err := c.Status(ctx, true /* local */)
	if err != nil {
		return Progress{}, err
	}
	state, err := c.State(ctx)
	if err != nil {
		return Progress{}, err
	}
	return Progress{Count: state.Count, Current: status.Quorum.Serving}, nil
}

// Do executes a cluster command and returns once the node has applied it. A command that the state
// machine rejects yields a *cause.Error.
func (c *Client) Do(ctx context.Context, cmd cluster.Command) (cluster.Result, error) {
	result, err := OpCommand.Call(ctx, c.Conn, cmd)
	if err != nil {
		return result, err
	}
	return result, result.Err()
}

// Blocks calls OpBlocks. The caller must close the result.
func (c *Client) Blocks(ctx context.Context, volume uint32, request []byte) (io.ReadCloser, error) {
	return OpBlocks.Open(ctx, c.Conn, "" /* name */, BlocksOptions{Volume: uint64(volume)}, bytes.NewReader(request))
}

// CheckNotReceiving refuses to delete datasets while a copy or a restore is writing to one. Both
// the sender and the receiver of OpExec check this.
func CheckNotReceiving(doomed []api.Dataset) error {
	for _, dataset := range doomed {
		if dataset.Receiving != "" {
			const text = "nothing was deleted, because a %s to %s is running: wait for it, or stop it"
			fields := cause.Fields{Path: dataset.Path, Transfer: dataset.Receiving}
			return cause.Errorf(cause.Running, text, dataset.Receiving, dataset.Path).With(fields)
		}
	}
	return nil
}
