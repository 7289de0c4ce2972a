package grouprunner

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"holdfast/client/api"
	"holdfast/internal/base/platform"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster/config"
	"holdfast/internal/failover"
	"holdfast/internal/network/address"
)

// The IDs of some findings. Findings about a resource have its kind as their ID.
const (
	FindingOldServer = "old-server" // another NFS server is in the way
	FindingWatchdog  = "watchdog"
)

// programTimeout limits each program that an inspection runs.
const programTimeout = 20 * time.Second

// Inspector finds out what this machine lacks for a configuration. It changes nothing, and runs no
// command that the configuration contains.
type Inspector struct {
	// FenceAgents is the directory of the fence agents, and Watchdog is the watchdog device. An
	// empty Watchdog is not checked.
	FenceAgents, Watchdog string
}

// inspection is one run of an Inspector.
type inspection struct {
	ctx                    context.Context
	host                   *address.Host
	findingID, findingName string // of the findings that are added
	findings               []api.Finding
}

// add records a finding about the subject in in.findingID and in.findingName, unless it is a
// duplicate. advice may be empty.
func (in *inspection) add(status api.FindingStatus, advice, format string, args ...any) {
	finding := api.Finding{
		ID:     in.findingID,
		Name:   in.findingName,
		Status: status,
		Found:  fmt.Sprintf(format, args...),
		Advice: advice,
	}
	if !slices.Contains(in.findings, finding) {
		in.findings = append(in.findings, finding)
	}
}

// output runs a program and returns its output without surrounding space.
func (in *inspection) output(name string, args ...string) (string, error) {
	out, err := withTimeout(in.ctx, programTimeout, func(ctx context.Context) ([]byte, error) {
		return output(ctx, agentEnv, name, args...)
	})
	return string(bytes.TrimSpace(out)), err
}

// Inspect returns everything that is not in order. The specification must be valid.
func (i Inspector) Inspect(ctx context.Context, job *failover.Inspection) []api.Finding {
	in := &inspection{ctx: ctx, host: address.NewHost(platform.OS, slog.New(slog.DiscardHandler))}
	defer in.host.Close()

	needsWatchdog := in.checkGroups(job)
	in.checkVolumeAddresses(job)
	fenced := in.checkFences(job, i.FenceAgents)
	if needsWatchdog && !fenced && i.Watchdog != "" {
		in.checkWatchdog(i.Watchdog)
	}
	in.checkPredecessors(&job.Spec)
	return in.findings
}

// checkGroups checks the groups that the machine may run, and reports whether any needs a watchdog.
func (in *inspection) checkGroups(job *failover.Inspection) (needsWatchdog bool) {
	for i := range job.Spec.Groups {
		spec := &job.Spec.Groups[i]
		if job.Node != "" && !spec.Allows(job.Node) {
			continue
		}

		in.checkGroup(spec)
		if spec.Storage != config.StorageShared && !spec.MayRunTwice {
			needsWatchdog = true
		}
	}
	return needsWatchdog
}

// checkVolumeAddresses checks the addresses of the volumes that the machine may serve, and their
// agents.
func (in *inspection) checkVolumeAddresses(job *failover.Inspection) {
	for i := range job.Spec.Volumes {
		volume := &job.Spec.Volumes[i]
		groupSpec := job.Spec.Group(volume.Group)
		mayServe := job.Node == "" || groupSpec == nil || groupSpec.Allows(job.Node)
		if !mayServe {
			continue
		}

		in.findingID = "address"
		in.findingName = "volume " + volume.Name
		for _, floating := range volume.FloatingMounts() {
			in.checkAddress(floating.Prefix, floating.Device, api.FindingPending)
		}
		if volume.Address.Agent != "" {
			in.checkAgent(volume.Address.Agent, volume.Address.With)
		}
	}
}

