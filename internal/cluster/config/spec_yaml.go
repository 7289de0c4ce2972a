package config

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
)

// yamlWriter writes a specification, omitting defaults.
type yamlWriter struct{ strings.Builder }

// YAML returns s as a file that ParseSpec parses back to the same value, provided that s is valid.
// It omits defaults and preserves the order of s.
func (s *Spec) YAML() []byte {
	var w yamlWriter
	w.line(0, "# Cluster configuration. Edit it, review the changes with `holdfast config diff -f FILE`, then run `holdfast config apply -f FILE`.")
	if s.Cluster != "" {
		w.line(0, "cluster: %s", Quote(s.Cluster))
		w.WriteByte('\n')
	}
	if len(s.Nodes) > 0 {
		w.line(0, "nodes:")
		for i := range s.Nodes {
			n := &s.Nodes[i]
			w.line(1, "- name: %s", Quote(n.Name))
			if n.Zone != "" {
				w.line(2, "zone: %s", Quote(n.Zone))
			}
			if n.SecondPeer != "" {
				w.line(2, "second_peer: %s", Quote(n.SecondPeer))
			}
			if f := n.Fence; !f.IsZero() {
				w.line(2, "fence:")
				w.line(3, "agent: %s", Quote(f.Agent))
				w.list(3, "with", f.With)
			}
		}
		w.WriteByte('\n')
	}
	if len(s.Volumes) == 0 {
		w.line(0, "volumes: []")
	} else {
		w.line(0, "volumes:")
	}
	for i := range s.Volumes {
		if i > 0 {
			w.WriteByte('\n')
		}
		w.volume(&s.Volumes[i])
		w.offsite(&s.Volumes[i])
	}
	if len(s.Groups) > 0 {
		w.WriteByte('\n')
		w.line(0, "groups:")
	}
	for i := range s.Groups {
		if i > 0 {
			w.WriteByte('\n')
		}
		w.group(&s.Groups[i])
	}
	w.channels(s.Notify)
	return []byte(w.String())
}

// line writes a line at the given indentation level.
func (w *yamlWriter) line(level int, format string, args ...any) {
	w.WriteString(strings.Repeat("  ", level))
	fmt.Fprintf(w, format, args...)
	w.WriteByte('\n')
}

// writeNonDefault writes a line for a value only if it differs from the default.
func writeNonDefault[T comparable](w *yamlWriter, def, value T, level int, key, format string) {
	if value != def {
		w.line(level, key+": "+format, value)
	}
}

func (w *yamlWriter) volume(v *VolumeSpec) {
	w.line(1, "- name: %s", Quote(v.Name))
	if v.Group != "" {
		w.line(2, "group: %s", Quote(v.Group))
	}
	if v.Disk != "" {
		w.line(2, "disk: %s", Quote(v.Disk))
	}
	if v.Adopt != "" {
		w.line(2, "adopt: %s", Quote(v.Adopt))
	}
	writeNonDefault(w, v.impliedCopies(), v.Copies, 2, "copies", "%d")
	w.list(2, "nodes", v.Nodes)
	w.address(&v.Address)
	if v.Listen != v.defaultListen() {
		w.line(2, "listen: %s", Quote(v.Listen))
	}
	writeNonDefault(w, 0, v.NodePort, 2, "node_port", "%d")
	writeNonDefault(w, 0, v.Size, 2, "size", "%v")
	writeNonDefault(w, defaultReserve, v.Reserve, 2, "reserve", "%v")
	writeNonDefault(w, defaultScrubRate, v.ScrubRate, 2, "scrub_rate", "%v")
	writeNonDefault(w, 0, v.RebuildRate, 2, "rebuild_rate", "%v")
	writeNonDefault(w, 0, v.ClientState, 2, "client_state", "%v")
	writeNonDefault(w, "", v.Durability, 2, "durability", "%s")
	writeNonDefault(w, "", v.Delegations, 2, "delegations", "%s")
	if v.NFS4Root != "" {
		w.line(2, "nfs4_root: %s", Quote(v.NFS4Root))
	}
	w.list(2, "hostnames", v.Hostnames)
	w.list(2, "principals", v.Principals)
	if v.OwnerDomain != "" {
		w.line(2, "owner_domain: %s", Quote(v.OwnerDomain))
	}
	w.list(2, "must_answer", v.MustAnswer)
	w.list(2, "prefer", v.Prefer)
	w.failback(v.Failback)
	if len(v.Exports) == 0 {
		w.line(2, "exports: []")
		return
	}
	w.line(2, "exports:")
	for i := range v.Exports {
		w.export(&v.Exports[i])
	}
}

