//go:build browser

package browser

import (
	"context"
	"errors"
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
		t.Fatalf("%v\n%s", err, out)
	}
	script := fmt.Appendf(nil, "#!/bin/sh\n[ $1 != init ] || set -- \"$@\" --tick %s\nexec %s \"$@\"\n", tick, binary)
	if err := os.WriteFile(binary+".sh", script, 0o755); err != nil {
		t.Fatal(err)
	}
	c, err := demo.NewCluster(binary+".sh", dir, 3, false)
	if err != nil {
		t.Fatal(err)
	}
	s := &site{c, t, client.Local(c.Nodes[0].Dir), binary}
	t.Cleanup(func() {
		s.api.Close()
		s.check(c.Close())
	})
	_, err = c.Form(t.Context(), func(string, ...any) {})
	s.check(err)
	for i, zone := range []string{"east", "north", "west"} {
		_, err := s.api.SetNode(t.Context(), c.Nodes[i].Name, api.NodeSettings{Zone: &zone})
		s.check(err)
	}
	var load sync.WaitGroup
	load.Go(func() {
		if err := c.Load(t.Context()); err != nil {
			t.Error(err)
		}
	})
	t.Cleanup(load.Wait)
	return s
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
	s := startSite(t, "100ms") // a busy machine must not cause elections
	const password = "correct horse battery"
	for name, role := range map[string]string{"alice": "administrator", "bob": "viewer"} {
		_, err := s.api.AddUser(t.Context(), api.UserRequest{Name: name, Role: role, Password: password})
		s.check(err)
	}
	a, c := s.Nodes[0], s.Nodes[2]
	page, _, _ := strings.Cut(s.link(a), "#")
	b := Start(t, Host{})
	logIn := func(name, password string) {
		b.Fill("Name", name)
		b.Fill("Password", password+Enter)
	}

	b.Open(page)
	logIn("bob", "not the password")
	b.Await("[role=alert]", "password is wrong")
	if text := b.Text("body"); strings.Contains(text, "demo") {
		t.Errorf("the cluster's name is shown without login:\n%s", text)
	}
	b.Audit("login")
	logIn("bob", password)
	b.Await(".verdict", `OK.*Yes.*4 clients.*At least 3 copies.*1 node.*any one zone`)
	if text := b.Text("button"); strings.Contains(text, "Move") || strings.Contains(text, "standby") {
		t.Errorf("a viewer is offered actions:\n%s", text)
	}
	b.Click("Log out")
	logIn("alice", password)
	b.Await("h1", "OK")
	b.Audit("ok")

	act(t, s, b)
	hostileNames(t, s, b)

	// The node that serves the page dies.
	b.Click("Overview")
	b.Await("h1", "OK")
	s.check(s.Kill(a))
	b.Await("main", `No contact with node a.*old data.*UNKNOWN`)
	b.Audit("no-contact")
	b.Click("Open on node c")
	b.Await("main", `AT RISK.*Yes.*None.*What to do.*not responding.*failover`)
	b.Audit("at-risk")

	// Without a majority, a link still logs a browser in.
	s.check(s.Kill(s.Nodes[1]))
	b.Await("main", `reaches no other node.*CUT OFF.*Unknown.*Unknown.*Unknown`)
	b.Click("Log out")
	b.Open(s.link(c))
	b.Await("main", "Open on node a.*Open on node b.*CUT OFF")
	b.Audit("cut-off")
	s.check(s.Start(a))
	b.Await("h1", "AT RISK")
	s.check(s.Start(s.Nodes[1]))
	b.Await("h1", "OK")

	// A volume whose only copy is on a dead node is down.
	v := client.NewVolume("scratch")
	v.Address.Kind, v.Listen, v.Copies, v.Nodes = client.AddressListen, s.address(9), 1, []string{"b"}
	_, err := s.api.CreateVolume(t.Context(), api.VolumeRequest{Spec: v})
	s.check(err)
	b.Await(".verdict", `One copy.*scratch`)
	s.check(s.Kill(s.Nodes[1]))
	b.Await(".verdict", `DOWN.*Partly.*No response from scratch. Still served: demo and projects.*disks of b survive`)
	b.Audit("down")

	_, err = s.api.EndSessions(t.Context())
	s.check(err)
	b.Await("[role=alert]", "session has ended")
}

