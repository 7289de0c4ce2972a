package workflow

import (
	"strings"
	"testing"

	"holdfast/internal/cluster"
)

// The chart's pods set their token again after a rotation, so that its end does not revoke it.
func TestRotationNamesChartToken(t *testing.T) {
	state := &cluster.State{Users: []cluster.User{{Name: "kubernetes", Role: cluster.UserProvisioner, Token: true}}}
	if got := strings.Join(foreignSecrets(state), "; "); !strings.Contains(got, "Helm chart") {
		t.Errorf("got the secrets %q, want the token of the Helm chart", got)
	}
}
