// Package transitions interrupts each transition of a replica at each of its steps, with whole
// nodes in virtual time.
package transitions
