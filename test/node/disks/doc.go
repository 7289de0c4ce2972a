// Package disks tests named disks, fast parts, moves between disks, and simulated lack of space.
// See package nodetest.
package disks
