//go:build invariants

package invariants

// Enabled is true if the program was built with the tag "invariants".
const Enabled = true
