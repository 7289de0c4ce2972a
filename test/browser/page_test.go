//go:build browser

package browser

import (
	"context"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"holdfast/client"
	"holdfast/client/api"
	"holdfast/internal/cli/demo"
	"holdfast/internal/wire/nfsclient"
)

var readme = flag.String("readme", "", "write the README's screenshot to this `file`")

// site is a cluster of three processes in three zones, under load.
type site struct {
	*demo.Cluster
	t      *testing.T
	api    *client.Client // of node a
	binary string
}

// startSite starts nodes with the given heartbeat interval.
func startSite(t *testing.T, tick string) *site {
	dir := t.TempDir()
	binary := filepath.Join(dir, "holdfast")
	if out, err := exec.Command("go", "build", "-o", binary, "holdfast/cmd/holdfast").CombinedOutput(); err != nil {
		t.Fatalf("build holdfast: %v\n%s", err, out)
	}

	// The cluster runs a wrapper that adds the interval to `holdfast init`.
	script := fmt.Appendf(nil, "#!/bin/sh\n[ $1 != init ] || set -- \"$@\" --tick %s\nexec %s \"$@\"\n", tick, binary)
	if err := os.WriteFile(binary+".sh", script, 0o755); err != nil {
		t.Fatal(err)
	}

	cluster, err := demo.NewCluster(binary+".sh", dir, 3, false /* witness */)
	if err != nil {
		t.Fatal(err)
	}
	site := &site{Cluster: cluster, t: t, api: client.Local(cluster.Nodes[0].Dir), binary: binary}
	t.Cleanup(func() {
		site.api.Close()
		site.check(cluster.Close())
	})

	_, err = cluster.Form(t.Context(), func(string, ...any) {})
	site.check(err)
	for i, zone := range []string{"east", "north", "west"} {
		_, err := site.api.SetNode(t.Context(), cluster.Nodes[i].Name, api.NodeSettings{Zone: &zone})
		site.check(err)
	}

	var load sync.WaitGroup
	load.Go(func() {
		if err := cluster.RunLoad(t.Context()); err != nil {
			t.Error(err)
		}
	})
	t.Cleanup(load.Wait)
	return site
}

func (s *site) check(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

func (s *site) link(n *demo.Node) string {
	s.t.Helper()
	link, err := n.Link(s.t.Context())
	s.check(err)
	return link.URL
}

// address returns another address for a volume.
func (s *site) address(n int) string { return fmt.Sprintf("127.0.1.%d:%s", n, s.Port()) }

// TestPage uses the page of a real cluster as an administrator does, and then pulls its plugs.
func TestPage(t *testing.T) {
	site := startSite(t, "100ms") // a busy machine must not cause elections
	const password = "correct horse battery"
	for name, role := range map[string]string{"alice": "administrator", "bob": "viewer"} {
		_, err := site.api.AddUser(t.Context(), api.UserRequest{Name: name, Role: role, Password: password})
		site.check(err)
	}

	nodeA, nodeC := site.Nodes[0], site.Nodes[2]
	page, _, _ := strings.Cut(site.link(nodeA), "#")
	browser := Start(t, Host{})
	logIn := func(name, password string) {
		browser.Fill("Name", name)
		browser.Fill("Password", password+Enter)
	}

	browser.Open(page)
	logIn("bob", "not the password")
	browser.Await("[role=alert]", "password is wrong")
	if text := browser.Text("body"); strings.Contains(text, "demo") {
		t.Errorf("the cluster's name is shown without login:\n%s", text)
	}
	browser.Audit("login")

	logIn("bob", password)
	browser.Await(".verdict", `OK.*Yes.*4 clients.*At least 3 copies.*1 node.*any one zone`)
	if text := browser.Text("button"); strings.Contains(text, "Move") || strings.Contains(text, "standby") {
		t.Errorf("a viewer is offered actions:\n%s", text)
	}

	browser.Click("Log out")
	logIn("alice", password)
	browser.Await("h1", "OK")
	browser.Audit("ok")

	act(t, site, browser)
	hostileNames(t, site, browser)

	// The node that serves the page dies.
	browser.Click("Overview")
	browser.Await("h1", "OK")
	site.check(site.Kill(nodeA))
	browser.Await("main", `No contact with node a.*old data.*UNKNOWN`)
	browser.Audit("no-contact")
	browser.Click("Open on node c")
	browser.Await("main", `AT RISK.*Yes.*None.*What to do.*not responding.*failover`)
	browser.Audit("at-risk")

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
		`DOWN.*Partly.*No response from scratch. Still served: demo and projects.*disks of b survive`)
	browser.Audit("down")

	_, err = site.api.EndSessions(t.Context())
	site.check(err)
	browser.Await("[role=alert]", "session has ended")
}

