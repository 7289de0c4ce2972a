package cli

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"holdfast/internal/admin/api"
	"holdfast/internal/cluster/config"
	"holdfast/internal/volume/backup"
)

// saved is what a backup prints for programs.
type saved struct {
	Volume  string  `json:"volume"`
	File    string  `json:"file,omitempty"` // none: nothing has happened since the newest backup
	Index   uint64  `json:"index"`
	Since   uint64  `json:"since,omitempty"`
	Bytes   int64   `json:"bytes"`
	Seconds float64 `json:"seconds"`
	// Removed are the files of older backups that --keep has removed.
	Removed []string `json:"removed,omitempty"`
	// AsIs: with --as-is, what was acknowledged before that time is in the backup.
	AsIs time.Time `json:"as_is,omitzero"`
}

const backupHelp = `Save a volume, as it was at one moment, to a new file. If you name a FOLDER, the file's name has the
volume, the time (UTC) and the log index in it. Clients do not notice the backup. The file gets its
name only when it is complete and every byte has been checked. If a backup was killed, the next one
into the same folder removes what it left.

FOLDER must exist. If it does not, the backup disk may not be mounted, and the backup would fill
another disk. Use a folder on the backup disk, and create it once with --mkdir. A path that does not
exist is taken for a FILE if it has an extension, such as .holdfast.

With --incremental, the file has only what changed since the newest backup of the volume in FOLDER.
If there is none yet, a full backup is made. To restore, you need the full backup and all
incremental ones after it.

With --keep N, older backups of the volume are removed from FOLDER when the new one is complete. The
newest N full backups stay, with their incremental ones. Without --keep, nothing is removed.

If most nodes of a volume are lost, it has no leader. Then --as-is saves the copy of the node that
you ask. That copy may not be the newest; the command says until when it is known to be complete.

When a copy is replaced, the node keeps the old one in a folder. --kept saves such a copy. ` + "`holdfast events`" + ` names the folder.

Exit code: 0 if the backup is on the disk, 1 otherwise.`

func newBackup(o *options) *cobra.Command {
	var incremental, mkdir, asIs bool
	var kept string
	var keep int
	cmd := &cobra.Command{
		Use:   "backup VOLUME FOLDER|FILE",
		Short: "Back up a volume while it is in use",
		Long:  backupHelp,
		Example: `  holdfast backup main /srv/backups/ --mkdir     # the first
  holdfast backup main /srv/backups/ --incremental
  holdfast backup main /srv/backups/ --keep 4    # a full one; the newest four stay
  holdfast backup main main.holdfast
  holdfast backup main /srv/backups/ --as-is     # the last copy that is left`,
		Args: cobra.ExactArgs(2),
		ValidArgsFunction: func(cmd *cobra.Command, args []string, word string) ([]string, cobra.ShellCompDirective) {
			if len(args) == 0 {
				return o.complete(volumeNames)(cmd, args, word)
			}
			return nil, cobra.ShellCompDirectiveDefault
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			volume, target := args[0], args[1]
			folder := isFolder(target) || !fileExists(target) && filepath.Ext(target) == ""
			if incremental && !folder {
				return usagef("--incremental continues what is in a folder: name an existing one, or end the name with a slash")
			}
			if cmd.Flags().Changed("keep") && (keep < 1 || !folder) {
				return usagef("--keep is how many full backups stay in a folder: name a folder, and 1 or more")
			}
			if (asIs || kept != "") && incremental {
				return usagef("--as-is and --kept save all of a copy that may not be the newest: leave --incremental out")
			}
			if err := prepareTarget(target, folder, mkdir); err != nil {
				return err
			}
			if folder {
				o.warnOfUnusable(target)
			}
			var since uint64
			if incremental {
				var err error
				if since, err = newest(backup.Folder(target), volume); err != nil {
					return err
				}
			}
			c, err := o.client()
			if err != nil {
				return err
			}
			defer c.Close()
			if since != 0 {
				// Where nothing happens there is nothing to save, and a nightly job is not to fail.
				s, err := o.status(cmd.Context(), c)
				if err != nil {
					return err
				}
				if v := volumeStatus(&s, volume); v != nil && v.Applied == since {
					return o.print(saved{Volume: volume, Index: since, Since: since}, func() error {
						o.sayf("nothing has happened to volume %s since its newest backup, at index %d", volume, since)
						return nil
					})
				}
			}
			begin := time.Now()
			stream, err := c.Backup(cmd.Context(), volume, api.BackupOptions{Since: since, AsIs: asIs, Kept: kept})
			if err != nil {
				return err
			}
			defer stream.Close()
			p := o.progress()
			in := &meter{r: stream, say: p.say, what: "backup of volume " + volume, begin: begin}
			save := backup.SaveFile
			if folder {
				save = func(name string, r io.Reader) (backup.File, error) { return backup.Folder(name).Save(r) }
			}
			file, err := save(target, in)
			p.end()
			if err != nil {
				if in.err != nil {
					err = fmt.Errorf("the node ended the backup before it was whole; its log says why: %w", err)
				}
				return err
			}
			path, sum := file.Path, &file.Summary
			res := saved{Volume: volume, File: path, Index: sum.Index, Since: sum.Since, Bytes: sum.Bytes, Seconds: time.Since(begin).Seconds(), AsIs: sum.AsIs}
			if keep > 0 {
				if res.Removed, err = prune(backup.Folder(target), &file, keep); err != nil {
					return err
				}
			}
			return o.print(res, func() error {
				kind := "all of it"
				if !sum.Full() {
					kind = fmt.Sprintf("what changed since index %d", sum.Since)
				}
				o.sayf("%s: volume %s at index %d, %s; %s in %s", path, volume, sum.Index, kind, bytesText(uint64(sum.Bytes)), spanText(time.Since(begin)))
				if !sum.AsIs.IsZero() {
					o.sayf("it may not be the newest. %s", completeText(sum.AsIs))
				}
				for _, old := range res.Removed {
					o.sayf("%s: removed", old)
				}
				return nil
			})
		},
	}
	cmd.Flags().BoolVar(&incremental, "incremental", false, "save only what changed since the newest backup in the folder")
	cmd.Flags().BoolVar(&asIs, "as-is", false, "save the copy of this node, although it may not be the newest")
	cmd.Flags().StringVar(&kept, "kept", "", "save the replaced copy that this node keeps in `folder`")
	cmd.Flags().BoolVar(&mkdir, "mkdir", false, "create the folder if it does not exist")
	cmd.Flags().IntVar(&keep, "keep", 0, "keep the newest `N` full backups and their incremental ones, and remove older ones (default: remove nothing)")
	return cmd
}

