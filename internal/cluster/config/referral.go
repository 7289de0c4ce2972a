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
		// This is the form PATH@HOST, for another NFS server.
		return "", ""
	}
	volume, path, _ = strings.Cut(e.Refer, ":")
	return volume, path
}

// checkReferral checks the syntax of Export.Refer: PATH@HOST or VOLUME:PATH.
func checkReferral(text string) error {
	if strings.HasPrefix(text, "/") {
		_, err := exportfs.ParseReferral(text)

		// The path ends at the last @. If there is none, err says so already, and only the leading
		// slash is checked as the path.
		pathEnd := max(strings.LastIndexByte(text, '@'), 1)
		return errors.Join(err, checkExportPath(text[:pathEnd]))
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
		external, _ := exportfs.ParseReferral(e.Refer) // the cluster has validated it
		return external
	}

	target := volume(name)
	if target == nil {
		return exportfs.Referral{}
	}
	return target.referralTo(path)
}

// referralTo returns a referral that leads to a path of the volume.
func (v *VolumeSpec) referralTo(path string) exportfs.Referral {
	// Kerberos needs a name. A client that cannot resolve it goes on to the addresses.
	var servers []string
	if len(v.Hostnames) > 0 {
		servers = append(servers, v.Hostnames[0])
	}
	for _, mount := range v.MountAddrs() {
		servers = append(servers, mount.Addr().String())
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
	if len(referrals) == 0 {
		return nil
	}

	slices.Sort(referrals)
	for i := range exports {
		if outer := enclosingExport(referrals, exports[i].Path); outer != "" {
			return fmt.Errorf("%s is a referral, so clients could not reach the export %s in it; "+
				"add that export where the referral leads", outer, exports[i].Path)
		}
	}
	return nil
}

// CheckReferrals checks that clients can follow each referral of the volumes to another of them.
func CheckReferrals(volumes []*VolumeSpec) error {
	cache := sortedExportsCache{}
	for _, volume := range volumes {
		for i := range volume.Exports {
			export := &volume.Exports[i]
			if export.Refer == "" {
				continue
			}
			if err := volume.checkFollowable(export, volumes, cache); err != nil {
				return fmt.Errorf("%s in volume %s refers to %s, but %w", export.Path, volume.Name, export.Refer, err)
			}
		}
	}
	return nil
}

// Link is a referral from one volume of the cluster to a place within an export of another, or of
// the same.
type Link struct {
	Volume   string
	Referral *Export
	// Export is the innermost export that contains the referral's target.
	Export *Export
}

// Links returns the referrals that lead into an export of one of the cluster's volumes.
func (s *Spec) Links() (links []Link) {
	cache := sortedExportsCache{}
	for i := range s.Volumes {
		volume := &s.Volumes[i]
		for j := range volume.Exports {
			referral := &volume.Exports[j]
			name, path := referral.Target()
			if name == "" || s.Volume(name) == nil {
				continue
			}
			if export := innermost(cache.of(s.Volume(name)), path); export != nil {
				links = append(links, Link{Volume: volume.Name, Referral: referral, Export: export})
			}
		}
	}
	return links
}

func (l Link) String() string {
	return fmt.Sprintf("%s in volume %s refers to %s", l.Referral.Path, l.Volume, l.Referral.Refer)
}

// AdmitsNone reports whether the export is certain to refuse every client of the referral.
func (l Link) AdmitsNone() bool {
	for _, referred := range l.Referral.Clients {
		for _, admitted := range l.Export.Clients {
			// An invalid match, which validation refuses, excludes nothing.
			a, _ := exportfs.ParseMatch(referred.Match)
			b, _ := exportfs.ParseMatch(admitted.Match)
			if !a.Excludes(b) {
				return false
			}
		}
	}
	return true
}

// CanFollow reports whether clients can follow one referral of v, given all volumes.
func (v *VolumeSpec) CanFollow(referral *Export, volumes []*VolumeSpec) bool {
	return v.checkFollowable(referral, volumes, sortedExportsCache{}) == nil
}

// checkFollowable checks that clients can follow one referral of v. The error continues a sentence
// that ends in "but".
func (v *VolumeSpec) checkFollowable(referral *Export, volumes []*VolumeSpec, cache sortedExportsCache) error {
	if referral.Path == "/" || referral.Path == v.NFS4Root {
		return errors.New("clients cannot mount a server whose root is a referral; use a directory below it")
	}

	name, path := referral.Target()
	if name == "" {
		// The target is another NFS server, whose exports are unknown.
		return nil
	}
	withinReferral := path == referral.Path || exportfs.IsBelow(path, referral.Path)
	if name == v.Name && withinReferral {
		return errors.New("that is the referral itself; name the export that has the files")
	}

	for _, target := range volumes {
		if target.Name == name {
			return target.checkTarget(cache.of(target), path)
		}
	}
	return fmt.Errorf("there would be no volume %s. To delete that volume, remove the referral first; "+
		"for another NFS server, write %s@%[1]s", name, path)
}

// sortedExportsCache avoids sorting a volume's exports again for each referral to it.
type sortedExportsCache map[*VolumeSpec][]*Export

// of returns the volume's exports, sorted by path.
func (c sortedExportsCache) of(volume *VolumeSpec) []*Export {
	if c[volume] == nil {
		c[volume] = volume.sortedExports()
	}
	return c[volume]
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
	// The path may be in an export, or be a directory on the way to one.
	switch outer := innermost(exports, path); {
	case outer == nil && len(below(exports, path)) == 0:
		return fmt.Errorf("volume %s would not export %s; export it, or remove the referral", v.Name, path)
	case outer != nil && outer.Refer != "":
		return fmt.Errorf("that is a referral too; refer to %s directly", outer.Refer)
	case v.NFS4Path(path) == "":
		return fmt.Errorf("that is outside the NFSv4 root of volume %s, %s; change either of them", v.Name, v.NFS4Root)
	case v.MountAddr().Port() != DefaultNFSPort:
		return fmt.Errorf(
			"clients follow referrals only to port %d, and volume %s listens on %s; give it an address of its own",
			DefaultNFSPort, v.Name, v.Listen)
	}
	return nil
}

// search returns the index that path has, or would have, in the sorted exports, and whether it is
// there.
func search(sorted []*Export, path string) (int, bool) {
	return slices.BinarySearchFunc(sorted, path, func(e *Export, path string) int {
		return strings.Compare(e.Path, path)
	})
}

// innermost returns the innermost of the sorted exports that is or contains path, or nil.
func innermost(sorted []*Export, path string) *Export {
	for {
		if i, ok := search(sorted, path); ok {
			return sorted[i]
		}
		if path == "/" {
			return nil
		}
		path = parentDir(path)
	}
}

// parentDir returns the directory that contains an absolute path. The root contains itself.
func parentDir(path string) string {
	lastSlash := strings.LastIndexByte(path, '/')
	return path[:max(lastSlash, 1)]
}

// below returns those of the sorted exports that are below dir. An export of dir itself is included
// only if dir is the root.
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
	builder := treeBuilder{spec: s, clients: clients, exportsCache: sortedExportsCache{}}
	root := cmp.Or(v.NFS4Root, "/")
	builder.walk(v, root, "/", nil /* followed */)

	// Comparing by component puts /a/b right after /a. As a string, /a-b would come between them.
	slices.SortFunc(builder.parts, func(a, b TreePart) int {
		return slices.Compare(strings.Split(a.Path, "/"), strings.Split(b.Path, "/"))
	})
	return builder.parts
}

