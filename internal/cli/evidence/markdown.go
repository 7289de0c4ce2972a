package evidence

import (
	"cmp"
	"fmt"
	"strconv"
	"strings"
	"time"

	"holdfast/internal/cli/loadgen"
)

// unknown stands for a fact that is missing.
const unknown = "?"

// The sentences for the outcomes.
var (
	speedSentences = map[Word]string{
		Passed:    "The measurement is complete.",
		Failed:    "**The measurement failed**, because a request got an error or no answer.",
		NoSpace:   "**The measurement failed**, because the export has too little free space.",
		WrongData: "**The measurement failed**, because a read returned other data than was written.",
	}
	drillSentences = map[Word]string{
		Passed:     "The drill passed: the client lost neither a write nor its lock.",
		Failed:     "**The drill failed.** The command printed the reasons, which may contain names.",
		NotStarted: "**The drill could not take place.** The command printed the reason, which may contain names.",
		SingleCopy: "There was no drill, because only one node can serve the volume.",
	}
)

// Markdown returns the report as a page for people.
func (r *Report) Markdown() string {
	out := new(page)
	r.writeSummary(out)
	r.writeSpeed(out)
	r.writeMoves(out)
	r.writeFailovers(out)
	r.writeCluster(out)
	r.writeNodes(out)
	return out.String()
}

func (r *Report) writeSummary(out *page) {
	out.linef("# Holdfast drill report\n")
	out.linef("- %s", speedSentences[r.SpeedOutcome])
	out.linef("- %s", drillSentences[r.DrillOutcome])
	for _, node := range r.Nodes {
		if !node.Answered {
			out.linef("- **Node %d did not answer.**", node.Number)
		}
	}

	switch r.Client.Node {
	case 0:
		out.linef("- The command ran on a client, not on a node.")
	case r.Cluster.Leader:
		out.linef("- The command ran on node %d, the leader, so the measurement had no network between "+
			"client and server.", r.Client.Node)
	default:
		out.linef("- The command ran on node %d, not on a separate client.", r.Client.Node)
	}
}

func (r *Report) writeSpeed(out *page) {
	row := func(name string, inFlight int, timing loadgen.Timing, unit string) {
		if timing.Count == 0 {
			out.row(name, strconv.Itoa(inFlight), "not measured", "", "", "", "")
			return
		}
		out.row(name, strconv.Itoa(inFlight), fmt.Sprintf("%.0f%s", timing.PerSecond(), unit),
			milliseconds(timing.Median), milliseconds(timing.P99), milliseconds(timing.Max), strconv.Itoa(timing.Count))
	}

	out.linef("\n## Speed\n")
	out.header("operation", "in flight", "rate", "median", "p99", "max", "count")
	row("trivial request (GETATTR)", 1, r.Speed.GetAttr, "/s")
	row("create a 4 KiB file", 1, r.Speed.Create, "/s")
	row("write 4 KiB", 1, r.Speed.Write, "/s")
	row("write 4 KiB", loadgen.SmallInFlight, r.Speed.ConcurrentWrite, "/s")
	row("write 1 MiB sequentially", loadgen.LargeInFlight, r.Speed.SequentialWrite, " MiB/s")
	row("read 1 MiB sequentially", loadgen.LargeInFlight, r.Speed.SequentialRead, " MiB/s")

	out.linef("\nThe client is Holdfast's own, with NFSv4.1 on one connection, no cache, and incompressible data.")
	out.linef("Each write is committed before its reply (FILE_SYNC), with durability `%s`.", r.Cluster.Durability)
	if r.Speed.SequentialRead.Count > 0 {
		out.linef("The reads probably came from the leader's memory.")
	}
}

func (r *Report) writeMoves(out *page) {
	if len(r.Moves) == 0 {
		return
	}

	out.linef("\n## Drill\n")
	out.linef("The client made %d writes while the volume was moved on request.\n", r.DrillWrites)
	out.header("from", "to", "the client waited")
	for _, move := range r.Moves {
		out.row(nodeText(move.From), nodeText(move.To), fmt.Sprintf("%.0f ms", move.OutageMS))
	}
}

func (r *Report) writeFailovers(out *page) {
	out.linef("\n## Recent unplanned failovers\n")
	if !r.FailoversKnown {
		out.linef("**The failover reports could not be read.**")
		return
	}
	if len(r.Failovers) == 0 {
		out.linef("The cluster has no record of any for this volume.")
		return
	}

	out.header("when", "what happened", "outage", "longest wait of a client", "phases")
	for _, failover := range r.Failovers {
		kind := nodeText(failover.To) + " took over from " + nodeText(failover.From)
		if failover.Resumed {
			kind = nodeText(failover.To) + " resumed"
		}

		outage := milliseconds(failover.Outage)
		if failover.AtLeast || failover.Unfinished {
			outage = "at least " + outage
		}

		var phases []string
		for _, phase := range failover.Phases {
			phases = append(phases, fmt.Sprintf("%s %.0f ms", phase.Name, phase.Took.Seconds()*1000))
		}
		out.row(ageText(failover.Age), kind, outage, milliseconds(failover.LongestWait), strings.Join(phases, ", "))
	}
}

