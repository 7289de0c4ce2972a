// Package fulldisks tests nodes on real file systems that are full. It needs root. See package
// nodetest.
package fulldisks
