package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/dustin/go-humanize"
	"github.com/spf13/cobra"

	"holdfast/client"
	"holdfast/internal/admin/api"
	"holdfast/internal/cluster/config"
	"holdfast/internal/volume/backup"
)

// backupResult is the JSON output of a backup.
type backupResult struct {
	Volume  string  `json:"volume"`
	File    string  `json:"file,omitempty"` // empty if nothing changed since the newest backup
	Index   uint64  `json:"index"`
	Since   uint64  `json:"since,omitempty"`
	Bytes   int64   `json:"bytes"`
	Seconds float64 `json:"seconds"`
	// Removed lists the older backup files that --keep removed.
	Removed []string `json:"removed,omitempty"`
	// AsIs is set only for a backup made with --as-is. The backup contains all data that was
	// acknowledged before this time.
	AsIs time.Time `json:"as_is,omitzero"`
}

const backupHelp = `Save a point-in-time backup of a volume to a new file, without affecting clients. In a DIR, the file
is named after the volume, the time (UTC) and the log index. It gets its name only once it is
complete and verified. The next backup to the same directory cleans up after a killed one.

DIR must exist, so that a backup cannot fill another disk while the backup disk is unmounted. Use a
directory on the backup disk, and create it once with --mkdir. A nonexistent path with an extension,
such as .holdfast, is treated as a FILE.

--incremental saves only the changes since the volume's newest backup in DIR, or a full backup if
there is none. A restore needs the full backup and all later incremental ones.

--keep N removes the volume's older backups from DIR once the new one is complete, keeping the
newest N full backups and their incremental ones. By default nothing is removed.

--as-is saves the queried node's copy of a volume that has no leader because most of its nodes are
lost. That copy may be out of date; the command prints the time up to which it is complete.

--kept saves a replaced copy that the node has kept. ` + "`holdfast events`" + ` shows its directory.

Exit code: 0 if the backup is on disk, 1 otherwise.`

func newBackup(o *options) *cobra.Command {
	var incremental, mkdir, asIs bool
	var kept string
	var keep int
	cmd := &cobra.Command{
		Use:   "backup VOLUME DIR|FILE",
		Short: "Back up a volume while it is in use",
		Long:  backupHelp,
		Example: `  holdfast backup main /srv/backups/ --mkdir     # the first backup
  holdfast backup main /srv/backups/ --incremental
  holdfast backup main /srv/backups/ --keep 4    # full backup; keep the newest four
  holdfast backup main main.holdfast
  holdfast backup main /srv/backups/ --as-is     # the last surviving copy`,
		Args: cobra.ExactArgs(2),
		ValidArgsFunction: func(cmd *cobra.Command, args []string, word string) ([]string, cobra.ShellCompDirective) {
			if len(args) == 0 {
				return o.complete(volumeNames)(cmd, args, word)
			}
			return nil, cobra.ShellCompDirectiveDefault
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			volume, target := args[0], args[1]
			dir := isDir(target) || !fileExists(target) && filepath.Ext(target) == ""
			if incremental && !dir {
				return usagef("--incremental needs a directory of backups: specify an existing directory, or end the name with a slash")
			}
			if cmd.Flags().Changed("keep") && (keep < 1 || !dir) {
				return usagef("--keep is the number of full backups to keep in a directory: specify a directory and a value of 1 or more")
			}
			if (asIs || kept != "") && incremental {
				return usagef("--as-is and --kept make a full backup of a copy that may be out of date: omit --incremental")
			}
			if err := prepareTarget(target, dir, mkdir); err != nil {
				return err
			}
			if dir {
				o.warnOfUnusable(target)
			}
			var since uint64
			if incremental {
				var err error
				if since, err = newestBackupIndex(backup.Dir(target), volume); err != nil {
					return err
				}
			}
			c, err := o.client()
			if err != nil {
				return err
			}
			defer c.Close()
			if since != 0 {
				// An idle volume has no changes to save. Report success so that a nightly job does
				// not fail.
				s, err := o.status(cmd.Context(), c)
				if err != nil {
					return err
				}
				if v := s.Volume(volume); v != nil && v.Applied == since {
					return o.print(backupResult{Volume: volume, Index: since, Since: since}, func() error {
						o.sayf("volume %s has not changed since its newest backup, at index %d", volume, since)
						return nil
					})
				}
			}
			begin := time.Now()
			stream, err := c.Backup(cmd.Context(), volume, api.BackupOptions{Since: since, AsIs: asIs, KeptDir: kept})
			if err != nil {
				return err
			}
			defer stream.Close()
			p := o.progress()
			in := &meter{r: stream, say: p.say, label: "backup of volume " + volume, begin: begin}
			save := backup.SaveFile
			if dir {
				save = func(name string, r io.Reader) (backup.File, error) { return backup.Dir(name).Save(r) }
			}
			file, err := save(target, in)
			p.end()
			if err != nil {
				if in.err != nil {
					err = o.abortedBackup(cmd.Context(), c, volume, err)
				}
				return err
			}
			path, sum := file.Path, &file.Summary
			res := backupResult{Volume: volume, File: path, Index: sum.Index, Since: sum.Since, Bytes: sum.Bytes, Seconds: time.Since(begin).Seconds(), AsIs: sum.AsIs}
			if keep > 0 {
				if res.Removed, err = prune(backup.Dir(target), &file, keep); err != nil {
					return err
				}
			}
			return o.print(res, func() error {
				kind := "full backup"
				if !sum.Full() {
					kind = fmt.Sprintf("changes since index %d", sum.Since)
				}
				o.sayf("%s: volume %s at index %d, %s; %s in %s", path, volume, sum.Index, kind, humanize.IBytes(uint64(sum.Bytes)), durationText(time.Since(begin)))
				if !sum.AsIs.IsZero() {
					o.sayf("the backup may be out of date. %s", completeText(sum.AsIs))
				}
				for _, old := range res.Removed {
					o.sayf("%s: removed", old)
				}
				return nil
			})
		},
	}
	cmd.Flags().BoolVar(&incremental, "incremental", false, "save only the changes since the newest backup in the directory")
	cmd.Flags().BoolVar(&asIs, "as-is", false, "save this node's copy, even though it may be out of date")
	cmd.Flags().StringVar(&kept, "kept", "", "save the replaced copy that this node keeps in `directory`")
	cmd.Flags().BoolVar(&mkdir, "mkdir", false, "create the directory if it does not exist")
	cmd.Flags().IntVar(&keep, "keep", 0, "keep the newest `N` full backups and their incremental ones, and remove older ones (default: remove nothing)")
	return cmd
}

