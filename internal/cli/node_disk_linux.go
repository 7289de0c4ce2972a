package cli

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/spf13/cobra"

	"holdfast/client/api"
	"holdfast/internal/admin/doctor"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/node/disklist"
	"holdfast/internal/storage/datadir"
)

func newNodeDisk(host *machine) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "disk",
		Short: "List disks, and add, replace and remove those of this node while it runs",
		Long: `A disk is a directory on a file system that you have mounted. Give it the same name on each node.
Run these commands as root on the node. They change its configuration file and its systemd unit for
you, and need no restart. Only ` + "`holdfast node disk list`" + ` works on any machine.

Exit code: 2 without a subcommand.`,
		Example: `  holdfast node disk add big /srv/big
  holdfast volume set main --disk big
  holdfast node disk remove small`,
	}
	cmd.AddCommand(host.localOnly(newDiskAdd(host), newDiskReplace(host), newDiskRemove(host))...)
	cmd.AddCommand(newDiskList(host.o))
	return cmd
}

// listedDisk is an element of the output of `holdfast node disk list`.
type listedDisk struct {
	Node string `json:"node"`
	api.DiskStatus
}

func newDiskList(o *options) *cobra.Command {
	return &cobra.Command{
		Use:   "list",
		Short: "List the disks of all nodes",
		Long: `List the disks of all data nodes, with their free space and their volumes. The disk "(default)" is a
node's data directory.

Exit code: 0 if the node responded, 1 otherwise.`,
		Example: "  holdfast node disk list",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			status, err := ask(cmd, o, o.statusToList)
			if err != nil {
				return err
			}

			disks := []listedDisk{} // JSON must have [], not null
			for _, node := range status.Nodes {
				if node.Role == api.RoleData && !node.Responds() {
					o.warn([]string{"node " + node.Name + " is not responding, so its disks are not listed"})
				}
				for _, disk := range node.Disks {
					disks = append(disks, listedDisk{Node: node.Name, DiskStatus: disk})
				}
			}
			return o.print(disks, func() error { return printDiskTable(o, status) })
		},
	}
}

func newDiskAdd(host *machine) *cobra.Command {
	change := &diskChange{host: host, DiskChange: peerapi.DiskChange{Action: api.DiskAdd}}
	cmd := &cobra.Command{
		Use:   "add NAME [DIR]",
		Short: "Use a new disk, or one that is back after a failure",
		Long: `Make this node use the directory DIR as the disk NAME. Mount the disk first, and add it to
/etc/fstab with the option nofail. An empty directory is given to the node's user.

A new disk must be empty. If it has other files, name an empty directory on it.

Without DIR, the node uses the directory that the disk has had. Do that after you have repaired a
disk that had failed. Its copies then catch up. After an I/O error, unmount the disk and mount it
again first; if one of its volumes has "durability: memory", restart the machine instead.
A disk that was only not mounted needs no command.

Exit code: 0 if the node uses the disk, 3 if it does but there is a warning, 2 if the command line
is wrong, 1 otherwise.`,
		Example: `  holdfast node disk add big /srv/big
  holdfast node disk add bulk /srv/hdd --fast /srv/ssd
  holdfast node disk add big   # after mounting it again`,
		Args: cobra.RangeArgs(1, 2),
	}
	change.register(cmd, "accept a directory on the root file system")
	cmd.Flags().StringVar(&change.fast, "fast", "",
		"`directory` on an SSD for the logs and metadata of the disk's volumes")
	return cmd
}

func newDiskReplace(host *machine) *cobra.Command {
	change := &diskChange{host: host, DiskChange: peerapi.DiskChange{Action: api.DiskReplace}}
	cmd := &cobra.Command{
		Use:   "replace NAME [DIR]",
		Short: "Use an empty disk in place of a dead one",
		Long: `Give up a disk that has failed, and use the empty one that is now mounted in its place, or in DIR.
The node gets new copies of its volumes from the other nodes, and no longer accepts the old disk.
For an SSD that held only fast parts, NAME is its directory.

The command is refused unless other nodes serve all volumes that were on the disk, and they fit
on the new one. It never takes over a disk that has other files.

On a node that has replaced another, the command also takes over that node's disk of the same name.
The new copies then start from the data on it, which is verified first.

Exit code: 0 if the node uses the new disk, 3 if it does but there is a warning, 2 if the command
line is wrong, 1 otherwise.`,
		Example: "  holdfast node disk replace big",
		Args:    cobra.RangeArgs(1, 2),
	}
	change.register(cmd, "give up data that no other node has, and accept a small disk or the root file system")
	return cmd
}

