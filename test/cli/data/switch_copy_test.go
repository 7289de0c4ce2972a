package data

import (
	"bytes"
	"fmt"
	"path/filepath"
	"sync"
	"testing"

	"holdfast/client/api"
	"holdfast/internal/base/cause"
	"holdfast/internal/base/wait"
	"holdfast/internal/cli"
	"holdfast/internal/wire/nfsclient"
	"holdfast/test/clitest"
	"holdfast/test/nodetest"
)

// TestSwitchCopy copies from another volume, whose handles cannot be kept, across a failover,
// and then switches.
func TestSwitchCopy(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		site := clitest.NewFleet(t, "abw")
		site.Options.Tuning.SegmentBytes = 4 << 20 // the smallest that a node file allows
		site.InitAndJoin()

		onWitness := site.On("w")
		file := filepath.Join(site.Dir, "cluster.yaml")
		const clients = "10.0.0.0/24(rw,insecure,no_root_squash)"
		site.On("a")(cli.ExitOK, "volume", "create", "old", "--address", "10.0.0.100/24", "--export", "/data",
			"--client", "10.0.0.0/24:rw,insecure,no_root_squash")
		writeFiles(t, site.Dir, map[string]string{"exports": "/data " + clients + "\n"})
		imported := onWitness(cli.ExitOK, "config", "import", filepath.Join(site.Dir, "exports"), "--address",
			"10.0.0.101/24", "--copy-from", "10.0.0.100")
		writeFiles(t, site.Dir, map[string]string{"cluster.yaml": imported})

		mount := func(address string) nfsclient.Client {
			c, err := site.TryMount(site.Context(), nfsclient.Config{Address: address, Export: "/data"})
			site.Must(err)
			return c
		}
		old := mount("10.0.0.100:2049")
		content := func(i int) []byte { return bytes.Repeat([]byte{byte(i + 1)}, i*i*10_000) }
		for i := range 12 {
			site.MustWrite(old, fmt.Sprint(i), content(i))
		}

		done := make(chan struct{})
		go func() {
			defer close(done)
			clitest.Mentions(t, site.On("a")(cli.ExitOK, "switch", "copy", "-f", file, "--rate", "1MiB"),
				"13 files", "4.2", "mount again")
		}()
		site.Await("a", `"stage": "copying"`, "switch", "status", "main", "-o", "json") // the pass has begun
		site.On("a")(cli.ExitOK, "move", "main")
		if wait.Ended(done) {
			t.Error("the copy has ended before the failover, want it still running")
		}
		<-done
		clitest.Mentions(t, site.On("a")(cli.ExitFailed, "volume", "set", "main", "--address", "10.0.0.101/24"),
			"holdfast switch")

		site.MustWrite(old, "new", []byte("new"))
		var res map[string]api.CopyResult
		site.Decode("a", &res, "switch", "copy", "-f", file)
		if res["main"].Changed != 2 || res["main"].WrittenBytes != 3 {
			t.Errorf("the second pass: got %+v, want 2 changed files and 3 written bytes for main", res)
		}

		onA := site.On("a")
		site.Machines["a"].Machine.Install("sh")
		cutOver := func(code int, block, stop string) string {
			return onA(code, "switch", "-f", file, "--yes", "--block", block, "--stop", stop)
		}
		clitest.Mentions(t, onA(cli.ExitAttention, "switch", "-f", file, "--dry-run"), "mount again",
			"Some clients may have to mount again", "The pause will be about")
		clitest.Mentions(t, onA(cli.ExitAttention, "switch", "-f", file, "--dry-run", "--stop", "halt"),
			"1. Ask you to hold the clients back.", "3. Stop the old server with `halt`.", "cron jobs")
		clitest.Mentions(t, onA(cli.ExitUsage, "switch", "-f", file, "--yes"),
			"--block", "not holding", "The old server serves")

		// The nodes cannot read a file, at first only in the pause.
		squash := func(option string) {
			onA(cli.ExitOK, "export", "set", "old", "/data", "--add-client", "10.0.0.1:ro,insecure,"+option,
				"--add-client", "10.0.0.2:ro,insecure,"+option)
		}
		_, err := old.Mkdir(site.Context(), old.Root(), "private", 0o700)
		site.Must(err)
		cutOver(cli.ExitFailed, "false", "true")

		squash("root_squash")
		clitest.Mentions(t,
			onA(cli.ExitAttention, "switch", "-f", file, "--yes", "--lossy", "--force", "--block", "true", "--stop",
				"true"), "become unreadable", "/data/private")
		onA(cli.ExitOK, "switch", "undo", "--start", "true")
		clitest.Mentions(t,
			onA(cli.ExitAttention, "switch", "-f", file, "--yes", "--lossy", "--block", "true", "--stop", "true"),
			"--force", "/data/private")
		squash("no_root_squash")

		// A client that gets past the block.
		stop := make(chan struct{})
		writing := sync.WaitGroup{}
		writing.Go(func() {
			for i := 0; !wait.Ended(stop); i++ {
				site.MustWrite(old, "new", fmt.Append(nil, i%10, "ew"))
			}
		})
		clitest.Mentions(t, cutOver(cli.ExitFailed, "true", "true"),
			"still in use", "/data/new", "CLIENTS MAY BE WAITING")
		close(stop)
		writing.Wait()

		// Even a command that cannot start tells where the clients are.
		clitest.Mentions(t, onA(cli.ExitUsage, "switch", "-f", file+".typo"),
			"CLIENTS MAY BE WAITING", "again to continue")
		clitest.Mentions(t, onA(cli.ExitUsage, "switch", "-f", file+".typo", "--dry-run"), "CLIENTS MAY BE WAITING")
		clitest.Mentions(t, onA(cli.ExitAttention, "switch", "-f", file, "--dry-run"),
			"is unfinished", "CLIENTS MAY BE WAITING")
		clitest.Mentions(t, onA(cli.ExitUsage, "switch", "undo"), "arping -U", "CLIENTS MAY BE WAITING")
		site.FailsWith(cause.Invalid, cause.Fields{}, "switch", "undo")

		// The old server is used after the verification, because it has failed to stop.
		clitest.Mentions(t, cutOver(cli.ExitFailed, "true", "false"), "verifying")
		// The block may have been lifted.
		clitest.Mentions(t, cutOver(cli.ExitFailed, "true", "false"), "holding the clients back")
		site.MustWrite(old, "new", []byte("last"))
		clitest.Mentions(t, cutOver(cli.ExitOK, "echo 10.0.0.200:700", "true"), "making the last pass", "10.0.0.200",
			"the switch is complete", "Still on the checklist: snapshots, backup")
		clitest.Mentions(t, onA(cli.ExitFailed, "switch", "copy", "-f", file), "has its address")

		onA(cli.ExitOK, "switch", "undo", "--start", "true")
		site.MustWrite(old, "later", []byte("later"))
		cutOver(cli.ExitOK, "true", "true")
		cutOver(cli.ExitOK, "false", "false")

		copied := mount("10.0.0.101:2049")
		for i := range 12 {
			site.MustRead(copied, fmt.Sprint(i), content(i))
		}
		site.MustRead(copied, "new", []byte("last"))
		site.MustRead(copied, "later", []byte("later"))

		site.MustWrite(copied, "own", nil)
		clitest.Mentions(t, onA(cli.ExitFailed, "switch", "undo", "--start", "true"),
			"cannot be undone", "Holdfast serves the clients", "copy the files back")
	})
}
