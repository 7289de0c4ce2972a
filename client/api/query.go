package api

import (
	"fmt"
	"net/http"
	"net/url"
	"reflect"
	"strconv"
	"strings"
	"time"
)

// QueryName returns the name of the query parameter for a field of a request's options.
func QueryName(f reflect.StructField) string {
	name, _, _ := strings.Cut(f.Tag.Get("json"), ",")
	return name
}

// encodeQuery returns the nonzero fields of a struct as a URL's query, starting with "?". The
// fields must have the kinds that DecodeQuery supports.
func encodeQuery(options any) string {
	query := url.Values{}
	for field, value := range reflect.ValueOf(options).Fields() {
		if value.IsZero() {
			continue
		}

		name := QueryName(field)
		switch typed := value.Interface().(type) {
		case []string:
			query[name] = typed
		case time.Time:
			query.Set(name, typed.Format(time.RFC3339Nano))
		default:
			query.Set(name, fmt.Sprint(value))
		}
	}
	return "?" + query.Encode()
}

// DecodeQuery sets the fields of the struct that options points to, which must be booleans,
// unsigned numbers, strings, times or lists of strings. A boolean without a value is true. An
// unknown parameter is an error, because it would be silently lost.
func DecodeQuery(query url.Values, options any) error {
	fields := map[string]reflect.Value{}
	for field, value := range reflect.ValueOf(options).Elem().Fields() {
		fields[QueryName(field)] = value
	}

	for name, values := range query {
		var err error
		switch field := fields[name]; field.Kind() {
		case reflect.Bool:
			on := true
			if values[0] != "" {
				on, err = strconv.ParseBool(values[0])
			}
			field.SetBool(on)
		case reflect.Uint64:
			var number uint64
			number, err = strconv.ParseUint(values[0], 10, 64)
			field.SetUint(number)
		case reflect.String:
			field.SetString(values[0])
		case reflect.Struct:
			err = field.Addr().Interface().(*time.Time).UnmarshalText([]byte(values[0]))
		case reflect.Slice:
			field.Set(reflect.ValueOf(values))
		default:
			// A name without a field yields the zero Value, whose kind is Invalid.
			return Errorf(http.StatusBadRequest, "unknown parameter %q", name)
		}
		if err != nil {
			return Errorf(http.StatusBadRequest, "invalid value %q for parameter %s", values[0], name)
		}
	}
	return nil
}
