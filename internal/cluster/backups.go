package cluster

import (
	"fmt"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/cluster/config"
)

// CheckBackupKeyChange returns an error unless the cluster may replace the key of a repository with
// the one in newKeyFile. It accesses neither.
func CheckBackupKeyChange(s *State, where *config.Repository, newKeyFile string) error {
	if s.Version < clusterversion.BackupKeyChanges {
		return fmt.Errorf("changing a backup's key needs cluster version %d: "+
			"upgrade all nodes, and finalize the upgrade", clusterversion.BackupKeyChanges)
	}
	return where.CheckKeyChange(newKeyFile)
}
