// Package volume is the replicated state machine: a file system, and the store for the protocol
// state above it. Its commands are NFS requests (entries of the Raft log), but it does not depend
// on Raft.
//
// # Parts
//
// This package has the log entries, the programs that execute them, checkpoints and full copies.
// The file system is in these packages, each of which imports only those below it:
//
//	fsck, locate   consistency checks; the paths of inodes
//	snapdiff       changes between snapshots: rollbacks, clones, mirrors
//	dataset        exports, snapshots and background work
//	namespace      names, attributes and permissions (Tx.Tree)
//	filedata       reads, writes and extents (Tx.Files); repair (Volume.Blocks)
//	txn            the changes of one entry, with versions and space accounting
//	schema         the records and their encodings
//	content, acl   the checksums and places of blocks; ACLs
//
// # Applying an entry
//
// Apply has two stages, which a replica runs side by side. Execute takes the volume's lock for a
// batch of entries, and has a Program run each call on a Tx. The Tx collects changes in memory,
// where its own reads see them. They are then staged in the store atomically, together with the
// applied index, and become visible to readers. Finish writes the file data without the lock, and
// only then may the reply be sent. A reader that needs such data sooner takes it from the entry
// (txn/backlog.go). A reader that meets newer data than its records notices by the checksum, and
// reads again.
//
// # Crashes
//
// The store loses unsynced changes: the metadata reverts to some earlier applied index, and the
// objects keep an arbitrary subset of the later writes. The log repairs both. Redo replays the
// entries between the last checkpoint and the metadata's index, whose object operations are
// recorded as "effects". Apply then executes the entries after that index. content/DESIGN.md shows
// that this converges.
//
// # Damaged and missing data
//
// A read that meets a bad block returns a filedata.BlockError. The owner obtains the block from
// another replica (Supply, Take, Settle). It does the same for the blocks that are missing after an
// Image was installed, and for those that Scrub finds.
//
// # Datasets
//
// Each export is a dataset with its own usage, quotas and snapshots. DESIGN.md explains how
// snapshots and clones share records and blocks, and how Volume.Send and a snapdiff.Batch move them
// between volumes.
//
// # Determinism
//
// Apply must depend only on the entry and the state. It must not depend on time, randomness, map
// order, or the contents of an object, which may be damaged, missing or ahead of the log. Growth is
// rejected based on the entry's Room and the volume's replicated limit, never on the local
// disk. A disk that fails or fills up stops the replica.
//
// # Timestamps
//
// Reads are not logged, so the leader collects their access times and proposes them in batches
// (Volume.TakeAtimes).
package volume
