// Package snapdiff computes the changes between two snapshots, and applies such changes to a
// dataset. Rollbacks, clones, mirrors and backups all consist of them.
package snapdiff