// checkFences checks the fencing devices that the machine must operate, and reports whether the
// machine itself has a device that powers it off.
func (in *inspection) checkFences(job *failover.Inspection, agentDir string) (fenced bool) {
	for _, node := range job.Spec.Nodes {
		in.findingID = "fence"
		in.findingName = "fencing device of node " + node.Name

		// A machine uses its own node's entry to reach a shared disk, and the other nodes' entries
		// to power those nodes off. A machine without a node name may become any node, so each
		// entry is checked in both roles.
		own := job.Node == "" || node.Name == job.Node
		switch {
		case node.Fence.Disk() != "" && own:
			in.checkReservation(node.Fence.Disk())
		case node.Fence.PowersOff():
			fenced = fenced || own
			if node.Name != job.Node {
				in.checkInstalled(filepath.Join(agentDir, node.Fence.Agent), fencePackage(node.Fence.Agent))
			}
		}
	}
	return fenced
}

// checkInstalled reports whether a program is installed, and adds a finding if it is not. pkg is
// the package that the finding advises to install.
func (in *inspection) checkInstalled(program, pkg string) bool {
	_, err := exec.LookPath(program)
	if err != nil {
		in.add(api.FindingProblem, "Install it; its package is usually "+pkg+".", "%s is not installed.", program)
	}
	return err == nil
}

// checkGroup checks each resource of a group.
func (in *inspection) checkGroup(spec *config.GroupSpec) {
	for i := range spec.Resources {
		res := &spec.Resources[i]
		in.findingID = res.Kinds()[0]
		in.findingName = fmt.Sprintf("group %s, %s", spec.Name, spec.ResourceName(i))

		switch {
		case res.OCF != "":
			in.checkAgent(res.OCF, res.With)
		case res.DRBD != "":
			in.checkDRBD(res.DRBD)
		case res.Systemd != "":
			in.checkUnit(res.Systemd)
		case res.Exec != config.ExecResource{}:
			in.checkCommands(res.Exec, spec.Resources[:i])
		case res.Mount != config.MountResource{}:
			in.checkMount(res.Mount, spec.Resources[:i])
		case res.Reservation != "":
			in.checkReservation(res.Reservation)
		case res.LVM != "":
			in.checkLVM(res.LVM)
		case res.Volumes != "":
			// A missing directory is fine, because the group creates it when it starts.
			if _, err := checkVolumesDir(res.Volumes); err != nil && !errors.Is(err, os.ErrNotExist) {
				in.add(api.FindingProblem, "", "%v.", err)
			}
		case res.Address != config.Prefix{}:
			in.checkAddress(netip.Prefix(res.Address), res.Device, api.FindingOK)
		}
	}
}

// checkAgent checks a resource agent and its parameters. name has the form PROVIDER:KIND, and with
// holds the parameters as NAME=VALUE.
func (in *inspection) checkAgent(name string, with []string) {
	provider, kind, _ := strings.Cut(name, ":")
	// The agent is only asked for its metadata, so it needs neither state nor parameters.
	ocf := newAgent(programTracker{stateDir: "/nonexistent"}, provider, kind, "inspection", nil)
	if !in.checkInstalled(ocf.path, agentPackage(provider)) {
		return
	}

	meta, err := withTimeout(in.ctx, programTimeout, ocf.metadata)
	if err != nil {
		return // the agent may work nonetheless
	}

	given := map[string]bool{}
	for _, parameter := range with {
		name, _, _ := strings.Cut(parameter, "=")
		given[name] = true
	}
	for _, parameter := range meta.Parameters {
		required := parameter.Required == "1" && parameter.Content.Default == ""
		if required && !given[parameter.Name] {
			in.add(api.FindingWarning, "Add it to `with`.", "The agent describes its parameter %s as required.",
				parameter.Name)
		}
	}
}

// fencePackage returns the package that usually provides a fence agent.
func fencePackage(agent string) string {
	if agent == "fence_holdfast_aws" {
		return "holdfast-aws"
	}
	return "fence-agents"
}

