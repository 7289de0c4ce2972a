package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/dustin/go-humanize"
	"github.com/spf13/cobra"

	"holdfast/client"
	"holdfast/client/api"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster/config"
)

func newStatus(o *options) *cobra.Command {
	var watch, nagios bool
	cmd := &cobra.Command{
		Use:   "status",
		Short: "Show whether data is safe, where volumes are served, and what to do",
		Long: `Show the whole cluster on one screen: the verdict, what to do, the volumes and the nodes.
` + "`holdfast volume show NAME`" + ` shows more about one volume.

Each volume is in one of these states:
  safe      all copies are in sync
  reduced   a copy is missing or catching up, but the volume survives another failure
  at risk   the next failure stops the volume
  one copy  only one disk has the newest data, which is lost if that disk fails
  down      no node is serving the volume

AVAILABLE is what clients can still write, as df shows it to them.

ENCRYPTED appears once a copy is on an encrypted disk. It says yes, no, unknown, or declared in the
node's configuration file.

Exit code:
  0  all is well
  1  no node responded
  3  something needs attention: ATTENTION, REDUCED, AT RISK
  4  DOWN: a volume is not responding to clients or is full, or a failover group is not running
  5  unknown, because the node cannot reach any other node: CUT OFF, REMOVED

With --nagios, the command is a check for Nagios, Icinga and similar systems. It exits within 8
seconds: 0 OK, 1 WARNING (something needs attention), 2 CRITICAL (DOWN), 3 UNKNOWN.`,
		Example: `  holdfast status
  holdfast status --watch
  holdfast status -o json | jq '.volumes[].leader'
  holdfast status --nagios
  holdfast status >/dev/null || echo "check the file server"`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if nagios {
				return checkNagios(cmd.Context(), o)
			}

			c, err := o.client()
			if err != nil {
				return err
			}
			defer c.Close()
			if watch {
				return watchStatus(cmd.Context(), o, c)
			}

			fetch := func(ctx context.Context) (api.Status, error) { return o.statusToPrint(ctx, c) }
			status, err := withProgress(cmd.Context(), o, "waiting for the node to respond", fetch)
			if err != nil {
				return err
			}

			if err := o.print(status, func() error { return printStatus(o, status) }); err != nil {
				return err
			}
			if code := exitOf(status.Verdict.Severity); code != ExitOK {
				return withCode(code, errSilent)
			}
			return nil
		},
	}

	cmd.Flags().BoolVar(&nagios, "nagios", false,
		"act as a monitoring plug-in, with one line of output and plug-in exit codes")
	cmd.Flags().BoolVarP(&watch, "watch", "w", false, "update every second until you press Ctrl-C")
	cmd.MarkFlagsMutuallyExclusive("nagios", "watch")
	return cmd
}

// statusToPrint fetches the status. JSON lists the clients, while text only counts them.
func (o *options) statusToPrint(ctx context.Context, c *client.Client) (api.Status, error) {
	if o.json() {
		return o.fullStatus(ctx, c)
	}
	return o.status(ctx, c)
}

const watchInterval = time.Second

// watchStatus shows the status until ctx is done. It continues when the node does not respond,
// because the user is watching for exactly these outages.
func watchStatus(ctx context.Context, o *options, c *client.Client) error {
	screen := !o.json() && isTerminal(o.out)
	for {
		status, err := o.statusToPrint(ctx, c)
		if ctx.Err() != nil {
			return nil
		}

		if screen {
			fmt.Fprint(o.out, clearScreen)
		}
		switch {
		case err != nil && screen:
			fmt.Fprintln(o.out, o.painter().paint(bad, err.Error()))
		case err != nil:
			fmt.Fprintln(o.errOut, "holdfast:", err)
		default:
			if err := o.print(status, func() error { return printStatus(o, status) }); err != nil {
				return err
			}
		}

		if !wait.Pause(ctx, watchInterval) {
			return nil
		}
		if !screen && !o.json() {
			fmt.Fprintln(o.out)
		}
	}
}

// verdictStyle returns the style for a verdict.
func verdictStyle(severity api.Severity) style {
	switch severity {
	case api.SeverityOK:
		return good
	case api.SeverityAttention, api.SeverityReduced:
		return warn
	}
	return bad
}

