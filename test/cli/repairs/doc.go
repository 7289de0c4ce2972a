// Package repairs tests that the advice of alerts works, and the commands for drills and repairs.
// See package clitest.
package repairs
