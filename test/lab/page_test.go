//go:build browser

package lab

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/clusterversion"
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
	openPage(t, page, leader, "/")
	page.Await("main", "OK.*1 client")

	next := other(t, cluster, leader)
	start := time.Now()
	page.Click("Move " + clusterVolume)
	page.Choose("Move to", next.Name)
	confirmDialog(t, page, "Move", "moved from node "+leader.Name+" to node "+next.Name)
	t.Logf("the client waited %v", awaitProgress(t, loads, start, "the move"))
	page.Await("main", `root \(link\).*1 client waited`)

	page.Click(clusterVolume)
	page.Click("Run a drill")
	page.Click("Run the drill")
	page.Await("dialog", "Nothing was lost")

	// Open the page at the volume's address, and kill the node that serves it.
	leader = runFreely(t, cluster, loads)
	link, _, _ := strings.Cut(command(t, leader, "web"), "\n")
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

// openPage opens a view with the link of `holdfast web`.
func openPage(t *testing.T, page *browser.Browser, node *Node, view string) {
	t.Helper()
	link, _, _ := strings.Cut(command(t, node, "web"), "\n")
	page.Open(link + view)
}

// confirmDialog presses a dialog's button, waits for the result, and closes it.
func confirmDialog(t *testing.T, page *browser.Browser, button, result string) {
	t.Helper()
	page.Click(button)
	page.Await("dialog [role=status]", result)
	page.Click("Close")
}

// TestPageWithGroup takes the actions on a failover group.
func TestPageWithGroup(t *testing.T) {
	lab := ForTest(t)
	pair := newDiskPair(t, lab, groupTick)
	pair.awaitGroup(api.GroupRunning, pair.a)
	page := browser.Start(t, lab.Net)
	openPage(t, page, pair.a, "/")
	page.Await(".map", "runs it.*can take over")

	page.Click("disk")
	page.Click("Move disk")
	confirmDialog(t, page, "Move", "running on node b")
	page.Click("Stop disk")
	page.Fill("To confirm, type disk", "disk")
	confirmDialog(t, page, "Stop", "is off")
	page.Click("Start disk")
	confirmDialog(t, page, "Start", "is running")

	command(t, pair.a, "group", "set", "disk", "--unmanaged")
	page.Click("Manage it again")
	page.Click("Review")
	page.Await("dialog", "holdfast group set disk --unmanaged=false")
	confirmDialog(t, page, "Save", "was saved")

	page.Click("More for disk")
	page.Click("Delete disk")
	page.Fill("To confirm, type disk", "disk")
	confirmDialog(t, page, "Delete", "is deleted")
	page.Await("main", "No failover groups")
}

// TestPageFinalizesUpgrade uses the page while the other nodes still run release 1.0, and then ends
// the upgrade there.
func TestPageFinalizesUpgrade(t *testing.T) {
	old := firstRelease(t)
	next := holdfastBinary(t)
	lab := ForTest(t)
	cluster, err := lab.FormCluster(t.Context(), ClusterOptions{Binary: old, Roles: DataNodes(3)})
	mustAll(t, err)
	checkLogs(t, cluster)
	cluster.options.Binary = next
	upgrade := func(node *Node) {
		mustAll(t, restartCleanly(node))
		awaitHealthy(t, cluster)
	}

	upgrade(cluster.Nodes[0])
	command(t, cluster.Nodes[0], "move", clusterVolume, "--to", "b")
	page := browser.Start(t, lab.Net)
	openPage(t, page, cluster.Nodes[0], "/volumes/"+clusterVolume)
	page.Await("main", `Not upgraded: b and c.*Operations.*all \d`)
	page.Click("Files")
	page.Await("main", `Node b serves.*with release 1.0`)

	// Nodes of release 1.0 must be able to apply what the page changes.
	page.Click("Protection")
	page.Click("Schedule snapshots")
	page.Fill("Daily", "7")
	page.Click("Review")
	confirmDialog(t, page, "Save", "was saved")
	page.Click("Overview")
	page.Click("Add a notification")
	page.Fill("Name", "chat")
	page.Choose("Send by", "webhook")
	page.Fill("URL", "http://127.0.0.1:1/")
	page.Click("Review")
	page.Await("dialog [role=status]", "finalize-upgrade")
	page.Click("Cancel")

	upgrade(cluster.Nodes[1])
	upgrade(cluster.Nodes[2])
	name := page.Text(".brand span")
	page.Click("Finalize the upgrade")
	page.Fill("To confirm, type "+name, name)
	confirmDialog(t, page, "Finalize", fmt.Sprint("cluster version ", clusterversion.Newest))
	checkEqual(t, cluster)
}
