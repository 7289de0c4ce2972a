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
var serverUnits = []string{
	"nfs", "nfs-server", "nfs-kernel-server", "nfsserver", "nfs-common", "nfslock", "nfs-lock", "nfs-mountd",
	"nfs-idmapd", "rpc-statd", "nfs-ganesha",
}

// isOldServer reports whether Holdfast's server makes the resource unnecessary.
func isOldServer(r Resource) bool {
	blocksNFSPort := r.isAgent("portblock") && r.param("portno") == "2049"
	isServerUnit := slices.Contains(serverUnits, strings.TrimSuffix(r.Spec.Systemd, ".service"))
	return r.isAgent("nfsserver", "exportfs", "nfsnotify") || blocksNFSPort || isServerUnit
}

// isAddress reports whether the resource is of the built-in type address, even if it is invalid.
func isAddress(r Resource) bool {
	return r.Spec.Address != (config.Prefix{}) || strings.HasPrefix(r.RawText, "{address:")
}

// isStorage reports whether the resource provides a file system or a device for one.
func isStorage(r Resource) bool {
	isBuiltInDevice := r.Spec.DRBD != "" || r.Spec.LVM != "" || r.Spec.Reservation != ""
	isDeviceAgent := r.Spec.OCF == "linbit:drbd" ||
		r.isAgent("LVM", "LVM-activate", "Raid1", "mdraid", "iscsi", "crypt", "sg_persist", "mpathpersist", "sfex")
	return r.mountPoint() != "" || isBuiltInDevice || isDeviceAgent
}

// addressAgents lists the agents that give the node an address, in their parameter ip. routeAgents
// lists those that only make a cloud send an address's traffic to the node.
var (
	addressAgents = []string{"IPaddr", "IPaddr2", "aws-vpc-move-ip", "gcp-vpc-move-route", "aliyun-vpc-move-ip"}
	routeAgents   = []string{
		"awsvip", "awseip", "aws-vpc-route53", "azure-lb", "gcp-ilb", "gcp-vpc-move-vip", "openstack-floating-ip",
		"openstack-virtual-ip", "openstack-info", "IPsrcaddr", "Route", "SendArp", "MailTo",
	}
)

// mountPoint returns the directory where the resource mounts a file system, or "" if it mounts
// none.
func (r *Resource) mountPoint() string {
	if at := r.param("directory"); r.isAgent("Filesystem") && at != "" {
		return path.Clean(at)
	}
	return r.Spec.Mount.At
}

// within reports whether name is dir or a path below it.
func within(name, dir string) bool { return name == dir || exportfs.IsBelow(name, dir) }

// keepOldServer prepares the groups for running their NFS server as before. It reports whether any
// group has one.
func (s *Setup) keepOldServer() (found bool) {
	for i := range s.Groups {
		group := &s.Groups[i]
		if !slices.ContainsFunc(group.Resources, isOldServer) {
			continue
		}
		found = true
		group.Note(group.Position, "this group keeps its NFS server. "+
			"With --own-server, Holdfast's server replaces it on the same storage, and the group moves without a "+
			"grace period")

		for i := range group.Resources {
			resource := &group.Resources[i]
			if !resource.isAgent("nfsserver") {
				continue
			}
			if resource.param("nfs_server_scope") == "" {
				resource.Spec.With = append(resource.Spec.With, "nfs_server_scope="+group.Spec.Name)
				resource.Note(
					"nfs_server_scope was added: without it, NFSv4 clients lose their locks whenever the group moves")
			}
			if script := resource.param("nfs_init_script"); script != "" {
				resource.Ask("with systemd, the agent fails to stop the server if it uses %s; "+
					"remove nfs_init_script, and run `chmod -x %[1]s` on all machines", script)
			}
		}
	}
	return found
}

const (
	reasonOwnState = "a volume keeps the state of its clients itself, so they have nothing to reclaim"
	reasonOwnUnits = "Holdfast's server needs no other services"
	reasonOwnPort  = "a volume makes its clients reconnect itself when it moves"
)

