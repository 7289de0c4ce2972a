package config

import (
	"cmp"
	"fmt"
	"net/netip"
	"reflect"
	"slices"
	"strings"
	"time"

	"holdfast/internal/base/lists"
	"holdfast/internal/base/secret"
)

// GroupSpec is a failover group: resources that run together on one node at a time. They are
// started in order and stopped in reverse order.
type GroupSpec struct {
	// Name is the name by which commands refer to the group.
	Name string `json:"name" required:"true" check:"name"`
	// Nodes are the nodes that may run the group. The default is all data nodes.
	Nodes []string `json:"nodes,omitempty" check:"name" flag:"nodes nodes"`
	// Prefer are the nodes that should run the group, best first.
	Prefer []string `json:"prefer,omitempty" check:"name" flag:"prefer nodes"`
	// Failback is when the group returns to a preferred node.
	Failback Failback `json:"failback"`
	// Storage is exclusive if use by two machines at a time would damage the storage, and shared
	// if it supports that, as a NAS does.
	Storage string `json:"storage,omitempty" default:"exclusive" enum:"exclusive,shared" flag:"storage kind" warn:"=shared: two nodes will no longer be prevented from using the storage at the same time; this is safe only for storage that is designed for it"`
	// MayRunTwice lets the group fail over from an unresponsive node even if it may still be
	// running there. Two machines can then damage the data.
	MayRunTwice bool `json:"may_run_twice,omitempty" flag:"may-run-twice" warn:"=true: two nodes may run the group at the same time, which corrupts any data that both write"`
	// HoldTime is the longest stall or silence of the group's node that restarts nothing. A
	// failover takes that much longer.
	HoldTime Duration `json:"hold_time,omitempty" default:"5s" min:"2s" max:"10m" flag:"hold-time"`
	// Unmanaged leaves the resources as they are, for maintenance: the cluster neither starts,
	// stops, monitors nor moves them.
	Unmanaged bool `json:"unmanaged,omitempty" flag:"unmanaged" warn:"=true: the group will be neither restarted nor failed over"`
	// Stopped keeps the group from running on any node.
	Stopped bool `json:"stopped,omitempty" warn:"=true: the group's resources will be stopped"`
	// Resources are started in this order, and stopped in reverse order.
	Resources []GroupResource `json:"resources" required:"true" max:"64" flow:"true" warn:"change: the group will be restarted"`
	// Monitors are additional health checks. They may be changed while the group is running.
	Monitors []Monitor `json:"monitors,omitempty" max:"16" flow:"true"`
}

// Kinds of storage.
const (
	// StorageExclusive is storage that is corrupted if two nodes use it at the same time, such as a
	// file system on a shared disk. The group fails over only when it is certain to have stopped.
	StorageExclusive = "exclusive"
	// StorageShared is storage that is designed for concurrent access, such as a mounted NAS. The
	// group can fail over as soon as its holder has been asked to stop, or has had enough time to
	// detect that it is isolated.
	StorageShared = "shared"
)

