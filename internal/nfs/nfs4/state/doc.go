// Package state holds the replicated client records and sessions of NFSv4.1 and 4.2 (RFC 8881),
// with the reply caches of their slots, and the client records and state-owners of NFSv4.0 (RFC
// 7530). Opens, locks and delegations are in package locks.
//
// Tables is the replicated part. It is a plain in-memory structure that writes every change, key by
// key, into the KV that the caller passes, so that Load can rebuild it exactly. It is
// deterministic: the same calls in the same order produce the same tables, identifiers, keys and
// values on every replica. Time and randomness are passed as arguments, identifiers come from
// counters that are part of the state, and nothing depends on map order.
//
// SessionTracker is the leader's volatile view of the sessions, created anew by each leader. It
// tracks slot sequence numbers, which read-only requests advance without going through the log. It
// also renews leases and tracks back channel connections.
//
// # Locking
//
// Tables has no lock of its own. Methods that take a KV run inside apply and need the volume's lock
// exclusively, as does Load. All other methods only read and need it shared. Returned byte slices
// alias the tables and are valid only while that lock is held. SessionTracker has its own mutex and
// never calls back into the caller, except for the Recorder passed to Admit.
//
// # Exactly once
//
// Only mutating compounds are recorded in the replicated slot. Apply calls BeginMutating first and
// Record last, so duplicates are detected from the tables alone. See BeginMutating for the rule and
// for why late duplicates must be refused.
package state