// exitOf returns the exit code for a verdict.
func exitOf(severity api.Severity) int {
	switch severity {
	case api.SeverityOK:
		return ExitOK
	case api.SeverityDown:
		return ExitDown
	case api.SeverityCutOff, api.SeverityRemoved:
		return ExitUnknown
	}
	return ExitAttention
}

// printStatus prints the sections of `holdfast status`.
func printStatus(o *options, status api.Status) error {
	printStatusVerdict(o, &status)
	if err := printStatusVolumes(o, &status); err != nil {
		return err
	}
	if err := printStatusGroups(o, status.Groups); err != nil {
		return err
	}

	fmt.Fprintln(o.out)
	if err := printNodes(o, status); err != nil {
		return err
	}
	printShortages(o, &status)
	if err := printDisks(o, status); err != nil {
		return err
	}
	return printStatusCluster(o, &status)
}

// printStatusVerdict prints the verdict, the alerts, and the volumes that are copying from another
// server.
func printStatusVerdict(o *options, status *api.Status) {
	colors := o.painter()
	fmt.Fprintln(o.out, colors.paint(verdictStyle(status.Verdict.Severity), status.Verdict.String()))
	for i := range status.Alerts {
		a := &status.Alerts[i]
		fmt.Fprintln(o.out, colors.paint(verdictStyle(a.Severity), "  ! ")+a.String())
	}

	// Suggest `holdfast explain` for the first alert whose detail was not printed above. If
	// NamesCause is set, the alert's line already includes the detail.
	hasMore := func(a api.Alert) bool { return a.Detail != "" && !a.NamesCause }
	if i := slices.IndexFunc(status.Alerts, hasMore); i >= 0 {
		alert := &status.Alerts[i]
		firstAffected := cmp.Or(alert.Affects...)
		subject := cmp.Or(alert.Volume, alert.Group, alert.Node, firstAffected, status.Node)
		fmt.Fprintf(o.out, "  For details, run `holdfast explain %s`.\n", subject)
	}
	printAlertLinks(o, status.Alerts)

	for i := range status.Volumes {
		if v := &status.Volumes[i]; v.Datasets != nil && v.Datasets.CopyingFrom != "" {
			fmt.Fprintf(o.out, "  Volume %s is copying from %s.\n", v.Name, api.Printable(v.Datasets.CopyingFrom))
		}
	}
}

// printStatusVolumes prints the table of volumes, followed by the notes on each.
func printStatusVolumes(o *options, status *api.Status) error {
	if len(status.Volumes) == 0 {
		return nil
	}

	fmt.Fprintln(o.out)
	columns := []string{"VOLUME", "STATE", "LED BY", "ADDRESS", "COPIES", "USED", "AVAILABLE", "CLIENTS"}
	if slices.ContainsFunc(status.Volumes, hasEncryptedCopy) {
		columns = append(columns, "ENCRYPTED")
	}

	t := newTable(columns...)
	for _, v := range status.Volumes {
		cells := []any{
			v.Name, safetyCell(v), leaderText(v), addressesText(&v), copiesText(v, status.Quorum.Pair), usedText(v),
			availableText(&v), clientsText(v), encryptedText(&v),
		}
		t.row(cells[:len(columns)]...)
	}
	if err := t.print(o.out, o.painter()); err != nil {
		return err
	}

	for i := range status.Volumes {
		volume := &status.Volumes[i]
		for _, text := range offsiteSummary(volume) {
			fmt.Fprintln(o.out, text)
		}
		if volume.Durability != "" {
			fmt.Fprintf(o.out, "Volume %s has durability %s.\n", volume.Name, durabilityText(volume))
		}
		if text := scrubSummary(volume); text != "" {
			fmt.Fprintln(o.out, text)
		}
	}
	return nil
}

