package cli

import (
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
	commands := map[string]bool{}
	for _, name := range slices.DeleteFunc(files, func(name string) bool { return strings.HasSuffix(name, "_test.go") }) {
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
		t.Errorf("only %d commands were found", len(commands))
	}
	for command := range commands {
		cmd, rest, err := Command("test").Find(regexp.MustCompile(`'.*?'|\S+`).FindAllString(command, -1))
		if err == nil {
			cmd.InheritedFlags() // adds them to Flags
			err = cmd.Flags().ParseAll(rest, func(*pflag.Flag, string) error { return nil })
		}
		if err == nil {
			err = cmd.ValidateArgs(cmd.Flags().Args())
		}
		if err != nil || !cmd.Runnable() {
			t.Errorf("holdfast %s: %v", command, err)
		}
	}
}

// awaitAlerts waits until the machine a shows exactly the alerts with the given codes.
func (f *fleet) awaitAlerts(codes ...string) []api.Alert {
	f.T.Helper()
	var s api.Status
	nodetest.Await(f.T, func() bool {
		time.Sleep(time.Second)
		s, _ = f.machines["a"].API().Status(f.Context(), false)
		return s.Node != "" && slices.Equal(namesOf(s.Alerts, func(a api.Alert) string { return a.Code }), codes)
	}, func() string {
		return "want the alerts " + api.List(codes) + ", got:\n" + strings.Join(s.Warnings(), "\n")
	})
	return s.Alerts
}

// follow runs the first command in a text on the machine a, after replacing pairs of words.
func (f *fleet) follow(text string, values ...string) string {
	f.T.Helper()
	m := advisedCommand.FindStringSubmatch(text)
	if m == nil {
		f.T.Fatalf("no command is advised: %s", text)
	}
	return f.on("a")(ExitOK, strings.Fields(strings.NewReplacer(values...).Replace(m[1]))...)
}

// remedy expects a single alert, and that its advice ends it.
func (f *fleet) remedy(code string, values ...string) {
	f.T.Helper()
	f.follow(f.awaitAlerts(code)[0].Remedy, values...)
	f.awaitAlerts()
}

// createVolume creates the volume v.
func (f *fleet) createVolume(flags ...string) {
	f.on("a")(ExitOK, append([]string{"volume", "create", "v", "--address", f.Network + ".100/24", "--export", "/data", "--client", "10.0.0.0/8:rw,no_root_squash,insecure"}, flags...)...)
	f.awaitAlerts()
}

func TestAdviceEndsAlerts(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		f := newFleet(t, "abc").initAndJoin()
		a := f.on("a")
		f.createVolume()
		f.MustWrite(f.Mount("3", "/data"), "f", make([]byte, 1<<20))
		a(ExitOK, "standby", "b")
		f.remedy("standby")
		a(ExitOK, "node", "maintenance", "on")
		f.remedy("maintenance")
		a(ExitOK, "quota", "set", "v", "/data", "--size", "1100KiB")
		f.remedy("export-quota", "SIZE", "1GiB")
		a(ExitOK, "quota", "set", "v", "/data", "--user", "0", "--files", "2")
		f.remedy("owner-quota", "COUNT", "100")

		f.Kill(f.machines["c"])
		mentions(t, f.awaitAlerts("node-silent")[0].Remedy, "Start")
		f.Start(f.machines["c"])
		f.awaitAlerts()
		f.wipe("c")
		time.Sleep(70 * time.Second) // until then, it may only be restarting
		out := f.follow(f.awaitAlerts("node-silent")[0].Remedy)
		f.on("c")(ExitOK, strings.Fields(regexp.MustCompile(`holdfast (join .*)`).FindStringSubmatch(out)[1])...)
		f.awaitAlerts()
	})
}

