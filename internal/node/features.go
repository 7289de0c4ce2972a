package node

import (
	"holdfast/internal/admin/workflow"
	"holdfast/internal/backup/offsite"
	"holdfast/internal/migrate/copier"
	"holdfast/internal/node/backupstorage"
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
		offsite.Plugin{Host: n.offsite, Storage: n.newBackupStorage(), Run: volumeHost{node: n}.Run},
	}
}

func (n *Node) newBackupStorage() *backupstorage.Storage {
	return backupstorage.New(backupstorage.Config{
		Name:         n.id.Name,
		SegmentBytes: int64(n.local.LogSegment),
		Cluster:      n.cluster,
		Commands:     n.commands,
		Volumes:      workflow.Volumes{Env: n.workflowEnv(), Checker: n.checker, FullStatus: fullStatusOf(n)},
		Disks:        n.disks,
		GroupVolumes: n.groupVolumes,
		Replicas:     n.replicas,
		Clock:        n.platform,
		Log:          n.log,
	})
}

func (n *Node) newJobReadiness() *offsite.Readiness {
	return &offsite.Readiness{
		Host:    n.offsite,
		Node:    n.id.Node,
		State:   n.state,
		Changes: n.cluster.Changes,
		Status:  n.clusterStatus,
	}
}