// GroupResource is a resource that a failover group starts, monitors and stops. Exactly one of the
// fields that select the resource type is set; see Kinds.
type GroupResource struct {
	// OCF is a resource agent, as PROVIDER:TYPE. With holds its parameters, each as name=value.
	OCF  string   `json:"ocf,omitempty" check:"agent"`
	With []string `json:"with,omitempty" check:"parameter" secret:"parameter"`
	// Promotable means that the agent runs on all nodes of the group and is promoted on the holder.
	Promotable bool `json:"promotable,omitempty"`
	// DRBD is a DRBD resource, which is promoted to primary on the group's holder.
	DRBD string `json:"drbd,omitempty" check:"filename"`
	// Systemd is the name of a systemd unit.
	Systemd string `json:"systemd,omitempty"`
	// Exec is a custom program.
	Exec ExecResource `json:"exec,omitzero"`
	// Mount is a file system.
	Mount MountResource `json:"mount,omitzero"`
	// Reservation is a SCSI disk to reserve, so that it rejects writes from all other machines.
	Reservation string `json:"reservation,omitempty"`
	// LVM is a volume group whose system ID determines which node may use it.
	LVM string `json:"lvm,omitempty" check:"filename"`
	// Volumes is a directory on the group's storage. It holds the volumes whose VolumeSpec.Group is
	// this group.
	Volumes string `json:"volumes,omitempty" check:"directory"`
	// Address is an IP address that moves with the group.
	Address Prefix `json:"address,omitzero"`
	// Device is the network interface that gets Address. The default is the interface in the
	// address's network.
	Device string `json:"device,omitempty" check:"device"`
	// Every is the monitor interval.
	Every Duration `json:"every,omitempty" min:"1s" max:"24h"`
	// Timeout limits the start, stop and monitor operations. 0 means the agent's own timeout, or
	// DefaultResourceTimeout.
	Timeout Duration `json:"timeout,omitempty" min:"1s" max:"24h"`
}

// ExecResource holds the commands that start, stop and monitor a resource. /bin/sh runs them. Check
// exits with status 0 if the resource is running, and nonzero otherwise.
type ExecResource struct {
	Start string `json:"start" required:"true" secret:"command"`
	Stop  string `json:"stop" required:"true" secret:"command"`
	Check string `json:"check" required:"true" secret:"command"`
}

// MountResource is a file system to mount.
type MountResource struct {
	Device  string `json:"device" required:"true"`
	At      string `json:"at" required:"true" check:"directory"`
	Type    string `json:"type,omitempty"`
	Options string `json:"options,omitempty" secret:"options"`
}

// Defaults and limits for failover groups.
const (
	DefaultResourceEvery   = 10 * time.Second
	DefaultResourceTimeout = time.Minute

	maxResourceBytes  = 8 << 10
	resourceKindsText = "drbd, reservation, lvm, mount, volumes, systemd, address, ocf or exec"
)

var (
	// DefaultHoldTime is the default of GroupSpec.HoldTime.
	DefaultHoldTime = time.Duration(Default[GroupSpec]().HoldTime)
	// MinHoldTime is the shortest GroupSpec.HoldTime.
	MinHoldTime = time.Duration(declared[GroupSpec]("hold_time").min.Int())
	// MaxHoldTime is the longest GroupSpec.HoldTime.
	MaxHoldTime = time.Duration(declared[GroupSpec]("hold_time").max.Int())
	// MaxGroups is the largest number of Spec.Groups.
	MaxGroups = int(declared[Spec]("groups").max.Int())
)

// NewGroup returns a failover group with default settings and no resources.
func NewGroup(name string) GroupSpec {
	g := Default[GroupSpec]()
	g.Name = name
	return g
}

// Complete sets empty fields to their defaults.
func (g *GroupSpec) Complete() { complete(g) }

// UnmarshalJSON sets omitted fields to their defaults.
func (g *GroupSpec) UnmarshalJSON(text []byte) error {
	type plain GroupSpec // lacks this method, which would otherwise call itself
	return unmarshal(text, (*plain)(g))
}

// Allows reports whether Nodes lets the named data node run the group.
func (g *GroupSpec) Allows(node string) bool {
	return len(g.Nodes) == 0 || slices.Contains(g.Nodes, node)
}

// Hold returns HoldTime, or its default.
func (g *GroupSpec) Hold() time.Duration { return cmp.Or(time.Duration(g.HoldTime), DefaultHoldTime) }

// DRBDResources returns the names of the group's DRBD resources.
func (g *GroupSpec) DRBDResources() []string {
	var names []string
	for i := range g.Resources {
		if name := g.Resources[i].DRBD; name != "" {
			names = append(names, name)
		}
	}
	return names
}

