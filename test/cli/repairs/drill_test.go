package repairs

import (
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"holdfast/client/api"
	"holdfast/internal/cli"
	"holdfast/internal/wire/nfsclient"
	"holdfast/test/clitest"
	"holdfast/test/nodetest"
)

// TestDrillOfChecklist runs the checklist's command on an export with the defaults: root owns it,
// and is squashed.
func TestDrillOfChecklist(t *testing.T) {
	t.Run("plain", func(t *testing.T) { testDrillOfChecklist(t, "/data") })
	t.Run("NFSv4 root", func(t *testing.T) { testDrillOfChecklist(t, "/", "--nfs4-root", "/data") })
}

// testDrillOfChecklist creates the volume with flags. Clients mount its export at mountPath.
func testDrillOfChecklist(t *testing.T, mountPath string, flags ...string) {
	nodetest.Run(t, func(t *testing.T) {
		site := clitest.NewFleet(t, "abw").InitAndJoin()
		onA := site.On("a")
		create := []string{
			"volume", "create", "main", "--address", "10.0.0.100/24", "--size", "10MiB",
			"--export", "/data", "--client", "10.0.0.0/24:rw,insecure",
		}
		onA(cli.ExitOK, append(create, flags...)...)
		site.Await("a", "", "status")
		exports := onA(cli.ExitOK, "export", "list")

		var status api.Status
		site.Decode("a", &status, "status")
		var command []string
		for _, item := range status.Checklist {
			if item.Code == api.ChecklistDrill {
				command = strings.Fields(regexp.MustCompile("`holdfast (.*)`").FindStringSubmatch(item.Remedy)[1])
			}
		}

		clitest.Mentions(t, onA(cli.ExitOK, command...), "nothing was lost")
		onA(cli.ExitOK, "drill", "--calm", "10ms", "--report", filepath.Join(t.TempDir(), "report.md"))
		onA(cli.ExitUsage, "drill", "--to", "w")

		// The web page has a node run the drill.
		result, err := site.Machines["a"].API().Drill(site.Context(), "main", api.DrillRequest{})
		if err != nil || !result.OK() {
			t.Errorf("the drill through the API: got %+v and %v, want it to pass", result, err)
		}

		// An export that the administrator has named is not replaced by another.
		clitest.Mentions(t, onA(cli.ExitFailed, "drill", "--export", "/data"), "may not write")

		if after := onA(cli.ExitOK, "export", "list"); after != exports {
			t.Errorf("after the drills, the exports are\n%s\nwant\n%s", after, exports)
		}
		mounted, err := site.TryMount(site.Context(), nfsclient.Config{Address: "10.0.0.100:2049", Export: mountPath})
		site.Must(err)
		leftover := func(entry nfsclient.DirEntry) error {
			t.Errorf("got %s, want an empty export", entry.Name)
			return nil
		}
		site.Must(mounted.ReadDir(site.Context(), mounted.Root(), false /* attrs */, leftover))
	})
}