// printShortages prints the resource that limits each node, and the effect on failovers.
func printShortages(o *options, status *api.Status) {
	for i := range status.Nodes {
		node := &status.Nodes[i]
		if usage := node.Resources; usage != nil && usage.Scarce != "" {
			fmt.Fprintf(o.out, "Node %s is short of %s: %s.\n", node.Name, usage.Scarce.Noun(), usage.Evidence)
		}
	}

	var lengthened []string
	var longest time.Duration
	for i := range status.Volumes {
		volume := &status.Volumes[i]
		electsLeader := len(volume.Members) > 1 && volume.Group == ""
		if electsLeader && volume.TimingLengthened {
			lengthened = append(lengthened, volume.Name)
			longest = max(longest, volume.ElectionTimeout)
		}
	}
	if len(lengthened) == 0 {
		return
	}

	subject := "volume " + lengthened[0]
	if len(lengthened) > 1 {
		subject = count(len(lengthened), "volume", "volumes")
	}
	fmt.Fprintf(o.out, "Nodes were recently slow, so a failover of %s may begin only after %.1f s.\n",
		subject, longest.Seconds())
}

// printStatusGroups prints the tables of the failover groups and their DRBD resources.
func printStatusGroups(o *options, groups []api.GroupStatus) error {
	if len(groups) == 0 {
		return nil
	}

	fmt.Fprintln(o.out)
	t := newTable(groupColumns...)
	for _, group := range groups {
		t.row(groupCells(group)...)
	}
	tableErr := t.print(o.out, o.painter())
	drbdErr := printDRBD(o, groups)
	return errors.Join(tableErr, drbdErr)
}

// printStatusCluster prints the closing lines about the cluster as a whole.
func printStatusCluster(o *options, status *api.Status) error {
	if status.Upgrade != nil {
		fmt.Fprintf(o.out, "\n%s\n", upgradeText(status.Upgrade))
	}
	if status.Tolerance != nil {
		fmt.Fprintf(o.out, "\n%s\n", toleranceText(status.Tolerance))
	}

	// After a switch, the old server's backups and monitoring no longer cover the data.
	if reminder := checklistReminder(status); reminder != "" && slices.ContainsFunc(status.Volumes, hasSwitched) {
		fmt.Fprintf(o.out, "\n%s\n", reminder)
	}
	printSuggestions(o, status)

	colors := o.painter()
	coordinator := "node " + status.ClusterLeader
	if status.ClusterLeader == "" {
		coordinator = colors.paint(bad, "no node")
	}
	_, err := fmt.Fprintf(o.out,
		"\n%s manages cluster %s%s\nreported by node %s, which has been running for %s\n",
		coordinator, status.Cluster, votesText(colors, &status.Quorum), status.Node,
		durationText(time.Since(status.Started)))
	return err
}

func toleranceText(t *api.Tolerance) string {
	if t.Nodes == 0 {
		return "the next failure of a node can cause an outage"
	}
	text := "the cluster survives the failure of any " + count(t.Nodes, "node", "nodes")
	if t.Zone {
		text += " or of any zone"
	}
	return text
}

// scrubSummary says since when all responding copies of a volume have been verified, and what has
// been repaired.
func scrubSummary(volume *api.VolumeStatus) string {
	if len(volume.Scrubs) == 0 {
		return ""
	}

	oldest := slices.MinFunc(volume.Scrubs, func(a, b api.ScrubStatus) int { return a.Finished.Compare(b.Finished) })
	text := "last scrub of " + volume.Name + ": " + durationText(time.Since(oldest.Finished)) + " ago"
	if oldest.Finished.IsZero() {
		text = "last scrub of " + volume.Name + ": not finished on " + oldest.Node
	}
	slowest := slices.MaxFunc(volume.Scrubs, func(a, b api.ScrubStatus) int {
		return cmp.Compare(a.Remaining, b.Remaining)
	})
	if slowest.Remaining > 0 {
		text += "; one is running" + remainingText(slowest.Remaining)
	}

	var repaired []string
	for _, s := range volume.Scrubs {
		if s.RepairedBytes > 0 {
			repaired = append(repaired, humanize.IBytes(s.RepairedBytes)+" on "+s.Node)
		}
	}
	if len(repaired) == 0 {
		return text + "; nothing was repaired"
	}
	return text + "; repaired so far: " + api.List(repaired)
}

// remainingText returns the end of a progress text, or "" if the remaining time is unknown.
func remainingText(seconds float64) string {
	if seconds <= 0 {
		return ""
	}
	const maxSeconds = 1e9 // fits in a Duration
	return ", " + durationText(time.Duration(min(seconds, maxSeconds)*float64(time.Second))) + " left"
}

