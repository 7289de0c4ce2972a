package config

import (
	"bytes"
	"cmp"
	"fmt"
	"net/netip"
	"reflect"
	"slices"
	"strings"
)

// YAML returns s as a file that ParseSpec parses back to the same value, provided that s is valid.
// It omits defaults and preserves the order of s.
func (s *Spec) YAML() []byte {
	b := bytes.NewBufferString("# Cluster configuration. Edit it, review the changes with `holdfast config diff -f FILE`, then run `holdfast config apply -f FILE`.\n")
	blockYAML(b, reflect.ValueOf(s).Elem(), "", "")
	return b.Bytes()
}

// written returns the fields of a struct that a file must have.
func written(v reflect.Value) (fields []*field) {
	s := schemaOf(v.Type())
	defaults := s.defaults
	if volume, ok := reflect.TypeAssert[VolumeSpec](v); ok {
		implied := Default[VolumeSpec]()
		implied.Copies, implied.Listen = volume.impliedCopies(), volume.defaultListen()
		defaults = reflect.ValueOf(implied)
	}
	for _, f := range s.fields {
		var needed bool
		switch value := f.effective(v); {
		case f.isList():
			needed = value.Len() > 0
		case f.inner != nil && !f.def.IsValid():
			needed = !value.IsZero() && len(written(value)) > 0
		default:
			needed = !value.Equal(f.of(defaults))
		}
		if needed {
			fields = append(fields, f)
		}
	}
	return fields
}

// writtenOrRequired adds the required fields that may be empty or zero to those that are written.
func writtenOrRequired(v reflect.Value) []*field {
	needed := written(v)
	return slices.DeleteFunc(slices.Clone(schemaOf(v.Type()).fields), func(f *field) bool {
		return !slices.Contains(needed, f) && (!f.required || f.Type.Kind() == reflect.String)
	})
}

// blockYAML writes a struct with one key on each line. The first line starts with first, and the
// others with indent.
func blockYAML(b *bytes.Buffer, v reflect.Value, first, indent string) {
	fields := writtenOrRequired(v)
	if len(fields) == 0 {
		b.WriteString(first + "{}\n")
	}
	for i, f := range fields {
		if i > 0 {
			first = cmp.Or(indent, "\n") // a blank line separates the top-level keys
		}
		switch value := f.of(v); {
		case f.isSection():
			b.WriteString(first + f.key + ":\n")
			blockYAML(b, value, indent+"  ", indent+"  ")
		case f.inner != nil && f.isList() && value.Len() > 0:
			b.WriteString(first + f.key + ":\n")
			for _, element := range value.Seq2() {
				if f.flow {
					b.WriteString(indent + "  - " + flowYAML(element) + "\n")
				} else {
					blockYAML(b, element, indent+"  - ", indent+"    ")
				}
			}
		default:
			b.WriteString(first + f.key + ": " + flowYAML(value) + "\n")
		}
	}
}

// flowYAML returns a value on one line.
func flowYAML(v reflect.Value) string {
	var parts []string
	switch {
	case v.Kind() == reflect.Slice:
		for _, element := range v.Seq2() {
			parts = append(parts, flowYAML(element))
		}
		return "[" + join(parts) + "]"
	case isStruct(v.Type()):
		for _, f := range writtenOrRequired(v) {
			parts = append(parts, f.key+": "+flowYAML(f.of(v)))
		}
		return "{" + join(parts) + "}"
	}
	switch v.Interface().(type) {
	case string, Prefix, Mode:
		return Quote(fmt.Sprint(v))
	}
	return fmt.Sprint(v)
}

// equal reports whether a and b would be the same in a file.
func equal[T any](a, b *T) bool {
	return flowYAML(reflect.ValueOf(*a)) == flowYAML(reflect.ValueOf(*b))
}

// reserved lists the words that some YAML parsers do not read as strings.
var reserved = []string{"true", "false", "null", "yes", "no", "on", "off", "y", "n"}

// Quote returns s as a YAML scalar that every parser reads as a string.
func Quote(s string) string {
	if _, err := netip.ParsePrefix(s); err == nil && !strings.ContainsRune(s, ':') {
		return s
	}
	if _, err := netip.ParseAddrPort(s); err == nil && s[0] != '[' {
		return s
	}
	plain := s != "" && !slices.Contains(reserved, strings.ToLower(s))
	for i, r := range s {
		letter := (r >= 'a' && r <= 'z') || (r >= 'A' && r <= 'Z') || r == '_' || r == '/'
		plain = plain && (letter || (i > 0 && ((r >= '0' && r <= '9') || r == '-' || r == '.' || r == '=')))
	}
	if plain {
		return s
	}
	var b strings.Builder
	b.WriteByte('"')
	for _, r := range s {
		switch {
		case r == '"' || r == '\\':
			b.WriteByte('\\')
			b.WriteRune(r)
		case r < ' ' || r == 0x7f:
			fmt.Fprintf(&b, `\x%02x`, r)
		default:
			b.WriteRune(r)
		}
	}
	b.WriteByte('"')
	return b.String()
}
