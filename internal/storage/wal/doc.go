// Package wal stores the Raft log of one replica on disk. Entries and hard state go into fixed-size
// segments that are written sequentially and later recycled.
//
// The main path is Append. It gathers the entries' bytes without copying and writes them as one
// frame at the end of the active segment, with a single system call that also makes them durable.
// The rest of the package either makes that call cheap (segments are preallocated and recycled, so
// it overwrites blocks that the file system has already allocated) or upholds its guarantee after a
// crash (see recover.go).
//
// On ext4 and XFS the write bypasses the page cache (vfs.Direct), because a log is seldom read.
// While entries are being read from disk for a lagging follower, writes go through the page cache,
// as does a Batch that requests it.
//
// A buffered append (Batch.Buffered) only writes to the page cache. Sync makes it durable while
// further appends continue.
//
// # Packs
//
// The bulk of a large entry (Options.Bulk) goes into a pack, a file that holds only such payloads,
// back to back. The state machine links the pack instead of writing the data again, and keeps using
// it after the log has let go (Holds). The log therefore only ever appends to a pack and unlinks
// it. It starts a new pack after Open and after a failed write. A pack may end in preallocated
// space, or in payloads that no frame refers to.
//
// A pack's name is durable before a frame refers to it. A payload and its frame are written at the
// same time, so that a large entry waits for the disk only once. Recovery therefore reads the
// payloads that no later frame proves durable, and treats a frame with an incomplete one as torn.
// Damage to any other payload is found when the entry is read, and is reported as a PayloadError.
// A pack is released only after a durable frame has truncated or replaced all of its entries.
// Recovery removes the packs that no entry refers to.
//
// # Format, version 2
//
// All integers are little-endian, and all checksums are CRC-32C. The directory holds:
//
//	<seq>.seg       segments, 16 hexadecimal digits, numbered without gaps; the last may be
//	                prepared and not used yet
//	<seq>.spare     former segments awaiting reuse; their content is meaningless
//	<id>.pack       packs; the ID is random, not zero and below 1<<62
//	prepare.tmp     a segment being prepared
//
// A segment is a header page of 4096 bytes followed by contiguous frames, aligned to 8 bytes.
//
//	segment header: magic "HFastLog", version u32, checksum u32 (of the following fields),
//	seq u64, salt u64, size u64; zeros to 4096
//
// The salt is a random number that changes each time a file is reused. Frames carry it, so neither
// stale frames from an earlier use nor forged frames in a client's file data are mistaken for valid
// frames. A segment gets its name only after its header is durable.
//
//	frame header (104 bytes):
//	  0 salt u64        8 offset u64 (of this frame in the segment)
//	 16 magic u32      20 checksum u32 (of bytes 0-19 and 24-103)
//	 24 synced u64     the segment was durable up to this offset when this frame was written
//	 32 prevEnd u64    end of the frames in the previous segment; 0 in the very first segment
//	 40 term u64       48 vote u64         56 commit u64        (the hard state as of this frame)
//	 64 truncIndex u64 72 truncTerm u64    (the last entry that is no longer needed)
//	 80 first u64      index of the first entry
//	 88 count u32      of entries
//	 92 length u32     of the whole frame, a multiple of 8
//	 96 checksum u32   of the descriptors
//	100 flags u32      1: all earlier frames are void, the log restarts after truncIndex;
//	                   2: the log was closed after this frame
//	count descriptors (24 bytes): term u64, length u32, checksum u32 (of the data), type u32,
//	pages u16 (the size of the bulk, in units of 4096 bytes), zero u16
//	the entries' data, back to back, then zeros to a multiple of 8
//
// If an entry has bulk, the frame stores a reference followed by the data before and after the
// bulk. The descriptor's length and checksum describe these stored bytes.
//
//	reference (20 bytes): pack u64, offset in the pack u32, offset in the entry's data u32,
//	checksum u32 (of the whole entry's data)
//
// The entries of a frame have consecutive indexes. A frame whose first index is at or before the
// last entry replaces the entries from that index on. Every frame repeats the full state, so the
// newest frame suffices and no segment has to be kept for the state alone. Each write is padded
// with zeros to the end of its page, because whole pages need not be read before they are written.
// The next frame overwrites that padding.
//
// A reader accepts only version 2. A format change must increment the version and define how the
// older format is read.
//
// # What recovery may conclude
//
// A frame is written only after the previous frame is durable. The exceptions are the frame after
// an unsynced frame (buffered, or with only a commit index) and the parts of one large batch; the
// synced field identifies them. A bad frame at offset x is therefore considered torn, and is cut
// off, only if every valid frame header after it has synced <= x. In that case the bad frame was
// never reported as durable. Otherwise it was durable and has since been damaged. A segment is
// fully durable before the next segment gets its first frame, whose prevEnd records its length, so
// a bad frame in an older segment is always damage. Damage is reported as a CorruptError and never
// repaired here; the peers hold the other copies.
//
// Recovery has one blind spot. If data made durable by the very last sync is damaged in the crash,
// no later frame proves that it was durable, and it looks torn. Close writes a final frame, so a
// cleanly closed log has no blind spot.
//
// A frame whose write failed for lack of space may be partly or fully on disk, but was never
// reported as written. It is overwritten by the next frame, or with zeros if that frame goes to
// another segment.
//
// Cutting off a torn frame does not make the space after it reusable. Intact frames may follow the
// torn frame, and a new frame of just the right length would revive them. If recovery finds such
// frames, writing continues in a new segment.
//
// The data that recovery reads may exist only in the page cache, left by a process whose last
// fdatasync failed. Open therefore rewrites and syncs everything not known to be durable before
// exposing it.
package wal
