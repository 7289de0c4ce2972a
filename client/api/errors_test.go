package api

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"regexp"
	"strings"
	"testing"

	"holdfast/internal/base/cause"
)

// TestCodesAreDocumented checks that each code has a status, and that the manual lists both.
func TestCodesAreDocumented(t *testing.T) {
	source, sourceErr := os.ReadFile("../../internal/base/cause/cause.go")
	page, pageErr := os.ReadFile("../../docs/reference/api.md")
	if err := errors.Join(sourceErr, pageErr); err != nil {
		t.Fatal(err)
	}

	codes := regexp.MustCompile(`Code = "(\w+)"`).FindAllSubmatch(source, -1)
	if len(codes) != len(statuses) {
		t.Errorf("%d codes have a status, want all %d", len(statuses), len(codes))
	}
	for _, match := range codes {
		row := fmt.Sprintf("| `%s` | %d |", match[1], statusFor(cause.Code(match[1])))
		if !strings.Contains(string(page), row) {
			t.Errorf("the manual lacks the row %s", row)
		}
	}
}

func TestCauseSurvivesForwarding(t *testing.T) {
	quota := Cause{Code: cause.NoSpace, Fields: cause.Fields{Limit: cause.LimitQuota}}
	for _, tt := range []struct {
		sender string
		status int
		body   string
		want   Cause
	}{
		{"this release", 507, `{"error": "x", "code": "no_space", "fields": {"limit": "quota"}}`, quota},
		{"release 1.0", 423, `{"error": "x"}`, Cause{Code: cause.Busy}},
		{"a later release", 409, `{"error": "x", "code": "new"}`, Cause{Code: "new"}},
		{"a proxy", 503, `<html>`, Cause{Code: cause.Unavailable}},
	} {
		for _, bounded := range []bool{false, true} {
			response := &http.Response{StatusCode: tt.status, Body: io.NopCloser(strings.NewReader(tt.body))}
			received := (&Conn{bounded: bounded}).refusal(response)

			got := ErrorFrom(fmt.Errorf("wrapped: %w", received))
			if got.Cause != tt.want || got.Status != tt.status || !errors.Is(got, tt.want.Code) {
				t.Errorf("from %s: got %#v, want %d and %+v", tt.sender, got, tt.status, tt.want)
			}
		}
	}
}
