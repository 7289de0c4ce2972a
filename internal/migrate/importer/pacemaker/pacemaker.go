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
var pcsText = regexp.MustCompile(
	`(?m)^(?:Cluster [Nn]ame:|\s*Resource: \S+ \(class=|[ \t]*(?:` + prompt + `)?(?:sudo +)?pcs )`)

// Detect reports whether text is in one of these formats, regardless of the file name.
func Detect(text []byte) bool {
	return strings.HasPrefix(strings.TrimSpace(string(text)), "<") || pcsText.Match(text) || anyCommand.Match(text)
}

// Read implements importer.Source.
func (Source) Read(name string, text []byte, _ importer.Open) *importer.Setup {
	parsed := &cib{setup: new(importer.Setup), start: importer.Position{File: name, Line: 1}}
	var err error
	switch {
	case strings.HasPrefix(strings.TrimSpace(string(text)), "<"):
		err = parsed.readXML(string(text))
	case pcsText.Match(text):
		err = errors.New("the commands and reports of pcs cannot be read; import the output of `pcs cluster cib`, " +
			"or /var/lib/pacemaker/cib/cib.xml")
	default:
		parsed.readCommands(string(text))
	}
	if err != nil {
		// A new setup has none of the tokens read so far, each of which would get a remark.
		failed := new(importer.Setup)
		failed.Ask(parsed.start, "%v", err)
		return failed
	}

	parsed.setup.Manager = importer.Manager{
		Stop: "Run `systemctl disable --now pacemaker corosync` on all machines, starting with those that run no " +
			"resources. This stops the resources too.",
		Timing: "/etc/corosync/corosync.conf",
		Detach: "Stop Pacemaker but leave its resources running: run `crm configure property maintenance-mode=true` " +
			"or `pcs property set maintenance-mode=true`, then `systemctl disable --now pacemaker corosync` on " +
			"all machines.",
	}

	t := &translation{cib: parsed}
	t.translateCluster()
	t.translateFences()
	t.expandRules()
	t.translateGroups()
	if len(parsed.setup.Groups) == 0 {
		parsed.setup.Ask(parsed.start, "this file defines no resources")
	}
	return parsed.setup
}

// translation converts a Pacemaker configuration into groups.
type translation struct {
	*cib
	optIn        bool // resources run only where a location constraint allows them
	maintenance  bool
	units        []unit
	unitsOf      map[string][]int // by resource ID; empty for fencing devices
	startsBefore map[[2]int]bool  // the first unit starts before the second
	dependences  []dependence
}

// ignoredProperties lists the cluster properties that do not affect the resources.
var ignoredProperties = map[string]string{
	"dc-version":               reasonInternal,
	"cluster-infrastructure":   reasonInternal,
	"cluster-name":             reasonInternal,
	"have-watchdog":            reasonInternal,
	"last-lrm-refresh":         reasonInternal,
	"expected-quorum-votes":    reasonInternal,
	"cluster-recheck-interval": reasonInternal,
	"batch-limit":              reasonInternal,
	"dc-deadtime":              reasonInternal,
	"pe-error-series-max":      reasonInternal,
	"pe-warn-series-max":       reasonInternal,
	"pe-input-series-max":      reasonInternal,
}

// translateCluster translates the cluster properties and the states of the nodes.
func (t *translation) translateCluster() {
	propertyDefaults.claim(t.properties)
	t.properties.Omit(ignoredProperties)
	for _, name := range []string{"stonith-enabled", "fencing-enabled"} { // renamed in 3.0.2
		if fencing := t.properties.Find(name); !fencing.Bool(true) {
			t.setup.Note(fencing.Position, "%s=false: nothing prevented two nodes from using the same storage. "+
				"Holdfast prevents this with a watchdog, so failover takes a few seconds longer. "+
				"To keep the old behavior, set `may_run_twice: true` on the group", name)
		}
	}

	switch policy := t.properties.Find("no-quorum-policy"); strings.ToLower(policy.Use()) {
	case "", "stop":
		// Holdfast does the same.
	case "ignore":
		t.setup.Note(policy.Position, "no-quorum-policy=ignore: two nodes alone cannot determine which of them is "+
			"isolated. Holdfast uses a third vote instead, from a witness on any small machine")
	default:
		policy.Ask("a node that loses the majority always stops its groups")
	}

	t.optIn = !t.properties.Find("symmetric-cluster").Bool(true)
	maintenance := t.properties.Find("maintenance-mode")
	t.maintenance = maintenance.Bool(false)
	if t.maintenance {
		t.setup.Note(maintenance.Position,
			"%v: the groups are unmanaged. Remove `unmanaged` when Holdfast should take them over", maintenance)
	}

	// This property is the older form of the resource default, which takes precedence.
	stickiness := t.properties.Find("default-resource-stickiness")
	if stickiness != nil && t.defaults.Find("resource-stickiness") == nil {
		asDefault := t.setup.AddSetting(nil, stickiness.Position, "resource-stickiness", stickiness.Use())
		t.defaults = append(t.defaults, asDefault)
	}

	for _, n := range t.nodes {
		if n.standby {
			t.setup.Ask(n.position, "node %s is in standby; to keep it that way, run `holdfast standby %s`",
				n.name, n.name)
		}
	}
}

