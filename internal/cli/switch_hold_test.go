package cli

import (
	"path/filepath"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/wire/nfsclient"
	"holdfast/test/nodetest"
)

// TestStatusDuringSwitch follows the status through a failed switch, its undo, a complete switch,
// the grace period and an interrupted undo.
func TestStatusDuringSwitch(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		site := newFleet(t, "abw")
		site.Options.Tuning.SegmentBytes = 4 << 20
		site.initAndJoin()
		site.createVolume()
		site.machines["a"].Machine.Install("sh")

		onA := site.on("a")
		file := filepath.Join(site.Dir, "cluster.yaml")
		writeFiles(t, site.Dir, map[string]string{"exports": "/data 10.0.0.0/24(rw,insecure,no_root_squash)\n"})
		imported := site.on("w")(ExitOK, "config", "import", filepath.Join(site.Dir, "exports"),
			"--address", "10.0.0.101/24", "--copy-from", "10.0.0.100")
		writeFiles(t, site.Dir, map[string]string{"cluster.yaml": imported})
		onA(ExitOK, "switch", "copy", "-f", file)
		site.awaitAlerts()

		onA(ExitFailed, "switch", "-f", file, "--yes", "--block", "true", "--stop", "false")
		time.Sleep(30 * time.Second) // the cluster's leader must not take the alert for outdated
		mentions(t, site.run("b", "", "status").out, "DOWN", "holding clients back")
		site.ExpectAlert(site.machines["b"], "clients-held", "holdfast switch undo")
		volume := site.awaitAlerts(api.AlertClientsHeld)[0].Volume

		onA(ExitOK, "switch", "undo", "--start", "true")
		site.awaitAlerts()

		onA(ExitOK, "switch", "-f", file, "--yes", "--block", "true", "--stop", "true")
		_, err := site.TryMount(site.Context(), nfsclient.Config{Address: "10.0.0.101:2049", Export: "/data"})
		site.Must(err)
		site.ExpectAlert(site.machines["b"], "grace-period")
		site.awaitAlerts("grace-period")
		site.awaitAlerts()

		// This is the request with which an undo stops the volume, before it takes the address.
		_, err = site.machines["a"].API().Withdraw(site.Context(), volume)
		site.Must(err)
		site.ExpectAlert(site.machines["b"], "withdrawn", "holdfast switch undo")

		onA(ExitOK, "switch", "undo", "--start", "true")
		site.awaitAlerts()
	})
}
