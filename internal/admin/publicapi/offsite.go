package publicapi

import (
	"context"

	"holdfast/client/api"
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/admin/workflow"
	"holdfast/internal/cluster"
)

// Offsite runs the operations of a volume's backup jobs and mirrors on its leader.
type Offsite interface {
	workflow.Repositories
	Backups(ctx context.Context, volume string, o api.BackupListOptions) ([]api.Backup, error)
	RunBackup(ctx context.Context, volume string, q api.BackupRequest) (api.Backup, error)
	VerifyBackup(ctx context.Context, volume string, q api.BackupSource) (api.Verification, error)
	RestoreBackup(ctx context.Context, volume string, q api.BackupRestoreRequest) (api.RestoredBackup, error)
	Mirror(ctx context.Context, volume string, q api.MirrorRequest) (api.MirrorResult, error)
}

// bind is like a method value, but allows o to be nil, as it is when only the table is needed.
func bind[Q, T any](o Offsite, f func(Offsite, context.Context, string, Q) (T, error)) func(context.Context, string, Q) (T, error) {
	return func(ctx context.Context, volume string, q Q) (T, error) { return f(o, ctx, volume, q) }
}

func offsiteRoutes(o Offsite) []apiserver.Route {
	return []apiserver.Route{
		costly(apiserver.HandleNamed("GET /v1/volumes/{volume}/backups", cluster.RightRead, bind(o, Offsite.Backups))).
			Doc("Backups", "Lists the backups of a job, oldest first."),
		apiserver.HandleNamed("POST /v1/volumes/{volume}/backups", cluster.RightChange, bind(o, Offsite.RunBackup)).
			Doc("RunBackup", "Makes a backup now, and waits until it is complete."),
		apiserver.HandleNamed("POST /v1/volumes/{volume}/backups/verify", cluster.RightData, bind(o, Offsite.VerifyBackup)).
			Doc("VerifyBackup", "Reads and checks a repository, or one backup in it. The result lists any damage."),
		apiserver.HandleNamed("POST /v1/volumes/{volume}/backups/restore", cluster.RightData, bind(o, Offsite.RestoreBackup)).
			Doc("RestoreBackup", "Restores exports, a directory or a file from a backup, without replacing any file. The result lists what damage has cost."),
		apiserver.HandleNamed("POST /v1/volumes/{volume}/mirror", cluster.RightChange, bind(o, Offsite.Mirror)).
			Doc("Mirror", "Sends a mirror's changes now, or makes this side writable or read-only."),
	}
}
