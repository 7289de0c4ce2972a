package krb5

import (
	"bytes"
	"crypto/sha256"
	"encoding/asn1"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/oiweiwei/gokrb5.fork/v9/iana/flags"
	"github.com/oiweiwei/gokrb5.fork/v9/messages"
	"github.com/oiweiwei/gokrb5.fork/v9/types"
)

// MaxSkew is the largest difference between the clocks of a client and the acceptor. It is the
// default of MIT Kerberos and of Active Directory.
const MaxSkew = 5 * time.Minute

// MaxPrincipalBytes limits the name of a client, which every log entry of the client carries.
const MaxPrincipalBytes = 512

// The kinds of error that Establish returns.
var (
	ErrDefective = errors.New("the Kerberos token is invalid")
	ErrNoKey     = errors.New("the keytab has no key for the ticket")
	ErrExpired   = errors.New("the Kerberos ticket has expired")
)

// SkewError means that the clocks differ by more than MaxSkew.
type SkewError struct {
	Ahead time.Duration // how far the client's clock is ahead
}

func (e *SkewError) Error() string {
	return fmt.Sprintf("the clocks of this node and of the client or its KDC differ by %v, and Kerberos allows %v",
		e.Ahead.Abs().Round(time.Second), MaxSkew)
}

// OID is the DER encoding of the mechanism's object identifier, 1.2.840.113554.1.2.2.
const OID = "\x06\x09\x2a\x86\x48\x86\xf7\x12\x01\x02\x02"

// What precedes the message in a context establishment token (RFC 4121 section 4.1).
const (
	requestPrefix = OID + "\x01\x00"
	replyPrefix   = OID + "\x02\x00"
)

// Session is an established security context.
type Session struct {
	*Context
	// Client is the client's principal, as in alice@EXAMPLE.COM. The characters /, @ and \ within a
	// component or the realm are escaped with a backslash.
	Client string
	// Realm is the realm of the acceptor.
	Realm string
	// Key identifies the key of the keytab with which the ticket was encrypted.
	Key KeyID
	// Expires is the end of the ticket, plus MaxSkew.
	Expires time.Time
	// Ahead is how far the client's clock was ahead.
	Ahead time.Duration
	// Authenticator is a digest that only a replay of the same token has in common.
	Authenticator [sha256.Size]byte
	// Reply is the token for the client. It is empty unless the client asked for mutual
	// authentication: Linux does not, and fails if it gets one.
	Reply []byte
}

// Establish verifies a client's first token (RFC 4120 section 3.2.3). An error is a *SkewError, or
// wraps ErrDefective, ErrNoKey or ErrExpired.
func (k *Keytab) Establish(token []byte, now time.Time) (*Session, error) {
	// The request is wrapped in the ASN.1 tag [APPLICATION 0] (RFC 2743 section 3.1).
	var outer asn1.RawValue
	_, err := asn1.Unmarshal(token, &outer)
	message, ok := bytes.CutPrefix(outer.Bytes, []byte(requestPrefix))
	framed := err == nil && outer.Class == asn1.ClassApplication && outer.Tag == 0
	if !framed || !ok {
		return nil, fmt.Errorf("%w: it is not a Kerberos 5 request", ErrDefective)
	}

	var req messages.APReq
	err = guarded(func() error { return req.Unmarshal(message) })
	if err != nil {
		return nil, fmt.Errorf("%w: its request cannot be decoded", ErrDefective)
	}
	serviceKey, err := k.decrypt(&req)
	if err != nil {
		return nil, err
	}

	ticket := &req.Ticket.DecryptedEncPart
	auth := &req.Authenticator
	session := &Session{
		Client:        principalName(ticket.CName, ticket.CRealm),
		Realm:         req.Ticket.Realm,
		Key:           serviceKey,
		Expires:       ticket.EndTime.Add(MaxSkew),
		Ahead:         auth.CTime.Sub(now),
		Authenticator: sha256.Sum256(req.EncryptedAuthenticator.Cipher),
	}

	switch {
	case len(session.Client) > MaxPrincipalBytes:
		return nil, fmt.Errorf("%w: its principal has more than %d bytes", ErrDefective, MaxPrincipalBytes)
	case principalName(auth.CName, auth.CRealm) != session.Client:
		return nil, fmt.Errorf("%w: the authenticator is not that of %s", ErrDefective, session.Client)
	case session.Ahead.Abs() > MaxSkew:
		return nil, &SkewError{Ahead: session.Ahead}
	case ticket.StartTime.Sub(now) > MaxSkew:
		return nil, &SkewError{Ahead: ticket.StartTime.Sub(now)}
	case now.After(session.Expires):
		return nil, fmt.Errorf("%w: that of %s ended at %s",
			ErrExpired, session.Client, ticket.EndTime.UTC().Format(time.RFC3339))
	case ticket.Flags.At(flags.Invalid) != 0:
		return nil, fmt.Errorf("%w: the ticket of %s has not been validated", ErrDefective, session.Client)
	case len(ticket.Transited.Contents) > 0 && ticket.Flags.At(flags.TransitedPolicyChecked) == 0:
		return nil, fmt.Errorf("%w: the KDC has not checked the realms that vouch for %s", ErrDefective, session.Client)
	}

	// A subkey that the client has chosen replaces the ticket's key (RFC 4121 section 2).
	key := ticket.Key
	if len(auth.SubKey.KeyValue) > 0 {
		key = auth.SubKey
	}
	// This end starts with the client's sequence number, because without mutual authentication
	// there is no reply in which to announce a different one.
	seq := uint32(auth.SeqNumber)
	session.Context, err = NewContext(Acceptor, key.KeyType, key.KeyValue, uint64(seq))
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrDefective, err)
	}

	if req.APOptions.At(flags.APOptionMutualRequired) != 0 {
		session.Reply, err = reply(&req, seq)
		if err != nil {
			return nil, fmt.Errorf("%w: %w", ErrDefective, err)
		}
	}
	return session, nil
}