// prune removes the backups that are no longer needed after a new backup, and returns their paths.
func prune(dir backup.Dir, file *backup.File, keep int) (removed []string, err error) {
	files, err := dir.Prune(file, keep)
	for _, f := range files {
		removed = append(removed, f.Path)
	}
	if err != nil {
		return removed, fmt.Errorf("%s is complete, but removing old backups failed: %w", file.Path, err)
	}
	return removed, nil
}

// prepareTarget checks that the backup's destination exists, before any node is contacted.
func prepareTarget(target string, directory, mkdir bool) error {
	dir := target
	if !directory {
		if fileExists(target) {
			return usagef("%s already exists: remove it, or specify another file or a directory", target)
		}
		dir = filepath.Dir(target)
	}
	if mkdir {
		if err := os.MkdirAll(dir, 0o700); err != nil {
			return fmt.Errorf("create the backup directory: %w", err)
		}
		return nil
	}
	info, err := os.Stat(filepath.Clean(dir)) // without Clean, a trailing slash would make Stat fail for a regular file
	switch {
	case errors.Is(err, os.ErrNotExist):
		return usagef("directory %s does not exist: if it is on a separate disk, mount the disk; to create it, add --mkdir", dir)
	case err != nil:
		return fmt.Errorf("check the backup directory: %w", err)
	case !info.IsDir():
		return usagef("%s is not a directory: specify a directory or a new file", dir)
	}
	return nil
}

func isDir(target string) bool {
	info, err := os.Stat(target)
	return strings.HasSuffix(target, string(filepath.Separator)) || (err == nil && info.IsDir())
}

// newestBackupIndex returns the index of a volume's newest backup in a directory, or 0 if there is
// none.
func newestBackupIndex(dir backup.Dir, volume string) (uint64, error) {
	files, err := dir.List(volume)
	if err != nil || len(files) == 0 {
		return 0, err
	}
	// Check that the chain is complete, because a chain with a gap cannot be restored.
	chain, err := dir.Chain(volume, 0)
	if err != nil {
		return 0, fmt.Errorf("%w; omit --incremental to start a new chain with a full backup", err)
	}
	return chain[len(chain)-1].Index, nil
}

