package adopt

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"holdfast/internal/storage/datadir"
	"holdfast/internal/volume"
)

// Release is a volume's copy becoming a plain folder: the way back. It outlives the process.
//
// It is written down, and a mark is put beside the only copy that there is. Then who calls has the
// cluster delete the volume, and the node keeps the copy for the sake of the mark. The copy is
// taken away from the service. Out of it a folder is made, with links to the content of the files,
// which gets its name when it is whole. At last the copy is removed.
type Release struct {
	Volume string `json:"volume"`
	Handle uint32 `json:"handle"` // the number in its file handles
	To     string `json:"to"`     // the folder that is made
	// Exports are lines for exports(5).
	Exports []string `json:"exports,omitempty"`
	// Copy is the name of the copy's folder, and Service the number of the user who had it.
	Copy    string `json:"copy"`
	Service uint32 `json:"service"`
	// Seized: the service cannot change names in the copy any more, and all of them were its own.
	Seized bool `json:"seized,omitempty"`
	// Built: the folder is whole, and only its name may be missing.
	Built bool `json:"built,omitempty"`

	// Lose is told what is left out because the file system cannot hold it. Nil: that is an error.
	Lose func(what error) `json:"-"`

	site *Site
	step func(name string) error // tests end there
}

const (
	releaseFile = "release.json"
	plainDir    = "plain" // the folder while it is being made
)

// releaseDir is the name of the folder in which a volume is released.
func releaseDir(volume string) string { return "release." + url.PathEscape(volume) }

func (r *Release) dir(names ...string) string {
	return r.site.work.path(releaseDir(r.Volume), filepath.Join(names...))
}

func (r *Release) write() error { return r.site.write(releaseDir(r.Volume), releaseFile, r) }

func (r *Release) did(step string) error {
	if r.step == nil {
		return nil
	}
	return r.step(step)
}

// Copy is what is released; *volumeserver.StoredCopy.
type Copy interface {
	// Read calls use with the state, complete until then.
	Read(ctx context.Context, use func(ctx context.Context, v *volume.Volume, until time.Time) error) error
	// Object returns the host file with the content of a file that is not in the metadata. whole
	// says that all of it is there.
	Object(ino volume.Ino) (path string, whole bool)
}

// CheckRelease reports why a folder could not be made of a copy. It looks at what later would be
// too late: the volume is served still.
func (s *Site) CheckRelease(r *Release) error {
	data, to := s.data.name, r.To
	above := Options{Data: data, Folder: filepath.Dir(to)}
	if err := above.sameMount(); err != nil {
		return err
	}
	if below, err := filepath.Rel(data, to); err == nil && (below == "." || isOwn(below)) {
		return fmt.Errorf("%s is the node's own: name another folder", to)
	}
	if left, err := os.ReadDir(to); err == nil && len(left) > 0 {
		return fmt.Errorf("%s is not empty: name a new folder", to)
	} else if err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	if !isName(r.Copy) {
		return fmt.Errorf("%q is no name of a volume's folder", r.Copy)
	}
	return s.inService(filepath.Join(datadir.Volumes, r.Copy), func(d *folder) error {
		objects := filepath.Join(d.name, "store", "objects")
		return walk(d, skipNothing, func(dir *file, entries []*file) error {
			for _, f := range entries {
				path := filepath.Join(dir.open.name, f.name)
				switch isObject := within(path, objects); {
				case dir.top && f.name == datadir.ReleaseMark:
				case f.uid != s.uid || !f.isFolder() && !f.isRegular():
					return notOfService(path)
				case isObject && strings.HasSuffix(f.name, ".d"):
					return errors.New("a file is so large that the volume keeps it in several parts: copy that through a client, and remove it")
				case isObject && f.isRegular() && f.links > 1:
					return otherNames(path)
				}
			}
			return nil
		})
	})
}

func otherNames(object string) error {
	return fmt.Errorf("%q has another name, under which it would get another owner, too. If `holdfast adopt` was interrupted, run that again. Otherwise remove the name (`find -samefile` finds it)", object)
}

// BeginRelease writes a release down, and marks its copy. The node keeps a copy with that mark when
// its volume is deleted. The mark is never taken back: a command to delete that got no answer may
// take effect at any later time.
func (s *Site) BeginRelease(r *Release) (err error) {
	defer s.explain(&err)
	r.site = s
	if err := r.write(); err != nil {
		return err
	}
	return s.inService(filepath.Join(datadir.Volumes, r.Copy), func(d *folder) error {
		if err := create(d.path(datadir.ReleaseMark), nil); err != nil && !errors.Is(err, os.ErrExist) {
			return err
		}
		return d.f.Sync()
	})
}

