package config

import (
	"errors"
	"fmt"
	"reflect"
	"slices"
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
	// optional means that JSON omits the zero value, which therefore stands for the default.
	optional       bool
	required, flow bool
	// def, min and max are invalid if the tag is absent. A list's max is its length.
	def, min, max reflect.Value
	zero          string
	values        []string
	check         func(text string) error
	warn          func(old, next reflect.Value) bool
	warning       string
	since         uint32
	// inner describes the struct that the field is, or is a list of. It is nil for other fields.
	inner *schema
}

var schemas sync.Map // reflect.Type to *schema

// schemaOf returns the schema of a struct. It panics if a tag is malformed.
func schemaOf(t reflect.Type) *schema {
	if s, ok := schemas.Load(t); ok {
		return s.(*schema)
	}
	s := &schema{defaults: reflect.New(t).Elem()}
	for declared := range t.Fields() {
		if !declared.IsExported() {
			continue
		}
		f, err := newField(declared)
		if err != nil {
			panic(fmt.Sprintf("config: %v.%s: %v", t, declared.Name, err))
		}
		s.fields = append(s.fields, f)
		if f.def.IsValid() {
			f.of(s.defaults).Set(f.def)
		} else if isStruct(f.Type) {
			f.of(s.defaults).Set(f.inner.defaults)
		} else if f.isList() && !f.optional {
			f.of(s.defaults).Set(reflect.MakeSlice(f.Type, 0, 0)) // [] rather than null in JSON
		}
	}
	schemas.Store(t, s)
	return s
}

func newField(declared reflect.StructField) (f *field, err error) {
	tag := declared.Tag.Get
	f = &field{StructField: declared, required: tag("required") == "true", flow: tag("flow") == "true", zero: tag("zero")}
	f.key, _, f.optional = strings.Cut(tag("json"), ",omit")
	element, limit := f.Type, f.Type
	if f.isList() {
		element, limit = f.Type.Elem(), reflect.TypeFor[int]()
	}
	if isStruct(element) {
		f.inner = schemaOf(element)
	}
	value := func(name string, t reflect.Type) (v reflect.Value) {
		if tag(name) != "" && err == nil {
			v = reflect.New(t).Elem()
			err = parseValue(v, tag(name))
		}
		return v
	}
	f.def, f.min, f.max = value("default", f.Type), value("min", f.Type), value("max", limit)
	if since := value("since", reflect.TypeFor[int]()); since.IsValid() {
		f.since = uint32(since.Int())
	}
	if tag("enum") != "" {
		f.values = strings.Split(tag("enum"), ",")
	}
	when, warning, _ := strings.Cut(tag("warn"), ": ")
	f.check, f.warn, f.warning = checks[tag("check")], f.condition(when), warning
	switch {
	case f.key == "":
		err = errors.New("the json tag is missing")
	case f.check == nil && tag("check") != "":
		err = fmt.Errorf("unknown check %q", tag("check"))
	case tag("warn") != "" && (f.warn == nil || warning == ""):
		err = errors.New("warn must be CONDITION: TEXT")
	case f.optional && f.def.IsValid() && (f.zero != "" || f.Type.Kind() == reflect.Bool):
		err = errors.New("zero differs from the default, so JSON must not omit it")
	}
	return f, err
}

// field returns the field with the given key, or nil.
func (s *schema) field(key string) *field {
	if i := slices.IndexFunc(s.fields, func(f *field) bool { return f.key == key }); i >= 0 {
		return s.fields[i]
	}
	return nil
}

func (s *schema) keys() (keys []string) {
	for _, f := range s.fields {
		keys = append(keys, f.key)
	}
	return keys
}

// isStruct reports whether t has keys, as opposed to a syntax of its own.
func isStruct(t reflect.Type) bool {
	return t.Kind() == reflect.Struct && !reflect.PointerTo(t).Implements(reflect.TypeFor[scalar]())
}

func (f *field) isList() bool { return f.Type.Kind() == reflect.Slice }

// isSection reports whether the field is a struct whose keys are settings of their own.
func (f *field) isSection() bool { return f.inner != nil && !f.isList() && !f.flow }

// of returns the field in a struct.
func (f *field) of(parent reflect.Value) reflect.Value { return parent.Field(f.Index[0]) }

// effective is like of, but returns the default in place of a zero that stands for it.
func (f *field) effective(parent reflect.Value) reflect.Value {
	if f.optional && f.def.IsValid() && f.of(parent).IsZero() {
		return f.def
	}
	return f.of(parent)
}

// validate checks a value, or an element of a list, against the field's tags.
func (f *field) validate(v reflect.Value) error {
	bounded := !f.isList() && (!v.IsZero() || f.zero == "")
	switch {
	case f.values != nil:
		return oneOf(v.String(), f.values)
	case f.check != nil && (f.isList() || f.required || f.def.IsValid() || !v.IsZero()):
		return f.check(v.String())
	case f.required && v.Kind() == reflect.String && v.IsZero():
		return errRequired
	case bounded && f.min.IsValid() && less(v, f.min):
		advice := ""
		if size, ok := reflect.TypeAssert[Size](v); ok && size%1024 != 0 {
			advice = ". Write a size with a unit, such as 500MiB"
		}
		return fmt.Errorf("%v is too small; the minimum is %v%s", v, f.min, advice)
	case bounded && f.max.IsValid() && less(f.max, v):
		return fmt.Errorf("%v is too large; the maximum is %v", v, f.max)
	}
	return nil
}

func less(a, b reflect.Value) bool {
	if a.CanInt() {
		return a.Int() < b.Int()
	}
	return a.Uint() < b.Uint()
}

// Default returns a struct of settings, such as a Backup, with its default values.
func Default[T any]() T { return schemaOf(reflect.TypeFor[T]()).defaults.Interface().(T) }

// declared returns the field of T with the given key.
func declared[T any](key string) *field { return schemaOf(reflect.TypeFor[T]()).field(key) }

// visit calls f for each field of the struct v, and then for the fields below that one.
func (s *schema) visit(v reflect.Value, f func(f *field, parent reflect.Value)) {
	for _, field := range s.fields {
		f(field, v)
		switch {
		case field.inner == nil:
		case field.isList():
			for i := range field.of(v).Len() {
				field.inner.visit(field.of(v).Index(i), f)
			}
		default:
			field.inner.visit(field.of(v), f)
		}
	}
}

// complete replaces each zero that stands for a default.
func complete[T any](settings *T) {
	schemaOf(reflect.TypeFor[T]()).visit(reflect.ValueOf(settings).Elem(), func(f *field, parent reflect.Value) {
		if f.optional && f.def.IsValid() && f.of(parent).IsZero() {
			f.of(parent).Set(f.def)
		}
	})
}

// clone returns a copy that shares no list with settings.
func clone[T any](settings T) T {
	schemaOf(reflect.TypeFor[T]()).visit(reflect.ValueOf(&settings).Elem(), func(f *field, parent reflect.Value) {
		if list := f.of(parent); f.isList() && list.Cap() > 0 {
			own := reflect.MakeSlice(f.Type, list.Len(), list.Len())
			reflect.Copy(own, list)
			list.Set(own)
		}
	})
	return settings
}
