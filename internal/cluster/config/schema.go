package config

import (
	"errors"
	"fmt"
	"reflect"
	"strings"
	"sync"
)

// schema describes a struct of settings. The package's doc comment lists the tags that it is read
// from.
type schema struct {
	fields []*field
	// defaults is the struct with its default values.
	defaults reflect.Value
}

// field describes one key.
type field struct {
	reflect.StructField
	key string
	// omitsZero means that JSON omits the zero value, which therefore stands for the default.
	omitsZero      bool
	required, flow bool
	// defaultValue, min and max are invalid if the tag is absent. A list's max is its length.
	defaultValue, min, max reflect.Value
	zeroMeaning            string   // what the zero value means, if it is special
	enumValues             []string // the valid strings, from the enum tag
	check                  func(text string) error
	// isHarmful and warning are the condition and the text of the warn tag.
	isHarmful    func(old, next reflect.Value) bool
	warning      string
	sinceVersion uint32 // the cluster version that the setting needs
	// inner describes the struct that the field is, or is a list of. It is nil for other fields.
	inner *schema
}

func (f *field) hasDefault() bool { return f.defaultValue.IsValid() }

// holdsStructs reports whether the field is a struct or a list of structs.
func (f *field) holdsStructs() bool { return f.inner != nil }

var schemas sync.Map // reflect.Type to *schema

// schemaOf returns the schema of a struct. It panics if a tag is malformed.
func schemaOf(t reflect.Type) *schema {
	if cached, ok := schemas.Load(t); ok {
		return cached.(*schema)
	}

	layout := &schema{defaults: reflect.New(t).Elem()}
	for declared := range t.Fields() {
		if !declared.IsExported() {
			continue
		}
		setting, err := newField(declared)
		if err != nil {
			panic(fmt.Sprintf("config: %v.%s: %v", t, declared.Name, err))
		}
		layout.fields = append(layout.fields, setting)

		initial := setting.of(layout.defaults)
		switch {
		case setting.hasDefault():
			initial.Set(setting.defaultValue)
		case isStruct(setting.Type):
			initial.Set(setting.inner.defaults)
		case setting.isList() && !setting.omitsZero:
			// JSON then has [] rather than null.
			initial.Set(reflect.MakeSlice(setting.Type, 0, 0))
		}
	}

	schemas.Store(t, layout)
	return layout
}

// newField reads the tags of a struct's field.
func newField(declared reflect.StructField) (*field, error) {
	tag := declared.Tag.Get
	setting := &field{
		StructField: declared,
		required:    tag("required") == "true",
		flow:        tag("flow") == "true",
		zeroMeaning: tag("zero"),
		check:       checks[tag("check")],
	}

	// The cut matches both omitempty and omitzero.
	setting.key, _, setting.omitsZero = strings.Cut(tag("json"), ",omit")
	if tag("enum") != "" {
		setting.enumValues = strings.Split(tag("enum"), ",")
	}

	when, warning, _ := strings.Cut(tag("warn"), ": ")
	setting.isHarmful = setting.condition(when)
	setting.warning = warning

	element := setting.Type
	if setting.isList() {
		element = setting.Type.Elem()
	}
	if isStruct(element) {
		setting.inner = schemaOf(element)
	}

	parseErr := setting.parseValueTags()
	if err := setting.checkTags(); err != nil {
		return setting, err
	}
	return setting, parseErr
}

// parseValueTags reads the tags that hold values: default, min, max and since.
func (f *field) parseValueTags() error {
	maxType := f.Type
	if f.isList() {
		maxType = reflect.TypeFor[int]()
	}

	var err error
	if f.defaultValue, err = f.tagValue("default", f.Type); err != nil {
		return err
	}
	if f.min, err = f.tagValue("min", f.Type); err != nil {
		return err
	}
	if f.max, err = f.tagValue("max", maxType); err != nil {
		return err
	}

	since, err := f.tagValue("since", reflect.TypeFor[int]())
	if since.IsValid() {
		f.sinceVersion = uint32(since.Int())
	}
	return err
}

// tagValue parses a tag as a value of the given type. The value is invalid if the tag is absent.
func (f *field) tagValue(name string, valueType reflect.Type) (reflect.Value, error) {
	text := f.Tag.Get(name)
	if text == "" {
		return reflect.Value{}, nil
	}

	value := reflect.New(valueType).Elem()
	err := parseValue(value, text)
	return value, err
}

// checkTags returns an error if a tag is missing, was not understood or contradicts another.
func (f *field) checkTags() error {
	tag := f.Tag.Get
	warnComplete := f.isHarmful != nil && f.warning != ""
	zeroHasMeaning := f.zeroMeaning != "" || f.Type.Kind() == reflect.Bool

	switch {
	case f.key == "":
		return errors.New("the json tag is missing")
	case f.check == nil && tag("check") != "":
		return fmt.Errorf("unknown check %q", tag("check"))
	case tag("warn") != "" && !warnComplete:
		return errors.New("warn must be CONDITION: TEXT")
	case f.omitsZero && f.hasDefault() && zeroHasMeaning:
		return errors.New("zero differs from the default, so JSON must not omit it")
	}
	return nil
}

