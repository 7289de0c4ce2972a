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
	q := url.Values{}
	for f, v := range reflect.ValueOf(options).Fields() {
		switch list, ok := v.Interface().([]string); {
		case ok:
			q[QueryName(f)] = list
		case v.Type() == reflect.TypeFor[time.Time]() && !v.IsZero():
			q.Set(QueryName(f), v.Interface().(time.Time).Format(time.RFC3339Nano))
		case !v.IsZero():
			q.Set(QueryName(f), fmt.Sprint(v))
		}
	}
	return "?" + q.Encode()
}

// DecodeQuery sets the fields of the struct that options points to, which must be booleans,
// unsigned numbers, strings, times or lists of strings. A boolean without a value is true. An
// unknown parameter is an error, because it would be silently lost.
func DecodeQuery(q url.Values, options any) error {
	fields := map[string]reflect.Value{}
	for f, v := range reflect.ValueOf(options).Elem().Fields() {
		fields[QueryName(f)] = v
	}
	for name, values := range q {
		var err error
		switch v := fields[name]; v.Kind() {
		case reflect.Bool:
			on := values[0] == ""
			if !on {
				on, err = strconv.ParseBool(values[0])
			}
			v.SetBool(on)
		case reflect.Uint64:
			var n uint64
			n, err = strconv.ParseUint(values[0], 10, 64)
			v.SetUint(n)
		case reflect.String:
			v.SetString(values[0])
		case reflect.Struct:
			err = v.Addr().Interface().(*time.Time).UnmarshalText([]byte(values[0]))
		case reflect.Slice:
			v.Set(reflect.ValueOf(values))
		default:
			return Errorf(http.StatusBadRequest, "unknown parameter %q", name)
		}
		if err != nil {
			return Errorf(http.StatusBadRequest, "invalid value %q for parameter %s", values[0], name)
		}
	}
	return nil
}
