package secret

import (
	"cmp"
	"encoding/json"
	"reflect"
)

// Redact returns a copy of v without secrets. It finds them at any depth, in the exported fields
// that have the tag "secret" or a type of this package. v is not changed, and must have no cycles.
func Redact[T any](v T) T {
	redact(reflect.ValueOf(&v).Elem(), "" /* tag */)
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

// redact removes the secrets from target, in place. tag is the "secret" tag of the field that holds
// target, or "". Pointers, slices and maps are replaced by copies, because the original value
// shares their contents.
func redact(target reflect.Value, tag string) {
	if target.IsZero() {
		return
	}

	switch target.Kind() {
	case reflect.String:
		target.SetString(redactString(target.String(), cmp.Or(tag, tagOfType[target.Type()])))
	case reflect.Struct:
		for i := range target.NumField() {
			field := target.Type().Field(i)
			// An embedded struct can have exported fields even if its own type is not exported.
			promotes := field.Anonymous && field.Type.Kind() == reflect.Struct
			if field.IsExported() || promotes {
				redact(target.Field(i), field.Tag.Get("secret"))
			}
		}
	case reflect.Pointer:
		target.Set(redactedCopy(target.Elem(), tag).Addr())
	case reflect.Interface:
		target.Set(redactedCopy(target.Elem(), tag))
	case reflect.Slice, reflect.Array:
		redactList(target, tag)
	case reflect.Map:
		own := reflect.MakeMapWithSize(target.Type(), target.Len())
		for key, value := range target.Seq2() {
			own.SetMapIndex(key, redactedCopy(value, tag))
		}
		target.Set(own)
	}
}

// redactList is redact for a slice or an array. Bytes that have a tag are one secret, and are
// dropped as a whole.
func redactList(list reflect.Value, tag string) {
	if list.Type().Elem().Kind() == reflect.Uint8 {
		if tag != "" {
			list.SetZero()
		}
		return
	}

	if list.Kind() == reflect.Slice {
		// The original value shares the elements, so they are copied before they are changed.
		own := reflect.MakeSlice(list.Type(), 0, list.Len())
		list.Set(reflect.AppendSlice(own, list))
	}
	for i := range list.Len() {
		redact(list.Index(i), tag)
	}
}

func redactedCopy(v reflect.Value, tag string) reflect.Value {
	own := reflect.New(v.Type()).Elem()
	own.Set(v)
	redact(own, tag)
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
