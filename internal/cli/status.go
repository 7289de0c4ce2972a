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
  at risk   the next failure stops the volume, or loses the newest data because only one disk has it
  down      no node is serving the volume

ENCRYPTED says whether the disks of the copies are encrypted: yes, no, unknown, or declared in the
node's configuration file.

Exit code:
  0  all is well
  1  no node responded
  3  something needs attention: ATTENTION, REDUCED, AT RISK
  4  DOWN: a volume is not responding to clients, or a failover group is not running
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
			s, err := withProgress(cmd.Context(), o, "waiting for the node to respond", func(ctx context.Context) (api.Status, error) { return o.status(ctx, c) })
			if err != nil {
				return err
			}
			if err := o.print(s, func() error { return printStatus(o, s) }); err != nil {
				return err
			}
			if code := exitOf(s.Verdict.Severity); code != ExitOK {
				return withCode(code, errSilent)
			}
			return nil
		},
	}
	cmd.Flags().BoolVar(&nagios, "nagios", false, "act as a monitoring plug-in, with one line of output and plug-in exit codes")
	cmd.Flags().BoolVarP(&watch, "watch", "w", false, "update every second until you press Ctrl-C")
	cmd.MarkFlagsMutuallyExclusive("nagios", "watch")
	return cmd
}

const watchInterval = time.Second

