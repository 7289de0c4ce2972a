package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/dustin/go-humanize"
	"github.com/spf13/cobra"

	"holdfast/client"
	"holdfast/client/api"
	"holdfast/internal/cluster/config"
)

func newBackup(o *options) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "backup",
		Short: "Manage backups in a directory or in S3",
		Long: `A backup job takes snapshots of a volume's exports on a schedule, and saves what has changed in a
repository: a directory or a prefix in S3. The volume's leader runs it, and the next leader continues
after a failover. JOB may be omitted if the volume has only one.

Exit code: 2 without a subcommand.`,
		Example: `  holdfast backup add main nightly --repository s3://backups/main --key-file main.key
  holdfast backup list
  holdfast backup restore main --path /data/report.txt --to /data/report.old`,
	}
	cmd.AddCommand(newBackupAdd(o), newBackupSet(o), newBackupRemove(o), newBackupRun(o), newBackupList(o),
		newBackupVerify(o), newBackupRestore(o), newBackupChangeKey(o))
	return cmd
}

func backupJobNames(c *api.Config) (names []string) {
	for i := range c.Spec.Volumes {
		names = append(names, namesOf(c.Spec.Volumes[i].Backups, func(b config.Backup) string { return b.Name })...)
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// optionalArg returns args[i], or "" if there are not that many arguments.
func optionalArg(args []string, i int) string {
	if i < len(args) {
		return args[i]
	}
	return ""
}

func newBackupAdd(o *options) *cobra.Command {
	return o.onlyNew(newBackupChange(o), func(cfg *api.Config, args []string) error {
		if spec := cfg.Spec.Volume(args[0]); spec != nil && spec.Backup(args[1]) != nil {
			return fmt.Errorf("job %[2]s exists already: change it with `holdfast backup set %[1]s %[2]s`",
				args[0], args[1])
		}
		return nil
	})
}

func newBackupSet(o *options) *cobra.Command {
	cmd := newBackupChange(o)
	cmd.Use = "set VOLUME JOB FLAGS..."
	cmd.Short = "Change a backup job"
	cmd.Long = `Change only the settings given as flags, which ` +
		"`holdfast backup add --help`" + ` explains. A job that
does not exist is added. To replace the key of existing backups, use ` + "`holdfast backup change-key`" + `.

Exit code: 0 if the job is configured, 2 if the command line is wrong or not confirmed, 1 otherwise.`
	cmd.Flags().Lookup("keep").Usage += ". This replaces all the rules, so repeat those that are to stay"
	cmd.Example = `  holdfast backup set main nightly --at 03:30 --keep daily=14
  holdfast backup set main hourly --rate 2MiB   # also slows a running backup`
	return cmd
}

// keepsNoMore is the consequence of leaving a rule out of --keep.
const keepsNoMore = "the job drops the rules for"

// dropOtherSchedule lets each of --every and --day-of-month replace the other's setting, because a
// job has only one schedule.
func dropOtherSchedule(cmd *cobra.Command, job *config.Backup) {
	every, monthly := cmd.Flags().Changed("every"), cmd.Flags().Changed("day-of-month")
	switch {
	case every && !monthly:
		job.DayOfMonth = 0
	case monthly && !every && job.DayOfMonth != 0:
		job.Every = config.Default[config.Backup]().Every
	}
}

// newBackupChange returns a command that adds or changes a job, with the help for adding one.
func newBackupChange(o *options) *cobra.Command {
	var settings settingFlags[config.Backup]
	var force, takeOver, yes bool

	cmd := &cobra.Command{
		Use:   "add VOLUME JOB --repository LOCATION",
		Short: "Add a backup job",
		Long: `Add a backup job. The first backup starts at once.

A directory must be the same storage on all data nodes. If you run the command as root on a node, it
creates the directory, or gives an empty one to the node's user.
Keep a copy of the key outside the cluster: without it, the backups cannot be read.

Every node of the volume first tries out a new location, key or access key with a small backup. To
replace the key of existing backups, use ` + "`holdfast backup change-key`" + `.

--take-over continues the repository of a volume or cluster that is permanently gone. Restore the files
first. The job keeps to its schedule from the newest backup there. The existing backups expire under
this job's --keep, and the former job can add no more.
If the first backup would delete any, the command says how many and needs --yes.

Exit code: 0 if the job is configured, 2 if the command line is wrong or not confirmed, 1 otherwise.`,
		Example: `  holdfast backup add main nightly --repository /mnt/backups/main --at 02:30
  holdfast backup add main archive --repository /mnt/archive/main --day-of-month 1 --keep monthly=24
  holdfast backup add main hourly --repository s3://backups/main --endpoint https://minio.example.com:9000 \
    --credentials-file minio --key-file main.key --every 1h --keep last=24,daily=7,monthly=12`,
		Args:              cobra.ExactArgs(2),
		ValidArgsFunction: o.complete(volumeNames, backupJobNames),
		RunE: func(cmd *cobra.Command, args []string) error {
			volume, job := args[0], args[1]
			given := settings.value()
			if cmd.Flags().Changed("keep") {
				// A lower --keep deletes backups. This edit is only a preview for the confirmation;
				// update below makes the change.
				setKeep := func(spec *config.VolumeSpec) {
					if backup := spec.Backup(job); backup != nil {
						o.warnOfDropped("keep", backup.Keep, given.Keep, keepsNoMore)
						backup.Keep = given.Keep
					}
				}
				if err := o.confirmLoss(cmd, volume, setKeep); err != nil {
					return err
				}
			}

			var added bool
			update := func(
				ctx context.Context, conn *client.Client, spec *config.VolumeSpec, base uint64,
			) (api.Change, error) {
				added = spec.Backup(job) == nil
				if added {
					if given.Repository.Location == "" {
						return api.Change{}, usagef("a new job needs --repository")
					}
					given.Name = job
					spec.Backups = append(spec.Backups, given)
				}

				backup := spec.Backup(job)
				kept := backup.Keep
				settings.apply(backup)
				o.warnOfDropped("keep", kept, backup.Keep, keepsNoMore)
				dropOtherSchedule(cmd, backup)
				// Here namesOf just applies cleanPath to each path.
				backup.Exports = namesOf(backup.Exports, cleanPath)
				if err := checkVolume(spec); err != nil {
					return api.Change{}, err
				}

				request := api.VolumeRequest{Spec: *spec, Base: base, Force: force, Confirm: yes}
				if takeOver {
					request.TakeOver = job
				}
				return conn.UpdateVolume(ctx, volume, request)
			}

			var change api.Change
			err := o.machine.withBackupDir(cmd.Context(), &given.Repository, func() (err error) {
				change, err = o.updateVolume(cmd, volume, update)
				return err
			})
			if err != nil {
				return err
			}

			if takeOver {
				o.sayf(
					"job %[2]s continues the repository; `holdfast backup run %[1]s %[2]s` makes its first backup now",
					volume, job)
				// After a take-over, printChanges would wrongly say that there was nothing to
				// change.
				if len(change.Changes) == 0 && !o.json() {
					return nil
				}
			}
			if err := printChanges(o, volume, change); err != nil {
				return err
			}
			if added && !takeOver {
				o.sayf("the job starts now; `holdfast backup list` shows its progress")
			}
			return nil
		},
	}

	flags := cmd.Flags()
	settings.register(o, cmd)
	flags.Lookup("as-of").Hidden = true // it applies only to commands that read a repository
	flags.BoolVar(&takeOver, "take-over", false, "continue the repository of another job, volume or cluster")
	flags.BoolVar(&force, "force", false, "do not try out the repository; with --take-over, accept an empty volume")
	flags.BoolVarP(&yes, "yes", "y", false, "confirm that a lower --keep or a take-over deletes backups")
	return cmd
}

func newBackupRemove(o *options) *cobra.Command {
	return &cobra.Command{
		Use:   "remove VOLUME JOB",
		Short: "Remove a backup job",
		Long: `Remove a backup job and its snapshots. The backups stay in the repository.

Exit code: 0 if the job was removed, 1 otherwise.`,
		Example:           "  holdfast backup remove main nightly",
		Args:              cobra.ExactArgs(2),
		ValidArgsFunction: o.complete(volumeNames, backupJobNames),
		RunE: func(cmd *cobra.Command, args []string) error {
			volume, job := args[0], args[1]
			change, err := o.changeVolume(cmd, volume, false /* force */, func(spec *config.VolumeSpec) error {
				if spec.Backup(job) == nil {
					known := namesOf(spec.Backups, func(b config.Backup) string { return b.Name })
					return api.NotFound("backup job", job, known)
				}
				spec.Backups = slices.DeleteFunc(spec.Backups, func(b config.Backup) bool { return b.Name == job })
				return nil
			})
			if err != nil {
				return err
			}
			return printChanges(o, volume, change)
		},
	}
}

func newBackupRun(o *options) *cobra.Command {
	var full bool
	var request api.CopyBackupRequest
	var location settingFlags[config.Repository]

	cmd := &cobra.Command{
		Use:   "run VOLUME [JOB | --repository LOCATION]",
		Short: "Make a backup now",
		Long: `Make a backup of the current files, and wait until it is complete. If the command is interrupted, the
backup continues.

With --repository, no job is needed: the node that you ask writes a full backup of its copy, until the
command ends. A directory is prepared as for a job, on that node only. Such backups never expire.
Unreadable blocks are left out, and the exit code is then 1.

--as-is needs neither a leader nor free space on the data disk, and does not change the copy. That may
be out of date; the command prints the time up to which it is complete. --kept reads a replaced copy
instead, after applying its log, which takes some space.
` + "`holdfast events`" + ` shows its directory.

Exit code: 0 if the backup is complete, 2 if the command line is wrong, 1 otherwise.`,
		Example: `  holdfast backup run main
  holdfast backup run main --repository /srv/backups/last --as-is   # the last surviving copy`,
		Args:              cobra.RangeArgs(1, 2),
		ValidArgsFunction: o.complete(volumeNames, backupJobNames),
		RunE: func(cmd *cobra.Command, args []string) error {
			request.Repository = location.value()
			// request has the flags for backing up a node's copy without a job: --as-is, --kept and
			// those of the repository.
			hasCopyFlags := request != (api.CopyBackupRequest{})
			usesJob := request.Repository.Location == "" || len(args) > 1
			if hasCopyFlags && usesJob {
				return usagef("specify either a job, or --repository with the flags that it needs")
			}

			run := func(ctx context.Context, c *client.Client) (api.CopyBackup, error) {
				if request.Repository.Location != "" {
					return c.BackUpCopy(ctx, args[0], request)
				}
				b, err := c.RunBackup(ctx, args[0], api.BackupRequest{Job: optionalArg(args, 1), Full: full})
				return api.CopyBackup{Backup: b}, err
			}
			var backup api.CopyBackup
			err := o.machine.withBackupDir(cmd.Context(), &request.Repository, func() (err error) {
				backup, err = askSaying(cmd, o, "backing up volume "+args[0], run)
				return err
			})
			if err != nil {
				return err
			}

			err = o.print(backup, func() error {
				state := "is complete"
				if backup.LostBytes > 0 {
					state = "has all that is readable"
				}
				o.sayf("backup %s %s: %s, %s; it added %s to the repository",
					backup.Name, state, count(int(backup.Files), "file", "files"), humanize.IBytes(backup.Bytes),
					humanize.IBytes(backup.AddedBytes))
				o.sayOmitted(&backup.Backup)
				return nil
			})
			if err == nil && backup.LostBytes > 0 {
				return fmt.Errorf("the backup lacks %s that this copy cannot read: "+
					"`holdfast backup verify --repository %s` lists the files. Another node's copy may have them",
					humanize.IBytes(backup.LostBytes), request.Repository.Location)
			}
			return err
		},
	}

	location.register(o, cmd)
	cmd.Flags().Lookup("as-of").Hidden = true // it applies only to commands that read a repository
	cmd.Flags().BoolVar(&full, "full", false, "send everything again, for example because an earlier backup is damaged")
	cmd.Flags().BoolVar(&request.AsIs, "as-is", false, "back up this node's copy, even though it may be out of date")
	cmd.Flags().StringVar(&request.Kept, "kept", "", "back up the replaced copy that this node keeps in `directory`")
	return cmd
}

const withoutClusterHelp = `With --repository instead of a volume, the command reads the repository itself
and needs no cluster. A key or credentials file may then also be a path.`

// checkSource returns a usage error if any flags of a repository, whose values are in where, come
// without --repository or together with a volume in args.
func checkSource(args []string, where *config.Repository) error {
	if *where == (config.Repository{}) {
		return nil
	}
	if len(args) > 0 || where.Location == "" {
		return usagef("specify either a volume, or --repository with the flags that it needs")
	}
	return nil
}

// jobText describes what a backup job or a mirror is doing. A failure of the last attempt takes
// precedence over the progress of the current one, and both over being late.
func jobText(s *api.JobState) string {
	switch {
	case s.Error != "":
		return "failed: " + api.Printable(s.Error)
	case s.Progress != "":
		return api.Printable(s.Progress)
	case s.Age > s.MaxAge:
		return "late"
	case s.Newest.IsZero():
		return "waiting"
	}
	return "ok"
}

// jobRow is the JSON output for a backup job. Status is absent if the volume is not served.
type jobRow struct {
	Volume string            `json:"volume"`
	Spec   config.Backup     `json:"spec"`
	Status *api.BackupStatus `json:"status,omitempty"`
}

// configAndStatus fetches the configuration, and then the cluster's status.
func (o *options) configAndStatus(cmd *cobra.Command) (*api.Config, api.Status, error) {
	cfg, err := ask(cmd, o, o.knownConfig)
	if err != nil {
		return cfg, api.Status{}, err
	}
	status, err := ask(cmd, o, o.status)
	return cfg, status, err
}

func (o *options) listBackupJobs(cmd *cobra.Command) error {
	cfg, status, err := o.configAndStatus(cmd)
	if err != nil {
		return err
	}

	rows := []jobRow{}
	for _, volume := range cfg.Spec.Volumes {
		var known []api.BackupStatus
		if served := status.Volume(volume.Name); served != nil {
			known = served.Backups
		}
		for _, job := range volume.Backups {
			row := jobRow{Volume: volume.Name, Spec: job}
			if i := slices.IndexFunc(known, func(k api.BackupStatus) bool { return k.Name == job.Name }); i >= 0 {
				row.Status = &known[i]
			}
			rows = append(rows, row)
		}
	}

	columns := []string{"VOLUME", "JOB", "REPOSITORY", "EVERY", "NEWEST", "STATE"}
	cells := func(row jobRow) []any {
		newest := ""
		state := "unknown"
		if row.Status != nil {
			newest = timeText(row.Status.Newest)
			state = jobText(&row.Status.JobState)
		}
		every := config.Duration(row.Spec.Interval()).String()
		if row.Spec.DayOfMonth != 0 {
			every = "monthly"
		}
		return []any{row.Volume, row.Spec.Name, row.Spec.Repository.Location, every, newest, state}
	}
	return printList(o, rows, "no backup jobs found: add one with `holdfast backup add`", columns, cells)
}

func newBackupList(o *options) *cobra.Command {
	var location settingFlags[config.Repository]
	cmd := &cobra.Command{
		Use:   "list [VOLUME [JOB] | --repository LOCATION]",
		Short: "List the backup jobs, or the backups of one",
		Long: `Without arguments, list the backup jobs and their state. With a volume, list its job's backups.

` + withoutClusterHelp + `

Exit code: 0 if the list was read, 2 if the command line is wrong, 1 otherwise.`,
		Example: `  holdfast backup list
  holdfast backup list main
  holdfast backup list --repository s3://backups/main --key-file ./main.key`,
		Args:              cobra.MaximumNArgs(2),
		ValidArgsFunction: o.complete(volumeNames, backupJobNames),
		RunE: func(cmd *cobra.Command, args []string) error {
			where := location.value()
			err := checkSource(args, &where)
			if err != nil {
				return err
			}

			var all []api.Backup
			switch {
			case where.Location != "":
				all, err = o.machine.listRepository(cmd, where)
			case len(args) == 0:
				return o.listBackupJobs(cmd)
			default:
				list := func(ctx context.Context, c *client.Client) ([]api.Backup, error) {
					return c.Backups(ctx, args[0], api.BackupListOptions{Job: optionalArg(args, 1)})
				}
				all, err = askSaying(cmd, o, "reading the repository", list)
			}
			if err != nil {
				return err
			}

			columns := []string{"BACKUP", "FILES", "SIZE", "ADDED"}
			return printList(o, all, "no backup is complete yet", columns, func(b api.Backup) []any {
				if b.Damaged {
					b.Name += " (damaged)"
				}
				if b.AsIs {
					b.Name += " (data as of " + timeText(b.Time) + ")"
				}
				if !b.LockedUntil.IsZero() {
					b.Name += " (locked until " + timeText(b.LockedUntil) + ")"
				}
				return []any{api.Printable(b.Name), b.Files, humanize.IBytes(b.Bytes), humanize.IBytes(b.AddedBytes)}
			})
		},
	}

	location.register(o, cmd)
	return cmd
}

// sourceFlags adds the flags that select a repository and a backup in it. Their values are in from
// by the time that the command runs; for that, sourceFlags sets cmd.PreRun. defaultText tells the
// help which backup is used without --backup.
func sourceFlags(o *options, cmd *cobra.Command, from *api.BackupSource, defaultText string) {
	var location settingFlags[config.Repository]
	location.register(o, cmd)
	cmd.PreRun = func(*cobra.Command, []string) { from.Repository = location.value() }
	cmd.Flags().StringVar(&from.Backup, "backup", "", "`name` of the backup (default: "+defaultText+")")
}

// sayOmitted notes what a backup may lack: recent changes, or whole exports.
func (o *options) sayOmitted(b *api.Backup) {
	if b.AsIs {
		o.sayf("note: the backup is of a copy that may have been out of date. %s", completeText(b.Time))
	}
	if len(b.Omitted) > 0 {
		o.sayf("note: the backup does not include the export %s", api.Printable(strings.Join(b.Omitted, ", nor ")))
	}
}

func (o *options) sayLosses(all *api.BackupLosses) {
	for _, loss := range all.Lost {
		switch loss.Kind {
		case api.LostData:
			o.sayf("  lost: %s at offset %d of %s",
				count(int(loss.Bytes), "byte", "bytes"), loss.Offset, api.Printable(loss.Path))
		case api.LostEntries:
			o.sayf("  lost: some of the names in %s", api.Printable(loss.Path))
		default:
			o.sayf("  lost: all of %s", api.Printable(loss.Path))
		}
	}
	if all.Unlisted > 0 {
		o.sayf("  and %d more", all.Unlisted)
	}
}

// unverified is the JSON output of a verification that could not be made.
type unverified struct {
	Error  string `json:"error"`
	Intact bool   `json:"intact"`
}

// printVerification prints the result, and returns an error with advice if the repository is
// damaged. args has the volume and the job from the command line, if any, for use in the advice.
// The argument all says that every backup was verified, not just one.
func (o *options) printVerification(result *api.Verification, args []string, all bool) error {
	err := o.print(result, func() error {
		for _, backup := range result.Backups {
			if backup.Complete {
				o.sayf("backup %s can be restored: %s and %s of data in %s",
					api.Printable(backup.Name), count(int(backup.ReadNames), "name", "names"),
					humanize.IBytes(backup.ReadBytes), api.Printable(api.List(backup.Exports)))
			} else {
				o.sayf("backup %s is damaged:", api.Printable(backup.Name))
				o.sayLosses(&backup.BackupLosses)
			}
		}

		for _, text := range result.Damage {
			o.sayf("damaged: %s", api.Printable(text))
		}
		if result.Intact {
			o.sayf("all %d objects (%s) are intact", result.Objects, humanize.IBytes(result.Bytes))
		}
		return nil
	})
	if err != nil {
		return err
	}
	if result.Intact {
		return nil
	}

	newestComplete := len(result.Backups) > 0 && result.Backups[len(result.Backups)-1].Complete
	switch {
	case !all:
		return errors.New("the repository is damaged: check its storage, and verify it without --backup to see which " +
			"backups are affected")
	case newestComplete:
		return errors.New("the repository is damaged, but the newest backup can be restored: check its storage. " +
			"Damaged older backups stay until they expire")
	case len(args) == 0:
		// A repository that is named by its location may have no job, and even no cluster.
		return errors.New("the repository is damaged: check its storage, and make a new backup in another repository")
	}
	return fmt.Errorf("the repository is damaged: check its storage, and make an independent backup with "+
		"`holdfast backup run %s --full`", strings.Join(args, " "))
}

func newBackupVerify(o *options) *cobra.Command {
	var from api.BackupSource
	cmd := &cobra.Command{
		Use:   "verify (VOLUME [JOB] | --repository LOCATION)",
		Short: "Check the backups without restoring them",
		Long: `Read the whole repository, or what one backup needs, and check the checksums and the structure. List
the damaged objects, and what a restore of each backup would lose. If nothing could be checked, as
with a wrong key, the JSON output has the reason in "error".

` + withoutClusterHelp + `

Exit code: 0 if everything is intact, 2 if the command line is wrong, 1 otherwise.`,
		Example: `  holdfast backup verify main
  holdfast backup verify --repository /mnt/backups/main --backup 2026-03-01T02:30:00Z`,
		Args:              cobra.MaximumNArgs(2),
		ValidArgsFunction: o.complete(volumeNames, backupJobNames),
		RunE: func(cmd *cobra.Command, args []string) error {
			from.Job = optionalArg(args, 1)
			result, err := o.verifyBackups(cmd, args, from)
			if err == nil {
				return o.printVerification(&result, args, from.Backup == "" /* all */)
			}

			// A program must be able to tell a wrong key from damage.
			if o.json() {
				if printErr := o.printJSON(unverified{Error: err.Error()}); printErr != nil {
					return printErr
				}
			}
			return err
		},
	}

	sourceFlags(o, cmd, &from, "all")
	return cmd
}

// verifyBackups verifies the repository that from names, in this process. If from names none, it
// has the cluster verify the backups of the volume args[0].
func (o *options) verifyBackups(cmd *cobra.Command, args []string, from api.BackupSource) (api.Verification, error) {
	if err := checkSource(args, &from.Repository); err != nil {
		return api.Verification{}, err
	}
	if from.Repository.Location != "" {
		return o.machine.verifyRepository(cmd, from)
	}

	if len(args) == 0 {
		return api.Verification{}, usagef("specify a volume or --repository")
	}
	return ask(cmd, o, func(ctx context.Context, c *client.Client) (api.Verification, error) {
		return c.VerifyBackup(ctx, args[0], from)
	})
}

func newBackupRestore(o *options) *cobra.Command {
	var request api.BackupRestoreRequest
	var takeOver, force bool
	var file string

	cmd := &cobra.Command{
		Use:   "restore VOLUME [JOB | --repository LOCATION]",
		Short: "Restore exports, a directory or a file from a backup",
		Long: `Restore all exports of a backup into a volume, or only the export, directory or file that --path names,
with the exports below it. Nothing is replaced: the destination must not exist, or must be an empty
export. To restore into existing files, use "holdfast export file restore".

The restore goes on if you interrupt the command; see "holdfast export file restores". If it fails,
repeat the command to continue from the same backup.

--repository selects the backups of another volume or cluster. The volume's leader reads them, so a
key or credentials file must be stored (secret:NAME), or in /etc/holdfast/secrets on the data nodes.

--take-over creates the volume, in place of the one that was backed up. Clients keep their mounts, but
programs must reopen their files. Use it only if the original is permanently lost: if both exist,
clients mix up their files. The volume gets the settings in the backup or in --file, except for backup
jobs and mirrors. The node that you ask reads the repository, and starts over after a failure.
Clones come back as full copies, so the volume may need more space than before.

If the backup is damaged, everything intact is restored, and the rest is listed. The lost parts of a
file read as zeros.

Exit code: 0 if the files are restored completely, 2 if the command line is wrong, 1 otherwise.`,
		Example: `  holdfast backup restore main --path /data/report.txt
  holdfast backup restore main --backup 2026-03-01T02:30:00Z --path /data/project --to /data/project.march
  holdfast backup restore main --repository s3://backups/main --key-file main.key   # in a new cluster
  holdfast backup restore main --repository /mnt/backups/main --take-over`,
		Args:              cobra.RangeArgs(1, 2),
		ValidArgsFunction: o.complete(volumeNames, backupJobNames),
		RunE: func(cmd *cobra.Command, args []string) error {
			request.Job = optionalArg(args, 1)
			request.Path = cleanPath(request.Path)
			request.To = cleanPath(request.To)

			wholeRepository := request.Repository.Location != "" && request.Path == ""
			hasTakeOverFlags := file != "" || force
			switch {
			case request.Job != "" && request.Repository.Location != "":
				return usagef("specify either a job or --repository")
			case request.To != "" && request.Path == "":
				return usagef("--to needs --path")
			case takeOver && !wholeRepository:
				return usagef("--take-over restores a whole volume: specify --repository, and no --path")
			case !takeOver && hasTakeOverFlags:
				return usagef("--file and --force need --take-over")
			}

			spec, err := o.volumeIn(file, args[0])
			if err != nil {
				return err
			}

			restore := func(ctx context.Context, c *client.Client) (api.RestoredBackup, error) {
				if takeOver {
					return c.TakeOver(ctx, args[0], api.TakeOverRequest{
						Repository: request.Repository,
						Backup:     request.Backup,
						Spec:       spec,
						Force:      force,
					})
				}
				return c.RestoreBackup(ctx, args[0], request)
			}
			res, err := askSaying(cmd, o, "restoring", restore)
			if err != nil {
				return ifInterrupted(err, restoreGoesOn(args[0]))
			}

			o.warn(res.Warnings)
			err = o.print(res, func() error {
				o.sayRestoredBackup(args[0], &res)
				return nil
			})
			if err != nil {
				return err
			}

			if takeOver {
				if err := o.awaitServed(cmd, args[0], "the volume was created"); err != nil {
					return err
				}
			}
			if !res.Complete {
				return errors.New("the backup is damaged, so the restore is incomplete, " +
					"and lost data reads as zeros: `holdfast backup verify` shows whether another backup has it")
			}
			return nil
		},
	}

	sourceFlags(o, cmd, &request.BackupSource, "the one with the newest data")
	cmd.Flags().StringVar(&request.Path, "path", "", "`path` in the volume of what to restore (default: all exports)")
	cmd.Flags().StringVar(&request.To, "to", "", "`path` to restore it to (default: the same)")
	cmd.Flags().BoolVar(&takeOver, "take-over", false,
		"replace a permanently lost volume, so that its clients keep their mounts")
	cmd.Flags().StringVarP(&file, "file", "f", "",
		"cluster `file` with the volume's settings (default: those in the backup)")
	forceFlag(cmd, &force)
	return cmd
}

func (o *options) sayRestoredBackup(volume string, res *api.RestoredBackup) {
	paths := cmp.Or(api.Printable(api.List(res.Paths)), "nothing")
	o.sayf("restored %s from backup %s", paths, api.Printable(res.Name))
	o.sayLosses(&res.BackupLosses)
	o.sayOmitted(&res.Backup)
	for _, path := range res.Missing {
		o.sayf("warning: the export %s is not in this backup, so nothing was restored to it",
			api.Printable(path))
	}
	for _, path := range res.Unexported {
		o.sayf("to let clients see %[1]s: holdfast export add %[2]s %[1]s --client CLIENT:OPTIONS",
			api.Printable(path), volume)
	}
}

// volumeIn returns a volume's settings from a cluster file, or nil if no file is named.
func (o *options) volumeIn(file, name string) (*config.VolumeSpec, error) {
	if file == "" {
		return nil, nil
	}

	f, err := o.readSpec(file)
	if err != nil {
		return nil, err
	}

	if i := slices.IndexFunc(f.spec.Volumes, func(v config.VolumeSpec) bool { return v.Name == name }); i >= 0 {
		return &f.spec.Volumes[i], nil
	}
	return nil, usagef("%s has no volume %s: add it, or use the name that the file has", file, name)
}
