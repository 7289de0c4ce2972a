package compat

import (
	"bytes"
	"encoding/json"
	"fmt"
	"go/ast"
	"go/importer"
	"go/parser"
	"go/token"
	"go/types"
	"io"
	"maps"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"go.etcd.io/raft/v3/raftpb"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/cli"
	"holdfast/internal/cluster"
	"holdfast/internal/network/forward"
	"holdfast/internal/raft/transport"
	"holdfast/internal/server/peerreport"
	"holdfast/internal/volume/content"
)

var (
	// module is the prefix of this module's import paths.
	module = strings.TrimSuffix(reflect.TypeFor[cluster.State]().PkgPath(), "internal/cluster")

	// replicated matches the keys and kinds that logs, replicated records and backups can contain.
	replicated = regexp.MustCompile(
		`^(key|constant) internal/(cluster(/config|/event)?|volume(/\w+)?|backup/repository|` +
			`nfs/locks|wire/(exportfs|predecessor))\.`)
	// local matches the exceptions, which belong to one machine.
	local = regexp.MustCompile(`^key internal/cluster/config\.Local`)

	// frozenConstants matches the constants whose values are stored or sent, by name or by type.
	// Those of a string type that JSON contains are frozen too.
	frozenConstants = regexp.MustCompile(`^internal/(` + strings.Join([]string{
		`cli\.Exit[A-Z]\w*`,
		`volume\.(EntryKind|PieceKind)`, `volume/(schema|content)\.Prefix\w+`, `volume/snapdiff\.ChangeKind`,
		`wire/exportfs\.(SquashMode|Flavor|Transport|AuditLevel)`,
		`nfs/locks\.(phase|certainty)`,
		`raft/transport\.(protocolVersion|kind|refusal)`, `raft/core\.(flag|testimony)[A-Z]\w*`,
		`raft/durable\.context\w+`,
		`network/forward\.status`, `network/link\.Proto\w*`, `server/placement\.Reasons`,
	}, "|") + `)$`)
)

// TestSurface checks that each line of a release's surface still holds, as the files in Go's api
// directory do for its library. New lines are fine, except that a new replicated key needs a new
// cluster version, and must be absent from the JSON until it is used.
func TestSurface(t *testing.T) {
	now := surface(t)
	commands := cli.Command("")
	frozen := map[string]bool{}
	write := func(t *testing.T, file string) {
		sorted := slices.Sorted(maps.Keys(now))
		check(t, os.WriteFile(file, []byte(strings.Join(sorted, "\n")+"\n"), 0o644))
		frozen = now
	}

	forEachRelease(t, "surface.txt", write, func(t *testing.T, file string) {
		text, err := os.ReadFile(file)
		check(t, err)
		for line := range strings.Lines(string(text)) {
			line = withPresentNames(commands, moved.Replace(strings.TrimSpace(line)))
			frozen[line] = true
			if !now.holds(line) {
				t.Errorf("changed or removed: %s", line)
			}
		}
	})

	for line := range now {
		isReplicated := replicated.MatchString(line) && !local.MatchString(line)
		if frozen[line] || !isReplicated {
			continue
		}

		switch {
		case frozen[fmt.Sprint("cluster-version ", clusterversion.Newest)]:
			t.Errorf("needs a new cluster version: %s", line)
		case strings.HasPrefix(line, "key") && !strings.Contains(line, ",omit"):
			t.Errorf("needs omitzero, because earlier releases refuse the key: %s", line)
		}
	}
}

// withPresentNames rewrites a line about a command whose former name still works as an alias.
func withPresentNames(root *cobra.Command, line string) string {
	words := strings.Fields(line)
	if len(words) < 2 || (words[0] != "command" && words[0] != "flag") {
		return line
	}

	command, rest, err := root.Find(words[2:])
	if err != nil {
		return line
	}
	return strings.Join(slices.Concat([]string{words[0], command.CommandPath()}, rest), " ")
}

// lines is a set of statements about the program.
type lines map[string]bool