func newDiskRemove(host *machine) *cobra.Command {
	change := &diskChange{host: host, DiskChange: peerapi.DiskChange{Action: api.DiskRemove}}
	cmd := &cobra.Command{
		Use:   "remove NAME",
		Short: "Stop using a disk, so that it can be unmounted",
		Long: `Stop using a disk. First move its volumes away with ` + "`holdfast volume set --disk`" + `.
If the disk has failed, the copies that could not leave it are rebuilt on their new disks.

Exit code: 0 if the node no longer uses the disk, 3 if so but there is a warning, 2 if the command
line is wrong, 1 otherwise.`,
		Example: "  holdfast node disk remove small",
		Args:    cobra.ExactArgs(1),
	}
	change.register(cmd, "give up a failed disk even if no other node has its data")
	return cmd
}

// diskChange is one run of a `holdfast node disk` command.
type diskChange struct {
	peerapi.DiskChange
	host       *machine
	file, fast string

	local    *config.Local // the file before the change
	inEffect *config.Local // local with the changes that were made through the API
	// fromNode is set if only the node knows the directory, because a flag has named it. Root does
	// nothing to such a directory, as the node may be compromised.
	fromNode bool
}

func (c *diskChange) register(cmd *cobra.Command, forceUsage string) {
	cmd.RunE = func(cmd *cobra.Command, args []string) error { return c.run(cmd.Context(), args) }
	cmd.Flags().BoolVar(&c.Force, "force", false, forceUsage)
	cmd.Flags().StringVarP(&c.file, "config", "c", "",
		"configuration `file` with which the node was started (default: "+config.DefaultLocalPath+")")
}

func (c *diskChange) run(ctx context.Context, args []string) (err error) {
	o := c.host.o
	c.file = cmp.Or(c.file, o.localFile, config.DefaultLocalPath)
	o.localFile = c.file
	if c.local, err = c.host.loadLocal(c.file); err != nil {
		return err
	}
	c.inEffect = withOverrides(c.local, o.dataDir())

	node := c.host.internalClient()
	defer node.Close()
	if err := c.resolve(ctx, node, args); err != nil {
		return err
	}
	check := c.DiskChange
	check.DryRun = true
	if _, err := peerapi.OpChangeDisk.Call(ctx, node.Conn, check); err != nil {
		return err
	}

	result, err := c.apply(ctx, node)
	if err != nil {
		return err
	}
	if err := o.print(result, func() error { return c.describe(&result) }); err != nil {
		return err
	}
	if len(result.Warnings) > 0 {
		return withCode(ExitAttention, errors.New(strings.Join(result.Warnings, "; ")))
	}
	return nil
}

// withOverrides returns a node's settings with the disks that were changed through the API. The
// node's user writes that list, so it counts only if that user cannot place links among the mount
// points to which it is confined.
func withOverrides(local *config.Local, data string) *config.Local {
	overrides, err := disklist.Load(data)
	if err != nil || len(overrides) == 0 {
		return local // a node reports a damaged list when it starts
	}

	if info, err := os.Lstat(disklist.MountDir(data)); err == nil {
		const writableByOthers = 0o022
		owner, _, _ := ownerOf(info)
		trusted := owner == 0 || owner == os.Geteuid()
		if !trusted || info.Mode()&writableByOthers != 0 {
			return local
		}
	}

	configured := *local
	configured.Data = data
	return overrides.Apply(&configured)
}

// resolve sets the name and the directories from the arguments.
func (c *diskChange) resolve(ctx context.Context, node *peerapi.Client, args []string) error {
	c.Name = args[0]
	if filepath.IsAbs(c.Name) {
		if len(args) > 1 {
			return usagef("name the disk before its directory, as in `big /srv/big`")
		}
		c.Name = filepath.Clean(c.Name)
		c.Dir = c.Name
		return nil
	}
	if err := cluster.CheckName("disk", c.Name); err != nil {
		return withCode(ExitUsage, err)
	}

	status, err := node.BriefStatus(ctx, true /* local */)
	if err != nil {
		return err
	}
	self := cmp.Or(status.NodeNamed(status.Node), &api.NodeStatus{})
	inUse := self.Disk(c.Name)
	missed := slices.ContainsFunc(self.Faults, func(f api.Fault) bool {
		return f.Kind == api.FaultDiskFailed && f.Setting == c.Name
	})
	known := inUse != nil || missed || c.local.Disks[c.Name] != ""

	switch {
	case !known && c.Action == api.DiskRemove:
		return fmt.Errorf("this node has no disk named %s: `holdfast status` lists the disks", c.Name)
	case c.Action == api.DiskRemove:
		return nil
	case len(args) > 1:
		c.Dir = args[1]
	case c.inEffect.Disks[c.Name] != "":
		c.Dir = c.inEffect.Disks[c.Name]
	case c.local.Disks[c.Name] != "":
		c.Dir = c.local.Disks[c.Name]
	case inUse != nil:
		c.Dir = inUse.Path
		c.fromNode = true
	default:
		return usagef("this node has no disk named %s: also specify its directory", c.Name)
	}

	// In the mapping of fast parts, that name stands for the data directory until a disk has it.
	if c.Name == "data" && c.local.FastDir("") != "" {
		return usagef("the name data stands for the data directory under `fast` in %s: choose another", c.file)
	}
	c.fast = cmp.Or(c.fast, c.local.Fast[c.Name])
	c.Dir, err = filepath.Abs(c.Dir)
	return err
}