// oldServerParams lists the parameters of the old server's agents that have no effect on Holdfast's
// server.
var oldServerParams = map[string]string{
	"nfs_init_script":             reasonOwnUnits,
	"rpcpipefs_dir":               reasonOwnUnits,
	"nfs_shared_infodir":          reasonOwnState,
	"nfs_no_notify":               reasonOwnState,
	"nfs_notify_cmd":              reasonOwnState,
	"nfs_notify_foreground":       reasonOwnState,
	"nfs_smnotify_retry_time":     reasonOwnState,
	"nfs_server_scope":            reasonOwnState,
	"nfs_ip":                      reasonOwnState,
	"source_host":                 reasonOwnState,
	"notify_args":                 reasonOwnState,
	"unlock_on_stop":              reasonOwnState,
	"wait_for_leasetime_on_stop":  reasonOwnState,
	"rmtab_backup":                reasonOwnState,
	"protocol":                    reasonOwnPort,
	"portno":                      reasonOwnPort,
	"action":                      reasonOwnPort,
	"ip":                          reasonOwnPort,
	"tickle_dir":                  reasonOwnPort,
	"reset_local_on_unblock_stop": reasonOwnPort,
	"sync_script":                 reasonOwnPort,
}

// removeOldServer removes the resources of the old NFS server from a group, and adds the exports
// that they define to s. It returns the source position of the first resource that it has removed,
// or the zero Position if there was none.
func (s *Setup) removeOldServer(group *Group) (first Position) {
	var kept []Resource
	for _, resource := range group.Resources {
		// A resource that needs a decision stays, so that its group remains commented out.
		if !isOldServer(resource) || blocksGroup(resource) {
			kept = append(kept, resource)
			continue
		}
		if !first.isSet() {
			first = resource.Position
		}

		s.Omitted = append(s.Omitted, resource.Omitted...)
		s.Omitted = append(s.Omitted, Omission{Name: resource.Spec.String(), Why: "Holdfast's server replaces it"})
		params := s.AddWords(nil /* parent */, resource.Position, resource.Spec.With)
		params.Omit(oldServerParams)
		if resource.isAgent("exportfs") {
			s.readExportfs(resource.Position, params)
		}
	}

	group.Resources = kept
	return first
}

// readExportfs adds the exports of an exportfs resource.
func (s *Setup) readExportfs(position Position, params Tokens) {
	dirs := strings.Fields(params.Use("directory"))
	clients := strings.Fields(params.Use("clientspec"))
	if len(dirs) == 0 || len(clients) == 0 {
		s.Ask(position, "an exportfs resource needs a directory and a clientspec")
		return
	}

	options := strings.Split(params.Use("options"), ",")
	fsid := params.Use("fsid")
	if fsid != "" { // the parameter overrides the option
		options = slices.DeleteFunc(options, func(o string) bool { return strings.HasPrefix(o, "fsid=") })
	}

	for i, dir := range dirs {
		if !path.IsAbs(dir) {
			s.Ask(position, "%q is not an absolute path", dir)
			continue
		}

		export := Export{Position: position, Path: path.Clean(dir), Dir: path.Clean(dir), AdmitsOuterClients: true}
		dirOptions := slices.Clone(options)
		if n, err := strconv.Atoi(fsid); err == nil { // the agent numbers the directories
			dirOptions = append(dirOptions, "fsid="+strconv.Itoa(n+i))
		} else if fsid != "" {
			dirOptions = append(dirOptions, "fsid="+fsid)
		}

		for _, match := range clients {
			client := Client{Position: position}
			client.SetKernelMatch(trimIPv6Brackets(match))
			client.SetOptions(&export, dirOptions)
			export.Clients = append(export.Clients, client)
		}
		s.Exports = append(s.Exports, export)
	}
}

