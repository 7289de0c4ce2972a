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
	// via is the position of the predecessor.Export, or 0 if the volume cannot keep the handles.
	via  uint16
	attr nfsclient.Attr // of top
}

func (p *pass) reader(w *way) nfsclient.Reader {
	if w.v4 {
		return p.old.V4
	}
	return p.old.V3
}

// surveyor finds the ways to the exports, and adds them to the predecessor's record.
type surveyor struct {
	*pass
	found map[uint16]bool
	// entrance has the way of NFSv4 to each directory that has been visited.
	entrance map[string]*way
	trees    map[string]*tree
}

// survey returns the exports, the outer ones first.
func (p *pass) survey(ctx context.Context, strict bool) (trees []*tree, _ error) {
	s := surveyor{p, map[uint16]bool{}, map[string]*way{}, map[string]*tree{}}
	paths := slices.Sorted(slices.Values(p.Spec.StoredPaths()))
	for _, at := range paths {
		p.exported[at] = true
		for dir := range schema.Ancestors(at) {
			p.exported[dir] = slices.Contains(paths, dir)
		}
	}
	for _, at := range paths {
		t, err := s.export(ctx, at)
		if err != nil {
			return nil, err
		}
		s.trees[at], trees = t, append(trees, t)
	}
	for i := range p.server.Exports {
		if x := &p.server.Exports[i]; x.Top != nil && p.exported[x.Path] && !s.found[uint16(i+1)] {
			const lost = "the old server no longer answers with a version of NFS that it did before, so such mounts cannot be kept"
			if strict {
				return nil, api.Errorf(http.StatusConflict, "%s: %s. Make it answer the nodes again, or accept that by running `holdfast switch copy`", x.Path, lost)
			}
			x.Top = nil
			p.problem(x.Path, lost)
		}
	}
	return trees, p.server.Check()
}

// register sets w.via to a new or a known Export.
func (s *surveyor) register(w *way, at string, parent uint16, pseudo bool) {
	if !schema.CanInherit(string(w.top)) {
		s.warn("the old server's file handles look like Holdfast's own, so its clients must mount again after the switch")
		return
	}
	i := slices.IndexFunc(s.server.Exports, func(x predecessor.Export) bool { return x.Path == at && string(x.Top) == string(w.top) })
	if i < 0 {
		i = len(s.server.Exports)
		s.server.Exports = append(s.server.Exports, predecessor.Export{Path: at, Top: []byte(w.top)})
	}
	x := &s.server.Exports[i]
	w.via = uint16(i + 1)
	x.Parent = parent
	if w.v4 {
		x.FSID = w.attr.FSID
		x.MountedOn = w.attr.MountedOn
	}
	if pseudo {
		x.Handle = x.Top
		x.Number = w.attr.FileID
	}
	s.found[w.via] = true
}

// enter returns the way of an NFSv4 client that looks up a path from the root.
func (s *surveyor) enter(ctx context.Context, at string) (w *way, err error) {
	if w := s.entrance[at]; w != nil {
		return w, nil
	}
	w, above := &way{v4: true}, new(way)
	switch root := cmp.Or(s.Spec.NFS4Root, "/"); {
	case at == root:
		if w.top, err = s.old.V4.Top(ctx, "/"); err == nil {
			w.attr, err = s.old.V4.GetAttr(ctx, w.top)
		}
	case !exportfs.IsBelow(at, root):
		return nil, &nfsclient.Error{Op: "LOOKUP outside nfs4_root", Status: nfsstatus.ErrNoEnt}
	default:
		if above, err = s.enter(ctx, path.Dir(at)); err == nil {
			w.top, w.attr, err = s.old.V4.Lookup(ctx, above.top, path.Base(at))
		}
	}
	if err != nil {
		return nil, err
	}
	outer := schema.Enclosing(at, func(dir string) bool { return s.exported[dir] && s.entrance[dir] != nil })
	if outer != "" && (!s.exported[at] || w.attr.FSID == above.attr.FSID) {
		w.via = above.via
	} else {
		s.register(w, at, above.via, !s.exported[at])
	}
	s.entrance[at] = w
	return w, nil
}

// refused reports whether the predecessor has answered that a path is not to be had.
func refused(err error) bool {
	_, ok := errors.AsType[*nfsclient.Error](err)
	return ok && !lostSession(err)
}

