package cli

import (
	"errors"
	"fmt"
	"net/http"
	"testing"

	"holdfast/client/api"
	"holdfast/internal/base/cause"
)

// TestExitCodesOfRefusals holds the exit codes of release 1.0.
func TestExitCodesOfRefusals(t *testing.T) {
	codes := map[error]int{cause.Errorf(cause.Invalid, "a refused command"): ExitUsage}
	for status := http.StatusBadRequest; status <= http.StatusInsufficientStorage; status++ {
		want := ExitFailed
		if status == http.StatusBadRequest {
			want = ExitUsage
		}
		codes[api.Errorf(status, "%d", status)] = want
		codes[&api.Error{Status: status, Message: fmt.Sprint(status, " without a code")}] = want
	}

	for refusal, want := range codes {
		exit, _ := errors.AsType[*exitError](withDefaultCode(fmt.Errorf("wrapped: %w", refusal)))
		if exit.code != want {
			t.Errorf("%v: exit code %d, want %d", refusal, exit.code, want)
		}
	}
}
