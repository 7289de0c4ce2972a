package importer

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"path"
	"slices"
	"strings"

	"holdfast/internal/base/lists"
	"holdfast/internal/cluster/config"
)

// importedVolume is a volume that serves imported exports.
type importedVolume struct {
	Position Position
	spec     config.VolumeSpec // without the exports
	exports  []Export
	remarks  []Remark
	omitted  []Omission
	held     bool // the whole volume is commented out
}

func (v *importedVolume) ask(format string, args ...any) {
	v.remarks = append(v.remarks, newQuestion(v.Position, fmt.Sprintf(format, args...)))
}

func (v *importedVolume) note(format string, args ...any) {
	v.remarks = append(v.remarks, newNote(v.Position, fmt.Sprintf(format, args...)))
}

// setAddresses gives the volume its addresses, of which the first is the main one.
func (v *importedVolume) setAddresses(all []config.Prefix) {
	address := &v.spec.Address
	for i, prefix := range all {
		if i == 0 {
			address.Kind = config.AddressIP
			address.IP = prefix
		} else {
			address.Also = append(address.Also, config.ExtraAddress{IP: prefix})
		}
	}
}

// needsDecision reports whether the whole export is waiting for a decision.
func (e *Export) needsDecision() bool {
	return e.Held || !slices.ContainsFunc(e.Clients, func(c Client) bool { return !c.Held })
}

// omitHidden drops the entries that never applied, because the first match of a kind wins.
func (e *Export) omitHidden() {
	var earlier []config.Client
	e.Clients = slices.DeleteFunc(e.Clients, func(client Client) bool {
		if client.Held {
			return false
		}

		entry := config.Client{Match: client.Match, Options: client.Options.Strings()}
		hiddenBy := config.HiddenBy(earlier, entry)
		if hiddenBy < 0 {
			earlier = append(earlier, entry)
			return false
		}

		text := fmt.Sprintf("the entry for %s (%s) is omitted, because the earlier entry for %s matches all of its "+
			"clients. If it should apply, put it first",
			client.Match, strings.Join(entry.Options, ", "), earlier[hiddenBy].Match)
		e.Remarks = append(e.Remarks, newQuestion(client.Position, text))
		return true
	})
}

// nfs4Root returns the export that NFSv4 clients mounted as /, or nil.
func (v *importedVolume) nfs4Root() *Export {
	return lists.Find(v.exports, func(e *Export) bool { return e.NFS4Root })
}

// wasAsync reports whether the old server acknowledged any client's writes from memory.
func (v *importedVolume) wasAsync() bool {
	return slices.ContainsFunc(v.exports, func(e Export) bool { return e.Async })
}

// completeSpec returns the volume's specification without the held entries.
func (v *importedVolume) completeSpec() config.VolumeSpec {
	spec := v.spec.Clone()
	spec.Exports = []config.Export{}
	for i := range v.exports {
		export := &v.exports[i]
		if export.needsDecision() {
			continue
		}

		exportSpec := config.NewExport(export.Path)
		exportSpec.Refer = export.Refer
		for _, c := range export.Clients {
			if !c.Held {
				exportSpec.Clients = append(exportSpec.Clients, config.Client{
					Match:   c.Match,
					Options: c.Options.Strings(),
				})
			}
		}
		spec.Exports = append(spec.Exports, exportSpec)
	}

	if root := v.nfs4Root(); root != nil && !root.needsDecision() {
		spec.NFS4Root = root.Path
	}
	spec.Complete()
	return spec
}

// Spec returns the result of Check, without the held entries.
func (s *Setup) Spec() *config.Spec {
	spec := s.groupSpec()
	for i := range s.volumes {
		if v := &s.volumes[i]; !v.held {
			spec.Volumes = append(spec.Volumes, v.completeSpec())
		}
	}
	return spec
}

