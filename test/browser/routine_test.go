//go:build browser

package browser

import (
	"errors"
	"fmt"
	"math"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/cli/demo"
	"holdfast/internal/node/disklist"
	"holdfast/internal/wire/nfsclient"
)

// TestRoutineWork does an administrator's first week with no shell after `holdfast web`.
func TestRoutineWork(t *testing.T) {
	site := startSite(t, calmTick)
	site.startLoad()
	page := site.open(site.Nodes[0])
	page.Await(".checklist", `Schedule snapshots.*Add a backup job.*Add a notification.*Run a drill`)

	createVolume(page)
	mount := site.mount(site.address(1), "/reports", "laptop")
	site.writeFile(mount, "budget.txt", "first draft")
	protectVolume(page)
	addUserAndNotification(page)
	restoreFiles(page, mount)
	loseLeader(page)
	replaceNode(page)
}

func createVolume(page console) {
	page.Click("Create a volume")
	page.Fill("Name", "projects")
	page.Fill("Address", "nonsense")
	page.Fill("Path", "/my files")
	page.Fill("Client 1", "127.0.0.0/8")
	page.Click("Review")
	page.awaitProblem("Address", "nonsense")
	page.Audit("refused")
	page.Fill("Address", page.site.address(1))
	page.Audit("create")
	page.Click("Review")
	page.Await("dialog", "No client will be able to write")
	page.confirm(`volume add projects --listen \S+ --export '/my files' --client 127.0.0.0/8:rw`,
		"Create", `is served.*mount -t nfs .* '127.0.1.1:/my files'`)

	page.follow("projects", "Exports", "Add an export")
	page.Fill("Path", "/reports")
	page.Fill("Client 1", "*")
	page.Fill("Options 1", "rw, insecure")
	page.Fill("Owner (UID)", "1000")
	page.Click("Review")
	page.confirm(`export add projects /reports --client '\*:rw,insecure' --uid 1000`, "Export", "exports /reports")
}

func protectVolume(page console) {
	page.follow("Protection", "Schedule snapshots of /reports")
	page.Fill("Hourly", "")
	page.Choose("Audit log", "changes")
	page.Audit("schedule")
	page.save("snapshots.*daily=7", `export set projects /reports --snapshots daily=7,weekly=4 --audit changes`)
	page.Click("Take a snapshot of /reports")
	page.Fill("Name", "monday")
	page.confirm(`snapshot add projects /reports monday`, "Take it", "snapshot/monday")

	repository := filepath.Join(filepath.Dir(page.site.binary), "backups")
	page.site.check(os.Mkdir(repository, 0o700))
	page.Click("Add a backup job")
	page.Fill("Location", repository)
	page.Fill("Every", "2d")
	page.Choose("Encryption", "new")
	page.Click("I have saved the key outside this cluster")
	page.Audit("backup-job")
	page.Click("Review")
	page.Await("dialog .diff", "backup nightly")
	page.Audit("review")
	page.confirm(`backup add projects nightly --repository \S+ --key-file secret:\S+ --every 48h --keep \S+`,
		"Add", "was added")
	page.Click("Back up now with nightly")
	page.confirm(`backup run projects nightly`, "Back up now", `has \d+ files`)

	page.follow("More for nightly", "Change the key of nightly", "I have saved the key outside this cluster")
	const key = "0123456789abcdefghijklmnopqrstuvwxyz"
	page.Fill("Key", key)
	page.typeName("nightly")
	page.confirm(`backup change-key projects nightly --new-key-file secret:\S+`, "Change the key", "has the new key")
	page.follow("More for nightly", "Verify nightly")
	page.confirm(`backup verify projects nightly`, "Verify", "found no damage")

	// The job returns to its repository, at first with a wrong key.
	page.follow("More for nightly", "Remove nightly")
	page.typeName("nightly")
	page.confirm(`backup remove projects nightly`, "Remove", "was saved")
	page.Click("Add a backup job")
	page.Fill("Location", repository)
	page.Choose("Encryption", "new")
	page.follow("I have saved the key outside this cluster", "Review", "Add")
	page.Await("dialog .problem", "wrong key")
	page.Fill("Key", key)
	page.Click("Review")
	page.confirm(`backup add projects nightly .*`, "Add", "was added")
}

