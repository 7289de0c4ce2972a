package copier

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"net/http"
	"path"
	"slices"
	"strings"

	"holdfast/client/api"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/exportfs"
	"holdfast/internal/wire/nfsclient"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/predecessor"
)

// way is one of the ways in which clients reach a directory: by mounting it or an export above it,
// with either version. A file has another handle in each.
type way struct {
	v3, v4 bool
	top    nfsclient.Handle
	// via is the position of the predecessor.Export, counted from 1, or 0 if the volume cannot keep
	// the handles.
	via  uint16
	attr nfsclient.Attr // of top
}

// keepsHandles reports whether the volume can keep the handles of this way.
func (w *way) keepsHandles() bool { return w.via != 0 }

// reader returns the client for a way's version of NFS. NFSv4 is preferred.
func (p *pass) reader(route *way) nfsclient.Reader {
	if route.v4 {
		return p.oldServer.V4
	}
	return p.oldServer.V3
}

// surveyor finds the ways to the exports, and adds them to the predecessor's record.
type surveyor struct {
	*pass
	foundPositions map[uint16]bool // the positions that this pass has registered
	// entrance has the way of NFSv4 to each directory that has been visited.
	entrance map[string]*way
	trees    map[string]*tree
}

// survey returns a tree for each export, the outer ones first, with the ways in which the
// predecessor's clients reach it. It also fills in p.exported and p.server.Exports. For strict, see
// dropVanished.
func (p *pass) survey(ctx context.Context, strict bool) (trees []*tree, _ error) {
	paths := slices.Sorted(slices.Values(p.Spec.StoredPaths()))
	for _, exportPath := range paths {
		p.exported[exportPath] = true
		for dir := range schema.Ancestors(exportPath) {
			p.exported[dir] = slices.Contains(paths, dir)
		}
	}

	finder := surveyor{
		pass:           p,
		foundPositions: map[uint16]bool{},
		entrance:       map[string]*way{},
		trees:          map[string]*tree{},
	}
	for _, exportPath := range paths {
		export, err := finder.surveyExport(ctx, exportPath)
		if err != nil {
			return nil, err
		}
		finder.trees[exportPath] = export
		trees = append(trees, export)
	}

	if err := finder.dropVanished(strict); err != nil {
		return nil, err
	}
	return trees, p.server.Check()
}

// dropVanished gives up the ways that an earlier pass has found, but this one has not. With strict,
// it fails instead.
func (s *surveyor) dropVanished(strict bool) error {
	const lost = "the old server no longer answers with a version of NFS that it did before, " +
		"so such mounts cannot be kept"

	for i := range s.server.Exports {
		record := &s.server.Exports[i]
		position := uint16(i + 1)
		vanished := record.Top != nil && s.exported[record.Path] && !s.foundPositions[position]
		if !vanished {
			continue
		}

		if strict {
			return api.Errorf(http.StatusConflict,
				"%s: %s. Make it answer the nodes again, or accept that by running `holdfast switch copy`",
				record.Path, lost)
		}
		record.Top = nil // the record stays, because the others are known by their positions
		s.noteProblem(record.Path, lost)
	}
	return nil
}

// recordOf returns the Export of a way whose via is not 0.
func (s *surveyor) recordOf(route *way) *predecessor.Export { return &s.server.Exports[route.via-1] }

// register finds or adds the record for dir in s.server.Exports, and sets route.via to its
// position. parent is the position of the record above, or 0. pseudo means that dir belongs to the
// pseudo file system of NFSv4. If the volume cannot keep the handles, route.via stays 0.
func (s *surveyor) register(route *way, dir string, parent uint16, pseudo bool) {
	if !schema.CanInherit(string(route.top)) {
		s.warn(
			"the old server's file handles look like Holdfast's own, so its clients must mount again after the switch")
		return
	}

	i := slices.IndexFunc(s.server.Exports, func(known predecessor.Export) bool {
		return known.Path == dir && string(known.Top) == string(route.top)
	})
	if i < 0 {
		i = len(s.server.Exports)
		s.server.Exports = append(s.server.Exports, predecessor.Export{Path: dir, Top: []byte(route.top)})
	}
	route.via = uint16(i + 1)
	s.foundPositions[route.via] = true

	record := &s.server.Exports[i]
	record.Parent = parent
	if route.v4 {
		record.FSID = route.attr.FSID
		record.MountedOn = route.attr.MountedOn
	}
	if pseudo {
		record.Handle = record.Top
		record.Number = route.attr.FileID
	}
}

