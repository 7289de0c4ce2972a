package api

import (
	"errors"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"holdfast/internal/cluster/config"
)

// None is the options of a request that has none.
type None struct{}

// StatusOptions select a status.
type StatusOptions struct {
	// Local returns only the responding node's view, without querying other nodes.
	Local bool `json:"local,omitempty"`
	// Brief omits the lists of clients. It is for frequent polling, and may be half a second old.
	Brief bool `json:"brief,omitempty"`
}

// EventOptions select events.
type EventOptions struct {
	After uint64 `json:"after,omitempty"` // the number of the last event already seen
	Wait  bool   `json:"wait,omitempty"`  // wait until there is an event
}

// Config is the cluster's configuration.
type Config struct {
	// Revision counts configuration changes. Pass it as the base of a change to detect concurrent
	// changes.
	Revision uint64      `json:"revision"`
	Spec     config.Spec `json:"spec"`
	Members  []Member    `json:"members"`
}

// Member is a node that has joined the cluster.
type Member struct {
	Name string `json:"name"`
	Role string `json:"role"` // data or witness
	Peer string `json:"peer"` // the host and port at which other nodes reach it
}

// Change is the outcome of a change to the configuration.
type Change struct {
	// Revision is the configuration's revision afterward.
	Revision uint64 `json:"revision"`
	// Changes lists the changed settings, for requests that replace a specification.
	Changes []config.Change `json:"changes,omitempty"`
	// NewAddresses lists the volumes that are new or whose addresses have changed.
	NewAddresses []string `json:"new_addresses,omitempty"`
	Warnings     []string `json:"warnings,omitempty"`
	// Findings lists what the nodes lack for new or changed groups and fencing devices, and for
	// volumes that are yet to be adopted.
	Findings []Finding `json:"findings,omitempty"`
	// Mount is the command that mounts an export that was added.
	Mount string `json:"mount,omitempty"`
}

// ApplyRequest replaces the whole configuration atomically.
type ApplyRequest struct {
	Base uint64      `json:"base"` // the revision that the change was planned for
	Spec config.Spec `json:"spec"`
	// Delete allows the deletion of volumes that are not in Spec, with all their data.
	Delete bool `json:"delete,omitempty"`
	// Confirm allows changes that can do harm.
	Confirm bool `json:"confirm,omitempty"`
	// Force skips the check that some node could serve each new address, and accepts findings that
	// are problems.
	Force bool `json:"force,omitempty"`
	// DryRun runs the checks but changes nothing. It needs no confirmation.
	DryRun bool `json:"dry_run,omitempty"`
}

// MaintenanceRequest starts maintenance.
type MaintenanceRequest struct {
	Until time.Time `json:"until,omitzero"` // omitted means until it is ended
	Why   string    `json:"why,omitempty"`
}

// NodeSettings changes a node's settings. An omitted field leaves the setting unchanged.
type NodeSettings struct {
	Zone *string `json:"zone,omitempty"`
	// SecondPeer is the node's address on a second network. An empty value removes it.
	SecondPeer *string `json:"second_peer,omitempty"`
	// Fence is the node's fencing device. An empty value removes the device.
	Fence *config.Fence `json:"fence,omitempty"`
}

// RemoveNodeOptions control the removal of a node.
type RemoveNodeOptions struct {
	// Force removes the node even if volumes will survive fewer failures.
	Force bool `json:"force,omitempty"`
	// NoWait responds as soon as the removal has started.
	NoWait bool `json:"no_wait,omitempty"`
}

// Removal is the outcome of removing a node.
type Removal struct {
	Node string `json:"node"`
	// Done is unset if the removal is still in progress. A node cannot observe the end of its own
	// removal.
	Done bool `json:"done"`
}

// StandbyRequest puts a node into standby.
type StandbyRequest struct {
	// Force proceeds even if a volume or failover group could not continue without the node.
	Force bool `json:"force,omitempty"`
	// Rolling is for a caller that stops one node at a time. The node waits until everything could
	// continue without the node instead of refusing, and assumes that other nodes in standby keep
	// running.
	Rolling bool `json:"rolling,omitempty"`
	// NoWait responds without waiting for volumes and failover groups to move.
	NoWait bool `json:"no_wait,omitempty"`
	// Timeout limits the wait. The default is 1 minute, or 10 minutes if the node has a failover
	// group.
	Timeout time.Duration `json:"timeout_ns,omitempty"`
}

