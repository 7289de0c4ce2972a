package migrate

import (
	"cmp"
	"fmt"
	"maps"
	"path"
	"regexp"
	"slices"
	"strings"

	"holdfast/internal/cluster/config"
	"holdfast/internal/nfs/export"
	"holdfast/internal/volume"
)

// offer is a suggested replacement for a group that runs the kernel NFS server. The replacement
// uses Holdfast's server instead.
type offer struct {
	resources []Resource
	// taken means that the group uses these resources. Otherwise they appear only in a comment next
	// to the group's original resources.
	taken bool
	// commands lists the shell commands that turn the existing files into a volume. A configuration
	// file cannot express this, because `holdfast apply` would create an empty volume.
	commands []string
	notes    []string
}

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

// kernelUnits are the unit names that distributions use for the components of the kernel NFS
// server.
var kernelUnits = []string{"nfs", "nfs-server", "nfs-kernel-server", "nfsserver", "nfs-common", "nfslock", "nfs-lock", "nfs-mountd", "nfs-idmapd", "rpc-statd"}

func isKernelNFS(r Resource) bool {
	return r.isAgent("nfsserver", "exportfs", "nfsnotify") || slices.Contains(kernelUnits, strings.TrimSuffix(r.Spec.Systemd, ".service"))
}

// mountPoint returns the directory where the resource mounts a file system, or "" if it mounts
// none.
func (r *Resource) mountPoint() string {
	if at := r.param("directory"); r.isAgent("Filesystem") && at != "" {
		return path.Clean(at)
	}
	return r.Spec.Mount.At
}

func within(name, dir string) bool { return name == dir || volume.IsBelow(name, dir) }

// makeOffers creates an offer for each group that runs the kernel NFS server on a single file
// system. The exports of that file system then belong to the group rather than to the replicated
// volume v.
func (s *Setup) makeOffers(v *config.VolumeSpec) {
	made := 0
	for i := range s.Groups {
		g := &s.Groups[i]
		if !slices.ContainsFunc(g.Resources, isKernelNFS) {
			continue
		}
		g.setScope()
		mounts := slices.DeleteFunc(slices.Clone(g.Resources), func(r Resource) bool { return r.mountPoint() == "" })
		if len(mounts) != 1 {
			g.Note(g.Position, "Holdfast's own server preserves client locks when a group moves, but requires a group with exactly one file system; see `holdfast adopt --help`")
			continue
		}
		name := v.Name
		if made++; made > 1 {
			name = fmt.Sprintf("%s-%d", name, made)
		}
		at := mounts[0].mountPoint()
		g.offer = &offer{resources: g.withOwnServer(at), taken: s.OwnServer}
		g.offer.adopt(g, name, g.addressFlags(v), s.takeExports(g, at))
		if s.OwnServer {
			g.Resources = g.offer.resources
		}
	}
}

// setScope makes the kernel NFS server report the same server scope on all nodes.
func (g *Group) setScope() {
	for i := range g.Resources {
		if r := &g.Resources[i]; r.isAgent("nfsserver") && r.param("nfs_server_scope") == "" {
			r.Spec.With = append(r.Spec.With, "nfs_server_scope="+g.Spec.Name)
			r.Note("nfs_server_scope was added: without it, NFSv4 clients lose their locks whenever the group moves")
		}
	}
}

// withOwnServer returns the group's resources with a volumes directory in place of the kernel NFS
// server, and without the addresses, which now belong to the volume.
func (g *Group) withOwnServer(mount string) []Resource {
	var all []Resource
	for _, r := range g.Resources {
		if isKernelNFS(r) || r.Spec.Address != (config.Prefix{}) {
			continue
		}
		all = append(all, r)
		if r.mountPoint() != "" {
			server := g.Resources[slices.IndexFunc(g.Resources, isKernelNFS)]
			all = append(all, Resource{Position: server.Position, Spec: config.GroupResource{Volumes: path.Join(mount, "holdfast")}})
		}
	}
	return all
}

// addressFlags returns the --address flags for the group's volume. It uses the group's addresses if
// there are any, and the addresses that the user specified otherwise.
func (g *Group) addressFlags(v *config.VolumeSpec) string {
	var named, own string
	for _, a := range v.Address.All() {
		if v.Address.Kind != "" {
			named += " --address " + a.IP.String()
		}
	}
	for _, r := range g.Resources {
		if r.Spec.Address != (config.Prefix{}) {
			own += " --address " + r.Spec.Address.String()
		}
	}
	return cmp.Or(own, named, " --address IP/LENGTH")
}

