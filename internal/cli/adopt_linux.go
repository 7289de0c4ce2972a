package cli

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/dustin/go-humanize"
	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"

	"holdfast/client/api"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/base/platform"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/failover/failoverapi"
	"holdfast/internal/migrate/adopt"
	"holdfast/internal/migrate/knfsd"
	"holdfast/internal/server/volumeserver"
	"holdfast/internal/storage/datadir"
	"holdfast/internal/volume"
)

// adoptResult is the machine-readable output of `volume adopt`.
type adoptResult struct {
	Volume *config.VolumeSpec `json:"volume,omitempty"`
	adopt.Survey
	Seconds float64 `json:"seconds,omitempty"`
}

func newAdopt(m *machine) *cobra.Command {
	var flags volumeFlags
	var name string
	var lossy, dryRun, undo, force bool
	cmd := &cobra.Command{
		Use:   "adopt DIR (--address IP/LENGTH | --listen IP:PORT) --client CLIENT:OPTIONS",
		Short: "Create a volume from the files in a directory, without copying them",
		Long: `Create a volume from the files in a directory on this node. Run this as root. The data stays where
it is on disk, so even terabytes take only minutes. Afterwards the directory is empty, and clients
access the files through the volume. They mount the directory's original path, unless you set
another path with --export.

Before you start, stop the NFS server that exports the directory and all programs that use it. The
directory must be on the same mounted file system as the node's data directory, or as the disk given
with --disk. Files with hard links outside the directory are refused.

If the directory is on a failover group's storage, such as DRBD, add --group and run this on the
node where the group is running. The volume stays on that storage and moves with the group until
you run ` + "`holdfast volume replicate`" + `.

Volumes preserve owners, modes, POSIX ACLs, times, links, devices, holes and user extended
attributes ("user."). They do not preserve file capabilities, the NFSv4 ACLs of ZFS, or other
attributes. Files that have any of these are refused unless you add --lossy. A file that loses an
ACL is then left to its owner. --dry-run shows what would be refused, and lists all such files with
-o json.

If the command is interrupted, no file is lost. Run it again to finish, or use --undo to put
everything back. --undo works until the volume has been created.

Without --group, the volume starts with one copy. For more, run ` + "`holdfast volume set NAME --copies 3`" + `.

Exit code: 0 if the volume is being served, 2 if the command line is invalid, 3 if --dry-run found
something that would be refused, 1 otherwise.`,
		Example: `  holdfast volume adopt /srv/projects --dry-run
  holdfast volume adopt /srv/projects --address 10.0.0.50/24 --client '10.0.0.0/24:rw'
  holdfast volume adopt /srv/data/files --group disk --address 10.0.0.50/24 --client '10.0.0.0/24:rw'
  holdfast volume adopt /srv/projects --name main --export /data --address 10.0.0.50/24 --client '10.0.0.0/24:rw'`,
		Args: cobra.ExactArgs(1),
		ValidArgsFunction: func(*cobra.Command, []string, string) ([]string, cobra.ShellCompDirective) {
			return nil, cobra.ShellCompDirectiveFilterDirs
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			place := flags.settings.value()
			a, err := m.newAdoption(cmd, args[0], place.Group, place.Disk)
			if err != nil {
				return err
			}
			defer a.c.Close()
			if dryRun {
				return a.dryRun(lossy)
			}
			if a.site, err = adopt.Enter(a.files.Data); err != nil {
				return err
			}
			defer a.site.Close()
			if undo {
				return a.undo()
			}
			if name == "" {
				name = filepath.Base(a.files.Dir)
			}
			spec := config.NewVolume(name)
			spec.Copies = 1
			if flags.export == "" {
				flags.export = a.files.Dir
			}
			if err := flags.apply(cmd, &spec); err != nil {
				return err
			}
			a.files.At = spec.Exports[0].Path
			res, err := a.run(&spec, lossy, force)
			if res == nil {
				return err
			}
			return a.o.print(res, func() error { a.describe(res); return nil })
		},
	}
	flags.register(m.o, cmd, placeFlags...)
	cmd.Flags().StringVar(&name, "name", "", "`name` of the volume (default: the name of the directory)")
	cmd.Flags().StringVar(&flags.export, "export", "", "`path` that clients mount (default: the path of the directory)")
	clientFlag(cmd, &flags.clients, "clients that may use the export, as `CLIENT:OPTIONS` (see `holdfast export add`); can be repeated")
	cmd.Flags().BoolVar(&lossy, "lossy", false, "accept the loss of attributes that a volume does not preserve")
	cmd.Flags().BoolVar(&dryRun, "dry-run", false, "show what would be refused or lost, without changing anything")
	cmd.Flags().BoolVar(&undo, "undo", false, "undo an earlier command that did not finish")
	forceFlag(cmd, &force)
	return cmd
}

