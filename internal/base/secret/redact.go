package secret

import (
	"cmp"
	"encoding/json"
	"reflect"
)

// Redact returns a copy of v without secrets. It finds them at any depth, in the exported fields
// that have the tag "secret" or a type of this package. v is not changed, and must have no cycles.
func Redact[T any](v T) T {
	redact(reflect.ValueOf(&v).Elem(), "")
	return v
}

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

// redact changes v in place. It copies whatever v refers to, because the original shares that.
func redact(v reflect.Value, tag string) {
	if v.IsZero() {
		return
	}

	switch v.Kind() {
	case reflect.String:
		v.SetString(redactString(v.String(), cmp.Or(tag, tagOfType[v.Type()])))
	case reflect.Struct:
		for i := range v.NumField() {
			field := v.Type().Field(i)
			promotes := field.Anonymous && field.Type.Kind() == reflect.Struct
			if field.IsExported() || promotes {
				redact(v.Field(i), field.Tag.Get("secret"))
			}
		}
	case reflect.Pointer:
		v.Set(redactedCopy(v.Elem(), tag).Addr())
	case reflect.Interface:
		v.Set(redactedCopy(v.Elem(), tag))
	case reflect.Slice, reflect.Array:
		redactList(v, tag)
	case reflect.Map:
		own := reflect.MakeMapWithSize(v.Type(), v.Len())
		for key, value := range v.Seq2() {
			own.SetMapIndex(key, redactedCopy(value, tag))
		}
		v.Set(own)
	}
}

func redactList(list reflect.Value, tag string) {
	if list.Type().Elem().Kind() == reflect.Uint8 {
		if tag != "" {
			list.SetZero()
		}
		return
	}

	if list.Kind() == reflect.Slice {
		list.Set(reflect.AppendSlice(reflect.MakeSlice(list.Type(), 0, list.Len()), list))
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
