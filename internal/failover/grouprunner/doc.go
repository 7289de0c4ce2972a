// Package grouprunner runs failover groups on a machine. As root, it starts each group's resources
// in order, monitors them, and stops them in reverse order. Package failover decides which groups
// may run, and until when.
package grouprunner
