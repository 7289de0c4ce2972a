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
	ctx      context.Context
	host     *address.Host
	id, name string // of the findings that are added
	findings []api.Finding
}

func (in *inspection) add(status api.FindingStatus, advice, format string, args ...any) {
	f := api.Finding{ID: in.id, Name: in.name, Status: status, Found: fmt.Sprintf(format, args...), Advice: advice}
	if !slices.Contains(in.findings, f) {
		in.findings = append(in.findings, f)
	}
}

// output runs a program and returns its output without surrounding space.
func (in *inspection) output(name string, args ...string) (string, error) {
	out, err := withTimeout(in.ctx, programTimeout, func(ctx context.Context) ([]byte, error) { return output(ctx, agentEnv, name, args...) })
	return string(bytes.TrimSpace(out)), err
}

// Inspect returns everything that is not in order. The specification must be valid.
func (i Inspector) Inspect(ctx context.Context, job *failover.Inspection) []api.Finding {
	in := &inspection{ctx: ctx, host: address.NewHost(platform.OS, slog.New(slog.DiscardHandler))}
	defer in.host.Close()
	spec, needsWatchdog := &job.Spec, false
	for j := range spec.Groups {
		if g := &spec.Groups[j]; job.Node == "" || g.Allows(job.Node) {
			in.group(g)
			needsWatchdog = needsWatchdog || (g.Storage != config.StorageShared && !g.MayRunTwice)
		}
	}
	for j := range spec.Volumes {
		v := &spec.Volumes[j]
		if g := spec.Group(v.Group); job.Node == "" || g == nil || g.Allows(job.Node) {
			in.id = "address"
			in.name = "volume " + v.Name
			for _, m := range v.FloatingMounts() {
				in.address(m.Prefix, m.Device, api.FindingPending)
			}
			if v.Address.Agent != "" {
				in.agent(v.Address.Agent, v.Address.With)
			}
		}
	}
	fenced := false
	for _, n := range spec.Nodes {
		in.id = "fence"
		in.name = "fencing device of node " + n.Name
		switch own := job.Node == "" || n.Name == job.Node; {
		case n.Fence.Disk() != "" && own:
			in.reservation(n.Fence.Disk())
		case n.Fence.PowersOff():
			fenced = fenced || own
			if n.Name != job.Node {
				in.installed(filepath.Join(i.FenceAgents, n.Fence.Agent), fencePackage(n.Fence.Agent))
			}
		}
	}
	if needsWatchdog && !fenced && i.Watchdog != "" {
		in.watchdog(i.Watchdog)
	}
	in.predecessors(spec)
	return in.findings
}

// installed reports whether a program is installed, and adds a finding if it is not.
func (in *inspection) installed(program, pkg string) bool {
	_, err := exec.LookPath(program)
	if err != nil {
		in.add(api.FindingProblem, "Install it; its package is usually "+pkg+".", "%s is not installed.", program)
	}
	return err == nil
}

func (in *inspection) group(g *config.GroupSpec) {
	for i := range g.Resources {
		r := &g.Resources[i]
		in.id, in.name = r.Kinds()[0], fmt.Sprintf("group %s, %s", g.Name, g.ResourceName(i))
		switch {
		case r.OCF != "":
			in.agent(r.OCF, r.With)
		case r.DRBD != "":
			in.drbd(r.DRBD)
		case r.Systemd != "":
			in.unit(r.Systemd)
		case r.Exec != config.ExecResource{}:
			in.commands(r.Exec, g.Resources[:i])
		case r.Mount != config.MountResource{}:
			in.mount(r.Mount, g.Resources[:i])
		case r.Reservation != "":
			in.reservation(r.Reservation)
		case r.LVM != "":
			in.lvm(r.LVM)
		case r.Volumes != "":
			if _, err := checkVolumesDir(r.Volumes); err != nil && !errors.Is(err, os.ErrNotExist) {
				in.add(api.FindingProblem, "", "%v.", err)
			}
		case r.Address != config.Prefix{}:
			in.address(netip.Prefix(r.Address), r.Device, api.FindingOK)
		}
	}
}

// agent checks a resource agent and its parameters.
func (in *inspection) agent(name string, with []string) {
	provider, kind, _ := strings.Cut(name, ":")
	a := newAgent(programTracker{state: "/nonexistent"}, provider, kind, "inspection", nil)
	if !in.installed(a.path, agentPackage(provider)) {
		return
	}
	meta, err := withTimeout(in.ctx, programTimeout, a.metadata)
	if err != nil {
		return // the agent may work nonetheless
	}
	given := map[string]bool{}
	for _, p := range with {
		name, _, _ := strings.Cut(p, "=")
		given[name] = true
	}
	for _, p := range meta.Parameters {
		if p.Required == "1" && p.Content.Default == "" && !given[p.Name] {
			in.add(api.FindingWarning, "Add it to `with`.", "The agent describes its parameter %s as required.", p.Name)
		}
	}
}

