// Package txn reads a volume's records, and commits the changes of a log entry in one batch. A Base
// is the published state, and a Tx lays changes over it.
//
// Inodes, Dirents, Datasets, Space and Jobs share this package because they depend on each other:
// changing an inode keeps its old version if a snapshot of its dataset sees it, which takes space,
// and the space is counted by dataset. Callers get these effects without asking for them.
package txn
