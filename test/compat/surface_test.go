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
	replicated = regexp.MustCompile(`^(key|constant) internal/(cluster(/config|/event)?|volume(/\w+)?|backup/repository|nfs/locks|wire/(exportfs|predecessor))\.`)
	// local matches the exceptions, which belong to one machine.
	local = regexp.MustCompile(`^key internal/cluster/config\.Local`)

	// frozenConstants matches the constants whose values are stored or sent, by name or by type.
	// Those of a string type that JSON contains are frozen too.
	frozenConstants = regexp.MustCompile(`^internal/(` + strings.Join([]string{
		`cli\.Exit[A-Z]\w*`,
		`volume\.(EntryKind|PieceKind)`, `volume/(schema|content)\.Prefix\w+`, `volume/snapdiff\.ChangeKind`,
		`wire/exportfs\.(SquashMode|Flavor|Transport|AuditLevel)`,
		`nfs/locks\.(phase|certainty)`,
		`raft/transport\.(protocolVersion|kind|refusal)`, `raft/core\.(flag|testimony)[A-Z]\w*`, `raft/durable\.context\w+`,
		`network/forward\.status`, `network/link\.Proto\w*`, `server/placement\.Reasons`,
	}, "|") + `)$`)
)

// TestSurface checks that each line of a release's surface still holds, as the files in Go's api
// directory do for its library. New lines are fine, except that a new replicated key needs a new
// cluster version, and must be absent from the JSON until it is used.
func TestSurface(t *testing.T) {
	now, frozen := surface(t), map[string]bool{}
	forEachRelease(t, "surface.txt", func(t *testing.T, file string) {
		check(t, os.WriteFile(file, []byte(strings.Join(slices.Sorted(maps.Keys(now)), "\n")+"\n"), 0o644))
		frozen = now
	}, func(t *testing.T, file string) {
		text, err := os.ReadFile(file)
		check(t, err)
		for line := range strings.Lines(string(text)) {
			line = moved.Replace(strings.TrimSpace(line))
			if frozen[line] = true; !now[line] {
				t.Errorf("changed or removed: %s", line)
			}
		}
	})
	for line := range now {
		switch {
		case frozen[line] || !replicated.MatchString(line) || local.MatchString(line):
		case frozen[fmt.Sprint("cluster-version ", clusterversion.Newest)]:
			t.Errorf("needs a new cluster version: %s", line)
		case strings.HasPrefix(line, "key") && !strings.Contains(line, ",omit"):
			t.Errorf("needs omitzero, because earlier releases refuse the key: %s", line)
		}
	}
}

// lines is a set of statements about the program.
type lines map[string]bool

func (l lines) add(format string, args ...any) { l[fmt.Sprintf(format, args...)] = true }

func surface(t *testing.T) lines {
	l := lines{}
	for v := clusterversion.Oldest; v <= clusterversion.Newest; v++ {
		l.add("cluster-version %d", v)
	}
	l.addCommand(cli.Command(""))
	l.addMessages(t)
	packages := load(t)
	inJSON := map[string]bool{}
	for _, p := range packages {
		l.addKeys(p, inJSON)
		l.addCalls(t, p)
	}
	for _, p := range packages {
		for _, name := range p.types.Scope().Names() {
			c, ok := p.types.Scope().Lookup(name).(*types.Const)
			if !ok {
				continue
			}
			if typ := describe(c.Type()); inJSON[typ] && strings.HasPrefix(c.Val().String(), `"`) {
				l.add("value %s %s", typ, c.Val().ExactString())
			} else if frozenConstants.MatchString(typ) && c.Exported() == ast.IsExported(typ[strings.LastIndex(typ, ".")+1:]) || frozenConstants.MatchString(p.path+"."+name) {
				l.add("constant %s.%s %s", p.path, name, c.Val().ExactString())
			}
		}
	}
	return l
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
		Type: raftpb.MsgApp, From: 2, To: 3, Term: 4, LogTerm: 5, Index: 6, Commit: 7, RejectHint: 8, Vote: 9, Reject: true, Context: []byte("c"),
		Entries: []raftpb.Entry{{Term: 10, Index: 7, Type: raftpb.EntryConfChangeV2, Data: []byte("d")}},
	})
	check(t, err)
	l.add("message raft %x", bytes.Join(frame, nil))
	header, err := forward.Header{Volume: 1, Client: netip.MustParseAddrPort("10.0.0.2:3"), Local: netip.MustParseAddrPort("[fd00::4]:5")}.AppendBinary(nil)
	check(t, err)
	l.add("message forward %x", header)
	blocks := content.Blocks{Range: content.Range{File: 1, First: 2, End: 4}, Versions: []uint64{5, 300}, Intact: []bool{true, false}}
	l.add("message blocks %x", blocks.AppendHead(nil))
	// A report may grow at its end, so only the positions of its fields are frozen.
	for _, f := range reflect.VisibleFields(reflect.TypeFor[peerreport.Report]()) {
		var r peerreport.Report
		switch v := reflect.ValueOf(&r).Elem().FieldByIndex(f.Index); v.Kind() {
		case reflect.Bool:
			v.SetBool(true)
		case reflect.Uint64:
			v.SetUint(300)
		case reflect.String:
			v.SetString("s")
		default:
			continue
		}
		l.add("message report %s %x", f.Name, bytes.TrimRight(r.Encode()[len(r.Digest):], "\x00"))
	}
}

