package alerts

import (
	"net"
	"testing"

	"holdfast/internal/base/platform"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/test/nodetest"
)

// TestSettingsNotInEffect configures one node with settings that are accepted but cannot work.
func TestSettingsNotInEffect(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{OneMachine: true, Roles: []cluster.Role{cluster.RoleData}})
		client := c.Mount("3", "/data")
		ctx := c.Context()
		c.MustWrite(client, "file", nil)

		exportAlso(c, "/data/file/below")
		c.AwaitAlertAndVerdict("not-in-effect", "/data/file is not a directory")
		exportAlso(c, "/other")
		c.Mount("3", "/other") // the bad export does not block other changes

		_, before, _ := c.View(c.Nodes[0])
		if err := client.Remove(ctx, client.Root(), "file"); err != nil {
			t.Fatal(err)
		}
		nodetest.Await(t, func() bool {
			_, v, _ := c.View(c.Nodes[0])
			return len(v.Faults) == 0 && v.Published != before.Published
		}, func() string { return "the export does not come into effect by itself" })

		host, _, _ := net.SplitHostPort(c.Nodes[0].Peer)
		taken, err := platform.Listen(ctx, "tcp", net.JoinHostPort(host, "0"))
		if err != nil {
			t.Fatal(err)
		}
		defer taken.Close()
		c.ChangeVolume(func(v *config.VolumeSpec) { v.NodePort = uint16(taken.Addr().(*net.TCPAddr).Port) })
		c.AwaitAlertAndVerdict("shut-out", "node port "+taken.Addr().String())

		c.ChangeVolume(func(v *config.VolumeSpec) {
			v.NodePort = 0
			v.Listen = "192.0.2.77:2049"
		})
		c.AwaitAlertAndVerdict("cannot-serve", "does not have the address 192.0.2.77")
	})
}
