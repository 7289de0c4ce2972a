// Package locks holds the opens, share reservations, byte-range locks and delegations of a volume.
// It is below the NFS protocols, so a lock taken through one of them excludes the locks of all
// others. Locks are granted in Opens.Lock (NFSv4), V3.LockV3 (NLM) and Queue.grant (waiters).
//
// Table is the replicated state. It consists of these parts, each of which uses only those listed
// after it:
//
//   - V3: the locks and share reservations of NFSv3 clients, which have no open and no lease.
//   - Opens: opens, lock states and their stateids.
//   - Delegations: delegations, recalls and revoked stateids.
//   - Queue: the requests that wait for a lock, and deadlock detection.
//   - index: the files and clients, with each file's byte ranges.
//   - Budget: the memory that clients use.
//   - recordWriter: the encoding of every record.
//
// Table writes every change, key by key, into the KV that the caller passes, so that Load can
// rebuild it exactly. It is deterministic: time is passed as an argument, identifiers come from a
// counter that is part of the state, and nothing depends on map order.
//
// Table has no lock of its own. Methods that take a KV run inside apply and need the volume's lock
// exclusively. So do Load, Table.AssignProtocol, SetTime, Charge, the Take methods, and those that
// may record a limit, such as CheckOpen. The other methods only read, and need it shared. Manager
// connects a Table to a volume's transactions.
package locks
