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

// Source reads haresources, with the ha.cf beside it.
type Source struct{}

// Knows implements migrate.Source.
func (Source) Knows(name string) bool {
	base := filepath.Base(name)
	return base == "haresources" || base == "ha.cf" || filepath.Ext(base) == ".haresources"
}

// Read implements migrate.Source.
func (Source) Read(name string, text []byte, open migrate.Open) *migrate.Setup {
	s := &migrate.Setup{Outage: "Heartbeat stops all that it runs when it is stopped. On all machines, those that run nothing first: `systemctl disable --now heartbeat`."}
	at := migrate.Place{File: name, Line: 1}
	if filepath.Base(name) == "ha.cf" {
		s.Ask(at, "this is read with the haresources beside it: import that")
		return s
	}
	config := filepath.Join(filepath.Dir(name), "ha.cf")
	c := cluster{failback: true} // "legacy", which is the default, gives back what a node had at first
	if more, err := open(config); err != nil {
		s.Ask(at, "there is no %s: it is not known which nodes there are, nor whether groups return to theirs (auto_failback)", config)
	} else {
		c.read(s, config, string(more))
	}
	for _, l := range lines(string(text)) {
		s.Groups = append(s.Groups, c.group(s, migrate.Place{File: name, Line: l.number}, l.words))
	}
	if len(s.Groups) == 0 {
		s.Ask(at, "there are no resources here")
	}
	return s
}

// line is one of a file, with those that it continues with.
type line struct {
	number int
	words  []string
}

// lines are those with something on them, without comments.
func lines(text string) []line {
	var all []line
	number, more := 0, false
	for l := range strings.Lines(text) {
		number++
		l, _, _ = strings.Cut(strings.TrimSpace(l), "#")
		l = strings.TrimSpace(l)
		rest, goesOn := strings.CutSuffix(l, "\\")
		words := strings.Fields(rest)
		if more {
			last := &all[len(all)-1]
			last.words = append(last.words, words...)
		} else if len(words) > 0 {
			all = append(all, line{number, words})
		}
		more = goesOn && len(all) > 0
	}
	return all
}

// cluster is what ha.cf says.
type cluster struct {
	nodes    []string
	failback bool
}

// whys are the reasons why words of ha.cf are left out.
var whys = map[string]string{
	"keepalive": timing, "deadtime": timing, "warntime": timing, "initdead": timing, "deadping": timing,
	"mcast": links, "bcast": links, "ucast": links, "serial": links, "baud": links, "udpport": links, "ping": "the nodes find out themselves who of them is cut off", "ping_group": "the nodes find out themselves who of them is cut off",
	"logfile": logs, "debugfile": logs, "logfacility": logs, "use_logd": logs, "debug": logs, "watchdog": "the kernel's watchdog is used by itself",
	"crm": "", "pacemaker": "",
}

const (
	timing = "a node counts as lost when it has not answered for 6 s"
	links  = "the nodes talk by TCP, with certificates"
	logs   = "everything is logged to the journal"
)

func (c *cluster) read(s *migrate.Setup, file, text string) {
	for _, l := range lines(text) {
		at := migrate.Place{File: file, Line: l.number}
		why, known := whys[l.words[0]]
		switch value := strings.Join(l.words[1:], " "); l.words[0] {
		case "node":
			c.nodes = append(c.nodes, l.words[1:]...)
		case "auto_failback":
			c.failback = value != "off"
		case "crm", "pacemaker":
			if value != "off" && value != "no" && value != "false" {
				s.Ask(at, "this cluster is run by Pacemaker, and haresources does not count: import what `cibadmin --query` or `crm configure show` prints")
			}
		case "stonith", "stonith_host":
			s.Ask(at, "%s: say how each machine is turned off with `holdfast node fence`", strings.Join(l.words, " "))
		default:
			if !known {
				s.Ask(at, "%s: it is not known what would do this here", strings.Join(l.words, " "))
				continue
			}
			s.LeftOut = append(s.LeftOut, migrate.Word{Name: l.words[0], Why: why})
		}
	}
}

// group reads a line of haresources: a node, and what runs there, from the left to the right.
func (c *cluster) group(s *migrate.Setup, at migrate.Place, words []string) migrate.Group {
	g := migrate.Group{Place: at, Spec: config.NewGroup("")}
	g.Spec.Nodes, g.Spec.Prefer = slices.Clone(c.nodes), []string{words[0]}
	if len(c.nodes) > 0 && !slices.Contains(c.nodes, words[0]) {
		g.Ask(at, "%s is no node of ha.cf", words[0])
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
	g.Last()
	g.Spec.Name = s.NewName(name(&g))
	return g
}

// without are the scripts that do nothing that is needed here.
var without = map[string]string{
	"MailTo": "`holdfast status --nagios` and the metrics tell of what happens", "AudibleAlarm": "`holdfast status --nagios` and the metrics tell of what happens",
	"WinPopup": "`holdfast status --nagios` and the metrics tell of what happens", "SendArp": "neighbours are told where an address is",
}

// resource reads a word of haresources: a script, and its arguments behind ::.
func resource(at migrate.Place, word string, g *migrate.Group) (migrate.Resource, bool) {
	r := migrate.Resource{Place: at}
	script, rest, _ := strings.Cut(word, "::")
	args := append(strings.Split(rest, "::"), "", "", "", "")
	if why, ok := without[script]; ok {
		g.LeftOut = append(g.LeftOut, migrate.Word{Name: script, Why: why})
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
		r.Is.LVM = args[0]
		r.Ask("LVM itself has to keep the volume group %s to one machine: set system_id_source = \"uname\" in lvm.conf on all, and `vgchange --systemid $(uname -n) %s` where it is now", args[0], args[0])
	default:
		r.Service(script)
		if rest != "" {
			r.Ask("%s has arguments, which a service of systemd has not: make it a unit of its own, or a program (exec)", word)
			r.Held = true
		}
	}
	return r, true
}

// address reads ADDRESS/BITS/INTERFACE/BROADCAST, of which all but the first may be missing.
func address(r *migrate.Resource, text string) {
	parts := strings.Split(text, "/")
	bits := ""
	for i, p := range parts[1:] {
		if strings.Trim(p, "0123456789.") == "" && i == 0 {
			bits = p
			continue
		}
		r.Leave(p, "the interface is the one with an address in the same network")
	}
	r.Address(parts[0], bits)
}

// name is what a group is called: after what runs last.
func name(g *migrate.Group) string {
	for _, r := range slices.Backward(g.Resources) {
		if r.Is.Systemd != "" {
			return strings.TrimSuffix(r.Is.Systemd, ".service")
		}
	}
	return fmt.Sprintf("group-%s", g.Spec.Prefer[0])
}
