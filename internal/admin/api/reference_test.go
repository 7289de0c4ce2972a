package api

import (
	"encoding"
	"flag"
	"fmt"
	"go/ast"
	"go/doc/comment"
	"go/parser"
	"go/token"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"
)

var update = flag.Bool("update", false, "write docs/reference/api.md anew")

// TestReference checks that docs/reference/api.md matches the code.
func TestReference(t *testing.T) {
	const path = "../../../docs/reference/api.md"
	old, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	const mark = "<!-- What follows is made by `go test ./internal/admin/api -update`. -->\n"
	head, _, ok := strings.Cut(string(old), mark)
	if !ok {
		t.Fatalf("%s lacks the line %q", path, mark)
	}
	want := head + mark + "\n" + reference(t)
	switch {
	case *update:
		if err := os.WriteFile(path, []byte(want), 0o644); err != nil {
			t.Fatal(err)
		}
	case string(old) != want:
		t.Errorf("%s does not say what the code does: run this with -update", path)
	}
}

// reference documents all routes and their request and response types.
func reference(t *testing.T) string {
	var out strings.Builder
	types := &typeList{comments: fieldComments(t)}
	out.WriteString("| request | takes | gives | | for who may |\n| --- | --- | --- | --- | --- |\n")
	for _, rt := range routes(fakeNode{}) {
		fmt.Fprintf(&out, "| `%s` | %s | %s | %s | %s |\n", rt.pattern, types.name(rt.takes), types.name(rt.gives), rt.does, rt.right)
	}
	out.WriteString("\n## Types\n")
	for i := 0; i < len(types.named); i++ {
		types.describe(&out, types.named[i])
	}
	return out.String()
}

// typeList holds the types that the reference describes, in order of first mention.
type typeList struct {
	named    []reflect.Type
	comments map[string]string // by package, type and field
}

// name returns a link to the description of a value's type.
func (l *typeList) name(v any) string {
	if v == nil {
		return ""
	}
	return l.link(reflect.TypeOf(v))
}

func (l *typeList) link(t reflect.Type) string {
	text := reflect.TypeFor[encoding.TextMarshaler]()
	switch {
	case t == reflect.TypeFor[time.Time]():
		return "time"
	case t == reflect.TypeFor[time.Duration]():
		return "nanoseconds"
	case t.Implements(text), reflect.PointerTo(t).Implements(text):
		return "string"
	case t.Kind() == reflect.Pointer:
		return l.link(t.Elem())
	case t.Kind() == reflect.Slice && t.Elem().Kind() == reflect.Uint8:
		return "base64"
	case t.Kind() == reflect.Slice, t.Kind() == reflect.Array:
		return "list of " + l.link(t.Elem())
	case t.Kind() == reflect.Map:
		return "object of " + l.link(t.Elem())
	case t.Kind() == reflect.Struct && t.NumField() > 0:
		if !slices.Contains(l.named, t) {
			l.named = append(l.named, t)
		}
		return fmt.Sprintf("[%s](#%s)", l.title(t), strings.ToLower(l.title(t)))
	case t.Kind() == reflect.Bool:
		return "bool"
	case t.Kind() == reflect.String:
		return "string"
	case t.Kind() == reflect.Struct:
		return "{}"
	}
	return "number"
}

// title returns a type's name, qualified with its package if another type already has that name.
func (l *typeList) title(t reflect.Type) string {
	for _, o := range l.named[:slices.Index(l.named, t)] {
		if o.Name() == t.Name() {
			pkg := filepath.Base(t.PkgPath())
			return strings.ToUpper(pkg[:1]) + pkg[1:] + t.Name()
		}
	}
	return t.Name()
}

// describe lists the fields of a struct.
func (l *typeList) describe(out *strings.Builder, t reflect.Type) {
	fmt.Fprintf(out, "\n### %s\n\n%s\n\n| key | type | |\n| --- | --- | --- |\n", l.title(t), l.comments[filepath.Base(t.PkgPath())+"."+t.Name()])
	l.fields(out, t)
}

func (l *typeList) fields(out *strings.Builder, t reflect.Type) {
	where := filepath.Base(t.PkgPath()) + "." + t.Name()
	for i := range t.NumField() {
		f := t.Field(i)
		key, _, _ := strings.Cut(f.Tag.Get("json"), ",")
		switch {
		case key == "-", !f.IsExported():
		case f.Anonymous && key == "" && f.Type.Kind() == reflect.Struct:
			l.fields(out, f.Type)
		default:
			if key == "" {
				key = f.Name
			}
			fmt.Fprintf(out, "| `%s` | %s | %s |\n", key, l.link(f.Type), l.comments[where+"."+f.Name])
		}
	}
}

// fieldComments reads the doc comments of types and their fields from the source.
func fieldComments(t *testing.T) map[string]string {
	comments := make(map[string]string)
	for _, dir := range []string{".", "../../cluster", "../../cluster/config", "../doctor", "../../network/identity", "../../network/address"} {
		files, err := filepath.Glob(filepath.Join(dir, "*.go"))
		if err != nil || len(files) == 0 {
			t.Fatalf("%s: %d files, %v", dir, len(files), err)
		}
		for _, name := range files {
			f, err := parser.ParseFile(token.NewFileSet(), name, nil, parser.ParseComments|parser.SkipObjectResolution)
			if err != nil {
				t.Fatal(err)
			}
			readComments(f, comments)
		}
	}
	return comments
}

func readComments(f *ast.File, into map[string]string) {
	for _, d := range f.Decls {
		g, ok := d.(*ast.GenDecl)
		if !ok || g.Tok != token.TYPE {
			continue
		}
		for _, s := range g.Specs {
			spec := s.(*ast.TypeSpec)
			where := f.Name.Name + "." + spec.Name.Name
			into[where] = inCell(g.Doc.Text() + spec.Doc.Text())
			st, ok := spec.Type.(*ast.StructType)
			if !ok {
				continue
			}
			for _, field := range st.Fields.List {
				for _, name := range field.Names {
					into[where+"."+name.Name] = inCell(field.Doc.Text() + field.Comment.Text())
				}
			}
		}
	}
}

// inCell converts a comment to one line, without links to identifiers that exist only in the code.
func inCell(text string) string {
	var p comment.Parser
	text = string((&comment.Printer{TextWidth: -1}).Text(p.Parse(text)))
	return strings.ReplaceAll(strings.Join(strings.Fields(text), " "), "|", `\|`)
}
