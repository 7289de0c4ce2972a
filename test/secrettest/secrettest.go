// Package secrettest checks that values keep their secrets out of messages and logs.
package secrettest

import (
	"bytes"
	"fmt"
	"log/slog"
	"strings"
	"testing"
)

// WantHidden prints and logs a value in the usual ways, and fails if any of them shows the secret.
func WantHidden(t *testing.T, value any, secret string) {
	t.Helper()
	var out bytes.Buffer
	fmt.Fprintf(&out, "%v %+[1]v %#[1]v %[1]s\n", value)
	slog.New(slog.NewTextHandler(&out, nil)).Info("text", "value", value)
	slog.New(slog.NewJSONHandler(&out, nil)).Info("JSON", "value", value)

	if strings.Contains(out.String(), secret) {
		t.Errorf("a %T prints as\n%swant it to hide %s", value, &out, secret)
	}
}
