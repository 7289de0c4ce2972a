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
	etypeID.AES128_CTS_HMAC_SHA1_96: {name: "aes128-cts-hmac-sha1-96", keyBytes: 16, macBytes: 12, hash: sha1.New},
	etypeID.AES256_CTS_HMAC_SHA1_96: {name: "aes256-cts-hmac-sha1-96", keyBytes: 32, macBytes: 12, hash: sha1.New},
	etypeID.AES128_CTS_HMAC_SHA256_128: {
		name:            "aes128-cts-hmac-sha256-128",
		keyBytes:        16,
		macBytes:        16,
		hash:            sha256.New,
		macOfCiphertext: true,
	},
	etypeID.AES256_CTS_HMAC_SHA384_192: {
		name:            "aes256-cts-hmac-sha384-192",
		keyBytes:        32,
		macBytes:        24,
		hash:            sha512.New384,
		macOfCiphertext: true,
	},
}

// Role is one of the two ends of a context.
type Role uint8

// The roles. Their values are the flag SentByAcceptor of a token.
const (
	Initiator Role = 0
	Acceptor  Role = 1
)

// opposite returns the role of the other end.
func (r Role) opposite() Role { return r ^ Acceptor }

// The last byte of the constant from which a key is derived (RFC 3961 section 5.3).
const (
	purposeChecksum   = 0x99
	purposeIntegrity  = 0x55
	purposeEncryption = 0xaa
)

// The format of per-message tokens (RFC 4121 section 4.2.6).
const (
	headerBytes        = 16
	flagSealed         = 2
	flagAcceptorSubkey = 4
	micID              = 0x0404
	wrapID             = 0x0504
	fillerByte         = 0xff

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

// mac is an HMAC key. Its hash states are pooled, because setting one up hashes two blocks.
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
	state := m.pool.Get().(*macState)
	state.Reset()
	_, _ = state.Write(first) // a hash never fails
	_, _ = state.Write(second)
	copy(out, state.Sum(state.sum[:0]))
	m.pool.Put(state)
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
	encType := enctypes[keyType]
	library, err := crypto.GetEtype(keyType)
	if err != nil || encType == nil || len(key) != encType.keyBytes {
		return nil, fmt.Errorf("a key of %d bytes with the encryption type %d is not an AES key", len(key), keyType)
	}

	context := &Context{enctype: encType, role: role}
	context.seq.Store(seq)

	// The errors of all derivations are collected in err.
	derive := func(usage uint32, purpose byte) []byte {
		derived, deriveErr := library.DeriveKey(key, append(binary.BigEndian.AppendUint32(nil, usage), purpose))
		err = errors.Join(err, deriveErr)
		return derived
	}

	bySender := map[Role]*direction{role: &context.own, role.opposite(): &context.peer}
	for sender, keys := range bySender {
		var seal, sign uint32 = keyusage.GSSAPI_INITIATOR_SEAL, keyusage.GSSAPI_INITIATOR_SIGN
		if sender == Acceptor {
			seal = keyusage.GSSAPI_ACCEPTOR_SEAL
			sign = keyusage.GSSAPI_ACCEPTOR_SIGN
		}

		keys.checksum.init(encType.hash, derive(sign, purposeChecksum))
		keys.integrity.init(encType.hash, derive(seal, purposeIntegrity))
		block, cipherErr := aes.NewCipher(derive(seal, purposeEncryption))
		keys.cipher = block
		err = errors.Join(err, cipherErr)
	}
	if err != nil {
		return nil, fmt.Errorf("derive the keys: %w", err)
	}
	return context, nil
}

// MICBytes returns the length of a MIC token.
func (c *Context) MICBytes() int { return headerBytes + c.macBytes }

// PutMIC writes the checksum (MIC token) of message to token, whose length must be MICBytes.
func (c *Context) PutMIC(token, message []byte) {
	const fourFillers = 0xffffffff
	c.putHeader(token, micID, 0 /* flags */, fourFillers)
	c.own.checksum.sum(token[headerBytes:c.MICBytes()], message, token[:headerBytes])
}

// putHeader writes the header of this end's next token (RFC 4121 section 4.2.6). extra is four more
// filler bytes in a MIC token, and the counts of filler and of rotation in a Wrap token.
func (c *Context) putHeader(token []byte, id uint16, flags byte, extra uint32) {
	binary.BigEndian.PutUint16(token, id)
	token[2] = byte(c.role) | flags
	token[3] = fillerByte
	binary.BigEndian.PutUint32(token[4:], extra)

	seq := c.seq.Add(1) - 1
	binary.BigEndian.PutUint64(token[8:], seq)
}

