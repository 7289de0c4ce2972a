package importer

import (
	"net/netip"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"holdfast/internal/cluster/config"
	"holdfast/internal/wire/exportfs"
)

// isAgent reports whether the resource uses one of the given agents from the resource-agents
// package.
func (r *Resource) isAgent(kinds ...string) bool {
	kind, ok := strings.CutPrefix(r.Spec.OCF, "heartbeat:")
	return ok && slices.Contains(kinds, kind)
}

// param returns a parameter of the resource's agent, or "" if it is not set.
func (r *Resource) param(name string) string {
	for _, p := range r.Spec.With {
		if value, ok := strings.CutPrefix(p, name+"="); ok {
			return value
		}
	}
	return ""
}

// serverUnits are the unit names that distributions use for the components of NFS servers.
var serverUnits = []string{"nfs", "nfs-server", "nfs-kernel-server", "nfsserver", "nfs-common", "nfslock", "nfs-lock", "nfs-mountd", "nfs-idmapd", "rpc-statd", "nfs-ganesha"}

// isOldServer reports whether Holdfast's server makes the resource unnecessary.
func isOldServer(r Resource) bool {
	return r.isAgent("nfsserver", "exportfs", "nfsnotify") || (r.isAgent("portblock") && r.param("portno") == "2049") ||
		slices.Contains(serverUnits, strings.TrimSuffix(r.Spec.Systemd, ".service"))
}

func isAddress(r Resource) bool {
	return r.Spec.Address != (config.Prefix{}) || strings.HasPrefix(r.RawText, "{address:")
}

func isStorage(r Resource) bool {
	return r.mountPoint() != "" || r.Spec.DRBD != "" || r.Spec.LVM != "" || r.Spec.Reservation != "" || r.Spec.OCF == "linbit:drbd" ||
		r.isAgent("LVM", "LVM-activate", "Raid1", "mdraid", "iscsi", "crypt", "sg_persist", "mpathpersist", "sfex")
}

// addressAgents lists the agents that give the node an address, in their parameter ip. routeAgents
// lists those that only make a cloud send an address's traffic to the node.
var (
	addressAgents = []string{"IPaddr", "IPaddr2", "aws-vpc-move-ip", "gcp-vpc-move-route", "aliyun-vpc-move-ip"}
	routeAgents   = []string{"awsvip", "awseip", "aws-vpc-route53", "azure-lb", "gcp-ilb", "gcp-vpc-move-vip", "openstack-floating-ip", "openstack-virtual-ip", "openstack-info", "IPsrcaddr", "Route", "SendArp", "MailTo"}
)

// mountPoint returns the directory where the resource mounts a file system, or "" if it mounts
// none.
func (r *Resource) mountPoint() string {
	if at := r.param("directory"); r.isAgent("Filesystem") && at != "" {
		return path.Clean(at)
	}
	return r.Spec.Mount.At
}

func within(name, dir string) bool { return name == dir || exportfs.IsBelow(name, dir) }

// keepOldServer prepares the groups for running their NFS server as before. It reports whether any
// group has one.
func (s *Setup) keepOldServer() (found bool) {
	for i := range s.Groups {
		g := &s.Groups[i]
		if !slices.ContainsFunc(g.Resources, isOldServer) {
			continue
		}
		found = true
		g.Note(g.Position, "this group keeps its NFS server. With --own-server, Holdfast's server replaces it on the same storage, and the group moves without a grace period")
		for i := range g.Resources {
			r := &g.Resources[i]
			if !r.isAgent("nfsserver") {
				continue
			}
			if r.param("nfs_server_scope") == "" {
				r.Spec.With = append(r.Spec.With, "nfs_server_scope="+g.Spec.Name)
				r.Note("nfs_server_scope was added: without it, NFSv4 clients lose their locks whenever the group moves")
			}
			if script := r.param("nfs_init_script"); script != "" {
				r.Ask("with systemd, the agent fails to stop the server if it uses %s; remove nfs_init_script, and run `chmod -x %[1]s` on all machines", script)
			}
		}
	}
	return found
}

const (
	ownState = "a volume keeps the state of its clients itself, so they have nothing to reclaim"
	ownUnits = "Holdfast's server needs no other services"
	ownPort  = "a volume makes its clients reconnect itself when it moves"
)

