package api

import (
	"time"

	"holdfast/internal/cluster/right"
)

var (
	// OpSecrets lists the stored secrets. No operation returns their values.
	OpSecrets = public[None, []Secret]("GET /v1/secrets", right.Read)
	// OpSetSecret stores a secret, which settings can then name as secret:NAME in place of a file.
	OpSetSecret = public[SecretRequest, Change]("PUT /v1/secrets/{name}", right.Change)
	// OpRemoveSecret removes a stored secret that no setting uses.
	OpRemoveSecret = public[None, Change]("DELETE /v1/secrets/{name}", right.Change)
)

// MaxSecretBytes limits SecretRequest.Value.
const MaxSecretBytes = 8 << 10

// SecretRequest stores a secret.
type SecretRequest struct {
	// Kind is webhook-url, mail-password, s3-credentials, backup-key or mirror-certificate.
	Kind string `json:"kind,omitzero"`
	// Value is the text of the secret, as a file would hold it. It is never shown again.
	Value string `json:"value,omitzero" secret:"text"`
	// Replace overwrites a secret of the same name and kind, unless it is a backup key in use.
	Replace bool `json:"replace,omitzero"`
}

// Secret describes a stored secret.
type Secret struct {
	Name    string    `json:"name,omitzero"`
	Kind    string    `json:"kind,omitzero"`
	Changed time.Time `json:"changed,omitzero"`
	// UsedBy describes the channels, backup jobs and mirrors that use it.
	UsedBy []string `json:"used_by,omitzero"`
}
