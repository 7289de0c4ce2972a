package alerts

import (
	"testing"

	"holdfast/client/api"
	"holdfast/test/nodetest"
)

// TestStatusAfterLoss cuts off the witness and then the other data node, so that silence is the
// only sign of their loss. A status requested immediately afterward must not count them.
func TestStatusAfterLoss(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{Roles: nodetest.TwoAndWitness})
		leader := c.Leader()
		for _, lost := range []*nodetest.Node{c.Nodes[2], c.Other(leader)} {
			nodetest.Await(t, func() bool {
				_, v, err := c.View(leader)
				return err == nil && v.Safety == api.SafetyFull
			}, func() string { return "the volume does not become safe" })

			reconnect := c.Isolate(lost)
			status, volume, err := c.View(leader)
			if err != nil {
				t.Fatal(err)
			}

			if volume.Safety == api.SafetyFull {
				t.Errorf("without node %s the safety is %s, want less: %+v", lost.Name, volume.Safety, volume.Replicas)
			}
			for _, replica := range volume.Replicas {
				if replica.Node == lost.Name && (replica.Active || replica.InSync) {
					t.Errorf("the lost node %s is shown as %+v, want neither active nor in sync", lost.Name, replica)
				}
			}
			for _, voter := range status.Quorum.Voters {
				if voter.Node == lost.Name && voter.State == api.NodeAnswers {
					t.Errorf("node %s is lost, and shown as a voter that answers", lost.Name)
				}
			}

			reconnect()
			c.AwaitInSync(3)
			leader = c.Leader()
		}
	})
}