// oldServerParams lists the parameters of the old server's agents that have no effect on Holdfast's
// server.
var oldServerParams = map[string]string{
	"nfs_init_script": ownUnits, "rpcpipefs_dir": ownUnits,
	"nfs_shared_infodir": ownState, "nfs_no_notify": ownState, "nfs_notify_cmd": ownState, "nfs_notify_foreground": ownState, "nfs_smnotify_retry_time": ownState,
	"nfs_server_scope": ownState, "nfs_ip": ownState, "source_host": ownState, "notify_args": ownState,
	"unlock_on_stop": ownState, "wait_for_leasetime_on_stop": ownState, "rmtab_backup": ownState,
	"protocol": ownPort, "portno": ownPort, "action": ownPort, "ip": ownPort, "tickle_dir": ownPort, "reset_local_on_unblock_stop": ownPort, "sync_script": ownPort,
}

// removeOldServer removes the resources of the old NFS server from a group, and adds the exports
// that they define to s. It returns the position of the first, or the zero Position.
func (s *Setup) removeOldServer(g *Group) (first Position) {
	g.Resources = slices.DeleteFunc(g.Resources, func(r Resource) bool {
		if !isOldServer(r) || (r.Held && !r.Optional) {
			return false
		}
		if first == (Position{}) {
			first = r.Position
		}
		s.Omitted = append(append(s.Omitted, r.Omitted...), Omission{r.Spec.String(), "Holdfast's server replaces it"})
		params := s.Words(nil, r.Position, r.Spec.With)
		params.Omit(oldServerParams)
		if r.isAgent("exportfs") {
			s.readExportfs(r.Position, params)
		}
		return true
	})
	return first
}

// readExportfs adds the exports of an exportfs resource.
func (s *Setup) readExportfs(at Position, params Tokens) {
	dirs := strings.Fields(params.Use("directory"))
	clients := strings.Fields(params.Use("clientspec"))
	if len(dirs) == 0 || len(clients) == 0 {
		s.Ask(at, "an exportfs resource needs a directory and a clientspec")
		return
	}
	options := strings.Split(params.Use("options"), ",")
	id := params.Use("fsid")
	if id != "" { // the parameter overrides the option
		options = slices.DeleteFunc(options, func(o string) bool { return strings.HasPrefix(o, "fsid=") })
	}
	for i, dir := range dirs {
		if !path.IsAbs(dir) {
			s.Ask(at, "%q is not an absolute path", dir)
			continue
		}
		e := Export{Position: at, Path: path.Clean(dir), Dir: path.Clean(dir), AdmitsOuterClients: true}
		own := slices.Clone(options)
		if n, err := strconv.Atoi(id); err == nil { // the agent numbers the directories
			own = append(own, "fsid="+strconv.Itoa(n+i))
		} else if id != "" {
			own = append(own, "fsid="+id)
		}
		for _, match := range clients {
			c := Client{Position: at}
			if host, rest, ok := strings.Cut(match, "]"); ok && strings.HasPrefix(host, "[") && strings.Contains(host, ":") {
				match = host[1:] + rest // exportfs needs brackets around an IPv6 address
			}
			c.SetKernelMatch(match)
			c.SetOptions(&e, own)
			e.Clients = append(e.Clients, c)
		}
		s.Exports = append(s.Exports, e)
	}
}

// mounted is a file system of a group.
type mounted struct {
	group    *Group
	resource Resource
	at       string
}

// mounts returns the file systems of all groups.
func (s *Setup) mounts() []mounted {
	var all []mounted
	for i := range s.Groups {
		for _, r := range s.Groups[i].Resources {
			if at := r.mountPoint(); at != "" && !r.Optional {
				all = append(all, mounted{&s.Groups[i], r, at})
			}
		}
	}
	return all
}

// holder returns the index of the innermost file system that contains dir, or -1.
func holder(mounts []mounted, dir string) int {
	best := -1
	for i, m := range mounts {
		if dir != "" && within(dir, m.at) && (best < 0 || len(m.at) > len(mounts[best].at)) {
			best = i
		}
	}
	return best
}

