package api

import (
	"time"

	"holdfast/internal/cluster/right"
)

var (
	// OpTokens lists the unused join tokens.
	OpTokens = public[None, []Token]("GET /v1/tokens", right.Read)
	// OpCreateToken creates a token that lets one machine join or replace a node.
	OpCreateToken = public[TokenRequest, TokenResult]("POST /v1/tokens", right.Certify)
	// OpDeleteToken withdraws an unused token.
	OpDeleteToken = public[None, Change]("DELETE /v1/tokens/{id}", right.Change)
	// OpCertificates lists the certificates of administrators and NFS clients.
	OpCertificates = public[None, []Certificate]("GET /v1/certificates", right.Read)
	// OpCreateCertificate signs the certificate of an administrator or an NFS client.
	OpCreateCertificate = public[CertificateRequest, CertificateResult]("POST /v1/certificates", right.Certify)
	// OpRevoke revokes a certificate and everything that was issued with it.
	OpRevoke = public[RevokeOptions, Revocation]("DELETE /v1/certificates/{serial}", right.Certify)
)

// TokenRequest asks for a join token.
type TokenRequest struct {
	Role     string        `json:"role,omitempty"`     // data (the default) or witness; ignored if Replaces is set
	Lifetime time.Duration `json:"lifetime_ns"`        // how long the token is valid; one hour by default
	Replaces string        `json:"replaces,omitempty"` // the node that the new node replaces
	// Force replaces a node even if it responds or may have the only copy of recent data.
	Force  bool   `json:"force,omitempty"`
	Issuer string `json:"-"` // the certificate that the caller presented
}

// TokenResult is a new join token.
type TokenResult struct {
	ID      string    `json:"id"`
	Token   string    `json:"token" secret:"text"` // for `holdfast join`; shown only once
	Expires time.Time `json:"expires"`
	// Address is the peer address at which the new node can join.
	Address  string   `json:"address"`
	Warnings []string `json:"warnings,omitempty"`
	// HasKeys is set if the token replaces a node whose data directory has the cluster's keys.
	HasKeys bool `json:"has_keys,omitzero"`
}

// CertificateRequest asks for a certificate for remote use of the API, or for an NFS client.
type CertificateRequest struct {
	Name     string        `json:"name"`
	Lifetime time.Duration `json:"lifetime_ns"`
	// Request is a certificate signing request (PEM). The private key stays with the caller.
	// For a mirror it may be empty: the node then makes the key, and the lifetime defaults to five
	// years.
	Request string `json:"request"`
	// ReadOnly limits the certificate's holder to read access.
	ReadOnly bool   `json:"read_only,omitempty"`
	Issuer   string `json:"-"` // the certificate that the caller presented
	// Mirror lets the bearer only send changes to the mirrors that accept its name.
	Mirror bool `json:"mirror,omitempty"`
	// NFS asks for the certificate of an NFS client, which has no rights in the API.
	NFS bool `json:"nfs,omitempty"`
}

// CertificateResult holds a certificate and the CA's certificates, in PEM.
type CertificateResult struct {
	Certificate string    `json:"certificate"`
	CA          string    `json:"ca"`
	Serial      string    `json:"serial"`
	Expires     time.Time `json:"expires"`
	// Bundle is set if the node has made the key. It is what the other cluster needs for its
	// mirror's certificate_file, and is shown only once.
	Bundle string `json:"bundle,omitzero" secret:"text"`
}

// Token is an unused join token, without its secret.
type Token struct {
	ID       string    `json:"id"`
	Role     string    `json:"role"`
	Expires  time.Time `json:"expires"`
	Replaces string    `json:"replaces,omitempty"` // the node that the new node replaces
	Issuer   string    `json:"issuer,omitempty"`   // its creator's credentials, as for a certificate
}

// Certificate describes an administrator's certificate.
type Certificate struct {
	Serial   string `json:"serial"` // in hex
	Name     string `json:"name"`
	ReadOnly bool   `json:"read_only,omitempty"`
	By       string `json:"by"` // the requester
	// Issuer is the certificate that the requester presented. It is empty for a local request. For
	// an owner it is "link", or "user:NAME" and that user's certificates, separated by commas.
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
	// Warnings names the nodes and the volumes that have not confirmed the revocation.
	Warnings []string `json:"warnings,omitzero"`
}