// watchStatus shows the status until ctx is done. It continues when the node does not respond,
// because the user is watching for exactly these outages.
func watchStatus(ctx context.Context, o *options, c *client.Client) error {
	screen := !o.json() && isTerminal(o.out)
	for {
		s, err := o.status(ctx, c)
		if ctx.Err() != nil {
			return nil
		}
		if screen {
			fmt.Fprint(o.out, "\x1b[H\x1b[2J")
		}
		switch {
		case err != nil && screen:
			fmt.Fprintln(o.out, o.painter().paint(bad, err.Error()))
		case err != nil:
			fmt.Fprintln(o.errOut, "holdfast:", err)
		default:
			if err := o.print(s, func() error { return printStatus(o, s) }); err != nil {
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

func printStatus(o *options, s api.Status) error {
	p := o.painter()
	fmt.Fprintln(o.out, p.paint(verdictStyle(s.Verdict.Severity), s.Verdict.String()))
	for i := range s.Alerts {
		a := &s.Alerts[i]
		fmt.Fprintln(o.out, p.paint(verdictStyle(a.Severity), "  ! ")+a.String())
	}
	if i := slices.IndexFunc(s.Alerts, func(a api.Alert) bool { return a.Detail != "" && !a.NamesCause }); i >= 0 {
		a := &s.Alerts[i]
		fmt.Fprintf(o.out, "  For details, run `holdfast explain %s`.\n", cmp.Or(a.Volume, a.Group, a.Node, cmp.Or(a.Affects...), s.Node))
	}
	for i := range s.Volumes {
		if v := &s.Volumes[i]; v.Datasets != nil && v.Datasets.CopyingFrom != "" {
			fmt.Fprintf(o.out, "  Volume %s is copying from %s.\n", v.Name, api.Printable(v.Datasets.CopyingFrom))
		}
	}
	if len(s.Volumes) > 0 {
		fmt.Fprintln(o.out)
		t := newTable("VOLUME", "STATE", "LED BY", "ADDRESS", "COPIES", "USED", "CLIENTS", "ENCRYPTED")
		for _, v := range s.Volumes {
			t.row(v.Name, safetyCell(v), leaderText(v), addressesText(&v), copiesText(v, s.Quorum.Pair), usedText(v), clientsText(v), encryptedText(&v))
		}
		if err := t.print(o.out, p); err != nil {
			return err
		}
	}
	for i := range s.Volumes {
		for _, text := range offsiteSummary(&s.Volumes[i]) {
			fmt.Fprintln(o.out, text)
		}
		if v := &s.Volumes[i]; v.Durability != "" {
			fmt.Fprintf(o.out, "Volume %s has durability %s.\n", v.Name, durabilityText(v))
		}
		if text := scrubSummary(&s.Volumes[i]); text != "" {
			fmt.Fprintln(o.out, text)
		}
	}
	if len(s.Groups) > 0 {
		fmt.Fprintln(o.out)
		t := newTable(groupColumns...)
		for _, g := range s.Groups {
			t.row(groupCells(g)...)
		}
		if err := errors.Join(t.print(o.out, p), printDRBD(o, s.Groups)); err != nil {
			return err
		}
	}
	fmt.Fprintln(o.out)
	if err := printNodes(o, s); err != nil {
		return err
	}
	if err := printDisks(o, s); err != nil {
		return err
	}
	if s.Upgrade != nil {
		fmt.Fprintf(o.out, "\n%s\n", upgradeText(s.Upgrade))
	}
	if s.Tolerance != nil {
		fmt.Fprintf(o.out, "\n%s\n", toleranceText(s.Tolerance))
	}
	leads := s.ClusterLeader
	if leads == "" {
		leads = p.paint(bad, "no node")
	}
	_, err := fmt.Fprintf(o.out, "\ncluster %s, version %d, configuration %d, led by %s%s\nreported by node %s, up %s\n",
		s.Cluster, s.ClusterVersion, s.Revision, leads, votesText(p, &s.Quorum), s.Node, durationText(time.Since(s.Started)))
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
func scrubSummary(v *api.VolumeStatus) string {
	if len(v.Scrubs) == 0 {
		return ""
	}
	oldest := slices.MinFunc(v.Scrubs, func(a, b api.ScrubStatus) int { return a.Finished.Compare(b.Finished) })
	text := "last scrub of " + v.Name + ": " + durationText(time.Since(oldest.Finished)) + " ago"
	if oldest.Finished.IsZero() {
		text = "last scrub of " + v.Name + ": not finished on " + oldest.Node
	}
	var repaired []string
	for _, s := range v.Scrubs {
		if s.RepairedBytes > 0 {
			repaired = append(repaired, humanize.IBytes(s.RepairedBytes)+" on "+s.Node)
		}
	}
	if len(repaired) == 0 {
		return text + "; nothing was repaired"
	}
	return text + "; repaired so far: " + api.List(repaired)
}

// addressesText lists the addresses at which clients mount a volume.
func addressesText(v *api.VolumeStatus) string {
	return strings.Join(namesOf(v.Addresses, func(a api.AddressStatus) string { return a.Address }), " ")
}

// votesText describes the voters of the cluster's Raft group.
func votesText(p painter, g *api.Quorum) string {
	if len(g.Voters) == 0 {
		return "" // the cluster is being created
	}
	var names, silent []string
	for _, v := range g.Voters {
		names = append(names, v.Node)
		if v.State == api.NodeSilent {
			silent = append(silent, v.Node)
		}
	}
	here := len(names) - len(silent)
	text := fmt.Sprintf("; voters: %s", api.List(names))
	switch {
	case len(names) == 1:
		text = fmt.Sprintf("; %s is the only voter", names[0])
	case g.Pair:
		text += ", either of which continues alone after fencing the other"
	case len(silent) == 0:
		text += fmt.Sprintf(", %d needed and all are up", g.Majority)
	case here == 1:
		text += ", " + p.paint(bad, fmt.Sprintf("%d needed and 1 is up", g.Majority))
	case here < g.Majority:
		text += ", " + p.paint(bad, fmt.Sprintf("%d needed and %d are up", g.Majority, here))
	default:
		text += ", " + p.paint(warn, fmt.Sprintf("%d needed and %d are up", g.Majority, here))
	}
	if g.Changing {
		text += "; membership is changing"
	}
	return text
}

func safetyCell(v api.VolumeStatus) cell {
	switch {
	case v.Down:
		return cell{string(api.SafetyDown), bad}
	case v.OneCopy:
		return cell{"one copy", bad}
	case v.Safety == api.SafetyFull && !v.Serving && v.Role == "leader":
		return cell{"taking over", warn}
	case v.Space.Full:
		return cell{string(v.Safety) + ", full", bad}
	case v.Safety == api.SafetyFull:
		return cell{string(v.Safety), good}
	case v.Safety == api.SafetyReduced:
		return cell{string(v.Safety), warn}
	}
	return cell{string(v.Safety), bad}
}

func leaderText(v api.VolumeStatus) string {
	if v.Leader == "" {
		return "-"
	}
	return v.Leader
}

// copiesText shows how many replicas are in sync and the state of the others.
func copiesText(v api.VolumeStatus, pair bool) string {
	if v.Group != "" {
		return "on group " + v.Group
	}
	if len(v.Replicas) == 0 {
		return strings.Join(v.Members, " ")
	}
	insync, votes, notes := 0, "", []string{}
	for _, r := range v.Replicas {
		switch {
		case r.Witness && r.Active:
			votes = " and a witness"
		case r.Witness:
			notes = append(notes, "witness "+r.Node+" is not responding")
		case slices.ContainsFunc(v.Faults, func(f api.Fault) bool { return f.Kind == api.FaultDamaged && f.Node == r.Node }):
			notes = append(notes, r.Node+" is damaged")
		case r.InSync && r.Active:
			insync++
		default:
			notes = append(notes, r.Node+" "+replicaState(&v, r))
		}
	}
	if v.Copies > 0 && insync > v.Copies {
		notes = append(notes, "extra copies are yet to be removed")
	}
	if pair {
		v.Copies = min(v.Copies, 2) // a pair is complete without a third replica
	}
	text := fmt.Sprintf("%d of %d%s", insync, v.Copies, votes)
	if len(notes) > 0 {
		text += ": " + strings.Join(notes, ", ")
	}
	return text
}

// replicaState describes the state of a replica.
func replicaState(v *api.VolumeStatus, r api.ReplicaStatus) string {
	var text string
	switch {
	case v.FaultAt(api.FaultAhead, r.Node) != nil:
		return "has data that the others are missing"
	case !r.Active:
		return "is not responding"
	case r.FullCopy:
		text = "is receiving a copy, " + humanize.IBytes(uint64(max(r.SentBytes, 0))) + " so far"
		if r.MissingBytes > 0 {
			text += ", " + humanize.IBytes(r.MissingBytes) + " to go"
		}
	case r.Witness:
		return "votes"
	case r.InSync && !r.Learner:
		return "in sync"
	default:
		text = fmt.Sprintf("is catching up, %d behind", r.Lag)
	}
	if r.Rate > 0 {
		text += ", " + humanize.IBytes(uint64(r.Rate)) + "/s"
	}
	if r.Remaining > 0 {
		text += ", " + durationText(time.Duration(r.Remaining*float64(time.Second))) + " left"
	}
	return text
}

func usedText(v api.VolumeStatus) string {
	if v.SizeBytes == 0 {
		return humanize.IBytes(v.UsedBytes)
	}
	return humanize.IBytes(v.UsedBytes) + " of " + humanize.IBytes(v.SizeBytes)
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

func clientsText(v api.VolumeStatus) string {
	if v.Leader == "" {
		return "-"
	}
	return fmt.Sprint(len(v.Clients))
}

func printNodes(o *options, s api.Status) error {
	leads := map[string][]string{}
	for _, v := range s.Volumes {
		leads[v.Leader] = append(leads[v.Leader], v.Name)
	}
	for _, g := range s.Groups {
		leads[g.Node] = append(leads[g.Node], g.Name)
	}
	t := newTable("NODE", "ROLE", "STATE", "ADDRESS", "ZONE", "RELEASE", "LEADS")
	for _, n := range s.Nodes {
		t.row(n.Name, n.Role, nodeCell(n), n.Peer, n.Zone, n.Release, strings.Join(leads[n.Name], " "))
	}
	return t.print(o.out, o.painter())
}

// printDisks lists the disks of all nodes, unless they have only their data directories.
func printDisks(o *options, s api.Status) error {
	if !slices.ContainsFunc(s.Nodes, func(n api.NodeStatus) bool { return len(n.Disks) > 1 }) {
		return nil
	}
	t := newTable("NODE", "DISK", "STATE", "FREE", "SIZE", "ENCRYPTED", "DIRECTORY", "VOLUMES")
	for _, n := range s.Nodes {
		for _, d := range n.Disks {
			var volumes []string
			for _, v := range s.Volumes {
				if v.Group == "" && v.Disk == d.Name && slices.Contains(v.Members, n.Name) {
					volumes = append(volumes, v.Name)
				}
			}
			state, free, size := cell{"ok", good}, humanize.IBytes(d.FreeBytes), humanize.IBytes(d.TotalBytes)
			if d.Failed {
				state = cell{"FAILED", bad}
				free = "-"
				size = "-"
			}
			t.row(n.Name, cmp.Or(d.Name, "(default)"), state, free, size, cmp.Or(d.Encrypted, "-"), d.Path, strings.Join(volumes, " "))
		}
	}
	fmt.Fprintln(o.out)
	return t.print(o.out, o.painter())
}

func nodeCell(n api.NodeStatus) cell {
	c := cell{"up", good}
	switch n.State {
	case api.NodeSilent:
		c = cell{"NOT RESPONDING", bad}
	case api.NodeRefuses:
		c = cell{"REJECTS CERTIFICATE", bad}
	case api.NodeExpired:
		c = cell{"CERTIFICATE EXPIRED", bad}
	case api.NodeUnknown:
		c = cell{"not queried yet", plain}
	}
	if n.Standby {
		c.text += ", standby"
	}
	if n.Leaving {
		c.text += ", being removed"
	}
	if n.Standby || n.Leaving {
		if c.style == good {
			c.style = warn
		}
	}
	return c
}