// agentPackage returns the package that usually has a provider's resource agents.
func agentPackage(provider string) string {
	switch provider {
	case "linbit":
		return "drbd-utils"
	case "holdfast":
		return "holdfast-aws"
	}
	return "resource-agents"
}

func agentPath(provider, kind string) string {
	return filepath.Join(ocfRoot, "resource.d", provider, kind)
}

// checkDRBD checks that DRBD is installed, knows the resource, and will consult the cluster.
func (in *inspection) checkDRBD(name string) {
	if !in.checkInstalled("drbdadm", "drbd-utils") {
		return
	}
	if !in.checkInstalled(agentPath("linbit", "drbd"), "drbd-utils") {
		return
	}
	// DRBD's agent uses this package's library.
	in.checkInstalled(agentPath("heartbeat", "Filesystem"), "resource-agents")

	text, err := in.output("drbdadm", "dump", name)
	switch {
	case err != nil:
		in.add(api.FindingProblem, "Check the name, and the files in /etc/drbd.d.",
			"DRBD does not know the resource: %v.", err)
	case !hasFencing(text):
		in.add(api.FindingProblem, "Add `disk { fencing resource-and-stonith; }` (with DRBD 9: "+
			"`net`) and `handlers { fence-peer \"/usr/bin/holdfast group fence-peer\"; }` to its configuration.",
			"DRBD would continue without its peer, and those writes could be lost.")
	}
}

// checkUnit checks that systemd can load a unit, and does not start it at boot.
func (in *inspection) checkUnit(name string) {
	out, err := in.output("systemctl", "show", "--property=LoadState", "--property=UnitFileState", "--", name)
	properties := strings.Fields(out)
	switch {
	case err != nil:
		in.add(api.FindingProblem, "", "systemd cannot be asked about the unit: %v.", err)
	case !slices.Contains(properties, "LoadState=loaded"):
		in.add(api.FindingProblem, "Install or unmask the unit, and run `systemctl daemon-reload`.",
			"systemd cannot load the unit.")
	case slices.Contains(properties, "UnitFileState=enabled"):
		in.add(api.FindingWarning, "Run `systemctl disable "+name+"`.",
			"The unit starts at boot, also while another node has the group.")
	}
}

// checkCommands checks the programs of an exec resource. before are the resources that start
// earlier.
func (in *inspection) checkCommands(res config.ExecResource, before []config.GroupResource) {
	for _, line := range []string{res.Start, res.Stop, res.Check} {
		program, _, _ := strings.Cut(strings.TrimSpace(line), " ")
		mounted := slices.ContainsFunc(before, func(earlier config.GroupResource) bool {
			return earlier.Mount.At != "" && strings.HasPrefix(program, earlier.Mount.At+"/")
		})
		needsShell := !filepath.IsAbs(program) || strings.ContainsAny(program, "$`'\"*?;&|<>(\\\n\t")
		if needsShell || mounted {
			continue // only the shell or the group's storage can tell
		}

		if _, err := exec.LookPath(program); err != nil {
			in.add(api.FindingProblem, "Copy it to this machine, and make it executable.",
				"%s is not an executable file.", program)
		}
	}
}

// checkMount checks that a file system is not mounted at boot, and that its device will exist.
// before are the resources that start earlier.
func (in *inspection) checkMount(spec config.MountResource, before []config.GroupResource) {
	in.checkInstalled(agentPath("heartbeat", "Filesystem"), "resource-agents")
	if fstab, err := os.ReadFile("/etc/fstab"); err == nil && mountsAtBoot(string(fstab), spec.At) {
		in.add(api.FindingProblem, "Remove that line, or add the option noauto.",
			"/etc/fstab mounts %s at boot, also while another node has the group.", spec.At)
	}

	// UUID=X and LABEL=X stand for the links in /dev/disk/by-uuid and /dev/disk/by-label.
	device := spec.Device
	for _, tag := range []string{"UUID", "LABEL"} {
		if value, ok := strings.CutPrefix(device, tag+"="); ok {
			device = filepath.Join("/dev/disk/by-"+strings.ToLower(tag), value)
		}
	}
	_, err := os.Stat(device)
	missing := errors.Is(err, os.ErrNotExist) && strings.HasPrefix(device, "/dev/")
	if !missing {
		return
	}

	provides := func(earlier config.GroupResource) bool { return in.mayProvide(&earlier, device) }
	if !slices.ContainsFunc(before, provides) {
		in.add(api.FindingProblem, "Correct the name, or attach the disk to this machine.",
			"%s does not exist, and no earlier resource of the group creates it.", spec.Device)
	}
}