// trimIPv6Brackets removes the brackets that exportfs needs around an IPv6 address.
func trimIPv6Brackets(match string) string {
	host, rest, ok := strings.Cut(match, "]")
	if ok && strings.HasPrefix(host, "[") && strings.Contains(host, ":") {
		return host[1:] + rest
	}
	return match
}

// groupMount is a file system of a group.
type groupMount struct {
	group    *Group
	resource Resource
	dir      string
}

// mounts returns the file systems of all groups.
func (s *Setup) mounts() []groupMount {
	var all []groupMount
	for i := range s.Groups {
		for _, r := range s.Groups[i].Resources {
			if dir := r.mountPoint(); dir != "" && !r.Optional {
				all = append(all, groupMount{group: &s.Groups[i], resource: r, dir: dir})
			}
		}
	}
	return all
}

// innermostMount returns the index of the innermost file system that contains dir, or -1.
func innermostMount(mounts []groupMount, dir string) int {
	if dir == "" {
		return -1
	}

	best := -1
	for i, mount := range mounts {
		if !within(dir, mount.dir) {
			continue
		}
		if best < 0 || len(mount.dir) > len(mounts[best].dir) {
			best = i
		}
	}
	return best
}

// takeOver replaces the NFS servers in the groups with volumes on the groups' storage. The first
// volume is named after template. A group without an address gets the spare addresses; takeOver
// returns those that are left.
func (s *Setup) takeOver(template config.VolumeSpec, spare []config.Prefix) []config.Prefix {
	oldServers := map[*Group]Position{}
	for i := range s.Groups {
		oldServers[&s.Groups[i]] = s.removeOldServer(&s.Groups[i])
	}

	exports := mergeExports(s.Exports)
	mounts := s.mounts()
	placed := make([]bool, len(exports))
	for i := range s.Groups {
		group := &s.Groups[i]
		// The group's home is the file system that will hold its volume.
		home := exportedMount(group, mounts, exports)
		if home < 0 {
			ranServer := oldServers[group].isSet()
			if ranServer && len(group.Resources) > 0 {
				group.Held = true
				group.Ask(oldServers[group], "this group ran an NFS server, but no known export is on a file system "+
					"that it mounts; also pass /etc/exports or ganesha.conf to `holdfast config import`, "+
					"or import without --own-server")
			}
			continue
		}

		volume := importedVolume{Position: mounts[home].resource.Position, spec: template.Clone()}
		volume.spec.Name = s.volumeName(template.Name)
		volume.spec.Group = group.Spec.Name
		volume.spec.Copies = 1
		for k, export := range exports {
			if volume.place(export, mounts, home) {
				placed[k] = true
			}
		}
		volume.adoptFrom(mounts, home)
		spare = volume.takeAddresses(group, spare)

		if group.Spec.Unmanaged || group.Spec.Stopped {
			group.Ask(group.Position, "the switch needs a group that runs; remove `unmanaged` and `stopped` first")
		}
		volumesDir := config.GroupResource{Volumes: path.Join(mounts[home].dir, "holdfast")}
		group.Resources = append(group.Resources, Resource{Position: volume.Position, Spec: volumesDir})
		s.volumes = append(s.volumes, volume)
	}

	for k, export := range exports {
		if !placed[k] {
			s.Ask(export.Position, "%s was not imported, because no group mounts its file system. "+
				"Holdfast's server needs port 2049, so after the switch, add this export to a volume "+
				"(`holdfast export add`) and copy its files", export.Path)
		}
	}

	s.removeEmptyGroups()
	return spare
}

// removeEmptyGroups removes the groups that were only an NFS server, such as a clone on all nodes.
// It keeps their remarks and omissions.
func (s *Setup) removeEmptyGroups() {
	isEmpty := func(group Group) bool { return len(group.Resources) == 0 }
	for _, group := range s.Groups {
		if isEmpty(group) {
			s.Remarks = append(s.Remarks, group.Remarks...)
			s.Omitted = append(s.Omitted, group.Omitted...)
		}
	}
	s.Groups = slices.DeleteFunc(s.Groups, isEmpty)
}

