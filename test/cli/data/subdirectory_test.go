package data

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"holdfast/internal/cli"
	"holdfast/internal/cluster/config"
	"holdfast/internal/wire/nfsclient"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/xdr"
	"holdfast/test/clitest"
	"holdfast/test/nodetest"
)

const everyone = "10.0.0.0/24:rw,no_root_squash,insecure"

// newHomeSite returns a cluster whose export /home has the file web/index, a snapshot and a backup.
func newHomeSite(t *testing.T) (site *clitest.Fleet, repository string) {
	site = clitest.NewFleet(t, "a").InitAndJoin()
	run := site.On("a")
	run(cli.ExitOK, "volume", "create", "main", "--address", "10.0.0.100/24", "--copies", "1",
		"--export", "/home", "--client", everyone)
	site.Await("a", "/home", "quota", "list", "main")

	home := site.Mount("3", "/home")
	_, err := home.Mkdir(site.Context(), home.Root(), "web", 0o777)
	site.Must(err)
	site.MustWrite(site.Mount("3", "/home/web"), "index", []byte("first"))

	repository = t.TempDir()
	run(cli.ExitOK, "snapshot", "create", "main", "/home", "monday")
	run(cli.ExitOK, "backup", "set", "main", "job", "--repository", repository)
	run(cli.ExitOK, "backup", "run", "main")
	return site, repository
}

func TestNewExportMustMentionRestrictions(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		site, _ := newHomeSite(t)
		run := site.On("a")
		run(cli.ExitOK, "export", "set", "main", "/home", "--client", everyone+",xprtsec=mtls")

		for _, command := range [][]string{
			{"export", "add", "main", "/home/web"},
			{"snapshot", "clone", "main", "/home", "monday", "/copy"},
		} {
			out := run(cli.ExitUsage, append(command, "--client", everyone)...)
			clitest.Mentions(t, out, "nothing was changed", "add xprtsec=mtls to keep", "xprtsec=none:tls:mtls")
			run(cli.ExitOK, append(command, "--client", everyone+",xprtsec=none:tls:mtls")...)
		}
	})
}

// walk looks up a path from the root of a mount.
func walk(site *clitest.Fleet, mounted nfsclient.Client, path string) (handle nfsclient.Handle, err error) {
	handle = mounted.Root()
	for name := range strings.SplitSeq(path, "/") {
		if handle, _, err = mounted.Lookup(site.Context(), handle, name); err != nil {
			break
		}
	}
	return handle, err
}

func wantStatus(t *testing.T, what string, err error, want nfsstatus.Status) {
	t.Helper()
	got := nfsstatus.OK
	if refused, ok := errors.AsType[*nfsclient.Error](err); ok {
		got = refused.Status
	} else if err != nil {
		t.Fatalf("%s: %v", what, err)
	}
	if got != want {
		t.Errorf("%s: got %v, want %v", what, got, want)
	}
}

func TestExportSubdirectory(t *testing.T) {
	for _, version := range []string{"3", "4.1"} {
		t.Run(version, func(t *testing.T) { nodetest.Run(t, func(t *testing.T) { exportSubdirectory(t, version) }) })
	}
}

