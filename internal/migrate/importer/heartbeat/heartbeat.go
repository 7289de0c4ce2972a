// Package heartbeat reads haresources and ha.cf, the configuration of Heartbeat without Pacemaker.
package heartbeat

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"holdfast/internal/cluster/config"
	"holdfast/internal/migrate/importer"
)

// Source reads haresources and the ha.cf in the same directory.
type Source struct{}

// Recognizes implements importer.Source.
func (Source) Recognizes(name string) bool {
	base := filepath.Base(name)
	return base == "haresources" || base == "ha.cf" || filepath.Ext(base) == ".haresources"
}

// ConfigOf returns the path of the ha.cf that is read together with the named file, or "" if that
// is not a haresources file.
func ConfigOf(name string) string {
	if !(Source{}).Recognizes(name) || filepath.Base(name) == "ha.cf" {
		return ""
	}
	return filepath.Join(filepath.Dir(name), "ha.cf")
}

// Read implements importer.Source.
func (Source) Read(name string, text []byte, open importer.Open) *importer.Setup {
	s := new(importer.Setup)
	s.Manager.Stop = "Run `systemctl disable --now heartbeat` on all machines, starting with those that run no resources. This stops the resources too."
	at := importer.Position{File: name, Line: 1}
	if filepath.Base(name) == "ha.cf" {
		s.Ask(at, "this file is read together with the haresources file in the same directory; import that file instead")
		return s
	}
	config := filepath.Join(filepath.Dir(name), "ha.cf")
	c := cluster{failback: true} // the default, "legacy", returns resources to their original node
	c.hasScript = func(script string) bool {
		_, err := open(filepath.Join(filepath.Dir(name), "resource.d", script))
		return err == nil
	}
	if more, err := open(config); err != nil {
		s.Ask(at, "%s was not found, so the nodes, the timing and the failback policy (auto_failback) are unknown", config)
	} else {
		c.read(s, config, string(more))
	}
	for _, l := range lines(string(text)) {
		s.Groups = append(s.Groups, c.group(s, importer.Position{File: name, Line: l.number}, l.words))
	}
	if len(s.Groups) == 0 {
		s.Ask(at, "this file defines no resources")
	}
	return s
}

// line is a logical line, including its continuation lines.
type line struct {
	number int
	words  []string
}

// lines returns the non-empty lines of text, without comments.
func lines(text string) []line {
	var all []line
	number, more := 0, false
	for l := range strings.Lines(text) {
		number++
		l, _, _ = strings.Cut(strings.TrimSpace(l), "#")
		l = strings.TrimSpace(l)
		rest, continued := strings.CutSuffix(l, "\\")
		words := strings.Fields(rest)
		if more {
			last := &all[len(all)-1]
			last.words = append(last.words, words...)
		} else if len(words) > 0 {
			all = append(all, line{number, words})
		}
		more = continued && len(all) > 0
	}
	return all
}

// cluster holds the settings from ha.cf.
type cluster struct {
	// hasScript reports whether Heartbeat has a script of that name, which it prefers to a service.
	hasScript func(name string) bool
	nodes     []string
	failback  bool
}

// ignoredDirectives lists the ha.cf directives that Holdfast does not need, each with an
// explanation.
var ignoredDirectives = map[string]string{
	"keepalive": "a node renews the leases of its groups every second", "warntime": "status reports a silent node",
	"initdead": "groups start once a majority of the nodes is in contact",
	"mcast":    links, "bcast": links, "ucast": links, "baud": links, "udpport": links, "compression": links, "compression_threshold": links,
	"logfile": logs, "debugfile": logs, "logfacility": logs, "use_logd": logs, "debug": logs, "watchdog": "the kernel watchdog is used automatically",
	"traditional_compression": links, "autojoin": "nodes join with a token",
	"coredumps": itself, "realtime": itself, "rtprio": itself,
}

const (
	itself = "it configures Heartbeat itself"
	links  = "the nodes communicate over TCP, with certificates"
	logs   = "everything is logged to the journal"
)

func (c *cluster) read(s *importer.Setup, file, text string) {
	var all importer.Tokens
	var paths []string // the interfaces that carry heartbeats
	for _, l := range lines(text) {
		t := s.Setting(nil, importer.Position{File: file, Line: l.number}, strings.ToLower(l.words[0]), strings.Join(l.words[1:], " "))
		all = append(all, t)
		switch args := l.words[1:]; t.Name {
		case "node":
			c.nodes = append(c.nodes, strings.Fields(t.Use())...)
		case "crm", "pacemaker":
			if t.Value == "respawn" || t.Bool(false) {
				t.Ask("Pacemaker manages this cluster, so haresources is ignored; import the output of `cibadmin --query` or `crm configure show` instead")
			}
		case "stonith", "stonith_host":
			t.Value = strings.Join(args[:min(len(args), 2)], " ") // the rest may be a password
			t.Ask("configure fencing for each node with `holdfast node set --fence`")
		case "ping", "ping_group":
			t.Ask("to move a group when its node cannot reach an address, add a monitor to the group; see `holdfast group set --help`")
		case "serial":
			t.Ask("Holdfast cannot use a serial link; for a second network, set each node's second_peer")
		case "mcast", "ucast", "bcast":
			if t.Name != "bcast" {
				args = args[:min(len(args), 1)]
			}
			for _, device := range args {
				device = strings.TrimSuffix(device, ",")
				if len(paths) > 0 && !slices.Contains(paths, device) {
					t.Ask("%s is a second link, but this file does not say which address each node has there. Add these addresses to this file as `nodes: [{name: NODE, second_peer: ADDRESS}]`", device)
				}
				paths = append(paths, device)
			}
		}
	}
	all.Omit(ignoredDirectives)
	c.failback = !all.Find("nice_failback").Bool(false) // the older, inverse setting
	if t := all.Find("auto_failback"); !strings.EqualFold(t.Use(), "legacy") {
		c.failback = t.Bool(c.failback)
	}
	m := &importer.Membership{Position: importer.Position{File: file, Line: 1}, Nodes: c.nodes, Silence: defaultDeadtime}
	if t := all.Find("deadtime"); t != nil {
		text := t.Use()
		if !strings.HasSuffix(text, "s") {
			text += "s"
		}
		if d, err := time.ParseDuration(text); err == nil && d > 0 {
			m.Silence = d
			m.SilenceAt = t.Position
		} else {
			t.Ask("expected a number of seconds, or a time such as 1500ms")
		}
	}
	s.Membership = m
}

