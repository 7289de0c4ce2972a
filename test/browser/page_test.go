//go:build browser

package browser

import (
	"flag"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"holdfast/client"
	"holdfast/client/api"
	"holdfast/internal/cli/demo"
	"holdfast/internal/wire/nfsclient"
)

var readme = flag.String("readme", "", "write the README's screenshot to this `file`")

// TestFailures watches the page while its cluster's plugs are pulled.
func TestFailures(t *testing.T) {
	site := startSite(t, calmTick)
	site.startLoad()
	nodeA, nodeC := site.Nodes[0], site.Nodes[2]
	site.check(site.Holdfast(t.Context(), nodeA, "move", demo.Volume, "--to", "a"))
	browser := site.open(nodeA)
	browser.Await(".verdict", `OK.*Yes.*4 clients.*At least 3 copies.*1 node.*any one zone`)

	browser.Click("What if it fails? Node a")
	browser.Await("main", `demo would move to another node.*fails.*demo moves to node`)
	browser.Audit("what-if")
	browser.Click("What if it fails? Node b")
	browser.Await("main", `demo would stop`)
	browser.Click("End simulation")

	// The node that serves the page dies.
	site.check(site.Kill(nodeA))
	browser.Await("main", `No contact with node a.*old data.*UNKNOWN`)
	browser.Audit("no-contact")
	browser.Click("Clients")
	browser.Await("main", `could not be loaded.*did not respond.*Try again`)
	browser.Audit("failed")
	browser.Click("Open on node c")
	browser.Await("[aria-label='List of clients']", "db-1.example.com")
	browser.Click("Overview")
	browser.Await("main", `AT RISK.*Yes.*None.*What to do.*not responding.*failover`)
	browser.Audit("at-risk")

	// A removal names the node that has missed it.
	site.check(site.Holdfast(t.Context(), nodeC, "user", "add", "grafana", "--token"))
	browser.follow("Settings", "Users", "More for grafana", "Remove grafana")
	browser.typeName("grafana")
	browser.Click("Remove")
	browser.Await("dialog [role=status]", "was removed.*ode a has not confirmed the change")
	browser.follow("Close", "Overview")

	// Without a majority, a link still logs a browser in.
	site.check(site.Kill(site.Nodes[1]))
	browser.Await("main", `reaches no other node.*CUT OFF.*Unknown.*Unknown.*Unknown`)
	browser.Click("Log out")
	browser.Open(site.link(nodeC))
	browser.Await("main", "Open on node a.*Open on node b.*CUT OFF")
	browser.Audit("cut-off")

	site.check(site.Start(nodeA))
	browser.Await("h1", "AT RISK")
	site.check(site.Start(site.Nodes[1]))
	browser.Await("h1", "OK")

	// A volume whose only copy is on a dead node is down.
	volume := client.NewVolume("scratch")
	volume.Address.Kind = client.AddressListen
	volume.Listen = site.address(9)
	volume.Copies = 1
	volume.Nodes = []string{"b"}
	_, err := site.api.CreateVolume(t.Context(), api.VolumeRequest{Spec: volume})
	site.check(err)
	browser.Await(".verdict", `One copy.*scratch`)
	site.check(site.Kill(site.Nodes[1]))
	browser.Await(".verdict",
		`DOWN.*Partly.*No response from scratch. Still served: demo.*disks of b survive`)
	browser.Audit("down")

	_, err = site.api.EndSessions(t.Context())
	site.check(err)
	browser.Await("[role=alert]", "session has ended")
}

