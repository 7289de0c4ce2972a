// Package data tests the commands that adopt, switch, snapshot and restore files. See package
// clitest.
package data
