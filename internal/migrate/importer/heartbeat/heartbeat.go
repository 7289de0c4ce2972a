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
	setup := new(importer.Setup)
	setup.Manager.Stop = "Run `systemctl disable --now heartbeat` on all machines, starting with those that run no " +
		"resources. This stops the resources too."
	position := importer.Position{File: name, Line: 1}
	if filepath.Base(name) == "ha.cf" {
		setup.Ask(position,
			"this file is read together with the haresources file in the same directory; import that file instead")
		return setup
	}

	configFile := filepath.Join(filepath.Dir(name), "ha.cf")
	settings := cluster{failback: true} // the default, "legacy", returns resources to their original node
	settings.hasScript = func(script string) bool {
		_, err := open(filepath.Join(filepath.Dir(name), "resource.d", script))
		return err == nil
	}
	if configText, err := open(configFile); err != nil {
		setup.Ask(position,
			"%s was not found, so the nodes, the timing and the failback policy (auto_failback) are unknown",
			configFile)
	} else {
		settings.read(setup, configFile, string(configText))
	}

	for _, line := range lines(string(text)) {
		linePosition := importer.Position{File: name, Line: line.number}
		setup.Groups = append(setup.Groups, settings.group(setup, linePosition, line.words))
	}
	if len(setup.Groups) == 0 {
		setup.Ask(position, "this file defines no resources")
	}
	return setup
}

// line is a logical line, including its continuation lines.
type line struct {
	number int
	words  []string
}