// addressesText lists the addresses at which clients mount a volume.
func addressesText(v *api.VolumeStatus) string {
	return strings.Join(namesOf(v.Addresses, func(a api.AddressStatus) string { return a.Address }), " ")
}

// votesText describes the voters of the cluster's Raft group.
func votesText(colors painter, quorum *api.Quorum) string {
	if len(quorum.Voters) == 0 {
		return "" // the cluster is being created
	}

	var names, silent []string
	for _, v := range quorum.Voters {
		names = append(names, v.Node)
		if v.State == api.NodeSilent {
			silent = append(silent, v.Node)
		}
	}

	up := len(names) - len(silent)
	text := fmt.Sprintf("; decisions need %d of the nodes %s, and ", quorum.Majority, api.List(names))
	switch {
	case len(names) == 1:
		text = fmt.Sprintf("; node %s decides alone", names[0])
	case quorum.Pair:
		text = fmt.Sprintf("; either of the nodes %s continues alone after fencing the other", api.List(names))
	case len(silent) == 0:
		text += "all are up"
	case up < quorum.Majority:
		text += colors.paint(bad, "only "+count(up, "is up", "are up"))
	default:
		text += colors.paint(warn, count(up, "is up", "are up"))
	}

	if quorum.Changing {
		text += "; membership is changing"
	}
	return text
}

// safetyCell returns the table cell for a volume's state. If several cases apply, the first wins.
// SafetyFull means that all replicas are in sync, whereas Space.Full means that there is no space.
func safetyCell(volume api.VolumeStatus) cell {
	switch {
	case volume.Down:
		return cell{string(api.SafetyDown), bad}
	case volume.OneCopy:
		return cell{"one copy", bad}
	case volume.Safety == api.SafetyFull && !volume.Serving && volume.Role == "leader":
		return cell{"taking over", warn}
	case volume.Space.RefusesWrites():
		return cell{string(volume.Safety) + ", full", bad}
	case volume.Safety == api.SafetyFull:
		return cell{string(volume.Safety), good}
	case volume.Safety == api.SafetyReduced:
		return cell{string(volume.Safety), warn}
	}
	return cell{string(volume.Safety), bad}
}

func leaderText(v api.VolumeStatus) string {
	if v.Leader == "" {
		return "-"
	}
	return v.Leader
}

// copiesText shows how many replicas are in sync and the state of the others. pair means that the
// cluster consists of two nodes that can fence each other.
func copiesText(volume api.VolumeStatus, pair bool) string {
	if volume.Group != "" {
		return "on group " + volume.Group
	}
	if len(volume.Replicas) == 0 {
		// Only a leader reports the replicas' states. Without them, just name the nodes.
		return strings.Join(volume.Members, " ")
	}

	inSync := 0
	witness := ""
	var notes []string
	for _, replica := range volume.Replicas {
		isDamage := func(f api.Fault) bool { return f.Kind == api.FaultDamaged && f.Node == replica.Node }
		switch {
		case replica.Witness && replica.Active && !replica.Incomplete:
			witness = " and a witness"
		case replica.Witness:
			notes = append(notes, "witness "+replica.Node+" "+replicaState(&volume, replica))
		case slices.ContainsFunc(volume.Faults, isDamage):
			notes = append(notes, replica.Node+" is damaged")
		case replica.InSync && replica.Active:
			inSync++
		default:
			notes = append(notes, replica.Node+" "+replicaState(&volume, replica))
		}
	}

	if volume.Copies > 0 && inSync > volume.Copies {
		notes = append(notes, "extra copies are yet to be removed")
	}
	// A pair is complete without a third copy, and so are two copies with a witness.
	isWitness := func(replica api.ReplicaStatus) bool { return replica.Witness }
	if pair || (len(volume.Replicas) == 3 && slices.ContainsFunc(volume.Replicas, isWitness)) {
		volume.Copies = min(volume.Copies, 2)
	}

	text := fmt.Sprintf("%d of %d%s", inSync, volume.Copies, witness)
	if len(notes) > 0 {
		text += ": " + strings.Join(notes, ", ")
	}
	return text
}

