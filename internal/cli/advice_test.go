package cli

import (
	"errors"
	"go/ast"
	"go/parser"
	"go/token"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/spf13/pflag"

	"holdfast/client/api"
	"holdfast/test/nodetest"
	"holdfast/test/seed"
)

var advisedCommand = regexp.MustCompile("`holdfast ([^`]*)`")

// textOf returns the text of a concatenation, with X for each part that is not a literal.
func textOf(e ast.Expr) string {
	switch e := e.(type) {
	case *ast.BinaryExpr:
		return textOf(e.X) + textOf(e.Y)
	case *ast.BasicLit:
		text, _ := strconv.Unquote(e.Value) // a number has no text
		return text
	}
	return "X"
}

// TestAdviceParses checks the subcommands, flags and arguments of every command in every branch of
// every alert.
func TestAdviceParses(t *testing.T) {
	files, _ := filepath.Glob("../admin/alert/*.go")
	files = slices.DeleteFunc(files, func(name string) bool { return strings.HasSuffix(name, "_test.go") })

	commands := map[string]bool{}
	for _, name := range files {
		file, err := parser.ParseFile(token.NewFileSet(), name, nil, 0)
		if err != nil {
			t.Fatal(err)
		}

		for n := range ast.Preorder(file) {
			if e, ok := n.(ast.Expr); ok {
				for _, m := range advisedCommand.FindAllStringSubmatch(textOf(e), -1) {
					commands[m[1]] = true
				}
			}
		}
	}
	if len(commands) < 50 {
		t.Errorf("found %d advised commands, want at least 50", len(commands))
	}

	for command := range commands {
		if err := parseAdvisedCommand(command); err != nil {
			t.Errorf("holdfast %s: got %v, want a valid command line", command, err)
		}
	}
}

// parseAdvisedCommand returns an error unless a command line could be run. It does not check the
// values of flags, which may be placeholders.
func parseAdvisedCommand(line string) error {
	words := regexp.MustCompile(`'.*?'|\S+`).FindAllString(line, -1)
	cmd, rest, err := Command("test").Find(words)
	if err != nil {
		return err
	}

	cmd.InheritedFlags() // adds them to Flags
	ignoreValue := func(*pflag.Flag, string) error { return nil }
	if err := cmd.Flags().ParseAll(rest, ignoreValue); err != nil {
		return err
	}
	if err := cmd.ValidateArgs(cmd.Flags().Args()); err != nil {
		return err
	}

	if !cmd.Runnable() {
		return errors.New("the command is not runnable")
	}
	return nil
}

// awaitAlerts waits until the machine a shows exactly the alerts with the given codes.
func (f *fleet) awaitAlerts(codes ...string) []api.Alert {
	f.T.Helper()
	var status api.Status
	nodetest.Await(f.T, func() bool {
		time.Sleep(time.Second)
		status, _ = f.machines["a"].API().Status(f.Context(), false /* local */)
		shown := namesOf(status.Alerts, func(a api.Alert) string { return a.Code })
		return status.Node != "" && slices.Equal(shown, codes)
	}, func() string {
		return "want the alerts " + api.List(codes) + ", got:\n" + strings.Join(status.Warnings(), "\n")
	})
	return status.Alerts
}

// follow runs the first command in a text on the machine a, after replacing pairs of words.
func (f *fleet) follow(text string, values ...string) string {
	f.T.Helper()
	match := advisedCommand.FindStringSubmatch(text)
	if match == nil {
		f.T.Fatalf("got the advice %q, want one with a holdfast command", text)
	}

	command := strings.NewReplacer(values...).Replace(match[1])
	return f.on("a")(ExitOK, strings.Fields(command)...)
}

// remedy expects a single alert, and that its advice ends it.
func (f *fleet) remedy(code string, values ...string) {
	f.T.Helper()
	f.follow(f.awaitAlerts(code)[0].Remedy, values...)
	f.awaitAlerts()
}

// createVolume creates the volume v.
func (f *fleet) createVolume(flags ...string) {
	args := []string{
		"volume", "create", "v", "--address", f.Network + ".100/24", "--export", "/data", "--client",
		"10.0.0.0/8:rw,no_root_squash,insecure",
	}
	f.on("a")(ExitOK, append(args, flags...)...)
	f.awaitAlerts()
}