// lines returns the non-empty lines of text, without comments.
func lines(text string) []line {
	var all []line
	number := 0
	isContinuation := false

	for raw := range strings.Lines(text) {
		number++
		raw, _, _ = strings.Cut(strings.TrimSpace(raw), "#")
		raw = strings.TrimSpace(raw)
		rest, continued := strings.CutSuffix(raw, "\\")
		words := strings.Fields(rest)

		if isContinuation {
			last := &all[len(all)-1]
			last.words = append(last.words, words...)
		} else if len(words) > 0 {
			all = append(all, line{number: number, words: words})
		}
		isContinuation = continued && len(all) > 0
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
	"keepalive":               "a node renews the leases of its groups every second",
	"warntime":                "status reports a silent node",
	"initdead":                "groups start once a majority of the nodes is in contact",
	"mcast":                   reasonLinks,
	"bcast":                   reasonLinks,
	"ucast":                   reasonLinks,
	"baud":                    reasonLinks,
	"udpport":                 reasonLinks,
	"compression":             reasonLinks,
	"compression_threshold":   reasonLinks,
	"logfile":                 reasonLogs,
	"debugfile":               reasonLogs,
	"logfacility":             reasonLogs,
	"use_logd":                reasonLogs,
	"debug":                   reasonLogs,
	"watchdog":                "the kernel watchdog is used automatically",
	"traditional_compression": reasonLinks,
	"autojoin":                "nodes join with a token",
	"coredumps":               reasonInternal,
	"realtime":                reasonInternal,
	"rtprio":                  reasonInternal,
}

const (
	reasonInternal = "it configures Heartbeat itself"
	reasonLinks    = "the nodes communicate over TCP, with certificates"
	reasonLogs     = "everything is logged to the journal"
)

// read reads ha.cf into c, and sets the setup's membership.
func (c *cluster) read(setup *importer.Setup, file, text string) {
	var all importer.Tokens
	var devices []string // the interfaces that carry heartbeats
	for _, line := range lines(text) {
		position := importer.Position{File: file, Line: line.number}
		args := line.words[1:]
		directive := setup.AddSetting(nil, position, strings.ToLower(line.words[0]), strings.Join(args, " "))
		all = append(all, directive)

		switch directive.Name {
		case "node":
			c.nodes = append(c.nodes, strings.Fields(directive.Use())...)
		case "crm", "pacemaker":
			if directive.Value == "respawn" || directive.Bool(false) {
				directive.Ask("Pacemaker manages this cluster, so haresources is ignored; " +
					"import the output of `cibadmin --query` or `crm configure show` instead")
			}
		case "stonith", "stonith_host":
			directive.Value = strings.Join(args[:min(len(args), 2)], " ") // the rest may be a password
			directive.Ask("configure fencing for each node with `holdfast node set --fence`")
		case "ping", "ping_group":
			directive.Ask("to move a group when its node cannot reach an address, add a monitor to the group; " +
				"see `holdfast group set --help`")
		case "serial":
			directive.Ask("Holdfast cannot use a serial link; for a second network, set each node's second_peer")
		case "mcast", "ucast", "bcast":
			// Only bcast can list several interfaces.
			if directive.Name != "bcast" {
				args = args[:min(len(args), 1)]
			}
			for _, device := range args {
				device = strings.TrimSuffix(device, ",")
				if len(devices) > 0 && !slices.Contains(devices, device) {
					directive.Ask("%s is a second link, but this file does not say which address each node has "+
						"there. Add these addresses to this file as `nodes: [{name: NODE, second_peer: ADDRESS}]`",
						device)
				}
				devices = append(devices, device)
			}
		}
	}
	all.Omit(ignoredDirectives)

	c.failback = !all.Find("nice_failback").Bool(false) // the older, inverse setting
	if auto := all.Find("auto_failback"); !strings.EqualFold(auto.Use(), "legacy") {
		c.failback = auto.Bool(c.failback)
	}

	membership := &importer.Membership{
		Position: importer.Position{File: file, Line: 1},
		Nodes:    c.nodes,
		Silence:  defaultDeadtime,
	}
	if deadtime := all.Find("deadtime"); deadtime != nil {
		value := deadtime.Use()
		// A number without a unit means seconds.
		if !strings.HasSuffix(value, "s") {
			value += "s"
		}
		if d, err := time.ParseDuration(value); err == nil && d > 0 {
			membership.Silence = d
			membership.SilenceAt = deadtime.Position
		} else {
			deadtime.Ask("expected a number of seconds, or a time such as 1500ms")
		}
	}
	setup.Membership = membership
}

// defaultDeadtime applies if ha.cf does not set deadtime.
const defaultDeadtime = 30 * time.Second

// group parses a line of haresources: a node, followed by its resources in start order.
func (c *cluster) group(setup *importer.Setup, position importer.Position, words []string) importer.Group {
	group := importer.Group{Position: position, Spec: config.NewGroup("")}
	group.Spec.Nodes = slices.Clone(c.nodes)
	preferred := words[0]
	group.Spec.Prefer = []string{preferred}
	if len(c.nodes) > 0 && !slices.Contains(c.nodes, preferred) {
		group.Ask(position, "node %s is not listed in ha.cf", preferred)
		group.Spec.Nodes = append(group.Spec.Nodes, preferred)
	}
	if c.failback {
		group.Spec.Failback.Policy = config.FailbackAuto
	}

	for _, word := range words[1:] {
		if r, ok := resource(setup, position, word, c.hasScript); ok {
			group.Resources = append(group.Resources, r)
		}
	}
	if len(words) == 1 {
		group.Ask(position, "this line names a node but no resources")
	}

	group.Spec.Name = setup.NewGroupName(name(&group))
	return group
}

// resource parses a word of haresources: a script name followed by arguments, separated by ::. It
// reports whether the word becomes a resource. hasScript reports whether the directory resource.d
// has a script of a given name.
func resource(
	setup *importer.Setup, position importer.Position, word string, hasScript func(name string) bool,
) (importer.Resource, bool) {
	result := importer.Resource{Position: position}
	token := setup.AddWord(nil /* parent */, position, word)
	parts := strings.Split(token.Use(), "::")
	script := parts[0]
	var args importer.Tokens
	for _, arg := range parts[1:] {
		args = append(args, setup.AddWord(token, position, arg))
	}

	// An argument is claimed only when it is used, so that any others get a remark.
	arg := func(i int) string {
		if i >= len(args) {
			return ""
		}
		return args[i].Use()
	}

	isBareAddress := strings.Trim(script, "0123456789./") == "" || strings.Contains(script, "/")
	switch {
	case script == "MailTo" || script == "AudibleAlarm" || script == "WinPopup":
		token.Ask("Holdfast sends no notifications; watch `holdfast status --nagios` or the metrics instead")
		return result, false
	case script == "SendArp":
		token.Omit("Holdfast announces addresses to their neighbors itself")
		return result, false
	case script == "IPaddr" || script == "IPaddr2":
		address(&result, arg(0))
	case isBareAddress:
		address(&result, script)
	case script == "drbddisk":
		result.SetAgent("linbit", "drbd", []importer.Param{{Name: "drbd_resource", Value: arg(0)}})
	case script == "Filesystem":
		params := []importer.Param{
			{Name: "device", Value: arg(0)},
			{Name: "directory", Value: arg(1)},
			{Name: "fstype", Value: arg(2)},
			{Name: "options", Value: arg(3)},
		}
		params = slices.DeleteFunc(params, func(p importer.Param) bool { return p.Value == "" })
		result.SetAgent("heartbeat", script, params)
	case script == "LVM":
		result.Spec.LVM = arg(0)
		result.Ask("LVM itself must restrict volume group %s to one node: "+
			"set system_id_source = \"uname\" in lvm.conf on all nodes, "+
			"and run `vgchange --systemid $(uname -n) %[1]s` on the node where it is active", arg(0))
	default:
		result.SetService(script)
		if hasScript(script) {
			token.Ask("resource.d/%s is a script, not a service; run it as a program (exec), "+
				"with a check that exits with 0 while it is running", script)
			result.Held = true
		} else if len(args) > 0 {
			token.Ask("a systemd service takes no arguments; create a dedicated unit for this, " +
				"or run it as a program (exec)")
			result.Held = true
		}
	}
	return result, true
}

// address parses ADDRESS/BITS/INTERFACE/BROADCAST. Only ADDRESS is required.
func address(result *importer.Resource, text string) {
	ip, rest, _ := strings.Cut(text, "/")

	// next cuts off the next field if it is of the wanted kind, and returns "" otherwise.
	next := func(wantNumeric bool) string {
		field, after, _ := strings.Cut(rest, "/")
		isNumeric := strings.Trim(field, "0123456789.") == ""
		if isNumeric != wantNumeric {
			return ""
		}
		rest = after
		return field
	}

	bits := next(true /* wantNumeric */)
	device := next(false /* wantNumeric */)
	broadcast := rest
	result.SetAddress(ip, bits, device, broadcast)
}

// name returns a name for the group, based on its last service.
func name(group *importer.Group) string {
	for _, r := range slices.Backward(group.Resources) {
		if strings.HasPrefix(r.Spec.Systemd, "nfs") {
			return "nfs" // the name also fits if Holdfast's server replaces the service
		}
		if r.Spec.Systemd != "" {
			return strings.TrimSuffix(r.Spec.Systemd, ".service")
		}
	}
	return fmt.Sprintf("group-%s", group.Spec.Prefer[0])
}