// views lists every view with a pattern for what the demo's cluster shows there.
var views = []struct{ name, address, shows string }{
	{"overview", "", `OK.*Capacity.*iB available.*% full.*Throughput.*written \d.*What is missing.*Latest events`},
	{"volumes", "volumes", `demo.*safe.*vault`},
	{"exports", "exports", `/home.*/media`},
	{"groups", "groups", `No failover groups`},
	{"nodes", "nodes", `east.*north.*west`},
	{"schedules", "protection", `/home.*24 hourly, 7 daily`},
	{"backups", "backups", `nightly.*demo.*ok`},
	{"mirrors", "mirrors", `writable.*read-only`},
	{"restore", "restore", `Which export.*/home`},
	{"clients", "clients", `db-1.example.com`},
	{"load", "load", `127.0.0.11.*999.*/data.*orders.db`},
	{"events", "events?kind=config", `export /home › snapshots.*hourly=24`},
	{"failovers", "failovers", `move.*demo.*The hour before`},
	{"notifications", "settings", `not sent anywhere`},
	{"users", "users", `alice.*bob.*viewer`},
	{"secrets", "secrets", `projects.*mirror.*valid`},
	{"cluster", "cluster", `Cluster version.*Maintenance`},
	{"volume", "volumes/demo", `serves clients.*Operations.*all \d`},
	{"volume-exports", "volumes/demo/exports", `/home.*of 100 MiB`},
	{"export", "volumes/demo/exports?path=/home", `mount -t nfs.*first-draft.*user 1001`},
	{"files", "volumes/demo/files?path=/home/alice/thesis", `chapter-2.tex\s+deleted`},
	{"files-in-backup", "volumes/demo/files?path=/home/alice/thesis&job=nightly", `chapter-2.tex`},
	{"versions", "volumes/demo/files?versions=true&path=" + demo.DeletedFile, `user 1001.*removed it.*first-draft`},
	{"volume-protection", "volumes/demo/protection", `24 hourly.*nightly.*writable`},
	{"backups-of-job", "volumes/demo/protection?job=nightly", `Backups of job nightly.*MiB`},
	{"volume-clients", "volumes/demo/clients?locks=true", `helpdesk.*tickets.db.*Rate limits`},
	{"volume-history", "volumes/demo/history", `written \d.*median \d.*stored \d`},
	{"volume-events", "volumes/demo/events", `Failovers and moves.*Volume demo`},
	{"audit", "volumes/demo/audit", `remove.*chapter-2.tex`},
	{"volume-settings", "volumes/demo/settings", `Space.*no limit.*Copies.*chosen by the cluster.*Rarely needed`},
	{"node", "nodes/a", `east.*Data directory`},
	{"node-history", "nodes/b/history", `CPU.*used \d.*Memory.*per flush \d.*received \d`},
	{"node-events", "nodes/b/events", `north`},
	{"node-checks", "nodes/a/checks", `Checks of the machine.*ok`},
	{"not-found", "volumes/nothing", `no volume named nothing`},
}

// TestViews opens every view of the demo's cluster by its address, as an owner and as a viewer.
func TestViews(t *testing.T) {
	site := startSite(t, calmTick)
	password, err := site.Populate(t.Context())
	site.check(err)
	site.startLoad()
	page := site.open(site.Nodes[0])
	site.check(site.Holdfast(t.Context(), site.Nodes[0], "move", demo.Volume))

	for _, view := range views {
		page.visit(view.address)
		page.Await("main", view.shows)
		if view.name != "groups" && strings.Contains(strings.ToLower(page.Text("main")), "failover group") {
			t.Errorf("%s speaks of failover groups, of which the cluster has none", view.name)
		}
		page.Audit(view.name)
	}

	// An owner gets what the viewer must not get, or the checks below could never fail.
	const actions = "main [aria-haspopup=dialog]"
	fileName := regexp.MustCompile(`chapter-[13]|references.bib|orders.db|tickets.db|announcement.md`)
	page.visit("volumes/demo/clients?locks=true")
	page.Await("main", fileName.String())
	page.Await(actions, "Release")

	page.Click("Log out")
	page.logIn("bob", "not the password")
	page.Await("[role=alert]", "password is wrong")
	if text := page.Text("body"); strings.Contains(text, "demo") {
		t.Errorf("the cluster's name is shown without login:\n%s", text)
	}
	page.Audit("login")

	page.logIn("bob", password)
	page.Await("header", "bob.*viewer")
	for _, view := range views {
		page.visit(view.address)
		if name := fileName.FindString(page.Text("main")); name != "" {
			t.Errorf("%s shows a viewer the file %s", view.name, name)
		}
		if buttons := page.Text(actions); buttons != "" {
			t.Errorf("%s offers a viewer actions:\n%s", view.name, buttons)
		}
	}
	page.visit("restore")
	page.Audit("not-allowed")

	// The node refuses a viewer too, whatever the page offers.
	var admitted []string
	page.Eval(`
		const {op} = await import("./base/api.js");
		const admitted = [];
		for (const [name, operation] of Object.entries(op)) {
			const mayRead = operation.method === "GET" &&
				!["Files", "FileVersions", "Restores", "Diff", "Audit"].includes(name);
			if (mayRead) continue;
			const refusal = await operation.of("demo").call().catch(error => error);
			if (refusal.status !== 403) admitted.push(name);
		}
		return admitted`, &admitted)
	if len(admitted) > 0 {
		t.Errorf("a viewer may call %v, want status 403", admitted)
	}
}