// act takes each action once, and checks its effect.
func act(t *testing.T, site *site, browser *Browser) {
	confirm := func(command, button, result string) {
		t.Helper()
		browser.Await("dialog .command code", "^holdfast "+command+"$")

		// With --help, the command only parses its flags.
		line := "\"$0\"" + strings.TrimPrefix(browser.Text("dialog .command code"), "holdfast") + " --help"
		if out, err := exec.Command("sh", "-c", line, site.binary).CombinedOutput(); err != nil {
			t.Errorf("the dialog's command %s: got %v, want it to parse\n%s", line, err, out)
		}

		browser.Click(button)
		browser.Await("dialog [role=status]", result)
		browser.Click("Close")
	}

	leader, _, err := site.Leader(t.Context())
	site.check(err)
	to := map[string]string{"a": "b", "b": "c", "c": "a"}[leader.Name]

	browser.Click("What if it fails? Node " + leader.Name)
	browser.Await("main", `demo would move to another node.*fails.*demo moves to node`)
	browser.Audit("what-if")
	browser.Click("What if it fails? Node " + to)
	browser.Await("main", `demo would stop`)
	browser.Click("End simulation")

	// By keyboard alone.
	for presses := 0; ; presses++ {
		if focused := browser.Press(Tab); focused == "Move demo" {
			break
		}
		if presses > 60 {
			t.Fatal("the Tab key does not reach the button")
		}
	}
	browser.Press(Enter)
	browser.Await("dialog", "Move demo")
	if focused := browser.Press(Escape); focused != "Move demo" {
		t.Errorf("after the dialog, the focus is on %.40q, want \"Move demo\"", focused)
	}

	browser.Click("Move demo")
	browser.Choose("Move to", to)
	browser.Audit("move")
	confirm("move demo --to "+to, "Move", "moved from node "+leader.Name+" to node "+to)
	browser.Click("Put in standby node " + to)
	confirm("standby "+to, "Standby", "can be stopped")
	browser.Click("End standby of node " + to)
	confirm("unstandby "+to, "End standby", "no longer")

	browser.Await("main", "Nothing to do") // the button moves when the alert ends
	browser.Click("Create a volume")
	browser.Fill("Name", "projects")
	browser.Fill("Address", "nonsense")
	browser.Fill("Path of the export", "/my files")
	browser.Fill("Client 1", "127.0.0.0/8")
	browser.Click("Create")
	browser.Await("dialog [role=status]", "nonsense")
	browser.Fill("Address", site.address(1))
	browser.Fill("Owner (UID)", "1000")
	browser.Audit("create")
	confirm(`volume create projects --listen \S+ --copies 3 --export '/my files' --client 127.0.0.0/8:rw --uid 1000`,
		"Create", `is served.*mount -t nfs .* '127.0.1.1:/my files'`)

	browser.Click("projects")
	browser.Click("Edit /my files")
	browser.Fill("Options 1", "ro")
	confirm(`export set projects '/my files' --client 127.0.0.0/8:ro`, "Save", "was changed")

	browser.Click("Add an export")
	browser.Fill("Path of the export", "/iso")
	browser.Fill("Client 1", "*")
	confirm(`export add projects /iso --client '\*:rw'`, "Export", "exports /iso")
	browser.Click("Remove /iso")
	confirm("export remove projects /iso", "Remove", "no longer exports")

	exports, err := site.api.Exports(t.Context(), "projects")
	if err != nil || len(exports) != 1 || fmt.Sprint(exports[0].Clients) != "[127.0.0.0/8(ro)]" {
		t.Errorf("the exports are %+v, %v; want one, for 127.0.0.0/8(ro)", exports, err)
	}

	browser.Click("Details of /my files")
	browser.Click("Quota of /my files")
	browser.Fill("Size", "1GiB")
	confirm(`quota set projects '/my files' --size 1GiB`, "Save", "from none to 1GiB")

	browser.Click("Take a snapshot of /my files")
	browser.Fill("Name (optional)", "first")
	confirm(`snapshot create projects '/my files' first`, "Take it", "snapshot/first")
	browser.Await("main", `of 1 GiB.*Snapshots of /my files.*first.*user 1000`)
	browser.Audit("snapshots")

	browser.Click("Clone first")
	browser.Fill("Path of the clone", "/copy")
	confirm(`snapshot clone projects '/my files' first /copy`, "Clone", "exports /copy")
	browser.Click("Roll back first")
	confirm(`snapshot rollback projects '/my files' first`, "Roll back", "before-rollback.* has the previous state")
	browser.Click("Delete first")
	confirm(`snapshot delete projects '/my files' first`, "Delete", "was deleted")

	browser.Click("Schedule snapshots of /my files")
	browser.Fill("Keep daily", "7")
	confirm(`export set projects '/my files' --snapshots daily=7`, "Save", "from none to daily=7")

	browser.Click("Settings of /copy")
	browser.Fill("Bytes per second", "5MiB")
	browser.Choose("Audit log", "changes")
	confirm(`export set projects /copy --limit bytes=5MiB --audit changes --refer none`,
		"Save", "from none to bytes=5MiB")

	browser.Click("Limit a client")
	browser.Fill("Address or network", "127.0.0.9")
	browser.Fill("Requests per second", "100")
	confirm(`clients limit projects 127.0.0.9 ops=100`, "Save", "127.0.0.9")
	browser.Await("main", `limit bytes=5MiB; audit changes.*127.0.0.9.*ops=100`)

	browser.Click("Search the log")
	browser.Await("[aria-label='Records of the audit log']", "user alice")
	browser.Audit("audit log")

	browser.Click("Overview")
	browser.Click("demo")
	browser.Click("Run a drill")
	confirm("drill demo --back", "Run the drill", "the client waited.*Nothing was lost")

	pager := filepath.Join(filepath.Dir(site.Nodes[0].Config), "notify", "pager")
	site.check(os.Mkdir(filepath.Dir(pager), 0o700))
	site.check(os.Symlink("/bin/true", pager))
	site.check(site.Holdfast(t.Context(), site.Nodes[0], "alert", "add", "pager", "--command", pager))
	browser.Click("Events")
	browser.Click("Send a test")
	confirm("alert test", "Send", "Sent 3 messages")
	browser.Fill("Search the events", "alice")
	browser.Await("main", `moved here.*user alice.*projects.*standby.*moved here[^\n]*user alice`)
}

