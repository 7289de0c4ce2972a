package api

import "holdfast/internal/cluster/right"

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
