package peerapi

import (
	"context"
	"encoding/json"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/apiserver"
)

func TestHostileWitnessStatus(t *testing.T) {
	for _, tc := range []struct {
		name, body string
		refused    bool
	}{
		{"an offset that Go cannot format", `{"started":"2026-01-01T00:00:00+24:00"}`, false},
		{"a year that is negative in UTC", `{"started":"0000-01-01T00:00:00+01:00"}`, false},
		{"many empty volumes", `{"volumes":[` + strings.Repeat("{},", 100_000) + `null]}`, false},
		{"too many bytes", `{"release":"` + strings.Repeat("x", api.MaxBodyBytes) + `"}`, true},
	} {
		t.Run(tc.name, func(t *testing.T) {
			server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
				_, _ = io.WriteString(w, tc.body)
			}))
			defer server.Close()

			client := NewRemoteClient("w", "", func(ctx context.Context) (net.Conn, error) {
				return new(net.Dialer).DialContext(ctx, "tcp", server.Listener.Addr().String())
			})
			defer client.Close()
			client.Distrust()

			status, err := client.Status(t.Context(), true /* local */)
			if (err != nil) != tc.refused {
				t.Fatalf("Status: got the error %v, want a refusal: %v", err, tc.refused)
			}
			if _, err := json.Marshal(status); err != nil || len(status.Volumes) > maxWitnessVolumes {
				t.Errorf("got %d volumes and the encoding error %v, want at most %d and no error",
					len(status.Volumes), err, maxWitnessVolumes)
			}
		})
	}
}

func TestUnencodableAnswerIsAnError(t *testing.T) {
	w := httptest.NewRecorder()
	apiserver.Answer(w, time.Date(-1, 1, 1, 0, 0, 0, 0, time.UTC), nil)
	if w.Code != http.StatusInternalServerError {
		t.Errorf("got status %d with the body %q, want 500", w.Code, w.Body)
	}
}

func TestEmptyListIsAnArray(t *testing.T) {
	w := httptest.NewRecorder()
	apiserver.Answer(w, []string(nil), nil)
	if w.Body.String() != "[]\n" {
		t.Errorf("got the body %q, want an empty array", w.Body)
	}
}
