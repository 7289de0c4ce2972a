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
	"time"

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
	var line strings.Builder
	switch c.Op {
	case OpAdd:
		line.WriteString("+ " + c.Key)
	case OpRemove:
		line.WriteString("- " + c.Key)
	default:
		line.WriteString("~ " + c.Key)
	}

	switch {
	case c.Old != "" && c.New != "":
		line.WriteString(": " + c.Old + " -> " + c.New)
	case c.Old != "" || c.New != "":
		line.WriteString(": " + c.Old + c.New)
	}

	if c.Danger != "" {
		line.WriteString(" (" + c.Danger + ")")
	}
	return line.String()
}

// Diff returns the changes that turn old into next. It matches volumes, exports and nodes by name,
// so their order in a file does not matter. The result lists changes to the cluster name, the
// nodes, the volumes, the failover groups and the channels, in that order and sorted by name. Nodes
// that are absent from next are unchanged, as are the cluster name, the tick and the time zone if
// next omits them.
func Diff(old, next *Spec) []Change {
	before := *old
	after := *next
	after.Cluster = cmp.Or(after.Cluster, before.Cluster)
	after.Tick = cmp.Or(after.Tick, before.Tick)
	after.TimeZone = cmp.Or(after.TimeZone, before.TimeZone)

	// A specification neither adds nor removes nodes, so both sides get the nodes that next lists.
	before.Nodes = nil
	for _, node := range byName(old.Nodes, next.Nodes, func(n *NodeSpec) string { return n.Name }) {
		if listed := node.next != nil; !listed {
			continue
		}
		if node.old == nil {
			node.old = &NodeSpec{Name: node.name}
		}
		before.Nodes = append(before.Nodes, *node.old)
	}

	d := new(differ)
	d.compareSettings("" /* parent */, reflect.ValueOf(&before).Elem(), reflect.ValueOf(&after).Elem())
	return d.changes
}

// Warnings returns the drawbacks of replacing old with s that need no confirmation. For
// sharing, see NestingWarnings.
func (s *Spec) Warnings(old *Spec, sharing map[string]Sharing) []string {
	// From this tick on, a failover keeps clients waiting for seconds.
	const longTick = Duration(200 * time.Millisecond)

	warnings := s.NestingWarnings(old, sharing)
	if s.Tick >= longTick && s.Tick != old.Tick {
		timing := Timing{Tick: s.Tick}
		warnings = append(warnings, fmt.Sprintf(
			"with a tick of %v, a failover takes about %v; slow nodes adapt without a longer tick",
			s.Tick, timing.ElectionTimeout()))
	}
	return warnings
}

// Render formats changes for display, one per line, with each warning on its own line below.
func Render(changes []Change) string {
	var text strings.Builder
	for _, change := range changes {
		// Change.String would put the warning on the same line.
		danger := change.Danger
		change.Danger = ""
		fmt.Fprintln(&text, change)
		if danger != "" {
			fmt.Fprintln(&text, "  ! "+danger)
		}
	}
	return text.String()
}

// differ collects the changes that its methods find.
type differ struct{ changes []Change }

func (d *differ) add(c Change) { d.changes = append(d.changes, c) }

// compareValue adds a change if the values differ. An empty value means unset. danger is the
// change's warning, or "" if it is harmless.
func (d *differ) compareValue(key, old, next, danger string) {
	if old == next {
		return
	}

	change := Change{Op: OpChange, Key: key, Old: old, New: next, Danger: danger}
	switch {
	case old == "":
		change.Op = OpAdd
	case next == "":
		change.Op = OpRemove
	}
	d.add(change)
}

// pair holds the old and new elements that have the same name. Either is nil if its list has no
// element with that name.
type pair[T any] struct {
	name      string
	old, next *T
}

func (p pair[T]) isAdded() bool { return p.old == nil }

func (p pair[T]) isRemoved() bool { return p.next == nil }

