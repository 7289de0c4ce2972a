package security

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/binary"
	"fmt"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/oiweiwei/gokrb5.fork/v9/iana/etypeID"
	"golang.org/x/sync/errgroup"

	"holdfast/client/api"
	"holdfast/internal/network/identity"
	"holdfast/internal/wire/krb5"
	"holdfast/internal/wire/krb5/krb5test"
	"holdfast/internal/wire/nfsclient"
	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/xdr"
	"holdfast/test/nodetest"
)

func exportWith(options string) string {
	return "\n      - {path: /data, mode: 0777, clients: " +
		"[{match: '*', options: [rw, insecure, no_root_squash, " + options + "]}]}"
}

// clientTLS returns the configuration of a client with a new certificate, and its serial number.
func clientTLS(c *nodetest.Cluster, lifetime time.Duration) (*tls.Config, string) {
	c.T.Helper()
	key, err := identity.NewKey()
	c.Must(err)
	request, err := identity.NewRequest(key, "client")
	c.Must(err)

	options := api.CertificateRequest{Name: "client", NFS: true, Lifetime: lifetime, Request: string(request)}
	issued, err := c.Leader().API().CreateCertificate(c.Context(), options)
	c.Must(err)
	cert, err := identity.ParseCertificate([]byte(issued.Certificate))
	c.Must(err)

	host, _, _ := net.SplitHostPort(c.Addr)
	config := &tls.Config{
		ServerName:   host,
		RootCAs:      x509.NewCertPool(),
		Certificates: []tls.Certificate{{Certificate: [][]byte{cert.Raw}, PrivateKey: key}},
	}
	config.RootCAs.AppendCertsFromPEM([]byte(issued.CA))
	return config, issued.Serial
}

func TestClientCertificates(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{Exports: exportWith("xprtsec=mtls")})
		config, serial := clientTLS(c, 15*time.Minute)
		anonymous := &tls.Config{ServerName: config.ServerName, RootCAs: config.RootCAs}
		mount := func(config *tls.Config, version string) (nfsclient.Client, error) {
			client, err := c.TryMount(c.Context(), nfsclient.Config{Export: "/data", Version: version, TLS: config})
			if err != nil {
				return nil, err
			}
			return client, c.Write(client, "file", []byte("data"))
		}

		for _, weak := range []*tls.Config{nil, anonymous} {
			for _, version := range []string{"3", "4.1"} {
				if _, err := mount(weak, version); err == nil {
					t.Errorf("version %s writes without a certificate", version)
				}
			}
		}
		c.AwaitLogged(c.Leader(), "xprtsec=mtls")

		client, err := mount(config, "4.1")
		if err != nil {
			t.Fatal(err)
		}
		c.Transfer(c.Other(c.Leader()))
		c.MustRead(client, "file", []byte("data"))

		leader := c.Leader()
		c.AwaitVolume("a warning of the expiry", func(v *api.VolumeStatus) bool {
			return slices.ContainsFunc(v.Faults, func(f api.Fault) bool { return f.Kind == api.FaultTLSExpiry })
		})
		c.ExpectAlert(leader, "tls-expiry")

		file, err := client.(*nfsclient.V4).OpenFile(c.Context(), client.Root(), "file", nfsclient.OpenOptions{})
		c.Must(err)
		c.Must(file.Lock(c.Context(), "p", nfsclient.ReadLock, 0, 1))

		warnings := warningsOf(c, func(ctx context.Context) error {
			_, err := leader.API().Revoke(ctx, serial, api.RevokeOptions{})
			return err
		})
		if !strings.Contains(warnings, "(holds locks)") || !strings.Contains(warnings, "restart tlshd") {
			t.Errorf("the revocation warns %q, want the client and what to do there", warnings)
		}
		c.AwaitLogged(leader, "is no longer accepted")

		ctx, cancel := context.WithCancel(c.Context())
		var reading errgroup.Group
		reading.Go(func() error {
			_, err := client.GetAttr(ctx, client.Root())
			return err
		})
		c.AwaitLogged(leader, "a TLS handshake failed")
		c.AwaitVolume("a warning about the client", func(v *api.VolumeStatus) bool {
			return slices.ContainsFunc(v.Faults, func(f api.Fault) bool { return f.Kind == api.FaultClientRefused })
		})
		c.ExpectAlert(leader, "client-refused")
		cancel()
		if reading.Wait() == nil {
			t.Error("a revoked certificate has access")
		}
	})
}