// act takes each action once, and checks its effect.
func act(t *testing.T, s *site, b *Browser) {
	confirm := func(command, button, result string) {
		t.Helper()
		b.Await("dialog .command code", "^holdfast "+command+"$")
		// With --help, the command only parses its flags.
		line := "\"$0\"" + strings.TrimPrefix(b.Text("dialog .command code"), "holdfast") + " --help"
		if out, err := exec.Command("sh", "-c", line, s.binary).CombinedOutput(); err != nil {
			t.Errorf("%s: %s", line, out)
		}
		b.Click(button)
		b.Await("dialog [role=status]", result)
		b.Click("Close")
	}
	leader, _, err := s.Leader(t.Context())
	s.check(err)
	to := map[string]string{"a": "b", "b": "c", "c": "a"}[leader.Name]

	b.Click("What if it fails? Node " + leader.Name)
	b.Await("main", `demo would move to another node.*fails.*demo moves to node`)
	b.Audit("what-if")
	b.Click("What if it fails? Node " + to)
	b.Await("main", `demo would stop`)
	b.Click("End simulation")

	// By keyboard alone.
	for i := 0; b.Press(Tab) != "Move demo"; i++ {
		if i > 60 {
			t.Fatal("the Tab key does not reach the button")
		}
	}
	b.Press(Enter)
	b.Await("dialog", "Move demo")
	if focused := b.Press(Escape); focused != "Move demo" {
		t.Errorf("after the dialog, the focus is on %.40q", focused)
	}

	b.Click("Move demo")
	b.Choose("Move to", to)
	b.Audit("move")
	confirm("move demo --to "+to, "Move", "moved from node "+leader.Name+" to node "+to)
	b.Click("Put in standby node " + to)
	confirm("standby "+to, "Standby", "can be stopped")
	b.Click("End standby of node " + to)
	confirm("unstandby "+to, "End standby", "no longer")

	b.Await("main", "Nothing to do") // the button moves when the alert ends
	b.Click("Create a volume")
	b.Fill("Name", "projects")
	b.Fill("Address", "nonsense")
	b.Fill("Path of the export", "/my files")
	b.Fill("Client 1", "127.0.0.0/8")
	b.Click("Create")
	b.Await("dialog [role=status]", "nonsense")
	b.Fill("Address", s.address(1))
	b.Fill("Owner (UID)", "1000")
	b.Audit("create")
	confirm(`volume create projects --listen \S+ --copies 3 --export '/my files' --client 127.0.0.0/8:rw --uid 1000`, "Create", `is served.*mount -t nfs .* '127.0.1.1:/my files'`)

	b.Click("projects")
	b.Click("Edit /my files")
	b.Fill("Options 1", "ro")
	confirm(`export set projects '/my files' --client 127.0.0.0/8:ro`, "Save", "was changed")
	b.Click("Add an export")
	b.Fill("Path of the export", "/iso")
	b.Fill("Client 1", "*")
	confirm(`export add projects /iso --client '\*:rw'`, "Export", "exports /iso")
	b.Click("Remove /iso")
	confirm("export remove projects /iso", "Remove", "no longer exports")
	exports, err := s.api.Exports(t.Context(), "projects")
	if err != nil || len(exports) != 1 || fmt.Sprint(exports[0].Clients) != "[127.0.0.0/8(ro)]" {
		t.Errorf("the exports are %+v, %v", exports, err)
	}

	b.Click("Details of /my files")
	b.Click("Quota of /my files")
	b.Fill("Size", "1GiB")
	confirm(`quota set projects '/my files' --size 1GiB`, "Save", "from none to 1GiB")
	b.Click("Take a snapshot of /my files")
	b.Fill("Name (optional)", "first")
	confirm(`snapshot create projects '/my files' first`, "Take it", "snapshot/first")
	b.Await("main", `of 1 GiB.*Snapshots of /my files.*first.*user 1000`)
	b.Audit("snapshots")
	b.Click("Clone first")
	b.Fill("Path of the clone", "/copy")
	confirm(`snapshot clone projects '/my files' first /copy`, "Clone", "exports /copy")
	b.Click("Roll back first")
	confirm(`snapshot rollback projects '/my files' first`, "Roll back", "before-rollback.* has the previous state")
	b.Click("Delete first")
	confirm(`snapshot delete projects '/my files' first`, "Delete", "was deleted")
	b.Click("Schedule snapshots of /my files")
	b.Fill("Keep daily", "7")
	confirm(`export set projects '/my files' --snapshots daily=7`, "Save", "from none to daily=7")
	b.Click("Settings of /copy")
	b.Fill("Bytes per second", "5MiB")
	b.Choose("Audit log", "changes")
	confirm(`export set projects /copy --limit bytes=5MiB --audit changes --refer none`, "Save", "from none to bytes=5MiB")
	b.Click("Limit a client")
	b.Fill("Address or network", "127.0.0.9")
	b.Fill("Requests per second", "100")
	confirm(`clients limit projects 127.0.0.9 ops=100`, "Save", "127.0.0.9")
	b.Await("main", `limit bytes=5MiB; audit changes.*127.0.0.9.*ops=100`)
	b.Click("Search the log")
	b.Await("[aria-label='Records of the audit log']", "user alice")
	b.Audit("audit log")

	b.Click("Overview")
	b.Click("demo")
	b.Click("Run a drill")
	confirm("drill demo --back", "Run the drill", "the client waited.*Nothing was lost")
	pager := filepath.Join(filepath.Dir(s.Nodes[0].Config), "notify", "pager")
	s.check(errors.Join(os.Mkdir(filepath.Dir(pager), 0o700), os.Symlink("/bin/true", pager)))
	s.check(s.Holdfast(t.Context(), s.Nodes[0], "alert", "add", "pager", "--command", pager))
	b.Click("Events")
	b.Click("Send a test")
	confirm("alert test", "Send", "Sent 3 messages")
	b.Fill("Search the events", "alice")
	b.Await("main", `moved here.*user alice.*projects.*standby.*moved here[^\n]*user alice`)
}

