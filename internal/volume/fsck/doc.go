// Package fsck checks that the records of a volume form a consistent file system.
package fsck