const password = "correct horse battery"

func addUserAndNotification(page console) {
	const secretPath = "/hook-with-a-token"
	var messages atomic.Int32
	hook := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, request *http.Request) {
		if request.URL.Path == secretPath {
			messages.Add(1)
		}
	}))
	page.t.Cleanup(hook.Close)

	page.follow("Overview", "Add a notification")
	page.Fill("Name", "chat")
	page.Audit("notification")
	page.Choose("Send by", "webhook")
	page.Fill("URL", hook.URL+secretPath)
	page.Click("Review")
	page.confirm(`alert add chat --webhook -`, "Add", "now go to chat")
	page.follow("Settings", "Send a test to chat")
	page.confirm(`alert test chat`, "Send", "Sent 3 messages")
	if got := messages.Load(); got < 3 {
		page.t.Errorf("the webhook got %d messages, want one from each node", got)
	}

	var readable string
	page.Eval(`const {op} = await import("./base/api.js");
		return JSON.stringify(await Promise.all([op.Config, op.Events, op.Secrets, op.Status].map(o => o.call())))`,
		&readable)
	if strings.Contains(readable, secretPath) {
		page.t.Error("the API reveals the webhook's URL")
	}

	page.Click("Users")
	for _, user := range []struct{ name, role string }{{"alice", "owner"}, {"helpdesk", "restorer"}} {
		page.Click("Add a user")
		page.Fill("Name", user.name)
		page.Choose("Role", user.role)
		page.Fill("Password", password)
		page.confirm("user add "+user.name+" --role "+user.role, "Add", "has the role "+user.role)
	}
}

func restoreFiles(page console, mount *nfsclient.V4) {
	site := page.site
	site.check(mount.Remove(page.t.Context(), mount.Root(), "budget.txt"))
	page.Click("Log out")
	page.logIn("helpdesk", password)

	page.follow("Protection", "Restore a file", "/reports", "budget.txt")
	page.Await("main", `user 1000( \(\S+\))? on client 127\S+ removed it`)
	page.Click("Restore")
	page.confirm(`.*restore projects /reports/budget.txt --snapshot \S+`, "Restore", "Restored /reports/budget.txt")
	site.expectFile(mount, "budget.txt", "first draft")

	// A file that exists is replaced only after its name was typed, and is kept even then.
	site.writeFile(mount, "budget.txt", "second draft")
	page.Click("/reports")
	page.Choose("Show", "job nightly")
	page.Click("Restore")
	page.Await("dialog .equivalent", "--beside")
	page.Choose("Put it", "replace")
	page.Fill("To confirm, type budget.txt", "budget")
	page.Click("Restore")
	page.Await("dialog [role=status]", "nothing was changed")
	page.Audit("replace-file")
	site.expectFile(mount, "budget.txt", "second draft")

	page.typeName("budget.txt")
	page.submit(`.*restore projects /reports/budget.txt --job nightly --backup \S+ --replace`, "Restore", "is now")
	site.expectFile(mount, "budget.txt", "first draft")
	site.expectFile(mount, strings.TrimPrefix(page.Text(".result p:nth-child(2) .name"), "/reports/"), "second draft")

	// The whole export is restored in place, and the result can be found again.
	site.check(mount.Remove(page.t.Context(), mount.Root(), "budget.txt"))
	page.follow("Close", "Restore this directory")
	page.confirm(`.*restore projects /reports --job nightly --backup \S+ --only=missing`,
		"Restore", "Restored /reports")
	site.expectFile(mount, "budget.txt", "first draft")
	page.visit("volumes/projects/protection")
	page.Await("[aria-label='List of restores in projects']", `/reports.*helpdesk.*done.*1 file from backup`)
	page.Audit("restores")

	page.Click("Audit log")
	page.Await("main", `helpdesk.*/reports/budget.txt`)
	page.Click("Log out")
	page.logIn("alice", password)
}

