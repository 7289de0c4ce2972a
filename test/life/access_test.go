package life

import (
	"context"
	"crypto/tls"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"time"

	"holdfast/client"
	"holdfast/client/api"
	"holdfast/internal/base/platform"
	"holdfast/internal/cluster/config"
)

var accessActions = []action{
	{name: "issue a certificate", weight: 4, do: func(t *turn) { t.issue(adminCertificate) }},
	{name: "issue a client's certificate", weight: 2, do: func(t *turn) { t.issue(nfsCertificate) }},
	{name: "add a user", weight: 3, do: func(t *turn) { t.issue(ownerToken) }},
	{name: "withdraw a credential", weight: 6, do: withdrawCredential},
	{name: "use an old credential", weight: 5, do: useOldCredential},
	{name: "replace the cluster's keys", weight: 1, alone: true, do: rotateKeys},
	{name: "change a volume's keys", weight: 1, do: changeVolumeKeys},
	{name: "use the page", weight: 1, do: usePage},
}

type credentialKind int

const (
	adminCertificate credentialKind = iota
	nfsCertificate
	ownerToken
)

// A credential is the model of a certificate or a token that the cluster has issued.
type credential struct {
	kind credentialKind
	name string
	// file holds a certificate with its key, and serial identifies it.
	file, serial string
	token        string

	// doubtful means that a command may have withdrawn it, and withdrawn that one has. everywhere
	// means that the command had no warning.
	doubtful, withdrawn, everywhere bool
}

// issue issues a credential. It does so on a node, so that no other credential's end takes it
// along.
func (t *turn) issue(kind credentialKind) *credential {
	at := t.someDataNode()
	issued := &credential{kind: kind, name: t.newName("u")}

	if kind == ownerToken {
		result := t.on(at, "user", "add", issued.name, "--token", "--role", "owner", "-o", "json")
		if !result.ok {
			return nil
		}
		var added api.UserResult
		t.decode(result, &added)
		issued.token = added.Token
	} else {
		issued.file = t.path(issued.name + ".pem")
		args := []string{"cert", "create", issued.name, "--lifetime", "8760h", "--out", issued.file, "-o", "json"}
		if kind == nfsCertificate {
			args = append(args, "--nfs")
		}
		result := t.on(at, args...)
		if !result.ok {
			return nil
		}
		var created struct{ Serial string }
		t.decode(result, &created)
		issued.serial = created.Serial
	}

	t.credentials = append(t.credentials, issued)
	return issued
}

// someCredential returns a random one of the credentials that suit, or nil.
func (t *turn) someCredential(suits func(*credential) bool) *credential {
	all := slices.DeleteFunc(slices.Clone(t.credentials), func(c *credential) bool { return !suits(c) })
	if len(all) == 0 {
		return nil
	}
	return pick(t.rng, all)
}

// usableCertificate returns an administrator's certificate that is valid, or nil.
func (t *turn) usableCertificate() *credential {
	if t.calm {
		return nil // only the requests to a node's socket show which operations are used
	}
	return t.someCredential(func(c *credential) bool { return c.kind == adminCertificate && !c.doubtful })
}

func withdrawCredential(t *turn) {
	if c := t.someCredential(func(c *credential) bool { return !c.doubtful }); c != nil {
		t.withdraw(c)
		t.attackWith(c)
	}
}

// withdraw takes a credential away.
func (t *turn) withdraw(c *credential) {
	c.doubtful = true

	var result reply
	switch {
	case c.kind != ownerToken:
		result = t.holdfast("cert", "revoke", c.serial)
	case t.oneIn(2):
		result = t.holdfast("user", "remove", c.name)
	default:
		result = t.holdfast("user", "set", c.name, "--token")
	}
	t.mustKnow(result, "user", c.name)

	c.withdrawn = result.ok
	c.everywhere = result.inEffect()
}

func useOldCredential(t *turn) {
	if c := t.someCredential(func(c *credential) bool { return c.withdrawn }); c != nil {
		t.attackWith(c)
	}
}

