package repairs

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/cause"
	"holdfast/internal/cli"
	"holdfast/internal/wire/nfsclient"
	"holdfast/test/clitest"
	"holdfast/test/nodetest"
)

// withFiles returns one node with the volume "old", whose export /data holds count files.
func withFiles(t *testing.T, count, size int) *clitest.Fleet {
	site := clitest.NewFleet(t, "a")
	site.Options.Tuning.SegmentBytes = 4 << 20
	site.InitAndJoin()
	site.On("a")(cli.ExitOK, "volume", "create", "old", "--copies", "1", "--address", "10.0.0.100/24",
		"--export", "/data", "--client", "10.0.0.0/24:rw,insecure,no_root_squash")

	mount, err := site.TryMount(site.Context(), nfsclient.Config{Address: "10.0.0.100:2049", Export: "/data"})
	site.Must(err)
	for i := range count {
		site.MustWrite(mount, fmt.Sprint(i), bytes.Repeat([]byte{1}, size))
	}
	return site
}

// statusSays checks the text of the status, once the alerts have had the time to appear.
func statusSays(f *clitest.Fleet, want string, unwanted ...string) {
	f.T.Helper()
	time.Sleep(40 * time.Second)

	got := f.Run("a", "", "status").Out
	clitest.Mentions(f.T.(*testing.T), got, want)
	for _, text := range unwanted {
		if strings.Contains(got, text) {
			f.T.Errorf("want a status without %q, got:\n%s", text, got)
		}
	}
}

func TestCausesOfStalledClone(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		site := withFiles(t, 400, 3000) // a clone copies small files, and shares only large ones
		onA := site.On("a")
		site.FailsWith(cause.NotFound, cause.Fields{Kind: "node", Name: "x"}, "standby", "x")
		site.FailsWith(cause.Invalid, cause.Fields{}, "snapshot", "clone")

		// The volume's size stops the clone half way, so that the disk can fill up meanwhile.
		onA(cli.ExitOK, "snapshot", "create", "old", "/data", "s")
		onA(cli.ExitOK, "volume", "set", "old", "--size", "2MiB")
		onA(cli.ExitFailed, "snapshot", "clone", "old", "/data", "s", "/clone")
		statusSays(site, "/clone is unfinished", "--delete-data")

		node := site.Machines["a"]
		node.Disk.Resize(nodetest.Usage(node.Dir) + 1<<20)
		time.Sleep(time.Minute)
		onA(cli.ExitOK, "volume", "set", "old", "--size", "1GiB")
		statusSays(site, "`holdfast export remove old /clone --delete-data`", "/clone is unfinished")
		site.FailsWith(cause.NoSpace, cause.Fields{Volume: "old", Limit: cause.LimitDisk},
			"snapshot", "clone", "old", "/data", "s", "/second")

		onA(cli.ExitOK, "export", "remove", "old", "/clone", "--delete-data", "--yes=/clone")
		statusSays(site, "is full", "clone")
	})
}

func TestCausesDuringCopy(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		site := withFiles(t, 1, 4<<20)
		onA := site.On("a")
		onA(cli.ExitOK, "volume", "create", "main", "--copies", "1", "--address", "10.0.0.101/24",
			"--export", "/data", "--client", "10.0.0.0/24:rw")
		conn := site.Machines["a"].API().Conn

		ctx, interrupt := context.WithCancel(site.Machines["a"].Context())
		defer interrupt()
		ended := make(chan error, 1)
		go func() {
			_, err := api.OpCopy.CallNamed(ctx, conn, "main", api.CopyRequest{From: "10.0.0.100", Rate: 1 << 10})
			ended <- err
		}()
		statusSays(site, "copying from 10.0.0.100", "unfinished", "interrupted")
		site.FailsWith(cause.Running, cause.Fields{Path: "/data", Transfer: cause.Copy},
			"export", "remove", "main", "/data", "--delete-data", "--yes=/data")

		interrupt()
		if err := <-ended; !errors.Is(err, context.Canceled) {
			t.Fatalf("the interrupted pass: got %v, want context.Canceled", err)
		}
		site.ExpectAlert(site.Machines["a"], "copy-interrupted", "holdfast switch copy")
		statusSays(site, "Run `holdfast switch copy` again", "copying from", "unfinished", "--delete-data")

		_, err := api.OpCopy.CallNamed(site.Machines["a"].Context(), conn, "main", api.CopyRequest{From: "10.0.0.100"})
		site.Must(err)
		statusSays(site, "main", "copying from", "interrupted")
	})
}