// TestMirrorAdvice fills a mirror's quota, and makes both sides writable. The other side is a
// second volume.
func TestMirrorAdvice(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		f := newFleet(t, "a").initAndJoin()
		a := f.on("a")
		f.createVolume("--copies", "1")
		f.MustWrite(f.Mount("3", "/data"), "f", seed.Bytes(t, 300<<10))
		a(ExitOK, "volume", "create", "far", "--copies", "1", "--address", "10.0.0.101/24", "--export", "/data", "--client", "*")
		a(ExitOK, "quota", "set", "far", "/data", "--size", "200KiB")
		f.Must(os.MkdirAll(f.Dir+"/secrets", 0o700))
		a(ExitOK, "cert", "create", "near", "--mirror", "--out", f.Dir+"/secrets/far.pem")
		a(ExitOK, "mirror", "set", "far", "/data", "--accept", "near")
		a(ExitOK, "mirror", "demote", "far", "/data")
		a(ExitOK, "mirror", "set", "v", "/data", "--to", f.machines["a"].Peer, "--to-volume", "far", "--certificate-file", "far.pem", "--every", "10s", "--max-lag", "30s")
		mentions(t, a(ExitFailed, "mirror", "sync", "v", "/data"), "exceed the quota")
		sides := f.awaitAlerts("mirror-failed", "mirror-failed")
		mentions(t, sides[1].Text, "cannot receive")
		f.follow(sides[1].Detail, "SIZE", "1GiB")
		f.follow(sides[0].Remedy)
		f.awaitAlerts()

		a(ExitOK, "mirror", "promote", "far", "/data", "--force")
		sides = f.awaitAlerts("mirror-failed", "mirror-failed")
		f.follow(sides[1].Detail)
		f.follow(sides[0].Remedy)
		f.awaitAlerts()
	})
}

// TestBackupAdvice follows a job through a missing and a damaged repository, and into a new volume.
func TestBackupAdvice(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		f := newFleet(t, "abw").initAndJoin()
		dir := t.TempDir()
		a, data := f.on("a"), seed.Bytes(t, 344<<10)
		f.createVolume()
		f.MustWrite(f.Mount("3", "/data"), "f", data)
		set := []string{"backup", "set", "v", "job", "--repository"}
		mentions(t, a(ExitFailed, append(set, dir+"/none")...), "does not exist")
		mentions(t, a(ExitFailed, append(set, dir, "--key-file", "none")...), "put the file on each data node")
		a(ExitOK, append(set, dir, "--every", "1m", "--max-age", "70s", "--keep", "last=20")...)
		a(ExitOK, "backup", "run", "v")
		mentions(t, a(ExitOK, "backup", "verify", "v"), "are intact")

		f.Must(os.Rename(dir, dir+".away"))
		time.Sleep(75 * time.Second)
		failed := f.awaitAlerts("backup-failed")[0]
		mentions(t, failed.Text, "no recent backup")
		f.Must(os.Rename(dir+".away", dir))
		f.follow(failed.Remedy)
		f.awaitAlerts()

		a(ExitOK, append(set, dir, "--every", "24h", "--max-age", "48h")...)
		packs, _ := filepath.Glob(dir + "/packs/*")
		f.Must(os.Truncate(packs[0], 300<<10))
		mentions(t, a(ExitFailed, "backup", "verify", "--repository", dir, "-o", "json"), `"intact": false`)
		mentions(t, a(ExitFailed, "backup", "restore", "v", "--path", "/data/f", "--to", "/data/g"), "lost: 90112 bytes at offset 262144 of /data/g")
		f.MustRead(f.Mount("3", "/data"), "g", slices.Concat(data[:256<<10], make([]byte, 88<<10)))
		f.remedy("backup-failed")
		mentions(t, a(ExitFailed, "backup", "verify", "v"), "the newest backup can be restored")
		f.awaitAlerts()
		mentions(t, a(ExitOK, "backup", "list", "v"), "(damaged)")
		a(ExitOK, "backup", "remove", "v", "job")
		mentions(t, a(ExitFailed, append(set, dir)...), "would delete")

		a(ExitOK, "volume", "delete", "v", "--yes=v")
		f.createVolume()
		refusal := a(ExitFailed, append(set, dir)...)
		mentions(t, a(ExitFailed, append(set, dir, "--take-over")...), "is empty")
		a(ExitOK, "backup", "restore", "v", "--repository", dir)
		mentions(t, a(ExitFailed, append(set, dir, "--take-over")...), "would delete", "--yes")
		f.follow(refusal, "--take-over", "--take-over --yes")
		a(ExitOK, "backup", "run", "v")
		f.awaitAlerts()
		if left, _ := filepath.Glob(dir + "/format.*"); len(left) > 0 {
			t.Errorf("the checks have left %s", left)
		}
	})
}

