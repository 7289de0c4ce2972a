package policy

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"regexp"
	"slices"
	"testing"
)

var (
	mutexType = regexp.MustCompile(`^\*?(sync|wait)\.(Mutex|RWMutex|Locker)$`)
	// mutexName finds the mutexes that have a type of their own.
	mutexName = regexp.MustCompile(`(Mu|Mutex)$`)
)

// exportedMutexes returns the fields through which another package could take a mutex of file.
func exportedMutexes(file *ast.File) (found []string) {
	for node := range ast.Preorder(file) {
		spec, ok := node.(*ast.TypeSpec)
		if !ok {
			continue
		}
		structure, ok := spec.Type.(*ast.StructType)
		if !ok {
			continue
		}

		for _, field := range structure.Fields.List {
			isMutex := mutexType.MatchString(types.ExprString(field.Type))
			embedded := len(field.Names) == 0
			if isMutex && embedded && spec.Name.IsExported() {
				found = append(found, spec.Name.Name+".Lock")
			}

			for _, name := range field.Names {
				if name.IsExported() && (isMutex || mutexName.MatchString(name.Name)) {
					found = append(found, spec.Name.Name+"."+name.Name)
				}
			}
		}
	}
	return found
}

// TestMutexesArePrivate keeps each lock order within one package, where a reader can verify it.
func TestMutexesArePrivate(t *testing.T) {
	eachFile(t, func(path string, _ bool, file *ast.File) {
		if path == "internal/base/wait/mutex.go" {
			return // its types are mutexes themselves
		}
		for _, name := range exportedMutexes(file) {
			t.Errorf("%s: %s exports a mutex; export the operations that need it instead", path, name)
		}
	})
}

func TestExportedMutexesAreFound(t *testing.T) {
	const source = `package x
		type Named struct { mu, Guard sync.Mutex; Shared *wait.RWMutex; StateMu stateLock; Count int }
		type Embedding struct { sync.RWMutex }
		type private struct { sync.Mutex }`
	file, err := parser.ParseFile(token.NewFileSet(), "x.go", source, parser.SkipObjectResolution)
	if err != nil {
		t.Fatal(err)
	}

	want := []string{"Named.Guard", "Named.Shared", "Named.StateMu", "Embedding.Lock"}
	if got := exportedMutexes(file); !slices.Equal(got, want) {
		t.Errorf("found %q, want %q", got, want)
	}
}
