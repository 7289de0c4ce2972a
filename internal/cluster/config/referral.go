package config

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"holdfast/internal/wire/exportfs"
)

// Target returns the volume and the path to which the export refers. Both are "" unless it refers
// to a volume of this cluster.
func (e *Export) Target() (volume, path string) {
	if strings.HasPrefix(e.Refer, "/") {
		return "", ""
	}
	volume, path, _ = strings.Cut(e.Refer, ":")
	return volume, path
}

func checkReferral(text string) error {
	if strings.HasPrefix(text, "/") {
		_, err := exportfs.ParseReferral(text)
		return errors.Join(err, checkExportPath(text[:max(strings.LastIndexByte(text, '@'), 1)]))
	}
	volume, path, ok := strings.Cut(text, ":")
	if !ok || checkName(volume) != nil {
		return fmt.Errorf("%.100q is not a location; write VOLUME:PATH, or PATH@HOST for another NFS server", text)
	}
	return checkExportPath(path)
}

// Referral returns where the export sends NFSv4 clients at present, given a function that returns
// a volume by name or nil. It returns the zero value if the export is no referral.
func (e *Export) Referral(volume func(name string) *VolumeSpec) exportfs.Referral {
	name, path := e.Target()
	if name == "" {
		r, _ := exportfs.ParseReferral(e.Refer) // the cluster has validated it
		return r
	}
	to := volume(name)
	if to == nil {
		return exportfs.Referral{}
	}
	return to.referralTo(path)
}

// referralTo returns a referral that leads to a path of the volume.
func (v *VolumeSpec) referralTo(path string) exportfs.Referral {
	// Kerberos needs a name. A client that cannot resolve it goes on to the addresses.
	servers := slices.Clone(v.Hostnames[:min(len(v.Hostnames), 1)])
	for _, at := range v.MountAddrs() {
		servers = append(servers, at.Addr().String())
	}
	return exportfs.Referral{Path: v.NFS4Path(path), Servers: strings.Join(servers, "+")}
}

// checkReferralPaths checks that clients could reach all exports, despite the referrals among them.
func checkReferralPaths(exports []Export) error {
	var referrals []string
	for i := range exports {
		if exports[i].Refer != "" {
			referrals = append(referrals, exports[i].Path)
		}
	}
	slices.Sort(referrals)
	for i := 0; i < len(exports) && referrals != nil; i++ {
		if outer := enclosingExport(referrals, exports[i].Path); outer != "" {
			return fmt.Errorf("%s is a referral, so clients could not reach the export %s in it; add that export where the referral leads", outer, exports[i].Path)
		}
	}
	return nil
}

// CheckReferrals checks that clients can follow each referral of the volumes to another of them.
func CheckReferrals(volumes []*VolumeSpec) error {
	sorted := map[*VolumeSpec][]*Export{}
	for _, v := range volumes {
		for i := range v.Exports {
			e := &v.Exports[i]
			name, path := e.Target()
			var err error
			switch at := slices.IndexFunc(volumes, func(v *VolumeSpec) bool { return v.Name == name }); {
			case e.Refer == "":
			case e.Path == "/" || e.Path == v.NFS4Root:
				err = errors.New("clients cannot mount a server whose root is a referral; use a directory below it")
			case name == "":
			case name == v.Name && (path == e.Path || exportfs.IsBelow(path, e.Path)):
				err = errors.New("that is the referral itself; name the export that has the files")
			case at < 0:
				err = fmt.Errorf("there would be no volume %s. To delete that volume, remove the referral first; for another NFS server, write %s@%[1]s", name, path)
			default:
				to := volumes[at]
				if sorted[to] == nil {
					sorted[to] = to.sortedExports()
				}
				err = to.checkTarget(sorted[to], path)
			}
			if err != nil {
				return fmt.Errorf("%s in volume %s refers to %s, but %w", e.Path, v.Name, e.Refer, err)
			}
		}
	}
	return nil
}

func (v *VolumeSpec) sortedExports() []*Export {
	all := make([]*Export, len(v.Exports))
	for i := range all {
		all[i] = &v.Exports[i]
	}
	slices.SortFunc(all, func(a, b *Export) int { return strings.Compare(a.Path, b.Path) })
	return all
}

// checkTarget checks that a referral can lead to path. exports is the result of sortedExports.
func (v *VolumeSpec) checkTarget(exports []*Export, path string) error {
	switch outer := innermost(exports, path); {
	case outer == nil && len(below(exports, path)) == 0:
		return fmt.Errorf("volume %s would not export %s; export it, or remove the referral", v.Name, path)
	case outer != nil && outer.Refer != "":
		return fmt.Errorf("that is a referral too; refer to %s directly", outer.Refer)
	case v.NFS4Path(path) == "":
		return fmt.Errorf("that is outside the NFSv4 root of volume %s, %s; change either of them", v.Name, v.NFS4Root)
	case v.MountAddr().Port() != DefaultNFSPort:
		return fmt.Errorf("clients follow referrals only to port %d, and volume %s listens on %s; give it an address of its own", DefaultNFSPort, v.Name, v.Listen)
	}
	return nil
}