// translateFences converts Pacemaker's STONITH resources into per-node fencing devices.
func (t *translation) translateFences() {
	for i := range t.primitives {
		device := &t.primitives[i]
		device.Use()
		switch {
		case device.class != "stonith":
			continue
		case strings.HasSuffix(device.kind, "sbd"):
			device.Ask("Holdfast does not use SBD, but needs the same watchdog; " +
				"run `systemctl disable sbd` on all machines so that the watchdog becomes free")
			continue
		case !(config.Fence{Agent: device.kind}).PowersOff():
			device.Ask("%s does not power off the node and was omitted. "+
				"For a SCSI disk, make `reservation: DISK` the first resource of the group; in a two-node cluster, "+
				"also run `holdfast node set NODE --fence 'reservation device=DISK'`", device.kind)
			continue
		}

		names, plugs := fencedNodes(device)
		if len(names) == 0 {
			device.Ask("this device does not list the nodes that it fences (pcmk_host_list); " +
				"configure them with `holdfast node set --fence`")
		}
		for _, name := range names {
			t.setup.Nodes = append(t.setup.Nodes, fence(device, name, plugs[name]))
		}

		fenceDefaults.claim(device.params)
		device.params.Omit(ignoredFenceParams)
		for _, op := range device.ops {
			if op.name == "monitor" || op.name == "start" || op.name == "stop" {
				t.omitOperation(op, "Holdfast checks fencing devices every ten minutes")
			}
		}
	}
}

// fencedNodes returns the names of the nodes that a device fences, and the plugs of those that have
// one.
func fencedNodes(device *primitive) (names []string, plugs map[string]string) {
	hostList := device.params.Use("pcmk_host_list")
	names = strings.FieldsFunc(hostList, func(c rune) bool { return c == ' ' || c == ',' })

	hostMap := device.params.Find("pcmk_host_map")
	entries := strings.FieldsFunc(hostMap.Use(), func(c rune) bool { return c == ';' || c == ' ' })
	plugs = map[string]string{}
	for _, entry := range entries {
		// An entry is HOST:PLUG or HOST=PLUG.
		host, plug, ok := strings.Cut(strings.Replace(entry, "=", ":", 1), ":")
		plugs[host] = plug
		if !ok || strings.Contains(plug, ",") {
			hostMap.Ask("Holdfast needs exactly one plug for each node")
		}
		names = appendNew(names, host)
	}
	return names, plugs
}

const reasonFenceRace = "Holdfast itself prevents two nodes from fencing each other"

var ignoredFenceParams = map[string]string{
	"pcmk_delay_max":  reasonFenceRace,
	"pcmk_delay_base": reasonFenceRace,
	"pcmk_host_check": "each node has its own fencing device",
}

// singleHost matches the fence agents for a machine's own management controller, which take no
// plug.
var singleHost = regexp.MustCompile(`^fence_(ipmilan|ilo|idrac|drac|imm|redfish|amt|alom|rsa|rsb|dummy)`)

// fence returns the configuration of the named node with its fencing device. plug is the device's
// name for the node, from pcmk_host_map, and may be empty. It takes precedence over the device's
// own parameter plug or port.
func fence(device *primitive, name, plug string) importer.Node {
	node := importer.Node{
		Position: device.Position,
		Spec:     config.NodeSpec{Name: name, Fence: config.Fence{Agent: device.kind}},
	}
	isForPacemaker := func(t *importer.Token) bool { return strings.HasPrefix(t.Name, "pcmk_") }
	agentParams := slices.DeleteFunc(slices.Clone(device.params), isForPacemaker)

	needsPlug := !singleHost.MatchString(device.kind)
	for _, param := range agentParams.Params() {
		if param.Name == "plug" || param.Name == "port" {
			needsPlug = false
			if plug != "" {
				node.Remarks = append(node.Remarks, importer.Remark{
					Position: device.Position,
					Text:     "pcmk_host_map overrides " + param.Name + "=" + param.Value,
				})
				continue
			}
		}
		isPassword := strings.Contains(param.Name, "passw") && !strings.HasSuffix(param.Name, "_script")
		if isPassword {
			node.Remarks = append(node.Remarks, importer.Remark{
				Position:      device.Position,
				NeedsDecision: true,
				Text: "install a program on the nodes that prints the fencing device's password; " +
					"a password in this file would be readable by all users",
			})
			param = importer.Param{Name: param.Name + "_script", Value: "/etc/holdfast/" + device.id + "-password"}
		}
		node.Spec.Fence.With = append(node.Spec.Fence.With, param.Name+"="+param.Value)
	}

	// Pacemaker passes the node's name by default.
	if plug != "" || needsPlug {
		node.Spec.Fence.With = append(node.Spec.Fence.With, "plug="+cmp.Or(plug, name))
	}
	return node
}