// Standby is the outcome of putting a node into standby.
type Standby struct {
	// Node is the node's status before the request.
	Node NodeStatus `json:"node"`
	// Stuck lists the volumes and failover groups that no other node can take over, and AtRisk
	// those that may stop if the node stops. Both are empty unless the request was forced.
	Stuck  []string `json:"stuck,omitempty"`
	AtRisk []string `json:"at_risk,omitempty"`
	// Groups is the state of the failover groups before the request.
	Groups GroupBaseline `json:"groups"`
}

// GroupBaseline is the state that failover groups must return to after a node's restart.
type GroupBaseline struct {
	Running []string `json:"running,omitempty"` // the groups that were running
	Able    []string `json:"able,omitempty"`    // the groups that the node could run
}

// ResumeRequest takes a node out of standby.
type ResumeRequest struct {
	// Await, if set, first waits until the node responds, its copies are in sync, all volumes are
	// served, and the failover groups have returned to this baseline.
	Await *GroupBaseline `json:"await,omitempty"`
	// StayInStandby only waits.
	StayInStandby bool `json:"stay_in_standby,omitempty"`
}

// OffResult is the outcome of confirming that a node is off.
type OffResult struct {
	// Alone is the node of a pair that continues alone.
	Alone string `json:"alone,omitempty"`
	// Behind lists the volumes that it does not serve because its copies may be missing data.
	Behind []string `json:"behind,omitempty"`
	// Groups lists the failover groups that may now start on another node.
	Groups []string `json:"groups,omitempty"`
}

// ErrNoPair means that an operation for two-node clusters with fencing devices does not apply.
var ErrNoPair = errors.New("the cluster is not a pair")

// Volume combines a volume's configuration and status.
type Volume struct {
	Spec   config.VolumeSpec `json:"spec"`
	ID     uint32            `json:"id"`
	Status *VolumeStatus     `json:"status,omitempty"`
	// Mounts holds the command that mounts each export, in the order of the exports.
	Mounts []string `json:"mounts,omitempty"`
}

// VolumeOptions control how a volume is read.
type VolumeOptions struct {
	// Wait waits up to a minute until the volume is served as configured and its addresses respond.
	Wait bool `json:"wait,omitempty"`
}

// VolumeRequest creates a volume or replaces its configuration.
type VolumeRequest struct {
	// Spec is the whole configuration. A replacement removes the exports that it does not list.
	Spec config.VolumeSpec `json:"spec"`
	// Base is the revision that a replacement is based on. 0 means any.
	Base uint64 `json:"base,omitempty"`
	// Force skips the checks that some node could serve a new address, and that all can use the
	// repository of a new or changed backup job.
	Force bool `json:"force,omitempty"`
	// TakeOver names a backup job that continues the repository of another job, volume or cluster.
	// It applies only to a replacement.
	TakeOver string `json:"take_over,omitempty"`
	// Confirm lets a job continue a repository that has backups which the job will not keep.
	Confirm bool `json:"confirm,omitempty"`
	// DryRun runs the checks but changes nothing.
	DryRun bool `json:"dry_run,omitempty"`
}

// ExportOptions control the removal of an export.
type ExportOptions struct {
	Path string `json:"path"`
	// DeleteData also deletes the files and snapshots at and below Path. The export may have been
	// removed earlier.
	DeleteData bool `json:"delete_data,omitempty"`
}

// MoveRequest moves a volume or a failover group.
type MoveRequest struct {
	To string `json:"to,omitempty"` // the node; omitted means the best one
}

// RepairRequest compares a volume's copies and rebuilds the wrong ones.
type RepairRequest struct {
	// Wrong is the node whose copy is wrong. Without it, only unreadable copies are rebuilt.
	Wrong string `json:"wrong,omitempty"`
	// Discard deletes the old copy immediately instead of setting it aside.
	Discard bool `json:"discard,omitempty"`
}

// Repair is the outcome of a RepairRequest.
type Repair struct {
	Steps []string    `json:"steps,omitempty"` // the actions taken
	Check CheckResult `json:"check"`           // the comparison afterward
}

// ReleaseRequest drops clients of a volume along with all their state.
type ReleaseRequest struct {
	// Client is a client's ID, or a machine's name or address for all its clients.
	Client string `json:"client"`
}

// GroupRequest creates a failover group or replaces its configuration.
type GroupRequest struct {
	Spec config.GroupSpec `json:"spec"`
	// Base is the revision that a replacement is based on. 0 means any.
	Base uint64 `json:"base,omitempty"`
}

// GroupOptions control how a failover group is read.
type GroupOptions struct {
	// Wait, if set, waits up to ten minutes until the group is running or off. A deleted group
	// counts as off.
	Wait GroupState `json:"wait,omitempty"`
}

