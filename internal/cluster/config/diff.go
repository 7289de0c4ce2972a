package config

import (
	"cmp"
	"fmt"
	"reflect"
	"slices"
	"strings"

	"holdfast/internal/wire/exportfs"
)

// Op is the operation that a change performs on its key.
type Op string

// The operations.
const (
	OpAdd    Op = "add"
	OpRemove Op = "remove"
	OpChange Op = "change"
)

// Change is one difference between two specifications.
type Change struct {
	Op Op `json:"op"`
	// Key identifies the changed value. List elements are identified by name, as in
	// volumes[main].exports[/data].clients.
	Key string `json:"key"`
	// Old and New are the values, or a summary of a whole volume or export.
	Old string `json:"old,omitempty"`
	New string `json:"new,omitempty"`
	// Danger is a warning if the change is harmful or does not have the expected effect.
	Danger string `json:"danger,omitempty"`
}

// String formats the change on one line as "+ key: new", "- key: old" or "~ key: old -> new",
// followed by the warning.
func (c Change) String() string {
	var b strings.Builder
	switch c.Op {
	case OpAdd:
		b.WriteString("+ " + c.Key)
	case OpRemove:
		b.WriteString("- " + c.Key)
	default:
		b.WriteString("~ " + c.Key)
	}
	switch {
	case c.Old != "" && c.New != "":
		b.WriteString(": " + c.Old + " -> " + c.New)
	case c.Old+c.New != "":
		b.WriteString(": " + c.Old + c.New)
	}
	if c.Danger != "" {
		b.WriteString(" (" + c.Danger + ")")
	}
	return b.String()
}

// Diff returns the changes that turn old into next. It matches volumes, exports and nodes by name,
// so their order in a file does not matter. The result lists changes to the cluster name, the
// nodes, the removed, changed and added volumes, the failover groups and the channels, in that
// order and sorted by name. Nodes that are absent from next are unchanged, as is the cluster name
// if next omits it.
func Diff(old, next *Spec) []Change {
	d := new(differ)
	if next.Cluster != "" {
		d.value("cluster", old.Cluster, next.Cluster, "")
	}
	d.nodes(old.Nodes, next.Nodes)
	volumes := byName(old.Volumes, next.Volumes, func(v *VolumeSpec) string { return v.Name })
	for _, p := range volumes {
		if p.next == nil {
			d.add(Change{Op: OpRemove, Key: volumeKey(p.name), Old: p.old.summary(), Danger: "the volume's data will be deleted"})
		}
	}
	for _, p := range volumes {
		if p.old != nil && p.next != nil {
			d.volume(p.old, p.next)
			d.offsite(p.old, p.next)
		}
	}
	for _, p := range volumes {
		if p.old == nil {
			d.add(Change{Op: OpAdd, Key: volumeKey(p.name), New: p.next.summary()})
			d.exports(p.name, nil, p.next.Exports)
			d.offsite(&VolumeSpec{}, p.next)
		}
	}
	d.groups(old.Groups, next.Groups)
	d.channels(old.Notify, next.Notify)
	return d.changes
}

// Render formats changes for display, one per line, with each warning on its own line below.
func Render(changes []Change) string {
	var b strings.Builder
	for _, c := range changes {
		danger := c.Danger
		c.Danger = ""
		fmt.Fprintln(&b, c)
		if danger != "" {
			fmt.Fprintln(&b, "  ! "+danger)
		}
	}
	return b.String()
}

type differ struct{ changes []Change }

func (d *differ) add(c Change) { d.changes = append(d.changes, c) }

// value adds a change if the values differ. An empty value means unset.
func (d *differ) value(key, old, next, danger string) {
	if old == next {
		return
	}
	c := Change{Op: OpChange, Key: key, Old: old, New: next, Danger: danger}
	switch {
	case old == "":
		c.Op = OpAdd
	case next == "":
		c.Op = OpRemove
	}
	d.add(c)
}

// pair holds the old and new elements that have the same name. Either is nil if its list has no
// element with that name.
type pair[T any] struct {
	name      string
	old, next *T
}

