package identity

import (
	"bytes"
	"crypto"
	"crypto/rand"
	"crypto/sha256"
	"crypto/x509"
	"encoding/hex"
	"fmt"
	"math/big"
	"slices"
)

// The cluster records certificates by their serial numbers. The disk of any former data node has
// both those records and the authority's key, so it could sign a recorded number again for another
// key. A serial number therefore contains a hash of the certificate's public key:
//
//	3 bits   001
//	29 bits  a random salt, which keeps the numbers of one key distinct
//	96 bits  the start of SHA-256(the 4 bytes above, SHA-256(public key))
//
// Release 1.0 issued random numbers that start with the bits 01, and binds none to a key. It stores
// the new numbers like any others. A separate fingerprint in the cluster state would have had to
// wait until the upgrade is finalized.
const (
	serialBytes     = 16
	serialSaltBytes = 4

	serialMarkMask = 0b1110_0000
	serialMark     = 0b0010_0000
)

// KeyHash is the SHA-256 of a public key in PKIX form.
type KeyHash [sha256.Size]byte

// newBoundSerial generates a serial number that is bound to a key.
func newBoundSerial(key crypto.PublicKey) (*big.Int, error) {
	der, err := x509.MarshalPKIXPublicKey(key)
	if err != nil {
		return nil, fmt.Errorf("encode the public key: %w", err)
	}

	salt := make([]byte, serialSaltBytes)
	_, _ = rand.Read(salt) // never fails

	// The leading bits tell BindsKey that this number is bound.
	salt[0] = salt[0]&^serialMarkMask | serialMark

	serial := boundSerial(salt, sha256.Sum256(der))
	return new(big.Int).SetBytes(serial), nil
}

// boundSerial returns the serial number that has the given salt and is bound to key.
func boundSerial(salt []byte, key KeyHash) []byte {
	sum := sha256.Sum256(slices.Concat(salt, key[:]))
	return slices.Concat(salt, sum[:serialBytes-serialSaltBytes])
}

// SerialForRequest returns a new serial number that is bound to the key of a certificate request.
func SerialForRequest(requestPEM []byte) (string, error) {
	request, err := parseRequest(requestPEM)
	if err != nil {
		return "", err
	}

	serial, err := newBoundSerial(request.PublicKey)
	if err != nil {
		return "", err
	}
	return serial.Text(16), nil
}

// BindsKey reports whether a serial number, in hexadecimal, is bound to a key.
func BindsKey(serial string) bool {
	raw, err := hex.DecodeString(serial)
	return err == nil && len(raw) == serialBytes && raw[0]&serialMarkMask == serialMark
}

// FitsSerial reports whether a serial number is bound to this key, or to none. Release 1.0 issued
// numbers that are bound to none.
func (k KeyHash) FitsSerial(serial string) bool {
	if !BindsKey(serial) {
		return true
	}

	raw, _ := hex.DecodeString(serial) // BindsKey has checked it
	return bytes.Equal(raw, boundSerial(raw[:serialSaltBytes], k))
}
