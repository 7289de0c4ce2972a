package identity

import "testing"

// A change to the derivation would lock out every recorded certificate.
func TestSerialsAreFrozen(t *testing.T) {
	const serial = "20010203bef19fe36a0ff93f225edfe7"
	own, other := KeyHash{1}, KeyHash{2}
	if !own.FitsSerial(serial) || other.FitsSerial(serial) {
		t.Error("the serial number does not identify its key")
	}

	if random := newSerial().Text(16); BindsKey(random) {
		t.Errorf("%s, in the form of release 1.0, is taken to bind a key", random)
	}
}
