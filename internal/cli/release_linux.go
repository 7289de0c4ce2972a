package cli

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"holdfast/client"
	"holdfast/client/api"
	"holdfast/internal/cluster"
	"holdfast/internal/migrate/adopt"
	"holdfast/internal/server/volumeserver"
	"holdfast/internal/storage/datadir"
	"holdfast/internal/wire/exportfs"
)

func newVolumeRelease(m *machine) *cobra.Command {
	var yes, from, privileged string
	var lossy bool
	cmd := &cobra.Command{
		Use:   "release NAME DIR",
		Short: "Turn a volume into a plain directory, without copying its files",
		Long: `Delete a volume but keep its files in DIR on this node, where any program or NFS server can
use them. This is the reverse of ` + "`holdfast volume adopt`" + `. Run it as root. The data is not moved on disk, and owners,
modes, times, links and extended attributes are preserved.

If DIR is the directory that was adopted, every file returns to its original path, and the old exports
and mounts fit again. Any files outside that path go to DIR/other-files. Any other DIR must be new or empty, and gets the volume's whole tree.

Clients lose the volume immediately. They can mount the directory from the new server.

This node must have the only copy; if necessary, run ` + "`holdfast volume set NAME --nodes NODE`" + `
first. DIR must be on the same mount as the volume: the node's data directory or its named disk.

For a volume on a failover group's storage, run this on the group's node with a DIR on that storage.
If the cluster is gone, mount the storage on any machine and add --from.

Setuid and setgid programs and devices grant privileges on this machine. If the volume has any, the
command lists them and stops; run it again with --privileged keep or --privileged drop.

An interruption loses no files: run the command again to finish.

To confirm, retype the name on a terminal, or add --yes=NAME.

Exit code: 0 if the directory is complete, 2 if the command was not confirmed, 1 otherwise.`,
		Example:           "  holdfast volume check projects\n  holdfast volume set projects --nodes a\n  holdfast volume release projects /srv/projects --yes=projects",
		Args:              cobra.ExactArgs(2),
		ValidArgsFunction: m.o.complete(volumeNames),
		RunE: func(cmd *cobra.Command, args []string) error {
			p := adopt.Privileged(privileged)
			if p != "" && p != adopt.KeepPrivileged && p != adopt.DropPrivileged {
				return usagef("--privileged must be keep or drop, not %q", privileged)
			}
			return m.releaseVolume(cmd, args[0], args[1], yes, from, p, lossy)
		},
	}
	cmd.Flags().StringVar(&yes, "yes", "", "confirm by repeating the volume's `name`")
	cmd.Flags().StringVar(&from, "from", "", "without a cluster: the volumes `directory` on the former storage of a failover group")
	cmd.Flags().StringVar(&privileged, "privileged", "", "`keep` or drop the privileges of setuid and setgid programs and devices")
	cmd.Flags().BoolVar(&lossy, "lossy", false, "omit anything that the file system cannot store, such as large extended attributes, and replace damaged blocks with zeros")
	return cmd
}

// releaseTimeout limits each wait for the node during a release.
const releaseTimeout = time.Minute

// releaseResult is the JSON output of `volume release`.
type releaseResult struct {
	Volume  string   `json:"volume"`
	Dir     string   `json:"dir"`
	Exports []string `json:"exports,omitempty"` // lines for exports(5)
}

func (m *machine) releaseVolume(cmd *cobra.Command, name, dir, yes, from string, privileged adopt.Privileged, lossy bool) error {
	data, err := m.releaseFrom(cmd, name, from)
	if err != nil {
		return err
	}
	to, err := newDirPath(dir)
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
		r, err = site.ReleaseOrphan(name, to, func() error { return m.confirmRelease(cmd, name, to, yes) })
	case r == nil:
		r, err = m.endVolume(cmd, site, data, name, to, yes, lossy)
	case r.To != to:
		err = fmt.Errorf("an earlier command started to release a volume %s into %s: specify that directory to resume", name, r.To)
	}
	if err != nil {
		return err
	}
	if !r.Built {
		if r.At, err = filepath.Abs(dir); err != nil {
			return err
		}
	}
	r.Warn = func(text string) { fmt.Fprintln(m.o.errOut, "warning:", text) }
	if lossy {
		r.Lose = func(what error) { fmt.Fprintln(m.o.errOut, "warning:", what) }
	}
	p := m.o.progress()
	err = r.Finish(cmd.Context(), func(dir string) adopt.Copy {
		return &volumeserver.StoredReplica{Handle: r.Handle, Volume: r.Volume, Dir: dir, SegmentBytes: int64(m.o.local().LogSegment), Log: slog.New(slog.DiscardHandler), Fold: true}
	}, privileged, p.say)
	p.end()
	if err != nil {
		return fmt.Errorf("%w. No file is lost: run this command again to resume", err)
	}
	exports := exportLines(r)
	return m.o.print(releaseResult{r.Volume, r.To, exports}, func() error {
		m.o.sayf("the files of volume %s are in %s", r.Volume, r.To)
		if len(exports) > 0 {
			m.o.sayf("for /etc/exports:\n  %s", strings.Join(exports, "\n  "))
		}
		return nil
	})
}

