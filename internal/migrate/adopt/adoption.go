package adopt

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"strings"
	"time"

	"github.com/dustin/go-humanize"
	"golang.org/x/sys/unix"

	"holdfast/client/api"
	"holdfast/internal/base/platform"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/migrate/console"
	"holdfast/internal/migrate/knfsd"
	"holdfast/internal/server/volumeserver"
	"holdfast/internal/storage/datadir"
	"holdfast/internal/volume"
)

// LossyAdvice follows a list of attributes that a volume would not preserve.
const LossyAdvice = "Save them with `getfattr -R -d -m -` if they matter, and add --lossy. " +
	"`--dry-run -o json` lists all such files."

// Upper bounds on the size of a volume's metadata.
const (
	metadataBytesPerFile = 1 << 10
	metadataBaseBytes    = 64 << 20
)

// Adoption takes one directory through all steps, including those that involve the cluster.
// Only Scan and Survey may be called before Lock.
type Adoption struct {
	Node  *Node
	Files Options
	Group string // the failover group whose storage holds the files, if any
	// ClientsWait means that a switch holds clients back during the adoption. The slow parts are
	// then left to the caller: the survey, and removing the old names.
	ClientsWait bool

	site *Site
}

// Result describes a complete adoption. It is the JSON output of `holdfast volume adopt`.
type Result struct {
	Volume *config.VolumeSpec `json:"volume,omitempty"`
	Survey
	Seconds float64 `json:"seconds,omitempty"`
	// Dir is the directory that had the files.
	Dir string `json:"-"`
	// BelowReserve means that the disk is too full for clients to write.
	BelowReserve bool `json:"-"`
}

// NewAdoption prepares the adoption of the directory at path. The volume will be on the storage of
// the failover group or on the named disk, or in the node's data directory if both names are empty.
// It changes nothing.
func (n *Node) NewAdoption(ctx context.Context, path, group, disk string) (*Adoption, error) {
	data, err := n.volumesDir(ctx, group, disk)
	if err != nil {
		return nil, err
	}
	path, err = Resolve(path)
	if err != nil {
		return nil, console.Usagef("resolve the directory: %w", err)
	}
	return &Adoption{Node: n, Group: group, Files: Options{Data: data, Dir: path, Warn: n.Console.Warn}}, nil
}

// Lock keeps other commands from adopting or releasing files until Unlock.
func (a *Adoption) Lock() (err error) {
	a.site, err = Enter(a.Files.Data)
	return err
}

// Unlock is the inverse of Lock.
func (a *Adoption) Unlock() { a.site.Close() }

// Previous returns the earlier attempt to adopt the directory, or nil.
func (a *Adoption) Previous() (*Attempt, error) { return a.site.Find(&a.Files) }

// Survey scans the directory and reports the obstacles to adopting it. With lossy, attributes that
// a volume does not preserve are no obstacle.
func (a *Adoption) Survey(ctx context.Context, lossy bool) (*Survey, error) {
	survey, err := a.Scan(ctx)
	if err != nil {
		return nil, err
	}

	if paths := knfsd.Overlapping(knfsd.Exports(), a.Files.Dir); len(paths) > 0 {
		survey.Obstacles = append(survey.Obstacles, "the kernel's NFS server exports "+api.List(paths)+
			": stop it with `systemctl disable --now nfs-server`, or keep its clients mounted with `holdfast switch`")
	}
	if users := ProgramsUsing(a.Files.Dir, a.Files.Data); len(users) > 0 {
		survey.Obstacles = append(survey.Obstacles,
			"the directory is in use by these programs: "+api.List(users)+". Stop them")
	}
	if len(survey.Lost) > 0 && !lossy {
		survey.Obstacles = append(survey.Obstacles, strings.Join(survey.Lost, "\n  ")+"\n  "+LossyAdvice)
	}
	return survey, nil
}

