package report

import (
	"holdfast/client/api"
	"holdfast/internal/cluster"
	"holdfast/internal/network/identity"
)

// Authority describes the cluster's certificate authority.
func Authority(state *cluster.State) api.AuthorityStatus {
	status := api.AuthorityStatus{Rotated: state.Rotation.Time, AcceptsOld: state.Rotation.Former != nil}

	// A node that has just joined has no state yet.
	if cert, err := identity.ParseCertificate([]byte(state.CA)); err == nil {
		status.Expires = cert.NotAfter
	}
	return status
}
