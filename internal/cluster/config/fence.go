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
var fabricAgents = []string{
	"fence_scsi", "fence_mpath", "fence_brocade", "fence_cisco_mds", "fence_sanbox2", "fence_ifmib",
	"fence_aws_vpc_net",
}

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

// reveal formats the device on one line, including its secrets.
func (f Fence) reveal() string {
	if f.IsZero() {
		return ""
	}
	return strings.Join(append([]string{f.Agent}, f.With...), " ")
}

// checkFence validates a node's fencing device, if it has one.
func (d *decoder) checkFence(fence Fence, key string) {
	if !d.usable(key + ".agent") {
		return
	}

	switch {
	case fence.Agent == FenceByDisk:
		if fence.Disk() == "" {
			d.failAt(key+".agent", "a reservation takes exactly one parameter: device=/dev/disk/by-id/NAME")
		}
	case slices.Contains(fabricAgents, fence.Agent):
		d.failAt(key+".agent", "%s does not power off the node. Specify a power fencing device or, "+
			"for two nodes with a shared disk, `reservation device=DISK`", fence.Agent)
	case !strings.HasPrefix(fence.Agent, "fence_") || !isPlainFileName(fence.Agent):
		d.failAt(key+".agent", "invalid fence agent %q; write the name of the program, such as fence_ipmilan",
			fence.Agent)
	}

	if len(fence.reveal()) > maxResourceBytes {
		d.failAt(key, "the device's configuration is longer than %d bytes", maxResourceBytes)
	}

	for i, parameter := range fence.With {
		parameterKey := fmt.Sprintf("%s.with[%d]", key, i)
		name, _, ok := strings.Cut(parameter, "=")
		switch {
		case !ok || !isParameterName(name) || strings.ContainsAny(parameter, "\n\x00"):
			d.failAt(parameterKey, "invalid parameter %q; write name=value", parameter)
		case name == "action" || name == "option":
			d.failAt(parameterKey, "remove the %s parameter; Holdfast chooses the action (status, off or on) itself",
				name)
		case strings.Contains(name, "passw") && !strings.HasSuffix(name, "_script"):
			d.failAt(parameterKey, "all users who can read the configuration would see this password; "+
				"install a program on the nodes that prints it, and write %s_script=/PROGRAM", name)
		}
	}
}

// isParameterName reports whether name is a valid name for an agent parameter.
func isParameterName(name string) bool {
	for _, r := range name {
		alphanumeric := isASCIILetter(r) || isASCIIDigit(r)
		allowed := alphanumeric || r == '_' || r == '-'
		if !allowed {
			return false
		}
	}
	return name != ""
}

func isASCIILetter(r rune) bool { return (r >= 'a' && r <= 'z') || (r >= 'A' && r <= 'Z') }

func isASCIIDigit(r rune) bool { return r >= '0' && r <= '9' }
