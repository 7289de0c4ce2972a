package config

import (
	"bytes"
	"fmt"
	"net/netip"
	"reflect"
	"slices"
	"strings"
)

// YAML returns s as a file that ParseSpec parses back to the same value, provided that s is valid.
// It omits defaults and preserves the order of s.
func (s *Spec) YAML() []byte {
	out := bytes.NewBufferString("# Cluster configuration. " +
		"Edit it, review the changes with `holdfast config diff -f FILE`, then run `holdfast config apply -f FILE`.\n")
	blockYAML(out, reflect.ValueOf(s).Elem(), "" /* prefix */, "" /* indent */)
	return out.Bytes()
}

// nonDefaultFields returns the fields of a struct that a file must have, because they differ from
// their defaults.
func nonDefaultFields(parent reflect.Value) []*field {
	layout := schemaOf(parent.Type())
	defaults := layout.defaults
	if volume, ok := reflect.TypeAssert[VolumeSpec](parent); ok {
		// These two defaults depend on the volume's other settings.
		implied := Default[VolumeSpec]()
		implied.Copies = volume.impliedCopies()
		implied.Listen = volume.defaultListen()
		defaults = reflect.ValueOf(implied)
	}

	var fields []*field
	for _, setting := range layout.fields {
		value := setting.effective(parent)

		var needed bool
		switch {
		case setting.isList():
			needed = value.Len() > 0
		case setting.holdsStructs() && !setting.hasDefault():
			// A nested struct is needed only if one of its own fields is.
			needed = !value.IsZero() && len(nonDefaultFields(value)) > 0
		default:
			needed = !value.Equal(setting.of(defaults))
		}
		if needed {
			fields = append(fields, setting)
		}
	}
	return fields
}

// fieldsToWrite is like nonDefaultFields, but adds the required fields even if they are zero, such
// as an empty list or ID 0. An empty string stays out, so that validation reports its key as
// missing.
func fieldsToWrite(parent reflect.Value) []*field {
	needed := nonDefaultFields(parent)

	var fields []*field
	for _, setting := range schemaOf(parent.Type()).fields {
		requiredEvenIfZero := setting.required && setting.Type.Kind() != reflect.String
		if requiredEvenIfZero || slices.Contains(needed, setting) {
			fields = append(fields, setting)
		}
	}
	return fields
}

// blockYAML writes a struct with one key on each line. The first line starts with firstPrefix,
// which may hold the dash of a list's element, and the others start with indent.
func blockYAML(out *bytes.Buffer, parent reflect.Value, firstPrefix, indent string) {
	fields := fieldsToWrite(parent)
	if len(fields) == 0 {
		out.WriteString(firstPrefix + "{}\n")
	}

	for i, setting := range fields {
		prefix := indent
		if i == 0 {
			prefix = firstPrefix
		} else if indent == "" {
			// A blank line separates the top-level keys.
			prefix = "\n"
		}

		value := setting.of(parent)
		switch {
		case setting.isSection():
			out.WriteString(prefix + setting.key + ":\n")
			blockYAML(out, value, indent+"  ", indent+"  ")
		case setting.holdsStructs() && setting.isList() && value.Len() > 0:
			out.WriteString(prefix + setting.key + ":\n")
			for _, element := range value.Seq2() {
				if setting.flow {
					out.WriteString(indent + "  - " + flowYAML(element) + "\n")
				} else {
					blockYAML(out, element, indent+"  - ", indent+"    ")
				}
			}
		default:
			out.WriteString(prefix + setting.key + ": " + flowYAML(value) + "\n")
		}
	}
}

// flowYAML returns a value on one line.
func flowYAML(value reflect.Value) string {
	var parts []string
	switch {
	case value.Kind() == reflect.Slice:
		for _, element := range value.Seq2() {
			parts = append(parts, flowYAML(element))
		}
		return "[" + join(parts) + "]"
	case isStruct(value.Type()):
		for _, setting := range fieldsToWrite(value) {
			parts = append(parts, setting.key+": "+flowYAML(setting.of(value)))
		}
		return "{" + join(parts) + "}"
	}

	// YAML could misread these: an IPv6 prefix has colons, and a mode looks like a number.
	switch value.Interface().(type) {
	case string, Prefix, Mode:
		return Quote(fmt.Sprint(value))
	}
	return fmt.Sprint(value)
}

// equal reports whether a and b would be the same in a file.
func equal[T any](a, b *T) bool {
	return flowYAML(reflect.ValueOf(*a)) == flowYAML(reflect.ValueOf(*b))
}

// reservedWords lists the words that some YAML parsers do not read as strings.
var reservedWords = []string{"true", "false", "null", "yes", "no", "on", "off", "y", "n"}

// Quote returns text as a YAML scalar that every parser reads as a string.
func Quote(text string) string {
	if needsNoQuotes(text) {
		return text
	}

	var quoted strings.Builder
	quoted.WriteByte('"')
	for _, r := range text {
		switch {
		case r == '"' || r == '\\':
			quoted.WriteByte('\\')
			quoted.WriteRune(r)
		case r < ' ' || r == '\x7f': // the control characters of ASCII
			fmt.Fprintf(&quoted, `\x%02x`, r)
		default:
			quoted.WriteRune(r)
		}
	}
	quoted.WriteByte('"')
	return quoted.String()
}

// needsNoQuotes reports whether text is a plain word or path, or an IPv4 address with a prefix
// length or a port.
func needsNoQuotes(text string) bool {
	if _, err := netip.ParsePrefix(text); err == nil && !strings.ContainsRune(text, ':') {
		return true
	}
	if _, err := netip.ParseAddrPort(text); err == nil && text[0] != '[' {
		return true
	}
	if text == "" || slices.Contains(reservedWords, strings.ToLower(text)) {
		return false
	}

	for i, r := range text {
		if isASCIILetter(r) || r == '_' || r == '/' {
			continue
		}
		allowedInside := isASCIIDigit(r) || strings.ContainsRune("-.=", r)
		if i == 0 || !allowedInside {
			return false
		}
	}
	return true
}