// takeExports removes the exports of a group's file system from s and returns their --client flags,
// keyed by path.
func (s *Setup) takeExports(g *Group, mount string) map[string]string {
	all := map[string]string{}
	add := func(dir, clients string, options []string) {
		all[dir] += " --client " + shellWord(strings.TrimSuffix(clients+":"+strings.Join(options, ","), ":"))
	}
	for _, r := range g.Resources {
		if dir := path.Clean(r.param("directory")); r.isAgent("exportfs") && within(dir, mount) {
			options, _ := export.DropIgnored(strings.Split(r.param("options"), ","))
			for _, clients := range strings.Fields(r.param("clientspec")) {
				add(dir, clients, options)
			}
			if id := r.param("fsid"); id == "0" || id == "root" {
				g.offer.notes = append(g.offer.notes, fmt.Sprintf("%v: "+RootExport, r.Position, dir))
			}
		}
	}
	s.Exports = slices.DeleteFunc(s.Exports, func(e Export) bool {
		if !within(e.Path, mount) {
			return false
		}
		remarks := slices.Clone(e.Remarks)
		for _, c := range e.Clients {
			if remarks = append(remarks, c.Remarks...); !c.Held && !e.Held {
				add(e.Path, c.Match, c.Options.Strings())
			}
		}
		for _, r := range remarks {
			g.offer.notes = append(g.offer.notes, fmt.Sprintf("%v: %s", r.Position, r.Text))
		}
		return true
	})
	if len(all) == 0 {
		add(mount, "NETWORK", []string{"rw"})
		g.offer.notes = append(g.offer.notes, "The exports and their clients are unknown. Also pass /etc/exports to `holdfast import`.")
	}
	return all
}

// RootExport is the remark for an export with fsid=0. %s is the export's path.
const RootExport = "with fsid=0, NFSv4 clients mounted %s as /. To keep these mounts working, export / instead, and export the other directories by their paths below it"

// adopt generates the commands that create one volume from the directory that contains all of the
// exports.
func (o *offer) adopt(g *Group, name, addresses string, exports map[string]string) {
	paths := slices.Sorted(maps.Keys(exports))
	top := paths[0]
	for top != path.Dir(top) && slices.ContainsFunc(paths, func(p string) bool { return !within(p, top) }) {
		top = path.Dir(top)
	}
	add := func(format string, args ...any) { o.commands = append(o.commands, fmt.Sprintf(format, args...)) }
	add("holdfast adopt %s --group %s --name %s%s%s", shellWord(top), g.Spec.Name, name, addresses, cmp.Or(exports[top], " --client 127.0.0.1"))
	if exports[top] == "" {
		add("holdfast export remove %s %s", name, shellWord(top))
	}
	for _, p := range paths {
		if p != top {
			add("holdfast export add %s %s%s", name, shellWord(p), exports[p])
		}
	}
}

var plainWord = regexp.MustCompile(`^[\w/.,:=-]+$`)

// shellWord quotes s for the shell if necessary.
func shellWord(s string) string {
	if plainWord.MatchString(s) {
		return s
	}
	return "'" + strings.ReplaceAll(s, "'", `'\''`) + "'"
}

// offer writes a group's alternative resources and the commands that turn its files into a volume.
func (w *writer) offer(o *offer) {
	if o == nil {
		return
	}
	const indent = "    "
	if !o.taken {
		w.comment(indent, "Holdfast's own server can replace the kernel NFS server on the same storage. The group then moves without a grace period, and no locks are lost.")
		w.comment(indent, "`holdfast import --own-server` generates the group with these resources instead:")
		for _, r := range o.resources {
			w.comment(indent, "    %s", cmp.Or(r.RawText, r.Spec.Text()))
		}
	}
	w.comment(indent, "Unmount the clients, and permanently stop the kernel NFS server and its address. Then, on the node that runs the group, turn the files into a volume:")
	for _, command := range o.commands {
		w.comment(indent, "    %s", command)
	}
	for _, note := range o.notes {
		w.comment(indent, "%s", note)
	}
}
