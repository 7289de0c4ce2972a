package demo

import (
	"context"
	"crypto/rand"
	"fmt"
	"net"
	"os"
	"path"
	"path/filepath"
	"strings"

	"holdfast/client/api"
	"holdfast/internal/wire/nfsclient"
)

// What Populate adds to a cluster.
const (
	// SecondVolume receives the mirror, and has an export that nothing protects.
	SecondVolume = "vault"
	// DeletedFile and DeletedDir remain only in the snapshots and the backup of Volume.
	DeletedFile = "/home/alice/thesis/chapter-2.tex"
	DeletedDir  = "/projects/website/press"
	// ChangedFile differs in each snapshot.
	ChangedFile = "/home/alice/thesis/chapter-1.tex"
)

// The IDs of the users who own the files.
const (
	alice = 1001
	bob   = 1002
	carol = 1003
)

// edit is a change that a user makes through NFS.
type edit struct {
	uid    uint32
	path   string
	kib    int // the new size of the file, which must not shrink
	remove bool
}

// stages are the history of the files. Each ends with a snapshot of that name.
var stages = []struct {
	snapshot string
	edits    []edit
}{
	{"first-draft", []edit{
		{uid: alice, path: ChangedFile, kib: 12},
		{uid: alice, path: DeletedFile, kib: 9},
		{uid: alice, path: "/home/alice/thesis/references.bib", kib: 31},
		{uid: alice, path: "/home/alice/thesis/data/survey.csv", kib: 2900},
		{uid: alice, path: "/home/alice/notes.txt", kib: 1},
		{uid: bob, path: "/home/bob/.profile", kib: 1},
		{uid: bob, path: "/home/bob/notes/team meeting.md", kib: 4},
		{uid: carol, path: "/home/carol/résumé.md", kib: 6},
		{uid: carol, path: "/home/carol/mail/archive.mbox", kib: 1400},
		{uid: bob, path: "/projects/website/index.html", kib: 14},
		{uid: bob, path: "/projects/website/css/site.css", kib: 22},
		{uid: bob, path: DeletedDir + "/announcement.md", kib: 5},
		{uid: bob, path: DeletedDir + "/contacts.csv", kib: 48},
		{uid: carol, path: "/projects/finance/budget.csv", kib: 85},
		{uid: carol, path: "/projects/finance/invoices/paid.csv", kib: 1700},
	}},
	{"before-review", []edit{
		{uid: alice, path: ChangedFile, kib: 27},
		{uid: alice, path: DeletedFile, kib: 34},
		{uid: carol, path: "/projects/finance/budget.csv", kib: 96},
	}},
	{"before-cleanup", []edit{
		{uid: alice, path: ChangedFile, kib: 41},
		{uid: alice, path: "/home/alice/thesis/chapter-3.tex", kib: 7},
		{uid: bob, path: "/projects/website/index.html", kib: 16},
	}},
}

// accidents follow the last snapshot and the backup.
var accidents = []edit{
	{uid: alice, path: ChangedFile, kib: 43},
	{uid: alice, path: DeletedFile, remove: true},
	{uid: bob, path: DeletedDir + "/announcement.md", remove: true},
	{uid: bob, path: DeletedDir + "/contacts.csv", remove: true},
	{uid: bob, path: DeletedDir, remove: true},
}

// Populate makes a formed cluster look like one that is in use, with the commands of an
// administrator and the requests of clients. It returns the password of the users alice and bob.
// Call it before RunLoad, which then uses the new exports too.
func (c *Cluster) Populate(ctx context.Context) (password string, err error) {
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()

	if err := c.addExports(ctx); err != nil {
		return "", err
	}
	if err := c.makeHistory(ctx); err != nil {
		return "", err
	}
	if err := c.protect(ctx); err != nil {
		return "", err
	}
	if err := c.makeEdits(ctx, "after the backup", accidents); err != nil {
		return "", err
	}

	// Other users of this machine can reach the web page, so the password is not a fixed one.
	password = rand.Text()
	for _, user := range []api.UserRequest{
		{Name: "alice", Role: api.UserOwner, Password: password},
		{Name: "bob", Role: api.UserViewer, Password: password},
	} {
		if _, err := c.PageNode().api.AddUser(ctx, user); err != nil {
			return "", fmt.Errorf("add user %s: %w", user.Name, err)
		}
	}

	c.populated = true
	return password, nil
}

// secondAddr returns where SecondVolume is served.
func (c *Cluster) secondAddr() string { return net.JoinHostPort("127.0.2.1", c.Port()) }

// administer runs commands until one fails.
func (c *Cluster) administer(ctx context.Context, commands [][]string) error {
	for _, args := range commands {
		if err := c.Holdfast(ctx, c.PageNode(), args...); err != nil {
			return err
		}
	}
	return nil
}