// export finds the ways to one export.
func (s *surveyor) export(ctx context.Context, at string) (*tree, error) {
	t := &tree{pass: s.pass, path: at, local: s.Volume.Target(at), visited: map[schema.FileID]int64{}, busy: map[schema.FileID]chan struct{}{}}
	// add adds a way, or a version to the way that has the same handle. from is the way above it.
	add := func(w, from *way) {
		i := slices.IndexFunc(t.ways, func(known *way) bool { return known.top == w.top })
		switch {
		case len(t.ways) > 0 && t.ways[0].attr.FileID != w.attr.FileID:
			return // the directory under a mount point
		case i >= 0:
			t.ways[i].v3, t.ways[i].v4 = t.ways[i].v3 || w.v3, t.ways[i].v4 || w.v4
			if via := t.ways[i].via; via != 0 && from != nil && via != from.via && s.server.Exports[via-1].Parent == 0 {
				s.server.Exports[via-1].Parent = from.via
			}
		case from == nil:
			s.register(w, at, 0, false)
		case w.attr.FSID == from.attr.FSID && !slices.ContainsFunc(t.ways, func(known *way) bool { return known.via == from.via }):
			w.via = from.via
		default:
			s.register(w, at, from.via, false)
		}
		if i < 0 {
			i = len(t.ways)
			t.ways = append(t.ways, w)
		}
		if via := t.ways[i].via; w.v3 && via != 0 {
			s.server.Exports[via-1].FSID3 = w.attr.FSID[0]
		}
	}
	err4 := errors.New("not offered")
	err3 := errors.New("not offered")
	if s.old.V4 != nil {
		var w *way
		if w, err4 = s.enter(ctx, at); err4 == nil {
			t.ways = append(t.ways, new(*w))
		} else if !refused(err4) {
			return nil, err4
		}
	}
	if s.old.V3 != nil {
		w := &way{v3: true}
		if w.top, err3 = s.old.V3.Top(ctx, at); err3 == nil {
			w.attr, err3 = s.old.V3.GetAttr(ctx, w.top)
		}
		switch {
		case err3 != nil && !refused(err3):
			return nil, err3
		case err3 != nil:
		case err4 != nil || w.attr.FileID == t.ways[0].attr.FileID:
			add(w, nil)
		case w.attr.FileID == uint64(uint32(t.ways[0].attr.FileID)):
			err3 = errors.New("its inode numbers are cut to 32 bits")
		default:
			return nil, api.Errorf(http.StatusConflict, "on the old server, %s is another directory with NFSv3 than with NFSv4. Correct the volume's nfs4_root, or the export's path", at)
		}
	}
	switch {
	case len(t.ways) == 0:
		return nil, api.Errorf(http.StatusConflict, "the old server does not let this node mount %s (NFSv4: %v; NFSv3: %v). Check the path, and export it to all data nodes, with ro,no_root_squash,sec=sys", at, err4, err3)
	case t.ways[0].attr.Type != nfsclient.TypeDir:
		return nil, api.Errorf(http.StatusConflict, "%s is not a directory on the old server", at)
	case err4 != nil:
		s.warn("%s cannot be read with NFSv4 (%v), so any such mounts cannot be kept, and any extended attributes are not copied", at, err4)
	case err3 != nil:
		s.warn("%s cannot be read with NFSv3 (%v), so any such mounts cannot be kept", at, err3)
	}
	if outer := s.trees[schema.Enclosing(at, func(dir string) bool { return s.exported[dir] })]; outer != nil {
		for _, from := range outer.ways {
			if !from.v3 || from.via == 0 {
				continue
			}
			w, err := s.descend(ctx, from, strings.TrimPrefix(at[len(outer.path):], "/"))
			if err != nil && !refused(err) {
				return nil, err
			} else if err == nil {
				above := *from
				above.attr.FSID = [2]uint64{s.server.Exports[from.via-1].FSID3}
				add(w, &above)
			}
		}
	}
	for _, w := range t.ways {
		t.waysSum = crc32.Update(t.waysSum, crc32.IEEETable, fmt.Append(nil, w.via, " "))
	}
	if err := t.checkTop(); err != nil || err3 == nil {
		return t, err
	}
	return t, t.checkExported(ctx, errors.Is(err3, nfsstatus.ErrAccess))
}

// checkExported keeps a directory of the pseudo file system from passing for the export. NFSv4
// shows one if only an export below it admits this node. denied means that MOUNT refuses the node.
func (t *tree) checkExported(ctx context.Context, denied bool) error {
	const maxPseudoDirs = 1000
	errReal := errors.New("it has files")
	dirs := []nfsclient.Handle{t.ways[0].top}
	seen := 1
	for i := 0; i < len(dirs); i++ {
		err := t.old.V4.List(ctx, dirs[i], func(e nfsclient.DirEntry) error {
			seen++
			switch a := &e.Attr; {
			case a.Type == 0 || a.Type == nfsclient.TypeLink || a.FSID != t.ways[0].attr.FSID:
			case a.Type != nfsclient.TypeDir || len(dirs) == maxPseudoDirs:
				return errReal
			case a.Handle != "":
				dirs = append(dirs, a.Handle)
			}
			return nil
		})
		if err == errReal {
			return nil
		} else if err != nil && !refused(err) {
			return err
		}
	}
	const doubt = "it has no files, and may only be the way to another export"
	if d, err := t.Volume.Dataset(t.path); err != nil {
		return err
	} else if denied || d.Usage.Files > uint64(seen) { // the pass would empty the copy
		return api.Errorf(http.StatusConflict, "%s does not seem to be exported to this node: %s. Export it to all data nodes", t.path, doubt)
	}
	t.unread(t.path, doubt+"; export it to the nodes, or create a file in it")
	return nil
}

// descend returns the way of an NFSv3 client from the top of an export to a path below it.
func (s *surveyor) descend(ctx context.Context, from *way, below string) (w *way, err error) {
	w = &way{v3: true, top: from.top}
	for name := range strings.SplitSeq(below, "/") {
		if w.top, w.attr, err = s.old.V3.Lookup(ctx, w.top, name); err != nil {
			return nil, err
		}
	}
	return w, nil
}

// checkTop refuses to replace the copy by another directory, such as the empty one under a file
// system that the predecessor has failed to mount.
func (t *tree) checkTop() error {
	n, _, err := t.local.File(schema.RootID)
	if err != nil || n.Former == "" || n.Entries == 0 {
		return err
	}
	was := n.Former.Decode()
	if was.Number == t.ways[0].attr.FileID && (was.Handles == nil || slices.ContainsFunc(was.Handles, func(h schema.FormerHandle) bool {
		return slices.ContainsFunc(t.ways, func(w *way) bool { return string(w.top) == h.Bytes })
	})) {
		return nil
	}
	return api.Errorf(http.StatusConflict, "%s on the old server is not the directory that was copied so far. Check that its file system is mounted and exported as before, or delete volume %s to start over", t.path, t.Spec.Name)
}