func (l lines) add(format string, args ...any) { l[fmt.Sprintf(format, args...)] = true }

// holds reports whether a statement is still true. An unnamed struct is spelled out in its line,
// and may gain keys at its end, as a named one may.
func (l lines) holds(statement string) bool {
	fields, endsInStruct := strings.CutSuffix(statement, "}")
	if l[statement] || !endsInStruct {
		return l[statement]
	}

	for line := range l {
		if strings.HasPrefix(line, fields+"; ") {
			return true
		}
	}
	return false
}

// surface describes what this build stores, sends and offers to its users.
func surface(t *testing.T) lines {
	all := lines{}
	for v := clusterversion.Oldest; v <= clusterversion.Newest; v++ {
		all.add("cluster-version %d", v)
	}
	all.addCommand(cli.Command(""))
	all.addMessages(t)

	packages := load(t)
	inJSON := map[string]bool{}
	for _, pkg := range packages {
		all.addKeys(pkg, inJSON)
		all.addCalls(t, pkg)
	}

	// A constant's type may occur in the JSON of any package, so inJSON must be complete by now.
	for _, pkg := range packages {
		all.addConstants(pkg, inJSON)
	}
	return all
}

// addConstants adds a package's string constants of the types in inJSON, and its frozen constants.
func (l lines) addConstants(pkg *source, inJSON map[string]bool) {
	for _, name := range pkg.types.Scope().Names() {
		constant, ok := pkg.types.Scope().Lookup(name).(*types.Const)
		if !ok {
			continue
		}

		typ := describe(constant.Type())
		isString := strings.HasPrefix(constant.Val().String(), `"`)
		if inJSON[typ] && isString {
			l.add("value %s %s", typ, constant.Val().ExactString())
			continue
		}

		typeName := typ[strings.LastIndex(typ, ".")+1:]
		frozenByType := frozenConstants.MatchString(typ) && constant.Exported() == ast.IsExported(typeName)
		frozenByName := frozenConstants.MatchString(pkg.path + "." + name)
		if frozenByType || frozenByName {
			l.add("constant %s.%s %s", pkg.path, name, constant.Val().ExactString())
		}
	}
}

func (l lines) addCommand(c *cobra.Command) {
	l.add("command %s", c.CommandPath())
	c.LocalFlags().VisitAll(func(f *pflag.Flag) {
		l.add("flag %s --%s", c.CommandPath(), f.Name)
		if f.Shorthand != "" {
			l.add("flag %s -%s", c.CommandPath(), f.Shorthand)
		}
	})

	for _, sub := range c.Commands() {
		l.addCommand(sub)
	}
}

// addMessages adds a sample of each binary message between nodes. Their decoders are tested as the
// inverses of these encoders.
func (l lines) addMessages(t *testing.T) {
	frame, _, err := transport.AppendFrame(nil, 1, &raftpb.Message{
		Type:       raftpb.MsgApp,
		From:       2,
		To:         3,
		Term:       4,
		LogTerm:    5,
		Index:      6,
		Commit:     7,
		RejectHint: 8,
		Vote:       9,
		Reject:     true,
		Context:    []byte("c"),
		Entries:    []raftpb.Entry{{Term: 10, Index: 7, Type: raftpb.EntryConfChangeV2, Data: []byte("d")}},
	})
	check(t, err)
	l.add("message raft %x", bytes.Join(frame, nil))

	header := forward.Header{
		Volume: 1,
		Client: netip.MustParseAddrPort("10.0.0.2:3"),
		Local:  netip.MustParseAddrPort("[fd00::4]:5"),
	}
	encoded, err := header.AppendBinary(nil)
	check(t, err)
	l.add("message forward %x", encoded)

	blocks := content.Blocks{
		Range:    content.Range{File: 1, First: 2, End: 4},
		Versions: []uint64{5, 300},
		Intact:   []bool{true, false},
	}
	l.add("message blocks %x", blocks.AppendHead(nil))

	// A report may grow at its end, so only the positions of its fields are frozen.
	for _, field := range reflect.VisibleFields(reflect.TypeFor[peerreport.Report]()) {
		var report peerreport.Report
		switch v := reflect.ValueOf(&report).Elem().FieldByIndex(field.Index); v.Kind() {
		case reflect.Bool:
			v.SetBool(true)
		case reflect.Uint64:
			v.SetUint(300)
		case reflect.String:
			v.SetString("s")
		default:
			continue
		}

		afterDigest := report.Encode()[len(report.Digest):]
		l.add("message report %s %x", field.Name, bytes.TrimRight(afterDigest, "\x00"))
	}
}

