package data

import (
	"encoding/json"
	"path/filepath"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/cli"
	"holdfast/internal/wire/nfsclient"
	"holdfast/test/clitest"
	"holdfast/test/nodetest"
)

// TestStatusDuringSwitch follows the status through a failed switch, its undo, a complete switch,
// the grace period and an interrupted undo.
func TestStatusDuringSwitch(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		site := clitest.NewFleet(t, "abw")
		site.Options.Tuning.SegmentBytes = 4 << 20
		site.InitAndJoin()
		site.CreateVolume()
		site.Machines["a"].Machine.Install("sh")

		onA := site.On("a")
		file := filepath.Join(site.Dir, "cluster.yaml")
		writeFiles(t, site.Dir, map[string]string{"exports": "/data 10.0.0.0/24(rw,insecure,no_root_squash)\n"})
		imported := site.On("w")(cli.ExitOK, "config", "import", filepath.Join(site.Dir, "exports"),
			"--address", "10.0.0.101/24", "--copy-from", "10.0.0.100")
		writeFiles(t, site.Dir, map[string]string{"cluster.yaml": imported})
		onA(cli.ExitOK, "switch", "copy", "-f", file)
		site.AwaitAlerts()

		onA(cli.ExitFailed, "switch", "-f", file, "--yes", "--block", "true", "--stop", "false")
		time.Sleep(30 * time.Second) // the cluster's leader must not take the alert for outdated
		clitest.Mentions(t, site.Run("b", "", "status").Out, "DOWN", "holding clients back")
		site.ExpectAlert(site.Machines["b"], "clients-held", "holdfast switch undo")
		volume := site.AwaitAlerts(api.AlertClientsHeld)[0].Volume

		onA(cli.ExitOK, "switch", "undo", "--start", "true")
		site.AwaitAlerts()

		onA(cli.ExitOK, "switch", "-f", file, "--yes", "--block", "true", "--stop", "true")
		_, err := site.TryMount(site.Context(), nfsclient.Config{Address: "10.0.0.101:2049", Export: "/data"})
		site.Must(err)
		site.ExpectAlert(site.Machines["b"], "grace-period")
		site.AwaitAlerts("grace-period")
		site.AwaitAlerts()

		// This is the request with which an undo stops the volume, before it takes the address.
		_, err = site.Machines["a"].API().Withdraw(site.Context(), volume)
		site.Must(err)
		site.ExpectAlert(site.Machines["b"], "withdrawn", "holdfast switch undo")

		// A script is also told that a listing may have spanned the undo.
		ran := site.Run("a", "", "switch", "undo", "--start", "true", "-o", "json")
		if ran.Code != cli.ExitOK || !json.Valid([]byte(ran.Out)) {
			t.Fatalf("undo: got %+v, want success and only JSON on standard output", ran)
		}
		clitest.Mentions(t, ran.ErrOut, "repeat any backup or other scan")
		site.AwaitAlerts()
	})
}
