package config

import (
	"errors"
	"fmt"
	"reflect"
	"strconv"
	"strings"

	"github.com/goccy/go-yaml"
	"github.com/goccy/go-yaml/ast"
	"github.com/goccy/go-yaml/parser"
	"github.com/goccy/go-yaml/token"
)

// hinter is implemented by structs that offer advice about keys that users often put in the wrong
// place.
type hinter interface {
	// hint returns advice for a misplaced key, or "".
	hint(key string) string
}

// shorthand is implemented by structs that may be written as a single scalar. The short method
// returns the key that the scalar is assigned to.
type shorthand interface{ short() (key string) }

// position is the location of a value in the file.
type position struct{ line, column int }

// decoder fills structs from a syntax tree. It collects errors and continues, so that the user sees
// all of them in one run.
type decoder struct {
	file      string
	lines     []string
	errs      Errors
	positions map[string]position // position of every value, keyed like Error.Key
	bad       map[string]bool     // keys that already have an error
	anchors   map[string]ast.Node
	depth     int
	values    int
	// optional means that the file may be empty.
	optional bool
	// generated means that the text was generated from values, so errors should cite keys rather
	// than lines.
	generated bool
}

// maxDepth limits nesting, including aliases of aliases. Valid files are about a tenth as deep.
const maxDepth = 64

// maxValues limits the number of values that nested aliases expand to. A file with 10,000 exports
// has fewer.
const maxValues = 1 << 18

func newDecoder(file string, text []byte) *decoder {
	return &decoder{
		file:      file,
		lines:     strings.Split(string(text), "\n"),
		positions: make(map[string]position),
		bad:       make(map[string]bool),
		anchors:   make(map[string]ast.Node),
	}
}

// fail records an error at a position in the file.
func (d *decoder) fail(at position, key, format string, args ...any) {
	e := &Error{File: d.file, Line: at.line, Column: max(at.column, 1), Key: key, Message: fmt.Sprintf(format, args...)}
	if at.line > 0 && at.line <= len(d.lines) {
		e.Source = strings.TrimRight(d.lines[at.line-1], "\r")
	}
	d.errs = append(d.errs, e)
	d.bad[key] = true
}

// failAt records an error at the value of a key or, if the file has no such value, at its closest
// parent.
func (d *decoder) failAt(key, format string, args ...any) {
	for k := key; ; {
		if at, ok := d.positions[k]; ok {
			d.fail(at, key, format, args...)
			return
		}
		cut := strings.LastIndexAny(k, ".[")
		if cut < 0 {
			d.fail(position{}, key, format, args...)
			return
		}
		k = k[:cut]
	}
}

// result returns the recorded Errors in line order, or nil.
func (d *decoder) result() error {
	if len(d.errs) == 0 {
		return nil
	}
	d.errs.sort()
	if d.generated {
		for _, e := range d.errs {
			e.Line = 0
			e.Column = 0
			e.Source = ""
		}
	}
	return d.errs
}

// has reports whether the file has a value for key, valid or not.
func (d *decoder) has(key string) bool {
	_, ok := d.positions[key]
	return ok
}

// usable reports whether the file has a value for key that has caused no error so far.
func (d *decoder) usable(key string) bool { return d.has(key) && !d.bad[key] }

// parse reads the text and decodes its only document into v, a pointer to a struct.
func (d *decoder) parse(text []byte, v any) {
	f, err := parser.ParseBytes(text, 0, parser.AllowDuplicateMapKey())
	if err != nil {
		if syntax, ok := errors.AsType[yaml.Error](err); ok && syntax.GetToken() != nil {
			at := positionOf(syntax.GetToken())
			message := syntax.GetMessage()
			if at.line > 0 && at.line <= len(d.lines) && strings.HasPrefix(d.lines[at.line-1], "\t") {
				message += "; YAML must be indented with spaces"
			}
			if strings.Contains(message, "not allowed in this context") {
				message += "; check that the line is indented like the lines above it"
			}
			d.fail(at, "", "%s", message)
			return
		}
		d.fail(position{}, "", "%s", err)
		return
	}
	var body ast.Node
	for _, doc := range f.Docs {
		switch {
		case doc.Body == nil || doc.Body.Type() == ast.CommentType:
		case body == nil:
			body = doc.Body
		default:
			d.fail(positionOfNode(doc.Body), "", "a second YAML document starts here; the file must contain only one")
		}
	}
	if body == nil {
		if !d.optional {
			d.fail(position{}, "", "the file is empty")
		}
		return
	}
	d.value(body, reflect.ValueOf(v).Elem(), "", nil)
}

