package api

import (
	"errors"
	"net/http"
	"time"

	"holdfast/internal/cluster/config"
	"holdfast/internal/cluster/right"
)

var (
	// OpConfig returns the whole configuration.
	OpConfig = public[None, Config]("GET /v1/config", right.Read)
	// OpApply replaces the whole configuration atomically.
	OpApply = public[ApplyRequest, Change]("PUT /v1/config", right.Change)
	// OpEdit changes single settings, and leaves all others as they are at that moment.
	OpEdit = public[EditRequest, Change]("PATCH /v1/config", right.Change)
	// OpInspect returns what the nodes' machines lack for a configuration, and changes nothing.
	OpInspect = public[config.Spec, []Finding]("POST /v1/config/inspect", right.Change)
	// OpStartMaintenance starts maintenance, or changes when it ends.
	OpStartMaintenance = public[MaintenanceRequest, Change]("PUT /v1/maintenance", right.Change)
	// OpEndMaintenance ends maintenance.
	OpEndMaintenance = public[None, Change]("DELETE /v1/maintenance", right.Change)
)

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
	// Changes lists the changed settings, for dry runs and for requests that replace a
	// specification.
	Changes []config.Change `json:"changes,omitempty"`
	// NewAddresses lists the volumes that are new or whose addresses have changed.
	NewAddresses []string `json:"new_addresses,omitempty"`
	Warnings     []string `json:"warnings,omitempty"`
	// Findings lists what the nodes lack for new or changed groups and fencing devices, and for
	// volumes that are yet to be adopted.
	Findings []Finding `json:"findings,omitempty"`
	// Mount is the command that mounts an export that was added.
	Mount string `json:"mount,omitempty"`
	// PartOf is the enclosing export in whose snapshots, backups and quota the files of an added
	// export stay, if they do.
	PartOf string `json:"part_of,omitempty"`
	// DirectoryExists is set by the dry run for a new export whose directory is known to exist.
	DirectoryExists bool `json:"directory_exists,omitzero"`
	// DirectoryIsNew is set by the dry run for a new export whose directory is known not to exist.
	DirectoryIsNew bool `json:"directory_is_new,omitzero"`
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

// EditRequest changes some settings atomically. All must belong to one volume, to one node, to one
// failover group, or else to the cluster itself.
type EditRequest struct {
	Edits []Edit `json:"edits"`
	// Force skips the checks that the nodes can use a new address, repository or fencing device.
	Force bool `json:"force,omitzero"`
	// TakeOver names a backup job that continues the repository of another job, volume or cluster.
	TakeOver string `json:"take_over,omitzero"`
	// Confirm lets a job continue a repository that has backups which the job will not keep.
	Confirm bool `json:"confirm,omitzero"`
	// DryRun runs the checks but changes nothing.
	DryRun bool `json:"dry_run,omitzero"`
}

// Edit changes one setting, or adds or removes one item of a list.
type Edit struct {
	// Key leads to the setting, as in ["volumes", "main", "size"]. It names an item of a list by
	// its name, its path, its export or its match.
	Key []string `json:"key"`
	// Value is the new value. Without one, the setting gets its default, or the item is removed.
	Value any `json:"value,omitzero"`
	// Was is the value that the caller has seen. If it is given and the setting has another one,
	// the request is refused as outdated.
	Was any `json:"was,omitzero"`
	// New is like Was for a setting or an item that the caller has seen to be absent.
	New bool `json:"new,omitzero"`
}

// MaintenanceRequest starts maintenance.
type MaintenanceRequest struct {
	Until time.Time `json:"until,omitzero"` // omitted means until it is ended
	Why   string    `json:"why,omitempty"`
}

// maxTries limits how often RetryStale attempts a change.
const maxTries = 5

// RetryStale calls change again if it fails because the configuration has changed since change
// read it.
func RetryStale(change func() (Change, error)) (Change, error) {
	for try := 1; ; try++ {
		result, err := change()
		refusal, refused := errors.AsType[*Error](err)
		stale := refused && refusal.Status == http.StatusPreconditionFailed
		if !stale || try == maxTries {
			return result, err
		}
	}
}