// volumeName returns like, with a number if a volume or a group already has that name.
func (s *Setup) volumeName(like string) string {
	name := like
	for i := 2; s.hasVolume(name) || s.hasGroup(name); i++ {
		name = fmt.Sprintf("%s-%d", like, i)
	}
	return name
}

func (s *Setup) hasVolume(name string) bool {
	return slices.ContainsFunc(s.volumes, func(v importedVolume) bool { return v.spec.Name == name })
}

// placeholderAddress stands in for an address that is not known yet. It is reserved for
// documentation (RFC 5737).
var placeholderAddress = config.Prefix(netip.MustParsePrefix("192.0.2.1/24"))

// validate validates spec as if the administrator had filled in the missing addresses.
func validate(spec *config.Spec) error {
	for i := range spec.Volumes {
		if v := &spec.Volumes[i]; v.Address.Kind == "" {
			v.Address.Kind = config.AddressIP
			v.Address.IP = placeholderAddress
			v.Listen = "" // Complete derives it from the address
		}
		spec.Volumes[i].Complete()
	}
	return spec.Validate()
}

// Check combines what the sources have read, and marks as held (commented out) what a cluster would
// reject. It must be called once, after Add and before Spec and File. The template has the name and
// the addresses, if any, that the administrator has chosen; Check returns an error if it is
// invalid.
func (s *Setup) Check(template config.VolumeSpec) error {
	if err := validate(&config.Spec{Volumes: []config.VolumeSpec{template.Clone()}}); err != nil {
		return err
	}

	// The addresses are taken out of the template, because they may belong to groups. Those that no
	// group has are spare, and go to a volume.
	var given []config.Prefix
	if hasAddresses := template.Address.Kind != ""; hasAddresses {
		for _, a := range template.Address.All() {
			given = append(given, a.IP)
		}
	}
	template = config.NewVolume(template.Name)

	s.applyMembership()
	s.applyPrerequisites()
	spare := s.completeAddresses(given)

	replacesServers := s.OwnServer && len(s.Groups) > 0
	keepsServer := false
	if !replacesServers {
		keepsServer = s.keepOldServer()
	}

	firstLine := Position{File: s.files[0], Line: 1}
	switch {
	case replacesServers:
		spare = s.takeOver(template, spare)
	case keepsServer:
		for _, e := range s.Exports {
			s.Omitted = append(s.Omitted, Omission{
				Name: e.Position.File,
				Why:  "the old NFS server continues to read this file",
			})
		}
	case len(s.Exports) > 0:
		volume := importedVolume{Position: s.Exports[0].Position, spec: template, exports: mergeExports(s.Exports)}
		volume.spec.Name = s.volumeName(template.Name)
		volume.spec.CopyFrom = s.CopyFrom
		volume.setAddresses(spare)
		if s.OwnServer {
			volume.adoptAll()
		}
		s.volumes = append(s.volumes, volume)
		spare = nil
	case len(s.Groups) == 0:
		s.Ask(firstLine, "nothing was imported: the input defines neither exports nor resources")
		spare = nil // a remark about unused addresses would add nothing
	}
	for _, p := range spare {
		s.Ask(firstLine, "--address %v was not used, because no group has this address and no volume needs one", p)
	}

	s.reportUntranslated()
	if err := s.checkGroups(); err != nil {
		return err
	}
	return s.checkVolumes()
}

// commonDir returns the innermost directory that contains all of dirs.
func commonDir(dirs []string) string {
	top := dirs[0]
	isOutside := func(dir string) bool { return !within(dir, top) }
	for top != path.Dir(top) && slices.ContainsFunc(dirs, isOutside) {
		top = path.Dir(top)
	}
	return top
}