// meter counts the bytes read and reports progress.
type meter struct {
	r     io.Reader
	say   func(string)
	label string
	begin time.Time
	total int64 // if known
	n     int64
	err   error // the first error other than io.EOF
	last  time.Time
}

func (m *meter) Read(p []byte) (int, error) {
	n, err := m.r.Read(p)
	m.n += int64(n)
	if err != nil && err != io.EOF && m.err == nil {
		m.err = err
	}
	if now := time.Now(); now.Sub(m.last) > defaultPoll {
		m.last = now
		m.say(m.text(now.Sub(m.begin)))
	}
	return n, err
}

func (m *meter) text(took time.Duration) string {
	text := m.label + ": " + humanize.IBytes(uint64(m.n))
	rate := float64(m.n) / max(took.Seconds(), 0.001)
	if m.total > 0 {
		text += " of " + humanize.IBytes(uint64(m.total))
	}
	text += ", " + humanize.IBytes(uint64(rate)) + "/s"
	if m.total > m.n && rate > 0 {
		text += ", " + durationText(time.Duration(float64(m.total-m.n)/rate*float64(time.Second))) + " left"
	}
	return text
}

func newRestore(o *options) *cobra.Command {
	var flags volumeFlags
	var from string
	var index uint64
	var restore api.RestoreOptions
	var force bool
	cmd := &cobra.Command{
		Use:   "restore VOLUME (DIR | FILE...) (--address IP/LENGTH | --listen IP:PORT)",
		Short: "Create a volume from backups",
		Long: `Create a new volume from backups. From a DIR, restore the newest backup or the one at --index. With
FILEs, list the full backup first, then the incremental ones in order.

The volume's name must be unused. A backup contains the files but not the address or the exports:
set them here, as with ` + "`holdfast volume create`" + `.

Clients see the new volume as a different server. Existing mounts get "stale file handle" until they
are remounted.

With --take-over, the new volume replaces the original, and clients keep their mounts if the address
and exports are the same. Programs must still reopen their files, because any file may have changed
after the backup. Use --take-over only if the original is permanently lost: if both exist, clients
mix up their files.

Exit code: 0 if the volume is served, 2 if the command line is wrong, 1 otherwise.`,
		Example: `  holdfast restore main /srv/backups/ --address 10.0.0.50/24 --export /data --client '10.0.0.0/24:rw'
  holdfast restore lab /srv/backups/ --from main --address 10.0.0.59/24
  holdfast restore main full.holdfast monday.holdfast --address 10.0.0.50/24
  holdfast restore main /srv/backups/ --take-over --address 10.0.0.50/24 --export /data --client '10.0.0.0/24:rw'`,
		Args: cobra.MinimumNArgs(2),
		ValidArgsFunction: func(*cobra.Command, []string, string) ([]string, cobra.ShellCompDirective) {
			return nil, cobra.ShellCompDirectiveDefault
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			spec := config.NewVolume(args[0])
			if err := flags.apply(cmd, &spec); err != nil {
				return err
			}
			if from == "" {
				from = spec.Name
			}
			chain, err := o.chainOf(args[1:], from, index)
			if err != nil {
				return withCode(ExitUsage, err)
			}
			root := chain[len(chain)-1].NFS4Root
			if !cmd.Flags().Changed("nfs4-root") && slices.ContainsFunc(spec.Exports, func(e config.Export) bool { return e.Path == root }) {
				spec.NFS4Root = root
			} else if root != "" && spec.NFS4Root != root {
				fmt.Fprintf(o.errOut, "warning: NFSv4 clients saw %s as /. To keep their paths, export it and set --nfs4-root\n", root)
			}
			if err := o.restore(cmd, spec, restore, chain, force); err != nil {
				return err
			}
			if err := o.awaitServed(cmd, spec.Name, "the volume was created"); err != nil {
				return err
			}
			return o.print(spec, func() error {
				last := chain[len(chain)-1]
				o.sayf("restored from %s, as of %s", last.Path, timeText(last.Ended))
				if !last.AsIs.IsZero() {
					o.sayf("the backup was taken from the last surviving copy. %s", completeText(last.AsIs))
				}
				dir := "/data"
				if len(last.Exports) > 0 {
					dir = last.Exports[0]
				}
				printCreated(o, &spec, dir)
				o.reportExports(&spec, last.Exports)
				return nil
			})
		},
	}
	flags.register(o, cmd)
	flags.storageFlags(o, cmd)
	cmd.Flags().StringVar(&flags.export, "export", "", "`path` of a directory to export")
	flags.clientFlag(cmd, "client", "clients that may use the export, as `CLIENT:OPTIONS` (see `holdfast export add`); can be repeated")
	cmd.Flags().StringVar(&from, "from", "", "`name` of the backed-up volume in DIR (default: the same name)")
	cmd.Flags().Uint64Var(&index, "index", 0, "log index of the backup in DIR (default: the newest)")
	cmd.Flags().BoolVar(&restore.TakeOver, "take-over", false, "replace the original volume so that clients keep their mounts; use only if it is permanently lost")
	forceFlag(cmd, &force)
	return cmd
}

