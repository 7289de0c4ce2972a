// Package tenants tests the commands for audit logs, rate limits, locked snapshots and secrets. See
// package clitest.
package tenants
