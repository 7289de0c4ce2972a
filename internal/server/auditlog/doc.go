// Package auditlog keeps the audit log of a volume on one node, and searches those of all nodes.
//
// Apply stores the records of an entry in the replica's metadata, atomically with its changes, and
// gives them numbers that are the same on all replicas. A change that was acknowledged therefore
// has a record on a majority of the nodes, whichever of them dies. Each node's Writer moves the
// records to its files, and drops them from the metadata once the files are synced.
//
// What does not go through the Raft log, such as most refusals and opens, is collected by the
// leader (Collector), and logged once a second together with the cluster's events. A new leader
// marks that the latest of those may have been lost.
//
// A client can use a file without opening it. Every read and write therefore implies an open, which
// the Collector drops if it has recently seen one of that user and file.
//
// A node that lacks records, because it was rebuilt or could not write them, has a line for the gap
// in their place, until it has fetched them from the other copies (Writer.Fetch). A search merges
// the nodes' logs by number, and reports what none of them has.
//
// The suspect chooses how many records there are, and what is in them. Hence:
//
//   - A line has a fixed limit (encode), and so has every batch, queue and result.
//   - A client that causes records faster than they are logged or written must wait (ShouldDelay).
//   - A full log deletes the records of the users that have filled it (prune.go, shares.go), and
//     reports it if they were young. Refusing requests instead would let one user stop the volume.
package auditlog
