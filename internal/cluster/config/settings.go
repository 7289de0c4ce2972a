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
func Settings[T any]() []Setting[T] {
	return settingsOf[T](schemaOf(reflect.TypeFor[T]()), "" /* parent */, nil /* section */)
}

// settingsOf returns the settings of a struct within a T. parent is that struct's key, and section
// is its index for reflect.Value.FieldByIndex. Both are empty for the T itself.
func settingsOf[T any](layout *schema, parent string, section []int) []Setting[T] {
	typeName := layout.defaults.Type().Name()

	var all []Setting[T]
	for _, member := range layout.fields {
		key := joinKey(parent, member.key)
		if member.isSection() {
			all = append(all, settingsOf[T](member.inner, key, slices.Concat(section, member.Index))...)
			continue
		}
		listOfStructs := member.holdsStructs() && member.isList()
		if listOfStructs {
			continue
		}

		setting := Setting[T]{
			Key:     key,
			Help:    helpTexts()[typeName+"."+member.Name],
			Values:  member.enumValues,
			field:   member,
			section: section,
		}
		setting.Flag, setting.Argument, _ = strings.Cut(member.Tag.Get("flag"), " ")
		if setting.Argument == "" && member.Type.Kind() != reflect.Bool {
			setting.Argument = strings.ToLower(member.Type.Name())
		}
		all = append(all, setting)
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
	section := reflect.ValueOf(v).Elem().FieldByIndex(s.section)
	target := s.field.of(section)
	if s.field.isList() {
		return s.field.setList(target, strings.Join(texts, ","))
	}

	text, err := s.field.spell(texts[len(texts)-1])
	if err != nil {
		return err
	}
	if err := s.field.set(target, text); err != nil {
		return err
	}

	// A flag's 0 reads as "nothing is allowed", but would be stored as the opposite.
	writtenAsZero := target.IsZero() && text != Off
	if s.field.zeroMeaning == "no limit" && writtenAsZero {
		return errors.New("a limit of zero is not allowed; for no limit, use none")
	}
	return nil
}

// setList replaces a list with values that are separated by commas.
func (f *field) setList(list reflect.Value, values string) error {
	list.SetZero()
	for text := range strings.SplitSeq(values, ",") {
		// Empty values are skipped, so that an empty argument clears the list.
		text = strings.TrimSpace(text)
		if text == "" {
			continue
		}

		list.Set(reflect.Append(list, reflect.Zero(f.Type.Elem())))
		added := list.Index(list.Len() - 1)
		if err := f.set(added, text); err != nil {
			return err
		}
	}
	return nil
}

// set parses and validates a value, or an element of a list.
func (f *field) set(target reflect.Value, text string) error {
	// Only a setting with a zero tag can be turned off.
	turnsOff := text == Off || text == "0"
	if f.zeroMeaning != "" && turnsOff {
		target.SetZero()
		return nil
	}

	if err := parseValue(target, text); err != nil {
		return err
	}
	return f.validate(target)
}

// parsePairs sets a struct from a list such as daily=7,weekly=4.
func parsePairs(target reflect.Value, text string) error {
	layout := schemaOf(target.Type())
	target.SetZero()

	for pair := range strings.SplitSeq(text, ",") {
		key, value, _ := strings.Cut(strings.TrimSpace(pair), "=")
		setting := layout.field(key)
		known := setting != nil
		if !known && strings.Contains(pair, "=") {
			return fmt.Errorf("unknown key %q; the keys are %s", key, join(layout.keys()))
		}
		repeated := known && !setting.of(target).IsZero()
		if !known || repeated {
			return fmt.Errorf("%q is not a list of KEY=VALUE; the keys are %s", text, join(layout.keys()))
		}

		if err := setting.set(setting.of(target), value); err != nil {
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