// addKeys adds the JSON keys of a package's types, and notes the types of their values in inJSON.
func (l lines) addKeys(p *source, inJSON map[string]bool) {
	for id, object := range p.info.Defs {
		name, ok := object.(*types.TypeName)
		if !ok || name.IsAlias() {
			continue
		}
		s, ok := name.Type().Underlying().(*types.Struct)
		if !ok || name.Parent() != p.types.Scope() && p.path != "internal/cli" {
			continue
		}
		for _, key := range keysOf(s) {
			l.add("key %s.%s %s", p.path, id.Name, key)
			inJSON[key[strings.LastIndexAny(key, " ]*")+1:]] = true
		}
	}
}

// keysOf describes the fields of a struct that is meant for JSON.
func keysOf(s *types.Struct) (keys []string) {
	tagged := false
	for i := range s.NumFields() {
		switch f, tag := s.Field(i), reflect.StructTag(s.Tag(i)).Get("json"); {
		case tag == "-" || !f.Exported() && !f.Embedded():
		case tag != "":
			keys, tagged = append(keys, tag+" "+describe(f.Type())), true
		case f.Embedded():
			keys = append(keys, "embeds "+describe(f.Type()))
		default:
			keys = append(keys, f.Name()+" "+describe(f.Type()))
		}
	}
	if !tagged {
		return nil
	}
	return keys
}

func describe(t types.Type) string {
	return types.TypeString(types.Unalias(t), func(p *types.Package) string { return strings.TrimPrefix(p.Path(), module) })
}

// addCalls adds what a package declares by calling a function: operations, the output of commands,
// metrics and alerts.
func (l lines) addCalls(t *testing.T, p *source) {
	for _, file := range p.files {
		for _, decl := range file.Decls {
			function := ""
			if f, ok := decl.(*ast.FuncDecl); ok {
				function = f.Name.Name
			}
			ast.Inspect(decl, func(n ast.Node) bool {
				if kv, ok := n.(*ast.KeyValueExpr); ok && p.path == "internal/admin/alert" && fmt.Sprint(kv.Key) == "Code" && p.text(kv.Value) != "" {
					l.add("alert %s", p.text(kv.Value))
				}
				call, ok := n.(*ast.CallExpr)
				if !ok || len(call.Args) == 0 {
					return true
				}
				if result := describe(p.info.TypeOf(call)); strings.HasPrefix(result, "client/api.Op[") && p.text(call.Args[0]) != "" {
					l.add("operation %s %s", p.text(call.Args[0]), strings.TrimPrefix(result, "client/api.Op"))
				}
				if p.path == "internal/admin/metrics" {
					return !l.addMetric(p, call)
				}
				if p.path == "internal/cli" && !strings.Contains(" print printJSON printList ", " "+function+" ") {
					l.addOutput(t, p, function, call)
				}
				return true
			})
		}
	}
}

func (l lines) addOutput(t *testing.T, p *source, function string, call *ast.CallExpr) {
	value := call.Args[0]
	switch callee := types.ExprString(call.Fun); {
	case callee == "printList":
		value = call.Args[1]
	case !strings.HasSuffix(callee, "o.print") && !strings.HasSuffix(callee, "o.printJSON") && !strings.HasSuffix(callee, "o.out).Encode"):
		return
	}
	typ := describe(p.info.TypeOf(value))
	if l.add("output %s %s", function, strings.TrimPrefix(typ, "*")); strings.HasSuffix(typ, "any") || strings.HasPrefix(typ, "struct{") && typ != "struct{}" {
		t.Errorf("%s prints a %s: give it a named type, so that its keys can be frozen", function, typ)
	}
}

// addMetric adds the name and the labels of the metric that a call declares, if it does. Its
// strings are then a name, a sentence of help, and the labels.
func (l lines) addMetric(p *source, call *ast.CallExpr) bool {
	var texts []string
	ast.Inspect(call, func(n ast.Node) bool {
		if lit, ok := n.(*ast.BasicLit); ok && lit.Kind == token.STRING {
			texts = append(texts, p.text(lit))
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
	exports, positions := map[string]string{}, token.NewFileSet()
	config := types.Config{Importer: importer.ForCompiler(positions, "gc", func(path string) (io.ReadCloser, error) { return os.Open(exports[path]) })}
	for d := json.NewDecoder(bytes.NewReader(out)); d.More(); {
		var listed struct {
			ImportPath, Dir, Export string
			GoFiles                 []string
		}
		check(t, d.Decode(&listed))
		exports[listed.ImportPath] = listed.Export
		path, ours := strings.CutPrefix(listed.ImportPath, module)
		if !ours {
			continue
		}
		p := &source{path: path, info: types.Info{Types: map[ast.Expr]types.TypeAndValue{}, Defs: map[*ast.Ident]types.Object{}}}
		for _, name := range listed.GoFiles {
			file, err := parser.ParseFile(positions, filepath.Join(listed.Dir, name), nil, parser.SkipObjectResolution)
			check(t, err)
			p.files = append(p.files, file)
		}
		p.types, err = config.Check(listed.ImportPath, positions, p.files, &p.info)
		check(t, err)
		all = append(all, p)
	}
	return all
}