func search(sorted []*Export, path string) (int, bool) {
	return slices.BinarySearchFunc(sorted, path, func(e *Export, path string) int { return strings.Compare(e.Path, path) })
}

// innermost returns the innermost of the sorted exports that is or contains path, or nil.
func innermost(sorted []*Export, path string) *Export {
	for ; ; path = path[:max(strings.LastIndexByte(path, '/'), 1)] {
		if i, ok := search(sorted, path); ok {
			return sorted[i]
		} else if path == "/" {
			return nil
		}
	}
}

// below returns those of the sorted exports that are at or below dir, except for one at a dir
// other than the root.
func below(sorted []*Export, dir string) []*Export {
	dir = strings.TrimSuffix(dir, "/")
	first, _ := search(sorted, dir+"/")
	end, _ := search(sorted, dir+"0") // the character after the slash
	return sorted[first:end]
}

// TreePart is a part of a tree of referrals that an NFSv3 client has to mount by itself.
type TreePart struct {
	// Path is the part's place in the tree.
	Path string `json:"path"`
	// Source is the HOST:PATH to mount.
	Source string `json:"source"`
	// Options are the mount options.
	Options []string `json:"options"`
}

// Tree returns the parts of the tree that NFSv4 clients of v see, each before those within it. A
// referral that leads back to where it came from is left out.
func (s *Spec) Tree(v *VolumeSpec) (parts []TreePart) {
	return s.TreeFor(v, netip.Prefix{})
}

// TreeFor is like Tree, with the addresses and mount options that suit the clients in a network.
// The zero network selects the first address and the first entry of each client list.
func (s *Spec) TreeFor(v *VolumeSpec, clients netip.Prefix) (parts []TreePart) {
	sorted := map[*VolumeSpec][]*Export{}
	var walk func(v *VolumeSpec, dir, at string, through []*Export)
	walk = func(v *VolumeSpec, dir, at string, through []*Export) {
		if sorted[v] == nil {
			sorted[v] = v.sortedExports()
		}
		if outer := innermost(sorted[v], dir); outer != nil {
			parts = append(parts, v.treePart(outer, dir, at, clients))
		}
		for _, e := range below(sorted[v], dir) {
			place := strings.TrimSuffix(at, "/") + e.Path[len(strings.TrimSuffix(dir, "/")):]
			switch name, path := e.Target(); {
			case e.Path == dir:
			case e.Refer == "": // a client gets from one export into those that are nested in it
				if innermost(sorted[v], e.Path[:max(strings.LastIndexByte(e.Path, '/'), 1)]) == nil {
					parts = append(parts, v.treePart(e, e.Path, place, clients))
				}
			case name == "":
				r := e.Referral(nil)
				source := sourceOf(r.HostsNear(clients.Addr())[0], r.Path)
				parts = append(parts, TreePart{place, source, e.mountOptions(clients)})
			case s.Volume(name) != nil && !slices.Contains(through, e):
				walk(s.Volume(name), path, place, append(slices.Clip(through), e))
			}
		}
	}
	walk(v, cmp.Or(v.NFS4Root, "/"), "/", nil)
	slices.SortFunc(parts, func(a, b TreePart) int { return slices.Compare(strings.Split(a.Path, "/"), strings.Split(b.Path, "/")) })
	return parts
}

// treePart returns the part that mounts dir, which is in the export e.
func (v *VolumeSpec) treePart(e *Export, dir, at string, clients netip.Prefix) TreePart {
	host := v.referralTo(dir).HostsNear(clients.Addr())[0]
	part := TreePart{at, sourceOf(host, dir), e.mountOptions(clients)}
	if port := v.MountAddr().Port(); port != DefaultNFSPort {
		part.Options = append(part.Options, fmt.Sprintf("port=%d", port), fmt.Sprintf("mountport=%d", port), "mountproto=tcp")
	}
	return part
}

// mountOptions returns the options with which the clients mount the export over NFSv3.
func (e *Export) mountOptions(clients netip.Prefix) []string {
	options := []string{"vers=3"}
	if len(e.Clients) == 0 {
		return options
	}
	demands, _ := exportfs.ParseOptions(e.entryFor(clients).Options) // the cluster validated them
	return append(options, demands.MountOptions()...)
}

// entryFor returns the entry of the client list that applies to all clients in a network, or else
// the first one. The list must not be empty.
func (e *Export) entryFor(clients netip.Prefix) Client {
	best := e.Clients[0]
	if !clients.IsValid() {
		return best
	}

	wanted := exportfs.Match{Kind: exportfs.MatchNetwork, Network: clients}
	if clients.IsSingleIP() {
		wanted = exportfs.Match{Kind: exportfs.MatchHost, Addr: clients.Addr()}
	}

	bestKind := exportfs.MatchAnyone + 1
	for _, entry := range e.Clients {
		match, err := exportfs.ParseMatch(entry.Match)
		if err == nil && match.Kind < bestKind && match.Covers(wanted) {
			best = entry
			bestKind = match.Kind
		}
	}
	return best
}

func sourceOf(host, path string) string {
	if strings.Contains(host, ":") {
		host = "[" + host + "]"
	}
	return host + ":" + path
}