// hostileNames lets a client choose names that would be markup, finds it on the page, and releases
// it.
func hostileNames(t *testing.T, s *site, b *Browser) {
	const hostile = `<img src=x onerror=alert(1)>` + "\u202e"
	const shown = `<img src=x onerror=alert\(1\)>\\u\{202e\}`
	ctx, cancel := context.WithCancel(t.Context())
	m, err := nfsclient.MountV4(ctx, nfsclient.Config{Address: s.Addr, Export: demo.Export, Name: hostile})
	s.check(err)
	defer m.Close(ctx)
	defer cancel()
	f, err := m.OpenFile(ctx, m.Root(), hostile, nfsclient.OpenOptions{Create: nfsclient.Guarded})
	s.check(err)
	s.check(f.Lock(ctx, "owner", nfsclient.WriteLock, 0, nfsclient.ToEnd))

	b.Click("Load")
	b.Await("main", `127.0.0.11.*999.*/data.*orders.db`)
	b.Audit("load")
	b.Click("Overview")
	b.Click("demo")
	b.Await("main", `Users and Unix groups in.*Sources of the load.*orders.db.*Clients \(\d`) // they move the button
	b.Click("Show locks")
	b.Await("[aria-label='List of locks']", shown)
	b.Await(".charts", `written \d.*Operations.*all \d`)
	b.Audit("volume")
	b.Fill("Find a client", "onerror")
	b.Await("[aria-label='List of clients'] td:nth-child(2)", "^"+shown+"$")
	b.Click("Release " + b.Text("[aria-label='List of clients'] td:first-child"))
	b.Await("dialog", shown+".*1 lock.*holdfast clients release demo")
	b.Click("Release")
	b.Await("dialog", "Released 1 client")
	b.Click("Close")
	b.Await("main", "No client matches")
}

// TestReadme takes the README's screenshot, after a failover.
func TestReadme(t *testing.T) {
	tick := "20ms"
	if *readme == "" {
		*readme, tick = filepath.Join(t.TempDir(), "overview.png"), "100ms"
	}
	s := startSite(t, tick)
	for i, name := range []string{"home", "projects"} {
		s.check(s.Holdfast(t.Context(), s.Nodes[0], "volume", "create", name, "--listen", s.address(i+1), "--export", "/"+name, "--client", "127.0.0.0/8:rw"))
	}
	// The page has details only for the latest failover, which must be that of the busy volume.
	for volume, node := range map[string]string{demo.Volume: "a", "home": "b", "projects": "c"} {
		s.check(s.Holdfast(t.Context(), s.Nodes[0], "move", volume, "--to", node))
	}
	b := Start(t, Host{})
	b.Open(s.link(s.PageNode()))
	b.Await("h1", "OK")
	s.check(s.KillLeader(t.Context(), t.Logf))
	b.Await("main", "AT RISK.*clients waited")
	for range 2 {
		s.check(s.Revive(0, t.Logf))
	}
	b.Await("main", `OK.*[1-9]\d ops/s.*failover.*clients waited`)
	s.check(os.MkdirAll(filepath.Dir(*readme), 0o755))
	b.Screenshot(*readme, 940)
}
