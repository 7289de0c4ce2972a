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

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"

	"holdfast/internal/admin/api"
	"holdfast/internal/base/clock"
	"holdfast/internal/cli/adopt"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/node/volumeserver"
	"holdfast/internal/storage/datadir"
	"holdfast/internal/volume"
)

// adopted is what `adopt` prints for programs.
type adopted struct {
	Volume *config.VolumeSpec `json:"volume,omitempty"`
	adopt.Survey
	Seconds float64 `json:"seconds,omitempty"`
}

func newAdopt(o *options) *cobra.Command {
	var flags volumeFlags
	var name string
	var lossy, dryRun, undo, force bool
	cmd := &cobra.Command{
		Use:   "adopt FOLDER (--address IP/LENGTH | --listen IP:PORT) --client WHO:OPTIONS",
		Short: "Create a volume from the files in a folder, without copying them",
		Long: `Create a volume from the files in a folder of this node. Run this as root. The data stays where it
is on the disk, so even terabytes take only minutes. Afterwards the folder is empty, and clients use
the files through the volume. They mount the path that the folder had, unless you set another one
with --export.

Before you start, stop the NFS server that exports the folder, and all programs that use it. The
folder and the node's data folder must be on the same mounted file system. Files that also have
names outside the folder are refused.

If the folder is on the storage of a failover group, such as DRBD, add --group, and run this where
the group runs. The volume stays on that storage, and moves with the group, until you run
` + "`holdfast volume replicate`" + `.

Volumes keep owners, modes, times, links, devices, holes and extended attributes of users ("user.").
They do not keep ACLs, capabilities of programs and other attributes. Files that have these are
refused, unless you add --lossy. --dry-run shows what would be refused.

If the command is interrupted, no file is lost. Run it again to finish, or use --undo to put
everything back. --undo works until the volume exists.

Other volumes have one copy at first. To get more, run ` + "`holdfast volume set NAME --copies 3`" + `.

Exit code: 0 if the volume is served, 2 if the command line is wrong, 3 if --dry-run found something
that would be refused, 1 otherwise.`,
		Example: `  holdfast adopt /srv/projects --dry-run
  holdfast adopt /srv/projects --address 10.0.0.50/24 --client '10.0.0.0/24:rw'
  holdfast adopt /srv/data/files --group disk --address 10.0.0.50/24 --client '10.0.0.0/24:rw'
  holdfast adopt /srv/projects --name main --export /data --address 10.0.0.50/24 --client '10.0.0.0/24:rw'`,
		Args: cobra.ExactArgs(1),
		ValidArgsFunction: func(*cobra.Command, []string, string) ([]string, cobra.ShellCompDirective) {
			return nil, cobra.ShellCompDirectiveFilterDirs
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			if o.node != "" {
				return usagef("the files are on this machine: run this on the node that has them, without --node")
			}
			a, err := o.newAdoption(cmd, args[0], flags.group)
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
				name = filepath.Base(a.files.Folder)
			}
			spec := config.NewVolume(name)
			spec.Copies = 1
			if flags.export == "" {
				flags.export = a.files.Folder
			}
			if err := flags.apply(cmd, &spec); err != nil {
				return err
			}
			return a.run(&spec, lossy, force)
		},
	}
	flags.register(o, cmd)
	flags.groupFlag(o, cmd)
	cmd.Flags().Lookup("copies").DefValue = "1"
	cmd.Flags().StringVar(&name, "name", "", "`name` of the volume (default: the name of the folder)")
	cmd.Flags().StringVar(&flags.export, "export", "", "`path` that clients mount (default: the path of the folder)")
	flags.clientFlag(cmd, "client", "who may use the export, as `WHO:OPTIONS`: see `holdfast export add`; can be repeated")
	cmd.Flags().BoolVar(&lossy, "lossy", false, "accept that attributes are lost that a volume does not keep")
	cmd.Flags().BoolVar(&dryRun, "dry-run", false, "change nothing, and show what would be refused or lost")
	cmd.Flags().BoolVar(&undo, "undo", false, "undo an earlier command that did not finish")
	forceFlag(cmd, &force)
	return cmd
}

// adoption is one run of `adopt`.
type adoption struct {
	*options
	cmd   *cobra.Command
	c     *api.Client
	files adopt.Options
	site  *adopt.Site
	group string // on whose storage the files are, if any
}

func (o *options) newAdoption(cmd *cobra.Command, folder, group string) (*adoption, error) {
	a := &adoption{options: o, cmd: cmd, c: api.NewClient(o.dataDir()), group: group}
	var err error
	if a.files.Data, err = o.volumesFolder(cmd, group); err != nil {
		return nil, err
	}
	if a.files.Folder, err = adopt.Resolve(folder); err != nil {
		return nil, usagef("look for the folder: %w", err)
	}
	a.files.Warn = func(text string) { fmt.Fprintln(o.errOut, "warning:", text) }
	return a, nil
}

