package migrate

import (
	"slices"
	"strings"

	"holdfast/internal/cluster/config"
)

// Param is a parameter of an agent.
type Param struct{ Name, Value string }

// Agent makes the resource what an agent with these parameters manages: by a short name where there
// is one for all that the parameters say, otherwise by the agent itself.
func (r *Resource) Agent(provider, kind string, params []Param) {
	given := map[string]string{}
	for _, p := range params {
		given[p.Name] = p.Value
	}
	// only reports whether all parameters are among those that are known; what changes nothing here
	// is left out.
	only := func(known ...string) bool {
		return !slices.ContainsFunc(params, func(p Param) bool { return !slices.Contains(known, p.Name) })
	}
	switch {
	case kind == "Filesystem" && only("device", "directory", "fstype", "options") && !strings.ContainsAny(given["device"], " "):
		r.Is.Mount = config.MountResource{Device: given["device"], At: given["directory"], Type: given["fstype"], Options: given["options"]}
	case (kind == "IPaddr2" || kind == "IPaddr") && only("ip", "cidr_netmask", "nic", "broadcast", "iflabel", "arp_count", "arp_interval", "arp_bg"):
		for _, p := range params {
			if p.Name != "ip" && p.Name != "cidr_netmask" {
				r.Leave(p.Name, "the interface is the one with an address in the same network, and its neighbours are told")
			}
		}
		r.Address(given["ip"], given["cidr_netmask"])
	case provider == "linbit" && kind == "drbd" && only("drbd_resource"):
		r.Is.DRBD = given["drbd_resource"]
		r.Tell("DRBD has to ask the cluster before it goes on alone: `holdfast group fence-peer --help` says what its configuration needs")
	case kind == "LVM-activate" && given["vg_access_mode"] == "system_id" && only("vgname", "vg_access_mode", "activation_mode"):
		r.Is.LVM = given["vgname"]
	default:
		r.Is.OCF = provider + ":" + kind
		for _, p := range params {
			r.Is.With = append(r.Is.With, p.Name+"="+p.Value)
		}
	}
}

// Service makes the resource a service of systemd.
func (r *Resource) Service(name string) {
	if !strings.Contains(name, ".") {
		name += ".service"
	}
	r.Is.Systemd = name
}
