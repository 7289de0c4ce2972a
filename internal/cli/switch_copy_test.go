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
		f := newFleet(t, "abw")
		f.Options.Tuning.SegmentBytes = 4 << 20 // the smallest that a node file allows
		f.initAndJoin()
		w := f.on("w")
		file := filepath.Join(f.Dir, "cluster.yaml")
		const clients = "10.0.0.0/24(rw,insecure,no_root_squash)"
		f.on("a")(ExitOK, "volume", "create", "old", "--address", "10.0.0.100/24", "--export", "/data", "--client", "10.0.0.0/24:rw,insecure,no_root_squash")
		writeFiles(t, f.Dir, map[string]string{"exports": "/data " + clients + "\n"})
		writeFiles(t, f.Dir, map[string]string{"cluster.yaml": w(ExitOK, "config", "import", filepath.Join(f.Dir, "exports"), "--address", "10.0.0.101/24", "--copy-from", "10.0.0.100")})
		mount := func(address string) nfsclient.Client {
			c, err := f.TryMount(f.Context(), nfsclient.Config{Address: address, Export: "/data"})
			f.Must(err)
			return c
		}
		old := mount("10.0.0.100:2049")
		content := func(i int) []byte { return bytes.Repeat([]byte{byte(i + 1)}, i*i*10_000) }
		for i := range 12 {
			f.MustWrite(old, fmt.Sprint(i), content(i))
		}

		done := make(chan struct{})
		go func() {
			defer close(done)
			mentions(t, f.on("a")(ExitOK, "switch", "copy", "-f", file, "--rate", "1MiB"), "13 files", "4.2", "mount again")
		}()
		f.await("a", `"stage": "copying"`, "switch", "status", "main", "-o", "json") // the pass has begun
		f.on("a")(ExitOK, "move", "main")
		if wait.Ended(done) {
			t.Error("the copy has ended before the failover")
		}
		<-done
		mentions(t, f.on("a")(ExitFailed, "volume", "set", "main", "--address", "10.0.0.101/24"), "holdfast switch")

		f.MustWrite(old, "new", []byte("new"))
		var res map[string]api.CopyResult
		f.must("a", &res, "switch", "copy", "-f", file)
		if res["main"].Changed != 2 || res["main"].WrittenBytes != 3 {
			t.Errorf("%+v", res)
		}

		a := f.on("a")
		f.machines["a"].Machine.Install("sh")
		cut := func(code int, block, stop string) string {
			return a(code, "switch", "-f", file, "--yes", "--block", block, "--stop", stop)
		}
		mentions(t, a(ExitAttention, "switch", "-f", file, "--dry-run"), "mount again", "Not all clients may stay mounted", "The pause will be about")
		mentions(t, a(ExitAttention, "switch", "-f", file, "--dry-run", "--stop", "halt"),
			"1. Ask you to hold the clients back.", "3. Stop the old server with `halt`.", "cron jobs")
		mentions(t, a(ExitUsage, "switch", "-f", file, "--yes"), "--block", "not holding", "The old server serves")

		// The nodes cannot read a file, at first only in the pause.
		squash := func(option string) {
			a(ExitOK, "export", "set", "old", "/data", "--add-client", "10.0.0.1:ro,insecure,"+option, "--add-client", "10.0.0.2:ro,insecure,"+option)
		}
		_, err := old.Mkdir(f.Context(), old.Root(), "private", 0o700)
		f.Must(err)
		cut(ExitFailed, "false", "true")
		squash("root_squash")
		mentions(t, a(ExitAttention, "switch", "-f", file, "--yes", "--lossy", "--force", "--block", "true", "--stop", "true"), "become unreadable", "/data/private")
		a(ExitOK, "switch", "undo", "--start", "true")
		mentions(t, a(ExitAttention, "switch", "-f", file, "--yes", "--lossy", "--block", "true", "--stop", "true"), "--force", "/data/private")
		squash("no_root_squash")

		// A client that gets past the block.
		stop := make(chan struct{})
		writing := sync.WaitGroup{}
		writing.Go(func() {
			for i := 0; !wait.Ended(stop); i++ {
				f.MustWrite(old, "new", fmt.Append(nil, i%10, "ew"))
			}
		})
		mentions(t, cut(ExitFailed, "true", "true"), "still in use", "/data/new", "CLIENTS MAY BE WAITING")
		close(stop)
		writing.Wait()

		// Even a command that cannot start tells where the clients are.
		mentions(t, a(ExitUsage, "switch", "-f", file+".typo"), "CLIENTS MAY BE WAITING", "again to continue")
		mentions(t, a(ExitUsage, "switch", "-f", file+".typo", "--dry-run"), "CLIENTS MAY BE WAITING")
		mentions(t, a(ExitAttention, "switch", "-f", file, "--dry-run"), "is unfinished", "CLIENTS MAY BE WAITING")
		mentions(t, a(ExitUsage, "switch", "undo"), "arping -U", "CLIENTS MAY BE WAITING")
		f.failsWith(cause.Invalid, cause.Fields{}, "switch", "undo")

		// The old server is used after the verification, because it has failed to stop.
		mentions(t, cut(ExitFailed, "true", "false"), "verifying")
		mentions(t, cut(ExitFailed, "true", "false"), "holding the clients back") // the block may have been lifted
		f.MustWrite(old, "new", []byte("last"))
		mentions(t, cut(ExitOK, "echo 10.0.0.200:700", "true"), "making the last pass", "10.0.0.200", "the switch is complete")
		mentions(t, a(ExitFailed, "switch", "copy", "-f", file), "has its address")
		a(ExitOK, "switch", "undo", "--start", "true")
		f.MustWrite(old, "later", []byte("later"))
		cut(ExitOK, "true", "true")
		cut(ExitOK, "false", "false")

		copied := mount("10.0.0.101:2049")
		for i := range 12 {
			f.MustRead(copied, fmt.Sprint(i), content(i))
		}
		f.MustRead(copied, "new", []byte("last"))
		f.MustRead(copied, "later", []byte("later"))
		f.MustWrite(copied, "own", nil)
		mentions(t, a(ExitFailed, "switch", "undo", "--start", "true"),
			"cannot be undone", "Holdfast serves the clients", "copy the files back")
	})
}