func (r *Report) writeCluster(out *page) {
	cluster := &r.Cluster
	out.linef("\n## Cluster\n")
	out.linef("- Nodes: %d. Volumes: %d. Time between heartbeats: %s.",
		len(r.Nodes), cluster.Volumes, milliseconds(cluster.Tick))
	if cluster.Pair {
		out.linef("- The nodes are a pair with fencing.")
	}

	if cluster.OnGroup {
		out.linef("- The volume is on a failover group's storage, which was not examined.")
	} else {
		out.linef("- Copies of the volume: %d.", cluster.Servers)
	}
	out.linef("- Leader at the start: %s.", nodeText(cluster.Leader))

	var alerts []string
	for _, code := range cluster.Alerts {
		alerts = append(alerts, string(code))
	}
	out.linef("- Alerts at the start: %s.", cmp.Or(strings.Join(alerts, ", "), "none"))
	out.linef("- Client: Holdfast %s on %s/%s. Cores: %d.",
		r.Client.Release, r.Client.System, r.Client.Architecture, r.Client.Cores)
}

func (r *Report) writeNodes(out *page) {
	out.linef("\n## Nodes\n")
	out.header("node", "role", "release", "CPU", "memory", "Linux", "disk", "round trips", "doctor")
	for _, node := range r.Nodes {
		memory := unknown
		if node.MemoryBytes > 0 {
			memory = fmt.Sprintf("%.1f GiB", float64(node.MemoryBytes)/(1<<30))
		}

		disk := node.Disk.text()
		if node.FastPart != nil {
			disk += "; fast part: " + node.FastPart.text()
		}

		var trips []string
		for _, trip := range node.RoundTrips {
			trips = append(trips, milliseconds(trip.Took)+" to "+nodeText(trip.To))
		}
		out.row(strconv.Itoa(node.Number), node.roleText(), node.Release.text(), node.cpuText(), memory,
			node.Kernel.text(), disk, strings.Join(trips, ", "), node.checksText())
	}

	out.linef("\nThe last column names checks of the machine, which `holdfast doctor` on that node explains.")
	if strings.Contains(out.String(), unknown) {
		out.linef("A question mark stands for an unknown fact. Nodes of release 1.0 do not report their hardware.")
	}
}

func (n *Node) roleText() string {
	text := n.Role.text()
	if n.Zone > 0 {
		text += fmt.Sprintf(", zone %d", n.Zone)
	}
	if !n.Member {
		text += ", not used by the volume"
	}
	return text
}

func (n *Node) cpuText() string {
	if n.Cores == 0 {
		return unknown
	}

	text := fmt.Sprintf("%d x %s", n.Cores, n.Architecture)
	if n.CPULimit > 0 {
		text += fmt.Sprintf(", limited to %.3g", n.CPULimit)
	}
	return text
}

// checkTitles replaces the IDs of checks that a reader would misunderstand.
var checkTitles = map[Word]Word{
	"files":   "limit on open files",
	"servers": "other NFS servers",
	"self":    "own address",
	"peers":   "links to other nodes",
}

// checksText counts the checks that passed, and lists the ones that need attention.
func (n *Node) checksText() string {
	if !n.Answered {
		return "no answer"
	}

	passed := 0
	complaints := ""
	for _, check := range n.Checks {
		if check.Status == "ok" {
			passed++
		} else if check.Status != "skipped" {
			complaints += fmt.Sprintf(", %s: %s", cmp.Or(checkTitles[check.ID], check.ID), check.Status)
		}
	}
	return fmt.Sprintf("%d passed%s", passed, complaints)
}

func (d Disk) text() string {
	if d == (Disk{}) {
		return unknown
	}
	return fmt.Sprintf("%s on %s, flush %s", d.Filesystem.text(), d.Kind.text(), milliseconds(d.Flush))
}

func (w Word) text() string { return cmp.Or(string(w), unknown) }

func nodeText(number int) string {
	if number == 0 {
		return "an unknown node"
	}
	return fmt.Sprintf("node %d", number)
}

// milliseconds formats all times in one unit, so that they are easy to compare.
func milliseconds(d time.Duration) string {
	switch {
	case d == 0:
		return unknown
	case d < 10*time.Millisecond:
		return fmt.Sprintf("%.2f ms", d.Seconds()*1000)
	}
	return fmt.Sprintf("%.0f ms", d.Seconds()*1000)
}

func ageText(age time.Duration) string {
	switch {
	case age < 2*time.Hour:
		return fmt.Sprintf("%.0f min ago", age.Minutes())
	case age < 48*time.Hour:
		return fmt.Sprintf("%.0f hours ago", age.Hours())
	}
	return fmt.Sprintf("%.0f days ago", age.Hours()/24)
}

// page builds Markdown.
type page struct{ strings.Builder }

func (p *page) linef(format string, args ...any) { fmt.Fprintf(p, format+"\n", args...) }

func (p *page) row(cells ...string) { p.linef("| %s |", strings.Join(cells, " | ")) }

func (p *page) header(cells ...string) {
	p.row(cells...)
	p.linef("|%s", strings.Repeat(" --- |", len(cells)))
}
