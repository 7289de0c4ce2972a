package krb5

import (
	"bytes"
	"crypto/aes"
	"crypto/cipher"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha1"
	"crypto/sha256"
	"crypto/sha512"
	"crypto/subtle"
	"encoding/binary"
	"errors"
	"fmt"
	"hash"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/oiweiwei/gokrb5.fork/v9/crypto"
	"github.com/oiweiwei/gokrb5.fork/v9/iana/etypeID"
	"github.com/oiweiwei/gokrb5.fork/v9/iana/keyusage"
)

// enctype is an encryption type.
type enctype struct {
	name               string
	keyBytes, macBytes int
	hash               func() hash.Hash
	// macOfCiphertext is true for the types of RFC 8009. Those of RFC 3962 take the plaintext.
	macOfCiphertext bool
}

var enctypes = map[int32]*enctype{
	etypeID.AES128_CTS_HMAC_SHA1_96:    {"aes128-cts-hmac-sha1-96", 16, 12, sha1.New, false},
	etypeID.AES256_CTS_HMAC_SHA1_96:    {"aes256-cts-hmac-sha1-96", 32, 12, sha1.New, false},
	etypeID.AES128_CTS_HMAC_SHA256_128: {"aes128-cts-hmac-sha256-128", 16, 16, sha256.New, true},
	etypeID.AES256_CTS_HMAC_SHA384_192: {"aes256-cts-hmac-sha384-192", 32, 24, sha512.New384, true},
}

// Role is one of the two ends of a context.
type Role uint8

// The roles. Their values are the flag SentByAcceptor of a token.
const (
	Initiator Role = 0
	Acceptor  Role = 1
)

// The format of per-message tokens (RFC 4121 section 4.2.6).
const (
	headerBytes        = 16
	flagSealed         = 2
	flagAcceptorSubkey = 4
	micID, wrapID      = 0x0404, 0x0504

	// SealOffset is the offset of the message in a sealed token: the header and the confounder.
	SealOffset = headerBytes + aes.BlockSize
)

// ErrBadToken is returned for a per-message token that is malformed, or that the peer did not make.
var ErrBadToken = errors.New("krb5: the token or its checksum is invalid")

// Context makes and verifies per-message tokens. It does not detect replays, which RPCSEC_GSS does
// itself (RFC 2203 section 5.2.2). It is safe for concurrent use.
type Context struct {
	*enctype
	role      Role
	own, peer direction
	seq       atomic.Uint64
}

// direction holds the keys for the tokens of one sender (RFC 3961 section 5.3).
type direction struct {
	checksum, integrity mac
	cipher              cipher.Block
}

// mac is an HMAC key. Its instances are reused, because each begins with two compressions.
type mac struct{ pool sync.Pool }

func (m *mac) init(h func() hash.Hash, key []byte) {
	m.pool.New = func() any { return &macState{Hash: hmac.New(h, key)} }
}

type macState struct {
	hash.Hash
	sum [sha512.Size384]byte
}

// sum fills out with the beginning of the HMAC of first and second.
func (m *mac) sum(out, first, second []byte) {
	s := m.pool.Get().(*macState)
	s.Reset()
	s.Write(first)
	s.Write(second)
	copy(out, s.Sum(s.sum[:0]))
	m.pool.Put(s)
}

// matches reports whether want is the beginning of the HMAC of first and second.
func (m *mac) matches(want, first, second []byte) bool {
	var got [sha512.Size384]byte
	m.sum(got[:], first, second)
	return hmac.Equal(got[:len(want)], want)
}

// NewContext returns one end of a context, given the number of the encryption type, the key, and
// the sequence number of this end's first token.
func NewContext(role Role, keyType int32, key []byte, seq uint64) (*Context, error) {
	t := enctypes[keyType]
	library, err := crypto.GetEtype(keyType)
	if err != nil || t == nil || len(key) != t.keyBytes {
		return nil, fmt.Errorf("a key of %d bytes with the encryption type %d is not an AES key", len(key), keyType)
	}
	c := &Context{enctype: t, role: role}
	c.seq.Store(seq)
	derive := func(usage uint32, purpose byte) []byte {
		derived, deriveErr := library.DeriveKey(key, append(binary.BigEndian.AppendUint32(nil, usage), purpose))
		err = errors.Join(err, deriveErr)
		return derived
	}
	for sender, d := range map[Role]*direction{role: &c.own, role ^ Acceptor: &c.peer} {
		var seal, sign uint32 = keyusage.GSSAPI_INITIATOR_SEAL, keyusage.GSSAPI_INITIATOR_SIGN
		if sender == Acceptor {
			seal = keyusage.GSSAPI_ACCEPTOR_SEAL
			sign = keyusage.GSSAPI_ACCEPTOR_SIGN
		}
		d.checksum.init(t.hash, derive(sign, 0x99))
		d.integrity.init(t.hash, derive(seal, 0x55))
		block, cipherErr := aes.NewCipher(derive(seal, 0xaa))
		d.cipher, err = block, errors.Join(err, cipherErr)
	}
	if err != nil {
		return nil, fmt.Errorf("derive the keys: %w", err)
	}
	return c, nil
}