// enter returns the way of an NFSv4 client that looks up a path from the root.
func (s *surveyor) enter(ctx context.Context, dir string) (route *way, err error) {
	if known := s.entrance[dir]; known != nil {
		return known, nil
	}

	route = &way{v4: true}
	above := new(way) // the root has no parent
	root := cmp.Or(s.Spec.NFS4Root, "/")
	switch {
	case dir == root:
		err = s.mount(ctx, route, "/")
	case exportfs.IsBelow(dir, root):
		above, err = s.enter(ctx, path.Dir(dir))
		if err != nil {
			return nil, err
		}
		route.top, route.attr, err = s.oldServer.V4.Lookup(ctx, above.top, path.Base(dir))
	default:
		err = &nfsclient.Error{Op: "LOOKUP outside nfs4_root", Status: nfsstatus.ErrNoEnt}
	}
	if err != nil {
		return nil, err
	}

	// Within an export, only another export with its own fsid gets a record.
	isEnteredExport := func(outer string) bool { return s.exported[outer] && s.entrance[outer] != nil }
	inExport := schema.Enclosing(dir, isEnteredExport) != ""
	ownFileSystem := s.exported[dir] && route.attr.FSID != above.attr.FSID
	if inExport && !ownFileSystem {
		route.via = above.via
	} else {
		s.register(route, dir, above.via, !s.exported[dir] /* pseudo */)
	}

	s.entrance[dir] = route
	return route, nil
}

// mount sets the top of a way, and its attributes, to those that a client gets by mounting dir.
func (s *surveyor) mount(ctx context.Context, route *way, dir string) (err error) {
	route.top, err = s.reader(route).Top(ctx, dir)
	if err != nil {
		return err
	}
	route.attr, err = s.reader(route).GetAttr(ctx, route.top)
	return err
}

// isRefusal reports whether the predecessor has answered with an error about the path or the file.
func isRefusal(err error) bool {
	_, ok := errors.AsType[*nfsclient.Error](err)
	return ok && !lostSession(err)
}

// surveyExport finds the ways to one export.
func (s *surveyor) surveyExport(ctx context.Context, dir string) (*tree, error) {
	export := &tree{
		pass:          s.pass,
		path:          dir,
		local:         s.Volume.Target(dir),
		visitedCtimes: map[schema.FileID]int64{},
		busy:          map[schema.FileID]chan struct{}{},
	}

	unusable4, err := s.addWay4(ctx, export)
	if err != nil {
		return nil, err
	}
	unusable3, err := s.addWay3(ctx, export)
	if err != nil {
		return nil, err
	}

	switch {
	case len(export.ways) == 0:
		return nil, api.Errorf(http.StatusConflict,
			"the old server does not let this node mount %s (NFSv4: %v; NFSv3: %v). "+
				"Check the path, and export it to all data nodes, with ro,no_root_squash,sec=sys",
			dir, unusable4, unusable3)
	case export.ways[0].attr.Type != nfsclient.TypeDir:
		return nil, api.Errorf(http.StatusConflict, "%s is not a directory on the old server", dir)
	case unusable4 != nil:
		s.warn("%s cannot be read with NFSv4 (%v), so any such mounts cannot be kept, and any extended attributes "+
			"are not copied", dir, unusable4)
	case unusable3 != nil:
		s.warn("%s cannot be read with NFSv3 (%v), so any such mounts cannot be kept", dir, unusable3)
	}

	if err := s.addOuterWays(ctx, export); err != nil {
		return nil, err
	}

	// The sum is part of each file's stamp, so that handles are looked up again if the ways change.
	for _, route := range export.ways {
		export.waysSum = crc32.Update(export.waysSum, crc32.IEEETable, fmt.Append(nil, route.via, " "))
	}

	if err := export.checkTop(); err != nil {
		return nil, err
	}
	if unusable3 != nil {
		denied := errors.Is(unusable3, nfsstatus.ErrAccess)
		if err := export.checkExported(ctx, denied); err != nil {
			return nil, err
		}
	}
	return export, nil
}

