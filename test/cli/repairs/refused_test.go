package repairs

import (
	"context"
	"encoding/json"
	"strings"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/cli"
	"holdfast/internal/wire/nfsclient"
	"holdfast/test/clitest"
	"holdfast/test/nodetest"
)

// TestLaterRefusal checks that the refusal by one export does not hide a later one whose export is
// unknown.
func TestLaterRefusal(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		site := clitest.NewFleet(t, "abc").InitAndJoin()
		onA := site.On("a")
		site.CreateVolume()

		mount := func(path string) {
			t.Helper()
			ctx, cancel := context.WithTimeout(site.Context(), 3*time.Second)
			defer cancel()
			if _, err := site.TryMount(ctx, nfsclient.Config{Export: path, Version: "4.1"}); err == nil {
				t.Fatalf("the mount of %s: got success, want a refusal", path)
			}
		}

		onA(cli.ExitOK, "export", "add", "v", "/other", "--client", "192.0.2.1:rw")
		mount("/other")
		onA(cli.ExitOK, "export", "set", "v", "/data", "--client", "192.0.2.1:rw")
		mount("/data")
		clitest.Mentions(t, onA(cli.ExitOK, "clients"), "by /other", "whose path it has not sent")
	})
}

// TestRefusedClients provokes each refusal, and runs the command that is said to end it.
func TestRefusedClients(t *testing.T) {
	for _, version := range []string{"3", "4.1"} {
		nodetest.Subtest(t, version, func(t *testing.T) {
			site := clitest.NewFleet(t, "abc").InitAndJoin()
			onA := site.On("a")
			site.CreateVolume()

			write := func(path string) error {
				ctx, cancel := context.WithTimeout(site.Context(), 3*time.Second)
				defer cancel()
				client, err := site.TryMount(ctx, nfsclient.Config{Export: path, Version: version})
				if err != nil {
					return err
				}
				return site.Write(client, "f", []byte("text"))
			}
			list := func() (all []api.RefusedClient) {
				site.Must(json.Unmarshal([]byte(onA(cli.ExitOK, "clients", "--refused", "-o", "json")), &all))
				return all
			}
			admit := func(path, reason string) {
				t.Helper()
				if write(path) == nil {
					t.Fatalf("%s: the client was not refused", path)
				}
				all := list()
				if len(all) != 1 || all[0].Reason != reason || all[0].Export != path {
					t.Fatalf("%s: got %+v, want one refusal for the reason %s", path, all, reason)
				}

				time.Sleep(15 * time.Second)
				clitest.Mentions(t, onA(cli.ExitOK, "clients"), all[0].Address, all[0].Rule, all[0].Command)
				clitest.Mentions(t, onA(cli.ExitOK, "events", "--kind", "access"), all[0].Command)

				onA(cli.ExitOK, strings.Fields(strings.ReplaceAll(all[0].Command, "'", ""))[1:]...)
				if err := write(path); err != nil {
					t.Fatalf("after %s: %v", all[0].Command, err)
				}
				if all := list(); len(all) > 0 {
					t.Fatalf("%s: got %+v after the client was admitted, want none", path, all)
				}
			}

			onA(cli.ExitOK, "export", "set", "v", "/data", "--client", "192.0.2.1:rw")
			if write("/data") == nil {
				t.Fatal("a client of no export was not refused")
			}
			all := list()
			if len(all) != 1 || all[0].Export != "/data" || all[0].Rule != "only 192.0.2.1" {
				t.Fatalf("a client of no export: got %+v, want a refusal by /data", all)
			}
			onA(cli.ExitOK, "export", "set", "v", "/data", "--client", "*:rw,insecure,no_root_squash")

			for _, export := range []struct{ path, mode, client, reason string }{
				{"/other", "0777", "192.0.2.1:rw", api.RefusedUnlisted},
				{"/deep/er", "0777", "192.0.2.1:rw", api.RefusedUnlisted},
				{"/data/inner", "0777", "192.0.2.1:rw", api.RefusedUnlisted},
				{"/tls", "0777", "*:rw,insecure,xprtsec=tls", api.RefusedSecurity},
				{"/ro", "0777", "*:ro,insecure", api.RefusedReadOnly},
				{"/squashed", "0755", "*:rw,insecure", api.RefusedRootSquash},
			} {
				onA(cli.ExitOK, "export", "add", "v", export.path, "--mode", export.mode, "--client", export.client)
				admit(export.path, export.reason)
			}
			clitest.Mentions(t, onA(cli.ExitOK, "export", "list"), "192.0.2.1")
		})
	}
}
