// Package heartbeat reads haresources and ha.cf, the configuration of Heartbeat without Pacemaker.
package heartbeat

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"holdfast/internal/cli/migrate"
	"holdfast/internal/cluster/config"
)

// Source reads haresources and the ha.cf in the same directory.
type Source struct{}

// Recognizes implements migrate.Source.
func (Source) Recognizes(name string) bool {
	base := filepath.Base(name)
	return base == "haresources" || base == "ha.cf" || filepath.Ext(base) == ".haresources"
}

// Read implements migrate.Source.
func (Source) Read(name string, text []byte, open migrate.Open) *migrate.Setup {
	s := &migrate.Setup{StopInstructions: "Stopping Heartbeat stops all of its resources. Run `systemctl disable --now heartbeat` on all machines, starting with those that run no resources."}
	at := migrate.Position{File: name, Line: 1}
	if filepath.Base(name) == "ha.cf" {
		s.Ask(at, "this file is read together with the haresources file in the same directory; import that file instead")
		return s
	}
	config := filepath.Join(filepath.Dir(name), "ha.cf")
	c := cluster{failback: true} // the default, "legacy", returns resources to their original node
	if more, err := open(config); err != nil {
		s.Ask(at, "%s was not found, so the list of nodes and the failback policy (auto_failback) are unknown", config)
	} else {
		c.read(s, config, string(more))
	}
	for _, l := range lines(string(text)) {
		s.Groups = append(s.Groups, c.group(s, migrate.Position{File: name, Line: l.number}, l.words))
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
	nodes    []string
	failback bool
}

// ignoredDirectives lists the ha.cf directives that Holdfast does not need, each with an
// explanation.
var ignoredDirectives = map[string]string{
	"keepalive": timing, "deadtime": timing, "warntime": timing, "initdead": timing, "deadping": timing,
	"mcast": links, "bcast": links, "ucast": links, "serial": links, "baud": links, "udpport": links, "ping": "the nodes detect network partitions themselves", "ping_group": "the nodes detect network partitions themselves",
	"logfile": logs, "debugfile": logs, "logfacility": logs, "use_logd": logs, "debug": logs, "watchdog": "the kernel watchdog is used automatically",
	"crm": "", "pacemaker": "",
}

const (
	timing = "a node is considered lost after it has not responded for 6 s"
	links  = "the nodes communicate over TCP, with certificates"
	logs   = "everything is logged to the journal"
)

func (c *cluster) read(s *migrate.Setup, file, text string) {
	for _, l := range lines(text) {
		at := migrate.Position{File: file, Line: l.number}
		why, known := ignoredDirectives[l.words[0]]
		switch value := strings.Join(l.words[1:], " "); l.words[0] {
		case "node":
			c.nodes = append(c.nodes, l.words[1:]...)
		case "auto_failback":
			c.failback = value != "off"
		case "crm", "pacemaker":
			if value != "off" && value != "no" && value != "false" {
				s.Ask(at, "Pacemaker manages this cluster, so haresources is ignored; import the output of `cibadmin --query` or `crm configure show` instead")
			}
		case "stonith", "stonith_host":
			s.Ask(at, "%s: configure fencing for each node with `holdfast node fence`", strings.Join(l.words, " "))
		default:
			if !known {
				s.Ask(at, "%s: no known equivalent in Holdfast", strings.Join(l.words, " "))
				continue
			}
			s.Omitted = append(s.Omitted, migrate.Omission{Name: l.words[0], Why: why})
		}
	}
}

// group parses a line of haresources: a node, followed by its resources in start order.
func (c *cluster) group(s *migrate.Setup, at migrate.Position, words []string) migrate.Group {
	g := migrate.Group{Position: at, Spec: config.NewGroup("")}
	g.Spec.Nodes, g.Spec.Prefer = slices.Clone(c.nodes), []string{words[0]}
	if len(c.nodes) > 0 && !slices.Contains(c.nodes, words[0]) {
		g.Ask(at, "node %s is not listed in ha.cf", words[0])
		g.Spec.Nodes = append(g.Spec.Nodes, words[0])
	}
	if c.failback {
		g.Spec.Failback.Policy = config.FailbackAuto
	}
	for _, word := range words[1:] {
		if r, ok := resource(at, word, &g); ok {
			g.Resources = append(g.Resources, r)
		}
	}
	g.MoveAddressesLast()
	g.Spec.Name = s.NewName(name(&g))
	return g
}

// ignoredScripts lists the resource scripts that Holdfast does not need, each with an explanation.
var ignoredScripts = map[string]string{
	"MailTo": "use `holdfast status --nagios` and the metrics for monitoring", "AudibleAlarm": "use `holdfast status --nagios` and the metrics for monitoring",
	"WinPopup": "use `holdfast status --nagios` and the metrics for monitoring", "SendArp": "Holdfast announces addresses to their neighbors",
}

// resource parses a word of haresources: a script name followed by arguments, separated by ::.
func resource(at migrate.Position, word string, g *migrate.Group) (migrate.Resource, bool) {
	r := migrate.Resource{Position: at}
	script, rest, _ := strings.Cut(word, "::")
	args := append(strings.Split(rest, "::"), "", "", "", "")
	if why, ok := ignoredScripts[script]; ok {
		g.Omitted = append(g.Omitted, migrate.Omission{Name: script, Why: why})
		return r, false
	}
	switch {
	case script == "IPaddr" || script == "IPaddr2":
		address(&r, args[0])
	case strings.Trim(script, "0123456789./") == "" || strings.Contains(script, "/"):
		address(&r, script)
	case script == "drbddisk":
		r.Agent("linbit", "drbd", []migrate.Param{{Name: "drbd_resource", Value: args[0]}})
	case script == "Filesystem":
		params := []migrate.Param{{Name: "device", Value: args[0]}, {Name: "directory", Value: args[1]}, {Name: "fstype", Value: args[2]}, {Name: "options", Value: args[3]}}
		r.Agent("heartbeat", script, slices.DeleteFunc(params, func(p migrate.Param) bool { return p.Value == "" }))
	case script == "LVM":
		r.Spec.LVM = args[0]
		r.Ask("LVM itself must restrict volume group %s to one node: set system_id_source = \"uname\" in lvm.conf on all nodes, and run `vgchange --systemid $(uname -n) %s` on the node where it is active", args[0], args[0])
	default:
		r.Service(script)
		if rest != "" {
			r.Ask("%s has arguments, but a systemd service takes none; create a dedicated unit for it, or run it as a program (exec)", word)
			r.Held = true
		}
	}
	return r, true
}

// address parses ADDRESS/BITS/INTERFACE/BROADCAST. Only ADDRESS is required.
func address(r *migrate.Resource, text string) {
	parts := strings.Split(text, "/")
	bits := ""
	for i, p := range parts[1:] {
		if strings.Trim(p, "0123456789.") == "" && i == 0 {
			bits = p
			continue
		}
		r.Omit(p, "Holdfast uses the interface that has an address in the same network")
	}
	r.Address(parts[0], bits)
}

// name returns a name for the group, based on its last service.
func name(g *migrate.Group) string {
	for _, r := range slices.Backward(g.Resources) {
		if r.Spec.Systemd != "" {
			return strings.TrimSuffix(r.Spec.Systemd, ".service")
		}
	}
	return fmt.Sprintf("group-%s", g.Spec.Prefer[0])
}
