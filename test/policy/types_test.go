package policy

import (
	"bytes"
	"cmp"
	"encoding/json"
	"go/ast"
	"go/parser"
	"go/types"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"sync"
	"testing"
)

// clientImports lists what a program gets with the client, besides the standard library.
var clientImports = []string{
	"holdfast/client", "holdfast/client/api",
	"holdfast/internal/base/calendar", "holdfast/internal/base/cause", "holdfast/internal/base/secret",
	"holdfast/internal/base/clock", "holdfast/internal/base/lists", "holdfast/internal/base/platform",
	"holdfast/internal/base/wait",
	"holdfast/internal/cluster/config", "holdfast/internal/cluster/event", "holdfast/internal/cluster/right",
	"holdfast/internal/network/identity", "holdfast/internal/wire/exportfs", "holdfast/internal/wire/predecessor",
	"github.com/goccy/go-yaml", "golang.org/x/sys",
}

// listed is a package as `go list` prints it.
type listed struct {
	ImportPath, Dir string
	GoFiles         []string
	ImportMap       map[string]string
	Standard        bool
	Module          struct{ Path string }
}

func (p listed) isOurs() bool { return p.Module.Path == "holdfast" }

// list returns a package and its dependencies on a system, each after those that it imports.
func list(t *testing.T, system, pkg string) (all []listed) {
	cmd := exec.Command("go", "list", "-deps", "-json=ImportPath,Dir,GoFiles,ImportMap,Standard,Module", pkg)
	cmd.Env = append(os.Environ(), "GOOS="+system, "CGO_ENABLED=0")
	cmd.Stderr = t.Output()
	out, err := cmd.Output()
	if err != nil {
		t.Fatal(err)
	}

	decoder := json.NewDecoder(bytes.NewReader(out))
	for decoder.More() {
		var next listed
		if err := decoder.Decode(&next); err != nil {
			t.Fatal(err)
		}
		all = append(all, next)
	}
	return all
}

type importer func(path string) *types.Package

func (f importer) Import(path string) (*types.Package, error) {
	if p := f(path); p != nil {
		return p, nil
	}
	return nil, os.ErrNotExist
}

// parsers maps the path of a file to the function that parses it once.
var parsers sync.Map

// parseOnce parses a file. Most are the same on all systems.
func parseOnce(path string) (*ast.File, error) {
	parse, _ := parsers.LoadOrStore(path, sync.OnceValues(func() (*ast.File, error) {
		return parser.ParseFile(positions, path, nil, parser.SkipObjectResolution)
	}))
	return parse.(func() (*ast.File, error))()
}

// typeCheck checks packages from their source, which takes a fraction of the time of compiling
// them. It skips the function bodies of other modules. info may be nil.
func typeCheck(packages []listed, info *types.Info, report func(error)) map[string]*types.Package {
	checked := map[string]*types.Package{}
	for _, pkg := range packages {
		var syntax []*ast.File
		for _, name := range pkg.GoFiles {
			file, err := parseOnce(filepath.Join(pkg.Dir, name))
			if err != nil {
				report(err)
			}
			syntax = append(syntax, file)
		}

		if pkg.ImportPath == "unsafe" {
			checked[pkg.ImportPath] = types.Unsafe
			continue
		}

		lookUp := func(path string) *types.Package { return checked[cmp.Or(pkg.ImportMap[path], path)] }
		config := types.Config{IgnoreFuncBodies: !pkg.isOurs(), Error: report, Importer: importer(lookUp)}
		checked[pkg.ImportPath], _ = config.Check(pkg.ImportPath, positions, syntax, info) // errors go to report
	}
	return checked
}

func TestClientIsLight(t *testing.T) {
	for _, pkg := range list(t, "linux", "holdfast/client") {
		allowed := slices.Contains(clientImports, pkg.ImportPath) || slices.Contains(clientImports, pkg.Module.Path)
		if !pkg.Standard && !allowed {
			t.Errorf("the client depends on %s, want only the standard library and clientImports", pkg.ImportPath)
		}
	}
}

func TestOtherSystems(t *testing.T) {
	t.Parallel()
	for system, pkg := range map[string]string{"windows": "holdfast/client", "darwin": "holdfast/cmd/holdfast"} {
		typeCheck(list(t, system, pkg), nil, func(err error) { t.Errorf("GOOS=%s go build %s: %v", system, pkg, err) })
	}
}

// TestNoOrOfErrors rejects cmp.Or on errors. It reads as "stop at the first error", but all of its
// arguments are evaluated. Return early, or use errors.Join if every step is meant to run.
func TestNoOrOfErrors(t *testing.T) {
	t.Parallel()
	info := &types.Info{Instances: map[*ast.Ident]types.Instance{}}
	typeCheck(list(t, "linux", "holdfast/cmd/holdfast"), info, func(err error) { t.Error(err) })
	errorType := types.Universe.Lookup("error").Type()

	calls := 0
	for name, instance := range info.Instances {
		if name.Name != "Or" {
			continue
		}
		calls++
		if types.AssignableTo(instance.TypeArgs.At(0), errorType) {
			t.Errorf("%s: cmp.Or does not stop at the first error", positions.Position(name.Pos()))
		}
	}
	if calls == 0 {
		t.Error("found no call of cmp.Or, want at least those that choose a default")
	}
}
