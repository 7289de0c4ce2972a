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
)

// sign issues a certificate to the node with the given number and name. request is the node's
// certificate signing request. The request and the result are in PEM.
func (o *Service) sign(request string, number uint64, name string) ([]byte, error) {
	ca, err := o.authority()
	if err != nil {
		return nil, err
	}
	return ca.SignNode([]byte(request), identity.NodeInfo{Number: number, Name: name}, o.now())
}

// authority opens the cluster's certificate authority. Only data nodes can do this.
func (o *Service) authority() (*identity.CA, error) {
	state := o.cluster.State()
	ca, err := identity.OpenCA([]byte(state.CA), state.SealedKey, o.id.ClusterKey)
	if err != nil {
		return nil, fmt.Errorf("open the cluster's certificate authority: %w", err)
	}
	return ca, nil
}

// NodeCertificate renews the certificate of the requesting node. number is that node's number, and
// request is its certificate signing request in PEM.
func (o *Service) NodeCertificate(ctx context.Context, number uint64, request string) (api.CertificateResult, error) {
	member := o.cluster.State().Node(number)
	if member == nil || number == 0 {
		return api.CertificateResult{}, api.Errorf(http.StatusForbidden,
			"only nodes of the cluster can renew a node's certificate")
	}

	if o.isWitness() {
		return o.askDataNode(func(c *peerapi.Client) (api.CertificateResult, error) {
			return peerapi.OpRenew.Call(ctx, c.Conn, request)
		})
	}

	cert, err := o.sign(request, number, member.Name)
	if err != nil {
		return api.CertificateResult{}, err
	}
	return o.certificateResult(cert)
}

// maxAdminLifetime limits the lifetime of an administrator's certificate.
const maxAdminLifetime = 5 * 365 * 24 * time.Hour

// AdminCertificate signs a certificate for an administrator, a read-only user, a mirror or an NFS
// client. It also records the certificate in the cluster state, with requester as the user that
// asked for it.
func (o *Service) AdminCertificate(
	ctx context.Context, requester string, request api.CertificateRequest,
) (api.CertificateResult, error) {
	if request.Lifetime <= 0 || request.Lifetime > maxAdminLifetime {
		return api.CertificateResult{}, api.Errorf(http.StatusBadRequest,
			"a certificate's lifetime must be positive and at most %v", maxAdminLifetime)
	}
	if o.isWitness() {
		// May returns the usual refusal, with its advice.
		return api.CertificateResult{}, cluster.PartyWitness.CheckRight(right.Certify)
	}

	clusterCA, err := o.authority()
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
		nfs, err := identity.NewNFSAuthority(o.id.ClusterKey, clusterCA.CertificatePEM())
		if err != nil {
			return api.CertificateResult{}, err
		}
		sign = nfs.SignClient
		nfsCAPEM = string(nfs.CertificatePEM())
	case request.ReadOnly:
		sign = clusterCA.SignReader
	case request.Mirror:
		sign = clusterCA.SignMirror
	}

	cert, err := sign([]byte(request.Request), request.Name, request.Lifetime, o.now())
	if err != nil {
		return api.CertificateResult{}, api.Errorf(http.StatusBadRequest, "%v", err)
	}
	result, err := o.certificateResult(cert)
	if err != nil {
		return result, err
	}
	// An NFS client's certificate comes from a separate authority.
	result.CA = cmp.Or(nfsCAPEM, result.CA)

	// Never hand out a certificate that the cluster has not recorded.
	record := &cluster.Certificate{
		Serial:   result.Serial,
		Name:     request.Name,
		ReadOnly: request.ReadOnly,
		Mirror:   request.Mirror,
		NFS:      request.NFS,
		Issuer:   request.Issuer,
		SignedBy: o.id.Name,
		Expires:  result.Expires,
	}
	outcome, err := o.cluster.Do(ctx, requester, cluster.Command{AddCertificate: record})
	if err != nil {
		return result, err
	}
	return result, outcome.Err()
}

// certificateResult describes a newly issued certificate.
func (o *Service) certificateResult(pem []byte) (api.CertificateResult, error) {
	cert, err := identity.ParseCertificate(pem)
	if err != nil {
		return api.CertificateResult{}, fmt.Errorf("read the new certificate: %w", err)
	}
	return api.CertificateResult{
		Certificate: string(pem),
		CA:          o.cluster.State().CA,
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