func exportSubdirectory(t *testing.T, version string) {
	site, _ := newHomeSite(t)
	ctx := site.Context()
	run := site.On("a")

	home := site.Mount(version, "/home")
	open, err := home.Open(ctx, home.Root(), "open", nfsclient.OpenOptions{Create: nfsclient.Unchecked})
	site.Must(err)
	oldIndex, err := walk(site, home, "web/index")
	site.Must(err)

	out := run(cli.ExitOK, "export", "add", "main", "/home/web", "--client", "10.9.9.9", "--yes")
	clitest.Mentions(t, out, "stay in the snapshots, backups and quota of /home",
		"holdfast export set main /home/web --add-client "+everyone)
	if strings.Contains(out, "backup job") {
		t.Errorf("want no warning that the backup job ends there, got:\n%s", out)
	}

	// The outer export's clients notice only that they cannot get into the directory, by any way.
	site.Must(open.Write(ctx, []byte("still open"), 0))
	_, err = home.GetAttr(ctx, oldIndex)
	wantStatus(t, "an old handle in the directory", err, nfsstatus.ErrStale)
	for _, path := range []string{"web", ".snapshot/monday/web"} {
		_, err = walk(site, home, path)
		wantStatus(t, "a lookup of "+path, err, nfsstatus.ErrAccess)
		_, err = site.TryMount(ctx, nfsclient.Config{Export: "/home/" + path, Version: version})
		if err == nil {
			t.Errorf("%s could be mounted without being admitted", path)
		}
	}

	run(cli.ExitOK, "export", "set", "main", "/home/web", "--add-client", everyone)
	web := site.Mount(version, "/home/web")
	site.MustWrite(web, "index", []byte("second"))
	for _, path := range []string{"web/index", ".snapshot/monday/web/index", "web/.snapshot/monday/index"} {
		_, err = walk(site, home, path)
		wantStatus(t, "a lookup of "+path, err, nfsstatus.OK)
	}
	dir, err := walk(site, home, "web")
	site.Must(err)
	err = home.Rename(ctx, dir, "index", home.Root(), "index")
	wantStatus(t, "a rename across the boundary", err, nfsstatus.ErrXDev)

	// Only a quota or snapshots of its own are refused, and so is what would leave it without any.
	clitest.Mentions(t, run(cli.ExitFailed, "export", "set", "main", "/home/web", "--snapshots", "daily=7"),
		"nothing was changed", "let it share those of /home")
	clitest.Mentions(t, run(cli.ExitFailed, "snapshot", "create", "main", "/home/web"), "name that export instead")
	clitest.Mentions(t, run(cli.ExitFailed, "export", "remove", "main", "/home"), "remove it first")
	out = run(cli.ExitOK, "export", "set", "main", "/home", "--snapshots", "daily=7")
	if strings.Contains(out, "web") {
		t.Errorf("want no warning about the subdirectory, got:\n%s", out)
	}

	run(cli.ExitOK, "backup", "run", "main")
	run(cli.ExitOK, "backup", "restore", "main", "--path", "/home/web/index", "--to", "/home/web/restored")
	site.MustRead(web, "restored", []byte("second"))
	run(cli.ExitOK, "volume", "check", "main")

	out = run(cli.ExitFailed, "export", "remove", "main", "/home/web", "--delete-data", "--yes=/home/web")
	clitest.Mentions(t, out, "nothing was deleted", "delete them on a client")

	run(cli.ExitOK, "export", "set", "main", "/home/web", "--client", everyone+",no_snapdir")
	_, err = walk(site, home, ".snapshot/monday/web")
	wantStatus(t, "a snapshot that the inner export hides", err, nfsstatus.ErrAccess)

	// A copy of the outer export has only one client list.
	run(cli.ExitOK, "export", "set", "main", "/home/web", "--client", "10.9.9.9")
	clitest.Mentions(t, run(cli.ExitFailed, "snapshot", "clone", "main", "/home", "monday", "/clone"),
		"/home/web", "--client")
	clitest.Mentions(t, run(cli.ExitOK, "backup", "restore", "main", "--path", "/home/web", "--to", "/home/copy"),
		"settings of /home/web do not apply in /home")
}

func TestScriptMustConfirmShutOut(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		site, _ := newHomeSite(t)
		run := site.On("a")
		web := site.Mount("3", "/home/web")

		out := run(cli.ExitUsage, "export", "add", "main", "/home/web", "--client", "10.9.9.9")
		clitest.Mentions(t, out, "nothing was changed", "--client "+everyone, "--yes")
		site.MustRead(web, "index", []byte("first"))

		// No client loses anything by these.
		run(cli.ExitOK, "export", "add", "main", "/home/new", "--client", "10.9.9.9")
		run(cli.ExitOK, "export", "add", "main", "/home/web", "--client", "10.9.9.9", "--client", everyone)
	})
}

// link gives a file another name with NFSv3.
func link(site *clitest.Fleet, file, dir nfsclient.Handle, name string) {
	const procLink = 15
	conn, err := rpc.Dial(site.Context(), site.Addr, rpc.ConnConfig{})
	site.Must(err)
	var reader sync.WaitGroup
	reader.Go(func() { _ = conn.Run() }) // Call reports any error
	defer reader.Wait()
	defer conn.Close()

	var args xdr.Encoder
	args.Opaque([]byte(file))
	args.Opaque([]byte(dir))
	args.Opaque([]byte(name))
	root := &rpc.Auth{Flavor: rpc.AuthSys}
	reply, err := conn.Call(site.Context(), rpc.ProgNFS, 3 /* version */, procLink, root, args.Bytes())
	site.Must(err)
	if status := nfsstatus.Status(xdr.NewDecoder(reply).Uint32()); status != nfsstatus.OK {
		site.T.Fatalf("LINK %s: got %v, want OK", name, status)
	}
}

