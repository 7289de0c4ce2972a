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
	"holdfast/internal/backup/offsite"
	"holdfast/internal/backup/repository"
	"holdfast/internal/cluster/config"
)

// readRepository opens a repository in this process, and calls f.
func readRepository[T any](cmd *cobra.Command, o *options, where config.Repository, f func(ctx context.Context, r *repository.Repository, say func(string)) (T, error)) (none T, err error) {
	if !where.IsS3() {
		if where.Location, err = filepath.Abs(where.Location); err != nil {
			return none, err
		}
	}
	checked := where
	checked.KeyFile = ""
	checked.CredentialsFile = ""
	if err := checked.Validate(); err != nil {
		return none, withCode(ExitUsage, err)
	}
	p := o.progress()
	defer p.end()
	r, err := offsite.Open(cmd.Context(), &where, func(name string) ([]byte, error) {
		if name == "" {
			return nil, nil
		} else if !fileExists(name) && !strings.Contains(name, "/") {
			name = filepath.Join(cmp.Or(o.local(), &config.Local{}).SecretsDir(), name)
		}
		return os.ReadFile(name)
	})
	if err != nil {
		return none, err
	}
	var last time.Time
	return f(cmd.Context(), r, func(text string) {
		if time.Since(last) > defaultPoll {
			last = time.Now()
			p.say(text)
		}
	})
}

// listRepository lists the backups in a repository without a cluster.
func (m *machine) listRepository(cmd *cobra.Command, where config.Repository) ([]api.Backup, error) {
	return readRepository(cmd, m.o, where, func(ctx context.Context, r *repository.Repository, _ func(string)) ([]api.Backup, error) {
		return offsite.List(ctx, r)
	})
}

// verifyRepository verifies a repository without a cluster.
func (m *machine) verifyRepository(cmd *cobra.Command, from api.BackupSource) (api.Verification, error) {
	return readRepository(cmd, m.o, from.Repository, func(ctx context.Context, r *repository.Repository, say func(string)) (api.Verification, error) {
		return offsite.Verify(ctx, r, from.Backup, say)
	})
}
