package apiserver

import (
	"context"
	"net/http/httptest"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"holdfast/client/api"
	"holdfast/internal/cluster"
)

func TestCostly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		route := Handle(api.OpDoctor, func(context.Context, api.None) ([]api.Finding, error) {
			time.Sleep(time.Second)
			return nil, nil
		})

		for party, want := range map[cluster.Party]time.Duration{
			cluster.PartyViewer: 11 * time.Second,
			cluster.PartyLocal:  time.Second,
		} {
			began := time.Now()
			var requests sync.WaitGroup
			for range 3 {
				r := httptest.NewRequestWithContext(WithCaller(t.Context(), Caller{Party: party}), "GET", "/", nil)
				requests.Go(func() { route.Serve(httptest.NewRecorder(), r) })
			}
			requests.Wait()

			if time.Since(began) != want {
				t.Errorf("three requests of %s took %v, want %v", party, time.Since(began), want)
			}
		}
	})
}