// kerberosCaller calls NFSv3 with sec=krb5p, as Linux does.
type kerberosCaller struct {
	*nodetest.Cluster
	conn    *rpc.Conn
	context *krb5.Context
	handle  []byte
	seq     uint32
}

func (k *kerberosCaller) connect() {
	conn, err := rpc.Dial(k.Context(), k.Addr, rpc.ConnConfig{})
	if err != nil {
		k.T.Fatal(err)
	}

	var reader errgroup.Group
	reader.Go(conn.Run)
	k.T.Cleanup(func() {
		conn.Close()
		_ = reader.Wait()
	})
	k.conn = conn
}

// call sends the token that establishes a context if proc is 0, and sealed arguments otherwise.
func (k *kerberosCaller) call(xid, proc uint32, args []byte) ([]byte, error) {
	const (
		messageCall    = 0
		rpcVersion     = 2
		nfsVersion     = 3
		gssVersion     = 1
		gssData        = 0
		gssInit        = 1
		servicePrivacy = 3
	)

	gssProc := uint32(gssData)
	if proc == 0 {
		gssProc = gssInit
	}
	k.seq++

	var e xdr.Encoder
	header := []uint32{xid, messageCall, rpcVersion, rpc.ProgNFS, nfsVersion, proc}
	credentialBytes := uint32(20 + len(k.handle))
	credential := []uint32{rpc.AuthGSS, credentialBytes, gssVersion, gssProc, k.seq, servicePrivacy}
	for _, word := range slices.Concat(header, credential) {
		e.Uint32(word)
	}
	e.Opaque(k.handle)

	verifier := make([]byte, k.context.MICBytes())
	k.context.PutMIC(verifier, e.Bytes())
	e.Uint32(rpc.AuthGSS)
	e.Opaque(verifier)

	if proc != 0 {
		plain := append(binary.BigEndian.AppendUint32(nil, k.seq), args...)
		token := make([]byte, k.context.SealedBytes(len(plain)))
		copy(token[krb5.SealOffset:], plain)
		k.context.Seal(token)
		args = token
	}
	e.Opaque(args)

	pending, err := k.conn.Start(xid, net.Buffers{e.Bytes()})
	if err != nil {
		return nil, err
	}
	results, err := pending.Wait(k.Context())
	if err != nil || proc == 0 {
		return results, err
	}

	token := xdr.NewDecoder(results).Opaque(1 << 20)
	n, err := k.context.Unseal(token)
	if err != nil {
		return nil, err
	}
	return token[krb5.SealOffset:][4:n], nil // without the sequence number
}

