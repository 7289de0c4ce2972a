//go:build browser

package browser

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"

	"holdfast/client"
	"holdfast/client/api"
	"holdfast/internal/cli/demo"
	"holdfast/internal/wire/nfsclient"
	"holdfast/internal/wire/rpc"
	"holdfast/test/hostdisk"
)

// site is a cluster of three processes in three zones.
type site struct {
	*demo.Cluster
	t      *testing.T
	api    *client.Client // of node a
	binary string
}

// calmTick is a heartbeat interval with which a busy machine causes no elections.
const calmTick = "100ms"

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

	cluster, err := demo.NewCluster(binary+".sh", hostdisk.TempDir(t), 3, false /* witness */)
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
	return site
}

// startLoad runs the demo's clients until the test ends.
func (s *site) startLoad() {
	var load sync.WaitGroup
	load.Go(func() {
		if err := s.RunLoad(s.t.Context()); err != nil {
			s.t.Error(err)
		}
	})
	s.t.Cleanup(load.Wait)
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

// console is a browser on the page of a site.
type console struct {
	*Browser
	site *site
}

// open logs a new browser in with the link of `holdfast web`.
func (s *site) open(node *demo.Node) console {
	printed, err := s.shell("holdfast web", node)
	s.check(err)

	page := console{Browser: Start(s.t, Host{}), site: s}
	page.Open(regexp.MustCompile(`https://\S+`).FindString(printed))
	page.Await("h1", "OK")
	return page
}

// shell runs a command line that starts with holdfast on a node.
func (s *site) shell(line string, node *demo.Node) (string, error) {
	script := `"$0" --data "$1"` + strings.TrimPrefix(line, "holdfast")
	out, err := exec.Command("sh", "-c", script, s.binary, node.Dir).CombinedOutput()
	if err != nil {
		return "", fmt.Errorf("%s: %w\n%s", line, err, out)
	}
	return string(out), nil
}

// visit goes to a view, such as volumes/demo/files.
func (c console) visit(view string) {
	c.t.Helper()
	c.Eval(fmt.Sprintf("location.hash = %q", "#/"+view), nil)
	c.settle()
}

func (c console) follow(names ...string) {
	c.t.Helper()
	for _, name := range names {
		c.Click(name)
	}
}

func (c console) logIn(name, password string) {
	c.t.Helper()
	c.Fill("Name", name)
	c.Fill("Password", password+Enter)
}

func (c console) typeName(name string) {
	c.t.Helper()
	c.Fill("To confirm, type "+name, name)
}

// awaitProblem waits until the field with the given label is marked as invalid, and is described
// by a message that matches a pattern and cites neither keys nor flags.
func (c console) awaitProblem(label, pattern string) {
	c.t.Helper()
	const marked = "dialog .field:has([aria-invalid])"
	c.Await(marked, "(^|\n)"+regexp.QuoteMeta(label)+"\n.*"+pattern)
	if text := c.Text("dialog .problem, dialog [role=status]"); regexp.MustCompile(`\[\d+\]|--`).MatchString(text) {
		c.t.Errorf("the refusal speaks of keys or flags:\n%s", text)
	}
}

// submit checks the dialog's command, presses its button, and waits for the result.
func (c console) submit(command, button, result string) {
	c.t.Helper()
	const shown = "dialog .equivalent .command:last-child code"
	c.Await(shown, "^holdfast "+command+"$")
	line := c.Text(shown)

	// With --help, the command only parses its flags.
	node := c.site.Nodes[0]
	help, err := c.site.shell(line+" --help", node)
	c.site.check(err)
	if strings.Contains(help, "without a subcommand") {
		c.t.Errorf("%s: got the help of a group of commands, want that of a command", line)
	}

	c.Click(button)
	c.Await("dialog [role=status]", result)

	// A command that sets something can be repeated. If it is equivalent, that changes nothing.
	if repeatable := regexp.MustCompile(`^holdfast \w+ (set|limit) `); repeatable.MatchString(line) {
		before := c.site.configuration()
		_, err := c.site.shell(line, node)
		c.site.check(err)
		if after := c.site.configuration(); after != before {
			c.t.Errorf("%s made the configuration\n%s\nbut the dialog had made it\n%s", line, after, before)
		}
	}
}

// confirm is like submit, and closes the dialog.
func (c console) confirm(command, button, result string) {
	c.t.Helper()
	c.submit(command, button, result)
	c.Click("Close")
}

// save reviews a change of settings, whose diff must match a pattern, and confirms it.
func (c console) save(diff, command string) {
	c.t.Helper()
	c.Click("Review")
	c.Await("dialog .diff", diff)
	c.confirm(command, "Save", "was saved")
}

func (s *site) configuration() string {
	text, err := s.shell("holdfast config show", s.Nodes[0])
	s.check(err)
	return text
}

// mount mounts an export until the test ends.
func (s *site) mount(address, export, clientName string) *nfsclient.V4 {
	s.t.Helper()
	ctx := s.t.Context()
	mount, err := nfsclient.MountV4(ctx, nfsclient.Config{
		Address: address,
		Export:  export,
		Name:    clientName,
		Auth:    &rpc.Auth{Flavor: rpc.AuthSys, UID: 1000, GID: 1000},
	})
	s.check(err)
	s.t.Cleanup(func() { _ = mount.Close(ctx) }) // the context has ended, so this only disconnects
	return mount
}

func (s *site) writeFile(mount *nfsclient.V4, name, text string) {
	s.t.Helper()
	ctx := s.t.Context()
	file, err := mount.Open(ctx, mount.Root(), name, nfsclient.OpenOptions{Create: nfsclient.Unchecked})
	s.check(err)
	s.check(file.Write(ctx, []byte(text), 0))
	s.check(file.Close(ctx))
}

func (s *site) expectFile(mount *nfsclient.V4, name, want string) {
	s.t.Helper()
	ctx := s.t.Context()
	dir := mount.Root()
	if parent, base, nested := strings.Cut(name, "/"); nested {
		found, _, err := mount.Lookup(ctx, dir, parent)
		s.check(err)
		dir, name = found, base
	}

	file, err := mount.Open(ctx, dir, name, nfsclient.OpenOptions{})
	s.check(err)
	content := make([]byte, 1024)
	length, _, err := file.Read(ctx, content, 0)
	s.check(err)
	s.check(file.Close(ctx))

	if got := string(content[:length]); got != want {
		s.t.Errorf("%s: got %q, want %q", name, got, want)
	}
}
