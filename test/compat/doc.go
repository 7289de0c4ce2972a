// Package compat holds this build to the formats of earlier releases.
//
// Each directory in testdata was written by one release, with `./dev freeze`, and never changes:
//
//	surface.txt   keys of all JSON, operations, commands, metrics, codes and peer messages
//	logs.gob.zst  logs of volumes and clusters, with the outcome of each entry
//	cluster.zip   the data directories of a cluster that has lost power, and a backup
//
// A failure here means that the change would break an upgrade, the way back, or a user's script.
// Gate it on a new cluster version (package clusterversion), or keep the old form beside the new.
// The one exception is surface.txt, which names Go types and functions: after renaming one, rename
// it there too.
package compat
