package secret

import (
	"cmp"
	"encoding/json"
	"reflect"
)

// Redact returns a copy of v without secrets. It finds them at any depth, in the exported fields
// that have the tag "secret" or a type of this package. v is not changed, and must have no cycles.
func Redact[T any](v T) T {
	secrets.redact(reflect.ValueOf(&v).Elem(), "" /* tag */)
	return v
}

// In reports whether v holds a secret.
func In[T any](v T) bool { return !reflect.DeepEqual(v, Redact(v)) }

// Sprint formats the exported fields of v without secrets.
func Sprint(v any) string {
	text, err := json.Marshal(Redact(v))
	if err != nil {
		return Hidden
	}
	return string(text)
}

var tagOfType = map[reflect.Type]string{
	reflect.TypeFor[Text]():      "text",
	reflect.TypeFor[Command]():   "command",
	reflect.TypeFor[Parameter](): "parameter",
	reflect.TypeFor[Options]():   "options",
}

// filter describes one class of things to hide.
type filter struct {
	// key is that of the struct tag that marks them.
	key string
	// text returns what may be shown of a string whose field has the given tag, or none.
	text func(value reflect.Value, tag string) string
	// emptiesLists is set if a list with a tag loses its elements.
	emptiesLists bool
}

var secrets = filter{
	key: "secret",
	text: func(value reflect.Value, tag string) string {
		return redactString(value.String(), cmp.Or(tag, tagOfType[value.Type()]))
	},
}

// redact applies the filter to target, in place. tag is the filter's tag of the field that holds
// target, or "". Pointers, slices and maps are replaced by copies, because the original value
// shares their contents.
func (f *filter) redact(target reflect.Value, tag string) {
	if target.IsZero() {
		return
	}

	switch target.Kind() {
	case reflect.String:
		target.SetString(f.text(target, tag))
	case reflect.Struct:
		for i := range target.NumField() {
			field := target.Type().Field(i)
			// An embedded struct can have exported fields even if its own type is not exported.
			promotes := field.Anonymous && field.Type.Kind() == reflect.Struct
			if field.IsExported() || promotes {
				f.redact(target.Field(i), field.Tag.Get(f.key))
			}
		}
	case reflect.Pointer:
		target.Set(f.redactedCopy(target.Elem(), tag).Addr())
	case reflect.Interface:
		target.Set(f.redactedCopy(target.Elem(), tag))
	case reflect.Slice, reflect.Array:
		f.redactList(target, tag)
	case reflect.Map:
		own := reflect.MakeMapWithSize(target.Type(), target.Len())
		for key, value := range target.Seq2() {
			own.SetMapIndex(key, f.redactedCopy(value, tag))
		}
		target.Set(own)
	}
}

// redactList is redact for a slice or an array. Bytes that have a tag are one secret, and are
// dropped as a whole.
func (f *filter) redactList(list reflect.Value, tag string) {
	if list.Type().Elem().Kind() == reflect.Uint8 {
		if tag != "" {
			list.SetZero()
		}
		return
	}

	if list.Kind() == reflect.Slice {
		if tag != "" && f.emptiesLists {
			list.SetLen(0)
		}
		// The original value shares the elements, so they are copied before they are changed.
		own := reflect.MakeSlice(list.Type(), 0, list.Len())
		list.Set(reflect.AppendSlice(own, list))
	}
	for i := range list.Len() {
		f.redact(list.Index(i), tag)
	}
}

func (f *filter) redactedCopy(v reflect.Value, tag string) reflect.Value {
	own := reflect.New(v.Type()).Elem()
	own.Set(v)
	f.redact(own, tag)
	return own
}

// redactString returns what may be shown of a value whose field has the given "secret" tag.
func redactString(value, tag string) string {
	switch tag {
	case "":
		return value
	case "command":
		return Command(value).String()
	case "parameter":
		return Parameter(value).String()
	case "options":
		return Options(value).String()
	}
	return Hidden // also for a misspelled tag
}
