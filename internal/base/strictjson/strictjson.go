// Package strictjson decodes JSON of which no key may be lost: requests, and commands in a log.
package strictjson

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"sync"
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

// Locate finds the first value in text that Unmarshal cannot decode. It returns the keys and the
// indexes that lead there, and that value's own error. It returns nil and nil if no single value is
// to blame.
func Locate(text []byte, into any) (path []string, err error) {
	return locate(text, reflect.TypeOf(into))
}

func locate(text json.RawMessage, target reflect.Type) (path []string, err error) {
	for target.Kind() == reflect.Pointer {
		target = target.Elem()
	}

	var list []json.RawMessage
	if target.Kind() == reflect.Slice && json.Unmarshal(text, &list) == nil {
		for i, element := range list {
			if path, err := locate(element, target.Elem()); err != nil {
				return slices.Insert(path, 0, strconv.Itoa(i)), err
			}
		}
		return nil, nil
	}

	var object map[string]json.RawMessage
	if target.Kind() == reflect.Struct && json.Unmarshal(text, &object) == nil {
		for _, key := range slices.Sorted(maps.Keys(object)) {
			field := typeOfKey(target, key)
			if field == nil {
				continue
			}
			if path, err := locate(object[key], field); err != nil {
				return slices.Insert(path, 0, key), err
			}
		}
		return nil, nil
	}

	if !json.Valid(text) {
		return nil, nil
	}
	return nil, json.Unmarshal(text, reflect.New(target).Interface())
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
		for _, field := range fieldsOf(target) {
			matchesUntagged := field.tag == "" && strings.EqualFold(field.name, key)
			if field.tag == key || matchesUntagged {
				return field.target
			}
		}
		return nil
	}
	return target // json.Unmarshal reports a mismatch
}

// field is a struct's field that JSON can set.
type field struct {
	name   string
	tag    string // its name in JSON, or ""
	target reflect.Type
}

// knownFields maps a reflect.Type to its []field. Listing the fields again for each key took most
// of the time of applying a command.
var knownFields sync.Map

// fieldsOf returns the fields of a struct type, including those that it embeds.
func fieldsOf(structure reflect.Type) []field {
	if known, ok := knownFields.Load(structure); ok {
		return known.([]field)
	}

	var fields []field
	for _, visible := range reflect.VisibleFields(structure) {
		tag, _, _ := strings.Cut(visible.Tag.Get("json"), ",")
		if visible.IsExported() && tag != "-" {
			fields = append(fields, field{name: visible.Name, tag: tag, target: visible.Type})
		}
	}

	knownFields.Store(structure, fields)
	return fields
}
