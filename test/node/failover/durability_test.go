package failover

import (
	"bytes"
	"slices"
	"strings"
	"testing"

	"holdfast/client/api"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/cluster/event"
	"holdfast/internal/wire/nfsclient"
	"holdfast/test/nodetest"
)

// crashWhileBuffering calls write, crashes all nodes at once and starts them again.
func crashWhileBuffering(c *nodetest.Cluster, crash func(...*nodetest.Node), write func()) {
	c.T.Helper()
	c.AwaitVolume("buffering", func(v *api.VolumeStatus) bool { return v.Buffering })
	write()
	crash(c.Nodes...)
	c.Start(c.Nodes...)
	c.AwaitInSync(3)
}

func TestDurabilityMemory(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{Extra: "    durability: memory\n"})
		losses := func() uint32 {
			_, v, err := c.View(c.Leader())
			if err != nil {
				t.Fatal(err)
			}
			return v.Losses
		}

		// Killing all processes loses nothing.
		workload := c.Workload()
		crashWhileBuffering(c, c.Kill, func() { c.AwaitOps(workload, 300) })
		c.AwaitOps(workload, 20)
		c.Verify(workload)
		if n := losses(); n != 0 {
			t.Errorf("%d losses after the processes were killed, want 0", n)
		}

		// After a power failure of all nodes, the volume returns by itself and tells its clients.
		content := bytes.Repeat([]byte("kept"), 5000)
		var files []nfsclient.File
		for _, version := range []string{"3", "4.1"} {
			client := c.Mount(version, "/data")
			c.MustWrite(client, "file"+version, content)
			file, err := client.Open(c.Context(), client.Root(), "file"+version, nfsclient.OpenOptions{})
			if err != nil {
				t.Fatal(err)
			}
			files = append(files, file)
		}

		writer := c.Mount("3", "/data")
		write := func() {
			for range 10 {
				c.MustWrite(writer, "last", content)
			}
		}
		crashWhileBuffering(c, c.PowerOff, write)

		before := losses()
		if before == 0 {
			t.Error("0 losses after the power failure, want at least 1")
		}
		for _, file := range files {
			if err := file.Write(c.Context(), content, 0); err == nil {
				t.Error("a client continues to write although its earlier writes may be lost")
			}
		}

		c.MustRead(writer, "file4.1", content)
		c.MustRead(c.Mount("4.1", "/data"), "file3", content)
		c.ExpectEqualReplicas()
		nodetest.Await(t, func() bool {
			events, _ := c.Leader().API().Events(c.Context(), 0, false)
			return slices.ContainsFunc(events, func(e event.Event) bool {
				return strings.Contains(e.Text, "may have been lost")
			})
		}, func() string { return "no event reports the loss" })

		// Once the status says disk, a power failure puts nothing at risk.
		write()
		spec := c.Spec()
		spec.Durability = config.DurabilityDisk
		c.MustDo(cluster.Command{SetVolume: &cluster.SetVolume{Spec: spec}})
		c.AwaitVolume("durability disk", func(v *api.VolumeStatus) bool { return v.Serving && v.Durability == "" })

		c.PowerOff(c.Nodes...)
		c.Start(c.Nodes...)
		if n := losses(); n != before {
			t.Errorf("%d losses with durability disk, want %d", n, before)
		}
		c.MustRead(writer, "last", content)
	})
}