// treeBuilder collects the result of TreeFor.
type treeBuilder struct {
	spec         *Spec
	clients      netip.Prefix
	exportsCache sortedExportsCache
	parts        []TreePart
}

// walk adds the parts at and below a directory of a volume, which appears at dirPlace in the tree.
// followed lists the referrals that led there, so that a cycle ends.
func (b *treeBuilder) walk(volume *VolumeSpec, dir, dirPlace string, followed []*Export) {
	exports := b.exportsCache.of(volume)
	if outer := innermost(exports, dir); outer != nil {
		b.parts = append(b.parts, volume.treePart(outer, dir, dirPlace, b.clients))
	}

	for _, export := range below(exports, dir) {
		if export.Path == dir {
			// An export of dir itself was added above.
			continue
		}
		relative := strings.TrimPrefix(export.Path, strings.TrimSuffix(dir, "/"))
		place := strings.TrimSuffix(dirPlace, "/") + relative
		targetVolume, targetPath := export.Target()

		switch {
		case export.Refer == "":
			// A client gets from one export into those that are nested in it without another mount.
			nested := innermost(exports, parentDir(export.Path)) != nil
			if !nested {
				b.parts = append(b.parts, volume.treePart(export, export.Path, place, b.clients))
			}
		case targetVolume == "":
			// The target is another NFS server, so no volume has to be looked up.
			external := export.Referral(nil /* volume */)
			source := sourceOf(external.HostsNear(b.clients.Addr())[0], external.Path)
			b.parts = append(b.parts, TreePart{Path: place, Source: source, Options: export.mountOptions(b.clients)})
		case b.spec.Volume(targetVolume) != nil && !slices.Contains(followed, export):
			b.walk(b.spec.Volume(targetVolume), targetPath, place, append(slices.Clip(followed), export))
		}
	}
}

// treePart returns the part that mounts dir, which is in the export, at a place in the tree.
// clients is the network for which the server's address and the mount options are chosen.
func (v *VolumeSpec) treePart(export *Export, dir, place string, clients netip.Prefix) TreePart {
	host := v.referralTo(dir).HostsNear(clients.Addr())[0]
	part := TreePart{Path: place, Source: sourceOf(host, dir), Options: export.mountOptions(clients)}
	if port := v.MountAddr().Port(); port != DefaultNFSPort {
		part.Options = append(part.Options, fmt.Sprintf("port=%d", port), fmt.Sprintf("mountport=%d", port),
			"mountproto=tcp")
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
// the first one. The list must not be empty. If several entries apply, the most specific kind of
// match wins, and then the earliest entry.
func (e *Export) entryFor(clients netip.Prefix) Client {
	best := e.Clients[0]
	if !clients.IsValid() {
		return best
	}

	wanted := exportfs.Match{Kind: exportfs.MatchNetwork, Network: clients}
	if clients.IsSingleIP() {
		wanted = exportfs.Match{Kind: exportfs.MatchHost, Addr: clients.Addr()}
	}

	// The kinds are numbered from the most specific to the least.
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

// sourceOf returns HOST:PATH for a mount command, with an IPv6 address in brackets.
func sourceOf(host, path string) string {
	if strings.Contains(host, ":") {
		host = "[" + host + "]"
	}
	return host + ":" + path
}
