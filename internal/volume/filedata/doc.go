// Package filedata reads and writes the data of files. Small files are inline, and others have
// blocks of package content, either in place or through extents that snapshots and clones share.
// Files works within a transaction, and Blocks verifies and repairs one replica.
package filedata