// TestSubdirectoryClosesHardLinks exports a directory that takes the volume many steps to read.
func TestSubdirectoryClosesHardLinks(t *testing.T) {
	const depth = 1000

	commands := map[string]func(site *clitest.Fleet){
		"export add": func(site *clitest.Fleet) {
			site.On("a")(cli.ExitOK, "export", "add", "main", "/home/web", "--client", "10.9.9.9", "--yes")
		},
		"config apply": func(site *clitest.Fleet) {
			var spec config.Spec
			site.Decode("a", &spec, "config", "show")
			inner := config.NewExport("/home/web")
			inner.Clients = []config.Client{{Match: "10.9.9.9"}}
			spec.Volumes[0].Exports = append(spec.Volumes[0].Exports, inner)

			file := filepath.Join(site.T.TempDir(), "cluster.yaml")
			site.Must(os.WriteFile(file, spec.YAML(), 0o600))
			site.On("a")(cli.ExitOK, "config", "apply", "-f", file, "--yes")
		},
	}
	for name, export := range commands {
		t.Run(name, func(t *testing.T) {
			nodetest.Run(t, func(t *testing.T) {
				site := clitest.NewFleet(t, "abc").InitAndJoin()
				ctx := site.Context()
				site.On("a")(cli.ExitOK, "volume", "create", "main", "--address", "10.0.0.100/24",
					"--export", "/home", "--client", everyone)
				site.AwaitAlerts()

				home := site.Mount("3", "/home")
				dir := home.Root()
				for range depth {
					var err error
					dir, err = home.Mkdir(ctx, dir, "web", 0o777)
					site.Must(err)
				}

				// The file's last link was made outside, so only its mark can tell where it lies.
				site.MustWrite(home, "file", []byte("secret"))
				file, err := walk(site, home, "file")
				site.Must(err)
				link(site, file, dir, "file")
				link(site, file, home.Root(), "link")
				site.Must(home.Remove(ctx, home.Root(), "file"), home.Remove(ctx, home.Root(), "link"))

				// Each step takes a round trip between the nodes.
				for _, node := range site.Machines {
					node.Machine.SetDelay(20 * time.Millisecond)
				}
				export(site)
				_, err = home.GetAttr(ctx, file)
				wantStatus(t, "the old handle of a file that had hard links", err, nfsstatus.ErrStale)
			})
		})
	}
}

func TestSubdirectoryLeavesOuterExport(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		site := clitest.NewFleet(t, "a").InitAndJoin()
		run := site.On("a")
		run(cli.ExitOK, "volume", "create", "main", "--address", "10.0.0.100/24", "--copies", "1",
			"--export", "/home", "--client", everyone)
		run(cli.ExitOK, "export", "set", "main", "/home", "--quota", "1GiB")
		home := site.Mount("3", "/home")
		for _, name := range []string{"web", "old"} {
			_, err := home.Mkdir(site.Context(), home.Root(), name, 0o777)
			site.Must(err)
			run(cli.ExitOK, "export", "add", "main", "/home/"+name, "--client", everyone)
		}

		run(cli.ExitOK, "export", "remove", "main", "/home/old", "--delete-data", "--yes=/home/old")
		_, err := walk(site, home, "old")
		wantStatus(t, "the deleted directory", err, nfsstatus.ErrNoEnt)

		clitest.Mentions(t, run(cli.ExitOK, "snapshot", "create", "main", "/home/web"),
			"settings of /home do not apply in /home/web: the quota")
		run(cli.ExitOK, "volume", "check", "main")
	})
}

// TestRestoreWithSubdirectoryExport restores into a volume that has all its exports already, as
// after `holdfast config apply` on a new cluster.
func TestRestoreWithSubdirectoryExport(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		site, repository := newHomeSite(t)
		run := site.On("a")
		answer(site, "a", "yes", cli.ExitOK, "export", "add", "main", "/home/web", "--client", "10.0.0.91:ro")
		site.MustWrite(site.Mount("3", "/home/web"), "index", []byte("second"))
		run(cli.ExitOK, "backup", "run", "main")

		run(cli.ExitOK, "volume", "create", "new", "--address", "10.0.0.101/24", "--copies", "1",
			"--export", "/home", "--client", everyone)
		run(cli.ExitOK, "export", "add", "new", "/home/web", "--client", everyone)
		out := run(cli.ExitOK, "backup", "restore", "new", "--repository", repository)
		if strings.Contains(out, "/home/web") {
			t.Errorf("want no word of a missing export, got:\n%s", out)
		}

		site.Addr = "10.0.0.101:2049"
		site.MustRead(site.Mount("3", "/home/web"), "index", []byte("second"))
		run(cli.ExitOK, "volume", "check", "new")
	})
}
