package node_test

import (
	"fmt"
	"net"
	"strings"
	"testing"

	"holdfast/client/api"
	"holdfast/internal/base/platform"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/test/nodetest"
)

// changeVolume changes the configuration of the volume v.
func (c *testCluster) changeVolume(change func(*config.VolumeSpec)) {
	c.T.Helper()
	state, err := c.Leader().API().State(c.Context())
	if err != nil {
		c.T.Fatal(err)
	}

	spec := state.Volume("v").Spec.Clone()
	change(&spec)
	c.MustDo(cluster.Command{SetVolume: &cluster.SetVolume{Spec: spec}})
}

// awaitAlert waits for an alert with the given code and text, and checks that the verdict reflects
// it.
func (c *testCluster) awaitAlert(code, text string) {
	c.T.Helper()
	var status api.Status
	nodetest.Await(c.T, func() bool {
		status, _ = c.Nodes[0].API().Status(c.Context(), false)
		for _, alert := range status.Alerts {
			if alert.Code == code && strings.Contains(alert.Text+": "+alert.Detail, text) {
				return true
			}
		}
		return false
	}, func() string { return fmt.Sprintf("no alert %s says %q: %+v", code, text, status.Alerts) })

	if code != "not-in-effect" && strings.Contains(status.Verdict.Text, "served") {
		c.T.Errorf("the verdict with the alert %s is %q, want one without \"served\"", code, status.Verdict.Text)
	}
}

// TestSettingsNotInEffect configures one node with settings that are accepted but cannot work.
func TestSettingsNotInEffect(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := newCluster(t, nodetest.Options{OneMachine: true, Roles: []cluster.Role{cluster.RoleData}}).startAll()
		client := c.Mount("3", "/data")
		ctx := c.Context()
		c.MustWrite(client, "file", nil)

		c.exportAlso("/data/file/below")
		c.awaitAlert("not-in-effect", "/data/file is not a directory")
		c.exportAlso("/other")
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
		c.changeVolume(func(v *config.VolumeSpec) { v.NodePort = uint16(taken.Addr().(*net.TCPAddr).Port) })
		c.awaitAlert("shut-out", "node port "+taken.Addr().String())

		c.changeVolume(func(v *config.VolumeSpec) {
			v.NodePort = 0
			v.Listen = "192.0.2.77:2049"
		})
		c.awaitAlert("cannot-serve", "does not have the address 192.0.2.77")
	})
}
