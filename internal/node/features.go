package node

import (
	"holdfast/internal/backup/offsite"
	"holdfast/internal/migrate/copier"
	"holdfast/internal/server/auditlog"
	"holdfast/internal/server/datasetadmin"
	"holdfast/internal/server/feature"
)

// listFeatures returns the features of every volume, in the order in which its server calls them.
func (n *Node) listFeatures() []feature.Plugin {
	return []feature.Plugin{
		datasetadmin.Plugin{},
		auditlog.Plugin{},
		copier.Plugin{}, // it adds to the summary that datasetadmin puts in the status
		offsite.Plugin{Host: n.offsite, Storage: &backupStorage{node: n}},
	}
}
