package offsite

import (
	"context"
	"crypto/rand"
	"fmt"
	"path"
	"strings"
	"time"
	"unicode/utf8"

	"holdfast/client/api"
	"holdfast/internal/base/cause"
	"holdfast/internal/base/clusterversion"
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
	// merges means that there is no graft, because the files are merged with the existing path.
	merges bool
}

// mayMerge reports whether an existing path is to be restored in place. What is left of a damaged
// backup never displaces anything.
func (r *fileRestore) mayMerge() bool {
	inPlace := r.request.Replace || r.request.Only != ""
	return inPlace && r.result.Complete && r.jobs.Volume.Version() >= clusterversion.RestoresInPlace
}

// today returns the date for the names of files that are set aside.
func (r *fileRestore) today() string { return r.jobs.now().In(r.jobs.zone()).Format(time.DateOnly) }

// checkExport checks that the exports allow the path to be restored.
func (r *fileRestore) checkExport(view *browse.View) error {
	inner := view.TopWithin(r.at.path)
	switch {
	case view.Dataset.Mirror:
		return conflict("%s is a read-only mirror: restore the file on the writable side", view.Dataset.Path)
	case inner == "" || r.mayMerge():
		return nil
	case !r.result.Complete:
		return conflict("the backup is damaged, and %q is or contains an export: choose another backup, or "+
			"restore what is intact to a new path with `holdfast backup restore`", r.at.path)
	}

	// A copy could have that export's files, and would show them to other clients.
	advice := "restore it in place, with --replace or --only"
	if r.jobs.Volume.Version() < clusterversion.RestoresInPlace {
		advice = "restore its entries one by one, or finalize the upgrade"
	}
	if inner == r.at.path {
		return conflict("%s is a whole export: %s", inner, advice)
	}
	return conflict("%q contains the export %s: %s", r.at.path, inner, advice)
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
	r.result.Kind = describeFile(r.at.path, r.at.end(r.former)).Kind
	isTop := len(r.at.names) == 0
	if !isTop {
		if err := r.checkParents(parents); err != nil {
			return step{}, err
		}
	}

	current := r.at.end(present)
	r.willMerge = (isTop || current != nil) && r.mayMerge()
	if r.willMerge {
		return r.planMerge(parents, current), nil
	}

	place, err := r.chooseNames(view, current)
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

// planMerge is the end of planIn for a path that is restored in place.
func (r *fileRestore) planMerge(parents []snapdiff.FileAttr, current *snapdiff.FileAttr) step {
	r.result.Path = api.QuotePath(r.at.path)
	if r.request.Only != api.OnlyMissing {
		r.result.Kept = path.Join(r.at.asideTop(), dataset.AsidePrefix+r.today()+"-*")
		r.warnOfPermissions(current)
	}

	next := step{merges: true}
	if len(parents) > 0 {
		next.place.Dir = parents[len(parents)-1].Ino
	}
	return next
}

func (r *fileRestore) warnOfPermissions(current *snapdiff.FileAttr) {
	if current != nil && admitsMore(r.at.end(r.former), current) {
		r.warnf("this version has its old permissions, which may admit more users than the present ones")
	}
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
	taken := r.taken.In(r.jobs.zone()).Format(stamp)
	restored := r.at.end(r.former)
	target := r.at.path
	kept := ""

	switch {
	case !r.result.Complete:
		target, err = freePath(view, r.at.path, restored, "damaged-"+taken)
		r.warnf("the backup is damaged, so %q is incomplete, and its lost data reads as zeros", target)
	case r.request.Beside:
		target, err = freePath(view, r.at.path, restored, "restored-"+taken)
	case current != nil && r.request.Replace:
		// Until the upgrade is final, a rename is all that can be done.
		label := "replaced-" + r.today() + "-" + strings.ToLower(rand.Text()[:12]) + dataset.AsideSuffix
		place.Aside = []byte(labeledName("."+path.Base(target), label, false /* regular */))
		kept = path.Join(path.Dir(target), string(place.Aside))
		r.warnf("the upgrade is not final, so the present one is only renamed: it keeps its mode, and if it is " +
			"a directory, its mounts follow it and must be made again")
	case current != nil:
		err = conflict("%q exists: restore it under a new name with --beside, or in place with --replace, "+
			"--only missing or --only changed, which keep what they displace", r.at.path)
	}

	r.warnOfPermissions(current)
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
