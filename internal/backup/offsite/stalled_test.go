package offsite

import (
	"net/http"
	"testing"

	"holdfast/client/api"
	"holdfast/internal/base/cause"
	"holdfast/internal/volume/dataset"
	"holdfast/internal/volume/schema"
)

// stalledVolume has no room to continue its transfers.
type stalledVolume struct{ *testVolume }

func (stalledVolume) Dataset(string) (dataset.Info, error) {
	return dataset.Info{Transfer: &schema.Transfer{Stalled: schema.StalledFull}}, nil
}

// TestStatusOfStalledTransfer holds the HTTP status of release 1.0.
func TestStatusOfStalledTransfer(t *testing.T) {
	jobs := New(t.Context(), Config{Volume: stalledVolume{newTestVolume(t, "/a")}})
	_, err := jobs.awaitSettled(t.Context(), "/a")

	response := api.ErrorFrom(Classify(err))
	if response.Status != http.StatusConflict || response.Code != cause.NoSpace {
		t.Errorf("the response is %#v, want status 409 and the code %v", response, cause.NoSpace)
	}
}