// loseLeader kills node c while it serves the busy volume, and reads what happened before.
func loseLeader(page console) {
	site := page.site
	ctx := page.t.Context()
	site.check(site.Holdfast(ctx, site.Nodes[0], "move", demo.Volume, "--to", "c"))

	// Only node c can have measured a step that begins after the move.
	moved := time.Now()
	var measured api.HistoryPoint
	page.retry(func() error {
		history, err := site.api.History(ctx, demo.Volume)
		for _, point := range history.Points {
			if point.Time.Add(-history.Step).After(moved) && point.Ops > 0 {
				measured = point
				return nil
			}
		}
		return errors.Join(err, errors.New("the history has no step since the move"))
	})
	site.check(site.Kill(site.Nodes[2]))

	page.Click("Overview")
	page.Await("h1", "AT RISK")
	page.follow("demo", "Events")
	page.Await(".report[open]", "failover.*from c")
	page.Click("The hour before on volume demo")
	page.Await("main", `Operations.*Failovers: [1-9].*Alerts: [1-9].*not responding`)
	page.Audit("hour-before")

	// The legends have the last values of the period, which the next view takes over.
	end := measured.Time.Unix()
	page.visit(fmt.Sprintf("volumes/demo/history?from=%d&to=%d", end-600, end))
	at := measured.Time.Local().Format(time.TimeOnly)
	page.Await(".charts", fmt.Sprintf(`Operations.*%s\s+all %.0f/s`, at, math.Round(measured.Ops)))
	page.follow("Nodes", "c", "History")
	page.Await("main", `not responding.*CPU.*`+at+`\s+used \d.*per flush \d`)
}

// replaceNode follows the remedy of the alert about the dead node c.
func replaceNode(page console) {
	site := page.site
	page.Click("Overview")
	page.Await(".alerts", "Replace node c")
	page.Audit("remedy")
	page.Click("Replace node c if it is lost")
	page.typeName("c")
	page.submit(`node replace c`, "Create the token", "Waiting for the machine")
	page.Audit("join")

	// This is the new machine's installation.
	node := site.Nodes[2]
	site.check(os.RemoveAll(node.Dir))
	_, err := site.shell(page.Text(".result .command code")+" --no-start --peer "+node.Peer, node)
	site.check(err)
	site.check(site.Start(node))

	page.Await("dialog", "Node c has joined and is running")
	page.Click("Close")
	page.Await(".verdict", "OK.*At least 3 copies.*any one zone")
}

// TestOtherActions takes the actions that TestRoutineWork leaves out.
func TestOtherActions(t *testing.T) {
	site := startSite(t, calmTick)
	site.check(site.Holdfast(t.Context(), site.Nodes[0], "move", demo.Volume, "--to", "a"))
	page := site.open(site.Nodes[0])

	moveByKeyboard(page)
	changeSettings(page)
	checkInBackground(page)
	useSnapshots(page)
	setUpMirror(page)
	manageAccess(page)
	manageDisks(page)
	manageNodes(page)
	lockSnapshot(page)
}