// byName pairs up the elements of two lists, sorted by name.
func byName[T any](old, next []T, nameOf func(*T) string) []pair[T] {
	pairs := make([]pair[T], 0, len(old))
	index := make(map[string]int, len(old))
	for i := range old {
		name := nameOf(&old[i])
		index[name] = i
		pairs = append(pairs, pair[T]{name: name, old: &old[i]})
	}

	for i := range next {
		name := nameOf(&next[i])
		if at, ok := index[name]; ok {
			pairs[at].next = &next[i]
		} else {
			pairs = append(pairs, pair[T]{name: name, next: &next[i]})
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

// compareSettings compares two structs, which must be addressable. parent is their key.
func (d *differ) compareSettings(parent string, old, next reflect.Value) {
	first := len(d.changes)
	for _, f := range schemaOf(old.Type()).fields {
		d.compareField(joinKey(parent, f.key), f, old, next)
	}

	// The struct may warn about those of its changes that have no warning yet.
	warnings, ok := next.Addr().Interface().(warner)
	if !ok {
		return
	}
	for i := first; i < len(d.changes); i++ {
		change := &d.changes[i]
		relativeKey := strings.TrimPrefix(change.Key, parent+".")
		warning := warnings.warning(relativeKey, old.Addr().Interface())
		change.Danger = cmp.Or(change.Danger, warning)
	}
}

// compareField compares one field of two structs. old and next are the whole structs, setting
// selects the field, and key is the field's path for the changes.
func (d *differ) compareField(key string, setting *field, old, next reflect.Value) {
	if setting.Tag.Get("diff") == "-" {
		// The tag says that a change of this setting has no effect.
		return
	}

	before := setting.effective(old)
	after := setting.effective(next)
	switch {
	case setting.Type == reflect.TypeFor[[]Export]():
		d.compareExports(key, before.Interface().([]Export), after.Interface().([]Export))
	case setting.Type == reflect.TypeFor[Quota]():
		d.compareQuota(key, before.Addr().Interface().(*Quota), after.Addr().Interface().(*Quota))
	case setting.isSection():
		d.compareSettings(key, before, after)
	case setting.isSectionList():
		d.compareList(key, setting, before, after)
	case setting.isHarmful != nil && setting.isHarmful(before, after):
		d.compareValue(key, setting.text(old), setting.text(next), setting.warning)
	default:
		d.compareValue(key, setting.text(old), setting.text(next), "" /* danger */)
	}
}

// compareList compares two lists of structs whose first field is a name.
func (d *differ) compareList(parent string, setting *field, old, next reflect.Value) {
	summary := func(v *reflect.Value) string {
		if s, ok := v.Addr().Interface().(summarizer); ok {
			return s.summary()
		}
		return flowYAML(*v)
	}
	nameOf := func(v *reflect.Value) string { return v.Field(0).String() }

	for _, element := range byName(elements(old), elements(next), nameOf) {
		key := parent + "[" + element.name + "]"
		switch {
		case element.isRemoved():
			d.add(Change{Op: OpRemove, Key: key, Old: summary(element.old), Danger: setting.warning})
		case !element.isAdded():
			d.compareSettings(key, *element.old, *element.next)
		default:
			d.add(Change{Op: OpAdd, Key: key, New: summary(element.next)})

			// What a new element contains, such as a volume's exports, is listed as added too.
			for _, nested := range setting.inner.fields {
				if nested.isSectionList() {
					d.compareField(joinKey(key, nested.key), nested, setting.inner.defaults, *element.next)
				}
			}
		}
	}
}

// elements returns the elements of a slice.
func elements(list reflect.Value) (all []reflect.Value) {
	for _, element := range list.Seq2() {
		all = append(all, element)
	}
	return all
}

// text formats the field of a struct for display, or returns "" if it is not set.
func (f *field) text(parent reflect.Value) string {
	value := f.effective(parent)
	if f.isList() {
		var texts []string
		for _, element := range elements(value) {
			texts = append(texts, f.valueText(element))
		}
		return join(texts)
	}

	zeroMeansUnset := f.zeroMeaning != "" && !f.hasDefault()
	if zeroMeansUnset && value.IsZero() {
		return ""
	}
	return f.valueText(value)
}

// valueText formats the field's value, or an element of its list, in full.
func (f *field) valueText(value reflect.Value) string {
	// Fence.String hides secrets, but a new password is a change too.
	if fence, ok := value.Interface().(Fence); ok {
		return fence.reveal()
	}

	// The String methods of resources and monitors abbreviate. They have pointer receivers, so
	// they are not found here.
	if _, ok := value.Interface().(fmt.Stringer); ok || f.inner == nil {
		return fmt.Sprint(value)
	}
	return flowYAML(value)
}

// condition returns the test for the condition of a warn tag, or nil if it is unknown. The test
// may assume that the values differ.
func (f *field) condition(name string) func(old, next reflect.Value) bool {
	if value, ok := strings.CutPrefix(name, "="); ok {
		return func(_, next reflect.Value) bool { return fmt.Sprint(next) == value }
	}

	switch name {
	case "change":
		return func(_, _ reflect.Value) bool { return true }
	case "lower":
		return f.isLowered
	case "higher":
		return func(old, next reflect.Value) bool { return f.isLowered(next, old) }
	case "removal":
		return func(_, next reflect.Value) bool { return next.IsZero() }
	case "loss":
		return f.losesValue
	}
	return nil
}

// isLowered reports whether next is less than old, from which it differs. A zero with a meaning of
// its own stands for no limit, and so is more than any other value.
func (f *field) isLowered(old, next reflect.Value) bool {
	eitherZero := old.IsZero() || next.IsZero()
	if f.zeroMeaning != "" && eitherZero {
		return old.IsZero()
	}
	return less(next, old)
}

// losesValue reports whether a change of the field from old to next takes a value away: a list
// loses an element, or another setting was set before. old and next must differ.
func (f *field) losesValue(old, next reflect.Value) bool {
	if !f.isList() {
		return !old.IsZero()
	}

	remaining := elements(next)
	for _, element := range elements(old) {
		if !slices.ContainsFunc(remaining, element.Equal) {
			return true
		}
	}
	return false
}

// summary returns the distinguishing properties of a volume.
func (v *VolumeSpec) summary() string {
	addresses := "no address"
	if addr := v.MountAddr(); addr.IsValid() {
		addresses = addr.String()
		for _, extra := range v.MountAddrs()[1:] {
			addresses += " and " + extra.String()
		}
	}

	copies := "copies"
	if v.Copies == 1 {
		copies = "copy"
	}
	if v.Group != "" {
		copies += " on group " + v.Group
	}
	if v.Disk != "" {
		copies += " on disk " + v.Disk
	}

	exports := "exports"
	if len(v.Exports) == 1 {
		exports = "export"
	}
	return fmt.Sprintf("%s, %d %s, %d %s", addresses, v.Copies, copies, len(v.Exports), exports)
}

// warning implements warner. It describes the harm of changing the setting key from its value in
// before, a *VolumeSpec, to its value in v. It returns "" if there is none.
func (v *VolumeSpec) warning(key string, before any) string {
	old := before.(*VolumeSpec)
	gone := func(addr netip.AddrPort) bool { return !slices.Contains(v.MountAddrs(), addr) }
	affectsAddress := key == "address.kind" || key == "address.ip" || key == "listen"

	switch {
	case key == "copies" && v.Copies == 1:
		return "a single node failure will make the volume unavailable, and a single disk failure will lose its data"
	case key == "copies" && v.Copies < old.Copies:
		return "the volume will tolerate fewer failures"
	case key == "durability" && v.Durability == DurabilityMemory:
		return MemoryRisk
	case affectsAddress && gone(old.MountAddr()) && !old.Parked():
		return "clients must mount the new address"
	case key == "address.also":
		extras := old.MountAddrs()[1:]
		if i := slices.IndexFunc(extras, gone); i >= 0 {
			return "clients that mounted " + extras[i].String() + " must mount another address"
		}
	}
	return ""
}

// join joins words with commas.
func join(words []string) string { return strings.Join(words, ", ") }

// compareExports compares two lists of exports.
func (d *differ) compareExports(key string, old, next []Export) {
	paths := pathsOf(old)
	slices.Sort(paths)

	for _, export := range byName(old, next, func(e *Export) string { return e.Path }) {
		outer := ""
		if export.old == nil {
			outer = enclosingExport(paths, export.name)
		}
		d.compareExport(key, export, outer)
	}
}

// DiffExport is like Diff for a change to the export at path alone. next is nil for a removal.
func (v *VolumeSpec) DiffExport(path string, next *Export) []Change {
	// A new export gets a warning that names the innermost export around it.
	outer := ""
	for i := range v.Exports {
		if candidate := v.Exports[i].Path; len(candidate) > len(outer) && exportfs.IsBelow(path, candidate) {
			outer = candidate
		}
	}

	d := new(differ)
	export := pair[Export]{name: path, old: v.Export(path), next: next}
	d.compareExport("volumes["+v.Name+"].exports", export, outer)
	return d.changes
}

// compareExport lists the addition, the removal or the changes of one export. outer is the path of
// the export that a new one lies in, if any.
func (d *differ) compareExport(parent string, export pair[Export], outer string) {
	if reflect.DeepEqual(export.old, export.next) {
		return
	}

	key := parent + "[" + export.name + "]"
	switch {
	case export.isRemoved():
		d.add(Change{
			Op:     OpRemove,
			Key:    key,
			Old:    export.old.summary(),
			Danger: "clients will lose access; the files remain in the volume",
		})
	case export.isAdded():
		d.addNewExport(key, export.next, outer)
	default:
		d.compareSettings(key, reflect.ValueOf(export.old).Elem(), reflect.ValueOf(export.next).Elem())
	}
}

// addNewExport lists an added export and its optional settings. outer is the path of the existing
// export that contains it, or "".
func (d *differ) addNewExport(key string, export *Export, outer string) {
	danger := ""
	if outer != "" {
		danger = "clients of " + outer + " will have access to this directory only if its own client list allows them"
	}
	d.add(Change{Op: OpAdd, Key: key, New: export.summary(), Danger: danger})

	firstQuota := len(d.changes)
	d.compareQuota(key+".quota", &Quota{}, &export.Quota)
	if outer == "" {
		// No client is writing there yet, so a quota does no harm.
		for i := firstQuota; i < len(d.changes); i++ {
			d.changes[i].Danger = ""
		}
	}

	const unset, harmless = "", ""
	d.compareValue(key+".snapshots", unset, export.Snapshots.String(), export.warning("snapshots", &Export{}))
	d.compareValue(key+".refer", unset, export.Refer, harmless)
	d.compareValue(key+".limit", unset, export.Limit.String(), harmless)
	d.compareValue(key+".audit", unset, export.Audit, harmless)
}

// summary returns the export's client list.
func (e *Export) summary() string { return declared[Export]("clients").text(reflect.ValueOf(*e)) }

// warning implements warner. It describes the harm of changing the setting key from its value in
// before, an *Export, to its value in e. It returns "" if there is none.
func (e *Export) warning(key string, before any) string {
	old := before.(*Export)

	switch key {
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
		// Dates have the form 2027-06-30, so they can be compared as strings.
		if until := e.Snapshots.LockedUntil; until > old.Snapshots.LockedUntil {
			return "before " + until +
				", no command can shorten the schedule, or delete its snapshots, the export or the volume"
		}

		// With 0, the schedule neither takes nor deletes snapshots for that period.
		for i, keep := range e.Snapshots.Keeps() {
			if keep != 0 && keep < old.Snapshots.Keeps()[i] {
				return "the oldest scheduled snapshots will be deleted"
			}
		}
	}
	return ""
}

// MayLoseClients reports whether an export of v is missing from next, or has other clients there.
func (v *VolumeSpec) MayLoseClients(next *VolumeSpec) bool {
	clients := make(map[string][]Client, len(next.Exports))
	for i := range next.Exports {
		clients[next.Exports[i].Path] = next.Exports[i].Clients
	}

	same := func(a, b Client) bool { return a.Match == b.Match && slices.Equal(a.Options, b.Options) }
	return slices.ContainsFunc(v.Exports, func(export Export) bool {
		return !slices.EqualFunc(export.Clients, clients[export.Path], same)
	})
}

// clientsWarning describes the access and the protection that e's client list takes away, if any.
func (e *Export) clientsWarning(old *Export) string {
	var lost []string
	for _, client := range old.Clients {
		keepsAccess := slices.ContainsFunc(e.Clients, client.equal) || e.covers(&client)
		if !keepsAccess {
			lost = append(lost, client.String())
		}
	}

	var warnings []string
	losesProtection := old.isProtected() && len(e.Clients) > 0 && !e.isProtected()
	if losesProtection {
		warnings = append(warnings, "clients will need neither Kerberos nor TLS")
	}
	if len(lost) > 0 {
		warnings = append(warnings, "clients will lose the access granted by "+join(lost))
	}
	return strings.Join(warnings, "; ")
}

// existingDirWarning returns a warning that changing an export's owner, group or mode has no effect
// on a directory that already exists. label names the attribute, and command is the program that
// sets it to value.
func existingDirWarning(label, command string, value any) string {
	return fmt.Sprintf("the directory already exists and keeps its %s; to change that, "+
		"run `%s %v` as root on a client that has no_root_squash", label, command, value)
}

// isProtected reports whether e has clients, and demands Kerberos or TLS of them all.
func (e *Export) isProtected() bool {
	for _, client := range e.Clients {
		options, _ := exportfs.ParseOptions(client.Options) // an invalid option protects nothing
		if options.AdmitsUnprotected() {
			return false
		}
	}
	return len(e.Clients) > 0
}

// covers reports whether e grants the clients of an old entry at least the access that the old
// entry did. It considers only the entry with the same Match, even if other entries also match
// those clients.
func (e *Export) covers(old *Client) bool {
	index := slices.IndexFunc(e.Clients, func(c Client) bool { return c.Match == old.Match })
	if index < 0 {
		return false
	}

	options, err := exportfs.ParseOptions(e.Clients[index].Options)
	oldOptions, oldErr := exportfs.ParseOptions(old.Options)
	return err == nil && oldErr == nil && options.Covers(oldOptions)
}

// Same reports whether two definitions have the same JSON encoding.
func Same[T VolumeSpec | GroupSpec](a, b *T) bool {
	x, errX := json.Marshal(a)
	y, errY := json.Marshal(b)
	return errX == nil && errY == nil && bytes.Equal(x, y)
}