// TestSpaceAdvice fills the disks of two volumes. A snapshot is advised only if it frees enough.
func TestSpaceAdvice(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		f := newFleet(t, "abc").initAndJoin()
		a := f.on("a")
		a(ExitUsage, "volume", "create", "v", "--address", f.Network+".100/24", "--reserve", "16MiB")
		f.createVolume("--reserve", "100MiB")
		a(ExitOK, "volume", "create", "w", "--address", f.Network+".101/24", "--reserve", "100MiB")
		cl := f.Mount("3", "/data")
		hold := func(name string) {
			f.MustWrite(cl, name, seed.Bytes(t, 10<<20))
			a(ExitOK, "snapshot", "create", "v", "/data", name)
			f.Must(cl.Remove(f.Context(), cl.Root(), name))
		}
		leave := func(free uint64) {
			for range 2 { // the logs shrink in between
				for _, n := range f.machines {
					n.Disk.Resize(nodetest.Usage(n.Dir+"/volumes") + free)
				}
				time.Sleep(15 * time.Second)
			}
		}
		deleteAdvised := func(code, name string, after ...string) {
			t.Helper()
			f.follow(f.awaitAlerts(code)[0].Remedy, " "+name, " "+name+" --yes="+name)
			f.awaitAlerts(after...)
		}
		hold("s1")
		hold("s2")
		leave(60 << 20)
		mentions(t, f.awaitAlerts("volume-full")[0].String(), "volumes v and w: ", "Free 44 MiB on the file system")
		leave(88 << 20)
		deleteAdvised("volume-full", "s2", "nearly-full")
		leave(300 << 20)
		hold("s3")
		leave(197 << 20)
		deleteAdvised("nearly-full", "s3")
		leave(900 << 20)
		hold("s4")
		a(ExitOK, "volume", "set", "v", "--size", "11MiB")
		time.Sleep(5 * time.Second)
		deleteAdvised("size-limit", "s4")
		a(ExitOK, "volume", "set", "v", "--reserve", "1GiB")
		f.remedy("volume-full")
	})
}

// TestFewerCopies keeps the leader's copy, unless its disk is full, and never that of a dead node.
func TestFewerCopies(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		f := newFleet(t, "abc").initAndJoin()
		a := f.on("a")
		f.createVolume("--reserve", "100MiB")
		keeps := func(node, out string) {
			t.Helper()
			mentions(t, out, "will be kept on "+node+",")
			time.Sleep(20 * time.Second)
			s, err := f.machines["a"].API().Status(f.Context(), false)
			f.Must(err)
			if v := s.Volume("v"); v.Leader != node || len(v.Replicas) != 1 {
				t.Fatalf("want one copy on %s, got %+v", node, v)
			}
		}
		a(ExitOK, "move", "v", "--to", "b")
		file := filepath.Join(t.TempDir(), "cluster.yaml")
		f.Must(os.WriteFile(file, []byte(strings.Replace(a(ExitOK, "config", "show"), "- name: v\n", "- name: v\n    copies: 1\n", 1)), 0o600))
		keeps("b", a(ExitOK, "config", "apply", "-f", file, "--yes"))

		a(ExitOK, "volume", "set", "v", "--copies", "3", "--prefer", "b,a")
		time.Sleep(20 * time.Second)
		full := f.machines["a"]
		full.Disk.Resize(nodetest.Usage(full.Dir+"/volumes") + 60<<20)
		f.Kill(f.machines["b"])
		time.Sleep(15 * time.Second)
		keeps("c", a(ExitOK, "volume", "set", "v", "--copies", "1"))
	})
}
