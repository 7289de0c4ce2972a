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

// offer is a group that runs the kernel's NFS server, with Holdfast's own in its place.
type offer struct {
	resources []Resource
	// taken: the group has these resources. Otherwise they are shown beside its own.
	taken bool
	// commands make a volume of the files. No file can say that: apply would make an empty one.
	commands []string
	notes    []string
}

// isAgent reports whether the resource is one of these agents of the package resource-agents.
func (r *Resource) isAgent(kinds ...string) bool {
	kind, ok := strings.CutPrefix(r.Is.OCF, "heartbeat:")
	return ok && slices.Contains(kinds, kind)
}

// param returns a parameter of the resource's agent, "" if it is not given.
func (r *Resource) param(name string) string {
	for _, p := range r.Is.With {
		if value, ok := strings.CutPrefix(p, name+"="); ok {
			return value
		}
	}
	return ""
}

// kernelUnits are what distributions call the parts of the kernel's NFS server.
var kernelUnits = []string{"nfs", "nfs-server", "nfs-kernel-server", "nfsserver", "nfs-common", "nfslock", "nfs-lock", "nfs-mountd", "nfs-idmapd", "rpc-statd"}

func isKernelNFS(r Resource) bool {
	return r.isAgent("nfsserver", "exportfs", "nfsnotify") || slices.Contains(kernelUnits, strings.TrimSuffix(r.Is.Systemd, ".service"))
}

// mountPoint is where the resource mounts a file system, "" if it does not.
func (r *Resource) mountPoint() string {
	if at := r.param("directory"); r.isAgent("Filesystem") && at != "" {
		return path.Clean(at)
	}
	return r.Is.Mount.At
}

func within(name, folder string) bool { return name == folder || volume.IsBelow(name, folder) }

// makeOffers finds the groups that run the kernel's NFS server on one file system. What is exported
// of that belongs to the group from then on, and not to the replicated volume v.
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
			g.Tell(g.Place, "Holdfast's own server keeps the clients' locks when a group moves. It needs a group with one file system: see `holdfast adopt --help`")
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

// setScope has the kernel's server call itself the same on all machines.
func (g *Group) setScope() {
	for i := range g.Resources {
		if r := &g.Resources[i]; r.isAgent("nfsserver") && r.param("nfs_server_scope") == "" {
			r.Is.With = append(r.Is.With, "nfs_server_scope="+g.Spec.Name)
			r.Tell("nfs_server_scope is new: without it, clients of NFSv4 lose their locks at each move")
		}
	}
}

// withOwnServer returns the group's resources with a folder for volumes where the kernel's server
// was, and without the addresses, which are the volume's.
func (g *Group) withOwnServer(mount string) []Resource {
	var all []Resource
	for _, r := range g.Resources {
		if isKernelNFS(r) || r.Is.Address != (config.Prefix{}) {
			continue
		}
		all = append(all, r)
		if r.mountPoint() != "" {
			server := g.Resources[slices.IndexFunc(g.Resources, isKernelNFS)]
			all = append(all, Resource{Place: server.Place, Is: config.GroupResource{Volumes: path.Join(mount, "holdfast")}})
		}
	}
	return all
}

// addressFlags give a volume the group's addresses, or else those that the user has named.
func (g *Group) addressFlags(v *config.VolumeSpec) string {
	var named, own string
	for _, a := range v.Address.All() {
		if v.Address.Kind != "" {
			named += " --address " + a.IP.String()
		}
	}
	for _, r := range g.Resources {
		if r.Is.Address != (config.Prefix{}) {
			own += " --address " + r.Is.Address.String()
		}
	}
	return cmp.Or(own, named, " --address IP/LENGTH")
}

// takeExports returns the flags that let clients in, by the paths that are exported of a group's
// file system.
func (s *Setup) takeExports(g *Group, mount string) map[string]string {
	all := map[string]string{}
	add := func(folder, who string, options []string) {
		all[folder] += " --client " + shellWord(strings.TrimSuffix(who+":"+strings.Join(options, ","), ":"))
	}
	for _, r := range g.Resources {
		if folder := path.Clean(r.param("directory")); r.isAgent("exportfs") && within(folder, mount) {
			options, _ := export.DropIdle(strings.Split(r.param("options"), ","))
			for _, who := range strings.Fields(r.param("clientspec")) {
				add(folder, who, options)
			}
			if id := r.param("fsid"); id == "0" || id == "root" {
				g.offer.notes = append(g.offer.notes, fmt.Sprintf("%v: "+RootExport, r.Place, folder))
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
			g.offer.notes = append(g.offer.notes, fmt.Sprintf("%v: %s", r.Place, r.Text))
		}
		return true
	})
	if len(all) == 0 {
		add(mount, "NETWORK", []string{"rw"})
		g.offer.notes = append(g.offer.notes, "Who may mount what is not known: name /etc/exports, too, when you run `holdfast import`.")
	}
	return all
}

// RootExport is what to do about an export, %s, with fsid=0.
const RootExport = "with fsid=0, NFSv4 clients mounted %s as /. For these mounts to go on, export / instead, and the others by their paths below it"

// adopt writes the commands that make one volume of the folder that all exports are in.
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

// shellWord quotes a word for the shell, if it needs that.
func shellWord(s string) string {
	if plainWord.MatchString(s) {
		return s
	}
	return "'" + strings.ReplaceAll(s, "'", `'\''`) + "'"
}

// offer writes what a group could have instead, and how its files become a volume.
func (w *writer) offer(o *offer) {
	if o == nil {
		return
	}
	const indent = "    "
	if !o.taken {
		w.comment(indent, "Holdfast's own server can take the place of the kernel's, on the same storage. Then a move has no grace period, and no lock is lost.")
		w.comment(indent, "`holdfast import --own-server` prints the group so, with this list:")
		for _, r := range o.resources {
			w.comment(indent, "    %s", cmp.Or(r.Was, r.Is.Text()))
		}
	}
	w.comment(indent, "Let the clients unmount, and stop the kernel's server and its address for good. Then, where the group runs, make a volume of the files:")
	for _, command := range o.commands {
		w.comment(indent, "    %s", command)
	}
	for _, note := range o.notes {
		w.comment(indent, "%s", note)
	}
}