// takeOver replaces the NFS servers in the groups with volumes on the groups' storage. The first
// volume is named after template. A group without an address gets the spare addresses; takeOver
// returns those that are left.
func (s *Setup) takeOver(template config.VolumeSpec, spare []config.Prefix) []config.Prefix {
	servers := map[*Group]Position{}
	for i := range s.Groups {
		servers[&s.Groups[i]] = s.removeOldServer(&s.Groups[i])
	}
	exports := mergeExports(s.Exports)
	mounts := s.mounts()
	placed := make([]bool, len(exports))
	for i := range s.Groups {
		g := &s.Groups[i]
		home := exportedMount(g, mounts, exports)
		if home < 0 {
			if servers[g] != (Position{}) && len(g.Resources) > 0 {
				g.Held = true
				g.Ask(servers[g], "this group ran an NFS server, but no known export is on a file system that it mounts; also pass /etc/exports or ganesha.conf to `holdfast config import`, or import without --own-server")
			}
			continue
		}
		v := importedVolume{Position: mounts[home].resource.Position, spec: template.Clone()}
		v.spec.Name, v.spec.Group, v.spec.Copies = s.volumeName(template.Name), g.Spec.Name, 1
		for k, e := range exports {
			if v.place(e, mounts, home) {
				placed[k] = true
			}
		}
		v.adoptFrom(mounts, home)
		spare = v.takeAddresses(g, spare)
		if g.Spec.Unmanaged || g.Spec.Stopped {
			g.Ask(g.Position, "the switch needs a group that runs; remove `unmanaged` and `stopped` first")
		}
		g.Resources = append(g.Resources, Resource{Position: v.Position, Spec: config.GroupResource{Volumes: path.Join(mounts[home].at, "holdfast")}})
		s.volumes = append(s.volumes, v)
	}
	for k, e := range exports {
		if !placed[k] {
			s.Ask(e.Position, "%s was not imported, because no group mounts its file system. Holdfast's server needs port 2049, so after the switch, add this export to a volume (`holdfast export add`) and copy its files", e.Path)
		}
	}
	s.Groups = slices.DeleteFunc(s.Groups, func(g Group) bool {
		if len(g.Resources) == 0 { // it was only an NFS server, such as a clone on all nodes
			s.Remarks = append(s.Remarks, g.Remarks...)
			s.Omitted = append(s.Omitted, g.Omitted...)
		}
		return len(g.Resources) == 0
	})
	return spare
}

// exportedMount returns the index of the file system of g that becomes a volume, or -1. This is the
// first one that holds an export or, failing that, the first one below an export.
func exportedMount(g *Group, mounts []mounted, exports []Export) int {
	for _, fits := range []func(e Export, i int) bool{
		func(e Export, i int) bool { return holder(mounts, e.Dir) == i },
		func(e Export, i int) bool { return e.Dir != "" && within(mounts[i].at, e.Dir) },
	} {
		for i, m := range mounts {
			if m.group == g && slices.ContainsFunc(exports, func(e Export) bool { return fits(e, i) }) {
				return i
			}
		}
	}
	return -1
}

// place adds an export to the volume on mounts[home] if it belongs there, and reports whether it
// does.
func (v *importedVolume) place(e Export, mounts []mounted, home int) bool {
	e.Remarks, e.Clients = slices.Clone(e.Remarks), slices.Clone(e.Clients) // several volumes may get the export
	switch on, at := holder(mounts, e.Dir), mounts[home].at; {
	case on == home:
	case e.Dir != "" && within(at, e.Dir) && e.CrossMount:
		e.Note("only the files below %s become part of the volume; `holdfast switch --dry-run` reports any others in %s", at, e.Dir)
	case e.Dir != "" && within(at, e.Dir):
		e.Ask("this export is above the mount point %s, and only files below that become part of the volume. Clients of this export can reach them, "+
			"which the kernel NFS server allowed only with crossmnt or another export. If %s has other files, copy them after the switch", at, e.Dir)
	case on >= 0 && mounts[on].group == mounts[home].group:
		e.Held = true
		e.Ask("this export is on %s, but a group keeps its volumes on one file system, %s. After the switch, add the export and copy its files (%s), "+
			"or move them to that file system first and import again", mounts[on].at, at, copyCommand)
	default:
		return false
	}
	v.exports = append(v.exports, e)
	return true
}

// unsuitableOption matches the mount options whose effect a volume's clients would not see.
var unsuitableOption = regexp.MustCompile(`^(ro|bind|\w*quota(=.*)?|\w*qnoenforce)$`)