// MICBytes returns the length of a MIC token.
func (c *Context) MICBytes() int { return headerBytes + c.macBytes }

// PutMIC writes the MIC token of message to token, which must have MICBytes.
func (c *Context) PutMIC(token, message []byte) {
	binary.BigEndian.PutUint64(token, micID<<48|uint64(c.role)<<40|(1<<40-1))
	binary.BigEndian.PutUint64(token[8:], c.seq.Add(1)-1)
	c.own.checksum.sum(token[headerBytes:c.MICBytes()], message, token[:headerBytes])
}

// fromPeer reports whether a token's header has the given ID and flags, and the peer as its sender.
func (c *Context) fromPeer(token []byte, id uint16, flags byte) bool {
	const known = byte(Acceptor) | flagSealed | flagAcceptorSubkey
	return binary.BigEndian.Uint16(token) == id && token[2]&known == byte(c.role^Acceptor)|flags && token[3] == 0xff
}

// VerifyMIC returns ErrBadToken unless token is the peer's MIC of message.
func (c *Context) VerifyMIC(token, message []byte) error {
	if len(token) != c.MICBytes() || !c.fromPeer(token, micID, 0) || !c.peer.checksum.matches(token[headerBytes:], message, token[:headerBytes]) {
		return ErrBadToken
	}
	return nil
}

// SealedBytes returns the length of the sealed token for a message of n bytes.
func (c *Context) SealedBytes(n int) int { return SealOffset + n + headerBytes + c.macBytes }

var zeroIV [aes.BlockSize]byte

// Seal turns a buffer of SealedBytes, which has the message at SealOffset, into a Wrap token with
// confidentiality.
func (c *Context) Seal(token []byte) {
	end := len(token) - c.macBytes
	body := token[headerBytes:end]
	sum := token[end:]
	binary.BigEndian.PutUint64(token, wrapID<<48|uint64(c.role|flagSealed)<<40|0xff<<32)
	binary.BigEndian.PutUint64(token[8:], c.seq.Add(1)-1)
	_, _ = rand.Read(body[:aes.BlockSize]) // never fails
	copy(body[len(body)-headerBytes:], token[:headerBytes])
	if !c.macOfCiphertext {
		c.own.integrity.sum(sum, nil, body)
	}
	encryptCTS(c.own.cipher, body)
	if c.macOfCiphertext {
		c.own.integrity.sum(sum, zeroIV[:], body)
	}
}

// Unseal decrypts the peer's Wrap token in place, and returns the length of the message, which is
// then at SealOffset. It returns ErrBadToken for a token without confidentiality.
func (c *Context) Unseal(token []byte) (n int, err error) {
	if len(token) < c.SealedBytes(0) || !c.fromPeer(token, wrapID, flagSealed) {
		return 0, ErrBadToken
	}
	header := token[:headerBytes]
	rest := token[headerBytes:]
	filler, rotation := int(binary.BigEndian.Uint16(header[4:])), int(binary.BigEndian.Uint16(header[6:]))%len(rest)
	header[6], header[7] = 0, 0
	if rotation > 0 { // Windows moves the trailer to the front
		front := slices.Clone(rest[:rotation])
		copy(rest[copy(rest, rest[rotation:]):], front)
	}
	body := rest[:len(rest)-c.macBytes]
	sum := rest[len(rest)-c.macBytes:]
	if c.macOfCiphertext && !c.peer.integrity.matches(sum, zeroIV[:], body) {
		return 0, ErrBadToken
	}
	decryptCTS(c.peer.cipher, body)
	if !c.macOfCiphertext && !c.peer.integrity.matches(sum, nil, body) {
		return 0, ErrBadToken
	}
	if n = len(token) - c.SealedBytes(0) - filler; n < 0 || !bytes.Equal(body[len(body)-headerBytes:], header) {
		return 0, ErrBadToken
	}
	return n, nil
}

// splitCTS returns the blocks of b before the last one, the last of those, and the last block,
// which may be partial. b must be longer than one block.
func splitCTS(b []byte) (front, previous, last []byte) {
	n := (len(b) - 1) &^ (aes.BlockSize - 1)
	return b[:n], b[n-aes.BlockSize : n], b[n:]
}

// encryptCTS encrypts b in place, in CBC mode with ciphertext stealing (RFC 3962 section 5).
func encryptCTS(block cipher.Block, b []byte) {
	front, previous, last := splitCTS(b)
	cipher.NewCBCEncrypter(block, zeroIV[:]).CryptBlocks(front, front)
	stolen := [aes.BlockSize]byte(previous)
	subtle.XORBytes(previous, previous, last)
	block.Encrypt(previous, previous)
	copy(last, stolen[:])
}

// decryptCTS is the inverse of encryptCTS.
func decryptCTS(block cipher.Block, b []byte) {
	front, previous, last := splitCTS(b)
	block.Decrypt(previous, previous)
	for i := range last {
		previous[i], last[i] = last[i], previous[i]^last[i]
	}
	cipher.NewCBCDecrypter(block, zeroIV[:]).CryptBlocks(front, front)
}
