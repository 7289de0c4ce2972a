// Package dataset turns exports into datasets, takes and deletes their snapshots, and does the
// background work that follows. ../DESIGN.md has the design.
package dataset
