package offsite

import (
	"context"
	"fmt"
	"path"
	"strings"
	"time"
	"unicode/utf8"

	"holdfast/client/api"
	"holdfast/internal/base/cause"
	"holdfast/internal/volume/browse"
	"holdfast/internal/volume/dataset"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/snapdiff"
)

// step is the next graft of a fileRestore.
type step struct {
	place dataset.Place
	// parent is set if the graft is that of a missing directory above the files.
	parent *snapdiff.FileAttr
}

// checkExport checks that the exports allow the path to be restored.
func (r *fileRestore) checkExport(view *browse.View) error {
	inner := view.TopWithin(r.at.path)
	switch {
	case view.Dataset.Mirror:
		return conflict("%s is a read-only mirror: restore the file on the writable side", view.Dataset.Path)
	case inner == r.at.path:
		return conflict("%s is a whole export: restore what is in it, or use `holdfast snapshot rollback` or "+
			"`holdfast backup restore`", inner)
	case inner != "":
		// An old copy could have that export's files, and would show them to other clients.
		return conflict("%q contains the export %s: restore its other entries one by one", r.at.path, inner)
	}
	return nil
}

// plan is planIn for the files as they are now.
func (r *fileRestore) plan(ctx context.Context) (next step, err error) {
	err = r.jobs.view(ctx, r.at, func(view *browse.View) (err error) {
		next, err = r.planIn(view)
		return err
	})
	return next, err
}

// planIn checks the destination, sets the paths and the warnings of the result, and returns the
// next step.
func (r *fileRestore) planIn(view *browse.View) (step, error) {
	if r.at.end(r.former) == nil {
		return step{}, cause.Errorf(cause.NotFound, "%q is not in %s: see `holdfast export file versions`",
			r.at.path, r.result.Title())
	}
	if err := r.checkExport(view); err != nil {
		return step{}, err
	}

	r.result.Warnings = []string{}
	present := view.Trail(r.at.path, view.Present)
	parents := present[:min(len(present), len(r.at.names))]
	if err := r.checkParents(parents); err != nil {
		return step{}, err
	}

	place, err := r.chooseNames(view, r.at.end(present))
	if err != nil {
		return step{}, err
	}
	place.Dir = parents[len(parents)-1].Ino
	place.Source = r.result.Title()

	if depth := len(parents); depth < len(r.at.names) {
		place.Path = []byte(r.at.ancestor(depth))
		place.Source += ", as an empty directory"
		return step{place: place, parent: &r.former[depth]}, nil
	}
	return step{place: place}, nil
}

// checkParents compares the existing directories above the path with the former ones. A file is
// often protected only by one of them, and once that is gone, another user may take its name.
func (r *fileRestore) checkParents(parents []snapdiff.FileAttr) error {
	if len(parents) == 0 {
		return conflict("%s cannot be read: see `holdfast status`", r.at.dataset)
	}

	for depth := range parents {
		now, then := &parents[depth], &r.former[depth]
		switch {
		case now.Type != schema.TypeDir:
			return conflict("%q is no longer a directory, and symbolic links are not followed: "+
				"move it away, or restore that directory instead", r.at.ancestor(depth))
		case !admitsMore(now, then):
			continue
		case depth > 0 && now.Ino != then.Ino:
			return conflict("%q is another directory than in %s, and may admit more users: give it the former "+
				"owner %d, group %d, mode %04o and ACL, or restore that directory instead",
				r.at.ancestor(depth), r.result.Title(), then.UID, then.GID, then.Mode)
		case len(r.result.Warnings) == 0:
			r.warnf("%q may admit more users now than in %s", r.at.ancestor(depth), r.result.Title())
		}
	}
	return nil
}

// admitsMore reports whether a file may be readable by a user to which another is closed.
func admitsMore(file, other *snapdiff.FileAttr) bool {
	access := uint32(0o044)
	if other.Type == schema.TypeDir {
		access = 0o055
	}
	if other.Mode&access == access && other.ACL == "" {
		return false
	}

	addsBits := file.Mode&access&^other.Mode != 0
	changesGroup := file.GID != other.GID && file.Mode&access != 0
	return addsBits || changesGroup || file.UID != other.UID || file.ACL != other.ACL
}

// chooseNames returns a place with Path and Aside, and puts them into the result. current is the
// file that has the path now, or nil.
func (r *fileRestore) chooseNames(view *browse.View, current *snapdiff.FileAttr) (place dataset.Place, err error) {
	const stamp = "2006-01-02_1504" // as in the names of scheduled snapshots
	restored := r.at.end(r.former)
	target := r.at.path
	kept := ""

	switch {
	case !r.result.Complete:
		target, err = freePath(view, r.at.path, restored, "damaged-"+r.taken.UTC().Format(stamp))
		r.warnf("the backup is damaged, so %q is incomplete, and its lost data reads as zeros", target)
	case r.request.Beside:
		target, err = freePath(view, r.at.path, restored, "restored-"+r.taken.UTC().Format(stamp))
	case current != nil && r.request.Replace:
		kept, err = freePath(view, r.at.path, current, "replaced-"+time.Now().UTC().Format(time.DateOnly))
		place.Aside = []byte(path.Base(kept))
	case current != nil:
		err = conflict("%q exists: restore it under a new name with --beside, or use --replace, "+
			"which keeps the present one under a new name", r.at.path)
	}

	if current != nil && admitsMore(restored, current) {
		r.warnf("this version has its old permissions, which may admit more users than the present ones")
	}
	r.result.Path = api.QuotePath(target)
	r.result.Kept = api.QuotePath(kept)
	place.Path = []byte(target)
	return place, err
}

func (r *fileRestore) warnf(format string, args ...any) {
	r.result.Warnings = append(r.result.Warnings, fmt.Sprintf(format, args...))
}

// freePath returns an unused path beside a file, with a label in its name.
func freePath(view *browse.View, file string, attr *snapdiff.FileAttr, label string) (string, error) {
	const maxAttempts = 100

	dir, name := path.Split(file)
	numbered := label
	for attempt := 1; attempt <= maxAttempts; attempt++ {
		candidate := dir + labeledName(name, numbered, attr.Type == schema.TypeFile)
		if schema.CheckPath(candidate) != nil {
			return "", conflict("the path is too long for a second name: restore a directory above it")
		}
		if view.Stat(candidate, view.Present) == nil {
			return candidate, nil
		}
		numbered = fmt.Sprintf("%s-%d", label, attempt+1)
	}
	return "", conflict("%q already has %d copies with %q in their names: remove some", file, maxAttempts, label)
}

// labeledName adds a label to a name, which it shortens if necessary. A regular file keeps its
// extension, so that programs still recognize it.
func labeledName(name, label string, regular bool) string {
	const maxExtensionBytes = 16

	extension := path.Ext(name)
	if !regular || extension == name || len(extension) > maxExtensionBytes {
		extension = ""
	}
	stem := strings.TrimSuffix(name, extension)
	suffix := "." + label + extension

	for len(stem)+len(suffix) > schema.MaxNameBytes {
		_, size := utf8.DecodeLastRuneInString(stem)
		stem = stem[:len(stem)-size]
	}
	return stem + suffix
}