// Addresses returns the IP addresses that move with the group.
func (g *GroupSpec) Addresses() []netip.Addr {
	var all []netip.Addr
	for i := range g.Resources {
		if a := g.Resources[i].Address; a != (Prefix{}) {
			all = append(all, netip.Prefix(a).Addr())
		}
	}
	return all
}

// Kinds returns the resource types that r specifies. A valid resource has exactly one.
func (r *GroupResource) Kinds() []string {
	candidates := []struct {
		name  string
		given bool
	}{
		{name: "ocf", given: r.OCF != ""},
		{name: "drbd", given: r.DRBD != ""},
		{name: "systemd", given: r.Systemd != ""},
		{name: "exec", given: r.Exec != ExecResource{}},
		{name: "mount", given: r.Mount != MountResource{}},
		{name: "reservation", given: r.Reservation != ""},
		{name: "lvm", given: r.LVM != ""},
		{name: "address", given: r.Address != Prefix{}},
		{name: "volumes", given: r.Volumes != ""},
	}

	var kinds []string
	for _, kind := range candidates {
		if kind.given {
			kinds = append(kinds, kind.name)
		}
	}
	return kinds
}

// String returns a short name for the resource, for messages.
func (r *GroupResource) String() string {
	switch {
	case r.OCF != "":
		return r.OCF
	case r.DRBD != "":
		return "drbd " + r.DRBD
	case r.Volumes != "":
		return "volumes " + r.Volumes
	case r.Systemd != "":
		return r.Systemd
	case r.Exec != ExecResource{}:
		return "exec " + secret.Command(r.Exec.Start).String()
	case r.Mount != MountResource{}:
		return "mount " + r.Mount.At
	case r.Reservation != "":
		return "reservation " + r.Reservation
	case r.LVM != "":
		return "lvm " + r.LVM
	}
	return "address " + r.Address.String()
}

// ResourceName returns the name of the resource at an index, for messages. The name of an exec
// resource hides the command's arguments, which may be secret. If two such names are the same, each
// gets the resource's position in the list appended.
func (g *GroupSpec) ResourceName(index int) string {
	name := g.Resources[index].String()
	if g.Resources[index].Exec == (ExecResource{}) {
		return name
	}

	for other := range g.Resources {
		if other != index && g.Resources[other].String() == name {
			return fmt.Sprintf("%s (resource %d)", name, index+1)
		}
	}
	return name
}

// MonitorName is like ResourceName for a monitor.
func (g *GroupSpec) MonitorName(index int) string {
	name := g.Monitors[index].String()
	if g.Monitors[index].Command == "" {
		return name
	}

	for other := range g.Monitors {
		if other != index && g.Monitors[other].String() == name {
			return fmt.Sprintf("%s (monitor %d)", name, index+1)
		}
	}
	return name
}

// Text returns the whole resource as one line of YAML.
func (r *GroupResource) Text() string { return flowYAML(reflect.ValueOf(*r)) }

// Clone returns a copy that shares nothing with g.
func (g *GroupSpec) Clone() GroupSpec { return clone(*g) }

// Equal reports whether two groups have the same settings.
func (g *GroupSpec) Equal(o *GroupSpec) bool { return equal(g, o) }

// Same reports whether two groups have the same resources and storage type, so that a running group
// need not be restarted.
func (g *GroupSpec) Same(o *GroupSpec) bool {
	return g.Storage == o.Storage && equal(&g.Resources, &o.Resources)
}

// Group returns the failover group with the given name, or nil.
func (s *Spec) Group(name string) *GroupSpec {
	return lists.Find(s.Groups, func(g *GroupSpec) bool { return g.Name == name })
}