func fencePackage(agent string) string {
	if agent == "fence_holdfast_aws" {
		return "holdfast-aws"
	}
	return "fence-agents"
}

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

func (in *inspection) drbd(name string) {
	if !in.installed("drbdadm", "drbd-utils") || !in.installed(agentPath("linbit", "drbd"), "drbd-utils") {
		return
	}
	in.installed(agentPath("heartbeat", "Filesystem"), "resource-agents") // DRBD's agent uses that package's library
	text, err := in.output("drbdadm", "dump", name)
	switch {
	case err != nil:
		in.add(api.FindingProblem, "Check the name, and the files in /etc/drbd.d.", "DRBD does not know the resource: %v.", err)
	case !hasFencing(text):
		in.add(api.FindingProblem, "Add `disk { fencing resource-and-stonith; }` (with DRBD 9: `net`) and `handlers { fence-peer \"/usr/bin/holdfast group fence-peer\"; }` to its configuration.",
			"DRBD would continue without its peer, and those writes could be lost.")
	}
}

func (in *inspection) unit(name string) {
	out, err := in.output("systemctl", "show", "--property=LoadState", "--property=UnitFileState", "--", name)
	switch is := strings.Fields(out); {
	case err != nil:
		in.add(api.FindingProblem, "", "systemd cannot be asked about the unit: %v.", err)
	case !slices.Contains(is, "LoadState=loaded"):
		in.add(api.FindingProblem, "Install or unmask the unit, and run `systemctl daemon-reload`.", "systemd cannot load the unit.")
	case slices.Contains(is, "UnitFileState=enabled"):
		in.add(api.FindingWarning, "Run `systemctl disable "+name+"`.", "The unit starts at boot, also while another node has the group.")
	}
}

// commands checks the programs of an exec resource. before are the resources that start earlier.
func (in *inspection) commands(r config.ExecResource, before []config.GroupResource) {
	for _, line := range []string{r.Start, r.Stop, r.Check} {
		program, _, _ := strings.Cut(strings.TrimSpace(line), " ")
		mounted := slices.ContainsFunc(before, func(b config.GroupResource) bool {
			return b.Mount.At != "" && strings.HasPrefix(program, b.Mount.At+"/")
		})
		if !filepath.IsAbs(program) || strings.ContainsAny(program, "$`'\"*?;&|<>(\\\n\t") || mounted {
			continue // only the shell or the group's storage can tell
		}
		if _, err := exec.LookPath(program); err != nil {
			in.add(api.FindingProblem, "Copy it to this machine, and make it executable.", "%s is not an executable file.", program)
		}
	}
}

func (in *inspection) mount(m config.MountResource, before []config.GroupResource) {
	in.installed(agentPath("heartbeat", "Filesystem"), "resource-agents")
	if fstab, err := os.ReadFile("/etc/fstab"); err == nil && mountsAtBoot(string(fstab), m.At) {
		in.add(api.FindingProblem, "Remove that line, or add the option noauto.", "/etc/fstab mounts %s at boot, also while another node has the group.", m.At)
	}
	device := m.Device
	for _, tag := range []string{"UUID", "LABEL"} {
		if value, ok := strings.CutPrefix(device, tag+"="); ok {
			device = filepath.Join("/dev/disk/by-"+strings.ToLower(tag), value)
		}
	}
	if _, err := os.Stat(device); !errors.Is(err, os.ErrNotExist) || !strings.HasPrefix(device, "/dev/") {
		return
	}
	if !slices.ContainsFunc(before, func(b config.GroupResource) bool { return in.mayProvide(&b, device) }) {
		in.add(api.FindingProblem, "Correct the name, or attach the disk to this machine.", "%s does not exist, and no earlier resource of the group creates it.", m.Device)
	}
}

// mountsAtBoot reports whether fstab(5) mounts something at a directory automatically.
func mountsAtBoot(fstab, at string) bool {
	for line := range strings.Lines(fstab) {
		f := append(strings.Fields(line), "", "", "", "")
		if !strings.HasPrefix(f[0], "#") && filepath.Clean(strings.ReplaceAll(f[1], `\040`, " ")) == at && !slices.Contains(strings.Split(f[3], ","), "noauto") {
			return true
		}
	}
	return false
}

// mayProvide reports whether starting a resource may create a device.
func (in *inspection) mayProvide(r *config.GroupResource, device string) bool {
	alias := strings.HasPrefix(device, "/dev/disk/")
	switch {
	case r.DRBD != "":
		devices, _ := in.output("drbdadm", "sh-dev", r.DRBD)
		return alias || slices.Contains(strings.Fields(devices), device) || strings.HasPrefix(device+"/", "/dev/drbd/by-res/"+r.DRBD+"/")
	case r.LVM != "":
		devices, _ := in.output("lvs", "--foreign", "--noheadings", "-o", "lv_path,lv_dm_path", r.LVM)
		// A volume group on an earlier resource, such as DRBD, is not visible yet.
		return alias || slices.Contains(strings.Fields(devices), device) ||
			(devices == "" && (strings.HasPrefix(device, "/dev/"+r.LVM+"/") || inVolumeGroup(strings.TrimPrefix(device, "/dev/mapper/"), r.LVM)))
	}
	return r.OCF != "" || r.Systemd != "" || r.Exec != config.ExecResource{}
}

