package api

import (
	"time"

	"holdfast/internal/cluster/right"
)

var (
	// OpRotate replaces the cluster's authority and keys, or ends what the former ones have issued.
	OpRotate = public[RotateRequest, Rotation]("POST /v1/rotation", right.Certify)
	// OpReadmit creates a token with which a node that has missed a rotation gets new keys. It
	// needs no majority, and only the responding node accepts the token.
	OpReadmit = public[ReadmitRequest, TokenResult]("POST /v1/nodes/{node}/readmit", right.Certify, WithoutMajority)
)

// RotateRequest asks for a step of a rotation.
type RotateRequest struct {
	// Without names the nodes that are down and get no new keys. They are shut out until they are
	// readmitted.
	Without []string `json:"without,omitzero"`
	// Finish ends the certificates, passwords and API tokens from before the last rotation, instead
	// of starting another.
	Finish bool `json:"finish,omitzero"`
	// DryRun only checks the request, and lists who is affected.
	DryRun bool `json:"dry_run,omitzero"`
}

// Rotation describes the cluster's keys after a RotateRequest.
type Rotation struct {
	// Changed is unset after a dry run, and if the step had been taken before.
	Changed   bool            `json:"changed"`
	Authority AuthorityStatus `json:"authority"`
	// Bearers lists who depends on the old keys. After Finish, it lists who has lost access.
	Bearers []Bearer `json:"bearers"`
	// Secrets lists what an old disk may reveal, and only its issuer can replace.
	Secrets []string `json:"secrets"`
	// ShutOut names the members that have no new keys.
	ShutOut []string `json:"shut_out,omitzero"`
	// Unconfirmed describes the nodes that may accept the old keys until they have caught up.
	Unconfirmed []string `json:"unconfirmed,omitzero"`
}

// Bearer is a person, a program or a set of machines that relies on the cluster's keys.
type Bearer struct {
	// Kind is administrator, reader, mirror, NFS client, user, API token, CSI driver or TLS
	// clients.
	Kind   string `json:"kind"`
	Name   string `json:"name"`
	Serial string `json:"serial,omitzero"` // of its certificate, if it has one
	// Remedy says how it gets what it needs.
	Remedy string `json:"remedy"`
	// Forgeable is set for a certificate of release 1.0, of which a duplicate can be made with the
	// old keys.
	// From the rotation on, it can only read.
	Forgeable bool `json:"forgeable,omitzero"`
}

// AuthorityStatus describes the cluster's certificate authority.
type AuthorityStatus struct {
	Expires time.Time `json:"expires,omitzero"`
	// Rotated is when the authority and the keys were last replaced.
	Rotated time.Time `json:"rotated,omitzero"`
	// AcceptsOld is set from a rotation until it is finished.
	AcceptsOld bool `json:"accepts_old,omitzero"`
}

// ReadmitRequest asks for a token that readmits a node.
type ReadmitRequest struct {
	Lifetime time.Duration `json:"lifetime_ns,omitzero"` // how long the token is valid; one hour by default
}