// adoption is one run of `volume adopt`.
type adoption struct {
	o     *options
	cmd   *cobra.Command
	c     *peerapi.Client
	files adopt.Options
	site  *adopt.Site
	group string // failover group whose storage holds the files, if any
	// keep leaves the old names of the files to the caller, whose clients are waiting. For the same
	// reason, run then relies on the caller's survey.
	keep bool
}

func (m *machine) newAdoption(cmd *cobra.Command, dir, group, disk string) (*adoption, error) {
	a := &adoption{o: m.o, cmd: cmd, c: m.internalClient(), group: group}
	var err error
	if a.files.Data, err = m.volumesDir(cmd, group, disk); err != nil {
		return nil, err
	}
	if a.files.Dir, err = adopt.Resolve(dir); err != nil {
		return nil, usagef("resolve the directory: %w", err)
	}
	a.files.Warn = func(text string) { fmt.Fprintln(m.o.errOut, "warning:", text) }
	return a, nil
}

// localDisks returns the directories of this node's named disks. It asks the node, which knows
// about its flags and omits failed disks, and falls back on the configuration file.
func (m *machine) localDisks(ctx context.Context) map[string]string {
	c := m.internalClient()
	defer c.Close()
	s, err := c.Status(ctx, true)
	if err != nil || s.NodeNamed(s.Node) == nil {
		return m.o.local().Disks
	}
	disks := make(map[string]string)
	for _, d := range s.NodeNamed(s.Node).Disks {
		if d.Name != "" && !d.Failed {
			disks[d.Name] = d.Path
		}
	}
	return disks
}

// diskDir returns the directory of one of this node's named disks.
func (m *machine) diskDir(ctx context.Context, name string) (string, error) {
	dir := m.localDisks(ctx)[name]
	if dir == "" {
		return "", fmt.Errorf("this node has no working disk named %s: `holdfast status` lists the disks", name)
	}
	dir, err := adopt.Resolve(dir)
	if err != nil {
		return "", fmt.Errorf("resolve the directory of disk %s: %w", name, err)
	}
	// The node is less trusted than this command, so it must not be able to name any directory.
	if _, err := os.Lstat(filepath.Join(dir, datadir.DiskMark)); err != nil {
		return "", fmt.Errorf("disk %s is not mounted: %w", name, err)
	}
	return dir, nil
}

// volumesDir returns the local volumes directory of a failover group, the directory of a named
// disk, or the node's data directory if both names are empty.
func (m *machine) volumesDir(cmd *cobra.Command, group, disk string) (string, error) {
	if group == "" && disk != "" {
		return m.diskDir(cmd.Context(), disk)
	}
	if group == "" {
		data, err := adopt.Resolve(m.o.dataDir())
		if err != nil {
			return "", fmt.Errorf("resolve the node's data directory: %w", err)
		}
		return data, nil
	}
	state, err := m.state(cmd.Context())
	if err != nil {
		return "", err
	}
	g := state.FailoverGroup(group)
	if g == nil {
		return "", api.NotFound("failover group", group, groupNames(&api.Config{Spec: *state.Spec()}))
	}
	c := m.internalClient()
	defer c.Close()
	switch storage, err := failoverapi.OpStorage.CallNamed(cmd.Context(), c.Conn, group, api.StorageOrder{}); {
	case err != nil:
		return "", err
	case g.Spec.VolumesDir() == "":
		return "", fmt.Errorf("group %s has no volumes directory: specify its resources again, with --volumes DIR after the file system (`holdfast group set --help`)", group)
	case storage.State != api.StorageOpen:
		return "", fmt.Errorf("group %s is not running on this node: run this command on the group's node (`holdfast group list`)", group)
	}
	return groupDir(g.Spec.VolumesDir())
}

// groupDir resolves path and verifies that it is a failover group's volumes directory.
func groupDir(path string) (string, error) {
	if _, err := os.Stat(filepath.Join(path, datadir.GroupMark)); err != nil {
		return "", fmt.Errorf("%s is not the volumes directory of a failover group: %w", path, err)
	}
	return adopt.Resolve(path)
}