// decrypt decrypts the ticket and the authenticator of a request, and returns the key that fits.
func (k *Keytab) decrypt(req *messages.APReq) (KeyID, error) {
	ticket := &req.Ticket
	for _, key := range k.candidates(ticket.SName.NameString, ticket.Realm, ticket.EncPart.EType) {
		err := guarded(func() error { return ticket.Decrypt(key) })
		if err != nil {
			continue
		}

		sessionKey := ticket.DecryptedEncPart.Key
		if _, ok := enctypes[sessionKey.KeyType]; !ok {
			return KeyID{}, fmt.Errorf("%w: its session key has the encryption type %d, which is not AES",
				ErrDefective, sessionKey.KeyType)
		}
		err = guarded(func() error { return req.DecryptAuthenticator(sessionKey) })
		if err != nil {
			return KeyID{}, fmt.Errorf("%w: its authenticator cannot be decrypted", ErrDefective)
		}
		return idOf(key), nil
	}

	// No key fits, so the error describes the one that is needed.
	enctype := fmt.Sprint("encryption type ", ticket.EncPart.EType)
	if known, ok := enctypes[ticket.EncPart.EType]; ok {
		enctype = known.name
	}
	return KeyID{}, fmt.Errorf("%w, which is for %.200s, version %d, %s",
		ErrNoKey, principalName(ticket.SName, ticket.Realm), ticket.EncPart.KVNO, enctype)
}

var escaper = strings.NewReplacer(`\`, `\\`, "/", `\/`, "@", `\@`)

// principalName formats a principal as described for Session.Client.
func principalName(name types.PrincipalName, realm string) string {
	parts := make([]string, len(name.NameString))
	for i, part := range name.NameString {
		parts[i] = escaper.Replace(part)
	}
	return strings.Join(parts, "/") + "@" + escaper.Replace(realm)
}

// reply returns the token with the KRB_AP_REP (RFC 4120 section 5.5.2). seq is the sequence number
// of the acceptor's first per-message token.
func reply(req *messages.APReq, seq uint32) ([]byte, error) {
	auth := &req.Authenticator
	part := messages.EncAPRepPart{CTime: auth.CTime.UTC(), Cusec: auth.Cusec, SequenceNumber: int64(seq)}
	rep, err := messages.NewAPRep(req.Ticket.DecryptedEncPart.Key, part)
	if err != nil {
		return nil, fmt.Errorf("encrypt the reply: %w", err)
	}

	message, err := rep.Marshal()
	if err != nil {
		return nil, fmt.Errorf("encode the reply: %w", err)
	}
	body := append([]byte(replyPrefix), message...)
	return asn1.Marshal(asn1.RawValue{Class: asn1.ClassApplication, IsCompound: true, Bytes: body})
}
