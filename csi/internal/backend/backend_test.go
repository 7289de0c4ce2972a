package backend

import (
	"context"
	"net/http"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"holdfast/client"
	"holdfast/client/api"
)

func TestRefusalsThatMayBeRaces(t *testing.T) {
	cfg := &Config{TokenFile: filepath.Join(t.TempDir(), "token")}
	if err := os.WriteFile(cfg.TokenFile, []byte("holdfast_csi_0123456789abcdefghijklmnopqrstuv"), 0o600); err != nil {
		t.Fatal(err)
	}

	for _, test := range []struct {
		name             string
		refusal, repeats int
		want             codes.Code
	}{
		{"the token is set during a request", http.StatusForbidden, 1, codes.OK},
		{"the user lacks a right", http.StatusForbidden, maxRaces + 1, codes.PermissionDenied},
		{"an abandoned attempt is running", http.StatusConflict, maxRaces, codes.OK},
		{"the request is invalid", http.StatusBadRequest, 1, codes.InvalidArgument},
	} {
		synctest.Test(t, func(t *testing.T) {
			only, err := newNode(cfg, "127.0.0.1:1")
			if err != nil {
				t.Fatal(err)
			}

			attempts := 0
			err = (&Cluster{nodes: []*node{only}}).Do(t.Context(), func(context.Context, *client.Client) error {
				attempts++
				if attempts <= test.repeats {
					return api.Errorf(test.refusal, "refused")
				}
				return nil
			})
			if got := status.Code(err); got != test.want {
				t.Errorf("%s: got %v, want %v", test.name, err, test.want)
			}
		})
	}
}
