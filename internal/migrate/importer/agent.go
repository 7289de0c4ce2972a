package importer

import (
	"cmp"
	"path"
	"slices"
	"strings"

	"holdfast/internal/cluster/config"
)

// Param is a parameter of a resource agent.
type Param struct{ Name, Value string }

// Agent configures r as the equivalent of a resource agent with the given parameters. It uses a
// built-in resource type if that type supports all of the parameters, and runs the agent itself
// otherwise.
func (r *Resource) Agent(provider, kind string, params []Param) {
	given := map[string]string{}
	for _, p := range params {
		given[p.Name] = p.Value
	}
	// The helper below reports whether all parameters are among the known names. Known parameters
	// that have no effect in Holdfast are omitted.
	only := func(known ...string) bool {
		return !slices.ContainsFunc(params, func(p Param) bool { return !slices.Contains(known, p.Name) })
	}
	switch {
	case provider == "heartbeat" && kind == "Filesystem" && only("device", "directory", "fstype", "options") && !strings.ContainsAny(given["device"], " "):
		r.Spec.Mount = config.MountResource{Device: given["device"], At: cleanDirectory(given["directory"]), Type: given["fstype"], Options: given["options"]}
	case provider == "heartbeat" && (kind == "IPaddr2" || kind == "IPaddr") && only("ip", "cidr_netmask", "nic", "broadcast", "iflabel", "arp_count", "arp_interval", "arp_bg"):
		r.Address(given["ip"], given["cidr_netmask"], given["nic"], given["broadcast"])
		for _, p := range params {
			switch p.Name {
			case "iflabel":
				r.Omit(p.Name+"="+p.Value, "an address works the same without a label")
			case "arp_count", "arp_interval", "arp_bg":
				r.Omit(p.Name+"="+p.Value, "Holdfast announces addresses to their neighbors itself")
			}
		}
	case provider == "linbit" && kind == "drbd" && only("drbd_resource"):
		r.Spec.DRBD = given["drbd_resource"]
		r.Note("DRBD must ask the cluster before it continues without its peer; see `holdfast group fence-peer --help` for the required configuration")
	case provider == "heartbeat" && kind == "LVM-activate" && cmp.Or(given["activation_mode"], "exclusive") == "exclusive" && given["vg_access_mode"] == "system_id" && only("vgname", "vg_access_mode", "activation_mode"):
		r.Spec.LVM = given["vgname"]
	default:
		r.Spec.OCF = provider + ":" + kind
		for _, p := range params {
			r.Spec.With = append(r.Spec.With, p.Name+"="+p.Value)
		}
	}
}

// cleanDirectory removes redundant slashes and dots from an absolute path. It leaves other text as
// it is, so that the remark about it quotes the source.
func cleanDirectory(name string) string {
	if !path.IsAbs(name) {
		return name
	}
	return path.Clean(name)
}

// Service configures r as a systemd service.
func (r *Resource) Service(name string) {
	if !slices.Contains([]string{".service", ".socket", ".target", ".mount", ".automount", ".timer", ".path"}, path.Ext(name)) {
		name += ".service"
	}
	r.Spec.Systemd = name
}
