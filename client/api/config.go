package api

import (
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
