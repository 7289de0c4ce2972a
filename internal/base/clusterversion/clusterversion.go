// Package clusterversion defines the versions at which a cluster can run.
//
// Every log entry is applied under a cluster version. The version is replicated, and rises only
// when all nodes support the next one, so replicas of two releases compute the same state during a
// rolling upgrade.
//
// Until the first release, a format may change without a migration. Raise Oldest for such a change,
// so that older data directories and nodes are refused. Backups must stay restorable.
//
// After the first release, a change to the result of an entry or to a stored format needs a new
// version: raise Newest, name the change in a constant here, gate the code on it
// (`if tx.Version() >= clusterversion.YourChange`), and test the entries under both versions.
package clusterversion

const (
	// Oldest is the oldest version that this program supports, and that of a new volume.
	Oldest = 16
	// Newest is the newest version that this program supports.
	Newest = Oldest
)