// prune removes what is not to be kept beside a new backup, and returns the names of the files.
func prune(folder backup.Folder, file *backup.File, keep int) (removed []string, err error) {
	files, err := folder.Prune(file, keep)
	for _, f := range files {
		removed = append(removed, f.Path)
	}
	if err != nil {
		return removed, fmt.Errorf("%s is whole, but the old ones: %w", file.Path, err)
	}
	return removed, nil
}

// prepareTarget checks, before a node is asked, that there is where a backup is to be written.
func prepareTarget(target string, folder, mkdir bool) error {
	dir := target
	if !folder {
		if fileExists(target) {
			return usagef("%s is there already: remove it, or name another file or a folder", target)
		}
		dir = filepath.Dir(target)
	}
	if mkdir {
		if err := os.MkdirAll(dir, 0o700); err != nil {
			return fmt.Errorf("make the folder of the backup: %w", err)
		}
		return nil
	}
	info, err := os.Stat(filepath.Clean(dir)) // a slash at the end is of a folder only
	switch {
	case errors.Is(err, os.ErrNotExist):
		return usagef("there is no folder %s: if it is on a disk of its own, mount that; if it is really to be made, add --mkdir", dir)
	case err != nil:
		return fmt.Errorf("look for the folder of the backup: %w", err)
	case !info.IsDir():
		return usagef("%s is not a folder: name one, or a new file", dir)
	}
	return nil
}

func isFolder(target string) bool {
	info, err := os.Stat(target)
	return strings.HasSuffix(target, string(filepath.Separator)) || (err == nil && info.IsDir())
}

// newest returns the index of the newest backup of a volume in a folder, 0 if there is none.
func newest(folder backup.Folder, volume string) (uint64, error) {
	files, err := folder.List(volume)
	if err != nil || len(files) == 0 {
		return 0, err
	}
	// A chain with a gap is not worth continuing.
	chain, err := folder.Chain(volume, 0)
	if err != nil {
		return 0, fmt.Errorf("%w; without --incremental, a new full backup begins a new chain", err)
	}
	return chain[len(chain)-1].Index, nil
}

