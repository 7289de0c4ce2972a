package cli

import (
	"context"

	"github.com/spf13/cobra"

	"holdfast/client"
	"holdfast/client/api"
	"holdfast/internal/cluster/config"
)

func newBackupChangeKey(o *options) *cobra.Command {
	var request api.RepositoryKeyRequest
	var location settingFlags[config.Repository]

	cmd := &cobra.Command{
		Use:   "change-key (VOLUME [JOB] | --repository LOCATION --key-file FILE) --new-key-file FILE",
		Short: "Replace the key of encrypted backups",
		Long: `Replace the key of a job and its repository, without writing the data again. First put the new key into
a new stored secret (secret:NAME) or a new file in /etc/holdfast/secrets on each data node, and keep a
copy outside the cluster. A running backup continues with the new key. If the command is interrupted,
repeat it.

The new key opens all backups. The old key cannot decrypt what is written after the change, but with
access to the repository, a thief can still use it to decrypt what was written before. Release 1.0 cannot
read the repository afterward.

--repository selects a repository without a job. The node that you ask needs both key files, and
must be able to write there.

Exit code: 0 if the repository has the new key, 2 if the command line is wrong, 1 otherwise.`,
		Example: `  holdfast backup change-key main nightly --new-key-file main-2.key
  holdfast backup change-key --repository /srv/backups/once --key-file main.key --new-key-file main-2.key`,
		Args:              cobra.MaximumNArgs(2),
		ValidArgsFunction: o.complete(volumeNames, backupJobNames),
		RunE: func(cmd *cobra.Command, args []string) error {
			request.Repository = location.value()
			hasJob := len(args) > 0
			switch {
			case request.NewKeyFile == "":
				return usagef("specify the file with the new key in --new-key-file")
			case !hasJob && request.Repository.Location == "":
				return usagef("specify a volume or --repository")
			case hasJob && request.Force:
				return usagef("--force needs --repository")
			}
			if err := checkSource(args, &request.Repository); err != nil {
				return err
			}

			change := func(ctx context.Context, c *client.Client) (api.ChangedKey, error) {
				if !hasJob {
					return c.ChangeRepositoryKey(ctx, request)
				}
				forJob := api.BackupKeyRequest{Job: optionalArg(args, 1), NewKeyFile: request.NewKeyFile}
				return c.ChangeBackupKey(ctx, args[0], forJob)
			}
			result, err := askSaying(cmd, o, "changing the key", change)
			if err != nil {
				return ifInterrupted(err, repeatToFinish)
			}

			o.warn(result.Warnings)
			return o.print(result, func() error {
				if result.Already {
					o.sayf("%s already has the key in %s; keep a copy of it outside the cluster",
						result.Location, result.KeyFile)
					return nil
				}
				o.sayf("%s now has the key in %s; keep a copy of it outside the cluster",
					result.Location, result.KeyFile)
				o.sayf("note: the old key can still decrypt what was written until now")
				return nil
			})
		},
	}

	location.register(o, cmd)
	flags := cmd.Flags()
	flags.Lookup("as-of").Hidden = true // it applies only to commands that read a repository
	flags.StringVar(&request.NewKeyFile, "new-key-file", "",
		"`file` in /etc/holdfast/secrets with the new key, or secret:NAME")
	flags.BoolVar(&request.Force, "force", false, "with --repository, change the key even if that shuts a job out")
	return cmd
}
