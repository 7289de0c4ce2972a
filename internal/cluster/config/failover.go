package config

import (
	"cmp"
	"fmt"
	"net/netip"
	"path"
	"slices"
	"strings"
	"time"
)

// GroupSpec is a failover group: resources that run together on one node at a time. They are
// started in order and stopped in reverse order.
type GroupSpec struct {
	Name string `yaml:"name" json:"name"`
	// Nodes lists the nodes that may run the group. Empty means all data nodes.
	Nodes []string `yaml:"nodes" json:"nodes,omitempty"`
	// Prefer lists the preferred nodes, best first.
	Prefer   []string `yaml:"prefer" json:"prefer,omitempty"`
	Failback Failback `yaml:"failback" json:"failback"`
	// Storage specifies whether two nodes may use the group's storage at the same time:
	// StorageExclusive or StorageShared.
	Storage string `yaml:"storage" json:"storage"`
	// MayRunTwice lets the group fail over from an unresponsive node even if no watchdog has
	// stopped it there.
	MayRunTwice bool `yaml:"may_run_twice" json:"may_run_twice,omitempty"`
	// HoldTime is the longest stall or silence of the holder that the group survives without a
	// restart. 0 means DefaultHoldTime.
	HoldTime Duration `yaml:"hold_time" json:"hold_time,omitempty"`
	// Unmanaged means that the cluster leaves the resources as they are: it neither starts, stops,
	// monitors nor moves them.
	Unmanaged bool `yaml:"unmanaged" json:"unmanaged,omitempty"`
	// Stopped means that the group must not run on any node.
	Stopped   bool            `yaml:"stopped" json:"stopped,omitempty"`
	Resources []GroupResource `yaml:"resources" json:"resources"`
	// Monitors may be changed while the group is running.
	Monitors []Monitor `yaml:"monitors" json:"monitors,omitempty"`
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
	OCF  string   `yaml:"ocf" json:"ocf,omitempty"`
	With []string `yaml:"with" json:"with,omitempty"`
	// Promotable means that the agent runs on all nodes of the group and is promoted on the holder.
	Promotable bool `yaml:"promotable" json:"promotable,omitempty"`
	// DRBD is a DRBD resource, which is promoted to primary on the group's holder.
	DRBD string `yaml:"drbd" json:"drbd,omitempty"`
	// Systemd is the name of a systemd unit.
	Systemd string `yaml:"systemd" json:"systemd,omitempty"`
	// Exec is a custom program.
	Exec ExecResource `yaml:"exec" json:"exec,omitzero"`
	// Mount is a file system.
	Mount MountResource `yaml:"mount" json:"mount,omitzero"`
	// Reservation is a SCSI disk to reserve, so that it rejects writes from all other machines.
	Reservation string `yaml:"reservation" json:"reservation,omitempty"`
	// LVM is a volume group whose system ID determines which node may use it.
	LVM string `yaml:"lvm" json:"lvm,omitempty"`
	// Volumes is a directory on the group's storage. It holds the volumes whose VolumeSpec.Group is
	// this group.
	Volumes string `yaml:"volumes" json:"volumes,omitempty"`
	// Address is an IP address that moves with the group.
	Address Prefix `yaml:"address" json:"address,omitzero"`
	// Device is the network interface that gets Address. The default is the interface in the
	// address's network.
	Device string `yaml:"device" json:"device,omitempty"`
	// Every is the monitor interval.
	Every Duration `yaml:"every" json:"every,omitempty"`
	// Timeout limits the start and stop operations. 0 means the agent's own timeout, or
	// DefaultResourceTimeout.
	Timeout Duration `yaml:"timeout" json:"timeout,omitempty"`
}

// ExecResource holds the commands that start, stop and monitor a resource. /bin/sh runs them. Check
// exits with status 0 if the resource is running, and nonzero otherwise.
type ExecResource struct {
	Start string `yaml:"start" json:"start"`
	Stop  string `yaml:"stop" json:"stop"`
	Check string `yaml:"check" json:"check"`
}

// MountResource is a file system to mount.
type MountResource struct {
	Device  string `yaml:"device" json:"device"`
	At      string `yaml:"at" json:"at"`
	Type    string `yaml:"type" json:"type,omitempty"`
	Options string `yaml:"options" json:"options,omitempty"`
}

