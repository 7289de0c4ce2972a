package client

import (
	"errors"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	"holdfast/internal/raft/replica"
)

// TestOtherModule builds the example as a program in a module of its own, which cannot import
// internal packages, and checks that it does not depend on Raft or Pebble.
func TestOtherModule(t *testing.T) {
	root, err := filepath.Abs("..")
	if err != nil {
		t.Fatal(err)
	}
	read := func(name string) string {
		b, err := os.ReadFile(filepath.Join(root, name))
		if err != nil {
			t.Fatal(err)
		}
		return string(b)
	}
	dir := t.TempDir()
	write := func(name, text string) error { return os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600) }
	err = errors.Join(
		write("go.mod", strings.Replace(read("go.mod"), "module holdfast", "module example.com/other", 1)+"\nrequire holdfast v0.0.0\nreplace holdfast => "+root+"\n"),
		write("go.sum", read("go.sum")),
		write("main.go", strings.NewReplacer("package client_test", "package main", "func Example", "func main").Replace(read("client/example_test.go"))))
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.CommandContext(t.Context(), "go", "list", "-deps", "-export", ".") // -export compiles
	cmd.Dir = dir
	out, err := cmd.CombinedOutput()
	if err != nil || !strings.Contains(string(out), "holdfast/client\n") {
		t.Fatalf("%v\n%s", err, out)
	}
	for line := range strings.Lines(string(out)) {
		if strings.Contains(line, "raft") || strings.Contains(line, "pebble") {
			t.Errorf("the client depends on %s", line)
		}
	}
}

// TestTypesCanBeNamed checks that types.go has an alias for each internal type that the client's
// methods use, directly or in a field.
func TestTypesCanBeNamed(t *testing.T) {
	aliases, err := os.ReadFile("types.go")
	if err != nil {
		t.Fatal(err)
	}
	seen := map[reflect.Type]bool{}
	var visit func(typ reflect.Type)
	visit = func(typ reflect.Type) {
		if seen[typ] {
			return
		}
		seen[typ] = true
		internal := strings.HasPrefix(typ.PkgPath(), "holdfast/internal/")
		if name := path.Base(typ.PkgPath()) + "." + typ.Name(); internal && !strings.Contains(string(aliases), "= "+name+"\n") {
			t.Errorf("%s has no alias", name)
		}
		switch typ.Kind() {
		case reflect.Pointer, reflect.Slice, reflect.Map:
			visit(typ.Elem())
		case reflect.Struct:
			for f := range typ.Fields() {
				if internal && f.IsExported() {
					visit(f.Type)
				}
			}
		}
	}
	for m := range reflect.TypeFor[*Client]().Methods() {
		for typ := range m.Type.Ins() {
			visit(typ)
		}
		for typ := range m.Type.Outs() {
			visit(typ)
		}
	}
}

func TestWitnessBit(t *testing.T) {
	if !replica.IsWitness(witnessBit | 3) {
		t.Error("Remote would not recognize a witness")
	}
}
