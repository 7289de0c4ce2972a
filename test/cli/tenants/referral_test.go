package tenants

import (
	"fmt"
	"strings"
	"testing"

	"holdfast/internal/cli"
	"holdfast/internal/wire/nfsclient"
	"holdfast/test/clitest"
	"holdfast/test/nodetest"
)

// TestReferralForNFSv3 follows an NFSv3 client from its refused mount to the map for its network.
func TestReferralForNFSv3(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		site, onA := newTenants(t)
		onA(cli.ExitOK, "export", "add", "v", "/far", "--client", everyone,
			"--refer", "/vol@10.99.0.60+10.121.2.60")

		_, err := site.TryMount(site.Context(), nfsclient.Config{Export: "/far", Version: "3"})
		if err == nil {
			t.Fatal("an NFSv3 client has mounted a referral, want a refusal")
		}
		site.AwaitLogged(site.Leader(), "holdfast export map")

		for _, clients := range []string{"10.121.0.0/16", "10.121.7.7"} {
			out := onA(cli.ExitOK, "export", "map", "v", "/org", "--client", clients)
			clitest.Mentions(t, out, "10.121.2.60:/vol")
		}
		clitest.Mentions(t, onA(cli.ExitUsage, "export", "map", "v", "/org", "--client", "pc"), "not an address")
	})
}

// TestReferralToNowhere checks that a referral which no client can follow gets a warning, once.
func TestReferralToNowhere(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		site, _ := newTenants(t)
		client := site.Mount("3", "/data")
		_, err := client.Mkdir(site.Context(), client.Root(), "there", 0o755)
		site.Must(err)

		const missing, closed = "does not exist", "admits none"
		for _, step := range []struct{ command, want string }{
			{"add v /a --refer v:/data/there --client 10.1.0.0/16", ""},
			{"add v /b --refer v:/data/absent --client 10.1.0.0/16", missing},
			{"add v /c --refer v:/data --client 192.168.0.0/24", closed},
			{"add v /d --refer v:/data --client pc.example.com", ""},
			{"set v /data --client 10.2.0.0/16 ", closed},
		} {
			ran := site.Run("a", "", append([]string{"export"}, strings.Fields(step.command)...)...)
			for _, warning := range []string{missing, closed} {
				if ran.Code != cli.ExitOK || strings.Contains(fmt.Sprint(ran), warning) != (warning == step.want) {
					t.Errorf("export %s: got %+v, want success with the warning %q", step.command, ran, step.want)
				}
			}
		}
	})
}
