// Package repository keeps the backups of one job in a bucket. It stores the changes that
// snapdiff.Send yields, and yields any backup again as changes that start from nothing.
//
// # Objects
//
//	format, -b            the format's version, the owner, and a check of the key; plain JSON
//	sessions/S            an empty object by which the writer S claims the repository
//	catalogs/S-N-a, -b    two copies of the list of backups, and an unfinished one's progress
//	manifests/S-N, -b     one backup: the tables of each export, and the Source
//	packs/S-N             about 16 MiB of frames, which hold either file data or a table
//
// Everything but file data has a spare copy, whose name ends in -b, so that one damaged object
// costs at most the data in it. If both catalogs are lost, the manifests replace them.
//
// Only the format is ever replaced, to repair it or to change the owner or the key. Everything but
// the first two kinds consists of frames: a length (u32, big-endian) and a Zstandard frame that is
// either sealed with XChaCha20-Poly1305 or followed by a SHA-256. Both cover the object's name and
// the frame's offset, so frames cannot be swapped.
//
// # Keys
//
// Frames are sealed with a data key that is derived from the key file, so a new key file means a
// new data key. The format keeps the former data keys, sealed with the current one. Nothing leads
// from an old key to a newer one, not even in the old versions that a bucket may keep.
//
// A job's configuration and its repository cannot change at the same instant. A new key is
// therefore first offered, after which both keys open the repository. The first writer that has the
// new key confirms it, and only then seals frames with it. Overlapping changes each add an offer,
// and the first confirmation ends them all.
//
// A reader tries the keys in turn. Recording which sessions used which key would save little, and
// a deposed writer could overwrite that record with an older one. As it is, the format holds
// nothing that repeating the change with the same key files would not bring back.
//
// # Tables
//
// An export is a stack of sorted tables, as in a log-structured merge tree. Their records are
// inodes, directory entries, and extents that point into packs, and newer records hide older ones.
// A backup shares the tables of its predecessor and adds one with the changes, so any backup can be
// deleted without touching the others. Tables of similar size are merged, which keeps the stack
// logarithmic. When much of the data is hidden, the whole stack is merged, and the rest of the
// mostly dead packs is copied. A pack is deleted when no table of any backup refers to it.
//
// A full backup gets its files in the order of their IDs. Its tables then do not overlap, and are
// joined by a new index alone.
//
// Memory holds a bounded number of records, the tables' indexes (one entry per 64 KiB of records),
// and one entry per pack.
//
// # Writers
//
// A leader that was deposed may still be writing, and no clock is trusted. Each writer therefore
// first claims a session number above all that it sees, and then reads the last catalog. After it
// has written a catalog, it lists the sessions, and stops if there is a later one. Otherwise every
// later writer will start from this catalog or a successor, and it is safe to delete the objects of
// this and earlier sessions that the catalog does not refer to. Catalogs are ordered by session, so
// one that a former writer adds late is ignored, or else is read before anything was deleted.
package repository
