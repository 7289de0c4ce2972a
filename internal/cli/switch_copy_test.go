package cli

import (
	"bytes"
	"fmt"
	"path/filepath"
	"sync"
	"testing"

	"holdfast/client/api"
	"holdfast/internal/base/cause"
	"holdfast/internal/base/wait"
	"holdfast/internal/wire/nfsclient"
	"holdfast/test/nodetest"
)

// TestSwitchCopy copies from another volume, whose handles cannot be kept, across a failover,
// and then switches.
func TestSwitchCopy(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		site := newFleet(t, "abw")
		site.Options.Tuning.SegmentBytes = 4 << 20 // the smallest that a node file allows
		site.initAndJoin()

		onWitness := site.on("w")
		file := filepath.Join(site.Dir, "cluster.yaml")
		const clients = "10.0.0.0/24(rw,insecure,no_root_squash)"
		site.on("a")(ExitOK, "volume", "create", "old", "--address", "10.0.0.100/24", "--export", "/data", "--client",
			"10.0.0.0/24:rw,insecure,no_root_squash")
		writeFiles(t, site.Dir, map[string]string{"exports": "/data " + clients + "\n"})
		imported := onWitness(ExitOK, "config", "import", filepath.Join(site.Dir, "exports"), "--address",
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
			mentions(t, site.on("a")(ExitOK, "switch", "copy", "-f", file, "--rate", "1MiB"), "13 files", "4.2",
				"mount again")
		}()
		site.await("a", `"stage": "copying"`, "switch", "status", "main", "-o", "json") // the pass has begun
		site.on("a")(ExitOK, "move", "main")
		if wait.Ended(done) {
			t.Error("the copy has ended before the failover, want it still running")
		}
		<-done
		mentions(t, site.on("a")(ExitFailed, "volume", "set", "main", "--address", "10.0.0.101/24"), "holdfast switch")

		site.MustWrite(old, "new", []byte("new"))
		var res map[string]api.CopyResult
		site.must("a", &res, "switch", "copy", "-f", file)
		if res["main"].Changed != 2 || res["main"].WrittenBytes != 3 {
			t.Errorf("the second pass: got %+v, want 2 changed files and 3 written bytes for main", res)
		}

		onA := site.on("a")
		site.machines["a"].Machine.Install("sh")
		cutOver := func(code int, block, stop string) string {
			return onA(code, "switch", "-f", file, "--yes", "--block", block, "--stop", stop)
		}
		mentions(t, onA(ExitAttention, "switch", "-f", file, "--dry-run"), "mount again",
			"Some clients may have to mount again", "The pause will be about")
		mentions(t, onA(ExitAttention, "switch", "-f", file, "--dry-run", "--stop", "halt"),
			"1. Ask you to hold the clients back.", "3. Stop the old server with `halt`.", "cron jobs")
		mentions(t, onA(ExitUsage, "switch", "-f", file, "--yes"), "--block", "not holding", "The old server serves")

		// The nodes cannot read a file, at first only in the pause.
		squash := func(option string) {
			onA(ExitOK, "export", "set", "old", "/data", "--add-client", "10.0.0.1:ro,insecure,"+option,
				"--add-client", "10.0.0.2:ro,insecure,"+option)
		}
		_, err := old.Mkdir(site.Context(), old.Root(), "private", 0o700)
		site.Must(err)
		cutOver(ExitFailed, "false", "true")

		squash("root_squash")
		mentions(t, onA(ExitAttention, "switch", "-f", file, "--yes", "--lossy", "--force", "--block", "true", "--stop",
			"true"), "become unreadable", "/data/private")
		onA(ExitOK, "switch", "undo", "--start", "true")
		mentions(t, onA(ExitAttention, "switch", "-f", file, "--yes", "--lossy", "--block", "true", "--stop", "true"),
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
		mentions(t, cutOver(ExitFailed, "true", "true"), "still in use", "/data/new", "CLIENTS MAY BE WAITING")
		close(stop)
		writing.Wait()

		// Even a command that cannot start tells where the clients are.
		mentions(t, onA(ExitUsage, "switch", "-f", file+".typo"), "CLIENTS MAY BE WAITING", "again to continue")
		mentions(t, onA(ExitUsage, "switch", "-f", file+".typo", "--dry-run"), "CLIENTS MAY BE WAITING")
		mentions(t, onA(ExitAttention, "switch", "-f", file, "--dry-run"), "is unfinished", "CLIENTS MAY BE WAITING")
		mentions(t, onA(ExitUsage, "switch", "undo"), "arping -U", "CLIENTS MAY BE WAITING")
		site.failsWith(cause.Invalid, cause.Fields{}, "switch", "undo")

		// The old server is used after the verification, because it has failed to stop.
		mentions(t, cutOver(ExitFailed, "true", "false"), "verifying")
		mentions(t, cutOver(ExitFailed, "true", "false"), "holding the clients back") // the block may have been lifted
		site.MustWrite(old, "new", []byte("last"))
		mentions(t, cutOver(ExitOK, "echo 10.0.0.200:700", "true"), "making the last pass", "10.0.0.200",
			"the switch is complete", "Still on the checklist: snapshots, backup")
		mentions(t, onA(ExitFailed, "switch", "copy", "-f", file), "has its address")

		onA(ExitOK, "switch", "undo", "--start", "true")
		site.MustWrite(old, "later", []byte("later"))
		cutOver(ExitOK, "true", "true")
		cutOver(ExitOK, "false", "false")

		copied := mount("10.0.0.101:2049")
		for i := range 12 {
			site.MustRead(copied, fmt.Sprint(i), content(i))
		}
		site.MustRead(copied, "new", []byte("last"))
		site.MustRead(copied, "later", []byte("later"))

		site.MustWrite(copied, "own", nil)
		mentions(t, onA(ExitFailed, "switch", "undo", "--start", "true"),
			"cannot be undone", "Holdfast serves the clients", "copy the files back")
	})
}
