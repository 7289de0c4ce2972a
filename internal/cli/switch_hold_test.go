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
		f := newFleet(t, "abw")
		f.Options.Tuning.SegmentBytes = 4 << 20
		f.initAndJoin()
		f.createVolume()
		f.machines["a"].Machine.Install("sh")

		a := f.on("a")
		file := filepath.Join(f.Dir, "cluster.yaml")
		writeFiles(t, f.Dir, map[string]string{"exports": "/data 10.0.0.0/24(rw,insecure,no_root_squash)\n"})
		imported := f.on("w")(ExitOK, "config", "import", filepath.Join(f.Dir, "exports"),
			"--address", "10.0.0.101/24", "--copy-from", "10.0.0.100")
		writeFiles(t, f.Dir, map[string]string{"cluster.yaml": imported})
		a(ExitOK, "switch", "copy", "-f", file)
		f.awaitAlerts()

		a(ExitFailed, "switch", "-f", file, "--yes", "--block", "true", "--stop", "false")
		time.Sleep(30 * time.Second) // the cluster's leader must not take the alert for outdated
		mentions(t, f.run("b", "", "status").out, "DOWN", "holding clients back")
		f.ExpectAlert(f.machines["b"], "clients-held", "holdfast switch undo")
		volume := f.awaitAlerts(api.AlertClientsHeld)[0].Volume

		a(ExitOK, "switch", "undo", "--start", "true")
		f.awaitAlerts()

		a(ExitOK, "switch", "-f", file, "--yes", "--block", "true", "--stop", "true")
		_, err := f.TryMount(f.Context(), nfsclient.Config{Address: "10.0.0.101:2049", Export: "/data"})
		f.Must(err)
		f.ExpectAlert(f.machines["b"], "grace-period")
		f.awaitAlerts("grace-period")
		f.awaitAlerts()

		// This is the request with which an undo stops the volume, before it takes the address.
		_, err = f.machines["a"].API().Withdraw(f.Context(), volume)
		f.Must(err)
		f.ExpectAlert(f.machines["b"], "withdrawn", "holdfast switch undo")

		a(ExitOK, "switch", "undo", "--start", "true")
		f.awaitAlerts()
	})
}