// hostileNames lets a client choose names that would be markup, finds it on the page, and releases
// it.
func hostileNames(t *testing.T, site *site, browser *Browser) {
	const hostile = `<img src=x onerror=alert(1)>` + "\u202e"
	const shown = `<img src=x onerror=alert\(1\)>\\u\{202e\}`
	ctx, cancel := context.WithCancel(t.Context())
	mount, err := nfsclient.MountV4(ctx, nfsclient.Config{Address: site.Addr, Export: demo.Export, Name: hostile})
	site.check(err)
	defer mount.Close(ctx)
	defer cancel()

	file, err := mount.OpenFile(ctx, mount.Root(), hostile, nfsclient.OpenOptions{Create: nfsclient.Guarded})
	site.check(err)
	site.check(file.Lock(ctx, "owner", nfsclient.WriteLock, 0, nfsclient.ToEnd))

	browser.Click("Load")
	browser.Await("main", `127.0.0.11.*999.*/data.*orders.db`)
	browser.Audit("load")

	browser.Click("Overview")
	browser.Click("demo")
	// These sections move the button when they appear.
	browser.Await("main", `Users and Unix groups in.*Sources of the load.*orders.db.*Clients \(\d`)
	browser.Click("Show locks")
	browser.Await("[aria-label='List of locks']", shown)
	browser.Await(".charts", `written \d.*Operations.*all \d`)
	browser.Audit("volume")

	browser.Fill("Find a client", "onerror")
	browser.Await("[aria-label='List of clients'] td:nth-child(2)", "^"+shown+"$")
	browser.Click("Release " + browser.Text("[aria-label='List of clients'] td:first-child"))
	browser.Await("dialog", shown+".*1 lock.*holdfast clients release demo")
	browser.Click("Release")
	browser.Await("dialog", "Released 1 client")
	browser.Click("Close")
	browser.Await("main", "No client matches")
}

// TestReadme takes the README's screenshot, after a failover.
func TestReadme(t *testing.T) {
	tick := "20ms"
	if *readme == "" {
		*readme = filepath.Join(t.TempDir(), "overview.png")
		tick = "100ms"
	}

	site := startSite(t, tick)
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

	site.check(site.KillLeader(t.Context(), t.Logf))
	browser.Await("main", "AT RISK.*clients waited")
	for range 2 {
		site.check(site.Revive(0, t.Logf))
	}
	browser.Await("main", `OK.*[1-9]\d ops/s.*failover.*clients waited`)

	site.check(os.MkdirAll(filepath.Dir(*readme), 0o755))
	browser.Screenshot(*readme, 940)
}
