package damage

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"holdfast/client/api"
	"holdfast/internal/cluster"
	"holdfast/test/nodetest"
	"holdfast/test/seed"
)

// TestDamageDuringMove damages the copy that a move is building, and follows the alert's advice.
func TestDamageDuringMove(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{Extra: "    rebuild_rate: 1MiB\n"})
		client := mountLarge(c, "4.1")
		c.MustWrite(client, "f", seed.Bytes(t, 12<<20))
		outrunLog(c, client)
		c.AwaitInSync(3)

		target := c.NewNode("d")
		c.Join(target, cluster.RoleData, "")
		keepOn(c, "a", "b", "d")
		c.AwaitVolume("a move", func(v *api.VolumeStatus) bool {
			replica := replicaOf(v, target)
			return replica.Learner && replica.MissingBytes > 0
		})
		c.MustWrite(client, "g", seed.Bytes(t, 20<<10))
		c.MustStop(target)
		garble(t, target, "log/*", 12)
		c.Start(target)

		var alerts []api.Alert
		nodetest.Await(t, func() bool {
			status, err := c.Leader().API().Status(c.Context(), false)
			alerts = status.Alerts
			return err == nil && slices.ContainsFunc(alerts, func(a api.Alert) bool {
				return a.Code == "replica-damaged" && strings.Contains(a.Remedy, "volume set v --nodes")
			})
		}, func() string { return fmt.Sprintf("no alert shows the way out: %+v", alerts) })

		keepOn(c, "a", "b", "c")
		awaitReplicaNodes(c, 3)
		c.AwaitVolume("three copies", func(v *api.VolumeStatus) bool { return v.Safety == api.SafetyFull })
	})
}
