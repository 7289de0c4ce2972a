// Package nfs3 implements the NFS version 3 protocol (RFC 1813). It decodes a call, runs it against
// a volume and encodes the reply.
//
// The main path is Program.Execute, which looks the call up in the duplicate-request cache
// (drc.go), runs the procedure (one file per family of procedures) and records the reply.
// Procedures that change nothing run on a read-only Tx and never touch the cache.
//
// Locking: procedures run under the volume's lock, which mutating procedures hold exclusively. The
// duplicate-request cache is the only state. Only applied entries change it. A call uses it before
// and after its procedure, never across file I/O. The leader also reads it in Volume.View.
//
// Determinism: a reply depends only on the Tx and the Request, so every replica computes the same
// bytes.
package nfs3
