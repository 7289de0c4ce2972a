package clitest

import (
	"encoding/json"
	"slices"
	"strings"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/cause"
	"holdfast/test/nodetest"
)

// AwaitAlerts waits until the machine a shows exactly the alerts with the given codes.
func (f *Fleet) AwaitAlerts(codes ...string) []api.Alert {
	f.T.Helper()
	var status api.Status
	nodetest.Await(f.T, func() bool {
		time.Sleep(time.Second)
		status, _ = f.Machines["a"].API().Status(f.Context(), false /* local */)

		var shown []string
		for _, alert := range status.Alerts {
			shown = append(shown, alert.Code)
		}
		return status.Node != "" && slices.Equal(shown, codes)
	}, func() string {
		return "want the alerts " + api.List(codes) + ", got:\n" + strings.Join(status.Warnings(), "\n")
	})
	return status.Alerts
}

// FailsWith runs a command on the machine a, and checks the cause that it prints as JSON.
func (f *Fleet) FailsWith(code cause.Code, fields cause.Fields, args ...string) {
	f.T.Helper()
	result := f.Run("a", "", append(args, "-o", "json")...)
	lines := strings.Split(strings.TrimSpace(result.ErrOut), "\n")

	var got api.Error
	err := json.Unmarshal([]byte(lines[len(lines)-1]), &got)
	if err != nil || got.Code != code || got.Fields != fields {
		f.T.Errorf("%q: got %+v, want the code %s with %+v", args, result, code, fields)
	}
}

// Mentions checks that out contains each of the texts.
func Mentions(t *testing.T, out string, texts ...string) {
	t.Helper()
	for _, text := range texts {
		if !strings.Contains(out, text) {
			t.Errorf("want %q in the output, got:\n%s", text, out)
		}
	}
}
