// Package nfs4 implements NFS version 4, minor versions 0, 1 and 2 (RFC 7530, RFC 8881, RFC 7862,
// RFC 8275), on top of internal/volume. The operations are written for minor versions 1 and 2. The
// files v40*.go wrap them for minor version 0.
//
// A COMPOUND is processed in two steps. Summary.Decode walks its operations to decide whether the
// record must be logged. Program.Execute then runs them, on a read-only Tx for a read-only compound
// and inside apply for a mutating one, unless its OPEN or CLOSE can bypass the log (unlogged.go).
// Both decode with the same table (optable.go), so they cannot disagree about where an operation
// ends. Each operation has a decode function, which only reads bytes, and a run function, which
// appends its result to the reply.
//
// State that outlives a compound belongs to internal/nfs/nfs4/state (clients, sessions, slots and
// their recorded replies) and internal/nfs/locks (opens, locks, delegations). State that only the
// leader has (lease timers, connections, slot use by reads) belongs to Leader.
//
// Names may contain any bytes except NUL and '/', and need not be UTF-8. RFC 8881 section 14.4 lets
// a server reject non-UTF-8 names with NFS4ERR_INVAL. However, Linux clients send whatever the
// application gave them, NFSv3 clients of the same volume can create such names, and a file that
// cannot be opened or removed is useless. The fs_charset_cap attribute advertises this behavior.
//
// An open stateid grants at most the access that it was opened with. Permissions are checked at
// OPEN, and again at each READ and WRITE, where the file's owner always passes (checkIO). A handle
// identifies the export through which it was obtained. As with any server that exports directories
// of one file system, the export's rule is bound to the handle and not to the inode's current
// location (no_subtree_check in Linux).
package nfs4
