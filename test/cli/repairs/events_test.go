package repairs

import (
	"net/http"
	"strings"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/clusterversion"
	"holdfast/internal/cli"
	"holdfast/internal/cluster/config"
	"holdfast/internal/cluster/event"
	"holdfast/test/clitest"
	"holdfast/test/nodetest"
)

func TestChecklistAndEvents(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		site := clitest.NewFleet(t, "abc").InitAndJoin()
		onB := site.On("b")
		admin := site.Machines["b"].API()
		site.CreateVolume()

		clitest.Mentions(t, onB(cli.ExitOK, "doctor", "checklist"),
			"snapshots: No snapshots are scheduled for volume v", "drill:")
		if out := onB(cli.ExitOK, "status"); strings.Contains(out, "checklist") {
			t.Errorf("the status without a switch: got %s, want no checklist", out)
		}
		clitest.Mentions(t, onB(cli.ExitUsage, "doctor", "checklist", "--dismiss", "zone"), "zones and delegations")
		onB(cli.ExitOK, "doctor", "checklist", "--dismiss", "zones")
		clitest.Mentions(t, onB(cli.ExitOK, "doctor", "checklist", "--dismiss", "backup"), "dismissed: backup, zones.")
		clitest.Mentions(t, onB(cli.ExitOK, "doctor", "checklist", "--dismiss", "delegations"),
			"delegations does not apply now")

		onB(cli.ExitOK, "export", "set", "v", "/data", "--snapshots", "daily=7")
		onB(cli.ExitOK, "drill", "v", "--calm", "10ms")
		clitest.Mentions(t, onB(cli.ExitOK, "doctor", "checklist", "--dismiss", "all"),
			"dismissed: backup, notify, zones.")
		clitest.Mentions(t, onB(cli.ExitOK, "doctor", "checklist", "--restore"), "holdfast backup add v")

		clitest.Mentions(t, onB(cli.ExitOK, "events", "--kind", "config", "--volume", "v", "--since", "1h"),
			"info      volume v: export /data was changed",
			"\n    the setting snapshots of export /data of volume v was set to daily=7\n")
		clitest.Mentions(t, onB(cli.ExitUsage, "events", "--severity", "bad"), "info, warning and critical")
		_, err := admin.SelectEvents(site.Context(), api.EventOptions{Kind: "moves"})
		if api.HTTPStatus(err) != http.StatusBadRequest {
			t.Errorf("an unknown kind: got %v, want status 400", err)
		}

		// The planned moves must not end the wait for a warning.
		onB(cli.ExitOK, "move", "v", "--to", "a")
		site.AwaitAlerts()
		site.Kill(site.Machines["a"])
		options := api.EventOptions{Kind: "move", Severity: event.Warning, Wait: true}
		failovers, err := admin.SelectEvents(site.Context(), options)
		site.Must(err)
		clitest.Mentions(t, failovers[0].Text, "took over from a")
	})
}

func TestDryRunsListChanges(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		site := clitest.NewFleet(t, "abc").InitAndJoin()
		site.CreateVolume()
		ctx := site.Context()
		admin := site.Machines["a"].API()
		group := config.GroupSpec{Name: "g", Stopped: true, Resources: []config.GroupResource{{Systemd: "db.service"}}}
		_, err := admin.CreateGroup(ctx, api.GroupRequest{Spec: group})
		site.Must(err)
		site.On("a")(cli.ExitOK, "snapshot", "create", "v", "/data", "kept")
		site.On("a")(cli.ExitOK, "snapshot", "lock", "v", "/data", "kept", "--until", "2d")
		before, err := admin.Config(ctx)
		site.Must(err)

		outcome := func(change api.Change, err error) string {
			if err != nil {
				return err.Error()
			}
			return config.Render(change.Changes)
		}

		const danger = "! clients will lose the access"
		volume := &before.Spec.Volumes[0]
		volume.Exports[0].Clients[0].Match = "10.9.0.0/16"
		export := api.ExportRequest{Export: volume.Exports[0], DryRun: true}
		clitest.Mentions(t, outcome(admin.UpdateExport(ctx, "v", export)), danger)

		request := api.VolumeRequest{Spec: *volume, Force: true, DryRun: true}
		clitest.Mentions(t, outcome(admin.UpdateVolume(ctx, "v", request)), danger)
		clitest.Mentions(t, outcome(admin.CreateVolume(ctx, request)), "already exists")
		request.Spec = site.SpecAt("w", site.Network+".101:2049")
		clitest.Mentions(t, outcome(admin.CreateVolume(ctx, request)), "+ volumes[w]:")

		group.MayRunTwice = true
		clitest.Mentions(t, outcome(admin.UpdateGroup(ctx, "g", api.GroupRequest{Spec: group, DryRun: true})),
			"! two nodes")
		group.Name = "h"
		group.Resources[0].Systemd = "other.service"
		clitest.Mentions(t, outcome(admin.CreateGroup(ctx, api.GroupRequest{Spec: group, DryRun: true})), "+ groups[h]")

		apply := api.ApplyRequest{Base: before.Revision, Spec: before.Spec, Delete: true, DryRun: true}
		clitest.Mentions(t, outcome(admin.Apply(ctx, apply)), danger)
		apply.Spec.Volumes = []config.VolumeSpec{}
		clitest.Mentions(t, outcome(admin.Apply(ctx, apply)), "locked")

		time.Sleep(5 * time.Second) // virtual time, in which a refusal would be recorded
		refusals, err := admin.SelectEvents(ctx, api.EventOptions{Kind: "refused"})
		site.Must(err)
		after, err := admin.Config(ctx)
		site.Must(err)
		if after.Revision != before.Revision || len(refusals) > 0 {
			t.Errorf("got revision %d and the refusals %v, want %d and none", after.Revision, refusals, before.Revision)
		}
	})
}

// TestChecklistBeforeFinalizing checks that the state gets no item that release 1.1 would refuse.
func TestChecklistBeforeFinalizing(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		nodes := nodetest.NewWithVolume(t, nodetest.Options{Version: clusterversion.SuggestedDelegations - 1})
		site := &clitest.Fleet{Cluster: nodes, Machines: map[string]*nodetest.Node{"a": nodes.Nodes[0]}}
		onA := site.On("a")

		clitest.Mentions(t, onA(cli.ExitFailed, "doctor", "checklist", "--dismiss", "delegations"), "finalize-upgrade")
		clitest.Mentions(t, onA(cli.ExitOK, "doctor", "checklist", "--dismiss", "all"), "Missing, but dismissed")
	})
}
