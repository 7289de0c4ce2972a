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
func checkKeys(value any, target reflect.Type) error {
	for target.Kind() == reflect.Pointer {
		target = target.Elem()
	}

	switch value := value.(type) {
	case []any:
		if target.Kind() != reflect.Slice {
			// json.Unmarshal decides whether another type accepts a list.
			return nil
		}
		for _, element := range value {
			if err := checkKeys(element, target.Elem()); err != nil {
				return err
			}
		}
	case map[string]any:
		// The keys are sorted so that the same text always yields the same error.
		for _, key := range slices.Sorted(maps.Keys(value)) {
			field := typeOfKey(target, key)
			if field == nil {
				return fmt.Errorf("%w %q", ErrUnknownKey, key)
			}
			if err := checkKeys(value[key], field); err != nil {
				return err
			}
		}
	}
	return nil
}

// typeOfKey returns the type of the value that a key of a JSON object is stored in, or nil.
func typeOfKey(target reflect.Type, key string) reflect.Type {
	switch target.Kind() {
	case reflect.Map:
		return target.Elem()
	case reflect.Struct:
		for _, field := range reflect.VisibleFields(target) {
			name, _, _ := strings.Cut(field.Tag.Get("json"), ",")
			if !field.IsExported() || name == "-" {
				continue
			}

			matchesUntagged := name == "" && strings.EqualFold(field.Name, key)
			if name == key || matchesUntagged {
				return field.Type
			}
		}
		return nil
	}
	return target // json.Unmarshal reports a mismatch
}