// attackWith fails if a withdrawn credential is still good for something at some node.
func (t *turn) attackWith(c *credential) {
	v := t.useVolume()
	at := t.someDataNode()
	if !c.withdrawn || v == nil || at == nil {
		return
	}
	everywhere := c.everywhere // as of before the attempt

	var changes, readsFiles, reads bool
	switch c.kind {
	case nfsCertificate:
		t.attackVolume(c, v)
	case adminCertificate:
		changes = t.tryRemotely(at, c, "snapshot", "create", v.name, "/data", t.newName("intruder")).ok
		changes = changes || t.tryRemotely(at, c, "node", "set", at.Name, "--zone", "").ok
		readsFiles = t.tryRemotely(at, c, "export", "file", "list", v.name, "/data").ok
		reads = t.tryRemotely(at, c, "config", "show").ok
	case ownerToken:
		changes, readsFiles, reads = t.attackPage(c, at, v)
	}

	switch {
	case changes || readsFiles:
		t.fail(ruleAccess, "node %s lets %s, whose credential was withdrawn, make changes or see files",
			at.Name, c.name)
	case reads && everywhere:
		t.fail(ruleAccess, "node %s shows %s the settings, although no warning has named it", at.Name, c.name)
	}
}

// attackPage reports what a token can do at a node's web page.
func (t *turn) attackPage(c *credential, at *machine, v *volume) (changes, readsFiles, reads bool) {
	// The intruder does not check the node's certificate.
	address := net.JoinHostPort(at.Machine.Addr().String(), strconv.Itoa(config.DefaultWebPort))
	dial := func(ctx context.Context) (net.Conn, error) {
		conn, err := platform.Dial(ctx, "tcp", address)
		if err != nil {
			return nil, err
		}
		secured := tls.Client(conn, &tls.Config{InsecureSkipVerify: true})
		return secured, secured.HandshakeContext(ctx)
	}

	name := t.newName("intruder")
	t.asProcess(t.guest, "# "+c.name+" tries its old token at node "+at.Name, func(ctx context.Context) reply {
		page := client.WebVia(address, c.token, dial)
		defer page.Close()

		_, changeErr := page.CreateSnapshot(ctx, v.name, api.SnapshotRequest{Path: "/data", Name: name})
		_, filesErr := page.Files(ctx, v.name, api.FileListOptions{Path: "/data"})
		_, readErr := page.Config(ctx)
		changes, readsFiles, reads = changeErr == nil, filesErr == nil, readErr == nil
		return reply{ok: true}
	})
	return changes, readsFiles, reads
}

// attackVolume fails if a revoked certificate opens an export that asks for one.
func (t *turn) attackVolume(c *credential, v *volume) {
	bundle, err := os.ReadFile(c.file)
	t.site.Must(err)
	certificate, err := tls.X509KeyPair(bundle, bundle)
	t.site.Must(err)
	with := &tls.Config{Certificates: []tls.Certificate{certificate}, InsecureSkipVerify: true}

	for _, e := range v.exports {
		if !c.everywhere || !slices.Equal(e.guest.inForce, []access{onlyTLS}) {
			continue
		}

		t.say("# the guest tries %s of %s with the revoked certificate of %s", e.path, v.name, c.name)
		during := e.guest.watch()
		found, _ := t.probe(v, e, with, time.Second)
		if unchanged := len(during.close()) == 1; unchanged && found != noAccess {
			t.fail(ruleAccess, "the revoked certificate of %s opens %s of %s", c.name, e.path, v.name)
		}
	}
}

// rotateKeys replaces the cluster's keys, also without a node that is down.
func rotateKeys(t *turn) {
	args := []string{"cert", "rotate"}
	down := slices.DeleteFunc(slices.Clone(t.machines), func(m *machine) bool { return m.up })
	if len(down) == 1 && !t.isPair() {
		args = append(args, "--without", down[0].Name)
	}

	old := t.credentials
	for _, c := range old {
		c.doubtful = true // its file lacks the new authority
	}
	if !t.on(t.someDataNode(), args...).ok {
		return
	}

	// The status asks for this step too, but it never ends anyone's access unasked.
	finished := t.on(t.someDataNode(), "cert", "rotate", "--finish", "--yes")
	for _, c := range old {
		c.withdrawn = c.withdrawn || (finished.inEffect() && c.kind != nfsCertificate)
	}
}

func changeVolumeKeys(t *turn) {
	if v := t.useVolume(); v != nil {
		authority := filepath.Join(t.site.Nodes[0].Dir, "identity", "ca.crt")
		t.onVolume(v, "volume", "keys", "set", v.name, "--client-ca", authority)
	}
}

// usePage makes the changes that have no effect on the model.
func usePage(t *turn) {
	t.on(t.someDataNode(), "web")
	t.holdfast("web", "--end-sessions")
	t.holdfast("doctor", "checklist", "--dismiss", pick(t.rng, api.ChecklistCodes))
}