// TestRefusedClient mounts an export that lists another client.
func TestRefusedClient(t *testing.T) {
	site := startSite(t, calmTick)
	site.check(site.Holdfast(t.Context(), site.Nodes[0], "volume", "create", "lab", "--listen", site.address(7),
		"--export", "/lab", "--client", "192.0.2.1:rw"))
	mount := nfsclient.Config{Address: site.address(7), Export: "/lab"}
	if _, err := nfsclient.MountV4(t.Context(), mount); err == nil {
		t.Fatal("the client was not refused")
	}

	page := site.open(site.Nodes[0])
	page.visit("clients")
	page.Await("main", "Refused clients.*only 192.0.2.1.*holdfast export set lab /lab --add-client")
	page.Audit("refused-clients")

	page.visit("volumes/lab")
	page.Await("main", `Available to clients.*% full`)
}

// TestManual follows the links to the manual from a dialog, an alert and the top of the page.
func TestManual(t *testing.T) {
	site := startSite(t, calmTick)
	page := site.open(site.Nodes[0])
	addressIn := func(selector string) (address string) {
		page.Await(selector+" a.manual", "Manual")
		page.Eval(`return document.querySelector("`+selector+` a.manual").href`, &address)
		return address
	}

	contents := addressIn("header")
	page.follow("Overview", "Put in standby node b")
	ofDialog := addressIn("dialog")
	page.Audit("dialog-with-manual")
	page.confirm("standby b", "Standby", "can be stopped")
	ofAlert := addressIn(".alerts")
	page.Audit("alert-with-manual")

	page.Open(ofAlert)
	page.Await(":target + blockquote", "is in standby")
	page.Open(ofDialog)
	page.Await(":target", "Reboot or repair a node")
	page.Audit("manual-section")

	page.Open(contents)
	page.Audit("manual-contents")
	page.Click("How Holdfast works")
	page.Await("h1", "How Holdfast works")
	page.Audit("manual-pictures")
}

// TestSuggestion follows the suggestion of delegations. A real one takes an hour, so the test adds
// it to the status that the page receives.
func TestSuggestion(t *testing.T) {
	site := startSite(t, calmTick)
	page := site.open(site.Nodes[0])
	page.Eval(`
		const original = fetch;
		window.fetch = async (path, options) => {
			const response = await original(path, options);
			if (!String(path).includes("/v1/status")) return response;
			const status = await response.json();
			const item = { code: "delegations", suggestion: true, text: "It saves.", price: "It waits." };
			status.checklist.push({ ...item, volumes: ["demo"] });
			return Response.json(status);
		};`, nil)

	page.Await("main", `What is missing.*What could be faster.*It saves. It waits.`)
	page.Audit("suggestion")
	page.Click("Choose delegations of demo")
	page.Choose("Delegations", "old")
	page.Click("Review")
	page.typeName("demo")
	page.confirm(`volume set demo --delegations old`, "Save", "was saved")
}