// TestKerberosRetry checks that a call takes effect once, although its context ends with the
// leader.
func TestKerberosRetry(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{
			Exports: exportWith("sec=krb5p, sec=sys, ro"),
			Extra:   "    principals: ['alice@EXAMPLE.COM=7:8']\n",
		})
		kdc := krb5test.New(t)
		caller := &kerberosCaller{Cluster: c}
		_, err := c.Other(c.Leader()).API().SetKeys(c.Context(), "v", api.KeysRequest{Keytab: kdc.Keytab()})
		c.Must(err)

		logIn := func() {
			var token []byte
			token, caller.context = kdc.Token(krb5test.Request{Client: "alice"})
			caller.handle = nil
			results, err := caller.call(1, 0, token)
			caller.handle = xdr.NewDecoder(results).Opaque(400)
			if err != nil || len(caller.handle) == 0 {
				t.Fatalf("creating a context: got %x, %v, want a handle", results, err)
			}
		}

		client := c.Mount("3", "/data")
		var args xdr.Encoder
		args.String(string(client.Root()))
		args.String("dir")
		args.Raw(make([]byte, 6*4)) // sets none of the six attributes
		mkdir := func(xid uint32, want string) {
			t.Helper()
			const procMkdir = 9
			results, err := caller.call(xid, procMkdir, args.Bytes())
			got := fmt.Sprintf("status %d, %v", xdr.NewDecoder(results).Uint32(), err)
			if !strings.Contains(got, want) {
				t.Errorf("MKDIR with XID %d: got %s; want %s", xid, got, want)
			}
		}

		caller.connect()
		logIn()
		mkdir(10, "status 0, <nil>")

		c.Transfer(c.Other(c.Leader()))
		caller.connect()
		mkdir(10, "13") // RPCSEC_GSS_CREDPROBLEM
		logIn()
		mkdir(11, "status 0, <nil>")
		mkdir(12, "status 17, <nil>") // NFS3ERR_EXIST

		_, attr, err := client.Lookup(c.Context(), client.Root(), "dir")
		if err != nil || attr.UID != 7 || attr.GID != 8 {
			t.Errorf("the directory has %+v, %v, want UID 7 and GID 8", attr, err)
		}
		c.ExpectEqualReplicas()

		// A new key is added to the old one, unless that is removed.
		setKeys := func(request api.KeysRequest) string {
			return warningsOf(c, func(ctx context.Context) error {
				_, err := c.Other(c.Leader()).API().SetKeys(ctx, "v", request)
				return err
			})
		}
		newer := krb5test.NewKey(t, krb5test.Server, 2 /* version */, etypeID.AES256_CTS_HMAC_SHA1_96).Keytab()
		if got := setKeys(api.KeysRequest{Keytab: newer}); got != "" {
			t.Errorf("adding a key warns %q, want nothing", got)
		}
		got := setKeys(api.KeysRequest{Keytab: newer, Remove: []string{"keytab"}})
		if !strings.Contains(got, "this affects the clients") || !strings.Contains(got, "restart rpc-gssd") {
			t.Errorf("removing a key that is in use warns %q, want the client and what to do there", got)
		}
	})
}

// warningsOf returns the warnings about a request, which must succeed.
func warningsOf(c *nodetest.Cluster, request func(context.Context) error) string {
	c.T.Helper()
	var warnings []string
	c.Must(request(api.WithWarnings(c.Context(), func(text string) { warnings = append(warnings, text) })))
	return strings.Join(warnings, "\n")
}

// BenchmarkTLS moves a large file with a client that has the processor's AES instructions, which a
// user-mode kernel lacks.
func BenchmarkTLS(b *testing.B) {
	const chunk, chunks = 1 << 20, 128
	c := nodetest.NewWithVolume(b, nodetest.Options{})
	secure, _ := clientTLS(c, time.Hour)

	for i, config := range []*tls.Config{nil, secure} {
		client, err := c.TryMount(b.Context(), nfsclient.Config{Export: "/data", TLS: config})
		if err != nil {
			b.Fatal(err)
		}
		defer client.Close(b.Context())

		for _, op := range []string{"write", "read"} {
			options := nfsclient.OpenOptions{Create: nfsclient.Unchecked, Write: op == "write"}
			file, err := client.Open(b.Context(), client.Root(), fmt.Sprint(i), options)
			if err != nil {
				b.Fatal(err)
			}

			b.Run(fmt.Sprintf("%s/tls=%v", op, config != nil), func(b *testing.B) {
				b.SetBytes(chunk * chunks)
				for b.Loop() {
					var streams errgroup.Group
					for first := range uint64(8) {
						streams.Go(func() (err error) {
							buf := make([]byte, chunk)
							for n := first; n < chunks && err == nil; n += 8 {
								if op == "write" {
									err = file.Write(b.Context(), buf, n*chunk)
								} else {
									_, _, err = file.Read(b.Context(), buf, n*chunk)
								}
							}
							return err
						})
					}
					if err := streams.Wait(); err != nil {
						b.Fatal(err)
					}
				}
			})
		}
	}
}