func positionOf(t *token.Token) position {
	if t == nil || t.Position == nil {
		return position{}
	}
	return position{line: t.Position.Line, column: t.Position.Column}
}

// positionOfNode returns the start of a node. Block mappings need special handling, because their
// token is the first colon rather than the first key.
func positionOfNode(n ast.Node) position {
	switch n := n.(type) {
	case *ast.MappingNode:
		if !n.IsFlowStyle && len(n.Values) > 0 {
			return positionOf(n.Values[0].Key.GetToken())
		}
	case *ast.MappingValueNode:
		return positionOf(n.Key.GetToken())
	}
	return positionOf(n.GetToken())
}

// value decodes a node into v; key names it in messages. f declares v, or the list that v is in.
func (d *decoder) value(n ast.Node, v reflect.Value, key string, f *field) {
	d.depth++
	if d.depth > maxDepth {
		d.fail(positionOfNode(n), key, "nested too deeply")
		d.depth--
		return
	}
	defer func() { d.depth-- }()
	d.values++
	if d.values > maxValues {
		if d.values == maxValues+1 {
			d.fail(positionOfNode(n), key, "the file has more than %d values after expanding aliases", maxValues)
		}
		return
	}
	switch t := n.(type) {
	case *ast.AnchorNode:
		d.anchors[t.Name.GetToken().Value] = t.Value
		d.value(t.Value, v, key, f)
		return
	case *ast.AliasNode:
		name := t.Value.GetToken().Value
		target, ok := d.anchors[name]
		if !ok {
			d.positions[key] = positionOfNode(n)
			d.fail(positionOfNode(n), key, "anchor &%s is not defined before this alias", name)
			return
		}
		d.value(target, v, key, f)
		return
	case *ast.TagNode:
		d.value(t.Value, v, key, f)
		return
	}
	d.positions[key] = positionOfNode(n)
	switch {
	case isStruct(v.Type()):
		d.structure(n, v, key)
	case v.Kind() == reflect.Slice:
		d.list(n, v, key, f)
	case v.Kind() == reflect.Map:
		d.stringMap(n, v, key, f)
	default:
		d.scalar(n, key, func(text string) error { return f.set(v, text) })
	}
}

// scalar decodes a plain value by passing its text to the given function.
func (d *decoder) scalar(n ast.Node, key string, set func(text string) error) {
	text, ok := textOf(n)
	if !ok {
		d.fail(positionOfNode(n), key, "expected a plain value, got %s", describe(n))
		return
	}
	if err := set(text); err != nil {
		d.fail(positionOfNode(n), key, "%s", err)
	}
}

// textOf returns a scalar as it is written: 0755 stays 0755, and 1.10 stays 1.10.
func textOf(n ast.Node) (string, bool) {
	switch n := n.(type) {
	case *ast.StringNode:
		return n.Value, true
	case *ast.LiteralNode:
		return n.Value.Value, true
	case *ast.MappingNode: // between braces, the parser splits sec=krb5:sys at its first colon
		if len(n.Values) != 1 || n.Start.Type == token.MappingStartType {
			return "", false
		}
		pair := n.Values[0]
		colon, next := pair.Start.Position, pair.Value.GetToken().Position
		key, keyOK := textOf(pair.Key)
		value, valueOK := textOf(pair.Value)
		return key + ":" + value, keyOK && valueOK && next.Line == colon.Line && next.Column == colon.Column+1
	case *ast.IntegerNode, *ast.FloatNode, *ast.BoolNode:
		return n.GetToken().Value, true
	}
	return "", false
}

func describe(n ast.Node) string {
	switch n.(type) {
	case *ast.MappingNode, *ast.MappingValueNode:
		return "a mapping"
	case *ast.SequenceNode:
		return "a list"
	case *ast.NullNode:
		return "nothing"
	}
	if text, ok := textOf(n); ok {
		return strconv.Quote(text)
	}
	return "this"
}