// replicaState describes the state of a replica, in words that follow its node's name. Problems
// take precedence over progress. A replica that is receiving a copy or catching up also gets its
// rate and remaining time, if they are known.
func replicaState(volume *api.VolumeStatus, replica api.ReplicaStatus) string {
	var text string
	switch {
	case volume.FaultAt(api.FaultAhead, replica.Node) != nil:
		return "has data that the others are missing"
	case replica.DiskFailed:
		return "has a failed disk"
	case !replica.Active:
		return "is not responding"
	case replica.FullCopy:
		text = "is receiving a copy, " + humanize.IBytes(uint64(max(replica.SentBytes, 0))) + " so far"
		if replica.MissingBytes > 0 {
			text += ", " + humanize.IBytes(replica.MissingBytes) + " to go"
		}
	case replica.Incomplete:
		text = "is catching up" // its lag may be that of the data that it has lost
	case replica.Witness:
		return "votes"
	case replica.InSync && !replica.Learner:
		return "in sync"
	default:
		text = "is catching up, " + count(int(replica.Lag), "change", "changes") + " behind"
	}

	if replica.Rate > 0 {
		text += ", " + humanize.IBytes(uint64(replica.Rate)) + "/s"
	}
	if replica.MetadataRemaining > 0 {
		text += remainingText(replica.MetadataRemaining) + " for the metadata"
	}
	text += remainingText(replica.Remaining)
	return text
}

func usedText(v api.VolumeStatus) string {
	if v.SizeBytes == 0 {
		return humanize.IBytes(v.UsedBytes)
	}
	return humanize.IBytes(v.UsedBytes) + " of " + humanize.IBytes(v.SizeBytes)
}

// availableText says what clients can still write, and how full that makes the volume. Without a
// size, the percentage is that of the disk, and includes whatever else is stored there.
func availableText(v *api.VolumeStatus) string {
	if v.Space.AvailableBytes == nil {
		return "-"
	}

	fullness := fmt.Sprintf("%d %% full", v.Space.UsedPercent)
	if v.SizeBytes == 0 {
		fullness = "disk " + fullness
	}
	return fmt.Sprintf("%s (%s)", humanize.IBytes(*v.Space.AvailableBytes), fullness)
}

// hasEncryptedCopy reports whether a copy's disk is known or declared to be encrypted.
func hasEncryptedCopy(v api.VolumeStatus) bool {
	return slices.ContainsFunc(v.Replicas, func(r api.ReplicaStatus) bool {
		return r.Encrypted == config.EncryptedYes || r.Encrypted == config.EncryptedDeclared
	})
}

// encryptedText says whether the disks of the copies are encrypted, in one word if all are alike.
func encryptedText(v *api.VolumeStatus) string {
	var words, each []string
	for _, r := range v.Replicas {
		if r.Encrypted != "" {
			words = append(words, r.Encrypted)
			each = append(each, r.Node+" "+r.Encrypted)
		}
	}

	words = slices.Compact(words)
	if len(words) > 1 {
		return strings.Join(each, ", ")
	}
	return cmp.Or(optionalArg(words, 0), "-")
}

// clientsText returns the number of a volume's clients, which only its leader knows.
func clientsText(v api.VolumeStatus) string {
	if v.Leader == "" {
		return "-"
	}
	return fmt.Sprint(v.ClientCount)
}

func printNodes(o *options, status api.Status) error {
	leads := map[string][]string{}
	for _, v := range status.Volumes {
		leads[v.Leader] = append(leads[v.Leader], v.Name)
	}
	for _, g := range status.Groups {
		leads[g.Node] = append(leads[g.Node], g.Name)
	}

	t := newTable("NODE", "ROLE", "STATE", "ADDRESS", "ZONE", "RELEASE", "LEADS")
	for _, n := range status.Nodes {
		t.row(n.Name, n.Role, nodeCell(n), n.Peer, n.Zone, n.Release, strings.Join(leads[n.Name], " "))
	}
	return t.print(o.out, o.painter())
}