// releaseFrom returns the directory that holds the volume, or the files left by an interrupted
// release of the volume.
func (m *machine) releaseFrom(cmd *cobra.Command, name, from string) (string, error) {
	if from != "" {
		data, err := groupDir(from)
		if err != nil {
			return "", usagef("--from: %w", err)
		}
		return data, nil
	}
	state, err := m.state(cmd.Context())
	if err != nil {
		return m.releasingDisk(cmd, name) // a release that has already started can be resumed without a running node
	}
	if v := state.Volume(name); v != nil {
		return m.volumesDir(cmd, v.Spec.Group, v.Spec.Disk)
	}
	for i := range state.Failover {
		if g := &state.Failover[i].Spec; g.VolumesDir() != "" && adopt.Releasing(g.VolumesDir(), name) {
			return m.volumesDir(cmd, g.Name, "")
		}
	}
	return m.releasingDisk(cmd, name)
}

// releasingDisk returns the named disk on which a release of the volume was interrupted, or else
// the data directory.
func (m *machine) releasingDisk(cmd *cobra.Command, name string) (string, error) {
	for disk, dir := range m.localDisks(cmd.Context()) {
		if adopt.Releasing(dir, name) {
			return m.volumesDir(cmd, "", disk)
		}
	}
	return m.volumesDir(cmd, "", "")
}

// newDirPath is adopt.Resolve for a directory that may not exist yet.
func newDirPath(dir string) (string, error) {
	if path, err := adopt.Resolve(dir); !errors.Is(err, os.ErrNotExist) {
		return path, err
	}
	above, err := adopt.Resolve(filepath.Dir(filepath.Clean(dir)))
	if err != nil {
		return "", usagef("find the parent directory of %s: %w", dir, err)
	}
	return filepath.Join(above, filepath.Base(dir)), nil
}

func (m *machine) confirmRelease(cmd *cobra.Command, name, to, yes string) error {
	return m.o.confirmByName(cmd, name, yes, fmt.Sprintf("Clients will lose volume %s, and its files will be in %s. Type its name to continue: ", name, to),
		fmt.Sprintf("clients would lose volume %s", name))
}

// endVolume deletes a volume whose only replica is on this node, and returns the pending release of
// that replica.
func (m *machine) endVolume(cmd *cobra.Command, site *adopt.Site, data, name, to, yes string, lossy bool) (*adopt.Release, error) {
	c := client.Local(m.o.dataDir())
	defer c.Close()
	ctx := cmd.Context()
	v, err := m.onlyCopy(ctx, c, name)
	if err != nil {
		return nil, err
	}
	files := datadir.Dir{Path: data}
	dir := files.Volume(name, v.ID)
	if v.OnGroup() {
		if err := datadir.CheckStamp(dir, v.Stamp()); err != nil {
			return nil, err
		}
	}
	r := &adopt.Release{Volume: name, Handle: v.Handle, Copy: filepath.Base(dir), To: to, Spec: &v.Spec}
	if err := site.CheckRelease(r); errors.Is(err, adopt.ErrOtherMount) {
		return nil, fmt.Errorf("%w, so the files cannot be linked there: specify a directory in or next to %s", err, data)
	} else if err != nil {
		return nil, err
	}
	if err := m.confirmRelease(cmd, name, to, yes); err != nil {
		return nil, err
	}
	if !lossy {
		if err := m.refuseLostFiles(ctx, name); err != nil {
			return nil, err
		}
	}
	if err := site.BeginRelease(r); err != nil {
		return nil, err
	}
	if _, err := c.DeleteVolume(ctx, name); err != nil {
		return nil, fmt.Errorf("%w. Clients may still lose the volume. No file is lost: run this command again to resume", err)
	}
	limited, cancel := context.WithTimeoutCause(ctx, releaseTimeout, errors.New("the volume is deleted, but the node has not released its files yet: run this command again later"))
	defer cancel()
	var kept *adopt.Release
	err = m.o.await(limited, func(ctx context.Context) (string, bool, error) {
		var err error
		kept, err = site.FindRelease(name)
		return "waiting for the node to release the files" + leftoverReason(ctx, c), kept != nil, err
	})
	return kept, err
}

