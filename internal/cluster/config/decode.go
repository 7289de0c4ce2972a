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
	file       string
	lines      []string
	errs       Errors
	positions  map[string]position // position of every value, keyed like Error.Key
	hasError   map[string]bool     // keys that already have an error
	anchors    map[string]ast.Node
	depth      int // current nesting, for maxDepth
	valueCount int // number of values so far, for maxValues
	// mayBeEmpty means that the file may be empty.
	mayBeEmpty bool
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
		hasError:  make(map[string]bool),
		anchors:   make(map[string]ast.Node),
	}
}

// newChecker returns a decoder without a file, which only collects errors by key.
func newChecker() *decoder {
	return &decoder{positions: map[string]position{}, hasError: map[string]bool{}}
}

// fail records an error at a position in the file. key is the path of the offending value, or "" if
// the error concerns the whole file.
func (d *decoder) fail(at position, key, format string, args ...any) {
	problem := &Error{
		File:    d.file,
		Line:    at.line,
		Column:  max(at.column, 1),
		Key:     key,
		Message: fmt.Sprintf(format, args...),
		inForm:  formatForForm(format, args),
	}
	if at.line > 0 && at.line <= len(d.lines) {
		problem.Source = strings.TrimRight(d.lines[at.line-1], "\r")
	}

	d.errs = append(d.errs, problem)
	d.hasError[key] = true
}

// failAt records an error at the value of a key or, if the file has no such value, at its closest
// parent.
func (d *decoder) failAt(key, format string, args ...any) {
	d.fail(d.closestPosition(key), key, format, args...)
}

