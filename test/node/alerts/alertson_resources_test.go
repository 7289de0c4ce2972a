package alerts

import (
	"strings"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/resources"
	"holdfast/internal/base/wait"
	"holdfast/test/nodetest"
	"holdfast/test/seed"
)

// expectNoBlame waits until earlier measurements have expired, and checks that nothing is scarce.
func expectNoBlame(c *nodetest.Cluster) {
	c.T.Helper()
	time.Sleep(api.ResourceWindow)

	status, err := c.Nodes[0].API().Status(c.Context(), false /* local */)
	c.Must(err)
	for _, alert := range status.Alerts {
		if alert.Code == "requests-slow" || strings.HasSuffix(alert.Code, "-short") {
			c.T.Errorf("got the alert %q after its cause has ended", alert.String())
		}
	}
	for _, node := range status.Nodes {
		if node.Resources == nil || node.Resources.Scarce != "" {
			c.T.Errorf("node %s has the resources %+v, want none scarce", node.Name, node.Resources)
		}
	}
}

func TestAlertsOnPauses(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{Roles: nodetest.TwoAndWitness})

		// A simulated pause does not stop the measurements, so it must fall between two of them.
		time.Sleep(wait.UntilBeat(time.Second))
		for range 4 {
			for _, node := range c.Nodes {
				node.Pause(time.Second)
			}
			time.Sleep(3 * time.Second)
		}
		c.ExpectAlert(c.Nodes[0], "cpu-short", "what pauses node "+c.Nodes[2].Name)

		// The status waits for a node that is paused for longer than a calm cluster would allow.
		c.Nodes[1].Pause(time.Second)
		status, err := c.Nodes[0].API().Status(c.Context(), false /* local */)
		c.Must(err)
		for _, alert := range status.Alerts {
			if alert.Code != "cpu-short" {
				t.Errorf("got the alert %q, want only those about the pauses", alert.String())
			}
		}
		volume := &status.Volumes[0]
		if !volume.TimingLengthened || status.ElectionSlack == 0 {
			t.Errorf("the election timeout is %v and the slack %v, want both lengthened",
				volume.ElectionTimeout, status.ElectionSlack)
		}
		expectNoBlame(c)
	})
}

func TestAlertsOnMemoryAndDisk(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{Roles: nodetest.OneDataNode})
		node := c.Nodes[0]
		client := c.Mount("3", "/data")

		node.Resources.Set(func(s *resources.Sample) { s.Memory.Used = s.Memory.Machine - 1<<20 })
		c.ExpectAlert(node, "memory-short")
		node.Resources.Set(nil)

		node.Disk.SetSpeed(nodetest.Speed{BytesPerSecond: 20 << 10})
		for _, name := range []string{"a", "b", "c", "d", "e"} {
			c.MustWrite(client, name, seed.Bytes(t, 60<<10))
		}
		c.ExpectAlert(node, "requests-slow", "faster disk")

		node.Disk.SetSpeed(nodetest.Speed{})
		expectNoBlame(c)
	})
}