func (in *inspection) reservation(device string) {
	if !in.installed("sg_persist", "sg3-utils or sg3_utils") {
		return
	}
	if _, err := in.output("sg_persist", "--in", "--read-keys", device); err != nil {
		in.add(api.FindingProblem, "Use a fencing device that powers the machine off, or a witness.", "%s has no SCSI reservations: %v.", device, err)
	}
}

func (in *inspection) lvm(name string) {
	if !in.installed("lvm", "lvm2") || !in.installed(agentPath("heartbeat", "LVM-activate"), "resource-agents") {
		return
	}
	if source, _ := in.output("lvmconfig", "global/system_id_source"); !strings.Contains(source, "=") || strings.Contains(source, `"none"`) {
		in.add(api.FindingProblem, `Add 'global { system_id_source = "uname" }' to /etc/lvm/lvmlocal.conf.`, "This machine has no LVM system ID.")
	}
	switch id, err := in.output("vgs", "--foreign", "--noheadings", "-o", "systemid", name); {
	case err != nil:
		in.add(api.FindingWarning, "That is expected only if it is on an earlier resource of the group.", "LVM does not find the volume group: %v.", err)
	case id == "":
		in.add(api.FindingPending, "Then run `vgchange --yes --systemid $(uname -n) "+name+"` on one machine.", "The volume group has no system ID, so two machines could activate it.")
	}
}

// address checks a floating address. present is the status of an address that the machine has now.
func (in *inspection) address(prefix netip.Prefix, device string, present api.FindingStatus) {
	link, _, err := in.host.Interface(prefix, device)
	var none *address.DeviceError
	switch {
	case errors.As(err, &none):
		in.add(api.FindingProblem, "", "%v.", err)
	case err == nil && !link.Up:
		in.add(api.FindingProblem, "Check its cable and switch.", "Interface %s is down or has no carrier.", link.Name)
	}
	if own, _ := platform.OS.Addrs(nil); present != api.FindingOK && address.Has(own, prefix.Addr()) {
		in.add(present, fmt.Sprintf("If stopping the old server does not remove it, also run `ip address del %s dev %s`.", prefix, link.Name), "This machine has the address %s.", prefix.Addr())
	}
}

// watchdog checks a watchdog without opening it, which would arm it.
func (in *inspection) watchdog(path string) {
	in.id = FindingWatchdog
	in.name = "watchdog"
	const then = "Without one, a group fails over only after an administrator confirms that its machine is off."
	if _, err := os.Stat(path); err != nil {
		in.add(api.FindingWarning, "Run `modprobe softdog`, and add softdog to /etc/modules.", "There is no %s. %s", path, then)
		return
	}
	options, err := strconv.ParseUint(watchdogAttribute(path, "options"), 0, 32)
	switch {
	case watchdogAttribute(path, "dev") == "":
		in.add(api.FindingWarning, "If status says so after the switch, run `modprobe softdog` and give that device to `holdfast node run-groups --watchdog`.",
			"The kernel does not describe %s, so it may be unusable. %s", path, then)
	case err == nil && options&unix.WDIOF_MAGICCLOSE == 0 && !noWayOut(path):
		in.add(api.FindingWarning, "Run `modprobe softdog`, and give that device to `holdfast node run-groups --watchdog`.",
			"%s stops when the process that feeds it dies, so it is unusable. %s", path, then)
	case watchdogAttribute(path, "state") == "active":
		in.add(api.FindingWarning, "SBD releases it when it stops. systemd uses it if RuntimeWatchdogSec= is set.", "Another program is using %s. %s", path, then)
	}
}

// serveInspections answers the node's questions about this machine until ctx is canceled.
func (r *Runner) serveInspections(ctx context.Context) {
	var last failover.Inspected
	for ctx.Err() == nil && r.cfg.Inspections != nil {
		job, err := r.cfg.Inspections(ctx, last)
		if err != nil || job.ID == 0 {
			wait.Pause(ctx, askEvery)
			continue
		}
		last = failover.Inspected{ID: job.ID}
		// Names in the specification become paths and arguments.
		if err := job.Spec.Validate(); err != nil {
			last.Findings = []api.Finding{{ID: "inspection", Name: "configuration", Status: api.FindingProblem, Found: err.Error()}}
			continue
		}
		inspector := Inspector{FenceAgents: r.cfg.FenceAgents, Watchdog: r.cfg.WatchdogPath}
		if r.armed.Load() {
			inspector.Watchdog = ""
		}
		last.Findings = inspector.Inspect(ctx, &job)
	}
}