func TestAdviceEndsAlerts(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		site := newFleet(t, "abc").initAndJoin()
		onA := site.on("a")
		site.createVolume()
		site.MustWrite(site.Mount("3", "/data"), "f", make([]byte, 1<<20))

		onA(ExitOK, "standby", "b")
		site.remedy("standby")

		onA(ExitOK, "node", "maintenance", "on")
		site.remedy("maintenance")

		onA(ExitOK, "quota", "set", "v", "/data", "--size", "1100KiB")
		site.remedy("export-quota", "SIZE", "1GiB")

		onA(ExitOK, "quota", "set", "v", "/data", "--user", "0", "--files", "2")
		site.remedy("owner-quota", "COUNT", "100")

		site.Kill(site.machines["c"])
		mentions(t, site.awaitAlerts("node-silent")[0].Remedy, "Start")
		site.Start(site.machines["c"])
		site.awaitAlerts()

		site.wipe("c")
		time.Sleep(70 * time.Second) // until then, it may only be restarting
		out := site.follow(site.awaitAlerts("node-silent")[0].Remedy)
		joinCommand := regexp.MustCompile(`holdfast (join .*)`).FindStringSubmatch(out)[1]
		site.on("c")(ExitOK, strings.Fields(joinCommand)...)
		site.awaitAlerts()
	})
}

// TestMirrorAdvice fills a mirror's quota, and makes both sides writable. The other side is a
// second volume.
func TestMirrorAdvice(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		site := newFleet(t, "a").initAndJoin()
		onA := site.on("a")
		site.createVolume("--copies", "1")
		site.MustWrite(site.Mount("3", "/data"), "f", seed.Bytes(t, 300<<10))

		onA(ExitOK, "volume", "create", "far", "--copies", "1", "--address", "10.0.0.101/24", "--export", "/data",
			"--client", "*")
		onA(ExitOK, "quota", "set", "far", "/data", "--size", "200KiB")
		site.Must(os.MkdirAll(site.Dir+"/secrets", 0o700))
		onA(ExitOK, "cert", "create", "near", "--mirror", "--out", site.Dir+"/secrets/far.pem")
		onA(ExitOK, "mirror", "set", "far", "/data", "--accept", "near")
		onA(ExitOK, "mirror", "demote", "far", "/data")
		onA(ExitOK, "mirror", "set", "v", "/data", "--to", site.machines["a"].Peer, "--to-volume", "far",
			"--certificate-file", "far.pem", "--every", "10s", "--max-lag", "30s")

		mentions(t, onA(ExitFailed, "mirror", "sync", "v", "/data"), "exceed the quota")
		sides := site.awaitAlerts("mirror-failed", "mirror-failed")
		mentions(t, sides[1].Text, "cannot receive")
		site.follow(sides[1].Detail, "SIZE", "1GiB")
		site.follow(sides[0].Remedy)
		site.awaitAlerts()

		onA(ExitOK, "mirror", "promote", "far", "/data", "--force")
		sides = site.awaitAlerts("mirror-failed", "mirror-failed")
		site.follow(sides[1].Detail)
		site.follow(sides[0].Remedy)
		site.awaitAlerts()
	})
}

// TestBackupAdvice follows a job through a missing and a damaged repository, and into a new volume.
func TestBackupAdvice(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		site := newFleet(t, "abw").initAndJoin()
		dir := t.TempDir()
		onA := site.on("a")
		data := seed.Bytes(t, 344<<10)
		site.createVolume()
		site.MustWrite(site.Mount("3", "/data"), "f", data)

		set := []string{"backup", "set", "v", "job", "--repository"}
		mentions(t, onA(ExitFailed, append(set, dir+"/none")...), "does not exist")
		mentions(t, onA(ExitFailed, append(set, dir, "--key-file", "none")...), "put the file on each data node")
		onA(ExitOK, append(set, dir, "--every", "1m", "--max-age", "70s", "--keep", "last=20")...)
		onA(ExitOK, "backup", "run", "v")
		mentions(t, onA(ExitOK, "backup", "verify", "v"), "are intact")

		site.Must(os.Rename(dir, dir+".away"))
		time.Sleep(75 * time.Second)
		failed := site.awaitAlerts("backup-failed")[0]
		mentions(t, failed.Text, "no recent backup")
		site.Must(os.Rename(dir+".away", dir))
		site.follow(failed.Remedy)
		site.awaitAlerts()

		onA(ExitOK, append(set, dir, "--every", "24h", "--max-age", "48h")...)
		packs, _ := filepath.Glob(dir + "/packs/*")
		site.Must(os.Truncate(packs[0], 300<<10))
		mentions(t, onA(ExitFailed, "backup", "verify", "--repository", dir, "-o", "json"), `"intact": false`)
		mentions(t, onA(ExitFailed, "backup", "restore", "v", "--path", "/data/f", "--to", "/data/g"),
			"lost: 90112 bytes at offset 262144 of /data/g")
		site.MustRead(site.Mount("3", "/data"), "g", slices.Concat(data[:256<<10], make([]byte, 88<<10)))
		site.remedy("backup-failed")
		mentions(t, onA(ExitFailed, "backup", "verify", "v"), "the newest backup can be restored")
		site.awaitAlerts()
		mentions(t, onA(ExitOK, "backup", "list", "v"), "(damaged)")

		onA(ExitOK, "backup", "remove", "v", "job")
		mentions(t, onA(ExitFailed, append(set, dir)...), "would delete")

		// A new volume of the same name takes the repository over.
		onA(ExitOK, "volume", "delete", "v", "--yes=v")
		site.createVolume()
		refusal := onA(ExitFailed, append(set, dir)...)
		mentions(t, onA(ExitFailed, append(set, dir, "--take-over")...), "is empty")
		onA(ExitOK, "backup", "restore", "v", "--repository", dir)
		mentions(t, onA(ExitFailed, append(set, dir, "--take-over")...), "would delete", "--yes")

		site.follow(refusal, "--take-over", "--take-over --yes")
		onA(ExitOK, "backup", "run", "v")
		site.awaitAlerts()
		if left, _ := filepath.Glob(dir + "/format.*"); len(left) > 0 {
			t.Errorf("the checks have left %s in the repository, want nothing", left)
		}
	})
}

