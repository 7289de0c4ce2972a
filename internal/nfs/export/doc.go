// Package export implements the leader's side of exports: which clients may use which directory of
// a volume, and under which identity.
//
// An exportfs.Export is the parsed form of an administrator's configuration. A Table maps a
// client's address to the rules that travel in the log entry of each of its requests
// (exportfs.Rule), so the replicas never see the client lists. Results are cached per address, so a
// typical request costs one map lookup.
//
// Client lists may contain host names and netgroups. Table.Run resolves them in the background,
// periodically. If the name server does not respond, its last answer stays in force, even across a
// restart (Table.Remember). Only clients whose rights depend on a name that has never been resolved
// have to wait; see Table.Prepare and Table.UnresolvedRules.
package export
