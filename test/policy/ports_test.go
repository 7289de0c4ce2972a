package policy

import (
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// ports maps every file that opens a listening socket to the file that hands the socket to package
// inbound. "" marks a socket that is closed immediately and only tests whether a port is free. Add
// any new port to the table in docs/design/threat-model.md too.
var ports = map[string]string{
	"internal/admin/apiserver/server.go": "internal/admin/apiserver/server.go", // the admin socket
	"internal/cli/demo/cluster.go":       "",
	// a machine that waits for its cluster
	"internal/cli/forming/exchange.go": "internal/cli/forming/exchange.go",
	"internal/cluster/join/peer.go":    "",
	"internal/node/health.go":          "internal/network/health/health.go",
	// also internal/admin/metrics/serve.go
	"internal/node/optionalport/optionalport.go": "internal/admin/web/web.go",
	// the port for nodes and administrators
	"internal/node/node.go":                     "internal/network/link/mux.go",
	"internal/node/nodeport/ports.go":           "internal/network/forward/proxy.go",
	"internal/nfs/portmap/portmap.go":           "internal/wire/rpc/server.go",
	"internal/nfs/portmap/udp.go":               "internal/nfs/portmap/portmap.go",
	"internal/server/volumeserver/listeners.go": "internal/wire/rpc/server.go", // NFS, MOUNT, NLM
	// MOUNT, NLM, NSM and rquota over UDP
	"internal/server/volumeserver/nlm.go": "internal/server/volumeserver/nlm.go",
}

var (
	listens = regexp.MustCompile(
		`^(\w*\.(Listen(TCP|UDP|Unix|Unixgram|Packet|IP|MulticastUDP)?|File(Listener|PacketConn))|tls\.NewListener)$`)
	accepts = regexp.MustCompile(
		`^(\w*\.(Accept(TCP|Unix|4)?|Read(From|Msg)(UDP|Unix)(AddrPort)?)|http\.(Server|(ListenAnd)?Serve(TLS)?))$`)
)

// TestEveryPortIsBounded checks that the list of ports is complete, and that only package inbound,
// which enforces the limits, takes connections and datagrams from them.
func TestEveryPortIsBounded(t *testing.T) {
	uses := map[string][]string{}
	for _, root := range []string{"../../cmd", "../../internal"} {
		err := filepath.WalkDir(root, func(path string, _ fs.DirEntry, err error) error {
			if err != nil || filepath.Ext(path) != ".go" {
				return err
			}
			isTest := strings.HasSuffix(path, "_test.go") || strings.HasSuffix(filepath.Dir(path), "test")
			if isTest || strings.Contains(path, "/base/platform/") {
				return nil
			}

			file, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.SkipObjectResolution)
			if err != nil {
				return err
			}
			uses[strings.TrimPrefix(path, "../../")] = selectors(file)
			return nil
		})
		if err != nil {
			t.Fatal(err)
		}
	}

	for file, names := range uses {
		if i := slices.IndexFunc(names, accepts.MatchString); i >= 0 && filepath.Dir(file) != "internal/base/inbound" {
			t.Errorf("%s uses %s: serve the port with package inbound", file, names[i])
		}
		if _, listed := ports[file]; !listed && slices.ContainsFunc(names, listens.MatchString) {
			t.Errorf("%s opens a port: add it to the list", file)
		}
	}

	isInbound := func(name string) bool { return strings.HasPrefix(name, "inbound.") }
	for file, server := range ports {
		if !slices.ContainsFunc(uses[file], listens.MatchString) {
			t.Errorf("%s opens no port: remove it from the list", file)
		}
		if server != "" && !slices.ContainsFunc(uses[server], isInbound) {
			t.Errorf("%s does not serve the port of %s with package inbound", server, file)
		}
	}
}

// selectors returns "x.Name" for each call of a method or of another package's function, and for
// each use of packages http and inbound. x is empty if it is not an identifier.
func selectors(f *ast.File) (names []string) {
	name := func(s *ast.SelectorExpr) string {
		if x, ok := s.X.(*ast.Ident); ok {
			return x.Name + "." + s.Sel.Name
		}
		return "." + s.Sel.Name
	}

	ast.Inspect(f, func(n ast.Node) bool {
		switch n := n.(type) {
		case *ast.CallExpr:
			if s, ok := n.Fun.(*ast.SelectorExpr); ok {
				names = append(names, name(s))
			}
		case *ast.SelectorExpr:
			if s := name(n); strings.HasPrefix(s, "http.") || strings.HasPrefix(s, "inbound.") {
				names = append(names, s)
			}
		}
		return true
	})
	return names
}
