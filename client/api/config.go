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