// exportedMount returns the index of the file system of group that becomes a volume, or -1. This is
// the first one that holds an export or, failing that, the first one below an export.
func exportedMount(group *Group, mounts []groupMount, exports []Export) int {
	for i, mount := range mounts {
		isOnMount := func(e Export) bool { return innermostMount(mounts, e.Dir) == i }
		if mount.group == group && slices.ContainsFunc(exports, isOnMount) {
			return i
		}
	}

	for i, mount := range mounts {
		isAboveMount := func(e Export) bool { return e.Dir != "" && within(mount.dir, e.Dir) }
		if mount.group == group && slices.ContainsFunc(exports, isAboveMount) {
			return i
		}
	}
	return -1
}

// place adds an export to the volume if it belongs there, and reports whether it does. mounts[home]
// is the file system that holds the volume. An export belongs there if it is on that file system or
// above its mount point. An export on another file system of the same group is added too, but
// commented out.
func (v *importedVolume) place(export Export, mounts []groupMount, home int) bool {
	// Several volumes may get the export, so each needs its own lists.
	export.Remarks = slices.Clone(export.Remarks)
	export.Clients = slices.Clone(export.Clients)

	exportMount := innermostMount(mounts, export.Dir)
	homeDir := mounts[home].dir
	aboveHome := export.Dir != "" && within(homeDir, export.Dir)
	switch {
	case exportMount == home:
	// The export's files are on the volume's file system, so it needs no remark.
	case aboveHome && export.CrossMount:
		export.Note(
			"only the files below %s become part of the volume; `holdfast switch --dry-run` reports any others in %s",
			homeDir, export.Dir)
	case aboveHome:
		export.Ask("this export is above the mount point %s, and only files below that become part of the volume. "+
			"Clients of this export can reach them, "+
			"which the kernel NFS server allowed only with crossmnt or another export. "+
			"If %s has other files, copy them after the switch", homeDir, export.Dir)
	case exportMount >= 0 && mounts[exportMount].group == mounts[home].group:
		export.Held = true
		export.Ask("this export is on %s, but a group keeps its volumes on one file system, %s. "+
			"After the switch, add the export and copy its files (%s), "+
			"or move them to that file system first and import again", mounts[exportMount].dir, homeDir, copyCommand)
	default:
		return false
	}

	v.exports = append(v.exports, export)
	return true
}

// unsuitableOption matches the mount options whose effect a volume's clients would not see.
var unsuitableOption = regexp.MustCompile(`^(ro|bind|\w*quota(=.*)?|\w*qnoenforce)$`)

// adoptFrom makes the volume adopt the exported files of mounts[home].
func (v *importedVolume) adoptFrom(mounts []groupMount, home int) {
	mount := mounts[home]

	// Adopt the innermost directory that contains all exports on this file system.
	var dirs []string
	for _, e := range v.exports {
		switch {
		case innermostMount(mounts, e.Dir) == home:
			dirs = append(dirs, e.Dir)
		case len(v.exports) == 1:
			// The only export is above the mount point.
			dirs = append(dirs, mount.dir)
		}
	}

	v.spec.Adopt = mount.dir
	if len(dirs) > 0 {
		v.spec.Adopt = commonDir(dirs)
		if exported := slices.Contains(dirs, v.spec.Adopt); !exported {
			v.note("everything in %s becomes part of the volume, including files that no export contains", v.spec.Adopt)
		}
	}
	v.checkPaths()

	v.checkAdoptedMount(mount, mounts)
}

