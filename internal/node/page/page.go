// Package page sets up a node's web page: its port, its names and its certificate. Package
// admin/web serves it.
package page

import (
	"context"
	"crypto/tls"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"os"
	"slices"
	"strings"

	"holdfast/client/api"
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/admin/login"
	"holdfast/internal/admin/report"
	"holdfast/internal/admin/web"
	"holdfast/internal/base/clock"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/network/identity"
	"holdfast/internal/node/clustergroup"
	"holdfast/internal/node/optionalport"
)

// Config configures a Page.
type Config struct {
	Identity *identity.Identity
	Local    *config.Local
	Cluster  *clustergroup.Member
	Keys     cluster.KeySource
	Login    *login.Authenticator
	Clock    clock.Clock
	Problems *report.Problems
	Log      *slog.Logger
	// SetPassword is web.Config.SetPassword.
	SetPassword func(ctx context.Context, password string) (api.Change, error)
}

// Page is the node's web page. It is safe for concurrent use.
type Page struct {
	cfg Config
	// These are nil if the node serves no page.
	server       *web.Server
	certificates *web.Certificates
	port         *optionalport.Port
}

// New returns a node's Page, which serves nothing if the node is a witness or the page is turned
// off.
func New(cfg Config) *Page {
	p := &Page{cfg: cfg}
	address := cfg.Local.WebAddress()
	isWitness := cfg.Identity.Role == identity.RoleWitness
	if address == "" || isWitness {
		return p
	}

	host, port, _ := net.SplitHostPort(address) // the configuration was validated
	p.certificates = &web.Certificates{
		Names:   p.names(host),
		File:    cfg.Local.Web.Certificate,
		KeyFile: cfg.Local.Web.Key,
		Signer:  func() uint64 { return cfg.Keys.Presented(cfg.Cluster.State()).Generation },
		Sign: func(names []string) (*tls.Certificate, error) {
			authority := cfg.Keys.Presented(cfg.Cluster.State())
			ca, err := authority.Open()
			if err != nil {
				return nil, api.Errorf(http.StatusServiceUnavailable, "%v", err)
			}
			return ca.WebCertificate(authority.ClusterKey, names, cfg.Clock.Now())
		},
	}

	p.server = web.New(web.Config{
		ClusterID:    cfg.Identity.ClusterID,
		Login:        cfg.Login,
		State:        cfg.Cluster.State,
		Do:           cfg.Cluster.Do,
		SetPassword:  cfg.SetPassword,
		Certificates: p.certificates,
		Port:         port,
		Log:          cfg.Log,
	})
	p.port = optionalport.New(optionalport.Config{
		Key:       "web.listen",
		Address:   address,
		IsDefault: cfg.Local.Web.Listen == "",
		Problems:  cfg.Problems,
		Log:       cfg.Log,
	})
	p.ReloadCertificate()
	return p
}

// names lists the names by which a browser may know this node. bound is the host on which the
// page listens.
func (p *Page) names(bound string) (names []string) {
	peer, _, _ := net.SplitHostPort(p.cfg.Identity.PeerAddress)
	machine, _ := os.Hostname() // without it, the other names remain

	for _, name := range []string{bound, peer, machine, p.cfg.Identity.Name, "localhost", "127.0.0.1", "::1"} {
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

// Open opens the page's port, and returns the function that serves the page and the routes below
// /v1 until ctx is done.
func (p *Page) Open(ctx context.Context, routes []apiserver.Route) (run func() error) {
	if p.server == nil {
		return func() error { return nil }
	}
	return p.port.Open(ctx, func(listener net.Listener) error { return p.server.Serve(ctx, listener, routes) })
}

// ReloadCertificate picks up a renewed certificate.
func (p *Page) ReloadCertificate() {
	if p.server != nil {
		err := p.certificates.Reload()
		p.cfg.Problems.SetResult(api.FaultNotInEffect, "`web.certificate` in the node's configuration file", err)
	}
}

// URL returns the page's address, or "" if it is not being served.
func (p *Page) URL() string {
	if p.server == nil || p.port.Problem() != "" {
		return ""
	}
	return p.server.URL()
}

// Link implements workflow.Page.
func (p *Page) Link(caller apiserver.Caller, role cluster.UserRole) (api.Link, error) {
	if p.server == nil {
		return api.Link{}, api.Errorf(http.StatusConflict,
			"this node serves no web page: use a data node whose configuration file does not set `web.listen` to none")
	}
	if why := p.port.Problem(); why != "" {
		return api.Link{}, api.Errorf(http.StatusConflict,
			"this node cannot serve its web page (%s): free the port, or set `web.listen` in the node's "+
				"configuration file", why)
	}
	return p.server.Link(caller, role)
}