// defaultDeadtime applies if ha.cf does not set deadtime.
const defaultDeadtime = 30 * time.Second

// group parses a line of haresources: a node, followed by its resources in start order.
func (c *cluster) group(s *importer.Setup, at importer.Position, words []string) importer.Group {
	g := importer.Group{Position: at, Spec: config.NewGroup("")}
	g.Spec.Nodes = slices.Clone(c.nodes)
	g.Spec.Prefer = []string{words[0]}
	if len(c.nodes) > 0 && !slices.Contains(c.nodes, words[0]) {
		g.Ask(at, "node %s is not listed in ha.cf", words[0])
		g.Spec.Nodes = append(g.Spec.Nodes, words[0])
	}
	if c.failback {
		g.Spec.Failback.Policy = config.FailbackAuto
	}
	for _, word := range words[1:] {
		if r, ok := resource(s, at, word, c.hasScript); ok {
			g.Resources = append(g.Resources, r)
		}
	}
	if len(words) == 1 {
		g.Ask(at, "this line names a node but no resources")
	}
	g.Spec.Name = s.NewName(name(&g))
	return g
}

// resource parses a word of haresources: a script name followed by arguments, separated by ::. It
// reports whether the word becomes a resource.
func resource(s *importer.Setup, at importer.Position, word string, hasScript func(name string) bool) (importer.Resource, bool) {
	r := importer.Resource{Position: at}
	t := s.Word(nil, at, word)
	parts := strings.Split(t.Use(), "::")
	script := parts[0]
	var args importer.Tokens
	for _, arg := range parts[1:] {
		args = append(args, s.Word(t, at, arg))
	}
	arg := func(i int) string {
		if i >= len(args) {
			return ""
		}
		return args[i].Use()
	}
	switch {
	case script == "MailTo" || script == "AudibleAlarm" || script == "WinPopup":
		t.Ask("Holdfast sends no notifications; watch `holdfast status --nagios` or the metrics instead")
		return r, false
	case script == "SendArp":
		t.Omit("Holdfast announces addresses to their neighbors itself")
		return r, false
	case script == "IPaddr" || script == "IPaddr2":
		address(&r, arg(0))
	case strings.Trim(script, "0123456789./") == "" || strings.Contains(script, "/"):
		address(&r, script)
	case script == "drbddisk":
		r.Agent("linbit", "drbd", []importer.Param{{Name: "drbd_resource", Value: arg(0)}})
	case script == "Filesystem":
		params := []importer.Param{{Name: "device", Value: arg(0)}, {Name: "directory", Value: arg(1)}, {Name: "fstype", Value: arg(2)}, {Name: "options", Value: arg(3)}}
		r.Agent("heartbeat", script, slices.DeleteFunc(params, func(p importer.Param) bool { return p.Value == "" }))
	case script == "LVM":
		r.Spec.LVM = arg(0)
		r.Ask("LVM itself must restrict volume group %s to one node: set system_id_source = \"uname\" in lvm.conf on all nodes, and run `vgchange --systemid $(uname -n) %[1]s` on the node where it is active", arg(0))
	default:
		r.Service(script)
		if hasScript(script) {
			t.Ask("resource.d/%s is a script, not a service; run it as a program (exec), with a check that exits with 0 while it is running", script)
			r.Held = true
		} else if len(args) > 0 {
			t.Ask("a systemd service takes no arguments; create a dedicated unit for this, or run it as a program (exec)")
			r.Held = true
		}
	}
	return r, true
}

// address parses ADDRESS/BITS/INTERFACE/BROADCAST. Only ADDRESS is required.
func address(r *importer.Resource, text string) {
	ip, rest, _ := strings.Cut(text, "/")
	// next cuts off the next field if it is numeric or not, as requested.
	next := func(numeric bool) string {
		field, after, _ := strings.Cut(rest, "/")
		if (strings.Trim(field, "0123456789.") == "") != numeric {
			return ""
		}
		rest = after
		return field
	}
	bits := next(true)
	device := next(false)
	r.Address(ip, bits, device, rest)
}

// name returns a name for the group, based on its last service.
func name(g *importer.Group) string {
	for _, r := range slices.Backward(g.Resources) {
		if strings.HasPrefix(r.Spec.Systemd, "nfs") {
			return "nfs" // the name also fits if Holdfast's server replaces the service
		}
		if r.Spec.Systemd != "" {
			return strings.TrimSuffix(r.Spec.Systemd, ".service")
		}
	}
	return fmt.Sprintf("group-%s", g.Spec.Prefer[0])
}
