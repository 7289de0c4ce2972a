// Package formation tests the commands that form a cluster and change its addresses and timing. See
// package clitest.
package formation
