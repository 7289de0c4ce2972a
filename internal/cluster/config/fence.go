package config

import (
	"fmt"
	"slices"
	"strings"

	"holdfast/internal/base/secret"
)

// Fence is a fencing device, which powers off a machine remotely. It consists of a program from the
// fence-agents package and its parameters, each as name=value. A two-node cluster can use a shared
// disk instead (FenceByDisk).
type Fence struct {
	Agent string   `json:"agent" required:"true"`
	With  []string `json:"with,omitempty" secret:"parameter"`
}

// FenceByDisk is the pseudo-agent for fencing by SCSI reservation. Its "device" parameter names the
// disk.
const FenceByDisk = "reservation"

// fabricAgents lists the agents whose "off" action only disconnects a machine from its storage or
// network. The machine keeps running and would write again after the "on" action.
var fabricAgents = []string{"fence_scsi", "fence_mpath", "fence_brocade", "fence_cisco_mds", "fence_sanbox2", "fence_ifmib", "fence_aws_vpc_net"}

// PowersOff reports whether f is a device that powers off the machine.
func (f Fence) PowersOff() bool {
	return !f.IsZero() && f.Agent != FenceByDisk && !slices.Contains(fabricAgents, f.Agent)
}

// Disk returns the shared disk if f fences by reservation, and "" otherwise.
func (f Fence) Disk() string {
	if f.Agent != FenceByDisk || len(f.With) != 1 || !strings.HasPrefix(f.With[0], "device=/") {
		return ""
	}
	return strings.TrimPrefix(f.With[0], "device=")
}

// IsZero reports whether no device is configured.
func (f Fence) IsZero() bool { return f.Agent == "" && len(f.With) == 0 }

// Equal reports whether f and o are the same.
func (f Fence) Equal(o Fence) bool { return f.Agent == o.Agent && slices.Equal(f.With, o.With) }

// String formats the device on one line, without its secrets.
func (f Fence) String() string { return secret.Redact(f).reveal() }

func (f Fence) reveal() string {
	if f.IsZero() {
		return ""
	}
	return strings.Join(append([]string{f.Agent}, f.With...), " ")
}

func (d *decoder) fence(f Fence, key string) {
	if !d.usable(key + ".agent") {
		return
	}
	switch {
	case f.Agent == FenceByDisk:
		if f.Disk() == "" {
			d.failAt(key+".agent", "a reservation takes exactly one parameter: device=/dev/disk/by-id/NAME")
		}
	case slices.Contains(fabricAgents, f.Agent):
		d.failAt(key+".agent", "%s does not power off the node. Specify a power fencing device or, for two nodes with a shared disk, `reservation device=DISK`", f.Agent)
	case !strings.HasPrefix(f.Agent, "fence_") || !isPlainFileName(f.Agent):
		d.failAt(key+".agent", "invalid fence agent %q; write the name of the program, such as fence_ipmilan", f.Agent)
	}
	if len(f.reveal()) > maxResourceBytes {
		d.failAt(key, "the device's configuration is longer than %d bytes", maxResourceBytes)
	}
	for i, p := range f.With {
		at := fmt.Sprintf("%s.with[%d]", key, i)
		name, _, ok := strings.Cut(p, "=")
		switch {
		case !ok || !isParameterName(name) || strings.ContainsAny(p, "\n\x00"):
			d.failAt(at, "invalid parameter %q; write name=value", p)
		case name == "action" || name == "option":
			d.failAt(at, "remove the %s parameter; Holdfast chooses the action (status, off or on) itself", name)
		case strings.Contains(name, "passw") && !strings.HasSuffix(name, "_script"):
			d.failAt(at, "all users who can read the configuration would see this password; install a program on the nodes that prints it, and write %s_script=/PROGRAM", name)
		}
	}
}

// isParameterName reports whether name is a valid name for an agent parameter.
func isParameterName(name string) bool {
	return name != "" && !strings.ContainsFunc(name, func(c rune) bool {
		return c != '_' && c != '-' && (c < '0' || c > '9') && (c < 'a' || c > 'z') && (c < 'A' || c > 'Z')
	})
}