// reportExports lists the exports that the original volume had and the restored volume does not. It
// also warns about new exports, because a mistyped path would be exported as an empty directory.
func (o *options) reportExports(spec *config.VolumeSpec, before []string) {
	has := func(path string) bool {
		return slices.ContainsFunc(spec.Exports, func(e config.Export) bool { return e.Path == path })
	}
	if missing := slices.DeleteFunc(slices.Clone(before), has); len(missing) > 0 {
		o.sayf("the original volume also exported %s", api.List(missing))
	}
	for i := range spec.Exports {
		path := spec.Exports[i].Path
		if len(before) > 0 && !slices.ContainsFunc(before, func(b string) bool { return path == b || strings.HasPrefix(path+"/", strings.TrimSuffix(b, "/")+"/") }) {
			fmt.Fprintf(o.errOut, "warning: %s was not exported before: if the backup has no such directory, it is new and empty\n", path)
		}
	}
}

// warnOfUnusable warns about ignored files in a backup directory.
func (o *options) warnOfUnusable(dir string) {
	for _, err := range backup.Dir(dir).Unusable() {
		fmt.Fprintf(o.errOut, "warning: ignoring %v. It may be newer than the other backups: copy it again, or remove it\n", err)
	}
}

// chainOf returns the backups to restore from, and checks that they form a chain.
func (o *options) chainOf(names []string, volume string, index uint64) ([]backup.File, error) {
	if len(names) == 1 && isDir(names[0]) {
		o.warnOfUnusable(names[0])
		return backup.Dir(names[0]).Chain(volume, index)
	}
	if index != 0 {
		return nil, errors.New("--index selects a backup in a directory: specify a directory, or omit --index")
	}
	return backup.Files(names...)
}

// restore sends the backups in order, after checking that some node could serve the volume.
func (o *options) restore(cmd *cobra.Command, spec config.VolumeSpec, how api.RestoreOptions, chain []backup.File, force bool) error {
	c, err := o.client()
	if err != nil {
		return err
	}
	defer c.Close()
	if err := o.checkServe(cmd, &spec, force); err != nil {
		return err
	}
	var readers []io.Reader
	var total int64
	for _, file := range chain {
		f, err := os.Open(file.Path)
		if err != nil {
			return fmt.Errorf("read the backup: %w", err)
		}
		defer f.Close()
		readers = append(readers, f)
		total += file.Bytes
	}
	p := o.progress()
	defer p.end()
	in := &meter{r: io.MultiReader(readers...), say: p.say, label: "restoring volume " + spec.Name, begin: time.Now(), total: total}
	how.Force = true // the check above has run
	_, err = c.Restore(cmd.Context(), spec, how, in)
	return err
}

// abortedBackup explains a backup whose stream ended early. The stream itself carries no reason.
func (o *options) abortedBackup(ctx context.Context, c *client.Client, volume string, err error) error {
	s, _ := o.status(ctx, c) // without it, the message is only less specific
	if v := s.Volume(volume); v != nil && len(v.LostFiles) > 0 {
		return fmt.Errorf("the backup is incomplete, because no copy is intact for parts of %s: run `holdfast check %s`, and restore or delete the files that it lists", lostNames(v.LostFiles), volume)
	}
	return fmt.Errorf("the node aborted the backup before it was complete; see the log of the volume's leader for the reason: %w", err)
}
