// Package backup writes a volume to a stream while it is in use, and restores a volume from such
// streams. It serves `holdfast volume save` and `holdfast restore`, for the cases that the backup
// jobs of package repository cannot cover: a replica that has no leader to take a snapshot, and a
// restored volume that keeps the original's file handles.
//
// # Exactly one index
//
// A backup reflects exactly one log index. It contains all effects of every entry up to that index,
// and no effects of later entries. It can be taken on any replica, preferably a follower, and does
// not affect the log, the leader or the clients. Nothing is paused, frozen or copied on write. Like
// crash recovery, it relies on a property of writes: replaying them in order produces the final
// state of a block, whatever subset of them the block reflected before.
//
//   - A cursor scans the inodes in order, a page at a time, advancing only between two log entries.
//     Of the files that it has passed, the blocks that were written since the last backup are read
//     in their current state, and verified.
//   - From then on, apply reports each write to a file that is behind the cursor or newer than the
//     backup. The writes go to a spool and from there to the stream. They are inserted between two
//     pieces, never between reading a piece and writing it. A piece is read only after the
//     entries of the earlier writes have been applied completely. A write that a piece missed
//     therefore follows that piece in the stream. Writes ahead of the cursor are not reported,
//     because they will be read.
//   - Truncations and holes are not reported, because the metadata says which blocks hold data.
//   - When the cursor reaches the end, reporting stops and the metadata is captured between two
//     entries. The applied index at that point is the backup's index. The rest of the spool
//     follows, and then the metadata, which is exact.
//
// The index is thus known only at the end. The cost is one extra write to the page cache for each
// reported change, plus spool space for the amount by which the stream's consumer lags. If the
// spool exceeds Options.SpoolBytes, the backup fails and nothing else is affected. Memory use is
// bounded by a few MiB regardless of the volume's size.
//
// The caller has one obligation. After a crash, or after receiving an image from another member,
// objects are ahead of the applied index until the log has been replayed. Options.After must be an
// index that was committed after the backup was requested (a volume.EntryMark provides one). Write
// waits until the replica has applied it.
//
// # Incremental backups
//
// Every change stamps an inode with its log index, so scanning the inodes finds the changes since
// an index. The backup contains the changed blocks of files (files of up to 4 KiB as metadata) and
// all entries of changed directories. Deleted inodes are recognized by gaps in the numbers. Any
// replica can continue any chain of its volume. After a restore, log indexes continue far beyond
// those of the previous epoch, and a chain that contains entries lost with that epoch is rejected.
//
// # The stream
//
// The stream is a line that names the format, followed by records. Each record is kind u8, length
// u32, CRC-32C u32 (of kind, length and body) and body. Numbers are big-endian. The first record is
// the header (kind H, JSON; see Header). The last is the end record (kind E: index u64, time i64 in
// nanoseconds, number of pieces u64, and the SHA-256 of everything before this record and of those
// 24 bytes). The records in between are pieces, whose kind is the volume.PieceKind. A piece
// consists of the uvarints inode, offset, length and key length, followed by the key and the data.
// Holes in files are omitted.
//
// # Restore
//
// Restore applies the pieces of a full backup and its incremental backups to an empty store, and
// verifies all data against the checksums that were computed when clients wrote it. The
// result is a volume's state without clients, sessions, opens, locks or recorded replies. Clients
// see it either as a different server, so that two volumes restored from one backup can coexist, or
// as a replacement for the original volume, so that mounts keep working (volume.Epoch). The log
// index continues from a number derived from the time of the restore, because clients remember
// change attributes. The state is marked invalid until the end, so after a crash an incomplete
// restore opens as no volume and the next Restore starts over.
package backup