// Scan is like Survey, but only reports the obstacles in the files and on their disk.
func (a *Adoption) Scan(ctx context.Context) (*Survey, error) {
	err := a.Files.Check()
	switch {
	case errors.Is(err, ErrOtherMount) && a.Group != "":
		return nil, fmt.Errorf("%s is not on the file system where group %s stores its volumes (%s)",
			a.Files.Dir, a.Group, a.Files.Data)
	case errors.Is(err, ErrOtherMount):
		return nil, fmt.Errorf("%w, so the files cannot be hard-linked into %s. Add a new directory on the "+
			"file system of %s to `disks` in %s, and give its name as the volume's `disk`, or with --disk. "+
			"If a failover group mounts that file system, give its `group` or --group instead",
			err, a.Files.Data, a.Files.Dir, config.DefaultLocalPath)
	case err != nil:
		return nil, err
	}

	say, end := a.Node.Console.Progress()
	defer end()
	a.Files.Say = say
	survey, err := a.Files.Scan(ctx)
	if err != nil {
		return nil, err
	}

	free, err := a.Files.FreeBytes()
	if err != nil {
		return nil, err
	}
	needed := metadataBaseBytes + metadataBytesPerFile*(survey.Files+survey.Dirs)
	if free < needed {
		survey.Obstacles = append(survey.Obstacles, fmt.Sprintf(
			"the metadata of the files needs about %s, but only %s is free",
			humanize.IBytes(needed), humanize.IBytes(free)))
	}
	return survey, nil
}

// FreeBytes returns the free space on the disk of the directory.
func (o *Options) FreeBytes() (uint64, error) {
	var stat unix.Statfs_t
	if err := unix.Statfs(o.Dir, &stat); err != nil {
		return 0, fmt.Errorf("check free space in %s: %w", o.Dir, err)
	}
	return stat.Bavail * uint64(stat.Frsize), nil
}

// Settle finishes an earlier attempt if its volume exists, and then returns the volume's name.
// Otherwise it undoes that attempt, if there is one.
func (a *Adoption) Settle(ctx context.Context) (string, error) {
	attempt, err := a.Previous()
	if attempt == nil || err != nil {
		return "", err
	}
	created, err := a.volumeExists(ctx, attempt)
	if err != nil {
		return "", err
	}

	if !created {
		// A request that is still in flight either shows up in the second check, or arrives too
		// late for the node to find the files.
		if err := attempt.Withdraw(); err != nil {
			return "", err
		}
		created, err = a.volumeExists(ctx, attempt)
		if err != nil {
			return "", err
		}
	}
	if !created {
		if !attempt.Stripped && !a.ClientsWait {
			a.Node.Console.Say("undoing the earlier attempt")
		}
		return "", attempt.Undo()
	}

	// This process or an earlier one may have withdrawn the files.
	if err := attempt.Offer(); err != nil {
		return "", err
	}
	return attempt.Volume, a.finish(ctx, attempt)
}

// volumeExists reports whether the cluster has a volume that was created by an attempt.
func (a *Adoption) volumeExists(ctx context.Context, attempt *Attempt) (bool, error) {
	state, err := a.Node.State(ctx)
	if err != nil {
		return false, err
	}
	for i := range state.Volumes {
		if created, err := attempt.created(&state.Volumes[i]); created || err != nil {
			return created, err
		}
	}
	return false, nil
}

// created reports whether a volume comes from this attempt. It fails if that is only likely, since
// both finishing and undoing the attempt could then destroy files.
func (a *Attempt) created(vol *cluster.Volume) (_ bool, err error) {
	defer a.site.explain(&err)

	// Replicating or recovering the volume erases the ID. The name and the handle are no proof,
	// because another volume gets both if it is created in place of a refused one.
	likely := vol.Spec.Name == a.Volume && vol.Handle == a.Handle && a.wasPickedUp()
	if vol.Restored != a.ID && likely {
		return false, fmt.Errorf("volume %s seems to come from an unfinished adoption, but was replicated or "+
			"recovered since. If it has the adopted files, remove their old names with `rm -r %s`", a.Volume, a.dir())
	}
	return vol.Restored == a.ID, nil
}

// wasPickedUp reports whether the node is known to have taken the replica.
func (a *Attempt) wasPickedUp() bool {
	_, withdrawnErr := os.Lstat(a.dir(copyDir))
	_, offeredErr := os.Lstat(a.site.data.path(datadir.Restored, a.ID))
	return a.wasOffered() && errors.Is(withdrawnErr, os.ErrNotExist) && errors.Is(offeredErr, os.ErrNotExist)
}

// finish waits until the volume is served, and then removes the old names of the files.
func (a *Adoption) finish(ctx context.Context, attempt *Attempt) error {
	err := console.AwaitServed(ctx, a.Node.Console, a.Node.API, attempt.Volume, "the volume was created")
	if err != nil {
		return fmt.Errorf("%w. Then run this command again to remove the old names of the files", err)
	}
	if a.ClientsWait {
		// The caller removes them once it has let the clients in.
		return nil
	}
	return attempt.Forget()
}

