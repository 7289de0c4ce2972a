package cli

import (
	"net/http"
	"strings"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/cluster/config"
	"holdfast/internal/cluster/event"
	"holdfast/internal/wire/predecessor"
	"holdfast/test/nodetest"
)

func TestChecklistAndEvents(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		site := newFleet(t, "abc").initAndJoin()
		onB := site.on("b")
		admin := site.machines["b"].API()
		site.createVolume()

		mentions(t, onB(ExitOK, "doctor", "checklist"), "snapshots: No snapshots are scheduled for volume v", "drill:")
		if out := onB(ExitOK, "status"); strings.Contains(out, "checklist") {
			t.Errorf("the status without a switch: got %s, want no checklist", out)
		}
		mentions(t, onB(ExitUsage, "doctor", "checklist", "--dismiss", "zone"), "drill and zones")
		onB(ExitOK, "doctor", "checklist", "--dismiss", "zones")
		mentions(t, onB(ExitOK, "doctor", "checklist", "--dismiss", "backup"), "dismissed: backup, zones.")

		onB(ExitOK, "export", "set", "v", "/data", "--snapshots", "daily=7")
		onB(ExitOK, "drill", "v", "--calm", "10ms")
		mentions(t, onB(ExitOK, "doctor", "checklist", "--dismiss", "all"), "dismissed: backup, notify, zones.")
		mentions(t, onB(ExitOK, "doctor", "checklist", "--restore"), "holdfast backup set v")

		mentions(t, onB(ExitOK, "events", "--kind", "config", "--volume", "v", "--since", "1h"),
			"info      volume v: export /data was changed",
			"\n    the setting snapshots of export /data of volume v was set to daily=7\n")
		mentions(t, onB(ExitUsage, "events", "--severity", "bad"), "info, warning and critical")
		_, err := admin.SelectEvents(site.Context(), api.EventOptions{Kind: "moves"})
		if api.HTTPStatus(err) != http.StatusBadRequest {
			t.Errorf("an unknown kind: got %v, want status 400", err)
		}

		// The planned moves must not end the wait for a warning.
		onB(ExitOK, "move", "v", "--to", "a")
		site.awaitAlerts()
		site.Kill(site.machines["a"])
		options := api.EventOptions{Kind: "move", Severity: event.Warning, Wait: true}
		failovers, err := admin.SelectEvents(site.Context(), options)
		site.Must(err)
		mentions(t, failovers[0].Text, "took over from a")
	})
}

func TestDryRunsListChanges(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		site := newFleet(t, "abc").initAndJoin()
		site.createVolume()
		ctx := site.Context()
		admin := site.machines["a"].API()
		group := config.GroupSpec{Name: "g", Stopped: true, Resources: []config.GroupResource{{Systemd: "db.service"}}}
		_, err := admin.CreateGroup(ctx, api.GroupRequest{Spec: group})
		site.Must(err)
		site.on("a")(ExitOK, "snapshot", "create", "v", "/data", "kept")
		site.on("a")(ExitOK, "snapshot", "lock", "v", "/data", "kept", "--until", "2d")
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
		mentions(t, outcome(admin.UpdateExport(ctx, "v", export)), danger)

		request := api.VolumeRequest{Spec: *volume, Force: true, DryRun: true}
		mentions(t, outcome(admin.UpdateVolume(ctx, "v", request)), danger)
		mentions(t, outcome(admin.CreateVolume(ctx, request)), "already exists")
		request.Spec = site.SpecAt("w", site.Network+".101:2049")
		mentions(t, outcome(admin.CreateVolume(ctx, request)), "+ volumes[w]:")

		group.MayRunTwice = true
		mentions(t, outcome(admin.UpdateGroup(ctx, "g", api.GroupRequest{Spec: group, DryRun: true})), "! two nodes")
		group.Name = "h"
		group.Resources[0].Systemd = "other.service"
		mentions(t, outcome(admin.CreateGroup(ctx, api.GroupRequest{Spec: group, DryRun: true})), "+ groups[h]")

		apply := api.ApplyRequest{Base: before.Revision, Spec: before.Spec, Delete: true, DryRun: true}
		mentions(t, outcome(admin.Apply(ctx, apply)), danger)
		apply.Spec.Volumes = []config.VolumeSpec{}
		mentions(t, outcome(admin.Apply(ctx, apply)), "locked")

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

func TestStatusRemindsAfterSwitch(t *testing.T) {
	for stage, want := range map[predecessor.Stage]bool{
		predecessor.Copying:   false,
		predecessor.Withdrawn: false,
		predecessor.Switched:  true,
		predecessor.Retired:   true,
	} {
		status := &api.Status{
			Volumes:   []api.VolumeStatus{{Predecessor: &api.PredecessorStatus{Stage: stage}}},
			Checklist: []api.ChecklistItem{{Code: "backup"}, {Code: "zones", Dismissed: true}},
		}

		var out strings.Builder
		err := printStatusCluster(&options{out: &out}, status)
		if err != nil || strings.Contains(out.String(), "checklist: backup. ") != want {
			t.Errorf("stage %s: got %q and error %v, want a reminder = %t", stage, out.String(), err, want)
		}
	}
}
