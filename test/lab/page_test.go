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
	lab := ForTest(t)
	cluster, guests := startCluster(t, lab, 1)
	page := browser.Start(t, lab.Net)
	load := startProbe(t, guests[0], cluster.Export())
	loads := []*Load{load}

	leader := runFreely(t, cluster, loads)
	link, _, _ := strings.Cut(command(t, leader, "web"), "\n")
	page.Open(link)
	page.Await("main", "OK.*1 client")

	next := other(t, cluster, leader)
	start := time.Now()
	page.Click("Move " + clusterVolume)
	page.Choose("Move to", next.Name)
	page.Click("Move")
	page.Await("dialog", "moved from node "+leader.Name+" to node "+next.Name)
	page.Click("Close")
	t.Logf("the client waited %v", awaitProgress(t, loads, start, "the move"))
	page.Await("main", `root \(link\).*1 client waited`)

	page.Click(clusterVolume)
	page.Click("Run a drill")
	page.Click("Run the drill")
	page.Await("dialog", "Nothing was lost")

	// Open the page at the volume's address, and kill the node that serves it.
	leader = runFreely(t, cluster, loads)
	link, _, _ = strings.Cut(command(t, leader, "web"), "\n")
	page.Open(strings.Replace(link, leader.Addr, clusterAddr, 1))
	page.Await("header", "node "+leader.Name)

	start = time.Now()
	if _, err := cluster.Lose(t.Context(), leader, LossKill); err != nil {
		t.Fatal(err)
	}
	page.Await("main", `AT RISK.*[Nn]ode `+leader.Name+` is not responding.*failover`)
	t.Logf("the page reported the failover after %v", round(time.Since(start)))
	awaitProgress(t, loads, start, "the failover")
	stopProbe(t, load)
}
