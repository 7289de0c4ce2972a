//go:build browser

package lab

import (
	"strings"
	"testing"
	"time"

	"holdfast/test/browser"
)

// TestPageWithLinuxClient moves a volume by mouse while a Linux client writes. The browser uses the
// volume's address, so the page must follow the volume, also when the node that serves it dies.
func TestPageWithLinuxClient(t *testing.T) {
	l := ForTest(t)
	c, guests := startCluster(t, l, 1)
	b := browser.Start(t, l.Net)
	load := startProbe(t, guests[0], c.Export())
	loads := []*Load{load}
	leader := runFreely(t, c, loads)
	link, _, _ := strings.Cut(command(t, leader, "web"), "\n")
	b.Open(link)
	b.Await("main", "OK.*1 client")

	next := other(t, c, leader)
	start := time.Now()
	b.Click("Move " + clusterVolume)
	b.Choose("Move to", next.Name)
	b.Click("Move")
	b.Await("dialog", "moved from node "+leader.Name+" to node "+next.Name)
	b.Click("Close")
	t.Logf("the client waited %v", awaitProgress(t, loads, start, "the move"))
	b.Await("main", `root \(link\).*1 client waited`)
	b.Click(clusterVolume)
	b.Click("Run a drill")
	b.Click("Run the drill")
	b.Await("dialog", "Nothing was lost")

	leader = runFreely(t, c, loads)
	link, _, _ = strings.Cut(command(t, leader, "web"), "\n")
	b.Open(strings.Replace(link, leader.Addr, clusterAddr, 1))
	b.Await("header", "node "+leader.Name)
	start = time.Now()
	if _, err := c.Lose(t.Context(), leader, LossKill); err != nil {
		t.Fatal(err)
	}
	b.Await("main", `AT RISK.*[Nn]ode `+leader.Name+` is not responding.*failover`)
	t.Logf("the page reported the failover after %v", round(time.Since(start)))
	awaitProgress(t, loads, start, "the failover")
	stopProbe(t, load)
}
