package report

import (
	"fmt"
	"slices"

	"holdfast/client/api"
	"holdfast/internal/base/clusterversion"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
)

// maxNamedVolumes limits the volumes that the text of an item names.
const maxNamedVolumes = 3

// Checklist returns the precautions that the cluster lacks. It looks for what was forgotten, so a
// volume that protects only some of its exports counts as a decision. Whether a precaution works is
// left to the alerts. Suggestions follow the precautions.
func Checklist(state *cluster.State, status *api.Status) []api.ChecklistItem {
	lacking := map[string][]string{}
	for i := range state.Volumes {
		volume := &state.Volumes[i]
		for _, code := range missingPrecautions(state, volume, status.Volume(volume.Spec.Name)) {
			lacking[code] = append(lacking[code], volume.Spec.Name)
		}
	}

	var items []api.ChecklistItem
	for _, code := range api.ChecklistCodes {
		lacksChannel := code == api.ChecklistNotify && len(state.Channels) == 0
		if !lacksChannel && len(lacking[code]) == 0 {
			continue
		}

		item := api.ChecklistItem{Code: code, Volumes: lacking[code]}
		item.Dismissed = slices.Contains(state.Checklist.Dismissed, code)
		item.Text, item.Remedy = describeItem(state, code, item.Volumes)
		items = append(items, item)
	}
	return append(items, suggestDelegations(state, status)...)
}

// delegationsPrice is what the setting old gives up; see docs/design/locks.md.
const delegationsPrice = "The first change of such a file can wait 15 seconds or more if a client that has read it " +
	"is down. After a failover, it can wait 14 seconds even for a running client, and 25 for one that is down. " +
	"Rarely, a change waits for 90 seconds. A client that is cut off can read outdated content."

// suggestDelegations returns an item for each volume whose clients mostly reopen unchanged files.
func suggestDelegations(state *cluster.State, status *api.Status) []api.ChecklistItem {
	if state.Version < clusterversion.SuggestedDelegations {
		return nil
	}

	var items []api.ChecklistItem
	for i := range state.Volumes {
		spec := &state.Volumes[i].Spec
		live := status.Volume(spec.Name)
		// The leader's estimate outlasts a change of the setting by some seconds.
		if live == nil || live.Rereading == nil || spec.Delegations != config.DelegationsAuto {
			continue
		}

		items = append(items, api.ChecklistItem{
			Code:       api.ChecklistDelegations,
			Suggestion: true,
			Text:       rereadingText(spec.Name, live.Rereading),
			Remedy: fmt.Sprintf("If writers can afford to wait, run `holdfast volume set %s --delegations %s`.",
				spec.Name, config.DelegationsOld),
			Price:     delegationsPrice,
			Volumes:   []string{spec.Name},
			Dismissed: slices.Contains(state.Checklist.Dismissed, api.ChecklistDelegations),
		})
	}
	return items
}

// rereadingText says what a volume would have saved. The share is rounded down.
func rereadingText(volume string, rereading *api.Rereading) string {
	period := "hour"
	if rereading.Hours > 1 {
		period = fmt.Sprintf("%d hours", rereading.Hours)
	}

	percent := 100 * rereading.Avoidable / max(rereading.Requests, 1)
	return fmt.Sprintf("The clients of volume %s mostly reopen unchanged files, and delegations would have saved "+
		"about %d %% of their requests in the last %s.", volume, percent, period)
}

// missingPrecautions returns the codes of the items that apply to a volume. live may be nil.
func missingPrecautions(state *cluster.State, volume *cluster.Volume, live *api.VolumeStatus) []string {
	spec := &volume.Spec
	if spec.Parked() {
		return nil // the old server still has the data and the clients
	}

	// A referral has no files, and those of a read-only mirror are the other cluster's to protect.
	var hasFiles, scheduled bool
	received, sends := mirrorSides(spec, live)
	for i := range spec.Exports {
		if export := &spec.Exports[i]; export.Refer == "" && !received[export.Path] {
			hasFiles = true
			scheduled = scheduled || export.Snapshots != config.SnapshotSchedule{}
		}
	}

	var codes []string
	if hasFiles && !scheduled {
		codes = append(codes, api.ChecklistSnapshots)
	}
	if hasFiles && !sends && len(spec.Backups) == 0 {
		codes = append(codes, api.ChecklistBackup)
	}

	// A volume on a single node can be neither moved nor spread out.
	servers := possibleServers(state, volume)
	if len(servers) < 2 {
		return codes
	}

	remembersDrills := state.Version >= clusterversion.Checklist
	if hasFiles && remembersDrills && !hasPassedDrill(state) {
		codes = append(codes, api.ChecklistDrill)
	}
	// The cluster does not know where a failover group's storage keeps the data.
	if !volume.OnGroup() && !spansZones(servers) {
		codes = append(codes, api.ChecklistZones)
	}
	return codes
}

