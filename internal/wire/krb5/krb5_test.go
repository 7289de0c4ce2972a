package krb5_test

import (
	"bytes"
	"encoding/asn1"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/oiweiwei/gokrb5.fork/v9/crypto"
	"github.com/oiweiwei/gokrb5.fork/v9/gssapi"
	"github.com/oiweiwei/gokrb5.fork/v9/iana/keyusage"
	"github.com/oiweiwei/gokrb5.fork/v9/messages"
	"github.com/oiweiwei/gokrb5.fork/v9/types"

	"holdfast/internal/wire/krb5"
	"holdfast/internal/wire/krb5/krb5test"
)

const aes256, rc4 = 18, 23

// keyBytes has the AES encryption types.
var keyBytes = map[int32]int{17: 16, 18: 32, 19: 16, 20: 32}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// TestTokens compares the tokens with those that gokrb5's own ciphers make and accept.
func TestTokens(t *testing.T) {
	for enctype, size := range keyBytes {
		key := types.EncryptionKey{KeyType: enctype, KeyValue: bytes.Repeat([]byte{7}, size)}
		acceptor := must(krb5.NewContext(krb5.Acceptor, enctype, key.KeyValue, 5))
		library := must(crypto.GetEtype(enctype))
		for length := range 35 {
			message := []byte(strings.Repeat("message", 5)[:length])
			mic := make([]byte, acceptor.MICBytes())
			parsed := gssapi.MICToken{}
			acceptor.PutMIC(mic, message)
			err := parsed.Unmarshal(mic, true /* expectFromAcceptor */)
			parsed.Payload = message
			if ok, _ := parsed.Verify(key, keyusage.GSSAPI_ACCEPTOR_SIGN); err != nil || !ok {
				t.Fatalf("type %d, %d bytes: gokrb5 verifies our MIC: got %t, %v, want true", enctype, length, ok, err)
			}
			if acceptor.VerifyMIC(mic, message) == nil {
				t.Fatalf("type %d, %d bytes: our own MIC is accepted back, want an error", enctype, length)
			}

			peerMIC := must(gssapi.NewInitiatorMICToken(message, key))
			if err := acceptor.VerifyMIC(must(peerMIC.Marshal()), message); err != nil {
				t.Fatalf("type %d, %d bytes: the peer's MIC: %v", enctype, length, err)
			}

			sealed := make([]byte, acceptor.SealedBytes(length))
			copy(sealed[krb5.SealOffset:], message)
			acceptor.Seal(sealed)
			got, err := library.DecryptMessage(key.KeyValue, sealed[16:], keyusage.GSSAPI_ACCEPTOR_SEAL)
			if want := slices.Concat(message, sealed[:16]); err != nil || !bytes.Equal(got, want) {
				t.Fatalf("type %d, %d bytes: our sealed token has %q, %v, want %q", enctype, length, got, err, want)
			}

			// The peer's sealed token may have filler bytes, and may be rotated.
			filler := length % 3
			rotation := length % 2 * 28
			header := []byte{5, 4, 2, 0xff, 0, byte(filler), 0, 0, 0, 0, 0, 0, 0, 0, 0, 9}
			plain := slices.Concat(message, make([]byte, filler), header)
			_, body, _ := library.EncryptMessage(key.KeyValue, plain, keyusage.GSSAPI_INITIATOR_SEAL)
			token := slices.Concat(header, body[len(body)-rotation:], body[:len(body)-rotation])
			binary.BigEndian.PutUint16(token[6:], uint16(rotation))

			for i := range token {
				changed := slices.Clone(token)
				changed[i] ^= 1
				if _, err := acceptor.Unseal(changed); err == nil && i != 6 { // 256 more may be a full rotation
					t.Fatalf("type %d, %d bytes: a change of byte %d is not noticed", enctype, length, i)
				}
			}
			if got, err := acceptor.Unseal(token); err != nil || !bytes.Equal(token[krb5.SealOffset:][:got], message) {
				t.Fatalf("type %d: Unseal of the peer's token: got %d bytes, %v, want %q", enctype, got, err, message)
			}
		}
	}
}

func TestEstablish(t *testing.T) {
	kdc := krb5test.New(t)
	keytab := must(krb5.ParseKeytab(kdc.Keytab()))
	for _, tt := range []struct {
		kdc     *krb5test.KDC
		request krb5test.Request
		want    string // the principal, or a part of the error
		kind    error
	}{
		{kdc, krb5test.Request{Client: "alice"}, "alice@EXAMPLE.COM", nil},
		{
			kdc,
			krb5test.Request{Client: "host/a", Realm: "OTHER", Mutual: true, Ahead: -time.Minute},
			"host/a@OTHER",
			nil,
		},
		{kdc, krb5test.Request{Client: "root@EXAMPLE.COM", Realm: "OTHER"}, `root\@EXAMPLE.COM@OTHER`, nil},
		{
			kdc,
			krb5test.Request{Client: "alice", Lifetime: -time.Hour},
			"that of alice@EXAMPLE.COM ended",
			krb5.ErrExpired,
		},
		{kdc, krb5test.Request{Client: "alice", Ahead: time.Hour}, "differ by", new(krb5.SkewError)},
		{kdc, krb5test.Request{Client: strings.Repeat("a", 600)}, "more than 512 bytes", krb5.ErrDefective},
		{
			krb5test.NewKey(t, krb5test.Server, 2, aes256),
			krb5test.Request{Client: "alice"},
			"nfs/files.example.com@EXAMPLE.COM, version 2",
			krb5.ErrNoKey,
		},
		{krb5test.NewKey(t, "nfs/other", 1, aes256), krb5test.Request{Client: "alice"}, "nfs/other@", krb5.ErrNoKey},
	} {
		token, client := tt.kdc.Token(tt.request)
		session, err := keytab.Establish(token, time.Now())
		if tt.kind != nil {
			rightKind := errors.Is(err, tt.kind) || fmt.Sprintf("%T", err) == "*krb5.SkewError"
			if !strings.Contains(fmt.Sprint(err), tt.want) || !rightKind {
				t.Errorf("%+v: %v, want %q", tt.request, err, tt.want)
			}
			continue
		}

		if err != nil || session.Client != tt.want || (session.Reply != nil) != tt.request.Mutual {
			t.Fatalf("%+v: got %+v, %v, want the client %s, with a reply exactly if mutual",
				tt.request, session, err, tt.want)
		}

		mic := make([]byte, session.MICBytes())
		session.PutMIC(mic, nil)
		if client.VerifyMIC(mic, nil) != nil {
			t.Errorf("%+v: the client rejects the server's MIC, want both to have the same key", tt.request)
		}

		if tt.request.Mutual {
			var outer asn1.RawValue
			must(asn1.Unmarshal(session.Reply, &outer))
			if err := new(messages.APRep).Unmarshal(outer.Bytes[len(krb5.OID)+2:]); err != nil {
				t.Error(err)
			}
		}
	}
}