func (w *yamlWriter) failback(f Failback) {
	var def Failback
	if def.setDefaults(); f == def {
		return
	}
	w.line(2, "failback:")
	if f.Policy != def.Policy {
		w.line(3, "policy: %s", Quote(f.Policy))
	}
	writeNonDefault(w, def.After, f.After, 3, "after", "%v")
}

func (w *yamlWriter) address(a *Address) {
	w.line(2, "address:")
	w.line(3, "kind: %s", Quote(a.Kind))
	if a.IP != (Prefix{}) {
		w.line(3, "ip: %s", Quote(a.IP.String()))
	}
	if a.Device != "" {
		w.line(3, "device: %s", Quote(a.Device))
	}
	if !a.fixed() || a.Lifetime != 0 {
		writeNonDefault(w, Duration(defaultLifetime), a.Lifetime, 3, "lifetime", "%v")
	}
	if a.Agent != "" {
		w.line(3, "agent: %s", Quote(a.Agent))
	}
	w.list(3, "with", a.With)
	if len(a.Also) > 0 {
		w.line(3, "also:")
	}
	for _, m := range a.Also {
		if m.Device == "" {
			w.line(4, "- %s", Quote(m.IP.String()))
		} else {
			w.line(4, "- {ip: %s, device: %s}", Quote(m.IP.String()), Quote(m.Device))
		}
	}
}

func (w *yamlWriter) export(e *Export) {
	w.line(3, "- path: %s", Quote(e.Path))
	if len(e.Clients) == 0 {
		w.line(4, "clients: []")
	} else {
		w.line(4, "clients:")
	}
	for _, c := range e.Clients {
		options := ""
		if len(c.Options) > 0 {
			options = ", options: " + flow(c.Options)
		}
		w.line(5, "- {match: %s%s}", Quote(c.Match), options)
	}
	writeNonDefault(w, 0, e.Owner, 4, "uid", "%d")
	writeNonDefault(w, 0, e.Group, 4, "gid", "%d")
	writeNonDefault(w, defaultDirMode, e.Mode, 4, "mode", `"%v"`)
	w.quota(&e.Quota)
	w.snapshotSchedule(e.Snapshots)
	w.claim(e.Claim)
}

// list writes a list of words on one line, unless it is empty.
func (w *yamlWriter) list(level int, key string, words []string) {
	if len(words) > 0 {
		w.line(level, "%s: %s", key, flow(words))
	}
}

func flow(words []string) string {
	quoted := make([]string, len(words))
	for i, word := range words {
		quoted[i] = Quote(word)
	}
	return "[" + strings.Join(quoted, ", ") + "]"
}

// reserved lists the words that some YAML parsers do not read as strings.
var reserved = []string{"true", "false", "null", "yes", "no", "on", "off", "y", "n"}

// Quote returns s as a YAML scalar that every parser reads as a string.
func Quote(s string) string {
	if _, err := netip.ParsePrefix(s); err == nil && !strings.ContainsRune(s, ':') {
		return s
	}
	if _, err := netip.ParseAddrPort(s); err == nil && s[0] != '[' {
		return s
	}
	plain := s != "" && !slices.Contains(reserved, strings.ToLower(s))
	for i, r := range s {
		letter := r >= 'a' && r <= 'z' || r >= 'A' && r <= 'Z' || r == '_' || r == '/'
		plain = plain && (letter || i > 0 && (r >= '0' && r <= '9' || r == '-' || r == '.' || r == '='))
	}
	if plain {
		return s
	}
	var b strings.Builder
	b.WriteByte('"')
	for _, r := range s {
		switch {
		case r == '"' || r == '\\':
			b.WriteByte('\\')
			b.WriteRune(r)
		case r < ' ' || r == 0x7f:
			fmt.Fprintf(&b, `\x%02x`, r)
		default:
			b.WriteRune(r)
		}
	}
	b.WriteByte('"')
	return b.String()
}
