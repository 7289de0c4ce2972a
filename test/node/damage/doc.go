// Package damage tests how nodes find, repair and recover from damaged and lost copies. See package
// nodetest.
package damage
