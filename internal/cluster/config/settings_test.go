package config

import (
	"encoding/json"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"net/netip"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
)

// TestEverySetting changes each setting in turn, and checks that neither Diff, Clone, the file nor
// JSON overlooks it.
func TestEverySetting(t *testing.T) {
	spec := new(Default[Spec]())
	visit := func(f func(*field, reflect.Value)) {
		schemaOf(reflect.TypeFor[Spec]()).visit(reflect.ValueOf(spec).Elem(), f)
	}

	// Each list gets one element, so that the settings inside it are visited too.
	visit(func(f *field, parent reflect.Value) {
		if f.isList() && f.inner != nil {
			f.of(parent).Set(reflect.Append(f.of(parent), f.inner.defaults))
		} else if f.isList() {
			f.of(parent).Set(reflect.MakeSlice(f.Type, 1, 1))
		}
	})
	spec.Volumes[0].Complete()
	spec.Nodes[0].Zone = "z"
	spec.Volumes[0].ClientLimits[0].Match = Network(netip.MustParsePrefix("::/0"))

	visit(func(f *field, parent reflect.Value) {
		if f.inner != nil {
			return
		}

		name := parent.Type().Name() + "." + f.Name
		old := spec.Clone()
		v := f.of(parent)
		if f.isList() {
			v = v.Index(0)
		}
		switch {
		case v.CanInt():
			v.SetInt(v.Int() + 1)
		case v.CanUint():
			v.SetUint(v.Uint() + 1)
		case v.Kind() == reflect.Bool:
			v.SetBool(!v.Bool())
		case v.Kind() == reflect.String:
			v.SetString(v.String() + "x")
		default:
			v.Set(reflect.ValueOf(Prefix(netip.MustParsePrefix("10.0.0.0/8"))).Convert(v.Type()))
		}

		ignored := f.Tag.Get("diff") == "-"
		if changes := Diff(old, spec); (len(changes) == 0) != ignored {
			t.Errorf("%s: the changes are %v, want ignored=%v", name, changes, ignored)
		}
		if string(old.YAML()) == string(spec.YAML()) {
			t.Errorf("%s is not in the file", name)
		}

		var decoded Spec
		text, _ := json.Marshal(spec)
		err := json.Unmarshal(text, &decoded)
		if err != nil || !cmp.Equal(spec, &decoded, samePrefix, cmpopts.EquateEmpty()) {
			t.Errorf("%s does not survive JSON: %s", name, text)
		}
	})
}

// TestDefaults checks that each default is valid, and also applies to the API.
func TestDefaults(t *testing.T) {
	var check func(s *schema)
	check = func(s *schema) {
		for _, f := range s.fields {
			if f.defaultValue.IsValid() && f.validate(f.defaultValue) != nil {
				t.Errorf("the default of %s is invalid: %v", f.key, f.validate(f.defaultValue))
			}
			if f.inner == nil {
				continue
			}

			check(f.inner)
			if f.isList() {
				v := reflect.New(f.Type.Elem())
				if err := json.Unmarshal([]byte("{}"), v.Interface()); err != nil {
					t.Fatal(err)
				}
				options := cmp.Options{samePrefix, cmpopts.EquateEmpty(), cmpopts.IgnoreFields(VolumeSpec{}, "Listen")}
				if diff := cmp.Diff(f.inner.defaults.Interface(), v.Elem().Interface(), options); diff != "" {
					t.Errorf("%v needs an UnmarshalJSON method like that of Export: %s", f.Type.Elem(), diff)
				}
			}
		}
	}

	check(schemaOf(reflect.TypeFor[Spec]()))
	check(schemaOf(reflect.TypeFor[Local]()))
	if got := Default[Local]().Listen; got != WithPort("") {
		t.Errorf("nodes listen on %s, want %s", got, WithPort(""))
	}
}

// TestTopics keeps the web page from showing a long list of settings without headings.
func TestTopics(t *testing.T) {
	const mostWithoutTopics = 16

	var check func(s *schema)
	check = func(s *schema) {
		for _, f := range s.fields {
			if len(s.fields) > mostWithoutTopics && f.Tag.Get("topic") == "" {
				t.Errorf("%v.%s needs the tag topic", s.defaults.Type(), f.Name)
			}
			if f.inner != nil {
				check(f.inner)
			}
		}
	}
	check(schemaOf(reflect.TypeFor[Spec]()))
}

func TestSet(t *testing.T) {
	for _, tt := range []struct{ flag, texts, want string }{
		{"every", "1h 2h", "2h"},
		{"every", "1s", "1s is too small; the minimum is 1m"},
		{"max-age", "none", ""},
		{"max-age", "0", ""},
		{"export", "/a,/b /c", "/a, /b, /c"},
		{"export", "", ""},
		{"repository", "/b", "/b"},
		{"at", "25:00", `"25:00" is not a time of day, such as 02:30`},
		{"keep", "monthly=1,last=2", "last=2,monthly=1"},
		{
			"keep",
			"last=1,last=2",
			`"last=1,last=2" is not a list of KEY=VALUE; the keys are last, frequent, hourly, daily, weekly, monthly`,
		},
	} {
		got := "no such flag"
		b := Backup{Exports: []string{"/old"}, MaxAge: 1, Keep: Retention{Daily: 1}}
		for _, s := range Settings[Backup]() {
			if s.Flag != tt.flag {
				continue
			}
			err := s.Set(&b, strings.Split(tt.texts, " ")...)
			got = s.Get(&b)
			if err != nil {
				got = err.Error()
			}
		}

		if got != tt.want {
			t.Errorf("--%s %s: got %s, want %s", tt.flag, tt.texts, got, tt.want)
		}
	}
}