// fromPeer reports whether a token's header has the given ID and flags, and the peer as its sender.
func (c *Context) fromPeer(token []byte, id uint16, flags byte) bool {
	const knownFlags = byte(Acceptor) | flagSealed | flagAcceptorSubkey
	wantFlags := byte(c.role.opposite()) | flags
	return binary.BigEndian.Uint16(token) == id && token[2]&knownFlags == wantFlags && token[3] == fillerByte
}

// VerifyMIC returns ErrBadToken unless token is the peer's MIC of message.
func (c *Context) VerifyMIC(token, message []byte) error {
	if len(token) != c.MICBytes() || !c.fromPeer(token, micID, 0 /* flags */) {
		return ErrBadToken
	}
	if !c.peer.checksum.matches(token[headerBytes:], message, token[:headerBytes]) {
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
	c.putHeader(token, wrapID, flagSealed, 0 /* extra */)

	// The body consists of a random confounder, the message and a copy of the header.
	_, _ = rand.Read(body[:aes.BlockSize]) // never fails
	copy(body[len(body)-headerBytes:], token[:headerBytes])

	// RFC 3962 takes the checksum of the plaintext, and RFC 8009 that of the IV and the ciphertext.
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
func (c *Context) Unseal(token []byte) (messageBytes int, err error) {
	if len(token) < c.SealedBytes(0) || !c.fromPeer(token, wrapID, flagSealed) {
		return 0, ErrBadToken
	}

	header := token[:headerBytes]
	rest := token[headerBytes:]
	filler := int(binary.BigEndian.Uint16(header[4:]))
	rotation := int(binary.BigEndian.Uint16(header[6:])) % len(rest)

	// Windows rotates the trailer to the front. Undo that, in the header too, whose encrypted copy
	// always has a rotation of 0.
	binary.BigEndian.PutUint16(header[6:], 0)
	if rotation > 0 {
		front := slices.Clone(rest[:rotation])
		moved := copy(rest, rest[rotation:])
		copy(rest[moved:], front)
	}

	// RFC 3962 takes the checksum of the plaintext, and RFC 8009 that of the IV and the ciphertext.
	body := rest[:len(rest)-c.macBytes]
	sum := rest[len(rest)-c.macBytes:]
	if c.macOfCiphertext && !c.peer.integrity.matches(sum, zeroIV[:], body) {
		return 0, ErrBadToken
	}
	decryptCTS(c.peer.cipher, body)
	if !c.macOfCiphertext && !c.peer.integrity.matches(sum, nil, body) {
		return 0, ErrBadToken
	}

	// The checksum does not cover the header, so it is compared with its encrypted copy.
	messageBytes = len(token) - c.SealedBytes(0) - filler
	if messageBytes < 0 || !bytes.Equal(body[len(body)-headerBytes:], header) {
		return 0, ErrBadToken
	}
	return messageBytes, nil
}

// splitCTS splits b for ciphertext stealing. last is its last block, which may be partial. front is
// everything before that, and previous is the last block of front. b must be longer than one block.
func splitCTS(b []byte) (front, previous, last []byte) {
	lastStart := (len(b) - 1) / aes.BlockSize * aes.BlockSize
	return b[:lastStart], b[lastStart-aes.BlockSize : lastStart], b[lastStart:]
}

// encryptCTS encrypts b in place, in CBC mode with ciphertext stealing (RFC 3962 section 5).
func encryptCTS(block cipher.Block, b []byte) {
	front, previous, last := splitCTS(b)
	cipher.NewCBCEncrypter(block, zeroIV[:]).CryptBlocks(front, front)

	// The last two blocks of the ciphertext change places, and the one that ends up last is cut to
	// the length of the last block of the plaintext.
	stolen := [aes.BlockSize]byte(previous)
	subtle.XORBytes(previous, previous, last)
	block.Encrypt(previous, previous)
	copy(last, stolen[:])
}

// decryptCTS is the inverse of encryptCTS.
func decryptCTS(block cipher.Block, b []byte) {
	front, previous, last := splitCTS(b)

	// Decrypting previous yields the last plaintext XOR the ciphertext block that was cut. The
	// start of that block is in last, and is put back, which leaves ordinary CBC for the rest.
	block.Decrypt(previous, previous)
	for i := range last {
		stolen := last[i]
		last[i] ^= previous[i]
		previous[i] = stolen
	}

	cipher.NewCBCDecrypter(block, zeroIV[:]).CryptBlocks(front, front)
}
