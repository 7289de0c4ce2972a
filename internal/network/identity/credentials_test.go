package identity

import (
	"crypto/tls"
	"errors"
	"net"
	"testing"
	"time"
)

// now is when the tests' handshakes take place.
var now = birth.Add(365 * 24 * time.Hour)

// credentialsOf returns credentials with a new key, which sign certifies. Their clock shows now.
func credentialsOf(t *testing.T, ca *CA, sign func(request []byte) ([]byte, error)) *Credentials {
	t.Helper()
	key := testKey(t)
	cert, err := sign(testRequest(t, key))
	if err != nil {
		t.Fatal(err)
	}

	c, err := NewCredentials(cert, key, ca.CertificatePEM())
	if err != nil {
		t.Fatal(err)
	}
	c.Now = func() time.Time { return now }
	return c
}

func nodeCredentials(t *testing.T, ca *CA, number uint64, made time.Time) *Credentials {
	t.Helper()
	return credentialsOf(t, ca, func(request []byte) ([]byte, error) {
		return ca.SignNode(request, NodeInfo{Number: number, Name: "n"}, made)
	})
}

func adminCredentials(t *testing.T, ca *CA, name string) *Credentials {
	t.Helper()
	return credentialsOf(t, ca, func(request []byte) ([]byte, error) {
		return ca.SignAdmin(request, name, time.Hour, now)
	})
}