func (c *Cluster) addExports(ctx context.Context) error {
	const (
		clients = "--client=127.0.0.0/8:rw,insecure"
		shared  = "--mode=1777"
	)
	copies := fmt.Sprint("--copies=", c.volume().Copies)

	return c.administer(ctx, [][]string{
		{"export", "add", Volume, "/home", clients, shared, "--quota=100MiB", "--audit=changes"},
		{"export", "add", Volume, "/projects", clients, shared, "--quota=50MiB", "--audit=changes"},
		{"quota", "set", Volume, "/home", "--user=default", "--size=10MiB"},
		{"volume", "add", SecondVolume, "--listen", c.secondAddr(), copies, "--export=/media", clients, shared},
		{"export", "add", SecondVolume, "/projects", clients},
	})
}

func (c *Cluster) makeHistory(ctx context.Context) error {
	for _, stage := range stages {
		if err := c.makeEdits(ctx, stage.snapshot, stage.edits); err != nil {
			return err
		}

		err := c.administer(ctx, [][]string{
			{"snapshot", "add", Volume, "/home", stage.snapshot},
			{"snapshot", "add", Volume, "/projects", stage.snapshot},
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// protect sets up snapshot schedules, a backup and a mirror. They leave out Export, which the
// demo's workload has filled with as much as the machine could write.
func (c *Cluster) protect(ctx context.Context) error {
	// The nodes look for secrets next to their configuration files.
	dir := filepath.Dir(c.PageNode().Config)
	secrets := filepath.Join(dir, "secrets")
	repository := filepath.Join(dir, "backups")
	for _, name := range []string{secrets, repository} {
		if err := os.MkdirAll(name, 0o700); err != nil {
			return err
		}
	}

	var peers []string
	for _, node := range c.Nodes {
		if !node.Witness {
			peers = append(peers, node.Peer)
		}
	}
	mirror := func(volume, other string) []string {
		return []string{
			"mirror", "set", volume, "/projects", "--accept=projects", "--to", strings.Join(peers, ","),
			"--to-volume", other, "--certificate-file=projects.pem",
		}
	}

	return c.administer(ctx, [][]string{
		{"export", "set", Volume, "/home", "--snapshots=hourly=24,daily=7"},
		{"export", "set", Volume, "/projects", "--snapshots=daily=7,weekly=4"},

		{"backup", "set", Volume, "nightly", "--repository", repository, "--export=/home,/projects", "--at=02:30"},
		{"backup", "run", Volume},

		{"cert", "add", "projects", "--mirror", "--out", filepath.Join(secrets, "projects.pem")},
		mirror(SecondVolume, Volume),
		{"mirror", "demote", SecondVolume, "/projects"},
		mirror(Volume, SecondVolume),
		{"mirror", "sync", Volume, "/projects"},
	})
}

// makeEdits changes files. Their text names the version, so that a restore can be recognized.
func (c *Cluster) makeEdits(ctx context.Context, version string, edits []edit) error {
	for _, change := range edits {
		if err := c.makeEdit(ctx, version, change); err != nil {
			return fmt.Errorf("change %s: %w", change.path, err)
		}
	}
	return nil
}

func (c *Cluster) makeEdit(ctx context.Context, version string, change edit) error {
	const firstWorkstation = 21
	parents := strings.Split(path.Dir(change.path), "/")[1:]
	export := "/" + parents[0]
	host := firstWorkstation + int(change.uid-alice)
	mount, err := nfsclient.MountV4(ctx, clientConfig(c.Addr, export, host, change.uid))
	if err != nil {
		return err
	}
	defer mount.Close(ctx)

	dir, err := makeDirs(ctx, mount, parents[1:])
	if err != nil {
		return err
	}
	name := path.Base(change.path)
	if change.remove {
		return mount.Remove(ctx, dir, name)
	}

	file, err := mount.Open(ctx, dir, name, nfsclient.OpenOptions{Create: nfsclient.Unchecked})
	if err != nil {
		return err
	}
	line := fmt.Sprintf("This is %s, in the version %q.\n", name, version)
	text := strings.Repeat(line, change.kib*1024/len(line))
	if err := file.Write(ctx, []byte(text), 0); err != nil {
		return err
	}
	return file.Close(ctx)
}

// makeDirs returns the directory that the names lead to, and creates the missing ones.
func makeDirs(ctx context.Context, mount *nfsclient.V4, names []string) (nfsclient.Handle, error) {
	dir := mount.Root()
	for _, name := range names {
		next, _, err := mount.Lookup(ctx, dir, name)
		if err != nil {
			next, err = mount.Mkdir(ctx, dir, name, 0o755)
		}
		if err != nil {
			return dir, err
		}
		dir = next
	}
	return dir, nil
}
