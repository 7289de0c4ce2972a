package driver

import "testing"

// TestTokenOutlivesRotation replaces the keys of servers that take the token from a file.
func TestTokenOutlivesRotation(t *testing.T) {
	t.Parallel()
	f := newFixture(t, 1)
	f.holdfast("cert", "rotate")
	f.holdfast("cert", "rotate", "--finish", "--yes")
	f.awaitHealthy()

	// A new connection must also accept the certificate of the new authority.
	f.kill(0)
	f.start(0)
	f.awaitHealthy()
}
