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
	f := newFleet(t, "a")
	f.Options.Tuning.SegmentBytes = 4 << 20
	f.initAndJoin()
	f.on("a")(ExitOK, "volume", "create", "old", "--copies", "1", "--address", "10.0.0.100/24",
		"--export", "/data", "--client", "10.0.0.0/24:rw,insecure,no_root_squash")

	mount, err := f.TryMount(f.Context(), nfsclient.Config{Address: "10.0.0.100:2049", Export: "/data"})
	f.Must(err)
	for i := range count {
		f.MustWrite(mount, fmt.Sprint(i), bytes.Repeat([]byte{1}, size))
	}
	return f
}

// failsWith runs a command on the machine a, and checks the cause that it prints as JSON.
func (f *fleet) failsWith(code cause.Code, fields cause.Fields, args ...string) {
	f.T.Helper()
	r := f.run("a", "", append(args, "-o", "json")...)
	lines := strings.Split(strings.TrimSpace(r.errOut), "\n")

	var got api.Error
	err := json.Unmarshal([]byte(lines[len(lines)-1]), &got)
	if err != nil || got.Code != code || got.Fields != fields {
		f.T.Errorf("%q: got %+v, want the code %s with %+v", args, r, code, fields)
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
			f.T.Errorf("the status must not say %q:\n%s", text, got)
		}
	}
}

func TestCausesOfStalledClone(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		f := withFiles(t, 400, 3000) // a clone copies small files, and shares only large ones
		a := f.on("a")
		f.failsWith(cause.NotFound, cause.Fields{Kind: "node", Name: "x"}, "standby", "x")
		f.failsWith(cause.Invalid, cause.Fields{}, "snapshot", "clone")

		// The volume's size stops the clone half way, so that the disk can fill up meanwhile.
		a(ExitOK, "snapshot", "create", "old", "/data", "s")
		a(ExitOK, "volume", "set", "old", "--size", "2MiB")
		a(ExitFailed, "snapshot", "clone", "old", "/data", "s", "/clone")
		f.statusSays("/clone is unfinished", "--delete-data")

		node := f.machines["a"]
		node.Disk.Resize(nodetest.Usage(node.Dir) + 1<<20)
		time.Sleep(time.Minute)
		a(ExitOK, "volume", "set", "old", "--size", "1GiB")
		f.statusSays("`holdfast export remove old /clone --delete-data`", "/clone is unfinished")
		f.failsWith(cause.NoSpace, cause.Fields{Volume: "old", Limit: cause.LimitDisk},
			"snapshot", "clone", "old", "/data", "s", "/second")

		a(ExitOK, "export", "remove", "old", "/clone", "--delete-data", "--yes=/clone")
		f.statusSays("is full", "clone")
	})
}

func TestCausesDuringCopy(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		f := withFiles(t, 1, 4<<20)
		a := f.on("a")
		a(ExitOK, "volume", "create", "main", "--copies", "1", "--address", "10.0.0.101/24",
			"--export", "/data", "--client", "10.0.0.0/24:rw")
		conn := f.machines["a"].API().Conn

		ctx, interrupt := context.WithCancel(f.machines["a"].Context())
		defer interrupt()
		ended := make(chan error, 1)
		go func() {
			_, err := api.OpCopy.CallNamed(ctx, conn, "main", api.CopyRequest{From: "10.0.0.100", Rate: 1 << 10})
			ended <- err
		}()
		f.statusSays("copying from 10.0.0.100", "unfinished", "interrupted")
		f.failsWith(cause.Running, cause.Fields{Path: "/data", Transfer: cause.Copy},
			"export", "remove", "main", "/data", "--delete-data", "--yes=/data")

		interrupt()
		if err := <-ended; !errors.Is(err, context.Canceled) {
			t.Fatalf("the pass has ended before it was interrupted: %v", err)
		}
		f.ExpectAlert(f.machines["a"], "copy-interrupted", "holdfast switch copy")
		f.statusSays("Run `holdfast switch copy` again", "copying from", "unfinished", "--delete-data")

		_, err := api.OpCopy.CallNamed(f.machines["a"].Context(), conn, "main", api.CopyRequest{From: "10.0.0.100"})
		f.Must(err)
		f.statusSays("main", "copying from", "interrupted")
	})
}