// TestSpaceAdvice fills the disks of two volumes. A snapshot is advised only if it frees enough.
func TestSpaceAdvice(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		site := newFleet(t, "abc").initAndJoin()
		onA := site.on("a")
		onA(ExitUsage, "volume", "create", "v", "--address", site.Network+".100/24", "--reserve", "16MiB")
		site.createVolume("--reserve", "100MiB")
		onA(ExitOK, "volume", "create", "w", "--address", site.Network+".101/24", "--reserve", "100MiB")
		mount := site.Mount("3", "/data")

		holdInSnapshot := func(name string) {
			site.MustWrite(mount, name, seed.Bytes(t, 10<<20))
			onA(ExitOK, "snapshot", "create", "v", "/data", name)
			site.Must(mount.Remove(site.Context(), mount.Root(), name))
		}
		leaveFree := func(free uint64) {
			for range 2 { // the logs shrink in between
				for _, n := range site.machines {
					n.Disk.Resize(nodetest.Usage(n.Dir+"/volumes") + free)
				}
				time.Sleep(15 * time.Second)
			}
		}
		deleteAdvised := func(code, name string, after ...string) {
			t.Helper()
			site.follow(site.awaitAlerts(code)[0].Remedy, " "+name, " "+name+" --yes="+name)
			site.awaitAlerts(after...)
		}

		holdInSnapshot("s1")
		holdInSnapshot("s2")
		leaveFree(60 << 20)
		mentions(t, site.awaitAlerts("volume-full")[0].String(), "volumes v and w: ", "Free 44 MiB on the file system")
		leaveFree(88 << 20)
		deleteAdvised("volume-full", "s2", "nearly-full")

		leaveFree(300 << 20)
		holdInSnapshot("s3")
		leaveFree(197 << 20)
		deleteAdvised("nearly-full", "s3")

		leaveFree(900 << 20)
		holdInSnapshot("s4")
		onA(ExitOK, "volume", "set", "v", "--size", "11MiB")
		time.Sleep(5 * time.Second)
		deleteAdvised("size-limit", "s4")

		onA(ExitOK, "volume", "set", "v", "--reserve", "1GiB")
		site.remedy("volume-full")
	})
}

// TestFewerCopies keeps the leader's copy, unless its disk is full, and never that of a dead node.
func TestFewerCopies(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		site := newFleet(t, "abc").initAndJoin()
		onA := site.on("a")
		site.createVolume("--reserve", "100MiB")
		keeps := func(node, out string) {
			t.Helper()
			mentions(t, out, "will be kept on "+node+",")
			time.Sleep(20 * time.Second)
			s, err := site.machines["a"].API().Status(site.Context(), false)
			site.Must(err)
			if v := s.Volume("v"); v.Leader != node || len(v.Replicas) != 1 {
				t.Fatalf("want one copy on %s, got %+v", node, v)
			}
		}

		onA(ExitOK, "move", "v", "--to", "b")
		file := filepath.Join(t.TempDir(), "cluster.yaml")
		oneCopy := strings.Replace(onA(ExitOK, "config", "show"), "- name: v\n", "- name: v\n    copies: 1\n", 1)
		site.Must(os.WriteFile(file, []byte(oneCopy), 0o600))
		keeps("b", onA(ExitOK, "config", "apply", "-f", file, "--yes"))

		onA(ExitOK, "volume", "set", "v", "--copies", "3", "--prefer", "b,a")
		time.Sleep(20 * time.Second)
		full := site.machines["a"]
		full.Disk.Resize(nodetest.Usage(full.Dir+"/volumes") + 60<<20)
		site.Kill(site.machines["b"])
		time.Sleep(15 * time.Second)
		keeps("c", onA(ExitOK, "volume", "set", "v", "--copies", "1"))
	})
}