// survey scans the directory and reports the obstacles to adopting it.
func (a *adoption) survey(lossy bool) (*adopt.Survey, error) {
	s, err := a.scan()
	if err != nil {
		return nil, err
	}
	if paths := knfsd.Overlapping(knfsd.Exports(), a.files.Dir); len(paths) > 0 {
		s.Obstacles = append(s.Obstacles, fmt.Sprintf("the kernel's NFS server exports %s: stop it with `systemctl disable --now nfs-server`, or keep its clients mounted with `holdfast switch`", api.List(paths)))
	}
	if users := adopt.Users(a.files.Dir, a.files.Data); len(users) > 0 {
		s.Obstacles = append(s.Obstacles, fmt.Sprintf("the directory is in use by these programs: %s. Stop them", api.List(users)))
	}
	if len(s.Lost) > 0 && !lossy {
		s.Obstacles = append(s.Obstacles, strings.Join(s.Lost, "\n  ")+"\n  "+lossyAdvice)
	}
	return s, nil
}

const lossyAdvice = "Save them with `getfattr -R -d -m -` if they matter, and add --lossy. `--dry-run -o json` lists all such files."

// scan is like survey, but only reports the obstacles in the files and on their disk.
func (a *adoption) scan() (*adopt.Survey, error) {
	err := a.files.Check()
	if errors.Is(err, adopt.ErrOtherMount) && a.group != "" {
		return nil, fmt.Errorf("%s is not on the file system where group %s stores its volumes (%s)", a.files.Dir, a.group, a.files.Data)
	}
	if errors.Is(err, adopt.ErrOtherMount) {
		return nil, fmt.Errorf("%w, so the files cannot be hard-linked into %s. Add a new directory on the file system of %s to `disks` in %s, and give its name as the volume's `disk`, or with --disk. If a failover group mounts that file system, give its `group` or --group instead",
			err, a.files.Data, a.files.Dir, config.DefaultLocalPath)
	}
	if err != nil {
		return nil, err
	}
	p := a.o.progress()
	defer p.end()
	a.files.Say = p.say
	s, err := a.files.Scan(a.cmd.Context())
	if err != nil {
		return nil, err
	}
	if free, need, err := a.space(s); err != nil {
		return nil, err
	} else if free < need {
		s.Obstacles = append(s.Obstacles, fmt.Sprintf("the metadata of the files needs about %s, but only %s is free", humanize.IBytes(need), humanize.IBytes(free)))
	}
	return s, nil
}

// fileMeta and baseMeta are upper bounds on a volume's metadata size: the bytes per file and the
// fixed overhead.
const (
	fileMeta = 1 << 10
	baseMeta = 64 << 20
)

func (a *adoption) space(s *adopt.Survey) (free, need uint64, err error) {
	var fs unix.Statfs_t
	if err := unix.Statfs(a.files.Dir, &fs); err != nil {
		return 0, 0, fmt.Errorf("check free space in %s: %w", a.files.Dir, err)
	}
	return fs.Bavail * uint64(fs.Frsize), baseMeta + fileMeta*(s.Files+s.Dirs), nil
}

func (a *adoption) dryRun(lossy bool) error {
	s, err := a.survey(lossy)
	if err != nil {
		return err
	}
	err = a.o.print(adoptResult{Survey: *s}, func() error {
		a.o.sayf("%s: %s, %s", a.files.Dir, count(int(s.Files), "file", "files"), humanize.IBytes(s.Bytes))
		for _, text := range s.Obstacles {
			a.o.sayf("! %s", text)
		}
		return nil
	})
	if err == nil && len(s.Obstacles) > 0 {
		return withCode(ExitAttention, errSilent)
	}
	return err
}

// volumeExists reports whether the cluster has a volume that was created by attempt t.
func (a *adoption) volumeExists(t *adopt.Attempt) (bool, error) {
	state, err := a.o.machine.state(a.cmd.Context())
	if err != nil {
		return false, err
	}
	for i := range state.Volumes {
		if state.Volumes[i].Restored == t.ID {
			return true, nil
		}
	}
	return false, nil
}

// resolvePrevious resolves an earlier attempt to adopt the directory. It finishes the attempt if
// its volume exists, and undoes it otherwise.
func (a *adoption) resolvePrevious() (volume string, err error) {
	t, err := a.site.Find(&a.files)
	if t == nil || err != nil {
		return "", err
	}
	made, err := a.volumeExists(t)
	if err != nil {
		return "", err
	}
	if !made {
		// Withdraw the files and check again. A request that is still in flight either shows up in
		// the second check or arrives too late for the node to find the files.
		if err := t.Withdraw(); err != nil {
			return "", err
		}
		if made, err = a.volumeExists(t); err != nil {
			return "", err
		}
		if !made {
			if !t.Stripped && !a.keep {
				a.o.sayf("undoing the earlier attempt")
			}
			return "", t.Undo()
		}
	}
	if err := t.Offer(); err != nil { // this process or an earlier one may have withdrawn it
		return "", err
	}
	return t.Volume, a.finish(t)
}