// byName pairs up the elements of two lists, sorted by name.
func byName[T any](old, next []T, name func(*T) string) []pair[T] {
	pairs, index := make([]pair[T], 0, len(old)), make(map[string]int, len(old))
	for i := range old {
		index[name(&old[i])] = i
		pairs = append(pairs, pair[T]{name(&old[i]), &old[i], nil})
	}
	for i := range next {
		n := name(&next[i])
		if at, ok := index[n]; ok {
			pairs[at].next = &next[i]
		} else {
			pairs = append(pairs, pair[T]{n, nil, &next[i]})
		}
	}
	slices.SortStableFunc(pairs, func(a, b pair[T]) int { return cmp.Compare(a.name, b.name) })
	return pairs
}

func (d *differ) nodes(old, next []NodeSpec) {
	for _, p := range byName(old, next, func(n *NodeSpec) string { return n.Name }) {
		if p.next == nil {
			continue
		}
		var was NodeSpec
		if p.old != nil {
			was = *p.old
		}
		d.value("nodes["+p.name+"].zone", was.Zone, p.next.Zone, "")
		d.value("nodes["+p.name+"].second_peer", was.SecondPeer, p.next.SecondPeer, "")
		danger := ""
		if p.next.Fence.IsZero() {
			danger = "the node can no longer be fenced if it stops responding while it holds a failover group"
		}
		d.value("nodes["+p.name+"].fence", was.Fence.String(), p.next.Fence.String(), danger)
	}
}

func volumeKey(name string) string { return "volumes[" + name + "]" }

// summary returns the distinguishing properties of a volume.
func (v *VolumeSpec) summary() string {
	at, copies, exports := "no address", "copies", "exports"
	if addr := v.MountAddr(); addr.IsValid() {
		at = addr.String()
		for _, a := range v.MountAddrs()[1:] {
			at += " and " + a.String()
		}
	}
	if v.Copies == 1 {
		copies = "copy"
	}
	if v.Group != "" {
		copies += " on group " + v.Group
	}
	if v.Disk != "" {
		copies += " on disk " + v.Disk
	}
	if len(v.Exports) == 1 {
		exports = "export"
	}
	return fmt.Sprintf("%s, %d %s, %d %s", at, v.Copies, copies, len(v.Exports), exports)
}

