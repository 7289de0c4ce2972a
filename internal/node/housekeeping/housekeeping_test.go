package housekeeping

import (
	"strings"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/network/identity"
)

// TestCheckRenewed checks that a node keeps its certificate if the new certificate expires earlier
// or is unusable.
func TestCheckRenewed(t *testing.T) {
	made := time.Now().AddDate(-1, 0, 0)
	authority := func() *identity.CA {
		ca, err := identity.NewCA("test", identity.NewClusterID(), made)
		if err != nil {
			t.Fatal(err)
		}
		return ca
	}
	own, foreign := authority(), authority()

	key, err := identity.NewKey()
	if err != nil {
		t.Fatal(err)
	}
	request, err := identity.NewRequest(key, "w")
	if err != nil {
		t.Fatal(err)
	}

	sign := func(by *identity.CA, at time.Time) api.CertificateResult {
		cert, err := by.SignNode(request, identity.NodeInfo{Number: 3, Name: "w"}, at)
		if err != nil {
			t.Fatal(err)
		}
		return api.CertificateResult{Certificate: string(cert), CA: string(own.CertificatePEM())}
	}
	had := sign(own, time.Now().AddDate(0, -2, 0))
	creds, err := identity.NewCredentials([]byte(had.Certificate), key, []byte(had.CA))
	if err != nil {
		t.Fatal(err)
	}

	for name, tt := range map[string]struct {
		next api.CertificateResult
		want string
	}{
		"as usual":                {sign(own, time.Now()), ""},
		"signed with clock ahead": {sign(own, time.Now().AddDate(5, 0, 0)), ""},
		"the same":                {had, ""},
		"signed with dead clock":  {sign(own, time.Unix(0, 0)), "the clock of the data node that signed it is behind"},
		"of another authority":    {sign(foreign, time.Now()), "cannot be used"},
		"nothing":                 {api.CertificateResult{CA: had.CA}, "cannot be used"},
	} {
		t.Run(name, func(t *testing.T) {
			err := checkRenewed(creds, tt.next)
			wrongOutcome := (err == nil) != (tt.want == "")
			wrongReason := err != nil && !strings.Contains(err.Error(), tt.want)
			if wrongOutcome || wrongReason {
				t.Errorf("got %v, want %q", err, tt.want)
			}
		})
	}
}
