package config

import (
	"fmt"
	"slices"
	"strings"
)

// Fence is a fencing device, which turns a machine off from outside: a program of the package
// fence-agents, and its parameters, each as name=value. For a cluster of two nodes it can be a
// shared disk instead (FenceByDisk).
type Fence struct {
	Agent string   `yaml:"agent" json:"agent"`
	With  []string `yaml:"with" json:"with,omitempty"`
}

// FenceByDisk stands in the place of an agent for a SCSI disk, which its parameter "device" names.
const FenceByDisk = "reservation"

// leaveRunning are agents for which "off" means that a machine is cut off from its storage or its
// network. It runs on, and would write again when it is turned "on".
var leaveRunning = []string{"fence_scsi", "fence_mpath", "fence_brocade", "fence_cisco_mds", "fence_sanbox2", "fence_ifmib", "fence_aws_vpc_net"}

// TurnsOff reports whether there is a device that turns the machine off.
func (f Fence) TurnsOff() bool {
	return !f.IsZero() && f.Agent != FenceByDisk && !slices.Contains(leaveRunning, f.Agent)
}

// Disk returns the shared disk, if that is the device.
func (f Fence) Disk() string {
	if f.Agent != FenceByDisk || len(f.With) != 1 || !strings.HasPrefix(f.With[0], "device=/") {
		return ""
	}
	return strings.TrimPrefix(f.With[0], "device=")
}

// IsZero reports whether there is none.
func (f Fence) IsZero() bool { return f.Agent == "" && len(f.With) == 0 }

// Equal reports whether two are the same.
func (f Fence) Equal(o Fence) bool { return f.Agent == o.Agent && slices.Equal(f.With, o.With) }

// String is the device in a line.
func (f Fence) String() string {
	if f.IsZero() {
		return ""
	}
	return strings.Join(append([]string{f.Agent}, f.With...), " ")
}

func (d *decoder) fence(f Fence, key string) {
	if f.IsZero() && !d.has(key) || d.bad[key] || !d.required(key+".agent") {
		return
	}
	switch {
	case f.Agent == FenceByDisk:
		if f.Disk() == "" {
			d.failAt(key+".agent", "a reservation has one parameter, the disk: device=/dev/disk/by-id/NAME")
		}
	case slices.Contains(leaveRunning, f.Agent):
		d.failAt(key+".agent", "%s leaves the machine running. Name a device that turns it off; or, for two nodes with a shared disk, `reservation device=DISK`", f.Agent)
	case !strings.HasPrefix(f.Agent, "fence_") || !plainFile(f.Agent):
		d.failAt(key+".agent", "%q is no fence agent; write the name of the program, such as fence_ipmilan", f.Agent)
	}
	if len(f.String()) > maxResourceBytes {
		d.failAt(key, "this is longer than %d bytes", maxResourceBytes)
	}
	for i, p := range f.With {
		at := fmt.Sprintf("%s.with[%d]", key, i)
		name, _, ok := strings.Cut(p, "=")
		switch {
		case !ok || !parameterName(name) || strings.ContainsAny(p, "\n\x00"):
			d.failAt(at, "%q is no parameter; write name=value", p)
		case name == "action" || name == "option":
			d.failAt(at, "leave %s out: the device is asked for the state, turned off and turned on", name)
		case strings.Contains(name, "passw") && !strings.HasSuffix(name, "_script"):
			d.failAt(at, "everybody who may look at the configuration would see it: put a program on the machines that prints it, and write %s_script=/PROGRAM", name)
		}
	}
}

// parameterName reports whether an agent can have a parameter of that name.
func parameterName(name string) bool {
	return name != "" && !strings.ContainsFunc(name, func(c rune) bool {
		return c != '_' && c != '-' && (c < '0' || c > '9') && (c < 'a' || c > 'z') && (c < 'A' || c > 'Z')
	})
}