// finish waits until the volume is being served, then unlinks the files from their original
// directory.
func (a *adoption) finish(t *adopt.Attempt) error {
	if err := a.o.awaitServed(a.cmd, t.Volume, "the volume was created"); err != nil {
		return fmt.Errorf("%w. Then run this command again to remove the old names of the files", err)
	}
	if a.keep {
		return nil
	}
	return t.Forget()
}

func (a *adoption) undo() error {
	volume, err := a.resolvePrevious()
	if err != nil {
		return err
	}
	if volume != "" {
		return fmt.Errorf("the files are already in volume %s", volume)
	}
	return nil
}

// run adopts the files. It returns nil if it only had to finish an earlier attempt.
func (a *adoption) run(spec *config.VolumeSpec, lossy, force bool) (*adoptResult, error) {
	begin := time.Now()
	if volume, err := a.resolvePrevious(); err != nil {
		return nil, err
	} else if volume != "" {
		a.o.sayf("the files have already been adopted into volume %s", volume)
		return nil, nil
	}
	ctx := a.cmd.Context()
	status, err := a.c.Status(ctx, true)
	if err != nil {
		return nil, err
	}
	state, err := a.o.machine.state(ctx)
	if err != nil {
		return nil, err
	}
	if state.Volume(spec.Name) != nil {
		return nil, fmt.Errorf("volume %s already exists: choose another --name", spec.Name)
	}
	if err := a.o.checkServe(a.cmd, spec, force); err != nil {
		return nil, err
	}
	s := new(adopt.Survey)
	if a.files.Strict = !lossy; a.keep {
		err = a.files.Check()
	} else {
		s, err = a.survey(lossy)
	}
	if err != nil {
		return nil, err
	}
	if len(s.Obstacles) > 0 {
		return nil, fmt.Errorf("nothing was changed:\n  %s", strings.Join(s.Obstacles, "\n  "))
	}
	a.files.Volume, a.files.Handle = spec.Name, state.NextVolume
	a.files.Epoch = volume.Epoch{Now: begin.UnixNano(), Random: platform.From(ctx).Random(), Version: state.Version, Secret: volumeserver.NewSecret()}
	p := a.o.progress()
	a.files.Say = p.say
	t, err := a.site.Begin(ctx, &a.files)
	p.end()
	if err != nil {
		return nil, err
	}
	if err := a.propose(t, cluster.AddVolume{Spec: *spec, Restored: t.ID, On: status.ID, Handle: a.files.Handle}); err != nil {
		return nil, err
	}
	if err := a.finish(t); err != nil {
		return nil, err
	}
	a.o.warn(s.Lost)
	return &adoptResult{Volume: spec, Survey: *s, Seconds: time.Since(begin).Seconds()}, nil
}

// describe prints the result of run.
func (a *adoption) describe(res *adoptResult) {
	printCreated(a.o, res.Volume, "")
	took := time.Duration(res.Seconds * float64(time.Second))
	a.o.sayf("%s, %s, in %s; %s is now empty", count(int(res.Files), "file", "files"), humanize.IBytes(res.Bytes), durationText(took), a.files.Dir)
	if free, _, err := a.space(&res.Survey); err == nil && free < uint64(res.Volume.Reserve) {
		fmt.Fprintf(a.o.errOut, "warning: clients cannot write until more than %v is free on the disk\n", res.Volume.Reserve)
	}
}

// propose asks the cluster to create the volume, and undoes the attempt if the cluster refuses.
func (a *adoption) propose(t *adopt.Attempt, add cluster.AddVolume) error {
	_, err := a.c.Do(a.cmd.Context(), cluster.Command{AddVolume: &add})
	var answer *api.Error
	switch {
	case err == nil:
		return nil
	case cluster.IsRefusal(err), errors.As(err, &answer) && answer.Status < http.StatusInternalServerError:
		return errors.Join(err, t.Undo())
	}
	return fmt.Errorf("%w. Run this command again: it continues if the volume was created, and starts over otherwise. `holdfast volume adopt %s --undo`, with any --group or --disk, puts the files back", err, a.files.Dir)
}
