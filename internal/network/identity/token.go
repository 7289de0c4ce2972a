package identity

import (
	"crypto/rand"
	"crypto/sha256"
	"crypto/x509"
	"errors"
	"fmt"
	"strings"
)

// Token is the credential with which a node asks to join a cluster. Any bearer can join for as long
// as the cluster accepts the token.
type Token struct {
	// ID identifies the token. It is not secret.
	ID string
	// Secret proves that its bearer was given the token. The cluster stores only its hash (see
	// Token.Hash).
	Secret [16]byte
	// Pin is the hash of the cluster's CA (see Pin), by which the bearer recognizes the cluster.
	Pin [sha256.Size]byte
}

// A token's text form is the prefix followed by the base 32 encoding of a 5-byte ID, the secret,
// the pin and a checksum. The checksum is the first 4 bytes of the SHA-256 of the preceding bytes.
const (
	tokenPrefix   = "hf1-"
	tokenIDBytes  = 5
	tokenSumBytes = 4
	tokenBytes    = tokenIDBytes + 16 + sha256.Size + tokenSumBytes
)

var tokenChars = len(tokenPrefix) + text32.EncodedLen(tokenBytes)

// NewToken generates a random token for the cluster that has the given CA.
func NewToken(ca *x509.Certificate) Token {
	t := Token{ID: randomText(tokenIDBytes), Pin: Pin(ca)}
	_, _ = rand.Read(t.Secret[:]) // never fails
	return t
}

// String returns the token as one word.
func (t Token) String() string {
	id, err := text32.DecodeString(t.ID)
	if err != nil || len(id) != tokenIDBytes {
		return "invalid token"
	}
	b := make([]byte, 0, tokenBytes)
	b = append(b, id...)
	b = append(b, t.Secret[:]...)
	b = append(b, t.Pin[:]...)
	sum := sha256.Sum256(b)
	return tokenPrefix + text32.EncodeToString(append(b, sum[:tokenSumBytes]...))
}

// ErrBadToken is wrapped by every error that ParseToken returns.
var ErrBadToken = errors.New("the token cannot be used")

// ParseToken parses the output of String, ignoring case and surrounding spaces.
func ParseToken(s string) (Token, error) {
	s = strings.ToLower(strings.TrimSpace(s))
	switch {
	case s == "":
		return Token{}, fmt.Errorf("%w: it is empty", ErrBadToken)
	case !strings.HasPrefix(s, tokenPrefix):
		return Token{}, fmt.Errorf("%w: it does not start with %q, so it is not a token or comes from another release", ErrBadToken, tokenPrefix)
	case len(s) < tokenChars:
		return Token{}, fmt.Errorf("%w: it is truncated (%d of %d characters); copy the whole token", ErrBadToken, len(s), tokenChars)
	case len(s) > tokenChars:
		return Token{}, fmt.Errorf("%w: it has %d characters too many; copy only the token", ErrBadToken, len(s)-tokenChars)
	}
	b, err := text32.DecodeString(s[len(tokenPrefix):])
	if err != nil || len(b) != tokenBytes {
		return Token{}, fmt.Errorf("%w: it contains invalid characters; copy it again", ErrBadToken)
	}
	sum := sha256.Sum256(b[:tokenBytes-tokenSumBytes])
	if [tokenSumBytes]byte(b[tokenBytes-tokenSumBytes:]) != [tokenSumBytes]byte(sum[:]) {
		return Token{}, fmt.Errorf("%w: a character was changed; copy it again", ErrBadToken)
	}
	t := Token{ID: text32.EncodeToString(b[:tokenIDBytes])}
	b = b[tokenIDBytes:]
	copy(t.Secret[:], b)
	copy(t.Pin[:], b[len(t.Secret):])
	if t.String() != s { // catches a change in the unused bits of the last character
		return Token{}, fmt.Errorf("%w: a character was changed; copy it again", ErrBadToken)
	}
	return t, nil
}

// Hash returns the hash of the secret, which the cluster stores.
func (t Token) Hash() []byte {
	sum := sha256.Sum256(t.Secret[:])
	return sum[:]
}