func moveByKeyboard(page console) {
	tabTo := func(label string) {
		page.t.Helper()
		for presses := 0; page.Press(Tab) != label; presses++ {
			if presses > 60 {
				page.t.Fatalf("the Tab key does not reach %q", label)
			}
		}
	}

	tabTo("Volumes")
	page.Press(Enter)
	page.Await("h1", "Volumes")
	tabTo("More for demo")
	page.Press(Enter)
	tabTo("Run a drill on demo")
	page.Audit("menu")
	page.Press(Enter)
	page.Await("dialog", "real move")
	if focused := page.Press(Escape); focused != "More for demo" {
		page.t.Errorf("after the dialog, the focus is on %.40q, want the menu's button", focused)
	}

	tabTo("Move demo")
	page.Press(Enter)
	page.settle()
	page.Press("b")
	tabTo("Move")
	page.Press(Enter)
	page.Await("dialog [role=status]", "moved from node a to node b")
	page.Press(Escape)

	page.follow("Overview", "Run a drill on demo")
	page.confirm("drill demo --back", "Run the drill", "the client waited.*Nothing was lost")
	page.Await(".checklist", `Add a notification\s+Dismiss$`)
	page.Click("Dismiss all")
	page.confirm(`doctor checklist --dismiss snapshots,backup,notify`, "Dismiss", "hidden")
	page.Await(".checklist", "^$")
	page.follow("Settings", "Cluster", "Show them again")
	page.confirm(`doctor checklist --restore`, "Show them again", "No reminder")
}

func changeSettings(page console) {
	site := page.site
	meanwhile := func(flag string) {
		site.check(site.Holdfast(page.t.Context(), site.Nodes[0], "volume", "set", demo.Volume, flag))
	}

	// A colleague's change of another setting stays. One of the same setting is a conflict.
	page.visit("volumes/demo/settings")
	page.follow("More for demo", "Edit settings of demo", "More settings")
	page.Fill("Preferred nodes", "a, b")
	page.Audit("all-settings")
	meanwhile("--rebuild-rate=70MiB")
	page.save(`^[^\n]*prefer[^›]*$`, `volume set demo --prefer a,b`)
	page.Await("main", "Rebuild rate.*70 MiB per second")
	page.Click("Change Rebuild rate")
	page.Fill("Rebuild rate", "80MiB")
	meanwhile("--rebuild-rate=90MiB")
	page.Click("Review")
	page.awaitProblem("Rebuild rate", "has changed since")
	page.follow("Cancel", "Change Rebuild rate")
	page.Fill("Rebuild rate", "")
	page.save("90MiB", `volume set demo --rebuild-rate none`)

	// This setting has no flag, and turning it off is harmful.
	page.follow("Rarely needed settings", "Change Scrub rate")
	page.Fill("Scrub rate", "none")
	page.Click("Review")
	page.Await("dialog", "only when clients read it.*change scrub_rate in")
	page.typeName("demo")
	page.Audit("harmful")
	page.confirm(`config apply -f FILE`, "Save", "was saved")

	page.follow("Exports", "Edit /data", "Add client", "More settings")
	page.Fill("Client 2", "10.0.0.7")
	page.Fill("Bytes per second", "5MiB")
	page.save("10.0.0.7.*bytes=5MiB", `export set demo /data --client \S+ --client 10.0.0.7:rw --limit bytes=5MiB`)

	page.follow("More for /data", "Set a quota in /data")
	page.Choose("Applies to", "user")
	page.Fill("User", "1000")
	page.Fill("Size", "1GiB")
	page.save("1GiB", `quota set demo /data --user 1000 --size 1GiB`)

	page.follow("Clients", "Limit a client")
	page.Fill("Address or network", "127.0.0.9")
	page.Fill("Requests per second", "100")
	page.save("127.0.0.9", `clients limit demo 127.0.0.9 ops=100`)
}