// volumesFolder is where this machine has the volumes of a failover group, or without one the
// node's data folder.
func (o *options) volumesFolder(cmd *cobra.Command, group string) (string, error) {
	if group == "" {
		data, err := adopt.Resolve(o.dataDir())
		if err != nil {
			return "", fmt.Errorf("look for the node's data folder: %w", err)
		}
		return data, nil
	}
	return ask(cmd, o, func(ctx context.Context, c *api.Client) (string, error) {
		state, err := o.state(ctx, c)
		if err != nil {
			return "", err
		}
		g, err := groupOf(state, group)
		if err != nil {
			return "", err
		}
		storage, err := c.GroupStorage(ctx, group, api.StorageOrder{})
		switch {
		case err != nil:
			return "", err
		case g.Spec.VolumesFolder() == "":
			return "", fmt.Errorf("group %s has no folder for volumes: name its resources again, with --volumes FOLDER after the file system (`holdfast group set --help`)", group)
		case storage.State != api.StorageOpen:
			return "", fmt.Errorf("group %s does not run on this node: run this where it does (`holdfast group list`)", group)
		}
		return groupFolder(g.Spec.VolumesFolder())
	})
}

// groupFolder resolves the path of a group's folder for volumes, and makes sure that it is one.
func groupFolder(path string) (string, error) {
	if _, err := os.Stat(filepath.Join(path, datadir.GroupMark)); err != nil {
		return "", fmt.Errorf("%s is no folder for volumes of a failover group: %w", path, err)
	}
	return adopt.Resolve(path)
}

// look surveys the folder, and says what stands in the way.
func (a *adoption) look(lossy bool) (*adopt.Survey, error) {
	err := a.files.Check()
	if errors.Is(err, adopt.ErrOtherMount) && a.group != "" {
		return nil, fmt.Errorf("%s is not on the file system where group %s keeps its volumes (%s)", a.files.Folder, a.group, a.files.Data)
	}
	if errors.Is(err, adopt.ErrOtherMount) {
		return nil, fmt.Errorf("%w, so the files cannot get names in both: mount the file system of %s as the node's data folder, or have the data folder there (`data:` in %s, now %s). If a failover group mounts it, add --group NAME",
			err, a.files.Folder, config.DefaultLocalPath, a.files.Data)
	}
	if err != nil {
		return nil, err
	}
	p := a.progress()
	defer p.end()
	a.files.Say = p.say
	s, err := a.files.Look(a.cmd.Context())
	if err != nil {
		return nil, err
	}
	if paths := adopt.Exported(a.files.Folder); len(paths) > 0 {
		s.Obstacles = append(s.Obstacles, fmt.Sprintf("the kernel's NFS server lets clients use %s: `systemctl disable --now nfs-server` ends that", list(paths)))
	}
	if users := adopt.Users(a.files.Folder, a.files.Data); len(users) > 0 {
		s.Obstacles = append(s.Obstacles, fmt.Sprintf("programs are at work there: %s. Stop them", list(users)))
	}
	if free, need, err := a.room(s); err != nil {
		return nil, err
	} else if free < need {
		s.Obstacles = append(s.Obstacles, fmt.Sprintf("the names and attributes of the files take about %s, and only %s are free", bytesText(need), bytesText(free)))
	}
	if len(s.Lost) > 0 && !lossy {
		s.Obstacles = append(s.Obstacles, strings.Join(s.Lost, "\n  ")+". Save them with `getfacl -R` and `getcap -r` if they matter, and add --lossy")
	}
	return s, nil
}

// What the metadata of a volume takes at most, for each file and altogether.
const (
	fileMeta = 1 << 10
	leastFor = 64 << 20
)

func (a *adoption) room(s *adopt.Survey) (free, need uint64, err error) {
	var fs unix.Statfs_t
	if err := unix.Statfs(a.files.Data, &fs); err != nil {
		return 0, 0, fmt.Errorf("look how much is free in %s: %w", a.files.Data, err)
	}
	return fs.Bavail * uint64(fs.Frsize), leastFor + fileMeta*(s.Files+s.Folders), nil
}

func (a *adoption) dryRun(lossy bool) error {
	s, err := a.look(lossy)
	if err != nil {
		return err
	}
	err = a.print(adopted{Survey: *s}, func() error {
		a.sayf("%s: %s, %s", a.files.Folder, count(int(s.Files), "file", "files"), bytesText(s.Bytes))
		for _, text := range s.Obstacles {
			a.sayf("! %s", text)
		}
		return nil
	})
	if err == nil && len(s.Obstacles) > 0 {
		return withCode(ExitAttention, errSilent)
	}
	return err
}

