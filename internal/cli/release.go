package cli

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"holdfast/internal/admin/api"
	"holdfast/internal/cli/adopt"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/node/volumeserver"
	"holdfast/internal/storage/datadir"
)

func newVolumeRelease(o *options) *cobra.Command {
	var yes, from, privileged string
	var lossy bool
	cmd := &cobra.Command{
		Use:   "release NAME FOLDER",
		Short: "Turn a volume into a plain folder, without copying its files",
		Long: `Delete a volume, and keep its files in a new FOLDER on this node. Any program can use them there,
and any NFS server can export them. This is the reverse of ` + "`holdfast adopt`" + `. Run it as root. The
data stays where it is on the disk. Owners, modes, times, links and extended attributes stay as
clients saw them.

Clients lose the volume at once. They can mount the folder from the new server.

This node must have the only copy. If it does not, run ` + "`holdfast volume set NAME --nodes NODE`" + `
first. FOLDER must be on the same mounted file system as the node's data folder.

For a volume on the storage of a failover group, run this where the group runs, with a FOLDER on that
storage. If the cluster is gone, mount the storage on any machine, and add --from.

Setuid and setgid programs and devices give rights on this machine. If the volume has some, the
command names them and stops. Run it again with --privileged keep or --privileged drop.

If the command is interrupted, no file is lost. Run it again to finish.

On a terminal you are asked to type the name again. Elsewhere, add --yes=NAME.

Exit code: 0 if the folder is complete, 2 if the command was not confirmed, 1 otherwise.`,
		Example:           "  holdfast volume set projects --nodes a\n  holdfast volume release projects /srv/plain --yes=projects",
		Args:              cobra.ExactArgs(2),
		ValidArgsFunction: o.complete(volumeNames),
		RunE: func(cmd *cobra.Command, args []string) error {
			if o.node != "" {
				return usagef("the folder is made on this machine: run this on the node that has the volume, without --node")
			}
			p := adopt.Privileged(privileged)
			if p != "" && p != adopt.KeepPrivileged && p != adopt.DropPrivileged {
				return usagef("--privileged is keep or drop, not %q", privileged)
			}
			return o.releaseVolume(cmd, args[0], args[1], yes, from, p, lossy)
		},
	}
	cmd.Flags().StringVar(&yes, "yes", "", "confirm, with the `name` of the volume again")
	cmd.Flags().StringVar(&from, "from", "", "without a cluster: the `folder` for volumes on what was the storage of a failover group")
	cmd.Flags().StringVar(&privileged, "privileged", "", "`keep` or drop the rights that setuid and setgid programs and devices give")
	cmd.Flags().BoolVar(&lossy, "lossy", false, "leave out what the file system cannot hold, such as large extended attributes")
	return cmd
}

// released is what `volume release` prints for programs.
type released struct {
	Volume  string   `json:"volume"`
	Folder  string   `json:"folder"`
	Exports []string `json:"exports,omitempty"` // lines for exports(5)
}

func (o *options) releaseVolume(cmd *cobra.Command, name, folder, yes, from string, privileged adopt.Privileged, lossy bool) error {
	data, err := o.releaseFrom(cmd, name, from)
	if err != nil {
		return err
	}
	to, err := newFolderPath(folder)
	if err != nil {
		return err
	}
	site, err := adopt.Enter(data)
	if err != nil {
		return err
	}
	defer site.Close()
	r, err := site.FindRelease(name)
	switch {
	case err != nil:
	case r == nil && from != "":
		r, err = site.ReleaseOrphan(name, to, func() error { return o.confirmRelease(cmd, name, to, yes) })
	case r == nil:
		r, err = o.endVolume(cmd, site, data, name, to, yes)
	case r.To != to:
		err = fmt.Errorf("an earlier command has begun to release a volume %s into %s: name that folder, and it goes on", name, r.To)
	}
	if err != nil {
		return err
	}
	if lossy {
		r.Lose = func(what error) { fmt.Fprintln(o.errOut, "warning:", what) }
	}
	p := o.progress()
	err = r.Finish(cmd.Context(), func(dir string) adopt.Copy {
		return &volumeserver.StoredCopy{Handle: r.Handle, Volume: r.Volume, Dir: dir, SegmentBytes: int64(o.local().LogSegment), Log: slog.New(slog.DiscardHandler)}
	}, privileged, p.say)
	p.end()
	if err != nil {
		return fmt.Errorf("%w. No file is lost: run this command again, and it goes on", err)
	}
	return o.print(released{r.Volume, r.To, r.Exports}, func() error {
		o.sayf("the files of volume %s are in %s", r.Volume, r.To)
		if len(r.Exports) > 0 {
			o.sayf("for /etc/exports:\n  %s", strings.Join(r.Exports, "\n  "))
		}
		return nil
	})
}