func TestKeytab(t *testing.T) {
	file := func(principal string, version uint8, enctype int32) []byte {
		return krb5test.NewKey(t, principal, version, enctype).Keytab()
	}
	for want, b := range map[string][]byte{
		"not a keytab":    []byte("text"),
		`only ["host/a"]`: file("host/a", 1, aes256),
		"no AES key":      file("nfs/a", 1, rc4),
		"at most":         make([]byte, 1<<20),
	} {
		if _, err := krb5.ParseKeytab(b); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%v, want %q", err, want)
		}
	}

	current := must(krb5.ParseKeytab(append(file("nfs/gone", 1, aes256), file("host/a", 1, aes256)[2:]...)))
	for _, step := range []struct {
		version uint8
		want    string
	}{{1, "a1"}, {2, "a2a1"}, {2, "a2a1"}, {5, "a5a2"}, {1, "a1"}} {
		next := must(krb5.ParseKeytab(file("nfs/a", step.version, aes256)))
		merged := must(next.WithPreviousKeys(current).Marshal())
		current = must(krb5.ParseKeytab(merged))

		var got string
		for _, k := range current.Keys() {
			got += fmt.Sprint(k.Host, k.Version)
		}
		if got != step.want {
			t.Errorf("after version %d: %s, want %s", step.version, got, step.want)
		}
	}
}

func FuzzParseKeytab(f *testing.F) {
	f.Add(krb5test.New(f).Keytab())
	f.Fuzz(func(t *testing.T, b []byte) {
		if k, err := krb5.ParseKeytab(b); err == nil && len(k.Keys()) == 0 {
			t.Error("a keytab without keys was accepted, want an error")
		}
	})
}

func FuzzEstablish(f *testing.F) {
	kdc := krb5test.New(f)
	keytab := must(krb5.ParseKeytab(kdc.Keytab()))
	token, _ := kdc.Token(krb5test.Request{Client: "alice", Mutual: true})
	f.Add(token)

	f.Fuzz(func(t *testing.T, token []byte) {
		if s, err := keytab.Establish(token, time.Now()); err == nil && s.Client != "alice@EXAMPLE.COM" {
			t.Errorf("a ticket of %s was accepted, want only alice@EXAMPLE.COM", s.Client)
		}
	})
}

// FuzzEncryptedParts reaches the parsers behind the checksums, which FuzzEstablish cannot. Every
// user who has a ticket chooses the authenticator.
func FuzzEncryptedParts(f *testing.F) {
	kdc := krb5test.New(f)
	keytab := must(krb5.ParseKeytab(kdc.Keytab()))
	f.Add(false, uint16(0), uint8(0), []byte{})
	f.Add(false, uint16(40), uint8(255), []byte{0x30, 0x84})
	f.Add(true, uint16(20), uint8(1), []byte{0})

	f.Fuzz(func(t *testing.T, inTicket bool, at uint16, cut uint8, with []byte) {
		token, _ := kdc.For(t).Token(krb5test.Request{Client: "alice", Mutual: true, Edit: func(ticket, part *[]byte) {
			if inTicket {
				part = ticket
			}
			from := int(at) % len(*part)
			*part = slices.Replace(*part, from, min(from+int(cut), len(*part)), with...)
		}})

		switch s, err := keytab.Establish(token, time.Now()); {
		case err != nil && cut == 0 && len(with) == 0:
			t.Errorf("an intact token: got %v, want success", err)
		case err == nil && s.Client != "alice@EXAMPLE.COM":
			t.Errorf("a ticket of %s was accepted, want only alice@EXAMPLE.COM", s.Client)
		}
	})
}

func FuzzUnseal(f *testing.F) {
	c := must(krb5.NewContext(krb5.Acceptor, aes256, make([]byte, 32), 0))
	f.Add(append([]byte{5, 4, 2, 0xff, 0, 0, 0, 28}, make([]byte, 70)...))
	f.Fuzz(func(t *testing.T, token []byte) {
		if _, err := c.Unseal(token); err == nil || c.VerifyMIC(token, nil) == nil {
			t.Error("a forged token was accepted, want an error")
		}
	})
}

func BenchmarkSeal(b *testing.B) {
	for _, enctype := range []int32{18, 20} {
		b.Run(fmt.Sprint(enctype), func(b *testing.B) {
			c := must(krb5.NewContext(krb5.Acceptor, enctype, make([]byte, 32), 0))
			token := make([]byte, c.SealedBytes(1<<20))
			b.SetBytes(1 << 20)
			for b.Loop() {
				c.Seal(token)
			}
		})
	}
}