// hasPassedDrill reports whether a volume that still exists has passed a drill. If the cluster has
// recorded only the time, any volume that existed then counts.
func hasPassedDrill(state *cluster.State) bool {
	record := &state.Checklist
	passed := func(volume cluster.Volume) bool {
		named := record.DrilledVolumes == nil || slices.Contains(record.DrilledVolumes, volume.Handle)
		return named && !volume.Created.After(record.Drilled)
	}
	return !record.Drilled.IsZero() && slices.ContainsFunc(state.Volumes, passed)
}

// mirrorSides returns the exports that are the read-only side of a mirror, and whether any other is
// sent to another cluster. Only the volume's leader knows the sides. Without its status, an export
// that accepts changes is taken to receive them.
func mirrorSides(spec *config.VolumeSpec, live *api.VolumeStatus) (received map[string]bool, sends bool) {
	received = map[string]bool{}
	for i := range spec.Mirrors {
		received[spec.Mirrors[i].Export] = spec.Mirrors[i].Accept != ""
	}
	if live != nil {
		for i := range live.Mirrors {
			received[live.Mirrors[i].Export] = live.Mirrors[i].ReadOnly
		}
	}

	sends = slices.ContainsFunc(spec.Mirrors, func(m config.Mirror) bool {
		return len(m.To) > 0 && !received[m.Export]
	})
	return received, sends
}

// possibleServers returns the nodes that have a copy of a volume, or may run its failover group.
func possibleServers(state *cluster.State, volume *cluster.Volume) []cluster.Node {
	group := state.FailoverGroup(volume.Spec.Group)

	var servers []cluster.Node
	for _, node := range state.Nodes {
		mayRunGroup := group != nil && group.Spec.Allows(node.Name)
		hasCopy := slices.Contains(volume.Members, node.Number)
		if node.Role == cluster.RoleData && (mayRunGroup || hasCopy) {
			servers = append(servers, node)
		}
	}
	return servers
}

// spansZones reports whether the data nodes among nodes are known to be in different zones.
func spansZones(nodes []cluster.Node) bool {
	zones := map[string]bool{}
	for i := range nodes {
		if nodes[i].Role == cluster.RoleData && nodes[i].Zone != "" {
			zones[nodes[i].Zone] = true
		}
	}
	return len(zones) > 1
}

// describeItem returns the texts of an item. The remedy's command names the first of the volumes.
func describeItem(state *cluster.State, code string, volumes []string) (text, remedy string) {
	if code == api.ChecklistNotify {
		return "No one is notified of alerts.", "Add a channel with `holdfast alert add`."
	}

	first := volumes[0]
	subject := "volume " + first
	if len(volumes) > maxNamedVolumes {
		subject = fmt.Sprintf("%d volumes", len(volumes))
	} else if len(volumes) > 1 {
		subject = "volumes " + api.List(volumes)
	}

	switch {
	case code == api.ChecklistSnapshots:
		text = "No snapshots are scheduled for " + subject + "."
		remedy = fmt.Sprintf("Schedule them with `holdfast export set %s PATH --snapshots hourly=24,daily=7`.", first)
	case code == api.ChecklistBackup:
		text = "No backup job or mirror copies " + subject + " out of the cluster."
		remedy = fmt.Sprintf("Add a job with `holdfast backup add %s nightly --repository LOCATION`.", first)
	case code == api.ChecklistDrill:
		text = "The cluster has no record of a passed failover drill."
		remedy = fmt.Sprintf("Run `holdfast drill %s --back`, which makes clients wait briefly.", first)
	case spansZones(state.Nodes):
		text = "The copies of " + subject + " are not spread over the cluster's zones."
		remedy = fmt.Sprintf("Choose nodes in different zones with `holdfast volume set %s --nodes NODES`.", first)
	default:
		text = "As far as the cluster knows, all copies of " + subject + " are in one zone."
		remedy = "Put the nodes in different racks or rooms, and name those with `holdfast node set NODE --zone ZONE`."
	}
	return text, remedy
}
