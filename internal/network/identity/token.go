package identity

import (
	"bytes"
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

	raw := make([]byte, 0, tokenBytes)
	raw = append(raw, id...)
	raw = append(raw, t.Secret[:]...)
	raw = append(raw, t.Pin[:]...)
	sum := sha256.Sum256(raw)
	raw = append(raw, sum[:tokenSumBytes]...)
	return tokenPrefix + text32.EncodeToString(raw)
}

// ErrBadToken is wrapped by every error that ParseToken returns.
var ErrBadToken = errors.New("the token cannot be used")

// ParseToken parses the output of String, ignoring case and surrounding spaces.
func ParseToken(text string) (Token, error) {
	text = strings.ToLower(strings.TrimSpace(text))
	switch {
	case text == "":
		return Token{}, fmt.Errorf("%w: it is empty", ErrBadToken)
	case !strings.HasPrefix(text, tokenPrefix):
		return Token{}, fmt.Errorf("%w: it does not start with %q, so it is not a token or comes from another release",
			ErrBadToken, tokenPrefix)
	case len(text) < tokenChars:
		return Token{}, fmt.Errorf("%w: it is truncated (%d of %d characters); copy the whole token",
			ErrBadToken, len(text), tokenChars)
	case len(text) > tokenChars:
		return Token{}, fmt.Errorf("%w: it has %d characters too many; copy only the token",
			ErrBadToken, len(text)-tokenChars)
	}

	raw, err := text32.DecodeString(text[len(tokenPrefix):])
	if err != nil || len(raw) != tokenBytes {
		return Token{}, fmt.Errorf("%w: it contains invalid characters; copy it again", ErrBadToken)
	}

	body := raw[:tokenBytes-tokenSumBytes]
	sum := sha256.Sum256(body)
	if !bytes.Equal(raw[len(body):], sum[:tokenSumBytes]) {
		return Token{}, fmt.Errorf("%w: a character was changed; copy it again", ErrBadToken)
	}

	token := Token{ID: text32.EncodeToString(body[:tokenIDBytes])}
	copy(token.Secret[:], body[tokenIDBytes:])
	copy(token.Pin[:], body[tokenIDBytes+len(token.Secret):])

	// The checksum does not cover the unused bits of the last character.
	if token.String() != text {
		return Token{}, fmt.Errorf("%w: a character was changed; copy it again", ErrBadToken)
	}
	return token, nil
}

// Hash returns the hash of the secret, which the cluster stores.
func (t Token) Hash() []byte {
	sum := sha256.Sum256(t.Secret[:])
	return sum[:]
}