// adoptFrom makes the volume adopt the exported files of mounts[home].
func (v *importedVolume) adoptFrom(mounts []mounted, home int) {
	m := mounts[home]
	var dirs []string
	for _, e := range v.exports {
		switch {
		case holder(mounts, e.Dir) == home:
			dirs = append(dirs, e.Dir)
		case len(v.exports) == 1:
			dirs = append(dirs, m.at)
		}
	}
	v.spec.Adopt = m.at
	if len(dirs) > 0 {
		v.spec.Adopt = commonDir(dirs)
	}
	if len(dirs) > 0 && !slices.Contains(dirs, v.spec.Adopt) {
		v.note("everything in %s becomes part of the volume, including files that no export contains", v.spec.Adopt)
	}
	v.checkPaths()
	for _, option := range strings.Split(m.resource.Spec.Mount.Options+","+m.resource.param("options"), ",") {
		if unsuitableOption.MatchString(option) {
			v.ask("%s is mounted with %s. A volume needs a writable file system of its own, and has no quotas other than its size", m.at, option)
		}
	}
	for _, o := range mounts {
		switch {
		case o.at != m.at && within(o.at, v.spec.Adopt):
			v.ask("%s is another file system within %s, and its files cannot be adopted; mount it elsewhere before the switch, and copy its files afterward", o.at, v.spec.Adopt)
		case o.group == m.group && o.at != m.at && !slices.ContainsFunc(v.exports, func(e Export) bool { return within(e.Dir, o.at) }):
			m.group.Note(o.resource.Position, "%s is not exported. If it only holds the state of the old NFS server, you can remove it from the group after the switch", o.at)
		}
	}
	for _, r := range m.group.Resources {
		if !isStorage(r) && !isAddress(r) && !r.isAgent(addressAgents...) && !r.isAgent(routeAgents...) {
			v.ask("%s stays in group %s, but %s will be empty after the switch. If it uses these files, give it an NFS mount of the volume, or import without --own-server", r.Spec.String(), m.group.Spec.Name, v.spec.Adopt)
		}
	}
}

// unusedListen is the listen address of a volume that clients reach only through its node port.
const unusedListen = "127.0.0.1:12049"

// takeAddresses makes the volume reachable where the group's NFS server was, and returns the spare
// addresses that it did not need. The group's addresses move to the volume, unless other resources
// may need them.
func (v *importedVolume) takeAddresses(g *Group, spare []config.Prefix) []config.Prefix {
	var own []config.ExtraAddress
	shared := false
	for _, r := range g.Resources {
		shared = shared || r.Held || (!isAddress(r) && !isStorage(r))
		if ip, err := netip.ParseAddr(r.param("ip")); err == nil && r.isAgent(addressAgents...) {
			own = append(own, config.ExtraAddress{IP: config.Prefix(netip.PrefixFrom(ip, ip.BitLen()))})
		} else if r.Spec.Address != (config.Prefix{}) {
			own = append(own, config.ExtraAddress{IP: r.Spec.Address, Device: r.Spec.Device})
		}
	}
	a := &v.spec.Address
	switch {
	case len(own) > 0 && shared:
		a.Kind, v.spec.Listen = config.AddressListen, netip.AddrPortFrom(netip.Prefix(own[0].IP).Addr(), config.DefaultNFSPort).String()
		for _, o := range own[1:] {
			a.Also = append(a.Also, config.ExtraAddress{IP: o.IP})
		}
		v.note("the address stays in the group, because other resources may need it")
	case len(own) > 0:
		a.Kind = config.AddressIP
		a.IP = own[0].IP
		a.Device = own[0].Device
		a.Also = own[1:]
		g.Resources = slices.DeleteFunc(g.Resources, func(r Resource) bool {
			if isAddress(r) {
				v.remarks = append(v.remarks, r.Remarks...)
				v.omitted = append(v.omitted, r.Omitted...)
			}
			return isAddress(r)
		})
	case slices.ContainsFunc(g.Resources, isAddress): // it is invalid, so the group is held
	case len(spare) > 0:
		v.setAddresses(spare)
		return nil
	default:
		a.Kind = config.AddressListen
		v.spec.Listen = unusedListen
		v.spec.NodePort = config.DefaultNFSPort
		v.note("the group has no address, so clients or their load balancer connect to port 2049 of any node (node_port). No client uses the listen address")
	}
	return spare
}
