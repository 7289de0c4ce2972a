package cli

import (
	"context"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"holdfast/client"
	"holdfast/client/api"
	"holdfast/internal/migrate/adopt"
)

func newVolumeRelease(host *machine) *cobra.Command {
	var yes, from, privileged string
	var lossy bool

	cmd := &cobra.Command{
		Use:   "release NAME DIR",
		Short: "Turn a volume into a plain directory, without copying its files",
		Long: `Delete a volume but keep its files in DIR on this node, where any program or NFS server can
use them. This is the reverse of ` + "`holdfast volume adopt`" + `. Run it as root. The data is not moved
on disk, and owners, modes, times, links and extended attributes are preserved.

If DIR is the directory that was adopted, every file returns to its original path, and the old exports
and mounts fit again. Any files outside that path go to DIR/other-files. Any other DIR must be new
or empty, and gets the volume's whole tree.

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
		Example: `  holdfast volume check projects
  holdfast volume set projects --nodes a
  holdfast volume release projects /srv/projects --yes=projects`,
		Args:              cobra.ExactArgs(2),
		ValidArgsFunction: host.o.complete(volumeNames),
		RunE: func(cmd *cobra.Command, args []string) error {
			policy := adopt.Privileged(privileged)
			if policy != "" && policy != adopt.KeepPrivileged && policy != adopt.DropPrivileged {
				return usagef("--privileged must be keep or drop, not %q", privileged)
			}

			name := args[0]
			return host.releaseVolume(cmd.Context(), &adopt.ReleaseRequest{
				Volume:     name,
				Dir:        args[1],
				From:       from,
				Privileged: policy,
				Lossy:      lossy,
				Confirm:    func(to string) error { return host.confirmRelease(cmd, name, to, yes) },
				Verify:     func() error { return host.refuseLostFiles(cmd.Context(), name) },
			})
		},
	}

	cmd.Flags().StringVar(&yes, "yes", "", "confirm by repeating the volume's `name`")
	cmd.Flags().StringVar(&from, "from", "",
		"without a cluster: the volumes `directory` on the former storage of a failover group")
	cmd.Flags().StringVar(&privileged, "privileged", "",
		"`keep` or drop the privileges of setuid and setgid programs and devices")
	cmd.Flags().BoolVar(&lossy, "lossy", false,
		"omit anything that the file system cannot store, such as large extended attributes, "+
			"and replace damaged blocks with zeros")
	return cmd
}

// releaseResult is the JSON output of `volume release`.
type releaseResult struct {
	Volume  string   `json:"volume"`
	Dir     string   `json:"dir"`
	Exports []string `json:"exports,omitempty"` // lines for exports(5)
}

func (m *machine) releaseVolume(ctx context.Context, request *adopt.ReleaseRequest) error {
	node := m.localNode()
	defer node.API.Close()
	release, err := node.Release(ctx, request)
	if err != nil {
		return err
	}

	exports := release.ExportLines()
	return m.o.print(releaseResult{Volume: release.Volume, Dir: release.To, Exports: exports}, func() error {
		m.o.sayf("the files of volume %s are in %s", release.Volume, release.To)
		if len(exports) > 0 {
			m.o.sayf("for /etc/exports:\n  %s", strings.Join(exports, "\n  "))
		}
		return nil
	})
}

// confirmRelease has the user confirm that the named volume becomes the plain directory to. yes is
// the value of --yes.
func (m *machine) confirmRelease(cmd *cobra.Command, name, to, yes string) error {
	question := fmt.Sprintf("Clients will lose volume %s, and its files will be in %s. Type its name to continue: ",
		name, to)
	return m.o.confirmByName(cmd, name, yes, question, fmt.Sprintf("clients would lose volume %s", name))
}

// refuseLostFiles checks the named volume, and returns an error if any of its files have lost data.
// Before the release, such files can still be restored into the volume. A failure of the check
// itself is ignored, unless ctx is done, because releasing the volume may be the way to rescue its
// files.
func (m *machine) refuseLostFiles(ctx context.Context, name string) error {
	done, _ := m.o.compare(ctx, name, func(ctx context.Context, c *client.Client) (done api.Repair, err error) {
		done.Check, err = c.Check(ctx, name)
		return done, err
	})

	if lost := done.Check.LostFiles; len(lost) > 0 {
		return fmt.Errorf("nothing was changed, because parts of %s are damaged: "+
			"restore or delete the files that `holdfast volume check %s` lists, or add --lossy to replace those "+
			"parts with zeros", lostNames(lost), name)
	}
	return ctx.Err()
}
