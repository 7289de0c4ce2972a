package compat

import "strings"

// moved gives the present names of internal packages and types that a frozen surface mentions.
// Those names are not stored or sent, so they may change. Keys and values may not, and must never
// appear here. The first match wins, so a type must be listed before its package.
var moved = strings.NewReplacer(
	"internal/cluster.Event", "internal/cluster/event.Event",
	"internal/raft/replica.MemberID", "internal/raft/transport.MemberID",
	"internal/raft/replica.Voucher", "internal/raft/core.Voucher",

	"output checkCopies internal/cli.switchReport", "output dryRun internal/migrate/cutover.Report",
	"output switchCopies internal/cli.switchReport", "output run internal/migrate/cutover.Report",
	"output dryRun internal/cli.adoptResult", "output surveyAdoption internal/migrate/adopt.Result",
	"output newGroupCreate", "output newGroupAdd",
	"output newSnapshotCreate", "output newSnapshotAdd", "output newSnapshotDelete", "output newSnapshotRemove",
	"output newVolumeCreate", "output newVolumeAdd", "output newVolumeDelete", "output newVolumeRemove",
	"internal/cli.adoptResult", "internal/migrate/adopt.Result",
	"internal/cli.switchReport", "internal/migrate/cutover.Report",
	"internal/cli.cutoverStage", "internal/migrate/cutover.stage",
	"internal/cli.cutoverVolume", "internal/migrate/cutover.volumeRecord",
	"internal/cli.cutover", "internal/migrate/cutover.record",

	"internal/cli/adopt.", "internal/migrate/adopt.",
	"internal/cli/knfsd.", "internal/migrate/knfsd.",
	"internal/node/auditlog.", "internal/server/auditlog.",
	"internal/node/heal.", "internal/server/heal.",
	"internal/node/offsite.", "internal/backup/offsite.",
	"internal/node/outage.", "internal/server/outage.",
	"internal/node/placement.", "internal/server/placement.",
	"internal/node/volumeserver.", "internal/server/volumeserver.",
	"internal/volume/repository.", "internal/backup/repository.",
	"internal/volume/transfer.", "internal/volume/snapdiff.",
)
