//go:build release

package packaging

import (
	"path/filepath"
	"strings"
	"testing"
)

// TestRename renames a copy of the tree, and checks that everything still works.
func TestRename(t *testing.T) {
	const module = "example.org/Owner/nfs-server"
	dir := newCheckout(t)
	for _, wrong := range []string{"holdfast", "https://" + module, module + ".git", "example.org/repository"} {
		const want = "write HOST/OWNER/REPOSITORY"
		if out, err := tryShell(dir, `./dev rename "$1"`, wrong); err == nil || !strings.Contains(out, want) {
			t.Errorf("./dev rename %s: got %v, want it to fail with %q\n%s", wrong, err, want, out)
		}
	}

	shell(t, dir, `./dev rename "$1"`, module)

	for file, want := range map[string]string{
		"packaging/nfpm.yaml":              "\nhomepage: https://" + module + "\n",
		"cloud/aws/packaging/nfpm.yaml":    "\nhomepage: https://" + module + "\n",
		"deploy/helm/holdfast/Chart.yaml":  "\nhome: https://" + module + "\n",
		"SECURITY.md":                      "(https://" + module + "/security)",
		"docs/guide/install.md":            "https://" + module + "/releases/latest/download",
		"docs/reference/api.md":            "`" + module + "/client`",
		"docs/design/publish-a-release.md": "\n## Prepare the host\n",
	} {
		contains(t, readText(t, filepath.Join(dir, file)), want)
	}

	for what, script := range map[string]string{
		"remarks and old import paths": `git grep -nE 'no (public )?host yet|RELEASES|dev rename|rename\.sh|` +
			`"holdfast/(client|cmd|internal|test)' || true`,
		"unformatted files":         `gofmt -l .`,
		"modules with the old name": `git ls-files '*go.mod' | xargs grep -L "^module $1"'\(/\|$\)' || true`,
		// Nodes must still understand those that were built before.
		"changed protocol names": `git diff HEAD | grep -E '^-.*"holdfast/(api|join|nfs|raft|relay)' || true`,
	} {
		if out := shell(t, dir, script, module); out != "" {
			t.Errorf("want no %s, got:\n%s", what, out)
		}
	}

	// `go mod tidy` also resolves the imports of all tests, whatever their tags. The tests of the
	// client build a program that imports it in another module.
	shell(t, dir, `for module in . csi cloud/aws packaging/image; do
			go -C $module mod tidy -diff
			go -C $module build -o /dev/null ./...
		done
		go test -vet off ./test/policy ./test/apigen ./client
		go test -vet off ./test/docs -run '^Test(Links|NamedTests)$'
		DIST=dist ./dev package 1.0.0`)

	out := shell(t, dir, `dpkg-deb --field dist/*.deb Homepage
		dpkg-deb --extract dist/*.deb dist
		go version -m dist/usr/bin/holdfast`)
	contains(t, out, "https://"+module+"\n", module+"/cmd/holdfast\n")
}

// TestRenameOnGitHub checks that the chart names the registry to which the workflow pushes.
func TestRenameOnGitHub(t *testing.T) {
	dir := newCheckout(t)
	shell(t, dir, `./dev rename github.com/OWNER/REPOSITORY`)
	contains(t, readText(t, dir+"/deploy/helm/holdfast/values.yaml"), `registry: "ghcr.io/owner/repository"`)
}
