package api

import (
	"encoding/json"

	"holdfast/internal/cluster/event"
	"holdfast/internal/cluster/right"
)

var (
	// OpOpenAPI returns the OpenAPI description.
	OpOpenAPI = public[None, json.RawMessage]("GET /v1/openapi.json", right.Read)
	// OpStatus returns the cluster's status.
	OpStatus = public[StatusOptions, Status]("GET /v1/status", right.Status)
	// OpEvents returns the cluster's events, oldest first.
	OpEvents = public[EventOptions, []event.Event]("GET /v1/events", right.Read)
)