// checkInBackground closes a dialog while its request is held back.
func checkInBackground(page console) {
	expectGuard := func(want bool) {
		page.t.Helper()
		var guarded bool
		page.Eval(`return !dispatchEvent(new Event("beforeunload", {cancelable: true}))`, &guarded)
		if guarded != want {
			page.t.Errorf("asking before the tab is closed: got %v, want %v", guarded, want)
		}
	}

	page.Eval(`const send = fetch;
		const released = new Promise(done => { window.release = done });
		window.fetch = async (url, options) => {
			if (url.endsWith("/check")) await released;
			return send(url, options);
		}`, nil)
	page.follow("More for demo", "Check the copies of demo")
	page.confirm(`volume check demo`, "Check", "Working")
	page.Await(".background", "Still working: Check the copies")
	expectGuard(true)

	page.Eval(`release()`, nil)
	page.Await("dialog[open]", "3 copies: all data is intact")
	expectGuard(false)
	page.Click("Close")
}

func useSnapshots(page console) {
	page.follow("Exports", "/data", "Take a snapshot of /data")
	page.Fill("Name", "first")
	page.confirm(`snapshot add demo /data first`, "Take it", "snapshot/first")

	page.Click("Clone first")
	page.Fill("Path of the clone", "/copy")
	page.confirm(`snapshot clone demo /data first /copy`, "Clone", "exports /copy")
	page.follow("More for first", "Roll back to first")
	page.typeName("/data")
	page.confirm(`snapshot rollback demo /data first`, "Roll back", "before-rollback.* has the previous state")
	page.follow("More for first", "Delete first")
	page.typeName("first")
	page.confirm(`snapshot remove demo /data first`, "Delete", "Deleted 1 snapshot")

	page.follow("Exports", "More for /copy", "Remove /copy")
	page.typeName("/copy")
	page.confirm(`export remove demo /copy`, "Remove", "no longer exports")
	page.Click("Delete its files /copy")
	page.typeName("/copy")
	page.confirm(`export remove demo /copy --delete-data`, "Delete its files", "no longer exports")
}

// setUpMirror mirrors an export to a second volume, which stands in for another cluster.
func setUpMirror(page console) {
	site := page.site
	site.check(site.Holdfast(page.t.Context(), site.Nodes[0], "volume", "create", "far", "--listen", site.address(1),
		"--export=/data", "--client=127.0.0.0/8:rw"))

	page.visit("volumes/far/protection")
	page.Click("Issue a certificate")
	page.Fill("Name of the other cluster", "near")
	page.submit(`cert add near --mirror --out near.pem`, "Issue", "not shown again")
	var certificate string
	page.Eval(`return document.querySelector("dialog textarea").value`, &certificate)
	page.follow("Close", "Add a mirror")
	page.Fill("Export", "/data")
	page.Fill("Accept changes from", "near")
	page.Click("Review")
	page.confirm(`mirror add far /data --accept near`, "Add", "was added")
	page.follow("More for the mirror of /data", "Make read-only /data")
	page.typeName("/data")
	page.confirm(`mirror demote far /data`, "Make read-only", "is read-only")

	page.visit("volumes/demo/protection")
	page.follow("Add a mirror", "More settings")
	page.Fill("Export", "/data")
	page.Fill("Send changes to", site.Nodes[0].Peer+", "+site.Nodes[1].Peer+", "+site.Nodes[2].Peer)
	page.Choose("Certificate from the other cluster", "new")
	page.Fill("Text of the certificate", certificate)
	page.Fill("To volume", "far")
	page.Audit("mirror")
	page.Click("Review")
	page.confirm(`mirror add demo /data --to \S+ --certificate-file secret:\S+ --to-volume far`, "Add", "was added")
	page.follow("More for the mirror of /data", "Send now /data")
	page.confirm(`mirror sync demo /data`, "Send now", "were sent")

	page.follow("More for the mirror of /data", "Remove the mirror of /data")
	page.typeName("/data")
	page.confirm(`mirror remove demo /data`, "Remove", "was saved")
	page.follow("Volumes", "More for far", "Delete the volume far")
	page.typeName("far")
	page.confirm(`volume remove far`, "Delete the volume", "was deleted")
}