// addKeys adds the JSON keys of a package's types, and notes the types of their values in inJSON.
func (l lines) addKeys(pkg *source, inJSON map[string]bool) {
	for id, object := range pkg.info.Defs {
		name, ok := object.(*types.TypeName)
		if !ok || name.IsAlias() {
			continue
		}
		structure, ok := name.Type().Underlying().(*types.Struct)
		if !ok {
			continue
		}
		inFunction := name.Parent() != pkg.types.Scope()
		if inFunction && pkg.path != "internal/cli" {
			continue
		}

		for _, key := range keysOf(structure) {
			l.add("key %s.%s %s", pkg.path, id.Name, key)
			elementType := key[strings.LastIndexAny(key, " ]*")+1:]
			inJSON[elementType] = true
		}
	}
}

// keysOf describes the fields of a struct that is meant for JSON.
func keysOf(structure *types.Struct) (keys []string) {
	tagged := false
	for i := range structure.NumFields() {
		field := structure.Field(i)
		tag := reflect.StructTag(structure.Tag(i)).Get("json")
		visible := field.Exported() || field.Embedded()
		if tag == "-" || !visible {
			continue
		}

		switch {
		case tag != "":
			keys = append(keys, tag+" "+describe(field.Type()))
			tagged = true
		case field.Embedded():
			keys = append(keys, "embeds "+describe(field.Type()))
		default:
			keys = append(keys, field.Name()+" "+describe(field.Type()))
		}
	}

	if !tagged {
		return nil
	}
	return keys
}

// describe returns the name of a type, with package paths relative to the module.
func describe(t types.Type) string {
	relativePath := func(p *types.Package) string { return strings.TrimPrefix(p.Path(), module) }
	return types.TypeString(types.Unalias(t), relativePath)
}

// addCalls adds what a package declares by calling a function: operations, the output of commands,
// metrics and alerts.
func (l lines) addCalls(t *testing.T, pkg *source) {
	for _, file := range pkg.files {
		for _, decl := range file.Decls {
			function := ""
			if f, ok := decl.(*ast.FuncDecl); ok {
				function = f.Name.Name
			}
			isPrinter := slices.Contains([]string{"print", "printJSON", "printList"}, function)

			ast.Inspect(decl, func(node ast.Node) bool {
				if field, ok := node.(*ast.KeyValueExpr); ok && pkg.path == "internal/admin/alert" {
					l.addAlert(pkg, field)
				}
				call, ok := node.(*ast.CallExpr)
				if !ok || len(call.Args) == 0 {
					return true
				}

				l.addOperation(pkg, call)
				if pkg.path == "internal/admin/metrics" {
					added := l.addMetric(pkg, call)
					return !added
				}
				if pkg.path == "internal/cli" && !isPrinter {
					l.addOutput(t, pkg, function, call)
				}
				return true
			})
		}
	}
}

// addAlert adds the code of an alert, if a field of a literal sets one.
func (l lines) addAlert(pkg *source, field *ast.KeyValueExpr) {
	code := pkg.text(field.Value)
	if fmt.Sprint(field.Key) == "Code" && code != "" {
		l.add("alert %s", code)
	}
}

// addOperation adds the operation of the API that a call declares, if it does.
func (l lines) addOperation(pkg *source, call *ast.CallExpr) {
	result := describe(pkg.info.TypeOf(call))
	pattern := pkg.text(call.Args[0])
	if strings.HasPrefix(result, "client/api.Op[") && pattern != "" {
		l.add("operation %s %s", pattern, strings.TrimPrefix(result, "client/api.Op"))
	}
}