func (d *differ) volume(old, next *VolumeSpec) {
	key := volumeKey(old.Name)
	d.value(key+".group", old.Group, next.Group, "")
	d.value(key+".disk", old.Disk, next.Disk, "the cluster refuses this change; save the volume and restore it with --disk")
	d.value(key+".copies", fmt.Sprint(old.Copies), fmt.Sprint(next.Copies), copiesDanger(old.Copies, next.Copies))
	d.value(key+".nodes", join(old.Nodes), join(next.Nodes), "")
	moved := ""
	if !slices.Contains(next.MountAddrs(), old.MountAddr()) {
		moved = "clients must mount the new address"
	}
	d.value(key+".address.kind", old.Address.Kind, next.Address.Kind, moved)
	d.value(key+".address.ip", old.Address.IP.String(), next.Address.IP.String(), moved)
	d.value(key+".address.device", old.Address.Device, next.Address.Device, "")
	d.value(key+".address.agent", old.Address.Agent, next.Address.Agent, "")
	d.value(key+".address.with", join(old.Address.With), join(next.Address.With), "")
	d.value(key+".address.lifetime", durationText(old.Address.Lifetime), durationText(next.Address.Lifetime), "")
	danger := ""
	for _, at := range old.MountAddrs()[1:] {
		if !slices.Contains(next.MountAddrs(), at) {
			danger = "clients that mounted " + at.String() + " must mount another address"
		}
	}
	d.value(key+".address.also", join(old.Address.texts()), join(next.Address.texts()), danger)
	d.value(key+".listen", old.Listen, next.Listen, moved)
	danger = ""
	if old.NodePort != 0 {
		danger = "clients that mounted a node's own address will lose access"
	}
	d.value(key+".node_port", portText(old.NodePort), portText(next.NodePort), danger)
	danger = ""
	if next.Size != 0 && (old.Size == 0 || next.Size < old.Size) {
		danger = "writes will fail if the volume holds more than this"
	}
	d.value(key+".size", sizeText(old.Size), sizeText(next.Size), danger)
	danger = ""
	if next.Reserve > old.Reserve {
		danger = "writes will fail while a node has less free space than this"
	}
	d.value(key+".reserve", old.Reserve.String(), next.Reserve.String(), danger)
	danger = ""
	if next.ScrubRate == 0 {
		danger = "damage will be found only when clients read it"
	}
	d.value(key+".scrub_rate", old.ScrubRate.String(), next.ScrubRate.String(), danger)
	d.value(key+".rebuild_rate", sizeText(old.RebuildRate), sizeText(next.RebuildRate), "")
	danger = ""
	if next.ClientMemory() < old.ClientMemory() {
		danger = "opens and locks will be refused if client state exceeds this"
	}
	d.value(key+".client_state", old.ClientMemory().String(), next.ClientMemory().String(), danger)
	danger = ""
	if next.Durability == DurabilityMemory {
		danger = MemoryRisk
	}
	d.value(key+".durability", old.DurabilityMode(), next.DurabilityMode(), danger)
	d.value(key+".delegations", old.DelegationMode(), next.DelegationMode(), "")
	d.value(key+".nfs4_root", old.NFS4Root, next.NFS4Root, "NFSv4 clients will have to use different paths the next time they mount")
	danger = ""
	if slices.ContainsFunc(old.Hostnames, func(name string) bool { return !slices.Contains(next.Hostnames, name) }) {
		danger = "clients that mounted a removed name with TLS will fail to reconnect"
	}
	d.value(key+".hostnames", join(old.Hostnames), join(next.Hostnames), danger)
	d.value(key+".principals", join(old.Principals), join(next.Principals), "")
	d.value(key+".owner_domain", old.OwnerDomain, next.OwnerDomain, "")
	d.value(key+".must_answer", join(old.MustAnswer), join(next.MustAnswer), "")
	d.value(key+".prefer", join(old.Prefer), join(next.Prefer), "")
	d.value(key+".failback.policy", old.Failback.Policy, next.Failback.Policy, "")
	d.value(key+".failback.after", old.Failback.After.String(), next.Failback.After.String(), "")
	d.exports(old.Name, old.Exports, next.Exports)
}

func copiesDanger(old, next int) string {
	switch {
	case next >= old:
		return ""
	case next == 1:
		return "a single node failure will make the volume unavailable, and a single disk failure will lose its data"
	}
	return "the volume will tolerate fewer failures"
}

// join joins words with commas.
func join(words []string) string { return strings.Join(words, ", ") }

func portText(port uint16) string {
	if port == 0 {
		return ""
	}
	return fmt.Sprint(port)
}

// durationText formats a duration, or returns "" for zero.
func durationText(d Duration) string {
	if d == 0 {
		return ""
	}
	return d.String()
}

// sizeText formats a size limit, or returns "" for zero.
func sizeText(s Size) string {
	if s == 0 {
		return ""
	}
	return s.String()
}

func (d *differ) exports(volume string, old, next []Export) {
	paths := pathsOf(old)
	slices.Sort(paths)
	for _, p := range byName(old, next, func(e *Export) string { return e.Path }) {
		outer := ""
		if p.old == nil {
			outer = enclosingExport(paths, p.name)
		}
		d.anyExport(volume, p, outer)
	}
}

// DiffExport is like Diff for a change to the export at path alone. next is nil for a removal.
func (v *VolumeSpec) DiffExport(path string, next *Export) []Change {
	outer := ""
	for i := range v.Exports {
		if p := v.Exports[i].Path; len(p) > len(outer) && exportfs.IsBelow(path, p) {
			outer = p
		}
	}
	d := new(differ)
	d.anyExport(v.Name, pair[Export]{path, v.Export(path), next}, outer)
	return d.changes
}

