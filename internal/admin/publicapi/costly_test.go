package publicapi

import (
	"net/http"
	"net/http/httptest"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"holdfast/internal/admin/apiserver"
	"holdfast/internal/cluster"
)

func TestCostly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		rt := costly(apiserver.Route{Serve: func(http.ResponseWriter, *http.Request) { time.Sleep(time.Second) }})
		for party, want := range map[cluster.Party]time.Duration{cluster.PartyViewer: 11 * time.Second, cluster.PartyLocal: time.Second} {
			began := time.Now()
			var requests sync.WaitGroup
			for range 3 {
				r := httptest.NewRequestWithContext(apiserver.WithCaller(t.Context(), apiserver.Caller{Party: party}), "GET", "/", nil)
				requests.Go(func() { rt.Serve(httptest.NewRecorder(), r) })
			}
			if requests.Wait(); time.Since(began) != want {
				t.Errorf("three requests of %s took %v, want %v", party, time.Since(began), want)
			}
		}
	})
}