// made reports whether the cluster has a volume of an attempt.
func (a *adoption) made(t *adopt.Attempt) (bool, error) {
	state, err := a.state(a.cmd.Context(), a.c)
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

// settle ends an earlier attempt at the folder: with its volume, if there is one, or by undoing it.
func (a *adoption) settle() (volume string, err error) {
	t, err := a.site.Find(&a.files)
	if t == nil || err != nil {
		return "", err
	}
	made, err := a.made(t)
	if err != nil {
		return "", err
	}
	if !made {
		// What is on its way to the cluster comes too late for the node to find the files, or is
		// known now.
		if err := t.Withdraw(); err != nil {
			return "", err
		}
		if made, err = a.made(t); err != nil {
			return "", err
		}
		if !made {
			a.sayf("what was begun before is put back")
			return "", t.Undo()
		}
	}
	if err := t.Offer(); err != nil { // this process or an earlier one may have withdrawn it
		return "", err
	}
	return t.Volume, a.end(t)
}

// end waits until clients get the files from the volume, and removes their old names.
func (a *adoption) end(t *adopt.Attempt) error {
	if err := a.awaitServed(a.cmd, t.Volume, "the volume is made"); err != nil {
		return fmt.Errorf("%w. Then run this command again: it removes the old names of the files", err)
	}
	return t.Forget()
}

func (a *adoption) undo() error {
	volume, err := a.settle()
	if err != nil {
		return err
	}
	if volume != "" {
		return fmt.Errorf("the files are in volume %s already", volume)
	}
	return nil
}

func (a *adoption) run(spec *config.VolumeSpec, lossy, force bool) error {
	begin := time.Now()
	if volume, err := a.settle(); err != nil {
		return err
	} else if volume != "" {
		a.sayf("the files were taken over already: they are in volume %s", volume)
		return nil
	}
	ctx := a.cmd.Context()
	status, err := a.c.Status(ctx, true)
	if err != nil {
		return err
	}
	state, err := a.state(ctx, a.c)
	if err != nil {
		return err
	}
	if state.Volume(spec.Name) != nil {
		return fmt.Errorf("there is a volume %s already: choose another --name", spec.Name)
	}
	if err := a.checkServe(ctx, a.c, spec, force); err != nil {
		return err
	}
	s, err := a.look(lossy)
	if err != nil {
		return err
	}
	if len(s.Obstacles) > 0 {
		return fmt.Errorf("nothing was changed:\n  %s", strings.Join(s.Obstacles, "\n  "))
	}
	a.files.At, a.files.Volume, a.files.Handle = spec.Exports[0].Path, spec.Name, state.FreeHandle(state.NextVolume)
	a.files.Life = volume.Life{Now: begin.UnixNano(), Random: clock.System{}.Random(), Version: state.Version, Secret: volumeserver.NewSecret()}
	p := a.progress()
	a.files.Say = p.say
	t, err := a.site.Begin(ctx, &a.files)
	p.end()
	if err != nil {
		return err
	}
	if err := a.propose(t, cluster.AddVolume{Spec: *spec, Restored: t.ID, On: status.ID, Handle: a.files.Handle}); err != nil {
		return err
	}
	if err := a.end(t); err != nil {
		return err
	}
	return a.print(adopted{Volume: spec, Survey: *s, Seconds: time.Since(begin).Seconds()}, func() error {
		printMade(a.options, spec, "")
		a.sayf("%s, %s, in %s; %s is empty now", count(int(s.Files), "file", "files"), bytesText(s.Bytes), spanText(time.Since(begin)), a.files.Folder)
		if free, _, err := a.room(s); err == nil && free < uint64(spec.Reserve) {
			fmt.Fprintf(a.errOut, "warning: clients cannot write before more than %v are free on the disk\n", spec.Reserve)
		}
		return nil
	})
}

// propose has the cluster make the volume. What it refuses is undone.
func (a *adoption) propose(t *adopt.Attempt, add cluster.AddVolume) error {
	_, err := a.c.Do(a.cmd.Context(), cluster.Command{AddVolume: &add})
	var refused *cluster.Error
	var answer *api.Error
	switch {
	case err == nil:
		return nil
	case errors.As(err, &refused), errors.As(err, &answer) && answer.Status < http.StatusInternalServerError:
		return errors.Join(err, t.Undo())
	}
	return fmt.Errorf("%w. Run this command again: it goes on if the volume is made, and begins anew otherwise. --undo puts the files back", err)
}