// WhatIfOptions select the failures to simulate.
type WhatIfOptions struct {
	Without []string `json:"without,omitempty"` // the nodes whose loss to simulate
}

// GroupRecoverRequest lets a failover group start with incomplete data. Exactly one field is set.
type GroupRecoverRequest struct {
	// On is the node whose outdated copy is used.
	On string `json:"on,omitempty"`
	// RolledBack declares that an administrator has rolled the storage back to an earlier state.
	RolledBack bool `json:"rolled_back,omitempty"`
}

// Token is an unused join token, without its secret.
type Token struct {
	ID       string    `json:"id"`
	Role     string    `json:"role"`
	Expires  time.Time `json:"expires"`
	Replaces string    `json:"replaces,omitempty"` // the node that the new node replaces
	Issuer   string    `json:"issuer,omitempty"`   // the certificate that its creator presented
}

// Certificate describes an administrator's certificate.
type Certificate struct {
	Serial   string `json:"serial"` // in hex
	Name     string `json:"name"`
	ReadOnly bool   `json:"read_only,omitempty"`
	By       string `json:"by"` // the requester
	// Issuer is the certificate that the requester presented. It is empty for a local request.
	Issuer   string    `json:"issuer,omitempty"`
	SignedBy string    `json:"signed_by"` // the node that signed it
	Issued   time.Time `json:"issued"`
	Expires  time.Time `json:"expires"`
	State    string    `json:"state"` // valid, expired or revoked
	// Mirror lets the bearer only send changes to the mirrors that accept its name.
	Mirror bool `json:"mirror,omitempty"`
	// NFS means that the bearer is an NFS client.
	NFS bool `json:"nfs,omitempty"`
}

// RevokeOptions control the revocation of a certificate.
type RevokeOptions struct {
	Why string `json:"why,omitempty"` // the reason, for the events
	// DryRun only lists the certificates that would be revoked with it.
	DryRun bool `json:"dry_run,omitempty"`
}

// Revocation is the outcome of revoking a certificate.
type Revocation struct {
	Serial string `json:"serial"`
	// Known is unset if the cluster has no record of that serial number. It is revoked regardless.
	Known bool `json:"known"`
	// Also describes the certificates, tokens and users that were created with it and are revoked
	// too.
	Also []string `json:"also,omitempty"`
}

// Volume returns the status of the named volume, or nil.
func (s *Status) Volume(name string) *VolumeStatus {
	return find(s.Volumes, func(v VolumeStatus) bool { return v.Name == name })
}

// NodeNamed returns the status of the named node, or nil.
func (s *Status) NodeNamed(name string) *NodeStatus {
	return find(s.Nodes, func(n NodeStatus) bool { return n.Name == name })
}

// GroupNamed returns the status of the named failover group, or nil.
func (s *Status) GroupNamed(name string) *GroupStatus {
	return find(s.Groups, func(g GroupStatus) bool { return g.Name == name })
}

func find[T any](all []T, match func(T) bool) *T {
	if i := slices.IndexFunc(all, match); i >= 0 {
		return &all[i]
	}
	return nil
}

// List joins names as in English prose: "a", "a and b", "a, b and c".
func List(names []string) string {
	if len(names) < 2 {
		return strings.Join(names, "")
	}
	last := len(names) - 1
	return strings.Join(names[:last], ", ") + " and " + names[last]
}

// NotFound returns the error for an unknown name, which lists the existing names of that kind.
func NotFound(kind, name string, existing []string) *Error {
	switch len(existing) {
	case 0:
		return Errorf(http.StatusNotFound, "%s %q not found; no %[1]ss exist yet", kind, name)
	case 1:
		return Errorf(http.StatusNotFound, "%s %q not found; the only %[1]s is %[3]s", kind, name, existing[0])
	}
	if most := 30; len(existing) > most {
		existing = append(slices.Clip(existing[:most-1]), strconv.Itoa(len(existing)-most+1)+" more")
	}
	return Errorf(http.StatusNotFound, "%s %q not found; the %[1]ss are %[3]s", kind, name, List(existing))
}

// maxTries limits how often RetryStale attempts a change.
const maxTries = 5

// RetryStale calls change again if it fails because the configuration has changed since change
// read it.
func RetryStale(change func() (Change, error)) (Change, error) {
	for try := 1; ; try++ {
		c, err := change()
		if e, ok := errors.AsType[*Error](err); !ok || e.Status != http.StatusPreconditionFailed || try == maxTries {
			return c, err
		}
	}
}