// handshake returns the connection state and error of each side.
func handshake(
	t *testing.T, client, server *tls.Config,
) (clientState, serverState tls.ConnectionState, clientErr, serverErr error) {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()

	done := make(chan struct{})
	go func() {
		defer close(done)
		conn, err := listener.Accept()
		if err != nil {
			serverErr = err
			return
		}
		defer conn.Close()

		s := tls.Server(conn, server)
		serverErr = s.Handshake()
		if serverErr == nil {
			_, serverErr = s.Write([]byte{1})
		}
		serverState = s.ConnectionState()
	}()

	conn, err := net.Dial("tcp", listener.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()

	c := tls.Client(conn, client)
	clientErr = c.Handshake()
	if clientErr == nil {
		_, clientErr = c.Read(make([]byte, 1))
	}
	clientState = c.ConnectionState()

	_ = conn.Close()
	<-done
	return clientState, serverState, clientErr, serverErr
}

// allow returns a policy that grants an access level for protocol p, and none for the others.
func allow(a Access) func(string) Access {
	return func(proto string) Access {
		if proto != "p" {
			return Nobody
		}
		return a
	}
}

func TestHandshakes(t *testing.T) {
	authority, foreign := testCA(t), testCA(t)
	// A cluster that copied this cluster's ID but does not have its key.
	impostor, err := NewCA("test", authority.ClusterID(), birth)
	if err != nil {
		t.Fatal(err)
	}
	one := nodeCredentials(t, authority, 1, now)
	revoking := func(node uint64, name string) *Credentials {
		c := nodeCredentials(t, authority, 1, now)
		c.Revoked = func(p Peer) bool { return p.Node == node && p.Name == name }
		return c
	}

	tests := map[string]struct {
		client *Credentials
		server *Credentials
		node   uint64 // the node that the client expects
		proto  string
		access Access
		// The error with which each side refuses; nil if it accepts.
		clientErr, serverErr error
	}{
		"nodes":                 {nodeCredentials(t, authority, 2, now), one, 1, "p", Nodes, nil, nil},
		"any node":              {nodeCredentials(t, authority, 2, now), one, 0, "p", Nodes, nil, nil},
		"node among members":    {nodeCredentials(t, authority, 2, now), one, 1, "p", Members, nil, nil},
		"administrator":         {adminCredentials(t, authority, "ada"), one, 1, "p", Members, nil, nil},
		"administrator as node": {adminCredentials(t, authority, "ada"), one, 1, "p", Nodes, nil, ErrNotNode},
		"administrator as server": {
			nodeCredentials(t, authority, 2, now), adminCredentials(t, authority, "ada"), 0, "p", Nodes, ErrForeign,
			nil,
		},
		"wrong node":           {nodeCredentials(t, authority, 2, now), one, 3, "p", Nodes, ErrWrongNode, nil},
		"foreign server":       {nodeCredentials(t, foreign, 2, now), one, 1, "p", Nodes, ErrForeign, nil},
		"impostor of a client": {trusting(t, impostor, authority), one, 1, "p", Nodes, nil, ErrForeign},
		"impostor of a server": {
			nodeCredentials(t, authority, 2, now), nodeCredentials(t, impostor, 1, now), 1, "p", Nodes, ErrForeign, nil,
		},
		"expired client": {
			nodeCredentials(t, authority, 2, now.Add(-NodeValidity-time.Hour)), one, 1, "p", Nodes, nil, ErrExpired,
		},
		"expired server": {
			nodeCredentials(t, authority, 2, now), nodeCredentials(t, authority, 1, now.Add(-NodeValidity-time.Hour)),
			1, "p", Nodes, ErrExpired, nil,
		},
		"client from the future": {
			nodeCredentials(t, authority, 2, now.AddDate(10, 0, 0)), one, 1, "p", Nodes, nil, nil,
		},
		"server from the future": {
			nodeCredentials(t, authority, 2, now), nodeCredentials(t, authority, 1, now.AddDate(10, 0, 0)), 1, "p",
			Nodes, nil, nil,
		},
		"revoked client": {
			nodeCredentials(t, authority, 2, now), revoking(2, "n"), 1, "p", Nodes, nil, ErrRevoked,
		},
		"revoked administrator": {
			adminCredentials(t, authority, "ada"), revoking(0, "ada"), 1, "p", Members, nil, ErrRevoked,
		},
		"revoked server": {
			revoking(2, "n"), nodeCredentials(t, authority, 2, now), 2, "p", Nodes, ErrRevoked, nil,
		},
		"another revoked server": {
			revoking(2, "n"), nodeCredentials(t, authority, 2, now), 3, "p", Nodes, ErrWrongNode, nil,
		},
		"someone else is revoked": {nodeCredentials(t, authority, 2, now), revoking(3, "n"), 1, "p", Nodes, nil, nil},
		"unused protocol":         {nodeCredentials(t, authority, 2, now), one, 1, "p", Nobody, errAny, errAny},
		"another protocol":        {nodeCredentials(t, authority, 2, now), one, 1, "q", Nodes, errAny, errAny},
	}

	for name, test := range tests {
		t.Run(name, func(t *testing.T) {
			client := test.client.Client(test.node, test.proto)
			server := test.server.Server(allow(test.access))
			clientState, serverState, clientErr, serverErr := handshake(t, client, server)

			if test.clientErr == nil && test.serverErr == nil {
				if clientErr != nil || serverErr != nil {
					t.Fatalf("client: %v; server: %v; want no errors", clientErr, serverErr)
				}
				if p, err := PeerOf(clientState); err != nil || p != test.server.Self() {
					t.Errorf("the client sees %+v, %v; want %+v", p, err, test.server.Self())
				}
				if p, err := PeerOf(serverState); err != nil || p != test.client.Self() {
					t.Errorf("the server sees %+v, %v; want %+v", p, err, test.client.Self())
				}
				if clientState.Version != tls.VersionTLS13 || clientState.DidResume {
					t.Errorf("got version %x, resumed=%v; want a full TLS 1.3 handshake",
						clientState.Version, clientState.DidResume)
				}
				return
			}

			if clientErr == nil || (serverErr == nil && test.serverErr != nil) {
				t.Errorf("client: %v; server: %v; want an error at the client and at each side that refuses",
					clientErr, serverErr)
			}
			for _, side := range []struct{ got, want error }{{clientErr, test.clientErr}, {serverErr, test.serverErr}} {
				if side.want != nil && side.want != errAny && !errors.Is(side.got, side.want) {
					t.Errorf("refused with %v, want %v", side.got, side.want)
				}
			}
		})
	}
}

// errAny stands for any error.
var errAny = errors.New("any error")

// trusting returns credentials for node 1, issued by ca, that also trust a second CA.
func trusting(t *testing.T, ca, trusted *CA) *Credentials {
	t.Helper()
	c := nodeCredentials(t, ca, 1, now)
	c.state.Load().roots.AddCert(trusted.Certificate)
	return c
}

// A client from another cluster is refused even if it skips verification itself.
func TestForeignClient(t *testing.T) {
	cfg := nodeCredentials(t, testCA(t), 2, now).Client(1, "p")
	cfg.VerifyConnection = nil
	server := nodeCredentials(t, testCA(t), 1, now)

	for _, access := range []Access{Nodes, Members} {
		_, _, clientErr, serverErr := handshake(t, cfg, server.Server(allow(access)))
		if clientErr == nil || !errors.Is(serverErr, ErrForeign) {
			t.Errorf("client: %v; server: %v; want any error and ErrForeign", clientErr, serverErr)
		}
	}
}

func TestJoinHandshake(t *testing.T) {
	authority, other := testCA(t), testCA(t)
	server := nodeCredentials(t, authority, 1, now)
	clock := func() time.Time { return now }

	pin := Pin(authority.Certificate)
	clientState, serverState, clientErr, serverErr := handshake(t, JoinClient(pin, "p", clock),
		server.Server(allow(Anyone)))
	if clientErr != nil || serverErr != nil {
		t.Fatalf("client: %v; server: %v; want no errors", clientErr, serverErr)
	}
	if p, err := PeerOf(clientState); err != nil || p != server.Self() {
		t.Errorf("the joining node sees %+v, %v; want %+v", p, err, server.Self())
	}
	if p, err := PeerOf(serverState); err != nil || p.Kind != KindUnauthenticated {
		t.Errorf("the server sees %+v, %v; want an unauthenticated peer", p, err)
	}

	leaf := server.Certificate()
	for name, cfg := range map[string]*tls.Config{
		"another CA":        JoinClient(Pin(other.Certificate), "p", clock),
		"pinned to a node":  JoinClient(Pin(leaf), "p", clock),
		"expired":           JoinClient(pin, "p", func() time.Time { return now.Add(NodeValidity + time.Hour) }),
		"protocol of nodes": JoinClient(pin, "q", clock),
	} {
		if _, _, clientErr, _ := handshake(t, cfg, server.Server(allow(Anyone))); clientErr == nil {
			t.Errorf("%s: the handshake succeeded, want an error", name)
		}
	}

	// Without a certificate, only protocols with access level Anyone are available.
	_, _, _, serverErr = handshake(t, JoinClient(pin, "p", clock), server.Server(allow(Members)))
	if serverErr == nil {
		t.Error("an unauthenticated peer counts as a member")
	}

	// A server that presents the pinned CA but was not certified by it.
	liar := nodeCredentials(t, other, 1, now)
	s := liar.state.Load()
	s.chain.Certificate = append(s.chain.Certificate, authority.Certificate.Raw)
	_, _, clientErr, _ = handshake(t, JoinClient(pin, "p", clock), liar.Server(allow(Anyone)))
	if !errors.Is(clientErr, ErrForeign) {
		t.Errorf("a server with a borrowed CA: got %v, want ErrForeign", clientErr)
	}
}

func TestUpdate(t *testing.T) {
	authority := testCA(t)
	creds := nodeCredentials(t, authority, 1, now)
	before := creds.Certificate()
	sign := func(ca *CA, number uint64) []byte {
		t.Helper()
		cert, err := ca.SignNode(testRequest(t, creds.Key()), NodeInfo{Number: number, Name: "n"}, now.Add(time.Hour))
		if err != nil {
			t.Fatal(err)
		}
		return cert
	}

	update := func(cert, bundle []byte) error {
		renewed, err := NewCredentials(cert, creds.Key(), bundle)
		if err != nil {
			return err
		}
		return creds.Replace(renewed, nil /* next */, nil /* former */)
	}

	if err := update(sign(authority, 2), authority.CertificatePEM()); !errors.Is(err, ErrWrongNode) {
		t.Errorf("another number: got %v, want ErrWrongNode", err)
	}
	if err := update(sign(testCA(t), 1), authority.CertificatePEM()); !errors.Is(err, ErrForeign) {
		t.Errorf("another cluster: got %v, want ErrForeign", err)
	}
	if !creds.Certificate().Equal(before) {
		t.Error("a failed update has changed the certificate")
	}

	// The cluster gets a second CA. A server with a certificate of the first accepts one of the
	// second.
	second, err := NewCA("test", authority.ClusterID(), now)
	if err != nil {
		t.Fatal(err)
	}
	bundle := append(authority.CertificatePEM(), second.CertificatePEM()...)
	if err := update(sign(authority, 1), bundle); err != nil {
		t.Fatal(err)
	}
	if creds.Certificate().Equal(before) {
		t.Error("the certificate is still the old one after an update")
	}

	client := trusting(t, second, authority)
	_, _, clientErr, serverErr := handshake(t, client.Client(1, "p"), creds.Server(allow(Nodes)))
	if clientErr != nil || serverErr != nil {
		t.Errorf("client: %v; server: %v; want no errors", clientErr, serverErr)
	}
}

func TestMismatchedCredentials(t *testing.T) {
	ca := testCA(t)
	key := testKey(t)
	cert, err := ca.SignNode(testRequest(t, key), NodeInfo{Number: 1, Name: "n"}, now)
	if err != nil {
		t.Fatal(err)
	}

	if _, err := NewCredentials(cert, testKey(t), ca.CertificatePEM()); err == nil {
		t.Error("a key that is not the certificate's was accepted")
	}
	if _, err := NewCredentials(ca.CertificatePEM(), ca.key, ca.CertificatePEM()); err == nil {
		t.Error("a CA's certificate is taken for a node's")
	}
	if _, err := NewCredentials(cert, key, testCA(t).CertificatePEM()); !errors.Is(err, ErrForeign) {
		t.Errorf("another cluster's CA: got %v, want ErrForeign", err)
	}
}