func diskStateCell(disk *api.DiskStatus) cell {
	switch {
	case disk.State == "" && disk.Failed: // an older release says no more
		return cell{"FAILED", bad}
	case disk.State == "", disk.State == api.DiskWorking:
		return cell{"ok", good}
	default:
		return cell{strings.ToUpper(string(disk.State)), bad}
	}
}

// printDisks lists the disks of all nodes, unless they have only their data directories.
func printDisks(o *options, status api.Status) error {
	isNotable := func(d api.DiskStatus) bool { return d.Name != "" || d.Fast != nil || len(d.Moves) > 0 }
	hasNotable := func(n api.NodeStatus) bool { return slices.ContainsFunc(n.Disks, isNotable) }
	if !slices.ContainsFunc(status.Nodes, hasNotable) {
		return nil
	}

	fmt.Fprintln(o.out)
	return printDiskTable(o, status)
}

// printDiskTable lists the disks of all nodes, and the moves between them.
func printDiskTable(o *options, status api.Status) error {
	t := newTable("NODE", "DISK", "STATE", "FREE", "SIZE", "ENCRYPTED", "DIRECTORY", "VOLUMES")
	addRow := func(node string, disk api.DiskStatus, volumes []string) {
		state := diskStateCell(&disk)
		free := humanize.IBytes(disk.FreeBytes)
		size := humanize.IBytes(disk.TotalBytes)
		if disk.Failed {
			free = "-"
			size = "-"
		}
		t.row(node, disk.Name, state, free, size, cmp.Or(disk.Encrypted, "-"), disk.Path, strings.Join(volumes, " "))
	}

	var moves []string
	for _, node := range status.Nodes {
		for _, disk := range node.Disks {
			var volumes []string
			for _, v := range status.Volumes {
				// A copy that is being replaced is no member, but may be the only complete one.
				isHere := func(replica api.ReplicaStatus) bool { return replica.Node == node.Name }
				hasCopy := slices.Contains(v.Members, node.Name) || slices.ContainsFunc(v.Replicas, isHere)
				if v.Group == "" && v.DiskOn(node.Name) == disk.Name && hasCopy {
					volumes = append(volumes, v.Name)
				}
			}

			disk.Name = cmp.Or(disk.Name, "(default)")
			addRow(node.Name, disk, volumes)
			if disk.Fast != nil {
				addRow(node.Name, fastAsDisk(&disk), nil /* volumes */)
			}
			for _, move := range disk.Moves {
				what := "the log and metadata"
				if move.Whole {
					what = "its copy"
				}
				moves = append(moves, fmt.Sprintf("Node %s is moving %s of volume %s to %s: %s.",
					node.Name, what, move.Volume, move.To, move.Progress()))
			}
		}
	}

	if err := t.print(o.out, o.painter()); err != nil {
		return err
	}
	for _, move := range moves {
		fmt.Fprintln(o.out, move)
	}
	return nil
}

// fastAsDisk describes a disk's fast part as if it were another disk.
func fastAsDisk(disk *api.DiskStatus) api.DiskStatus {
	return api.DiskStatus{
		Name:       disk.Name + ", fast part",
		Path:       disk.Fast.Path,
		FreeBytes:  disk.Fast.FreeBytes,
		TotalBytes: disk.Fast.TotalBytes,
		Encrypted:  disk.Fast.Encrypted,
		State:      disk.Fast.State,
		Failed:     disk.Fast.Failed,
	}
}

func nodeCell(node api.NodeStatus) cell {
	state := cell{"up", good}
	switch node.State {
	case api.NodeSilent:
		state = cell{"NOT RESPONDING", bad}
	case api.NodeRefuses:
		state = cell{"REJECTS CERTIFICATE", bad}
	case api.NodeExpired:
		state = cell{"CERTIFICATE EXPIRED", bad}
	case api.NodeOldKeys:
		state = cell{"HAS OLD KEYS", bad}
	case api.NodeNewKeys:
		state = cell{"HAS NEWER KEYS", bad}
	case api.NodeUnknown:
		state = cell{"not queried yet", plain}
	}

	if node.Standby {
		state.text += ", standby"
	}
	if node.Leaving {
		state.text += ", being removed"
	}
	givingUpWork := node.Standby || node.Leaving
	if givingUpWork && state.style == good {
		state.style = warn
	}
	return state
}