// Defaults and limits for failover groups.
const (
	DefaultResourceEvery   = 10 * time.Second
	DefaultResourceTimeout = time.Minute

	// DefaultHoldTime, MinHoldTime and MaxHoldTime apply to GroupSpec.HoldTime.
	DefaultHoldTime = 5 * time.Second
	MinHoldTime     = 2 * time.Second
	MaxHoldTime     = 10 * time.Minute

	// MaxGroups is the maximum number of failover groups.
	MaxGroups = 64

	maxResources      = 64
	maxResourceBytes  = 8 << 10
	maxResourceTime   = 24 * time.Hour
	resourceKindsText = "drbd, reservation, lvm, mount, volumes, systemd, address, ocf or exec"
)

// NewGroup returns a failover group with default settings and no resources.
func NewGroup(name string) GroupSpec {
	g := GroupSpec{Name: name}
	g.setDefaults()
	return g
}

func (g *GroupSpec) setDefaults() {
	g.Storage = StorageExclusive
	g.Failback.setDefaults()
}

// Complete sets empty fields to their defaults.
func (g *GroupSpec) Complete() {
	g.Storage = cmp.Or(g.Storage, StorageExclusive)
	g.Failback.Policy, g.Failback.After = cmp.Or(g.Failback.Policy, FailbackManual), cmp.Or(g.Failback.After, Duration(defaultFailbackAfter))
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
	var kinds []string
	for _, k := range []struct {
		name  string
		given bool
	}{
		{"ocf", r.OCF != ""}, {"drbd", r.DRBD != ""}, {"systemd", r.Systemd != ""}, {"exec", r.Exec != ExecResource{}}, {"mount", r.Mount != MountResource{}},
		{"reservation", r.Reservation != ""}, {"lvm", r.LVM != ""}, {"address", r.Address != Prefix{}},
		{"volumes", r.Volumes != ""},
	} {
		if k.given {
			kinds = append(kinds, k.name)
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
		return "exec " + r.Exec.Start
	case r.Mount != MountResource{}:
		return "mount " + r.Mount.At
	case r.Reservation != "":
		return "reservation " + r.Reservation
	case r.LVM != "":
		return "lvm " + r.LVM
	}
	return "address " + r.Address.String()
}

// Text returns the whole resource as one line of YAML.
func (r *GroupResource) Text() string {
	var parts []string
	add := func(key, value string) {
		if value != "" {
			parts = append(parts, key+": "+value)
		}
	}
	inner := func(pairs ...string) string {
		var in []string
		for i := 0; i < len(pairs); i += 2 {
			if pairs[i+1] != "" {
				in = append(in, pairs[i]+": "+Quote(pairs[i+1]))
			}
		}
		return "{" + strings.Join(in, ", ") + "}"
	}
	quoted := func(s string) string {
		if s == "" {
			return ""
		}
		return Quote(s)
	}
	add("ocf", quoted(r.OCF))
	if len(r.With) > 0 {
		add("with", flow(r.With))
	}
	if r.Promotable {
		add("promotable", "true")
	}
	add("drbd", quoted(r.DRBD))
	add("systemd", quoted(r.Systemd))
	if r.Exec != (ExecResource{}) {
		add("exec", inner("start", r.Exec.Start, "stop", r.Exec.Stop, "check", r.Exec.Check))
	}
	if m := r.Mount; m != (MountResource{}) {
		add("mount", inner("device", m.Device, "at", m.At, "type", m.Type, "options", m.Options))
	}
	add("reservation", quoted(r.Reservation))
	add("lvm", quoted(r.LVM))
	add("volumes", quoted(r.Volumes))
	add("address", quoted(r.Address.String()))
	add("device", quoted(r.Device))
	add("every", durationText(r.Every))
	add("timeout", durationText(r.Timeout))
	return "{" + strings.Join(parts, ", ") + "}"
}

// Clone returns a copy that shares nothing with g.
func (g *GroupSpec) Clone() GroupSpec {
	c := *g
	c.Nodes, c.Prefer, c.Resources = slices.Clone(g.Nodes), slices.Clone(g.Prefer), slices.Clone(g.Resources)
	c.Monitors = slices.Clone(g.Monitors)
	for i := range c.Resources {
		c.Resources[i].With = slices.Clone(g.Resources[i].With)
	}
	return c
}

// Same reports whether two groups have the same resources and storage type, so that a running group
// need not be restarted.
func (g *GroupSpec) Same(o *GroupSpec) bool {
	return g.Storage == o.Storage && slices.Equal(g.texts(), o.texts())
}

func (g *GroupSpec) texts() []string {
	texts := make([]string, len(g.Resources))
	for i := range g.Resources {
		texts[i] = g.Resources[i].Text()
	}
	return texts
}

// Group returns the failover group with the given name, or nil.
func (s *Spec) Group(name string) *GroupSpec {
	if i := slices.IndexFunc(s.Groups, func(g GroupSpec) bool { return g.Name == name }); i >= 0 {
		return &s.Groups[i]
	}
	return nil
}

func (d *decoder) groups(s *Spec, names map[string]string) {
	if len(s.Groups) > MaxGroups {
		d.failAt("groups", "at most %d groups are allowed", MaxGroups)
	}
	addresses := map[netip.Addr]string{}
	for i := range s.Volumes {
		for _, m := range s.Volumes[i].FloatingMounts() {
			addresses[m.Prefix.Addr()] = fmt.Sprintf("volumes[%d].address", i)
		}
	}
	for i := range s.Groups {
		d.groupSpec(&s.Groups[i], fmt.Sprintf("groups[%d]", i), names, addresses)
	}
}

func (d *decoder) groupSpec(g *GroupSpec, key string, names map[string]string, addresses map[netip.Addr]string) {
	if d.required(key + ".name") {
		d.name(key+".name", g.Name)
		unique(d, names, key+".name", g.Name, "the name")
	}
	d.nodeNames(key+".nodes", g.Nodes)
	d.placement(key, g.Nodes, g.Prefer, g.Failback, "the group")
	d.oneOf(key+".storage", g.Storage, StorageExclusive, StorageShared)
	if hold := time.Duration(g.HoldTime); d.usable(key+".hold_time") && (hold < MinHoldTime || hold > MaxHoldTime) {
		d.failAt(key+".hold_time", "the hold time must be between %v and %v", Duration(MinHoldTime), Duration(MaxHoldTime))
	}
	d.monitors(g, key+".monitors")
	if !d.required(key+".resources") || d.bad[key+".resources"] {
		return
	}
	if len(g.Resources) == 0 || len(g.Resources) > maxResources {
		d.failAt(key+".resources", "a group must have 1 to %d resources", maxResources)
	}
	for i := range g.Resources {
		d.resource(&g.Resources[i], fmt.Sprintf("%s.resources[%d]", key, i), addresses)
	}
	d.volumesDir(g, key)
}

func (d *decoder) resource(r *GroupResource, key string, addresses map[netip.Addr]string) {
	if d.bad[key] {
		return
	}
	switch kinds := r.Kinds(); {
	case len(kinds) == 0 && !d.has(key+".address"):
		d.failAt(key, "specify the resource type: %s", resourceKindsText)
	case len(kinds) > 1:
		d.failAt(key, "this entry defines %d resources (%s); use a separate entry for each", len(kinds), strings.Join(kinds, ", "))
	}
	if len(r.Text()) > maxResourceBytes {
		d.failAt(key, "this resource is longer than %d bytes; move it into a script", maxResourceBytes)
	}
	d.agentCall(r.OCF, r.With, key+".ocf", key+".with")
	if r.Promotable && r.OCF == "" {
		d.failAt(key+".promotable", "only resource agents (ocf) can be promoted")
	}
	if r.DRBD != "" && !isPlainFileName(r.DRBD) {
		d.failAt(key+".drbd", "invalid DRBD resource name %q", r.DRBD)
	}
	if len(r.With) > 0 && r.OCF == "" {
		d.failAt(key+".with", "only resource agents (ocf) have parameters")
	}
	if u := r.Systemd; u != "" && (!isPlainFileName(u) || !strings.ContainsRune(u, '.')) {
		d.failAt(key+".systemd", "invalid unit name %q; write the full name, such as minio.service", u)
	}
	if r.Exec != (ExecResource{}) {
		for _, k := range []string{"start", "stop", "check"} {
			d.required(key + ".exec." + k)
		}
	}
	if m := r.Mount; m != (MountResource{}) {
		d.required(key + ".mount.device")
		if d.required(key+".mount.at") && (!path.IsAbs(m.At) || path.Clean(m.At) != m.At || m.At == "/") {
			d.failAt(key+".mount.at", "invalid mount point %q; write the absolute path of a directory other than /", m.At)
		}
	}
	if r.Reservation != "" && !strings.HasPrefix(r.Reservation, "/") {
		d.failAt(key+".reservation", "invalid disk %q; write a path that is the same on all nodes, such as /dev/disk/by-id/NAME", r.Reservation)
	}
	if r.LVM != "" && !isPlainFileName(r.LVM) {
		d.failAt(key+".lvm", "invalid volume group name %q", r.LVM)
	}
	if r.Address != (Prefix{}) && d.usable(key+".address") {
		d.checkMovable(key+".address", netip.Prefix(r.Address))
		unique(d, addresses, key+".address", netip.Prefix(r.Address).Addr(), "the address")
	}
	switch {
	case !d.has(key + ".device"):
	case d.has(key + ".address"):
		d.device(key+".device", r.Device)
	default:
		d.failAt(key+".device", "only an address has a network interface; a file system's device belongs inside mount")
	}
	d.checkTimes(key, r.Every, r.Timeout)
}

// checkTimes validates the interval and timeout of a resource or monitor.
func (d *decoder) checkTimes(key string, every, timeout Duration) {
	for _, t := range []struct {
		key   string
		value Duration
	}{{"every", every}, {"timeout", timeout}} {
		if d.usable(key+"."+t.key) && (time.Duration(t.value) > maxResourceTime || time.Duration(t.value) < time.Second) {
			d.failAt(key+"."+t.key, "the value must be between %v and %v", Duration(time.Second), Duration(maxResourceTime))
		}
	}
}

// isPlainFileName reports whether name is a plain file name that cannot be mistaken for a path or
// an option.
func isPlainFileName(name string) bool {
	return name != "" && name[0] != '.' && name[0] != '-' && !strings.ContainsAny(name, "/\x00 \t\n")
}

func (w *yamlWriter) group(g *GroupSpec) {
	w.line(1, "- name: %s", Quote(g.Name))
	w.list(2, "nodes", g.Nodes)
	w.list(2, "prefer", g.Prefer)
	w.failback(g.Failback)
	writeNonDefault(w, StorageExclusive, g.Storage, 2, "storage", "%s")
	writeNonDefault(w, false, g.MayRunTwice, 2, "may_run_twice", "%v")
	writeNonDefault(w, 0, g.HoldTime, 2, "hold_time", "%v")
	writeNonDefault(w, false, g.Unmanaged, 2, "unmanaged", "%v")
	writeNonDefault(w, false, g.Stopped, 2, "stopped", "%v")
	w.line(2, "resources:")
	for _, text := range g.texts() {
		w.line(3, "- %s", text)
	}
	if len(g.Monitors) > 0 {
		w.line(2, "monitors:")
	}
	for _, text := range g.monitorTexts() {
		w.line(3, "- %s", text)
	}
}

func groupKey(name string) string { return "groups[" + name + "]" }

func (d *differ) groups(old, next []GroupSpec) {
	for _, p := range byName(old, next, func(g *GroupSpec) string { return g.Name }) {
		key := groupKey(p.name)
		switch {
		case p.next == nil:
			d.add(Change{Op: OpRemove, Key: key, Old: p.old.summary(), Danger: "the group's resources will be stopped"})
		case p.old == nil:
			d.add(Change{Op: OpAdd, Key: key, New: p.next.summary()})
		default:
			d.group(key, p.old, p.next)
		}
	}
}

// summary names the group's resources.
func (g *GroupSpec) summary() string {
	names := make([]string, len(g.Resources))
	for i := range g.Resources {
		names[i] = g.Resources[i].String()
	}
	return join(names)
}

func (d *differ) group(key string, old, next *GroupSpec) {
	d.value(key+".nodes", join(old.Nodes), join(next.Nodes), "")
	d.value(key+".prefer", join(old.Prefer), join(next.Prefer), "")
	d.value(key+".failback.policy", old.Failback.Policy, next.Failback.Policy, "")
	d.value(key+".failback.after", old.Failback.After.String(), next.Failback.After.String(), "")
	danger := ""
	if next.Storage == StorageShared {
		danger = "two nodes will no longer be prevented from using the storage at the same time; this is safe only for storage that is designed for it"
	}
	d.value(key+".storage", old.Storage, next.Storage, danger)
	twice := ""
	if next.MayRunTwice {
		twice = "two nodes may run the group at the same time, which corrupts any data that both write"
	}
	d.value(key+".may_run_twice", fmt.Sprint(old.MayRunTwice), fmt.Sprint(next.MayRunTwice), twice)
	d.value(key+".hold_time", Duration(old.Hold()).String(), Duration(next.Hold()).String(), "")
	unwatched := ""
	if next.Unmanaged {
		unwatched = "the group will be neither restarted nor failed over"
	}
	d.value(key+".unmanaged", fmt.Sprint(old.Unmanaged), fmt.Sprint(next.Unmanaged), unwatched)
	stops := ""
	if next.Stopped {
		stops = "the group's resources will be stopped"
	}
	d.value(key+".stopped", fmt.Sprint(old.Stopped), fmt.Sprint(next.Stopped), stops)
	d.value(key+".resources", join(old.texts()), join(next.texts()), "the group will be restarted")
	d.value(key+".monitors", join(old.monitorTexts()), join(next.monitorTexts()), "")
}
