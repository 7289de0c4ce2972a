package node

import (
	"crypto/tls"
	"net"
	"net/http"
	"net/netip"
	"os"
	"slices"
	"strings"

	"holdfast/client/api"
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/admin/web"
	"holdfast/internal/cluster"
	"holdfast/internal/network/identity"
)

// page is the node's web page. Its server is nil if the node serves none.
type page struct {
	server       *web.Server
	certificates *web.Certificates
	port         optionalPort
}

// preparePage creates the page's server, unless the node is a witness or the page is turned off.
func (n *Node) preparePage() {
	address := n.local.WebAddress()
	isWitness := n.id.Role == identity.RoleWitness
	if address == "" || isWitness {
		return
	}

	host, port, _ := net.SplitHostPort(address) // the configuration was validated
	keys := cluster.KeySource(n.vault.ClusterKey)
	n.page.certificates = &web.Certificates{
		Names:   n.pageNames(host),
		File:    n.local.Web.Certificate,
		KeyFile: n.local.Web.Key,
		Signer:  func() uint64 { return keys.Presented(n.state()).Generation },
		Sign: func(names []string) (*tls.Certificate, error) {
			authority := keys.Presented(n.state())
			ca, err := authority.Open()
			if err != nil {
				return nil, api.Errorf(http.StatusServiceUnavailable, "%v", err)
			}
			return ca.WebCertificate(authority.ClusterKey, names, n.platform.Now())
		},
	}

	n.page.server = web.New(web.Config{
		ClusterID:    n.id.ClusterID,
		Login:        n.login,
		State:        n.state,
		Do:           n.cluster.Do,
		Certificates: n.page.certificates,
		Port:         port,
		Log:          n.log,
	})
	n.reloadPageCertificate()
}

// pageNames lists the names by which a browser may know this node. bound is the host on which the
// page listens.
func (n *Node) pageNames(bound string) (names []string) {
	peer, _, _ := net.SplitHostPort(n.id.PeerAddress)
	machine, _ := os.Hostname() // without it, the other names remain

	for _, name := range []string{bound, peer, machine, n.id.Name, "localhost", "127.0.0.1", "::1"} {
		name = strings.ToLower(strings.TrimSuffix(name, "."))

		// The names go into a certificate, where a zone or a wildcard address has no meaning.
		var valid bool
		if ip, err := netip.ParseAddr(name); err == nil {
			name = ip.WithZone("").String()
			valid = !ip.IsUnspecified()
		} else {
			valid = cluster.CheckName("host", name) == nil
		}
		if valid && !slices.Contains(names, name) {
			names = append(names, name)
		}
	}
	return names
}

// servePage serves the web page and the routes below /v1, if the node has a page.
func (n *Node) servePage(routes []apiserver.Route) {
	if n.page.server == nil {
		return
	}

	isDefault := n.local.Web.Listen == ""
	n.serveOptional(&n.page.port, "web.listen", n.local.WebAddress(), isDefault, func(listener net.Listener) error {
		return n.page.server.Serve(n.ctx, listener, routes)
	})
}

// reloadPageCertificate picks up a renewed certificate.
func (n *Node) reloadPageCertificate() {
	if n.page.server != nil {
		err := n.page.certificates.Reload()
		n.problems.SetResult(api.FaultNotInEffect, "`web.certificate` in the node's configuration file", err)
	}
}

// url returns the page's address, or "" if it is not being served.
func (p *page) url() string {
	if p.server == nil || p.port.problem() != "" {
		return ""
	}
	return p.server.URL()
}

// Link implements workflow.Page.
func (p *page) Link(caller apiserver.Caller, role cluster.UserRole) (api.Link, error) {
	if p.server == nil {
		return api.Link{}, api.Errorf(http.StatusConflict,
			"this node serves no web page: use a data node whose configuration file does not set `web.listen` to none")
	}
	if why := p.port.problem(); why != "" {
		return api.Link{}, api.Errorf(http.StatusConflict,
			"this node cannot serve its web page (%s): free the port, or set `web.listen` in the node's "+
				"configuration file", why)
	}
	return p.server.Link(caller, role)
}