// releaseFrom finds the folder that has a volume, or what an interrupted release has left of it.
func (o *options) releaseFrom(cmd *cobra.Command, name, from string) (string, error) {
	if from != "" {
		data, err := groupFolder(from)
		if err != nil {
			return "", usagef("--from: %w", err)
		}
		return data, nil
	}
	state, err := ask(cmd, o, o.state)
	if err != nil {
		return o.volumesFolder(cmd, "") // a release that was begun there needs no node
	}
	if v := state.Volume(name); v != nil {
		return o.volumesFolder(cmd, v.Spec.Group)
	}
	for i := range state.Failover {
		if g := &state.Failover[i].Spec; g.VolumesFolder() != "" && adopt.Releasing(g.VolumesFolder(), name) {
			return o.volumesFolder(cmd, g.Name)
		}
	}
	return o.volumesFolder(cmd, "")
}

// newFolderPath is adopt.Resolve for a folder that need not exist.
func newFolderPath(folder string) (string, error) {
	above, err := adopt.Resolve(filepath.Dir(filepath.Clean(folder)))
	if err != nil {
		return "", usagef("look for the folder in which %s is to be: %w", folder, err)
	}
	return filepath.Join(above, filepath.Base(folder)), nil
}

func (o *options) confirmRelease(cmd *cobra.Command, name, to, yes string) error {
	return o.confirmed(cmd, name, yes, fmt.Sprintf("Clients will lose volume %s, and its files will be in %s. Type its name to go on: ", name, to),
		fmt.Sprintf("clients would lose volume %s", name))
}

// endVolume deletes a volume of which this node has the only copy, and returns what is to become of
// that.
func (o *options) endVolume(cmd *cobra.Command, site *adopt.Site, data, name, to, yes string) (*adopt.Release, error) {
	c := api.NewClient(o.dataDir())
	defer c.Close()
	ctx := cmd.Context()
	v, err := o.onlyCopy(ctx, c, name)
	if err != nil {
		return nil, err
	}
	files := datadir.Folder{Path: data}
	dir := files.Volume(name, v.ID)
	if v.OnGroup() {
		if err := datadir.CheckStamp(dir, v.Stamp()); err != nil {
			return nil, err
		}
	}
	r := &adopt.Release{Volume: name, Handle: v.Handle, Copy: filepath.Base(dir), To: to, Exports: exportLines(&v.Spec, to)}
	if err := site.CheckRelease(r); errors.Is(err, adopt.ErrOtherMount) {
		return nil, fmt.Errorf("%w, so the files cannot get names there: name a folder in %s or beside it", err, data)
	} else if err != nil {
		return nil, err
	}
	if err := o.confirmRelease(cmd, name, to, yes); err != nil {
		return nil, err
	}
	if err := site.BeginRelease(r); err != nil {
		return nil, err
	}
	if _, err := c.Do(ctx, cluster.Command{RemoveVolume: &cluster.RemoveVolume{Name: name}}); err != nil {
		return nil, fmt.Errorf("%w. Clients may lose the volume all the same. No file is lost: run this command again, and it goes on", err)
	}
	limited, cancel := context.WithTimeoutCause(ctx, serveTimeout, errors.New("the volume is deleted, but the node has not let go of its files yet: run this command again in a while"))
	defer cancel()
	var kept *adopt.Release
	err = o.await(limited, func(ctx context.Context) (string, bool, error) {
		var err error
		kept, err = site.FindRelease(name)
		return "waiting until the node has let go of the files" + whyLeft(ctx, c), kept != nil, err
	})
	return kept, err
}

// whyLeft is what the node says of files that it cannot put away, to be added to a sentence.
func whyLeft(ctx context.Context, c *api.Client) string {
	s, err := c.Status(ctx, true)
	if err != nil {
		return ""
	}
	for i := range s.Nodes {
		for _, f := range s.Nodes[i].Faults {
			if f.Kind == api.FaultLeftover {
				return ": " + f.Detail
			}
		}
	}
	return ""
}

// onlyCopy returns a volume of which this node has the only copy. It waits for others that are
// about to go.
func (o *options) onlyCopy(ctx context.Context, c *api.Client, name string) (v *cluster.Volume, err error) {
	status, err := c.Status(ctx, true)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeoutCause(ctx, serveTimeout, fmt.Errorf("volume %s has other copies still: see `holdfast volume show %s`", name, name))
	defer cancel()
	err = o.await(ctx, func(ctx context.Context) (string, bool, error) {
		state, err := o.state(ctx, c)
		if err != nil {
			return "", false, err
		}
		if v = state.Volume(name); v == nil {
			return "", false, noVolume(state, name)
		}
		if !slices.Equal(state.Servers(v), []uint64{status.ID}) {
			return "", false, fmt.Errorf("this node has not got the only copy of volume %s: `holdfast volume set %s --nodes %s` sees to that", name, name, status.Node)
		}
		return "waiting until the other copies are gone", len(v.Former) == 0, nil
	})
	return v, err
}

// exportLines are lines of exports(5) for what a volume exported, which is now in a folder.
func exportLines(spec *config.VolumeSpec, folder string) (lines []string) {
	for i := range spec.Exports {
		e := &spec.Exports[i]
		path := filepath.Join(folder, e.Path)
		if strings.ContainsAny(path, " \t") {
			path = `"` + path + `"`
		}
		line := path
		for _, c := range e.Clients {
			line += fmt.Sprintf(" %s(%s)", c.Match, strings.Join(c.Options, ","))
		}
		lines = append(lines, line)
	}
	return lines
}