// Undo puts back the files of an earlier attempt, unless its volume exists.
func (a *Adoption) Undo(ctx context.Context) error {
	name, err := a.Settle(ctx)
	if err != nil {
		return err
	}
	if name != "" {
		return fmt.Errorf("the files are already in volume %s", name)
	}
	return nil
}

// Run adopts the files. The result is nil if it only had to finish an earlier attempt. lossy
// accepts the loss of attributes that a volume does not preserve, and force is passed on as
// api.VolumeRequest.Force.
func (a *Adoption) Run(ctx context.Context, spec *config.VolumeSpec, lossy, force bool) (*Result, error) {
	began := time.Now()
	name, err := a.Settle(ctx)
	if err != nil {
		return nil, err
	}
	if name != "" {
		a.Node.Console.Say("the files have already been adopted into volume " + name)
		return nil, nil
	}

	status, err := a.Node.API.BriefStatus(ctx, true /* local */)
	if err != nil {
		return nil, err
	}
	state, err := a.Node.State(ctx)
	if err != nil {
		return nil, err
	}
	if state.Volume(spec.Name) != nil {
		return nil, fmt.Errorf("volume %s already exists: choose another --name", spec.Name)
	}

	// A file may get an attribute after the survey, so the adoption itself checks again.
	a.Files.Strict = !lossy
	survey, err := a.check(ctx, spec, lossy, force)
	if err != nil {
		return nil, err
	}

	a.Files.Volume = spec.Name
	a.Files.Handle = state.NextVolume
	a.Files.Epoch = volume.Epoch{
		Now:     began.UnixNano(),
		Random:  platform.From(ctx).Random(),
		Version: state.Version,
		Secret:  volumeserver.NewSecret(),
	}

	say, end := a.Node.Console.Progress()
	a.Files.Say = say
	attempt, err := a.site.Begin(ctx, &a.Files)
	end()
	if err != nil {
		return nil, err
	}

	add := &cluster.AddVolume{Spec: *spec, Restored: attempt.ID, On: status.ID, Handle: a.Files.Handle}
	if err := a.propose(ctx, attempt, add); err != nil {
		return nil, err
	}
	if err := a.finish(ctx, attempt); err != nil {
		return nil, err
	}

	for _, text := range survey.Lost {
		a.Node.Console.Warn(text)
	}
	result := &Result{Volume: spec, Survey: *survey, Seconds: time.Since(began).Seconds(), Dir: a.Files.Dir}
	if free, err := a.Files.FreeBytes(); err == nil {
		result.BelowReserve = free < uint64(spec.Reserve)
	}
	return result, nil
}

// check has the cluster validate the new volume in a dry run, and surveys the files, so that an
// obstacle is found before the slow steps. lossy and force are as for Run.
func (a *Adoption) check(ctx context.Context, spec *config.VolumeSpec, lossy, force bool) (*Survey, error) {
	_, err := console.Change(ctx, a.Node.Console, func(ctx context.Context) (api.Change, error) {
		return a.Node.API.CreateVolume(ctx, api.VolumeRequest{Spec: *spec, Force: force, DryRun: true})
	})
	if err != nil {
		return nil, err
	}
	if a.ClientsWait {
		// A survey would prolong the pause, so the caller has made it beforehand.
		return &Survey{}, a.Files.Check()
	}

	survey, err := a.Survey(ctx, lossy)
	if err != nil {
		return nil, err
	}
	if len(survey.Obstacles) > 0 {
		return nil, fmt.Errorf("nothing was changed:\n  %s", strings.Join(survey.Obstacles, "\n  "))
	}
	return survey, nil
}

// propose asks the cluster to create the volume, and undoes the attempt if the cluster refuses.
func (a *Adoption) propose(ctx context.Context, attempt *Attempt, add *cluster.AddVolume) error {
	_, err := a.Node.API.Do(ctx, cluster.Command{AddVolume: add})
	if err == nil {
		return nil
	}

	answer, answered := errors.AsType[*api.Error](err)
	badRequest := answered && answer.Status < http.StatusInternalServerError
	if cluster.IsRefusal(err) || badRequest {
		return errors.Join(err, attempt.Undo())
	}

	// The cluster may still create the volume, so an undo would not be safe.
	return fmt.Errorf("%w. Run this command again: it continues if the volume was created, and starts over "+
		"otherwise. `holdfast volume adopt %s --undo`, with any --group or --disk, puts the files back",
		err, a.Files.Dir)
}
