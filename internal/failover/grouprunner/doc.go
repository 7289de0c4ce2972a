// Package grouprunner does on a machine what a failover group needs: as root it starts the group's
// resources in their order, looks after them, and stops them in the reverse one. What may run, and
// until when, package failover decides.
package grouprunner