// addWay4 adds the way of NFSv4 to an export. unusable says why there is none. err ends the pass.
func (s *surveyor) addWay4(ctx context.Context, export *tree) (unusable, err error) {
	if s.oldServer.V4 == nil {
		return errors.New("not offered"), nil
	}

	route, err := s.enter(ctx, export.path)
	if isRefusal(err) {
		return err, nil
	}
	if err != nil {
		return nil, err
	}

	// The export gets a copy, because addWay may change it.
	export.ways = append(export.ways, new(*route))
	return nil, nil
}

// addWay3 is like addWay4 for a client that mounts the export with NFSv3. It is called second.
func (s *surveyor) addWay3(ctx context.Context, export *tree) (unusable, err error) {
	if s.oldServer.V3 == nil {
		return errors.New("not offered"), nil
	}

	route := &way{v3: true}
	err = s.mount(ctx, route, export.path)
	if isRefusal(err) {
		return err, nil
	}
	if err != nil {
		return nil, err
	}

	if export.leadsElsewhere(route) {
		truncatedID := uint64(uint32(export.ways[0].attr.FileID))
		if route.attr.FileID == truncatedID {
			return errors.New("its inode numbers are cut to 32 bits"), nil
		}
		return nil, api.Errorf(http.StatusConflict,
			"on the old server, %s is another directory with NFSv3 than with NFSv4. Correct the volume's nfs4_root, "+
				"or the export's path", export.path)
	}

	s.addWay(export, route, nil /* above */)
	return nil, nil
}

// addOuterWays adds the ways of the NFSv3 clients that have mounted an export above this one.
func (s *surveyor) addOuterWays(ctx context.Context, export *tree) error {
	outerPath := schema.Enclosing(export.path, func(dir string) bool { return s.exported[dir] })
	outer := s.trees[outerPath]
	if outer == nil {
		return nil
	}

	relative := strings.TrimPrefix(export.path[len(outer.path):], "/")
	for _, from := range outer.ways {
		if !from.v3 || !from.keepsHandles() {
			continue
		}

		route, err := s.descend(ctx, from, relative)
		if isRefusal(err) {
			continue
		}
		if err != nil {
			return err
		}
		if export.leadsElsewhere(route) {
			continue // it is the directory under a mount point
		}

		// A way of both versions has the fsid of NFSv4, which cannot be compared with that of
		// NFSv3.
		above := *from
		above.attr.FSID = [2]uint64{s.recordOf(from).FSID3}
		s.addWay(export, route, &above)
	}
	return nil
}

// leadsElsewhere reports whether a way ends in another directory than the export's first way.
func (t *tree) leadsElsewhere(route *way) bool {
	return len(t.ways) > 0 && t.ways[0].attr.FileID != route.attr.FileID
}

// addWay adds a way to an export, or a version to the way that has the same handle. above is the
// way to the outer export from which it descends, or nil.
func (s *surveyor) addWay(export *tree, route, above *way) {
	added := route
	if i := slices.IndexFunc(export.ways, func(known *way) bool { return known.top == route.top }); i >= 0 {
		added = export.ways[i]
		s.mergeWay(added, route, above)
	} else {
		s.assignRecord(export, route, above)
		export.ways = append(export.ways, route)
	}

	if route.v3 && added.keepsHandles() {
		s.recordOf(added).FSID3 = route.attr.FSID[0]
	}
}

// mergeWay adds the versions of route to a known way, and gives its record a parent if it has none.
func (s *surveyor) mergeWay(known, route, above *way) {
	known.v3 = known.v3 || route.v3
	known.v4 = known.v4 || route.v4

	mayHaveParent := above != nil && known.keepsHandles() && known.via != above.via
	if !mayHaveParent {
		return
	}
	if record := s.recordOf(known); record.Parent == 0 {
		record.Parent = above.via
	}
}