// anyExport compares two states of an export. outer is the export that a new one lies in, if any.
func (d *differ) anyExport(volume string, p pair[Export], outer string) {
	if reflect.DeepEqual(p.old, p.next) {
		return
	}
	key := volumeKey(volume) + ".exports[" + p.name + "]"
	switch {
	case p.next == nil:
		d.add(Change{Op: OpRemove, Key: key, Old: join(p.old.entries()), Danger: "clients will lose access; the files remain in the volume"})
	case p.old == nil:
		danger := ""
		if outer != "" {
			danger = "clients of " + outer + " will have access to this directory only if its own client list allows them"
		}
		d.add(Change{Op: OpAdd, Key: key, New: join(p.next.entries()), Danger: danger})
		first := len(d.changes)
		d.quota(key+".quota", &Quota{}, &p.next.Quota)
		for i := first; i < len(d.changes) && outer == ""; i++ {
			d.changes[i].Danger = "" // no client is writing there yet
		}
		d.snapshotSchedule(key+".snapshots", SnapshotSchedule{}, p.next.Snapshots)
	default:
		d.export(key, p.old, p.next)
		d.quota(key+".quota", &p.old.Quota, &p.next.Quota)
		d.snapshotSchedule(key+".snapshots", p.old.Snapshots, p.next.Snapshots)
	}
}

func (d *differ) export(key string, old, next *Export) {
	was, is := old.entries(), next.entries()
	var lost []string
	for i, e := range was {
		if !slices.Contains(is, e) && !next.covers(&old.Clients[i]) {
			lost = append(lost, e)
		}
	}
	danger := ""
	if len(lost) > 0 {
		danger = "clients will lose the access granted by " + join(lost) + ""
	}
	if old.isProtected() && len(next.Clients) > 0 && !next.isProtected() {
		danger = strings.TrimSuffix("clients will need neither Kerberos nor TLS; "+danger, "; ")
	}
	d.value(key+".clients", join(was), join(is), danger)
	d.value(key+".claim", old.Claim.String(), next.Claim.String(), "")
	d.value(key+".uid", fmt.Sprint(old.Owner), fmt.Sprint(next.Owner), existingDirWarning("owner", "chown", next.Owner))
	d.value(key+".gid", fmt.Sprint(old.Group), fmt.Sprint(next.Group), existingDirWarning("Unix group", "chgrp", next.Group))
	d.value(key+".mode", old.Mode.String(), next.Mode.String(), existingDirWarning("mode", "chmod", next.Mode))
}

// existingDirWarning returns a warning that changing an export's owner, group or mode has no effect
// on a directory that already exists.
func existingDirWarning(label, command string, value any) string {
	return fmt.Sprintf("the directory already exists and keeps its %s; to change that, run `%s %v` as root on a client that has no_root_squash", label, command, value)
}

// isProtected reports whether e has clients, and demands Kerberos or TLS of them all.
func (e *Export) isProtected() bool {
	return len(e.Clients) > 0 && !slices.ContainsFunc(e.Clients, func(c Client) bool {
		o, _ := exportfs.ParseOptions(c.Options) // an invalid option protects nothing
		return o.AdmitsUnprotected()
	})
}

// covers reports whether e grants the clients of an old entry at least the access that the old
// entry did. It considers only the entry with the same Match, even if other entries also match
// those clients.
func (e *Export) covers(old *Client) bool {
	at := slices.IndexFunc(e.Clients, func(c Client) bool { return c.Match == old.Match })
	if at < 0 {
		return false
	}
	is, err := exportfs.ParseOptions(e.Clients[at].Options)
	was, wasErr := exportfs.ParseOptions(old.Options)
	return err == nil && wasErr == nil && is.Covers(was)
}

// entries returns the client list in exports(5) syntax.
func (e *Export) entries() []string {
	var out []string
	for _, c := range e.Clients {
		text := c.Match
		if len(c.Options) > 0 {
			text += "(" + strings.Join(c.Options, ",") + ")"
		}
		out = append(out, text)
	}
	return out
}
