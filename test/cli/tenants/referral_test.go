package tenants

import (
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