// meter counts what is read and tells of it.
type meter struct {
	r     io.Reader
	say   func(string)
	what  string
	begin time.Time
	total int64 // if known
	n     int64
	err   error // the first other than io.EOF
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
	text := m.what + ": " + bytesText(uint64(m.n))
	rate := float64(m.n) / max(took.Seconds(), 0.001)
	if m.total > 0 {
		text += " of " + bytesText(uint64(m.total))
	}
	text += ", " + bytesText(uint64(rate)) + "/s"
	if m.total > m.n && rate > 0 {
		text += ", " + spanText(time.Duration(float64(m.total-m.n)/rate*float64(time.Second))) + " left"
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
		Use:   "restore VOLUME (FOLDER | FILE...) (--address IP/LENGTH | --listen IP:PORT)",
		Short: "Create a volume from backups",
		Long: `Create a new volume, and fill it from backups. From a FOLDER, the newest backup is restored, or the
one at --index. If you name FILEs, name the full backup first, then the incremental ones in order.

There must be no volume of that name yet. A backup has the files, but neither the address nor the
exports: set them here, as with ` + "`holdfast volume create`" + `.

To clients, the new volume is another server. If they still have the old one mounted, they get
"stale file handle" until they unmount it and mount again.

With --take-over, the new volume replaces the one that was backed up. Clients keep their mounts if
the address and the exports are the same. Programs must still reopen their files, because nobody
knows which files changed after the backup. Use --take-over only if the old volume is gone for good.
If both exist, clients confuse them and mix their files.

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
			if err := o.restore(cmd, spec, restore, chain, force); err != nil {
				return err
			}
			if err := o.awaitServed(cmd, spec.Name, "the volume is made"); err != nil {
				return err
			}
			return o.print(spec, func() error {
				last := chain[len(chain)-1]
				o.sayf("restored from %s, as of %s", last.Path, timeText(last.Ended))
				if !last.AsIs.IsZero() {
					o.sayf("it was made of the last copy that was left. %s", completeText(last.AsIs))
				}
				folder := "/data"
				if len(last.Exports) > 0 {
					folder = last.Exports[0]
				}
				printMade(o, &spec, folder)
				o.sayExports(&spec, last.Exports)
				return nil
			})
		},
	}
	flags.register(o, cmd)
	flags.groupFlag(o, cmd)
	cmd.Flags().StringVar(&flags.export, "export", "", "`path` of a folder to export")
	flags.clientFlag(cmd, "client", "who may use the export, as `WHO:OPTIONS`: see `holdfast export add`; can be repeated")
	cmd.Flags().StringVar(&from, "from", "", "`name` of the volume in the FOLDER of backups (default: the same name)")
	cmd.Flags().Uint64Var(&index, "index", 0, "log index of the backup in the FOLDER (default: the newest)")
	cmd.Flags().BoolVar(&restore.TakeOver, "take-over", false, "replace the volume that was backed up, so that clients keep their mounts; only if it is gone for good")
	forceFlag(cmd, &force)
	return cmd
}

// sayExports tells which exports of the volume that was backed up the restored one lacks, and which
// of its own may be empty as they are mistyped.
func (o *options) sayExports(spec *config.VolumeSpec, before []string) {
	has := func(path string) bool {
		return slices.ContainsFunc(spec.Exports, func(e config.Export) bool { return e.Path == path })
	}
	if missing := slices.DeleteFunc(slices.Clone(before), has); len(missing) > 0 {
		o.sayf("before, clients could also mount %s", list(missing))
	}
	for i := range spec.Exports {
		path := spec.Exports[i].Path
		if len(before) > 0 && !slices.ContainsFunc(before, func(b string) bool { return path == b || strings.HasPrefix(path+"/", strings.TrimSuffix(b, "/")+"/") }) {
			fmt.Fprintf(o.errOut, "warning: %s was no export before: if there is no such folder in the backup, it is new and empty\n", path)
		}
	}
}

// warnOfUnusable names the files in a directory of backups that are ignored.
func (o *options) warnOfUnusable(dir string) {
	for _, err := range backup.Folder(dir).Unusable() {
		fmt.Fprintf(o.errOut, "warning: ignoring %v. It may be newer than the other backups: copy it again, or remove it\n", err)
	}
}

// chainOf returns the backups to restore from, and checks that they continue each other.
func (o *options) chainOf(names []string, volume string, index uint64) ([]backup.File, error) {
	if len(names) == 1 && isFolder(names[0]) {
		o.warnOfUnusable(names[0])
		return backup.Folder(names[0]).Chain(volume, index)
	}
	if index != 0 {
		return nil, errors.New("--index chooses among the backups in a folder: name that, or leave --index out")
	}
	return backup.Files(names...)
}

// restore sends backups, one after the other, if some node could serve the volume then.
func (o *options) restore(cmd *cobra.Command, spec config.VolumeSpec, how api.RestoreOptions, chain []backup.File, force bool) error {
	c, err := o.client()
	if err != nil {
		return err
	}
	defer c.Close()
	if err := o.checkServe(cmd.Context(), c, &spec, force); err != nil {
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
	in := &meter{r: io.MultiReader(readers...), say: p.say, what: "restoring volume " + spec.Name, begin: time.Now(), total: total}
	return c.Restore(cmd.Context(), spec, how, in)
}
