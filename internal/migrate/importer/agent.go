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

// SetAgent configures r as the equivalent of a resource agent with the given parameters. It uses a
// built-in resource type if that type supports all of the parameters, and runs the agent itself
// otherwise. provider and kind name the OCF agent, such as "heartbeat" and "IPaddr2".
func (r *Resource) SetAgent(provider, kind string, params []Param) {
	given := map[string]string{}
	for _, p := range params {
		given[p.Name] = p.Value
	}

	// A built-in type fits only if it knows all of the parameters. Known parameters that have no
	// effect in Holdfast are omitted.
	hasOnly := func(known ...string) bool {
		return !slices.ContainsFunc(params, func(p Param) bool { return !slices.Contains(known, p.Name) })
	}
	isHeartbeat := func(kinds ...string) bool {
		return provider == "heartbeat" && slices.Contains(kinds, kind)
	}

	// A device with a space is an option of mount, such as "-L label", rather than a path.
	fitsMount := hasOnly("device", "directory", "fstype", "options") && !strings.ContainsAny(given["device"], " ")
	fitsAddress := hasOnly("ip", "cidr_netmask", "nic", "broadcast", "iflabel", "arp_count", "arp_interval", "arp_bg")
	fitsLVM := hasOnly("vgname", "vg_access_mode", "activation_mode") &&
		cmp.Or(given["activation_mode"], "exclusive") == "exclusive" &&
		given["vg_access_mode"] == "system_id"

	switch {
	case isHeartbeat("Filesystem") && fitsMount:
		r.Spec.Mount = config.MountResource{
			Device:  given["device"],
			At:      cleanDirectory(given["directory"]),
			Type:    given["fstype"],
			Options: given["options"],
		}
	case isHeartbeat("IPaddr2", "IPaddr") && fitsAddress:
		r.SetAddress(given["ip"], given["cidr_netmask"], given["nic"], given["broadcast"])
		for _, p := range params {
			switch p.Name {
			case "iflabel":
				r.Omit(p.Name+"="+p.Value, "an address works the same without a label")
			case "arp_count", "arp_interval", "arp_bg":
				r.Omit(p.Name+"="+p.Value, "Holdfast announces addresses to their neighbors itself")
			}
		}
	case provider == "linbit" && kind == "drbd" && hasOnly("drbd_resource"):
		r.Spec.DRBD = given["drbd_resource"]
		r.Note("DRBD must ask the cluster before it continues without its peer; " +
			"see `holdfast group fence-peer --help` for the required configuration")
	case isHeartbeat("LVM-activate") && fitsLVM:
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

// SetService configures r as a systemd service.
func (r *Resource) SetService(name string) {
	unitTypes := []string{".service", ".socket", ".target", ".mount", ".automount", ".timer", ".path"}
	if !slices.Contains(unitTypes, path.Ext(name)) {
		name += ".service"
	}
	r.Spec.Systemd = name
}