// addOutput adds the type that a call in the named function prints as JSON, if it does.
func (l lines) addOutput(t *testing.T, pkg *source, function string, call *ast.CallExpr) {
	callee := types.ExprString(call.Fun)
	prints := strings.HasSuffix(callee, "o.print") || strings.HasSuffix(callee, "o.printJSON")
	encodes := strings.HasSuffix(callee, "o.out).Encode")

	var value ast.Expr
	switch {
	case callee == "printList":
		value = call.Args[1]
	case prints || encodes:
		value = call.Args[0]
	default:
		return
	}

	typ := describe(pkg.info.TypeOf(value))
	l.add("output %s %s", function, strings.TrimPrefix(typ, "*"))

	anonymous := strings.HasPrefix(typ, "struct{") && typ != "struct{}"
	if anonymous || strings.HasSuffix(typ, "any") {
		t.Errorf("%s prints a %s: give it a named type, so that its keys can be frozen", function, typ)
	}
}

// addMetric adds the name and the labels of the metric that a call declares, if it does. Its
// strings are then a name, a sentence of help, and the labels.
func (l lines) addMetric(pkg *source, call *ast.CallExpr) bool {
	var texts []string
	ast.Inspect(call, func(n ast.Node) bool {
		// A long text is a sum of literals.
		if sum, ok := n.(*ast.BinaryExpr); ok && pkg.text(sum) != "" {
			texts = append(texts, pkg.text(sum))
			return false
		}
		if lit, ok := n.(*ast.BasicLit); ok && lit.Kind == token.STRING {
			texts = append(texts, pkg.text(lit))
		}
		return true
	})

	if len(texts) < 2 || strings.Contains(texts[0], " ") || !strings.HasSuffix(texts[1], ".") {
		return false
	}
	l.add("metric %s %v", strings.TrimPrefix(texts[0], "holdfast_"), texts[2:])
	return true
}

// source is a package of the product, with its types.
type source struct {
	path  string // within the module
	files []*ast.File
	types *types.Package
	info  types.Info
}

// text returns the value of a constant string, or "".
func (p *source) text(e ast.Expr) string {
	if v := p.info.Types[e].Value; v != nil && strings.HasPrefix(v.ExactString(), `"`) {
		return strings.Trim(v.ExactString(), `"`)
	}
	return ""
}

// load type-checks the packages that the program consists of.
func load(t *testing.T) (all []*source) {
	list := exec.Command("go", "list", "-deps", "-export", "-json=ImportPath,Dir,GoFiles,Export", module+"cmd/holdfast")
	list.Stderr = os.Stderr
	out, err := list.Output()
	check(t, err)

	exports := map[string]string{}
	openExport := func(path string) (io.ReadCloser, error) { return os.Open(exports[path]) }
	positions := token.NewFileSet()
	config := types.Config{Importer: importer.ForCompiler(positions, "gc", openExport)}

	decoder := json.NewDecoder(bytes.NewReader(out))
	for decoder.More() {
		var listed struct {
			ImportPath, Dir, Export string
			GoFiles                 []string
		}
		check(t, decoder.Decode(&listed))
		exports[listed.ImportPath] = listed.Export

		path, ours := strings.CutPrefix(listed.ImportPath, module)
		if !ours {
			continue
		}

		pkg := &source{
			path: path,
			info: types.Info{Types: map[ast.Expr]types.TypeAndValue{}, Defs: map[*ast.Ident]types.Object{}},
		}
		for _, name := range listed.GoFiles {
			file, err := parser.ParseFile(positions, filepath.Join(listed.Dir, name), nil, parser.SkipObjectResolution)
			check(t, err)
			pkg.files = append(pkg.files, file)
		}

		pkg.types, err = config.Check(listed.ImportPath, positions, pkg.files, &pkg.info)
		check(t, err)
		all = append(all, pkg)
	}
	return all
}
