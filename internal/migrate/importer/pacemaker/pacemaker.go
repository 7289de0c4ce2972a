// Package pacemaker reads the configuration of a Pacemaker cluster: a CIB, as printed by
// `cibadmin --query` and `pcs cluster cib`; or the statements of `crm configure show`.
package pacemaker

import (
	"cmp"
	"errors"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"holdfast/internal/cluster/config"
	"holdfast/internal/migrate/importer"
)

// Source reads both formats.
type Source struct{}

// Recognizes implements importer.Source.
func (Source) Recognizes(name string) bool {
	return slices.Contains([]string{".crm", ".cib", ".xml", ".pcs"}, filepath.Ext(name))
}

// pcsText matches the commands of pcs and its output for people, which changes with each release.
var pcsText = regexp.MustCompile(`(?m)^(?:Cluster [Nn]ame:|\s*Resource: \S+ \(class=|[ \t]*(?:` + prompt + `)?(?:sudo +)?pcs )`)

// Detect reports whether text is in one of these formats, regardless of the file name.
func Detect(text []byte) bool {
	return strings.HasPrefix(strings.TrimSpace(string(text)), "<") || pcsText.Match(text) || anyCommand.Match(text)
}

// Read implements importer.Source.
func (Source) Read(name string, text []byte, _ importer.Open) *importer.Setup {
	c := &cib{s: new(importer.Setup), at: importer.Position{File: name, Line: 1}}
	var err error
	switch {
	case strings.HasPrefix(strings.TrimSpace(string(text)), "<"):
		err = c.readXML(string(text))
	case pcsText.Match(text):
		err = errors.New("the commands and reports of pcs cannot be read; import the output of `pcs cluster cib`, or /var/lib/pacemaker/cib/cib.xml")
	default:
		c.readCommands(string(text))
	}
	if err != nil {
		s := new(importer.Setup)
		s.Ask(c.at, "%v", err)
		return s
	}
	c.s.Manager = importer.Manager{
		Stop:   "Run `systemctl disable --now pacemaker corosync` on all machines, starting with those that run no resources. This stops the resources too.",
		Timing: "/etc/corosync/corosync.conf",
		Detach: "Stop Pacemaker but leave its resources running: run `crm configure property maintenance-mode=true` or `pcs property set maintenance-mode=true`, then `systemctl disable --now pacemaker corosync` on all machines.",
	}
	t := &translation{cib: c}
	t.cluster()
	t.fences()
	t.expandRules()
	t.groups()
	if len(c.s.Groups) == 0 {
		c.s.Ask(c.at, "this file defines no resources")
	}
	return c.s
}

// translation converts a Pacemaker configuration into groups.
type translation struct {
	*cib
	optIn       bool // resources run only where a location constraint allows them
	maintenance bool
	units       []unit
	unitsOf     map[string][]int // by resource ID; empty for fencing devices
	before      map[[2]int]bool  // the first unit starts before the second
	dependences []dependence
}

// ignoredProperties lists the cluster properties that do not affect the resources.
var ignoredProperties = map[string]string{
	"dc-version": itself, "cluster-infrastructure": itself, "cluster-name": itself, "have-watchdog": itself, "last-lrm-refresh": itself,
	"expected-quorum-votes": itself, "cluster-recheck-interval": itself, "batch-limit": itself, "dc-deadtime": itself,
	"pe-error-series-max": itself, "pe-warn-series-max": itself, "pe-input-series-max": itself,
}

// cluster translates the cluster properties and the states of the nodes.
func (t *translation) cluster() {
	t.properties.Omit(ignoredProperties)
	for _, name := range []string{"stonith-enabled", "fencing-enabled"} { // renamed in 3.0.2
		if p := t.properties.Find(name); !p.Bool(true) {
			t.s.Note(p.Position, "%s=false: nothing prevented two nodes from using the same storage. "+
				"Holdfast prevents this with a watchdog, so failover takes a few seconds longer. "+
				"To keep the old behavior, set `may_run_twice: true` on the group", name)
		}
	}
	switch p := t.properties.Find("no-quorum-policy"); strings.ToLower(p.Use()) {
	case "", "stop":
	case "ignore":
		t.s.Note(p.Position, "no-quorum-policy=ignore: two nodes alone cannot determine which of them is isolated. Holdfast uses a third vote instead, from a witness on any small machine")
	default:
		p.Ask("a node that loses the majority always stops its groups")
	}
	t.optIn = !t.properties.Find("symmetric-cluster").Bool(true)
	p := t.properties.Find("maintenance-mode")
	t.maintenance = p.Bool(false)
	if t.maintenance {
		t.s.Note(p.Position, "%v: the groups are unmanaged. Remove `unmanaged` when Holdfast should take them over", p)
	}
	if p := t.properties.Find("default-resource-stickiness"); p != nil && t.defaults.Find("resource-stickiness") == nil {
		t.defaults = append(t.defaults, t.s.Setting(nil, p.Position, "resource-stickiness", p.Use()))
	}
	for _, n := range t.nodes {
		if n.standby {
			t.s.Ask(n.at, "node %s is in standby; to keep it that way, run `holdfast standby %s`", n.name, n.name)
		}
	}
}