// adoptAll makes a volume on the nodes' own disks adopt the directory that contains all exports.
func (v *importedVolume) adoptAll() {
	var dirs []string
	for _, e := range v.exports {
		// An export without a local directory counts as /, which rules out adoption.
		dirs = append(dirs, cmp.Or(e.Dir, "/"))
	}
	top := commonDir(dirs)
	if top == "/" {
		v.ask("no local directory other than / contains all exports, so the files must be copied. " +
			"To avoid that, import each directory's exports separately, with --volume")
		return
	}

	v.spec.Adopt = top
	v.spec.Copies = 1
	if !slices.Contains(dirs, top) {
		v.ask("everything in %s becomes part of the volume, including files that no export contains; "+
			"move those away first", top)
	}
	v.checkPaths()
}

// checkPaths comments out the exports whose path differs from their local directory. Adopted files
// keep their local paths in the volume, so such an export would not contain its files.
func (v *importedVolume) checkPaths() {
	for i := range v.exports {
		if e := &v.exports[i]; e.Path != e.Dir {
			e.Held = true
			e.Ask("adopted files keep their path, %s. Export that path and change the clients, "+
				"or move the files to %s and import again", e.Dir, e.Path)
		}
	}
}

// checkVolumes marks as held the exports and volumes that a cluster would reject.
func (s *Setup) checkVolumes() error {
	groups := s.groupSpec()
	for i := range s.volumes {
		volume := &s.volumes[i]
		// A volume is held together with its group.
		volume.held = volume.spec.Group != "" && groups.Group(volume.spec.Group) == nil
		volume.checkKernel(s.kernel)
		volume.checkExports()
	}

	// As in checkGroups, each round holds one entry.
	for {
		err := validate(s.Spec())
		var problems config.Errors
		if !errors.As(err, &problems) {
			return err
		}

		if held := s.holdOneVolumeEntry(problems); !held {
			return err
		}
	}
}

// holdOneVolumeEntry comments out an export or volume that one of the problems refers to or,
// failing that, the last volume. It reports whether it changed anything.
func (s *Setup) holdOneVolumeEntry(problems config.Errors) bool {
	for _, problem := range problems {
		if held := s.holdVolume(problem); held {
			return true
		}
	}
	return s.holdLastVolume(problems[0])
}

// checkExports adds remarks about client entries and exports that affect each other.
func (v *importedVolume) checkExports() {
	for k := range v.exports {
		v.exports[k].omitHidden()
	}
	askShared(v.exports)
	askNested(v.exports)

	root := v.nfs4Root()
	for k := range v.exports {
		if e := &v.exports[k]; e.NFS4Root && e != root {
			e.Ask("%s also has fsid=0, and a volume has one NFSv4 root for all clients. "+
				"NFSv4 clients that mounted this export as / must be changed", root.Path)
		}
	}
}

// holdVolume marks as held the export or volume that an error refers to, and reports whether it
// found a match.
func (s *Setup) holdVolume(problem *config.Error) bool {
	var volumeIndex, exportIndex int
	parsed, _ := fmt.Sscanf(problem.Key, "volumes[%d].exports[%d]", &volumeIndex, &exportIndex)
	if parsed == 0 {
		return false
	}
	volume := nthMatch(s.volumes, volumeIndex, func(v *importedVolume) bool { return !v.held })
	if volume == nil {
		return false
	}

	if parsed == 2 { // the error refers to an export
		export := nthMatch(volume.exports, exportIndex, func(e *Export) bool { return !e.needsDecision() })
		if export != nil {
			export.Ask("%s", problem.Message)
			export.Held = true
			return true
		}
	}

	volume.ask("%s", problem.Message)
	volume.held = true
	return true
}

// holdLastVolume handles an error that does not name a volume by its index, such as a conflict with
// a group. The groups alone are valid, so a volume must be the cause. It comments out the last
// volume that is still in use, and returns false if there is none.
func (s *Setup) holdLastVolume(problem *config.Error) bool {
	for i := range slices.Backward(s.volumes) {
		if volume := &s.volumes[i]; !volume.held {
			volume.ask("%s", problem.Message)
			volume.held = true
			return true
		}
	}
	return false
}
