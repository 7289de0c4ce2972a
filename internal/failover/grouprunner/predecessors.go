package grouprunner

import (
	"context"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/prometheus/procfs"

	"holdfast/client/api"
	"holdfast/internal/cluster/config"
)

// predecessor is a program whose work Holdfast takes over.
type predecessor struct {
	name, unit string
	// process is the name of its process, or "" if there is none.
	process string
	// isNFSServer means that it competes with volumes, rather than with failover groups.
	isNFSServer bool
}

var predecessors = []predecessor{
	{name: "Pacemaker", unit: "pacemaker", process: "pacemakerd"},
	{name: "Heartbeat", unit: "heartbeat", process: "heartbeat"},
	{name: "drbd-reactor", unit: "drbd-reactor", process: "drbd-reactor"},
	{name: "The kernel's NFS server", unit: "nfs-server", isNFSServer: true},
	{name: "NFS-Ganesha", unit: "nfs-ganesha", process: "ganesha.nfsd", isNFSServer: true},
}

// UnitsOf returns the systemd units of the program that a finding asks to stop, or "" for any other
// finding.
func UnitsOf(finding *api.Finding) string {
	for _, rival := range predecessors {
		if finding.Name == rival.name && finding.Status == api.FindingPending {
			// Pacemaker is stopped together with Corosync, on which it runs.
			return strings.Replace(rival.unit, "pacemaker", "pacemaker corosync", 1)
		}
	}
	return ""
}

// FoundRunning is the text of a finding about a predecessor that is running now.
const FoundRunning = "It is running."

// Predecessors runs only the part of an inspection that looks for competing cluster managers and
// NFS servers.
func Predecessors(ctx context.Context, spec *config.Spec) []api.Finding {
	in := &inspection{ctx: ctx}
	in.checkPredecessors(spec)
	return in.findings
}

// checkPredecessors finds the programs that would compete for what the specification names, now or
// after the next boot.
func (in *inspection) checkPredecessors(spec *config.Spec) {
	running := processNames()
	for _, rival := range predecessors {
		competes := len(spec.Groups) > 0
		if rival.isNFSServer {
			competes = len(spec.Volumes) > 0
		}
		if !competes {
			continue
		}

		in.findingID = "old-manager"
		in.findingName = rival.name
		if rival.isNFSServer {
			in.findingID = FindingOldServer
		}

		advice := "Run `systemctl disable --now " + rival.unit + "`."
		enabled, _ := in.output("systemctl", "is-enabled", rival.unit+".service")
		runsAsProcess := slices.Contains(running, rival.process)
		runsInKernel := rival.process == "" && kernelServerRuns()
		switch {
		case runsAsProcess || runsInKernel:
			in.add(api.FindingPending, advice, FoundRunning)
		case enabled == "enabled":
			in.add(api.FindingPending, advice, "It starts at boot.")
		}
	}
}

// processNames returns the names of the processes in this network namespace. A container's server
// does not compete with the machine's.
func processNames() []string {
	all, _ := procfs.AllProcs()
	ownNetwork, _ := os.Readlink("/proc/self/ns/net")

	var names []string
	for _, process := range all {
		name, err := process.Comm()
		network, _ := os.Readlink("/proc/" + strconv.Itoa(process.PID) + "/ns/net")
		otherNetwork := network != "" && network != ownNetwork
		if err == nil && name != "" && !otherNetwork {
			names = append(names, name)
		}
	}
	return names
}

func kernelServerRuns() bool {
	threads, err := os.ReadFile("/proc/fs/nfsd/threads")
	return err == nil && strings.TrimSpace(string(threads)) != "0"
}