// apply prepares the machine, and then has the node make the change.
func (c *diskChange) apply(ctx context.Context, node *peerapi.Client) (none peerapi.DiskChanged, err error) {
	before, err := os.ReadFile(c.file)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return none, err
	}
	after := before
	if !c.fromNode && !filepath.IsAbs(c.Name) {
		if after, err = config.SetDisk(c.file, before, c.Name, c.Dir, c.fast); err != nil {
			return none, err
		}
	}

	// The unit comes before the file, or a node that restarts in between would find the disk
	// read-only.
	if c.Action == api.DiskRemove {
		err = c.checkNoAdoption()
	} else {
		err = c.prepareDirs(ctx)
	}
	if err != nil {
		return none, err
	}
	edits := !bytes.Equal(before, after)
	if edits {
		if err := replaceSettings(c.file, after); err != nil {
			return none, err
		}
	}

	call := func(ctx context.Context) (peerapi.DiskChanged, error) {
		return peerapi.OpChangeDisk.Call(ctx, node.Conn, c.DiskChange)
	}
	result, err := withProgress(ctx, c.host.o, "waiting for the node", call)
	if refused := api.HTTPStatus(err) == http.StatusConflict; refused && edits {
		undoErr := replaceSettings(c.file, before)
		return none, errors.Join(err, undoErr)
	}
	if err != nil {
		return none, err
	}

	if err := c.forbidUnused(ctx, node); err != nil {
		result.Warnings = append(result.Warnings, err.Error())
	}
	return result, nil
}

// checkNoAdoption refuses to give up a disk that has users' files which are in no volume.
func (c *diskChange) checkNoAdoption() error {
	dir := c.inEffect.Disks[c.Name]
	if dir == "" {
		return nil
	}

	work := filepath.Join(dir, datadir.Adopted)
	if entries, _ := os.ReadDir(work); len(entries) > 0 { // it usually does not exist
		return fmt.Errorf("%s may have files from an interrupted `holdfast volume adopt`, `volume release` or "+
			"`switch`: run that command again first", filepath.Join(work, entries[0].Name()))
	}
	return nil
}

// forbidUnused takes away the service's access to the disk's former directories, unless the node
// still uses them.
func (c *diskChange) forbidUnused(ctx context.Context, node *peerapi.Client) error {
	status, err := node.BriefStatus(ctx, true /* local */)
	if err != nil {
		return err
	}
	used := map[string]bool{}
	for _, disk := range cmp.Or(status.NodeNamed(status.Node), &api.NodeStatus{}).Disks {
		if len(disk.Moves) > 0 {
			used[c.local.FastDir(c.Name)] = true // a copy may be about to leave it
		}
		used[filepath.Clean(disk.Path)] = true
		if disk.Fast != nil {
			used[disk.Fast.Path] = true
		}
	}

	for _, dir := range []string{c.local.Disks[c.Name], c.local.FastDir(c.Name)} {
		if dir == "" || used[filepath.Clean(dir)] {
			continue
		}
		if err := c.host.forbidDir(ctx, dir); err != nil {
			return err
		}
	}
	return nil
}

// prepareDirs lets the service write to the disk and to a new fast part.
func (c *diskChange) prepareDirs(ctx context.Context) error {
	if err := c.checkMounted(c.Dir); err != nil || c.fromNode {
		return err
	}
	dirs := []string{c.Dir}
	if c.fast != "" {
		dirs = append(dirs, c.fast)
	}

	for _, dir := range dirs {
		if err := c.host.allowDir(ctx, dir); err != nil {
			return err
		}
	}
	c.host.o.warnOfFindings(doctor.RunCopyOnWrite(ctx, dirs))
	return nil
}

// checkMounted refuses a directory that looks like the mount point of a disk that is not mounted.
func (c *diskChange) checkMounted(dir string) error {
	var disk, root syscall.Stat_t
	if err := syscall.Stat(dir, &disk); err != nil {
		return fmt.Errorf("%s: %w: create the directory, and mount the disk there", dir, err)
	}
	if c.Force || fileExists(filepath.Join(dir, datadir.DiskMark)) {
		return nil
	}

	if syscall.Stat("/", &root) == nil && disk.Dev == root.Dev {
		return fmt.Errorf("%s is on the root file system: mount the disk there or, if that is intended, add --force",
			dir)
	}
	return nil
}

func (c *diskChange) describe(result *peerapi.DiskChanged) error {
	o := c.host.o
	if c.Action == api.DiskRemove {
		o.sayf("this node no longer uses disk %s: unmount it, and wipe it before it leaves your hands", c.Name)
	} else {
		o.sayf("this node uses disk %s in %s", c.Name, c.Dir)
	}
	if len(result.Rebuilding) > 0 {
		o.sayf("it is receiving new copies of %s; `holdfast status` shows the progress", api.List(result.Rebuilding))
	}
	return nil
}