// refuseLostFiles verifies a volume while its damaged files can still be restored through it. A
// volume that cannot be checked is not refused, because releasing it may be the way to rescue its
// files.
func (m *machine) refuseLostFiles(ctx context.Context, name string) error {
	done, _ := m.o.compare(ctx, name, func(ctx context.Context, c *client.Client) (done api.Repair, err error) {
		done.Check, err = c.Check(ctx, name)
		return done, err
	})
	if lost := done.Check.LostFiles; len(lost) > 0 {
		return fmt.Errorf("nothing was changed, because parts of %s are damaged: restore or delete the files that `holdfast volume check %s` lists, or add --lossy to replace those parts with zeros", lostNames(lost), name)
	}
	return ctx.Err()
}

// leftoverReason explains why the node failed to move a deleted volume's files aside. The result is
// a suffix for a message, or "" if the node reports no failure.
func leftoverReason(ctx context.Context, c *client.Client) string {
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

// onlyCopy returns the named volume after checking that its only replica is on this node. If other
// replicas are being removed, it waits until they are gone.
func (m *machine) onlyCopy(ctx context.Context, c *client.Client, name string) (v *cluster.Volume, err error) {
	status, err := c.Status(ctx, true)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeoutCause(ctx, releaseTimeout, fmt.Errorf("volume %s still has other copies: see `holdfast volume show %s`", name, name))
	defer cancel()
	err = m.o.await(ctx, func(ctx context.Context) (string, bool, error) {
		state, err := m.state(ctx)
		if err != nil {
			return "", false, err
		}
		if v = state.Volume(name); v == nil {
			return "", false, api.NotFound("volume", name, volumeNames(&api.Config{Spec: *state.Spec()}))
		}
		if !slices.Equal(state.Servers(v), []uint64{status.ID}) {
			return "", false, fmt.Errorf("this node does not have the only copy of volume %s: run `holdfast volume set %[1]s --nodes %s` first", name, status.Node)
		}
		return "waiting until the other copies are gone", len(v.Former) == 0, nil
	})
	return v, err
}

// exportEscaper escapes the characters that would make exportfs read a different path.
var exportEscaper = strings.NewReplacer(`"`, `\042`, `#`, `\043`, `\`, `\134`)

// exportLines returns exports(5) lines for the exports of a volume that is now a directory.
func exportLines(r *adopt.Release) (lines []string) {
	spec := r.Spec
	if spec == nil {
		return nil
	}
	for i := range spec.Exports {
		e := &spec.Exports[i]
		path, ok := r.Path(e.Path)
		if !ok { // on the machine, that path has other files
			lines = append(lines, fmt.Sprintf("# the export %q was outside %s: decide what its clients may see", e.Path, r.At))
			continue
		}
		for j := range spec.Exports {
			// The kernel's server applies an inner client list only to clients that mount it.
			outer := spec.Exports[j].Path
			if _, ok := r.Path(outer); ok && exportfs.IsBelow(e.Path, outer) {
				lines = append(lines, fmt.Sprintf("# the next line does not restrict the clients of the export %q, which contains it", outer))
			}
		}
		line := exportEscaper.Replace(path)
		if strings.ContainsAny(line, " \t") {
			line = `"` + line + `"`
		}
		for _, c := range e.Clients {
			// The kernel's server has this setting in mountd, and rejects it in an export.
			options := slices.DeleteFunc(slices.Clone(c.Options), func(o string) bool { return strings.HasSuffix(o, "manage_gids") || strings.HasSuffix(o, "snapdir") })
			if e.Path == spec.NFS4Root {
				options = append(options, "fsid=0")
			}
			line += fmt.Sprintf(" %s(%s)", c.Match, strings.Join(options, ","))
		}
		lines = append(lines, line)
	}
	return lines
}