func manageAccess(page console) {
	page.follow("Settings", "Secrets and certificates", "Revoke near", "Review")
	page.typeName("near")
	page.confirm(`cert revoke \S+`, "Revoke", "is revoked")
	secret := page.Text("[aria-label='List of secrets'] td:first-child")
	page.Click("Remove " + secret)
	page.typeName(secret)
	page.confirm(`config secret remove `+secret, "Remove", "was removed")

	page.follow("Users", "Add a user", "It is a program, which gets an API token")
	page.Fill("Name", "grafana")
	page.Fill("Lifetime", "90d")
	page.Audit("user")
	page.confirm(`user add grafana --role viewer --token --lifetime 2160h`, "Add", "holdfast_grafana_")
	page.Click("Change the role of grafana")
	page.Choose("Role", "administrator")
	page.confirm(`user set grafana --role administrator`, "Save", "role administrator")
	page.follow("More for grafana", "Remove grafana")
	page.typeName("grafana")
	page.confirm(`user remove grafana`, "Remove", "was removed")
}

func manageDisks(page console) {
	site := page.site
	page.visit("nodes/b")
	page.Click("Add a disk")
	page.Await("dialog", "has no unused disk.*b-disks")
	page.Click("Cancel")

	disk := filepath.Join(disklist.MountDir(site.Nodes[1].Dir), "big")
	site.check(os.MkdirAll(disk, 0o755))
	plugIn := func() { site.check(syscall.Mount("disk", disk, "tmpfs", 0, "size=4g,mode=700")) }
	pullOut := func() { site.check(syscall.Unmount(disk, syscall.MNT_DETACH)) }
	plugIn()
	page.t.Cleanup(pullOut)

	page.Click("Add a disk")
	page.Fill("Name", "big")
	page.Click("Review")
	page.Await("dialog", "Clients stay mounted")
	page.Audit("disk")
	page.confirm("node disk add big "+disk, "Add", "uses disk big")

	pullOut()
	plugIn()
	page.Await("[aria-label='List of disks']", "big.*absent")
	page.Audit("failed-disk")
	page.follow("More for disk big", "Replace disk big", "Review")
	page.typeName("big")
	page.confirm("node disk replace big", "Replace", "uses disk big")

	page.follow("Remove disk big", "Review")
	page.typeName("big")
	page.confirm("node disk remove big", "Remove", "no longer uses disk big")
}

func manageNodes(page console) {
	page.follow("Overview", "Put in standby node b")
	page.confirm("standby b", "Standby", "can be stopped")
	page.Await(".alerts .remedies", "End standby")
	page.Click("End standby of node b")
	page.confirm("unstandby b", "End standby", "no longer")

	page.follow("Nodes", "Edit settings of node b")
	page.Fill("Zone", "south")
	page.save("north.*south", `node set b --zone south`)

	page.Click("Add a node")
	page.confirm(`node add`, "Create the token", "holdfast join")
	page.Click("Withdraw")
	page.confirm(`node token remove \S+`, "Withdraw", "is withdrawn")

	page.follow("More for node c", "Remove node c")
	page.typeName("c")
	page.submit(`node remove c --no-wait`, "Remove", "“Force”")
	page.Click("Force")
	page.confirm(`node remove c --no-wait --force`, "Remove", "Node c (was|is being) removed")
	page.Await("main", "2 nodes")
}

// lockSnapshot comes last, because a lock forbids the page to change nodes.
func lockSnapshot(page console) {
	page.visit("volumes/demo/exports?path=/data")
	page.Click("Take a snapshot of /data")
	page.Fill("Name", "evidence")
	page.confirm(`snapshot add demo /data evidence`, "Take it", "snapshot/evidence")

	page.follow("More for evidence", "Lock evidence")
	page.Await("dialog", "For 3[01] days, until") // daylight saving time may end meanwhile
	page.typeName("evidence")
	page.confirm(`snapshot lock demo /data evidence --until \S+`, "Lock", "cannot be deleted before")
}