// assignRecord sets the via of a new way. It shares the record of the way above if it stays in that
// file system, unless another way to the export does so already.
func (s *surveyor) assignRecord(export *tree, route, above *way) {
	if above == nil {
		s.register(route, export.path, 0 /* parent */, false /* pseudo */)
		return
	}

	taken := slices.ContainsFunc(export.ways, func(known *way) bool { return known.via == above.via })
	if route.attr.FSID == above.attr.FSID && !taken {
		route.via = above.via
		return
	}
	s.register(route, export.path, above.via, false /* pseudo */)
}

// checkExported keeps a directory of the pseudo file system from passing for the export. NFSv4
// shows one if only an export below it admits this node. denied means that MOUNT refuses the node.
func (t *tree) checkExported(ctx context.Context, denied bool) error {
	seen, err := t.countPseudoEntries(ctx)
	if err == errNotPseudo {
		return nil
	}
	if err != nil {
		return err
	}

	info, err := t.Volume.Dataset(t.path)
	if err != nil {
		return err
	}

	const doubt = "it has no files, and may only be the way to another export"
	wouldEmptyCopy := info.Usage.Files > uint64(seen)
	if denied || wouldEmptyCopy {
		return api.Errorf(http.StatusConflict,
			"%s does not seem to be exported to this node: %s. Export it to all data nodes", t.path, doubt)
	}
	t.noteUnread(t.path, doubt+"; export it to the nodes, or create a file in it")
	return nil
}

// errNotPseudo means that a directory cannot belong to a pseudo file system.
var errNotPseudo = errors.New("it has files")

// countPseudoEntries counts the export's top and the names below it. It returns errNotPseudo as
// soon as it finds more than symbolic links and a limited number of directories.
func (t *tree) countPseudoEntries(ctx context.Context) (int, error) {
	const maxPseudoDirs = 1000

	dirs := []nfsclient.Handle{t.ways[0].top}
	seen := 1
	visit := func(entry nfsclient.DirEntry) error {
		seen++
		attr := &entry.Attr

		// The type is 0 if the listing has no attributes.
		provesNothing := attr.Type == 0 || attr.Type == nfsclient.TypeLink || !t.inFileSystem(attr)
		if provesNothing {
			return nil
		}

		if attr.Type != nfsclient.TypeDir || len(dirs) == maxPseudoDirs {
			return errNotPseudo
		}
		if attr.Handle != "" {
			dirs = append(dirs, attr.Handle)
		}
		return nil
	}

	// The list of directories grows during the loop.
	for i := 0; i < len(dirs); i++ {
		if err := t.oldServer.V4.List(ctx, dirs[i], visit); err != nil && !isRefusal(err) {
			return 0, err
		}
	}
	return seen, nil
}

// descend returns the way of an NFSv3 client from the top of an export to a path below it.
func (s *surveyor) descend(ctx context.Context, from *way, below string) (route *way, err error) {
	route = &way{v3: true, top: from.top}
	for name := range strings.SplitSeq(below, "/") {
		route.top, route.attr, err = s.oldServer.V3.Lookup(ctx, route.top, name)
		if err != nil {
			return nil, err
		}
	}
	return route, nil
}

// checkTop refuses to replace the copy by another directory, such as the empty one under a file
// system that the predecessor has failed to mount.
func (t *tree) checkTop() error {
	root, _, err := t.local.File(schema.RootID)
	if err != nil {
		return err
	}
	if root.Former == "" || root.Entries == 0 {
		return nil // there is no copy to lose
	}

	isTop := func(handle schema.FormerHandle) bool {
		return slices.ContainsFunc(t.ways, func(route *way) bool { return string(route.top) == handle.Bytes })
	}
	copied := root.Former.Decode()
	sameHandle := copied.Handles == nil || slices.ContainsFunc(copied.Handles, isTop)
	if sameHandle && copied.Number == t.ways[0].attr.FileID {
		return nil
	}
	return api.Errorf(http.StatusConflict,
		"%s on the old server is not the directory that was copied so far. "+
			"Check that its file system is mounted and exported as before, or delete volume %s to start over",
		t.path, t.Spec.Name)
}
