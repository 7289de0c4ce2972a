// Package krb5test issues Kerberos tickets for tests, without a KDC.
package krb5test

import (
	"cmp"
	"encoding/asn1"
	"testing"
	"time"

	"github.com/oiweiwei/gokrb5.fork/v9/crypto"
	"github.com/oiweiwei/gokrb5.fork/v9/iana/etypeID"
	"github.com/oiweiwei/gokrb5.fork/v9/iana/flags"
	"github.com/oiweiwei/gokrb5.fork/v9/iana/keyusage"
	"github.com/oiweiwei/gokrb5.fork/v9/iana/nametype"
	"github.com/oiweiwei/gokrb5.fork/v9/keytab"
	"github.com/oiweiwei/gokrb5.fork/v9/messages"
	"github.com/oiweiwei/gokrb5.fork/v9/types"

	"holdfast/internal/wire/krb5"
)

// Realm and Server are the names of the service for which tickets are issued.
const (
	Realm  = "EXAMPLE.COM"
	Server = "nfs/files.example.com"
)

// KDC knows one key of the service.
type KDC struct {
	t       testing.TB
	keytab  *keytab.Keytab
	version int
	enctype int32
}

// New returns a KDC with the first version of an AES-256 key.
func New(t testing.TB) *KDC {
	return NewKey(t, Server, 1 /* version */, etypeID.AES256_CTS_HMAC_SHA1_96)
}

// NewKey returns a KDC whose key depends only on the arguments.
func NewKey(t testing.TB, principal string, version uint8, enctype int32) *KDC {
	k := &KDC{t: t, keytab: keytab.New(), version: int(version), enctype: enctype}
	password := string(rune('a' + version))
	k.must(k.keytab.AddEntry(principal, Realm, password, time.Unix(1e9, 0), version, enctype))
	return k
}

func (k *KDC) must(err error) {
	k.t.Helper()
	if err != nil {
		k.t.Fatal(err)
	}
}

// For returns the same KDC for another test.
func (k KDC) For(t testing.TB) *KDC {
	k.t = t
	return &k
}

// Keytab returns the service's keytab file.
func (k *KDC) Keytab() []byte {
	b, err := k.keytab.Marshal()
	k.must(err)
	return b
}

// Request describes a client's first token.
type Request struct {
	Client, Realm string        // the default realm is that of the service
	Lifetime      time.Duration // of the ticket, from now; the default is an hour
	Ahead         time.Duration // how far the client's clock is ahead
	Mutual        bool
	// Edit changes the plain text of the ticket and of the authenticator, as their key's owner can.
	Edit func(ticket, authenticator *[]byte)
}

// Token returns a client's first token, and the client's end of the context.
func (k *KDC) Token(spec Request) ([]byte, *krb5.Context) {
	if spec.Realm == "" {
		spec.Realm = Realm
	}
	spec.Lifetime = cmp.Or(spec.Lifetime, time.Hour)

	now := time.Now().UTC()
	client := types.NewPrincipalName(nametype.KRB_NT_PRINCIPAL, spec.Client)
	server := types.PrincipalName{
		NameType:   nametype.KRB_NT_SRV_HST,
		NameString: k.keytab.Entries[0].Principal.Components,
	}
	ticket, sessionKey, err := messages.NewTicket(client, spec.Realm, server, Realm, types.NewKrbFlags(), k.keytab,
		k.enctype, k.version, now, now, now.Add(spec.Lifetime), now)
	k.must(err)

	auth, err := types.NewAuthenticator(spec.Realm, client)
	k.must(err)
	library, err := crypto.GetEtype(k.enctype)
	k.must(err)
	k.must(auth.GenerateSeqNumberAndSubKey(k.enctype, library.GetKeyByteSize()))
	auth.CTime = auth.CTime.Add(spec.Ahead)

	req, err := messages.NewAPReq(ticket, sessionKey, auth)
	k.must(err)
	if spec.Edit != nil {
		serviceKey := k.keytab.Entries[0].Key
		plainTicket, err := crypto.DecryptEncPart(req.Ticket.EncPart, serviceKey, keyusage.KDC_REP_TICKET)
		k.must(err)
		plainAuth, err := auth.Marshal()
		k.must(err)

		spec.Edit(&plainTicket, &plainAuth)
		req.Ticket.EncPart, err = crypto.GetEncryptedData(plainTicket, serviceKey, keyusage.KDC_REP_TICKET, k.version)
		k.must(err)
		req.EncryptedAuthenticator, err = crypto.GetEncryptedData(
			plainAuth, sessionKey, keyusage.AP_REQ_AUTHENTICATOR, 0 /* kvno */)
		k.must(err)
	}
	if spec.Mutual {
		types.SetFlag(&req.APOptions, flags.APOptionMutualRequired)
	}

	message, err := req.Marshal()
	k.must(err)
	const requestID = "\x01\x00" // KRB_AP_REQ (RFC 4121 section 4.1)
	body := append([]byte(krb5.OID+requestID), message...)
	token, err := asn1.Marshal(asn1.RawValue{Class: asn1.ClassApplication, IsCompound: true, Bytes: body})
	k.must(err)

	context, err := krb5.NewContext(krb5.Initiator, k.enctype, auth.SubKey.KeyValue, uint64(auth.SeqNumber))
	k.must(err)
	return token, context
}