// parseValue sets v from its text in a file, a flag or a tag.
func parseValue(v reflect.Value, text string) error {
	if s, ok := v.Addr().Interface().(scalar); ok {
		return s.parse(text)
	}
	switch v.Kind() {
	case reflect.Struct:
		return parsePairs(v, text)
	case reflect.String:
		v.SetString(text)
		return nil
	case reflect.Bool:
		b, err := strconv.ParseBool(text)
		if err != nil {
			return fmt.Errorf("%q is neither true nor false", text)
		}
		v.SetBool(b)
		return nil
	case reflect.Int:
		n, err := strconv.ParseInt(text, 10, 32)
		if err != nil {
			return fmt.Errorf("%q is not an integer, or is out of range", text)
		}
		v.SetInt(n)
		return nil
	case reflect.Uint16, reflect.Uint32, reflect.Uint64:
		n, err := strconv.ParseUint(text, 10, v.Type().Bits())
		if err != nil {
			return fmt.Errorf("%q is not a non-negative integer, or is out of range", text)
		}
		v.SetUint(n)
		return nil
	}
	panic("config: the schema has a " + v.Kind().String())
}

// list decodes a sequence.
func (d *decoder) list(n ast.Node, v reflect.Value, key string, f *field) {
	seq, ok := n.(*ast.SequenceNode)
	if !ok {
		d.fail(positionOfNode(n), key, "expected a list, got %s", describe(n))
		return
	}
	if f.max.IsValid() && int64(len(seq.Values)) > f.max.Int() {
		d.fail(positionOfNode(n), key, "at most %v entries are allowed", f.max)
	}
	v.Set(reflect.MakeSlice(v.Type(), len(seq.Values), len(seq.Values)))
	for i, elem := range seq.Values {
		d.value(elem, v.Index(i), fmt.Sprintf("%s[%d]", key, i), f)
	}
}

// structure decodes a mapping.
func (d *decoder) structure(n ast.Node, v reflect.Value, key string) {
	in := schemaOf(v.Type())
	v.Set(in.defaults)
	var pairs []*ast.MappingValueNode
	switch n := n.(type) {
	case *ast.MappingNode:
		pairs = n.Values
	case *ast.MappingValueNode:
		pairs = []*ast.MappingValueNode{n}
	default:
		s, ok := v.Addr().Interface().(shorthand)
		if _, plain := textOf(n); ok && plain {
			f := in.field(s.short())
			d.value(n, f.of(v), joinKey(key, f.key), f)
			return
		}
		d.fail(positionOfNode(n), key, "expected a mapping (keys: %s), got %s", strings.Join(in.keys(), ", "), describe(n))
		return
	}
	seen := make(map[string]position)
	for _, pair := range pairs {
		d.pair(pair, v, key, seen)
	}
	for _, f := range in.fields {
		if f.required && d.values <= maxValues {
			d.required(joinKey(key, f.key))
		}
	}
}

// pair decodes one key of a mapping.
func (d *decoder) pair(pair *ast.MappingValueNode, v reflect.Value, parent string, seen map[string]position) {
	name, at := pair.Key.GetToken().Value, positionOf(pair.Key.GetToken())
	key := joinKey(parent, name)
	in := schemaOf(v.Type())
	f := in.field(name)
	if f == nil {
		known := in.keys()
		if h, ok := v.Addr().Interface().(hinter); ok && h.hint(name) != "" {
			d.fail(at, key, "unknown key; %s", h.hint(name))
		} else if meant := nearest(name, known); meant != "" {
			d.fail(at, key, "unknown key; did you mean %q?", meant)
			d.recordMistyped(parent, meant, at)
		} else {
			d.fail(at, key, "unknown key; valid keys are %s", strings.Join(known, ", "))
		}
		return
	}
	if first, twice := seen[name]; twice {
		d.fail(at, key, "duplicate key; it first appears on line %d", first.line)
		return
	}
	seen[name] = at
	if pair.Value == nil || pair.Value.Type() == ast.NullType {
		d.fail(at, key, "the key has no value")
		d.positions[key] = at
		return
	}
	d.value(pair.Value, f.of(v), key, f)
}

// recordMistyped records that a key is present under a misspelled name, so that it is not also
// reported as missing.
func (d *decoder) recordMistyped(parent, meant string, at position) {
	key := joinKey(parent, meant)
	if !d.has(key) {
		d.positions[key] = at
		d.bad[key] = true
	}
}

// joinKey returns the path of a key in a mapping, whose own path is "" at the top level.
func joinKey(parent, key string) string { return strings.TrimPrefix(parent+"."+key, ".") }