// checkGroups validates the failover groups. They may use neither the addresses of the volumes nor
// their names. names maps each volume's name to the key that defines it.
func (d *decoder) checkGroups(spec *Spec, names map[string]string) {
	addresses := map[netip.Addr]string{}
	for i := range spec.Volumes {
		for _, mount := range spec.Volumes[i].FloatingMounts() {
			addresses[mount.Prefix.Addr()] = fmt.Sprintf("volumes[%d].address", i)
		}
	}

	for i := range spec.Groups {
		d.checkGroupSpec(&spec.Groups[i], fmt.Sprintf("groups[%d]", i), names, addresses)
	}
}

// checkGroupSpec validates one group, and adds its name and addresses to those that are in use.
// names and addresses map each value in use to the key that first had it.
func (d *decoder) checkGroupSpec(
	group *GroupSpec, key string, names map[string]string, addresses map[netip.Addr]string,
) {
	checkUnique(d, names, key+".name", group.Name, "the name")
	d.checkNodeNames(key+".nodes", group.Nodes)
	d.checkPlacement(key, group.Nodes, group.Prefer, group.Failback, "the group")
	d.checkMonitors(group, key+".monitors")

	if d.usable(key+".resources") && len(group.Resources) == 0 {
		d.failAt(key+".resources", "a group must have at least one resource")
	}
	for i := range group.Resources {
		d.checkResource(&group.Resources[i], fmt.Sprintf("%s.resources[%d]", key, i), addresses)
	}
	d.checkVolumesDir(group, key)
}

// checkResource validates one resource of a group, and adds its address, if any, to those in use.
func (d *decoder) checkResource(resource *GroupResource, key string, addresses map[netip.Addr]string) {
	if d.hasError[key] {
		return
	}

	// An address that could not be parsed is missing from Kinds, but has its own error already.
	switch kinds := resource.Kinds(); {
	case len(kinds) == 0 && !d.has(key+".address"):
		d.failAt(key, "specify the resource type: %s", resourceKindsText)
	case len(kinds) > 1:
		d.failAt(key, "this entry defines %d resources (%s); use a separate entry for each",
			len(kinds), strings.Join(kinds, ", "))
	}
	if len(resource.Text()) > maxResourceBytes {
		d.failAt(key, "this resource is longer than %d bytes; move it into a script", maxResourceBytes)
	}

	if resource.Promotable && resource.OCF == "" {
		d.failAt(key+".promotable", "only resource agents (ocf) can be promoted")
	}
	if len(resource.With) > 0 && resource.OCF == "" {
		d.failAt(key+".with", "only resource agents (ocf) have parameters")
	}

	if unit := resource.Systemd; unit != "" && !isUnitName(unit) {
		d.failAt(key+".systemd", "invalid unit name %q; write the full name, such as minio.service", unit)
	}
	if resource.Reservation != "" && !strings.HasPrefix(resource.Reservation, "/") {
		d.failAt(key+".reservation",
			"invalid disk %q; write a path that is the same on all nodes, such as /dev/disk/by-id/NAME",
			resource.Reservation)
	}

	if resource.Address != (Prefix{}) && d.usable(key+".address") {
		d.checkMovable(key+".address", netip.Prefix(resource.Address))
		checkUnique(d, addresses, key+".address", netip.Prefix(resource.Address).Addr(), "the address")
	}
	if d.has(key+".device") && !d.has(key+".address") {
		d.failAt(key+".device", "only an address has a network interface; a file system's device belongs inside mount")
	}
}

// isUnitName reports whether name can be the name of a systemd unit, including its suffix.
func isUnitName(name string) bool {
	return isPlainFileName(name) && strings.ContainsRune(name, '.')
}

// isPlainFileName reports whether name is a plain file name that cannot be mistaken for a path or
// an option.
func isPlainFileName(name string) bool {
	if name == "" || name[0] == '.' || name[0] == '-' {
		return false
	}
	return !strings.ContainsAny(name, "/\x00 \t\n")
}

// summary names the group's resources.
func (g *GroupSpec) summary() string {
	names := make([]string, len(g.Resources))
	for i := range g.Resources {
		names[i] = g.ResourceName(i)
	}
	return join(names)
}