// closestPosition returns the position of a key or of its closest parent, or zero if the file has
// none of them.
func (d *decoder) closestPosition(key string) position {
	for !d.has(key) {
		cut := strings.LastIndexAny(key, ".[")
		if cut < 0 {
			return position{}
		}
		key = key[:cut]
	}
	return d.positions[key]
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
func (d *decoder) usable(key string) bool { return d.has(key) && !d.hasError[key] }

// parse reads the text and decodes its only document into target, a pointer to a struct.
func (d *decoder) parse(text []byte, target any) {
	// Duplicate keys are reported while decoding, together with all other errors.
	file, err := parser.ParseBytes(text, 0 /* mode */, parser.AllowDuplicateMapKey())
	if err != nil {
		d.failSyntax(err)
		return
	}

	var body ast.Node
	for _, doc := range file.Docs {
		if doc.Body == nil || doc.Body.Type() == ast.CommentType {
			continue
		}
		if body == nil {
			body = doc.Body
		} else {
			d.fail(positionOfNode(doc.Body), "", "a second YAML document starts here; the file must contain only one")
		}
	}

	if body == nil {
		if !d.mayBeEmpty {
			d.fail(position{}, "", "the file is empty")
		}
		return
	}
	d.decodeValue(body, reflect.ValueOf(target).Elem(), "" /* key */, nil /* setting */)
}

// failSyntax records an error of the YAML parser, with advice about mistakes in indentation.
func (d *decoder) failSyntax(err error) {
	syntax, ok := errors.AsType[yaml.Error](err)
	if !ok || syntax.GetToken() == nil {
		d.fail(position{}, "", "%s", err)
		return
	}

	at := positionOf(syntax.GetToken())
	message := syntax.GetMessage()
	if at.line > 0 && at.line <= len(d.lines) && strings.HasPrefix(d.lines[at.line-1], "\t") {
		message += "; YAML must be indented with spaces"
	}
	if strings.Contains(message, "not allowed in this context") {
		message += "; check that the line is indented like the lines above it"
	}
	d.fail(at, "", "%s", message)
}

func positionOf(t *token.Token) position {
	if t == nil || t.Position == nil {
		return position{}
	}
	return position{line: t.Position.Line, column: t.Position.Column}
}

// positionOfNode returns the start of a node. Block mappings need special handling, because their
// token is the first colon rather than the first key.
func positionOfNode(node ast.Node) position {
	switch mapping := node.(type) {
	case *ast.MappingNode:
		if !mapping.IsFlowStyle && len(mapping.Values) > 0 {
			return positionOf(mapping.Values[0].Key.GetToken())
		}
	case *ast.MappingValueNode:
		return positionOf(mapping.Key.GetToken())
	}
	return positionOf(node.GetToken())
}

// decodeValue decodes a node into target, which messages call key. setting is the declaration of
// target, or of the list that target is in.
func (d *decoder) decodeValue(node ast.Node, target reflect.Value, key string, setting *field) {
	d.depth++
	defer func() { d.depth-- }()
	if d.depth > maxDepth {
		d.fail(positionOfNode(node), key, "nested too deeply")
		return
	}

	d.valueCount++
	if d.valueCount > maxValues {
		if firstExcess := d.valueCount == maxValues+1; firstExcess {
			d.fail(positionOfNode(node), key, "the file has more than %d values after expanding aliases", maxValues)
		}
		return
	}

	// An anchor (&name), an alias (*name) or a tag (!!type) only leads to the actual value.
	switch wrapper := node.(type) {
	case *ast.AnchorNode:
		d.anchors[wrapper.Name.GetToken().Value] = wrapper.Value
		d.decodeValue(wrapper.Value, target, key, setting)
		return
	case *ast.AliasNode:
		name := wrapper.Value.GetToken().Value
		anchored, ok := d.anchors[name]
		if !ok {
			d.positions[key] = positionOfNode(node)
			d.fail(positionOfNode(node), key, "anchor &%s is not defined before this alias", name)
			return
		}
		d.decodeValue(anchored, target, key, setting)
		return
	case *ast.TagNode:
		d.decodeValue(wrapper.Value, target, key, setting)
		return
	}

	d.positions[key] = positionOfNode(node)
	switch {
	case isStruct(target.Type()):
		d.decodeStruct(node, target, key)
	case target.Kind() == reflect.Slice:
		d.decodeList(node, target, key, setting)
	case target.Kind() == reflect.Map:
		d.decodeStringMap(node, target, key, setting)
	default:
		d.decodeScalar(node, key, func(text string) error { return setting.set(target, text) })
	}
}

// decodeScalar decodes a plain value by passing its text to the given function.
func (d *decoder) decodeScalar(node ast.Node, key string, set func(text string) error) {
	text, ok := textOf(node)
	if !ok {
		d.fail(positionOfNode(node), key, "expected a plain value, got %s", describe(node))
		return
	}
	if err := set(text); err != nil {
		d.fail(positionOfNode(node), key, "%s", err)
	}
}

// textOf returns a scalar as it is written: 0755 stays 0755, and 1.10 stays 1.10.
func textOf(node ast.Node) (string, bool) {
	switch node := node.(type) {
	case *ast.StringNode:
		return node.Value, true
	case *ast.LiteralNode:
		return node.Value.Value, true
	case *ast.MappingNode:
		return rejoinScalar(node)
	case *ast.IntegerNode, *ast.FloatNode, *ast.BoolNode:
		return node.GetToken().Value, true
	}
	return "", false
}

// rejoinScalar returns the scalar that the parser has mistaken for a mapping, and false for a real
// mapping. Between braces, the parser splits sec=krb5:sys at its first colon.
func rejoinScalar(mapping *ast.MappingNode) (string, bool) {
	// A real mapping has several pairs, or an opening brace of its own.
	if len(mapping.Values) != 1 || mapping.Start.Type == token.MappingStartType {
		return "", false
	}

	pair := mapping.Values[0]
	key, keyOK := textOf(pair.Key)
	value, valueOK := textOf(pair.Value)
	if !keyOK || !valueOK {
		return "", false
	}

	// A real mapping has white space after its colon.
	colon := pair.Start.Position
	next := pair.Value.GetToken().Position
	adjacent := next.Line == colon.Line && next.Column == colon.Column+1
	return key + ":" + value, adjacent
}

// pairsOf returns the entries of a mapping, and false if the node is no mapping.
func pairsOf(node ast.Node) ([]*ast.MappingValueNode, bool) {
	switch node := node.(type) {
	case *ast.MappingNode:
		return node.Values, true
	case *ast.MappingValueNode:
		return []*ast.MappingValueNode{node}, true
	}
	return nil, false
}

// describe says what a node is, for a message about a value of the wrong shape.
func describe(node ast.Node) string {
	switch node.(type) {
	case *ast.MappingNode, *ast.MappingValueNode:
		return "a mapping"
	case *ast.SequenceNode:
		return "a list"
	case *ast.NullNode:
		return "nothing"
	}

	if text, ok := textOf(node); ok {
		return strconv.Quote(text)
	}
	return "this"
}

// parseValue sets target from its text in a file, a flag or a tag.
func parseValue(target reflect.Value, text string) error {
	if s, ok := target.Addr().Interface().(scalar); ok {
		return s.parse(text)
	}

	switch target.Kind() {
	case reflect.Struct:
		return parsePairs(target, text)
	case reflect.String:
		target.SetString(text)
		return nil
	case reflect.Bool:
		b, err := strconv.ParseBool(text)
		if err != nil {
			return fmt.Errorf("%q is neither true nor false", text)
		}
		target.SetBool(b)
		return nil
	case reflect.Int:
		n, err := strconv.ParseInt(text, 10, 32)
		if err != nil {
			return fmt.Errorf("%q is not an integer, or is out of range", text)
		}
		target.SetInt(n)
		return nil
	case reflect.Uint16, reflect.Uint32, reflect.Uint64:
		n, err := strconv.ParseUint(text, 10, target.Type().Bits())
		if err != nil {
			return fmt.Errorf("%q is not a non-negative integer, or is out of range", text)
		}
		target.SetUint(n)
		return nil
	}
	panic("config: the schema has a " + target.Kind().String())
}

// decodeList decodes a sequence.
func (d *decoder) decodeList(node ast.Node, target reflect.Value, key string, setting *field) {
	seq, ok := node.(*ast.SequenceNode)
	if !ok {
		d.fail(positionOfNode(node), key, "expected a list, got %s", describe(node))
		return
	}
	if setting.max.IsValid() && int64(len(seq.Values)) > setting.max.Int() {
		d.fail(positionOfNode(node), key, "at most %v entries are allowed", setting.max)
	}

	target.Set(reflect.MakeSlice(target.Type(), len(seq.Values), len(seq.Values)))
	for i, elem := range seq.Values {
		d.decodeValue(elem, target.Index(i), fmt.Sprintf("%s[%d]", key, i), setting)
	}
}

// decodeStruct decodes a mapping into the struct target. Absent keys get their defaults.
func (d *decoder) decodeStruct(node ast.Node, target reflect.Value, key string) {
	layout := schemaOf(target.Type())
	target.Set(layout.defaults)

	pairs, isMapping := pairsOf(node)
	if !isMapping {
		// Some structs may be written as the value of one key alone, as in "quota: 5GiB".
		abbreviated, hasShorthand := target.Addr().Interface().(shorthand)
		if _, plain := textOf(node); hasShorthand && plain {
			setting := layout.field(abbreviated.short())
			d.decodeValue(node, setting.of(target), joinKey(key, setting.key), setting)
			return
		}
		d.fail(positionOfNode(node), key, "expected a mapping (keys: %s), got %s",
			strings.Join(layout.keys(), ", "), describe(node))
		return
	}

	seen := make(map[string]position)
	for _, pair := range pairs {
		d.decodePair(pair, target, key, seen)
	}

	// Values beyond maxValues are not decoded, so their keys would only seem to be missing.
	for _, setting := range layout.fields {
		if setting.required && d.valueCount <= maxValues {
			d.checkRequired(joinKey(key, setting.key))
		}
	}
}

// decodePair decodes one entry of a mapping into its field of the struct target. parent is the
// mapping's key, and seen holds the positions of its earlier keys.
func (d *decoder) decodePair(
	pair *ast.MappingValueNode, target reflect.Value, parent string, seen map[string]position,
) {
	name := pair.Key.GetToken().Value
	keyPos := positionOf(pair.Key.GetToken())
	key := joinKey(parent, name)

	setting := schemaOf(target.Type()).field(name)
	if setting == nil {
		d.failUnknownKey(target, parent, name, keyPos)
		return
	}

	if first, twice := seen[name]; twice {
		d.fail(keyPos, key, "duplicate key; it first appears on line %d", first.line)
		return
	}
	seen[name] = keyPos

	if pair.Value == nil || pair.Value.Type() == ast.NullType {
		d.fail(keyPos, key, "the key has no value")
		d.positions[key] = keyPos
		return
	}
	d.decodeValue(pair.Value, setting.of(target), key, setting)
}

// failUnknownKey records an error, with the best available advice, for a key that target does not
// have. name is the unknown key, and parent is the path of the mapping that contains it. The
// struct's own hint is preferred, then a key with a similar spelling, and lastly the list of all
// keys.
func (d *decoder) failUnknownKey(target reflect.Value, parent, name string, keyPos position) {
	key := joinKey(parent, name)
	if hints, ok := target.Addr().Interface().(hinter); ok && hints.hint(name) != "" {
		d.fail(keyPos, key, "unknown key; %s", hints.hint(name))
		return
	}

	known := schemaOf(target.Type()).keys()
	if meant := nearest(name, known); meant != "" {
		d.fail(keyPos, key, "unknown key; did you mean %q?", meant)
		d.recordMistyped(parent, meant, keyPos)
		return
	}
	d.fail(keyPos, key, "unknown key; valid keys are %s", strings.Join(known, ", "))
}

// recordMistyped records that a key is present under a misspelled name, so that it is not also
// reported as missing.
func (d *decoder) recordMistyped(parent, meant string, at position) {
	key := joinKey(parent, meant)
	if !d.has(key) {
		d.positions[key] = at
		d.hasError[key] = true
	}
}

// joinKey returns the path of a key in a mapping, whose own path is "" at the top level.
func joinKey(parent, key string) string { return strings.TrimPrefix(parent+"."+key, ".") }