// Releasing reports whether it is worth while to look for the release of a volume in a data folder.
func Releasing(data, volume string) bool {
	_, err := os.Lstat(filepath.Join(data, datadir.Adopted, releaseDir(volume), releaseFile))
	return err == nil
}

// FindRelease returns the release of a volume whose copy the node has let go of; nil if there is
// none.
func (s *Site) FindRelease(volume string) (_ *Release, err error) {
	defer s.explain(&err)
	r := &Release{site: s}
	if found, err := s.read(releaseDir(volume), releaseFile, r); !found {
		return nil, err
	}
	if _, err = os.Lstat(r.dir(copyDir)); err == nil || r.Built {
		return r, nil
	}
	if errors.Is(err, os.ErrNotExist) {
		err = r.fetch(datadir.Released)
	}
	switch {
	case errors.Is(err, os.ErrNotExist):
		return nil, nil
	case err != nil:
		return nil, err
	}
	return r, nil
}

// fetch moves the copy out of a folder of the service.
func (r *Release) fetch(from string) error {
	r.Service = r.site.uid
	if err := r.write(); err != nil {
		return err
	}
	return r.site.fetch(from, r.Copy, r.dir(copyDir))
}

// Finish makes the folder, and removes the copy, which open opens. It is repeated after an error or
// a crash.
func (r *Release) Finish(ctx context.Context, open func(dir string) Copy, privileged Privileged, say func(string)) (err error) {
	defer r.site.explain(&err)
	if !r.Seized {
		say("taking the files away from the service")
		if err := r.reach(&r.Seized, "seized", r.seize(ctx)); err != nil {
			return err
		}
	}
	if !r.Built {
		if err := r.reach(&r.Built, "built", r.build(ctx, open(r.dir(copyDir)), privileged, say)); err != nil {
			return err
		}
	}
	if err := r.name(); err != nil {
		return fmt.Errorf("%w. What is to be there is in %s", err, r.dir(plainDir))
	}
	if err := r.did("named"); err != nil {
		return err
	}
	// Without the record nobody would look for the rest.
	if err := os.RemoveAll(r.dir(copyDir)); err != nil {
		return err
	}
	return os.RemoveAll(r.dir())
}

// reach notes that a step is done and durable, unless it has failed.
func (r *Release) reach(done *bool, step string, failed error) error {
	if failed != nil {
		return failed
	}
	if err := r.site.work.syncAll(); err != nil {
		return err
	}
	*done = true
	if err := r.write(); err != nil {
		return err
	}
	return r.did(step)
}

func (r *Release) seize(ctx context.Context) error {
	dir := filepath.Join(releaseDir(r.Volume), copyDir)
	mark := filepath.Join(r.site.work.name, dir, datadir.ReleaseMark) // it is ours, and is never opened
	return seize(r.site.work, dir, r.Service, func(path string, f *file) error {
		if path != mark && (!f.isRegular() || f.uid != r.Service) {
			return notOfService(path)
		}
		return errors.Join(ctx.Err(), r.did("seizing"))
	})
}

func (r *Release) build(ctx context.Context, c Copy, privileged Privileged, say func(string)) error {
	if err := os.RemoveAll(r.dir(plainDir)); err != nil {
		return err
	}
	return c.Read(ctx, func(ctx context.Context, v *volume.Volume, _ time.Time) error {
		w := &releaser{c: c, v: v, top: r.dir(plainDir), privileged: privileged, lose: r.Lose, names: map[volume.Ino]string{}, say: say}
		if err := w.run(ctx); err != nil {
			return err
		}
		return r.did("links")
	})
}

// name puts the folder where it is to be, unless it is there. It takes the place of an empty one.
func (r *Release) name() (err error) {
	above, err := openFolder(filepath.Dir(r.To))
	if err != nil {
		return err
	}
	defer above.close(&err)
	if _, err := os.Lstat(r.dir(plainDir)); !errors.Is(err, os.ErrNotExist) {
		if err := unix.Rename(r.dir(plainDir), above.path(filepath.Base(r.To))); err != nil {
			return &os.PathError{Op: "make", Path: r.To, Err: err}
		}
	}
	return above.f.Sync()
}