// fences converts Pacemaker's STONITH resources into per-node fencing devices.
func (t *translation) fences() {
	for i := range t.primitives {
		p := &t.primitives[i]
		p.Use()
		switch {
		case p.class != "stonith":
			continue
		case strings.HasSuffix(p.kind, "sbd"):
			p.Ask("Holdfast does not use SBD, but needs the same watchdog; run `systemctl disable sbd` on all machines so that the watchdog becomes free")
			continue
		case !(config.Fence{Agent: p.kind}).PowersOff():
			p.Ask("%s does not power off the node and was omitted. For a SCSI disk, make `reservation: DISK` the first resource of the group; in a two-node cluster, also run `holdfast node set NODE --fence 'reservation device=DISK'`", p.kind)
			continue
		}
		names := strings.FieldsFunc(p.params.Use("pcmk_host_list"), func(c rune) bool { return c == ' ' || c == ',' })
		plugs := map[string]string{}
		for _, entry := range strings.FieldsFunc(p.params.Use("pcmk_host_map"), func(c rune) bool { return c == ';' || c == ' ' }) {
			host, plug, ok := strings.Cut(strings.Replace(entry, "=", ":", 1), ":")
			plugs[host] = plug
			if !ok || strings.Contains(plug, ",") {
				p.params.Find("pcmk_host_map").Ask("Holdfast needs exactly one plug for each node")
			}
			if !slices.Contains(names, host) {
				names = append(names, host)
			}
		}
		if len(names) == 0 {
			p.Ask("this device does not list the nodes that it fences (pcmk_host_list); configure them with `holdfast node set --fence`")
		}
		for _, name := range names {
			t.s.Nodes = append(t.s.Nodes, fence(p, name, plugs[name]))
		}
		p.params.Omit(ignoredFenceParams)
		for _, op := range p.ops {
			if op.name == "monitor" || op.name == "start" || op.name == "stop" {
				t.omitOperation(op, "Holdfast checks fencing devices every ten minutes")
			}
		}
	}
}

const fenceRace = "Holdfast itself prevents two nodes from fencing each other"

var ignoredFenceParams = map[string]string{
	"pcmk_delay_max": fenceRace, "pcmk_delay_base": fenceRace, "pcmk_host_check": "each node has its own fencing device",
}

// singleHost matches the fence agents for a machine's own management controller, which take no
// plug.
var singleHost = regexp.MustCompile(`^fence_(ipmilan|ilo|idrac|drac|imm|redfish|amt|alom|rsa|rsb|dummy)`)

func fence(p *primitive, name, plug string) importer.Node {
	n := importer.Node{Position: p.Position, Spec: config.NodeSpec{Name: name, Fence: config.Fence{Agent: p.kind}}}
	hasPlug := singleHost.MatchString(p.kind)
	for _, x := range slices.DeleteFunc(slices.Clone(p.params), func(t *importer.Token) bool { return strings.HasPrefix(t.Name, "pcmk_") }).Params() {
		if x.Name == "plug" || x.Name == "port" {
			hasPlug = true
			if plug != "" {
				n.Remarks = append(n.Remarks, importer.Remark{Position: p.Position, Text: "pcmk_host_map overrides " + x.Name + "=" + x.Value})
				continue
			}
		}
		if strings.Contains(x.Name, "passw") && !strings.HasSuffix(x.Name, "_script") {
			n.Remarks = append(n.Remarks, importer.Remark{Position: p.Position, NeedsDecision: true, Text: "install a program on the nodes that prints the fencing device's password; a password in this file would be readable by all users"})
			x = importer.Param{Name: x.Name + "_script", Value: "/etc/holdfast/" + p.id + "-password"}
		}
		n.Spec.Fence.With = append(n.Spec.Fence.With, x.Name+"="+x.Value)
	}
	if plug != "" || !hasPlug { // Pacemaker passes the node's name by default
		n.Spec.Fence.With = append(n.Spec.Fence.With, "plug="+cmp.Or(plug, name))
	}
	return n
}
