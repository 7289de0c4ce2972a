// Package backups tests backup jobs, restores and mirrors, and the secrets that they need. See
// package nodetest.
package backups
