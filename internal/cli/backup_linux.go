package cli

import (
	"cmp"
	"context"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"holdfast/client/api"
	"holdfast/internal/backup/bucket"
	"holdfast/internal/backup/directory"
	"holdfast/internal/backup/offsite"
	"holdfast/internal/backup/repository"
	"holdfast/internal/cluster/config"
)

// readRepository opens a repository in this process, and calls read. Of the progress messages that
// read passes to say, it shows at most one in every defaultPoll.
func readRepository[T any](
	cmd *cobra.Command,
	o *options,
	where config.Repository,
	read func(ctx context.Context, r *repository.Repository, say func(string)) (T, error),
) (none T, err error) {
	if !where.IsS3() {
		if where.Location, err = filepath.Abs(where.Location); err != nil {
			return none, err
		}
	}

	// Here the key and the credentials may be given as paths. Validate allows only file names, as
	// in a cluster's configuration, so it gets a copy without them.
	checked := where
	checked.KeyFile = ""
	checked.CredentialsFile = ""
	if err := checked.Validate(); err != nil {
		return none, withCode(ExitUsage, err)
	}

	line := o.progress()
	defer line.end()
	repo, err := offsite.Open(cmd.Context(), &where, o.readRepositorySecret)
	if err != nil {
		return none, err
	}

	var lastSaid time.Time
	return read(cmd.Context(), repo, func(text string) {
		if time.Since(lastSaid) > defaultPoll {
			lastSaid = time.Now()
			line.say(text)
		}
	})
}

// readRepositorySecret reads a key or credentials file, if one is named. A bare name that is not in
// the working directory is sought among the node's secrets.
func (o *options) readRepositorySecret(name string, _ config.SecretKind) ([]byte, error) {
	if name == "" {
		return nil, nil
	}

	_, stored := config.StoredName(name)
	if !fileExists(name) && !strings.Contains(name, "/") {
		local := cmp.Or(o.local(), &config.Local{})
		name = filepath.Join(local.SecretsDir(), name)
	}
	if stored && !fileExists(name) {
		return nil, usagef("with --repository, this command works without the cluster and its stored secrets: " +
			"name a file with your own copy, or name the volume and the job instead")
	}
	return os.ReadFile(name)
}

// listRepository lists the backups in a repository without a cluster.
func (m *machine) listRepository(cmd *cobra.Command, where config.Repository) ([]api.Backup, error) {
	list := func(ctx context.Context, repo *repository.Repository, _ func(string)) ([]api.Backup, error) {
		return offsite.List(ctx, repo)
	}
	return readRepository(cmd, m.o, where, list)
}

// verifyRepository verifies a repository without a cluster.
func (m *machine) verifyRepository(cmd *cobra.Command, from api.BackupSource) (api.Verification, error) {
	verify := func(ctx context.Context, repo *repository.Repository, say func(string)) (api.Verification, error) {
		return offsite.Verify(ctx, repo, from.Backup, say)
	}
	return readRepository(cmd, m.o, from.Repository, verify)
}

// prepareTimeout is how long withBackupDir waits for a directory's server.
const prepareTimeout = 20 * time.Second

// withBackupDir calls attempt, which has a node write to a repository. If that fails, it does for
// the repository's directory what needs root, which the node is not, and tries again. If that is
// impossible or does not help, nothing is changed, and the node's error says what to do.
func (m *machine) withBackupDir(ctx context.Context, where *config.Repository, attempt func() error) error {
	err := attempt()
	isLocalRoot := m.o.remoteNode == "" && os.Geteuid() == 0
	if err == nil || !isLocalRoot || where.IsS3() || where.Validate() != nil {
		return err
	}

	data, statErr := os.Stat(m.o.dataDir())
	if statErr != nil {
		return err
	}
	node := directory.Here("" /* node */)
	node.UID, _, _ = ownerOf(data)

	var done *directory.Preparation
	dir := filepath.Clean(where.Location)
	prepare := func() {
		// Prepare refuses a path with any symbolic link that is left.
		existing, rest := node.Split(dir)
		if trusted, err := resolveSafely(existing, node.UID); err == nil {
			dir = filepath.Join(trusted, rest)
		}
		done = node.Prepare(dir)
	}
	if !runsInTime(ctx, where.Location, prepare) || !done.Changed() {
		return err
	}

	if err := attempt(); err != nil {
		runsInTime(context.WithoutCancel(ctx), where.Location, done.Undo)
		return err
	}
	return nil
}

// runsInTime calls work, which uses dir, and reports whether it has returned within prepareTimeout.
func runsInTime(ctx context.Context, dir string, work func()) bool {
	ctx, cancel := context.WithTimeout(ctx, prepareTimeout)
	defer cancel()

	err := bucket.Dir(dir).Do(ctx, func() error {
		work()
		return nil
	})
	return err == nil
}
