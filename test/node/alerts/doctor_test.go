package alerts

import (
	"slices"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/doctor"
	"holdfast/internal/cluster/config"
	"holdfast/test/nodetest"
)

// TestDoctorAfterSlowStatus checks that the wait for a silent node's status takes no time from the
// doctor's checks.
func TestDoctorAfterSlowStatus(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{})
		admin := c.Nodes[0].API()
		cfg, err := admin.Config(c.Context())
		if err != nil {
			t.Fatal(err)
		}

		// With this tick, the status waits as long as it ever does.
		cfg.Spec.Tick = config.Duration(200 * time.Millisecond)
		request := api.ApplyRequest{Base: cfg.Revision, Spec: cfg.Spec, Confirm: true}
		if _, err := admin.Apply(c.Context(), request); err != nil {
			t.Fatal(err)
		}
		time.Sleep(5 * time.Second)

		reconnect := c.Isolate(c.Nodes[2])
		defer reconnect()
		findings, err := admin.Doctor(c.Context())
		if err != nil {
			t.Fatal(err)
		}

		peers := findings[slices.IndexFunc(findings, func(f api.Finding) bool { return f.ID == "peers" })]
		if want := doctor.Limit * 3 / 4; peers.Took < want {
			t.Errorf("the check gave up after %v, want at least %v: %s", peers.Took, want, peers.Found)
		}
	})
}