// TestHostileNames lets a client and a user choose names that would be markup. A script would open
// a message box or violate the page's policy, either of which fails the test.
func TestHostileNames(t *testing.T) {
	const hostile = `<img src=x onerror=alert(1)>` + "\u202e"
	const shown = `<img src=x onerror=alert\(1\)>\\u\{202e\}`
	site := startSite(t, calmTick)
	ctx := t.Context()
	page := site.open(site.Nodes[0])
	site.check(site.Holdfast(ctx, site.Nodes[0], "export", "set", demo.Volume, demo.Export, "--audit=changes"))

	mount := site.mount(site.Addr, demo.Export, hostile)
	file, err := mount.OpenFile(ctx, mount.Root(), hostile, nfsclient.OpenOptions{Create: nfsclient.Guarded})
	site.check(err)
	site.check(file.Lock(ctx, "owner", nfsclient.WriteLock, 0, nfsclient.ToEnd))

	// This name has the special characters of a URL and of a shell.
	const awkward = "a&b=c?d#e%f $(false) 'g'"
	site.writeFile(mount, awkward, "kept")
	site.check(site.Holdfast(ctx, site.Nodes[0], "snapshot", "create", demo.Volume, demo.Export, "first"))
	site.check(mount.Remove(ctx, mount.Root(), awkward))

	page.visit("volumes/demo/files")
	page.Await("[aria-label='List of files']", shown)
	page.follow("Versions of "+awkward, "Restore "+awkward+" from first")
	page.confirm(`.*restore demo '/data/a&b.*' --snapshot first`, "Restore", "Restored")
	site.expectFile(mount, awkward, "kept")

	page.Click("Audit log")
	page.Await("main", shown)
	page.follow("Clients", "Show locks")
	page.Await("[aria-label='List of locks']", shown)
	page.Await("[aria-label='List of clients'] td:nth-child(2)", "^"+shown+"$")

	address := page.Text("[aria-label='List of clients'] td:first-child")
	page.Click("Release " + address)
	page.Await("dialog", shown+".*1 lock")
	page.typeName(address)
	page.confirm(`clients release demo \S+`, "Release", "Released 1 client")

	page.visit("cluster")
	page.Click("Start maintenance")
	page.Fill("Reason", "<script>alert(1)</script>")
	page.confirm(`node maintenance on --for 1h --why .*`, "Start", "has started")
	page.Click("Events")
	page.Await(".events", `<script>alert\(1\)</script>`)

	var elements int
	page.Eval(`return document.querySelectorAll("main img, main script").length`, &elements)
	if elements > 0 {
		t.Errorf("the names have become %d elements, want none", elements)
	}
}

// TestReadme takes the README's screenshot, after a failover.
func TestReadme(t *testing.T) {
	tick, history := "20ms", 90*time.Second // enough for a chart
	if *readme == "" {
		*readme = filepath.Join(t.TempDir(), "overview.png")
		tick, history = calmTick, 0
	}

	site := startSite(t, tick)
	site.startLoad()
	for i, name := range []string{"home", "projects"} {
		site.check(site.Holdfast(t.Context(), site.Nodes[0], "volume", "create", name, "--listen", site.address(i+1),
			"--export", "/"+name, "--client", "127.0.0.0/8:rw"))
	}

	// The page has details only for the latest failover, which must be that of the busy volume.
	for volume, node := range map[string]string{demo.Volume: "a", "home": "b", "projects": "c"} {
		site.check(site.Holdfast(t.Context(), site.Nodes[0], "move", volume, "--to", node))
	}

	browser := Start(t, Host{})
	browser.Open(site.link(site.PageNode()))
	browser.Await("h1", "OK")
	_, err := site.api.SetChecklist(t.Context(), api.ChecklistRequest{Dismissed: api.ChecklistCodes})
	site.check(err)

	time.Sleep(history)
	site.check(site.KillLeader(t.Context(), t.Logf))
	browser.Await("main", "AT RISK.*clients waited")
	for range 2 {
		site.check(site.Revive(0, t.Logf))
	}
	browser.Await("main", `OK.*Throughput.*written \d.*[1-9]\d ops/s.*failover.*clients waited`)

	site.check(os.MkdirAll(filepath.Dir(*readme), 0o755))
	browser.Screenshot(*readme, 1300)
}