// mountsAtBoot reports whether fstab(5) mounts something at a directory automatically.
func mountsAtBoot(fstab, dir string) bool {
	for line := range strings.Lines(fstab) {
		fields := append(strings.Fields(line), "", "", "", "") // a line may have fewer than four
		if strings.HasPrefix(fields[0], "#") {
			continue
		}

		// The fields are device, mount point, type and options. A space is written as \040.
		mountPoint := filepath.Clean(strings.ReplaceAll(fields[1], `\040`, " "))
		options := strings.Split(fields[3], ",")
		if mountPoint == dir && !slices.Contains(options, "noauto") {
			return true
		}
	}
	return false
}

// mayProvide reports whether starting a resource may create a device.
func (in *inspection) mayProvide(res *config.GroupResource, device string) bool {
	alias := strings.HasPrefix(device, "/dev/disk/") // a link that may lead to any device
	switch {
	case res.DRBD != "":
		devices, _ := in.output("drbdadm", "sh-dev", res.DRBD)
		namedAfterResource := strings.HasPrefix(device+"/", "/dev/drbd/by-res/"+res.DRBD+"/")
		return alias || slices.Contains(strings.Fields(devices), device) || namedAfterResource
	case res.LVM != "":
		devices, _ := in.output("lvs", "--foreign", "--noheadings", "-o", "lv_path,lv_dm_path", res.LVM)
		if alias || slices.Contains(strings.Fields(devices), device) {
			return true
		}

		// A volume group on an earlier resource, such as DRBD, is not visible yet.
		mapperName := strings.TrimPrefix(device, "/dev/mapper/")
		namedAfterGroup := strings.HasPrefix(device, "/dev/"+res.LVM+"/") || inVolumeGroup(mapperName, res.LVM)
		return devices == "" && namedAfterGroup
	}

	// These kinds run arbitrary programs, which may create any device.
	return res.OCF != "" || res.Systemd != "" || res.Exec != config.ExecResource{}
}

// checkReservation checks that a disk supports SCSI persistent reservations.
func (in *inspection) checkReservation(device string) {
	if !in.checkInstalled("sg_persist", "sg3-utils or sg3_utils") {
		return
	}
	if _, err := in.output("sg_persist", "--in", "--read-keys", device); err != nil {
		in.add(api.FindingProblem, "Use a fencing device that powers the machine off, or a witness.",
			"%s has no SCSI reservations: %v.", device, err)
	}
}

// checkLVM checks that LVM is installed, and that both the machine and the volume group have a
// system ID.
func (in *inspection) checkLVM(name string) {
	if !in.checkInstalled("lvm", "lvm2") {
		return
	}
	if !in.checkInstalled(agentPath("heartbeat", "LVM-activate"), "resource-agents") {
		return
	}

	source, _ := in.output("lvmconfig", "global/system_id_source")
	if !strings.Contains(source, "=") || strings.Contains(source, `"none"`) {
		in.add(api.FindingProblem, `Add 'global { system_id_source = "uname" }' to /etc/lvm/lvmlocal.conf.`,
			"This machine has no LVM system ID.")
	}

	id, err := in.output("vgs", "--foreign", "--noheadings", "-o", "systemid", name)
	switch {
	case err != nil:
		in.add(api.FindingWarning, "That is expected only if it is on an earlier resource of the group.",
			"LVM does not find the volume group: %v.", err)
	case id == "":
		in.add(api.FindingPending, "Then run `vgchange --yes --systemid $(uname -n) "+name+"` on one machine.",
			"The volume group has no system ID, so two machines could activate it.")
	}
}

