package config

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"net/netip"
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
// nodes, the volumes, the failover groups and the channels, in that
// order and sorted by name. Nodes that are absent from next are unchanged, as is the cluster name
// if next omits it.
func Diff(old, next *Spec) []Change {
	was, is := *old, *next
	is.Cluster = cmp.Or(is.Cluster, was.Cluster)
	was.Nodes = nil
	for _, p := range byName(old.Nodes, next.Nodes, func(n *NodeSpec) string { return n.Name }) {
		if p.next != nil {
			was.Nodes = append(was.Nodes, *cmp.Or(p.old, &NodeSpec{Name: p.name}))
		}
	}
	d := new(differ)
	d.settings("", reflect.ValueOf(&was).Elem(), reflect.ValueOf(&is).Elem())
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
	pairs := make([]pair[T], 0, len(old))
	index := make(map[string]int, len(old))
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

// warner is implemented by structs that have warnings which a warn tag cannot express.
type warner interface {
	// warning returns the harm of a change to key, or "". old has the receiver's type.
	warning(key string, old any) string
}

// summarizer is implemented by elements of lists that are added and removed as one change.
type summarizer interface{ summary() string }

// settings compares two structs, which must be addressable.
func (d *differ) settings(parent string, old, next reflect.Value) {
	first := len(d.changes)
	for _, f := range schemaOf(old.Type()).fields {
		d.field(joinKey(parent, f.key), f, old, next)
	}
	if w, ok := next.Addr().Interface().(warner); ok {
		for i := first; i < len(d.changes); i++ {
			c := &d.changes[i]
			c.Danger = cmp.Or(c.Danger, w.warning(strings.TrimPrefix(c.Key, parent+"."), old.Addr().Interface()))
		}
	}
}

// field compares one field of two structs.
func (d *differ) field(key string, f *field, old, next reflect.Value) {
	switch was, is := f.effective(old), f.effective(next); {
	case f.Tag.Get("diff") == "-":
	case f.Type == reflect.TypeFor[[]Export]():
		d.exports(key, was.Interface().([]Export), is.Interface().([]Export))
	case f.Type == reflect.TypeFor[Quota]():
		d.quota(key, was.Addr().Interface().(*Quota), is.Addr().Interface().(*Quota))
	case f.isSection():
		d.settings(key, was, is)
	case f.inner != nil && !f.flow:
		d.list(key, f, was, is)
	case f.warn != nil && f.warn(was, is):
		d.value(key, f.text(old), f.text(next), f.warning)
	default:
		d.value(key, f.text(old), f.text(next), "")
	}
}

// list compares two lists of structs whose first field is a name.
func (d *differ) list(parent string, f *field, old, next reflect.Value) {
	summary := func(v *reflect.Value) string {
		if s, ok := v.Addr().Interface().(summarizer); ok {
			return s.summary()
		}
		return flowYAML(*v)
	}
	for _, p := range byName(elements(old), elements(next), func(v *reflect.Value) string { return v.Field(0).String() }) {
		switch key := parent + "[" + p.name + "]"; {
		case p.next == nil:
			d.add(Change{Op: OpRemove, Key: key, Old: summary(p.old), Danger: f.warning})
		case p.old != nil:
			d.settings(key, *p.old, *p.next)
		default:
			d.add(Change{Op: OpAdd, Key: key, New: summary(p.next)})
			for _, below := range f.inner.fields {
				if below.isList() && below.inner != nil && !below.flow {
					d.field(joinKey(key, below.key), below, f.inner.defaults, *p.next)
				}
			}
		}
	}
}

func elements(list reflect.Value) (all []reflect.Value) {
	for _, element := range list.Seq2() {
		all = append(all, element)
	}
	return all
}

// text formats the field of a struct for display, or returns "" if it is not set.
func (f *field) text(parent reflect.Value) string {
	values := []reflect.Value{f.effective(parent)}
	if f.isList() {
		values = elements(values[0])
	} else if f.zero != "" && !f.def.IsValid() && values[0].IsZero() {
		return ""
	}
	var texts []string
	for _, v := range values {
		// The String methods of resources and monitors abbreviate, and have pointer receivers.
		if fence, ok := v.Interface().(Fence); ok {
			texts = append(texts, fence.reveal()) // a new password is a change too
		} else if _, ok := v.Interface().(fmt.Stringer); ok || f.inner == nil {
			texts = append(texts, fmt.Sprint(v))
		} else {
			texts = append(texts, flowYAML(v))
		}
	}
	return join(texts)
}

// condition returns the test for the condition of a warn tag, or nil if it is unknown. The test
// may assume that the values differ.
func (f *field) condition(name string) func(old, next reflect.Value) bool {
	if value, ok := strings.CutPrefix(name, "="); ok {
		return func(_, next reflect.Value) bool { return fmt.Sprint(next) == value }
	}
	lower := func(old, next reflect.Value) bool {
		if f.zero != "" && (old.IsZero() || next.IsZero()) {
			return old.IsZero() // no limit
		}
		return less(next, old)
	}
	return map[string]func(old, next reflect.Value) bool{
		"change":  func(_, _ reflect.Value) bool { return true },
		"lower":   lower,
		"higher":  func(old, next reflect.Value) bool { return lower(next, old) },
		"removal": func(_, next reflect.Value) bool { return next.IsZero() },
		"loss": func(old, next reflect.Value) bool {
			if !f.isList() {
				return !old.IsZero()
			}
			return slices.ContainsFunc(elements(old), func(v reflect.Value) bool { return !slices.ContainsFunc(elements(next), v.Equal) })
		},
	}[name]
}

// summary returns the distinguishing properties of a volume.
func (v *VolumeSpec) summary() string {
	at := "no address"
	copies := "copies"
	exports := "exports"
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

func (v *VolumeSpec) warning(key string, before any) string {
	old := before.(*VolumeSpec)
	gone := func(at netip.AddrPort) bool { return !slices.Contains(v.MountAddrs(), at) }
	switch {
	case key == "copies" && v.Copies == 1:
		return "a single node failure will make the volume unavailable, and a single disk failure will lose its data"
	case key == "copies" && v.Copies < old.Copies:
		return "the volume will tolerate fewer failures"
	case key == "durability" && v.Durability == DurabilityMemory:
		return MemoryRisk
	case (key == "address.kind" || key == "address.ip" || key == "listen") && gone(old.MountAddr()) && !old.Parked():
		return "clients must mount the new address"
	case key == "address.also":
		if i := slices.IndexFunc(old.MountAddrs()[1:], gone); i >= 0 {
			return "clients that mounted " + old.MountAddrs()[i+1].String() + " must mount another address"
		}
	}
	return ""
}

// join joins words with commas.
func join(words []string) string { return strings.Join(words, ", ") }

func (d *differ) exports(key string, old, next []Export) {
	paths := pathsOf(old)
	slices.Sort(paths)
	for _, p := range byName(old, next, func(e *Export) string { return e.Path }) {
		outer := ""
		if p.old == nil {
			outer = enclosingExport(paths, p.name)
		}
		d.anyExport(key, p, outer)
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
	d.anyExport("volumes["+v.Name+"].exports", pair[Export]{path, v.Export(path), next}, outer)
	return d.changes
}

// anyExport compares two states of an export. outer is the export that a new one lies in, if any.
func (d *differ) anyExport(parent string, p pair[Export], outer string) {
	if reflect.DeepEqual(p.old, p.next) {
		return
	}
	key := parent + "[" + p.name + "]"
	switch {
	case p.next == nil:
		d.add(Change{Op: OpRemove, Key: key, Old: p.old.summary(), Danger: "clients will lose access; the files remain in the volume"})
	case p.old == nil:
		danger := ""
		if outer != "" {
			danger = "clients of " + outer + " will have access to this directory only if its own client list allows them"
		}
		d.add(Change{Op: OpAdd, Key: key, New: p.next.summary(), Danger: danger})
		first := len(d.changes)
		d.quota(key+".quota", &Quota{}, &p.next.Quota)
		for i := first; i < len(d.changes) && outer == ""; i++ {
			d.changes[i].Danger = "" // no client is writing there yet
		}
		d.value(key+".snapshots", "", p.next.Snapshots.String(), p.next.warning("snapshots", &Export{}))
		d.value(key+".refer", "", p.next.Refer, "")
		d.value(key+".limit", "", p.next.Limit.String(), "")
		d.value(key+".audit", "", p.next.Audit, "")
	default:
		d.settings(key, reflect.ValueOf(p.old).Elem(), reflect.ValueOf(p.next).Elem())
	}
}

func (e *Export) summary() string { return declared[Export]("clients").text(reflect.ValueOf(*e)) }

func (e *Export) warning(key string, before any) string {
	switch old := before.(*Export); key {
	case "clients":
		return e.clientsWarning(old)
	case "uid":
		return existingDirWarning("owner", "chown", e.Owner)
	case "gid":
		return existingDirWarning("Unix group", "chgrp", e.Group)
	case "mode":
		return existingDirWarning("mode", "chmod", e.Mode)
	case "refer":
		if old.Refer == "" {
			return "the directory's own files become read-only, and hidden from NFSv4 clients that enter it anew"
		}
		return "clients that are using the directory stay with " + old.Refer + " until they mount it again"
	case "snapshots":
		if until := e.Snapshots.LockedUntil; until > old.Snapshots.LockedUntil {
			return "before " + until + ", no command can shorten the schedule, or delete its snapshots, the export or the volume"
		}
		for i, keep := range e.Snapshots.Keeps() {
			if keep != 0 && keep < old.Snapshots.Keeps()[i] {
				return "the oldest scheduled snapshots will be deleted"
			}
		}
	}
	return ""
}

func (e *Export) clientsWarning(old *Export) string {
	var lost, warnings []string
	for _, c := range old.Clients {
		if !slices.ContainsFunc(e.Clients, c.equal) && !e.covers(&c) {
			lost = append(lost, c.String())
		}
	}
	if old.isProtected() && len(e.Clients) > 0 && !e.isProtected() {
		warnings = append(warnings, "clients will need neither Kerberos nor TLS")
	}
	if len(lost) > 0 {
		warnings = append(warnings, "clients will lose the access granted by "+join(lost))
	}
	return strings.Join(warnings, "; ")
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

// Same reports whether two definitions have the same JSON encoding.
func Same[T VolumeSpec | GroupSpec](a, b *T) bool {
	x, errX := json.Marshal(a)
	y, errY := json.Marshal(b)
	return errX == nil && errY == nil && bytes.Equal(x, y)
}
