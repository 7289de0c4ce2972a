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
	"holdfast/client/api"
	"holdfast/internal/cluster/config"
	"holdfast/internal/volume/backup"
)

// saveResult is the JSON output of `volume save`.
type saveResult struct {
	Volume  string  `json:"volume"`
	File    string  `json:"file"`
	Index   uint64  `json:"index"`
	Bytes   int64   `json:"bytes"`
	Seconds float64 `json:"seconds"`
	// AsIs is set only with --as-is or --kept. The file contains all data that was acknowledged
	// before this time.
	AsIs time.Time `json:"as_is,omitzero"`
}

const saveHelp = `Save a whole volume at one point in time, with its snapshots and its file handles, in a new file for
` + "`holdfast restore`" + `. Unlike a backup job, this works without a majority, and a volume restored from
the file can take over the mounts of the original.

In a DIR, the file is named after the volume, the time (UTC) and the log index. It gets its name only
once it is complete and verified. DIR must exist, so that the file cannot fill another disk while the
right one is unmounted. A nonexistent path with an extension, such as .holdfast, is treated as a FILE.

--as-is saves the queried node's copy of a volume that has no leader because most of its nodes are
lost. That copy may be out of date; the command prints the time up to which it is complete.

--kept saves a replaced copy that the node has kept. ` + "`holdfast events`" + ` shows its directory.

Exit code: 0 if the file is on disk, 1 otherwise.`

func newVolumeSave(o *options) *cobra.Command {
	var mkdir bool
	var how api.SaveOptions
	cmd := &cobra.Command{
		Use:   "save VOLUME DIR|FILE",
		Short: "Save a whole volume in one file",
		Long:  saveHelp,
		Example: `  holdfast volume save main main.holdfast
  holdfast volume save main /srv/last/ --mkdir --as-is   # the last surviving copy`,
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
			if err := prepareTarget(target, dir, mkdir); err != nil {
				return err
			}
			c, err := o.client()
			if err != nil {
				return err
			}
			defer c.Close()
			begin := time.Now()
			stream, err := c.SaveVolume(cmd.Context(), volume, how)
			if err != nil {
				return err
			}
			defer stream.Close()
			p := o.progress()
			in := &meter{r: stream, say: p.say, label: "saving volume " + volume, begin: begin}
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
			return o.print(saveResult{Volume: volume, File: file.Path, Index: file.Index, Bytes: file.Bytes, Seconds: time.Since(begin).Seconds(), AsIs: file.AsIs}, func() error {
				o.sayf("%s: volume %s at index %d; %s in %s", file.Path, volume, file.Index, humanize.IBytes(uint64(file.Bytes)), durationText(time.Since(begin)))
				if !file.AsIs.IsZero() {
					o.sayf("the file may be out of date. %s", completeText(file.AsIs))
				}
				return nil
			})
		},
	}
	cmd.Flags().BoolVar(&how.AsIs, "as-is", false, "save this node's copy, even though it may be out of date")
	cmd.Flags().StringVar(&how.KeptDir, "kept", "", "save the replaced copy that this node keeps in `directory`")
	cmd.Flags().BoolVar(&mkdir, "mkdir", false, "create the directory if it does not exist")
	return cmd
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
		Short: "Create a volume from a saved one",
		Long: `Create a new volume from a saved one. From a DIR, restore the newest file or the one at --index. With
the incremental FILEs of an earlier build, list the full one first. For the backups of a backup job,
see ` + "`holdfast backup restore`" + `.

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
	cmd.Flags().StringVar(&flags.export, "export", "", "`path` of a directory to export")
	clientFlag(cmd, &flags.clients, "clients that may use the export, as `CLIENT:OPTIONS` (see `holdfast export add`); can be repeated")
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
		return fmt.Errorf("the backup is incomplete, because no copy is intact for parts of %s: run `holdfast volume check %s`, and restore or delete the files that it lists", lostNames(v.LostFiles), volume)
	}
	return fmt.Errorf("the node aborted the backup before it was complete; see the log of the volume's leader for the reason: %w", err)
}
