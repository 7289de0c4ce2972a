package secret

import (
	"fmt"
	"log/slog"
	"reflect"
	"strings"
	"testing"
)

func TestTypesPrintRedacted(t *testing.T) {
	for _, value := range []any{
		Text("SECRET"), Command("db\t-pSECRET"), Command("PW=SECRET db"), Parameter("dsn=SECRET"),
		Parameter("key=/SECRET"), Options("ro,password=a,,SECRET"),
	} {
		var out strings.Builder
		for _, verb := range []string{"%v", "%+v", "%#v", "%s", "%q", "%d"} {
			fmt.Fprintf(&out, verb, struct{ Field any }{value})
		}
		slog.New(slog.NewJSONHandler(&out, nil)).Info("logged", "value", value)
		out.WriteString(Sprint(value))

		if strings.Contains(out.String(), "SECRET") {
			t.Errorf("a %T is printed as %s, want SECRET hidden", value, &out)
		}
	}
}

func TestRedactLeavesTheOriginal(t *testing.T) {
	type agent struct {
		With []string `secret:"parameter"`
		Key  []byte   `secret:"text"`
	}
	type resource struct{ agent }
	build := func(password string, key []byte) map[string]any {
		return map[string]any{"a": []*resource{nil, {agent{[]string{"ip=10.0.0.1", "pw=" + password}, key}}}}
	}

	original := build("x", []byte{1})
	if !reflect.DeepEqual(Redact(original), build(Hidden, nil)) {
		t.Errorf("Redact: got %s, want the password hidden and no key", Sprint(original))
	}
	if !reflect.DeepEqual(original, build("x", []byte{1})) {
		t.Error("Redact changed its argument, want only the copy changed")
	}
}