// fieldComments returns the doc comments of the package's fields by TYPE.FIELD, without the Go name
// that starts each.
func fieldComments(t *testing.T) map[string]string {
	comments := map[string]string{}
	names, _ := filepath.Glob("*.go")
	for _, name := range names {
		file, err := parser.ParseFile(token.NewFileSet(), name, nil, parser.ParseComments)
		if err != nil {
			t.Fatal(err)
		}

		var parent string
		for n := range ast.Preorder(file) {
			switch n := n.(type) {
			case *ast.TypeSpec:
				parent = n.Name.Name
			case *ast.Field:
				words := strings.Fields(n.Doc.Text())
				if n.Tag != nil && len(words) > 2 && words[0] == n.Names[0].Name {
					text := strings.Join(words[1:], " ")
					text = strings.TrimPrefix(text, "is ")
					comments[parent+"."+words[0]] = strings.TrimPrefix(text, "are ")
				}
			}
		}
	}
	return comments
}

// constraints describes the valid values of a field.
func constraints(setting *field) (text string) {
	if setting.enumValues != nil {
		text += " One of: " + join(setting.enumValues) + "."
	}

	switch {
	case setting.min.IsValid() && setting.max.IsValid():
		text += fmt.Sprintf(" From %v to %v.", setting.min, setting.max)
	case setting.min.IsValid() && fmt.Sprint(setting.min) != "1":
		text += fmt.Sprintf(" At least %v.", setting.min)
	case setting.max.IsValid():
		text += fmt.Sprintf(" At most %v.", setting.max)
	}

	if setting.zeroMeaning != "" {
		text += " `none` means " + setting.zeroMeaning + "."
	}
	return text
}

// TestReference checks help.json, and the tables of the reference page, against the declarations.
func TestReference(t *testing.T) {
	const pageName = "../../../docs/reference/configuration.md"
	comments := fieldComments(t)
	help := map[string]string{}
	code := func(text string) string { return strings.TrimPrefix("`"+text+"`", "``") }

	// rows returns the table of a schema's settings, and collects the help of their flags.
	var rows func(s *schema, parent string) string
	rows = func(s *schema, parent string) (table string) {
		for _, f := range s.fields {
			name := s.defaults.Type().Name() + "." + f.Name
			key := joinKey(parent, f.key)
			if f.isSection() {
				table += rows(f.inner, key)
				continue
			}
			if comments[name] == "" {
				t.Fatalf("%s needs a doc comment that starts with its name", name)
			}

			text := comments[name] + constraints(f)
			def := ""
			flag, _, _ := strings.Cut(f.Tag.Get("flag"), " ")
			if flag != "" {
				flag = "--" + flag
				help[name] = strings.ReplaceAll(strings.TrimSuffix(text, "."), "`", `"`)
			}
			if f.flow {
				text += " Keys: `" + strings.Join(f.inner.keys(), "`, `") + "`."
			}

			if f.required {
				def = "required"
			} else if f.defaultValue.IsValid() {
				def = code(flowYAML(f.defaultValue))
			}
			table += fmt.Sprintf("| `%s` | %s | %s | %s |\n", key, code(flag), def, strings.ToUpper(text[:1])+text[1:])
		}
		return table
	}

	text, err := os.ReadFile(pageName)
	if err != nil {
		t.Fatal(err)
	}
	page := string(text)

	// fill replaces the page's tables for a schema and for the lists in it.
	var fill func(s *schema)
	fill = func(s *schema) {
		marker := "[//]: # (generated from config." + s.defaults.Type().Name() + ")\n\n"
		before, after, ok := strings.Cut(page, marker)
		if !ok {
			t.Errorf("the page needs a section with the line %s", marker)
		}
		for strings.HasPrefix(after, "|") {
			_, after, _ = strings.Cut(after, "\n")
		}

		page = before + marker + "| key | flag | default | meaning |\n| --- | --- | --- | --- |\n" + rows(s, "") + after
		for _, f := range s.fields {
			if f.isList() && f.inner != nil && !f.flow {
				fill(f.inner)
			}
		}
	}

	fill(schemaOf(reflect.TypeFor[Local]()))
	fill(schemaOf(reflect.TypeFor[Spec]()))

	helpText, _ := json.MarshalIndent(help, "", " ")
	for name, want := range map[string]string{pageName: page, "help.json": string(helpText) + "\n"} {
		if *update {
			if err := os.WriteFile(name, []byte(want), 0o644); err != nil {
				t.Fatal(err)
			}
		}
		if got, _ := os.ReadFile(name); string(got) != want {
			t.Errorf("%s is out of date; run `./dev generate`", name)
		}
	}
}

func BenchmarkClone(b *testing.B) {
	v := NewVolume("v")
	for i := range 10_000 {
		v.Exports = append(v.Exports, Export{
			Path:    fmt.Sprint("/", i),
			Clients: []Client{{Match: "*", Options: []string{"rw"}}},
		})
	}
	for b.Loop() {
		v.Clone()
	}
}
