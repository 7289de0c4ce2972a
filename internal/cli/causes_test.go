package cli

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/cause"
	"holdfast/internal/wire/nfsclient"
	"holdfast/test/nodetest"
)

// withFiles returns one node with the volume "old", whose export /data holds count files.
func withFiles(t *testing.T, count, size int) *fleet {
	site := newFleet(t, "a")
	site.Options.Tuning.SegmentBytes = 4 << 20
	site.initAndJoin()
	site.on("a")(ExitOK, "volume", "create", "old", "--copies", "1", "--address", "10.0.0.100/24",
		"--export", "/data", "--client", "10.0.0.0/24:rw,insecure,no_root_squash")

	mount, err := site.TryMount(site.Context(), nfsclient.Config{Address: "10.0.0.100:2049", Export: "/data"})
	site.Must(err)
	for i := range count {
		site.MustWrite(mount, fmt.Sprint(i), bytes.Repeat([]byte{1}, size))
	}
	return site
}

// failsWith runs a command on the machine a, and checks the cause that it prints as JSON.
func (f *fleet) failsWith(code cause.Code, fields cause.Fields, args ...string) {
	f.T.Helper()
	result := f.run("a", "", append(args, "-o", "json")...)
	lines := strings.Split(strings.TrimSpace(result.errOut), "\n")

	var got api.Error
	err := json.Unmarshal([]byte(lines[len(lines)-1]), &got)
	if err != nil || got.Code != code || got.Fields != fields {
		f.T.Errorf("%q: got %+v, want the code %s with %+v", args, result, code, fields)
	}
}

// statusSays checks the text of the status, once the alerts have had the time to appear.
func (f *fleet) statusSays(want string, unwanted ...string) {
	f.T.Helper()
	time.Sleep(40 * time.Second)

	got := f.run("a", "", "status").out
	mentions(f.T.(*testing.T), got, want)
	for _, text := range unwanted {
		if strings.Contains(got, text) {
			f.T.Errorf("want a status without %q, got:\n%s", text, got)
		}
	}
}

func TestCausesOfStalledClone(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		site := withFiles(t, 400, 3000) // a clone copies small files, and shares only large ones
		onA := site.on("a")
		site.failsWith(cause.NotFound, cause.Fields{Kind: "node", Name: "x"}, "standby", "x")
		site.failsWith(cause.Invalid, cause.Fields{}, "snapshot", "clone")

		// The volume's size stops the clone half way, so that the disk can fill up meanwhile.
		onA(ExitOK, "snapshot", "create", "old", "/data", "s")
		onA(ExitOK, "volume", "set", "old", "--size", "2MiB")
		onA(ExitFailed, "snapshot", "clone", "old", "/data", "s", "/clone")
		site.statusSays("/clone is unfinished", "--delete-data")

		node := site.machines["a"]
		node.Disk.Resize(nodetest.Usage(node.Dir) + 1<<20)
		time.Sleep(time.Minute)
		onA(ExitOK, "volume", "set", "old", "--size", "1GiB")
		site.statusSays("`holdfast export remove old /clone --delete-data`", "/clone is unfinished")
		site.failsWith(cause.NoSpace, cause.Fields{Volume: "old", Limit: cause.LimitDisk},
			"snapshot", "clone", "old", "/data", "s", "/second")

		onA(ExitOK, "export", "remove", "old", "/clone", "--delete-data", "--yes=/clone")
		site.statusSays("is full", "clone")
	})
}

func TestCausesDuringCopy(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		site := withFiles(t, 1, 4<<20)
		onA := site.on("a")
		onA(ExitOK, "volume", "create", "main", "--copies", "1", "--address", "10.0.0.101/24",
			"--export", "/data", "--client", "10.0.0.0/24:rw")
		conn := site.machines["a"].API().Conn

		ctx, interrupt := context.WithCancel(site.machines["a"].Context())
		defer interrupt()
		ended := make(chan error, 1)
		go func() {
			_, err := api.OpCopy.CallNamed(ctx, conn, "main", api.CopyRequest{From: "10.0.0.100", Rate: 1 << 10})
			ended <- err
		}()
		site.statusSays("copying from 10.0.0.100", "unfinished", "interrupted")
		site.failsWith(cause.Running, cause.Fields{Path: "/data", Transfer: cause.Copy},
			"export", "remove", "main", "/data", "--delete-data", "--yes=/data")

		interrupt()
		if err := <-ended; !errors.Is(err, context.Canceled) {
			t.Fatalf("the interrupted pass: got %v, want context.Canceled", err)
		}
		site.ExpectAlert(site.machines["a"], "copy-interrupted", "holdfast switch copy")
		site.statusSays("Run `holdfast switch copy` again", "copying from", "unfinished", "--delete-data")

		_, err := api.OpCopy.CallNamed(site.machines["a"].Context(), conn, "main", api.CopyRequest{From: "10.0.0.100"})
		site.Must(err)
		site.statusSays("main", "copying from", "interrupted")
	})
}
