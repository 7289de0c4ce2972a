package config

import (
	_ "embed"
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"sync"
)

// helpJSON maps TYPE.FIELD to the doc comment of each setting that has a flag.
//
//go:embed help.json
var helpJSON []byte

var helpTexts = sync.OnceValue(func() (texts map[string]string) {
	_ = json.Unmarshal(helpJSON, &texts) // TestReference checks the file
	return texts
})

// Setting is one setting of a T, such as a VolumeSpec, for commands that change or show it.
type Setting[T any] struct {
	// Key is the setting's path in the file, relative to the T, such as failback.policy.
	Key string
	// Flag is the name of the setting's flag, or "" if it has none. Argument names the flag's
	// value, and is "" for a Boolean.
	Flag, Argument string
	// Help describes the flag.
	Help string
	// Values lists the valid values, if there is a fixed set.
	Values []string

	field   *field
	section []int // the index of the struct that has the field
}

// Settings returns the settings of a T in the order of their declaration. Lists of structs, such
// as a volume's exports, are left out.
func Settings[T any]() []Setting[T] { return settingsOf[T](schemaOf(reflect.TypeFor[T]()), "", nil) }

func settingsOf[T any](in *schema, parent string, section []int) (all []Setting[T]) {
	for _, f := range in.fields {
		switch key := joinKey(parent, f.key); {
		case f.isSection():
			all = append(all, settingsOf[T](f.inner, key, slices.Concat(section, f.Index))...)
		case f.inner == nil || !f.isList():
			s := Setting[T]{Key: key, Help: helpTexts()[in.defaults.Type().Name()+"."+f.Name], Values: f.values, field: f, section: section}
			s.Flag, s.Argument, _ = strings.Cut(f.Tag.Get("flag"), " ")
			if s.Argument == "" && f.Type.Kind() != reflect.Bool {
				s.Argument = strings.ToLower(f.Type.Name())
			}
			all = append(all, s)
		}
	}
	return all
}

// Get returns the setting's value in v as text, or "" if it is not set.
func (s Setting[T]) Get(v *T) string {
	return s.field.text(reflect.ValueOf(v).Elem().FieldByIndex(s.section))
}

// Set changes the setting in v to the values of its flag, which may have been repeated. A list
// takes all of them, split at commas, and any other setting takes the last. It returns an error if
// a value is invalid in itself; Spec.Validate checks the settings against each other.
func (s Setting[T]) Set(v *T, texts ...string) error {
	f := s.field
	to := f.of(reflect.ValueOf(v).Elem().FieldByIndex(s.section))
	if !f.isList() {
		text := texts[len(texts)-1]
		err := f.set(to, text)
		if err == nil && f.zero == "no limit" && to.IsZero() && text != Off {
			return errors.New("a limit of zero is not allowed; for no limit, use none")
		}
		return err
	}
	to.SetZero()
	for text := range strings.SplitSeq(strings.Join(texts, ","), ",") {
		text = strings.TrimSpace(text)
		if text == "" {
			continue // so that '' clears the list
		}
		to.Set(reflect.Append(to, reflect.Zero(f.Type.Elem())))
		if err := f.set(to.Index(to.Len()-1), text); err != nil {
			return err
		}
	}
	return nil
}

// set parses and validates a value, or an element of a list.
func (f *field) set(to reflect.Value, text string) error {
	if f.zero != "" && (text == Off || text == "0") {
		to.SetZero()
		return nil
	}
	if err := parseValue(to, text); err != nil {
		return err
	}
	return f.validate(to)
}

// parsePairs sets a struct from a list such as daily=7,weekly=4.
func parsePairs(v reflect.Value, text string) error {
	s := schemaOf(v.Type())
	v.SetZero()
	for pair := range strings.SplitSeq(text, ",") {
		key, value, _ := strings.Cut(strings.TrimSpace(pair), "=")
		f := s.field(key)
		if f == nil && strings.Contains(pair, "=") {
			return fmt.Errorf("unknown key %q; the keys are %s", key, join(s.keys()))
		} else if f == nil || !f.of(v).IsZero() {
			return fmt.Errorf("%q is not a list of KEY=VALUE; the keys are %s", text, join(s.keys()))
		}
		if err := f.set(f.of(v), value); err != nil {
			return fmt.Errorf("%s: %w", key, err)
		}
	}
	return nil
}

// pairsText is the reverse of parsePairs. It omits zeros.
func pairsText(settings any) string {
	var pairs []string
	v := reflect.ValueOf(settings)
	for _, f := range schemaOf(v.Type()).fields {
		if !f.of(v).IsZero() {
			pairs = append(pairs, fmt.Sprintf("%s=%v", f.key, f.of(v)))
		}
	}
	return strings.Join(pairs, ",")
}