// checkAdoptedMount adds remarks about the mount options, other file systems and resources that
// matter when the volume adopts files of mount.
func (v *importedVolume) checkAdoptedMount(mount groupMount, mounts []groupMount) {
	// The options are in one of two places, depending on whether the built-in type is used.
	options := mount.resource.Spec.Mount.Options + "," + mount.resource.param("options")
	for _, option := range strings.Split(options, ",") {
		if unsuitableOption.MatchString(option) {
			v.ask("%s is mounted with %s. A volume needs a writable file system of its own, "+
				"and has no quotas other than its size", mount.dir, option)
		}
	}

	for _, other := range mounts {
		if other.dir == mount.dir {
			continue
		}
		exported := slices.ContainsFunc(v.exports, func(e Export) bool { return within(e.Dir, other.dir) })
		switch {
		case within(other.dir, v.spec.Adopt):
			v.ask("%s is another file system within %s, and its files cannot be adopted; "+
				"mount it elsewhere before the switch, and copy its files afterward", other.dir, v.spec.Adopt)
		case other.group == mount.group && !exported:
			mount.group.Note(other.resource.Position,
				"%s is not exported. If it only holds the state of the old NFS server, you can remove it from the "+
					"group after the switch", other.dir)
		}
	}

	for _, r := range mount.group.Resources {
		isNetwork := isAddress(r) || r.isAgent(addressAgents...) || r.isAgent(routeAgents...)
		if !isStorage(r) && !isNetwork {
			v.ask("%s stays in group %s, but %s will be empty after the switch. "+
				"If it uses these files, give it an NFS mount of the volume, or import without --own-server",
				r.Spec.String(), mount.group.Spec.Name, v.spec.Adopt)
		}
	}
}

// unusedListen is the listen address of a volume that clients reach only through its node port.
const unusedListen = "127.0.0.1:12049"

// takeAddresses makes the volume reachable where the group's NFS server was, and returns the spare
// addresses that it did not need. The group's addresses move to the volume, unless other resources
// may need them. The spare addresses are those from --address that no group has. They are used only
// if the group has no address. Without either, the volume gets a node port.
func (v *importedVolume) takeAddresses(group *Group, spare []config.Prefix) []config.Prefix {
	var addresses []config.ExtraAddress
	for _, r := range group.Resources {
		if ip, err := netip.ParseAddr(r.param("ip")); err == nil && r.isAgent(addressAgents...) {
			addresses = append(addresses, config.ExtraAddress{IP: config.Prefix(netip.PrefixFrom(ip, ip.BitLen()))})
		} else if r.Spec.Address != (config.Prefix{}) {
			addresses = append(addresses, config.ExtraAddress{IP: r.Spec.Address, Device: r.Spec.Device})
		}
	}

	othersNeedAddress := slices.ContainsFunc(group.Resources, mayNeedAddress)
	address := &v.spec.Address
	switch {
	case len(addresses) > 0 && othersNeedAddress:
		address.Kind = config.AddressListen
		ip := netip.Prefix(addresses[0].IP).Addr()
		v.spec.Listen = netip.AddrPortFrom(ip, config.DefaultNFSPort).String()
		for _, extra := range addresses[1:] {
			address.Also = append(address.Also, config.ExtraAddress{IP: extra.IP})
		}
		v.note("the address stays in the group, because other resources may need it")
	case len(addresses) > 0:
		address.Kind = config.AddressIP
		address.IP = addresses[0].IP
		address.Device = addresses[0].Device
		address.Also = addresses[1:]
		for _, r := range group.Resources {
			if isAddress(r) {
				v.remarks = append(v.remarks, r.Remarks...)
				v.omitted = append(v.omitted, r.Omitted...)
			}
		}
		group.Resources = slices.DeleteFunc(group.Resources, isAddress)
	case slices.ContainsFunc(group.Resources, isAddress):
		// The group's address is invalid, so the group is held.
	case len(spare) > 0:
		v.setAddresses(spare)
		return nil
	default:
		address.Kind = config.AddressListen
		v.spec.Listen = unusedListen
		v.spec.NodePort = config.DefaultNFSPort
		v.note("the group has no address, so clients or their load balancer connect to port 2049 of any node " +
			"(node_port). No client uses the listen address")
	}
	return spare
}

// mayNeedAddress reports whether a resource may depend on its group's address.
func mayNeedAddress(r Resource) bool {
	isService := !isAddress(r) && !isStorage(r)
	return isService || r.Held
}
