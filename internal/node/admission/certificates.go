package admission

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/right"
	"holdfast/internal/network/identity"
	"holdfast/internal/server/keyring"
)

// sign issues a certificate to the node with the given number and name, from the authority of
// state. request is the node's certificate signing request, in PEM.
func (o *Service) sign(
	state *cluster.State, request string, number uint64, name string,
) (api.CertificateResult, error) {
	ca, err := o.keys.Current(state).Open()
	if err != nil {
		return api.CertificateResult{}, err
	}
	cert, err := ca.SignNode([]byte(request), identity.NodeInfo{Number: number, Name: name}, o.now())
	if err != nil {
		return api.CertificateResult{}, err
	}
	return certificateResult(ca, cert)
}

// NodeCertificate renews the certificate of the requesting node. owner describes its present
// certificate, and request is its certificate signing request in PEM.
func (o *Service) NodeCertificate(
	ctx context.Context, owner identity.Peer, request string,
) (api.CertificateResult, error) {
	// A request that was admitted just before a rotation must not get a certificate from after it.
	state := o.cluster.State()
	member := state.Node(owner.Node)
	if member == nil || owner.Generation != state.Rotation.Generation {
		return api.CertificateResult{}, api.Errorf(http.StatusForbidden,
			"only nodes of the cluster can renew a node's certificate")
	}

	if o.isWitness() {
		return o.askDataNode(func(c *peerapi.Client) (api.CertificateResult, error) {
			return peerapi.OpRenew.Call(ctx, c.Conn, request)
		})
	}

	return o.sign(state, request, member.Number, member.Name)
}

// maxAdminLifetime limits the lifetime of an administrator's certificate.
const maxAdminLifetime = 5 * 365 * 24 * time.Hour

// AdminCertificate signs a certificate for an administrator, a read-only user, a mirror or an NFS
// client. It also records the certificate in the cluster state, with requester as the user that
// asked for it.
func (o *Service) AdminCertificate(
	ctx context.Context, requester string, request api.CertificateRequest,
) (api.CertificateResult, error) {
	if request.Mirror && request.Request == "" {
		return o.mirrorBundle(ctx, requester, request)
	}
	if request.Lifetime <= 0 || request.Lifetime > maxAdminLifetime {
		return api.CertificateResult{}, api.Errorf(http.StatusBadRequest,
			"a certificate's lifetime must be positive and at most %v", maxAdminLifetime)
	}
	if o.isWitness() {
		// May returns the usual refusal, with its advice.
		return api.CertificateResult{}, cluster.PartyWitness.CheckRight(right.Certify)
	}

	state := o.cluster.State()
	clusterCA, err := o.keys.Current(state).Open()
	if err != nil {
		return api.CertificateResult{}, err
	}

	sign := clusterCA.SignAdmin
	nfsCAPEM := ""

	bothAPIKinds := request.ReadOnly && request.Mirror
	anyAPIKind := request.ReadOnly || request.Mirror
	nfsWithAPIKind := request.NFS && anyAPIKind
	switch {
	case bothAPIKinds || nfsWithAPIKind:
		return api.CertificateResult{}, api.Errorf(http.StatusBadRequest,
			"a certificate is either read-only, or for a mirror, or for an NFS client")
	case request.NFS:
		nfs, err := keyring.DeriveAuthorities(o.keys.Accepted(state))
		if err != nil {
			return api.CertificateResult{}, err
		}
		sign = nfs.ForClients().SignClient
		nfsCAPEM = nfs.PEM()
	case request.ReadOnly:
		sign = clusterCA.SignReader
	case request.Mirror:
		sign = clusterCA.SignMirror
	}

	cert, err := sign([]byte(request.Request), request.Name, request.Lifetime, o.now())
	if err != nil {
		return api.CertificateResult{}, api.Errorf(http.StatusBadRequest, "%v", err)
	}
	result, err := certificateResult(clusterCA, cert)
	if err != nil {
		return result, err
	}
	// An NFS client's certificate comes from a separate authority.
	result.CA = cmp.Or(nfsCAPEM, result.CA)

	// Never hand out a certificate that the cluster has not recorded.
	record := &cluster.Certificate{
		Serial:     result.Serial,
		Name:       request.Name,
		ReadOnly:   request.ReadOnly,
		Mirror:     request.Mirror,
		NFS:        request.NFS,
		Issuer:     request.Issuer,
		SignedBy:   o.id.Name,
		Expires:    result.Expires,
		Generation: clusterCA.Generation(),
	}
	outcome, err := o.cluster.Do(ctx, requester, cluster.Command{AddCertificate: record})
	if err != nil {
		return result, err
	}
	return result, outcome.Err()
}

// mirrorBundle is AdminCertificate for a caller that cannot make a key, such as a browser. The node
// does not keep the key.
func (o *Service) mirrorBundle(
	ctx context.Context, requester string, request api.CertificateRequest,
) (api.CertificateResult, error) {
	key, err := identity.NewKey()
	if err != nil {
		return api.CertificateResult{}, err
	}
	keyPEM, err := identity.MarshalKey(key)
	if err != nil {
		return api.CertificateResult{}, err
	}
	signingRequest, err := identity.NewRequest(key, request.Name)
	if err != nil {
		return api.CertificateResult{}, err
	}

	request.Request = string(signingRequest)
	request.Lifetime = cmp.Or(request.Lifetime, maxAdminLifetime)
	result, err := o.AdminCertificate(ctx, requester, request)
	if err != nil {
		return api.CertificateResult{}, err
	}
	result.Bundle = result.Certificate + string(keyPEM) + result.CA
	return result, nil
}

// certificateResult describes a newly issued certificate.
func certificateResult(ca *identity.CA, pem []byte) (api.CertificateResult, error) {
	cert, err := identity.ParseCertificate(pem)
	if err != nil {
		return api.CertificateResult{}, fmt.Errorf("read the new certificate: %w", err)
	}
	return api.CertificateResult{
		Certificate: string(pem),
		CA:          string(ca.CertificatePEM()),
		Serial:      cert.SerialNumber.Text(16),
		Expires:     cert.NotAfter,
	}, nil
}

// askDataNode forwards a request that a witness cannot handle. It tries the data nodes in turn
// until one succeeds.
func (o *Service) askDataNode(
	ask func(c *peerapi.Client) (api.CertificateResult, error),
) (api.CertificateResult, error) {
	errs := []error{
		api.Errorf(http.StatusServiceUnavailable, "no data node is responding, and a witness cannot sign certificates"),
	}
	state := o.cluster.State()
	for i := range state.Nodes {
		if state.Nodes[i].Role != cluster.RoleData {
			continue
		}

		client, err := o.cluster.Peer(state.Nodes[i].Number)
		if err != nil {
			errs = append(errs, err)
			continue
		}
		result, err := ask(client)
		if err == nil {
			return result, nil
		}
		errs = append(errs, err)
	}

	return api.CertificateResult{}, errors.Join(errs...)
}