// checkAddress checks that the machine has a working interface for a floating address. The
// parameter present is the status of the finding to add if the machine already has the address.
// With api.FindingOK, no such finding is added.
func (in *inspection) checkAddress(prefix netip.Prefix, device string, present api.FindingStatus) {
	link, _, err := in.host.Interface(prefix, device)
	var noDevice *address.DeviceError
	switch {
	case errors.As(err, &noDevice):
		in.add(api.FindingProblem, "", "%v.", err)
	case err == nil && !link.Up:
		in.add(api.FindingProblem, "Check its cable and switch.", "Interface %s is down or has no carrier.", link.Name)
	}

	assigned, _ := platform.OS.Addrs(nil /* all interfaces */)
	if present != api.FindingOK && address.Has(assigned, prefix.Addr()) {
		advice := fmt.Sprintf("If stopping the old server does not remove it, also run `ip address del %s dev %s`.",
			prefix, link.Name)
		in.add(present, advice, "This machine has the address %s.", prefix.Addr())
	}
}

// checkWatchdog checks a watchdog without opening it, which would arm it.
func (in *inspection) checkWatchdog(path string) {
	in.findingID = FindingWatchdog
	in.findingName = "watchdog"

	const consequence = "Without one, a group fails over only after an administrator confirms that its machine is off."
	if _, err := os.Stat(path); err != nil {
		in.add(api.FindingWarning, "Run `modprobe softdog`, and add softdog to /etc/modules.",
			"There is no %s. %s", path, consequence)
		return
	}

	options, err := strconv.ParseUint(watchdogAttribute(path, "options"), 0, 32)
	lacksMagicClose := err == nil && options&unix.WDIOF_MAGICCLOSE == 0
	switch {
	case watchdogAttribute(path, "dev") == "":
		in.add(api.FindingWarning, "If status says so after the switch, run `modprobe softdog` and give that device "+
			"to `holdfast node run-groups --watchdog`.",
			"The kernel does not describe %s, so it may be unusable. %s", path, consequence)
	case lacksMagicClose && !noWayOut(path):
		in.add(api.FindingWarning,
			"Run `modprobe softdog`, and give that device to `holdfast node run-groups --watchdog`.",
			"%s stops when the process that feeds it dies, so it is unusable. %s", path, consequence)
	case watchdogAttribute(path, "state") == "active":
		in.add(api.FindingWarning, "SBD releases it when it stops. systemd uses it if RuntimeWatchdogSec= is set.",
			"Another program is using %s. %s", path, consequence)
	}
}

// serveInspections answers the node's questions about this machine until ctx is canceled.
func (r *Runner) serveInspections(ctx context.Context) {
	if r.cfg.Inspections == nil {
		return
	}

	var last failover.Inspected
	for ctx.Err() == nil {
		job, err := r.cfg.Inspections(ctx, last)
		if err != nil || job.ID == 0 {
			wait.Pause(ctx, askEvery)
			continue
		}

		last = failover.Inspected{ID: job.ID}
		// Names in the specification become paths and arguments.
		if err := job.Spec.Validate(); err != nil {
			last.Findings = []api.Finding{
				{ID: "inspection", Name: "configuration", Status: api.FindingProblem, Found: err.Error()},
			}
			continue
		}

		inspector := Inspector{FenceAgents: r.cfg.FenceAgents, Watchdog: r.cfg.WatchdogPath}
		if r.watchdogArmed.Load() {
			inspector.Watchdog = "" // this process is using it, so it works
		}
		last.Findings = inspector.Inspect(ctx, &job)
	}
}
