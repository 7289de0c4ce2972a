// Package membership tests how nodes join, leave and agree on commands. See package nodetest.
package membership
