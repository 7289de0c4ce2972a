package web

import (
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
)

func TestRequestEndsWithSession(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t)
		session := s.logIn(cluster.UserAdministrator)

		serve := func(_ http.ResponseWriter, r *http.Request) {
			if !wait.Pause(r.Context(), time.Minute) {
				t.Error("the request has ended during its session")
			}

			s.send("DELETE /v1/session", "", session)
			if wait.Pause(r.Context(), time.Minute) {
				t.Error("the request outlives its session")
			}
		}

		route := apiserver.Route{Operation: api.OpEvents.Operation, Serve: serve}
		s.handler = s.server.Handler([]apiserver.Route{route})
		if response := s.send(route.Pattern, "", session); response.Code != http.StatusOK {
			t.Errorf("got status %d, want 200", response.Code)
		}
	})
}
