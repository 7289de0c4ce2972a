// Package strictjson decodes JSON of which no key may be lost: requests, and commands in a log.
package strictjson

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
)

// ErrUnknownKey means that the text has a key that is misspelled, or comes from a newer release.
var ErrUnknownKey = errors.New("unknown field")

// Unmarshal is json.Unmarshal, but rejects unknown keys at every level. The option
// DisallowUnknownFields does not reach into types that have an UnmarshalJSON method, such as
// volumes and exports.
func Unmarshal(text []byte, into any) error {
	var tree any
	if err := json.Unmarshal(text, &tree); err != nil {
		return err
	}
	if err := checkKeys(tree, reflect.TypeOf(into)); err != nil {
		return err
	}
	return json.Unmarshal(text, into)
}

// checkKeys checks that every key in a decoded JSON value names a field of the matching struct.
func checkKeys(value any, t reflect.Type) error {
	for t.Kind() == reflect.Pointer {
		t = t.Elem()
	}
	switch v := value.(type) {
	case []any:
		for i := 0; i < len(v) && t.Kind() == reflect.Slice; i++ {
			if err := checkKeys(v[i], t.Elem()); err != nil {
				return err
			}
		}
	case map[string]any:
		for _, key := range slices.Sorted(maps.Keys(v)) {
			field := typeOfKey(t, key)
			if field == nil {
				return fmt.Errorf("%w %q", ErrUnknownKey, key)
			}
			if err := checkKeys(v[key], field); err != nil {
				return err
			}
		}
	}
	return nil
}

// typeOfKey returns the type of the value that a key of a JSON object is stored in, or nil.
func typeOfKey(t reflect.Type, key string) reflect.Type {
	switch t.Kind() {
	case reflect.Map:
		return t.Elem()
	case reflect.Struct:
		for _, f := range reflect.VisibleFields(t) {
			name, _, _ := strings.Cut(f.Tag.Get("json"), ",")
			if f.IsExported() && name != "-" && (name == key || (name == "" && strings.EqualFold(f.Name, key))) {
				return f.Type
			}
		}
		return nil
	}
	return t // json.Unmarshal reports a mismatch
}
