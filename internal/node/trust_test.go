package node

import (
	"slices"
	"strings"
	"testing"
	"time"

	"holdfast/internal/admin/api"
	"holdfast/internal/network/identity"
)

// TestClockMonthsAhead starts one of three nodes with a clock so far ahead that all certificates
// have expired.
func TestClockMonthsAhead(t *testing.T) {
	c, set := skewed(t)
	odd := c.nodes[2]
	c.awaitStatus(odd, func(s *api.Status) bool { return len(s.Nodes) == 3 })
	c.mustStop(odd)
	set(odd, 100*24*time.Hour)
	c.start(odd)
	s := c.awaitStatus(odd, func(s *api.Status) bool {
		return len(s.Nodes) == 3 && s.Nodes[0].State == api.NodeExpired && s.Nodes[1].State == api.NodeExpired
	})
	if len(s.Warnings) == 0 || !strings.Contains(s.Warnings[0], "this node's clock is probably wrong") || s.RemovalNotice != "" {
		t.Errorf("node c says %q, %q", s.Warnings, s.RemovalNotice)
	}
	s = c.awaitStatus(c.nodes[0], func(s *api.Status) bool {
		return s.Nodes[2].State == api.NodeRefuses && s.Nodes[1].State == api.NodeAnswers
	})
	if text := strings.Join(s.Warnings, "\n"); !strings.Contains(text, "node c rejects this node's certificate") || !strings.Contains(text, "compare the two clocks") || strings.Contains(text, "node c is not responding at") || s.RemovalNotice != "" {
		t.Errorf("node a says %q, %q", s.Warnings, s.RemovalNotice)
	}
	// Correct the clock.
	set(odd, 0)
	for _, n := range c.nodes {
		c.awaitStatus(n, func(s *api.Status) bool {
			return !slices.ContainsFunc(s.Nodes, func(n api.NodeStatus) bool { return n.ID != s.ID && n.State != api.NodeAnswers })
		})
	}
}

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
	ca, foreign := authority(), authority()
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
		return api.CertificateResult{Certificate: string(cert), CA: string(ca.CertificatePEM())}
	}
	had := sign(ca, time.Now().AddDate(0, -2, 0))
	creds, err := identity.NewCredentials([]byte(had.Certificate), key, []byte(had.CA))
	if err != nil {
		t.Fatal(err)
	}
	for name, tt := range map[string]struct {
		next api.CertificateResult
		want string
	}{
		"as usual":                {sign(ca, time.Now()), ""},
		"signed with clock ahead": {sign(ca, time.Now().AddDate(5, 0, 0)), ""},
		"the same":                {had, ""},
		"signed with dead clock":  {sign(ca, time.Unix(0, 0)), "the clock of the data node that signed it is behind"},
		"of another authority":    {sign(foreign, time.Now()), "cannot be used"},
		"nothing":                 {api.CertificateResult{CA: had.CA}, "cannot be used"},
	} {
		t.Run(name, func(t *testing.T) {
			if err := checkRenewed(creds, tt.next); (err == nil) != (tt.want == "") || err != nil && !strings.Contains(err.Error(), tt.want) {
				t.Errorf("got %v, want %q", err, tt.want)
			}
		})
	}
}
