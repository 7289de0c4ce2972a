package data

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"holdfast/client/api"
	"holdfast/internal/cli"
	"holdfast/test/clitest"
	"holdfast/test/nodetest"
)

// TestFileCommands finds and restores a file through a node that does not lead its volume.
func TestFileCommands(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		site := clitest.NewFleet(t, "abw").InitAndJoin()
		site.On("a")(cli.ExitOK, "volume", "create", "main", "--address", "10.0.0.100/24", "--export", "/data",
			"--client", "10.0.0.0/24:rw,no_root_squash,insecure")
		site.Await("a", "", "status")
		other := site.Other(site.Leader()).Name
		run := site.On(other)
		run(cli.ExitOK, "export", "set", "main", "/data", "--audit", "changes")
		site.Await(other, "from now on", "audit", "main")
		file := func(code int, verb string, args ...string) string {
			t.Helper()
			return run(code, append([]string{"export", "file", verb, "main"}, args...)...)
		}

		const name, quoted = "secret\xff\x1b.txt", `"/data/secret\xff\x1b.txt"`
		first, second := bytes.Repeat([]byte("1"), 9000), bytes.Repeat([]byte("2"), 9000)
		mounted := site.Mount("4.1", "/data")
		site.MustWrite(mounted, "other", nil)
		site.MustWrite(mounted, name, first)
		repository := t.TempDir()
		run(cli.ExitOK, "backup", "set", "main", "job", "--repository", repository, "--keep", "last=5")
		run(cli.ExitOK, "backup", "run", "main")
		site.MustWrite(mounted, name, second)
		run(cli.ExitOK, "backup", "run", "main")
		run(cli.ExitOK, "snapshot", "create", "main", "/data", "monday")
		site.Must(mounted.Remove(site.Context(), mounted.Root(), name))

		clitest.Mentions(t, file(cli.ExitOK, "list", "/data", "--deleted", "--match", "SECRET"), quoted, "monday")
		clitest.Mentions(t, file(cli.ExitOK, "list", "/data", "--job", "job"), quoted, "other")
		clitest.Mentions(t, file(cli.ExitAttention, "list", "/data/", "--snapshot", "monday", "-n", "1"),
			"more entries")
		clitest.Mentions(t, file(cli.ExitOK, "versions", quoted),
			"when user", "removed "+quoted, "snapshot monday", "of job job")

		clitest.Mentions(t, file(cli.ExitOK, "restore", "/data/"+name), "from snapshot monday")
		site.MustRead(mounted, name, second)
		var found api.FileVersions
		site.Decode(other, &found, "export", "file", "versions", "main", quoted)
		if len(found.Versions) != 2 || !found.Versions[0].Same || found.Versions[1].Same || found.Removal != nil {
			t.Fatalf("got %+v, want the current version, an older one, and no removal", found)
		}

		// Only a backup has the version that differs now.
		clitest.Mentions(t, file(cli.ExitFailed, "restore", quoted), "--beside", "--replace")
		var replaced api.RestoredFile
		restore := []string{"export", "file", "restore", "main", quoted, "-o", "json"}
		answer(site, other, "no", cli.ExitUsage, restore...)
		site.MustRead(mounted, name, second)
		site.Must(json.Unmarshal(answer(site, other, "replace", cli.ExitOK, restore...), &replaced))
		site.MustRead(mounted, name, first)
		kept := api.UnquotePath(replaced.Kept)
		site.MustRead(site.Mount("4.1", filepath.Dir(kept)), filepath.Base(kept), second)

		site.Must(mounted.Remove(site.Context(), mounted.Root(), "other"))
		clitest.Mentions(t, file(cli.ExitUsage, "restore", "/data", "--only", "new"), "missing or changed")
		missing := []string{"/data", "--snapshot", "monday", "--only", "missing"}
		clitest.Mentions(t, file(cli.ExitOK, "restore", missing...), "1 file", "1 more left alone")
		clitest.Mentions(t, file(cli.ExitOK, "restore", missing...), "nothing was changed")
		site.MustRead(mounted, name, first)

		clitest.Mentions(t, file(cli.ExitFailed, "restore", "/data", "--only", "missing"),
			"UTC   --snapshot monday\n", `export file list main "/data" --deleted`)

		var restores []api.Restore
		site.Decode(other, &restores, "export", "file", "restores", "main")
		for _, restore := range restores {
			if restore.State != api.RestoreDone {
				t.Errorf("got %+v, want no record of a refusal", restore)
			}
		}
		clitest.Mentions(t, file(cli.ExitOK, "restores"), restores[1].ID, "done", "from snapshot monday")
		clitest.Mentions(t, file(cli.ExitOK, "restores", restores[1].ID), "restored /data from snapshot monday")
		clitest.Mentions(t, file(cli.ExitFailed, "restores", restores[1].ID, "--cancel"), "already ended")
		run(cli.ExitOK, "volume", "check", "main")

		audit := run(cli.ExitOK, "audit", "main", "--op", "admin")
		clitest.Mentions(t, audit, quoted+" (restore it from snapshot monday)", "/data (list it in snapshot monday)")
		if strings.Count(audit, "list its versions") != 1 || strings.Contains(audit, "holdfast-restore") {
			t.Errorf("want no repeated browsing and no scratch dataset in the audit log, got:\n%s", audit)
		}
		site.Await(other, "browsed.*files in /data were restored from backup", "events")
		events := run(cli.ExitOK, "events")
		if strings.Contains(events, ".txt") || strings.Count(events, "browsed") != 1 {
			t.Errorf("want one event for browsing and no file's name, got:\n%s", events)
		}

		packs, err := filepath.Glob(filepath.Join(repository, "packs", "*"))
		site.Must(err, os.Truncate(packs[0], 10))
		clitest.Mentions(t, file(cli.ExitFailed, "restore", quoted, "--backup", replaced.Backup, "--beside"),
			"lost:", ".damaged-")
	})
}

// answer runs a command on a terminal on which a word has been typed, and returns its output.
func answer(f *clitest.Fleet, name, word string, want int, args ...string) []byte {
	f.T.Helper()
	keyboard, err := os.OpenFile("/dev/ptmx", os.O_RDWR|unix.O_NOCTTY, 0)
	f.Must(err)
	defer keyboard.Close()
	number, err := unix.IoctlGetInt(int(keyboard.Fd()), unix.TIOCGPTN)
	f.Must(err, unix.IoctlSetPointerInt(int(keyboard.Fd()), unix.TIOCSPTLCK, 0))
	terminal, err := os.OpenFile(fmt.Sprint("/dev/pts/", number), os.O_RDWR|unix.O_NOCTTY, 0)
	f.Must(err)
	defer terminal.Close()
	fmt.Fprintln(keyboard, word)

	var out bytes.Buffer
	node := f.Machines[name]
	env := cli.Environment{In: terminal, Out: &out, ErrOut: terminal, ProgressDelay: time.Hour, NodeFile: node.File}
	if code := cli.Run(node.Machine.Context(f.T.Context()), env, args); code != want {
		f.T.Fatalf("%q with the answer %s: got exit code %d, want %d", args, word, code, want)
	}
	return out.Bytes()
}
