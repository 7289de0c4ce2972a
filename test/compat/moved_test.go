package compat

import "strings"

// moved gives the present names of internal packages and types that a frozen surface mentions.
// Those names are not stored or sent, so they may change. Keys and values may not, and must never
// appear here. The first match wins, so a type must be listed before its package.
var moved = strings.NewReplacer(
	"internal/cluster.Event", "internal/cluster/event.Event",
	"internal/raft/replica.MemberID", "internal/raft/transport.MemberID",
	"internal/raft/replica.Voucher", "internal/raft/core.Voucher",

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
