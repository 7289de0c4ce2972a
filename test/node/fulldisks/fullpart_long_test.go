//go:build integration && long

package fulldisks

import (
	"fmt"
	"math/rand/v2"
	"os"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"holdfast/internal/cluster"
	"holdfast/internal/wire/nfsclient"
	"holdfast/test/nodetest"
	"holdfast/test/seed"
)

// fillingParts maps the name of a subtest to whether the fast part fills up, or the large disk.
var fillingParts = map[string]bool{"fast part": true, "large disk": false}

// TestEitherPartFull runs the tests of full disks with each of the two parts filling alone.
func TestEitherPartFull(t *testing.T) {
	for part, fastFills := range fillingParts {
		options := withFastPart(fullOptions(), fastFills)
		nodetest.Subtest(t, part+"/clients", func(t *testing.T) { testLifeOnFullDisks(t, options, 1) })
		nodetest.Subtest(t, part+"/another program", func(t *testing.T) { testLastByte(t, options) })
		nodetest.Subtest(t, part+"/restart", func(t *testing.T) {
			testFullToTheBrim(t, withFastPart(nodetest.Options{Tmpfs: "size=200m"}, fastFills))
		})
	}
}

// TestFullDiskSparesFastPart fills the large disk of one node, which falls behind. The entries that
// it cannot apply must not fill its fast part.
func TestFullDiskSparesFastPart(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, withFastPart(nodetest.Options{Tmpfs: "size=200m"}, true /* fastFills */))
		client := c.Mount("3", "/data")
		noise := seed.Bytes(t, 10<<20)
		c.MustWrite(client, "f", noise)

		// The node returns to writes that were admitted without it.
		node := c.Other(c.Leader())
		c.MustStop(node)
		c.MustWrite(client, "missed", make([]byte, 20<<20))
		c.Must(os.RemoveAll(node.Dir + "/ballast"))
		size := fmt.Sprint("size=", nodetest.Usage(node.Dir)+10<<20)
		c.Must(unix.Mount("", node.Dir, "", unix.MS_REMOUNT, size))
		c.Start(node)

		for range 25 {
			time.Sleep(time.Second)
			c.MustWrite(client, "f", noise)
		}
		if used := nodetest.Usage(node.Fast); used > 136<<20 {
			t.Errorf("%d MiB of the fast part are used, want its reserve of 64 MiB to be free", used>>20)
		}

		c.Must(unix.Mount("", node.Dir, "", unix.MS_REMOUNT, "size=1500m"))
		c.AwaitInSync(3)
		c.ExpectEqualReplicas()
	})
}

// TestCopyOutgrowsFastPart rebuilds a copy whose metadata does not fit until its fast part is
// enlarged.
func TestCopyOutgrowsFastPart(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, withFastPart(nodetest.Options{Tmpfs: "size=900m"}, true /* fastFills */))
		client := c.Mount("4.1", "/data").(*nfsclient.V4)
		node := c.Nodes[2]
		c.MustStop(node)
		c.Must(unix.Mount("", node.Fast, "", unix.MS_REMOUNT, "size=100m"))

		hoarder := &glutton{c: c, client: client, dir: client.Root(), noise: seed.Bytes(t, 4<<20)}
		hoarder.rand = rand.New(rand.NewPCG(seed.Rand(t).Uint64(), 0))
		c.Must(hoarder.hoard(90 << 20))
		c.MustDo(cluster.Command{RebuildCopy: &cluster.RebuildCopy{Volume: "v", Node: node.Name, Discard: true}})
		c.Start(node)

		var alerts string
		nodetest.Await(t, func() bool {
			status, _ := c.Nodes[0].API().Status(c.Context(), false)
			alerts = fmt.Sprint(status.Warnings())
			for _, alert := range status.Alerts {
				if alert.Code == "no-space" && strings.Contains(alert.Detail, "on the fast part") {
					return true
				}
			}
			return false
		}, func() string { return "want an alert that the copy does not fit on the fast part, got " + alerts })
		c.MustWrite(client, "f", hoarder.noise)
		allRun(c)

		c.Must(unix.Mount("", node.Fast, "", unix.MS_REMOUNT, "size=900m"))
		c.AwaitInSync(3)
		c.ExpectEqualReplicas()
	})
}