// field returns the field with the given key, or nil.
func (s *schema) field(key string) *field {
	for _, setting := range s.fields {
		if setting.key == key {
			return setting
		}
	}
	return nil
}

func (s *schema) keys() (keys []string) {
	for _, f := range s.fields {
		keys = append(keys, f.key)
	}
	return keys
}

// isStruct reports whether t is written as a mapping with keys. That excludes the structs that have
// a syntax of their own, such as Prefix.
func isStruct(t reflect.Type) bool {
	return t.Kind() == reflect.Struct && !reflect.PointerTo(t).Implements(reflect.TypeFor[scalar]())
}

func (f *field) isList() bool { return f.Type.Kind() == reflect.Slice }

// isSection reports whether the field is a struct whose keys are settings of their own.
func (f *field) isSection() bool { return f.holdsStructs() && !f.isList() && !f.flow }

// isSectionList reports whether the field is a list of structs whose keys are settings of their
// own.
func (f *field) isSectionList() bool { return f.holdsStructs() && f.isList() && !f.flow }

// of returns the value that the field has in the struct parent.
func (f *field) of(parent reflect.Value) reflect.Value { return parent.Field(f.Index[0]) }

// effective returns the value that the field has in the struct parent. If that is zero and JSON
// omits it, it returns the field's default instead, if there is one.
func (f *field) effective(parent reflect.Value) reflect.Value {
	if f.omitsZero && f.hasDefault() && f.of(parent).IsZero() {
		return f.defaultValue
	}
	return f.of(parent)
}

// validate checks a value, or an element of a list, against the field's tags.
func (f *field) validate(value reflect.Value) error {
	mayBeUnset := !f.isList() && !f.required && !f.hasDefault()
	unset := mayBeUnset && value.IsZero()

	// The bounds apply neither to the elements of a list nor to a zero with a meaning of its own.
	specialZero := value.IsZero() && f.zeroMeaning != ""
	bounded := !f.isList() && !specialZero

	switch {
	case f.enumValues != nil:
		return oneOf(value.String(), f.enumValues)
	case f.check != nil && !unset:
		return f.check(value.String())
	case f.required && value.Kind() == reflect.String && value.IsZero():
		return errRequired
	case bounded && f.min.IsValid() && less(value, f.min):
		// A size that is no multiple of 1 KiB was probably written without its unit.
		advice := ""
		if size, ok := reflect.TypeAssert[Size](value); ok && size%1024 != 0 {
			advice = ". Write a size with a unit, such as 500MiB"
		}
		return fmt.Errorf("%v is too small; the minimum is %v%s", value, f.min, advice)
	case bounded && f.max.IsValid() && less(f.max, value):
		return fmt.Errorf("%v is too large; the maximum is %v", value, f.max)
	}
	return nil
}

// less compares two integers of the same type.
func less(a, b reflect.Value) bool {
	if a.CanInt() {
		return a.Int() < b.Int()
	}
	return a.Uint() < b.Uint()
}

// Default returns a struct of settings, such as a Backup, with its default values.
func Default[T any]() T { return schemaOf(reflect.TypeFor[T]()).defaults.Interface().(T) }

// declared returns the field of T with the given key, or nil.
func declared[T any](key string) *field { return schemaOf(reflect.TypeFor[T]()).field(key) }

// visit calls visitor for each field of the struct parent, and then for the fields below that one.
func (s *schema) visit(parent reflect.Value, visitor func(setting *field, parent reflect.Value)) {
	for _, setting := range s.fields {
		visitor(setting, parent)
		if !setting.holdsStructs() {
			continue
		}

		value := setting.of(parent)
		if setting.isList() {
			for i := range value.Len() {
				setting.inner.visit(value.Index(i), visitor)
			}
		} else {
			setting.inner.visit(value, visitor)
		}
	}
}

// complete fills in the defaults in a struct of settings and in the structs within it. It changes
// only zero fields that JSON omits, because elsewhere zero is a value of its own.
func complete[T any](settings *T) {
	root := reflect.ValueOf(settings).Elem()
	schemaOf(root.Type()).visit(root, func(f *field, parent reflect.Value) {
		if f.omitsZero && f.hasDefault() && f.of(parent).IsZero() {
			f.of(parent).Set(f.defaultValue)
		}
	})
}

// clone returns a copy that shares no list with settings.
func clone[T any](settings T) T {
	// The argument is a shallow copy already. An empty list with spare capacity is replaced too,
	// because an append would write to the shared array.
	root := reflect.ValueOf(&settings).Elem()
	schemaOf(root.Type()).visit(root, func(f *field, parent reflect.Value) {
		if list := f.of(parent); f.isList() && list.Cap() > 0 {
			own := reflect.MakeSlice(f.Type, list.Len(), list.Len())
			reflect.Copy(own, list)
			list.Set(own)
		}
	})
	return settings
}
