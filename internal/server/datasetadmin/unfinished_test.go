package datasetadmin

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/alert"
	"holdfast/internal/base/cause"
	"holdfast/internal/volume/dataset"
	"holdfast/internal/volume/schema"
)

// oneDataset is a volume with a single dataset.
type oneDataset struct {
	Volume
	info dataset.Info
}

func (v oneDataset) Dataset(string) (dataset.Info, error) { return v.info, nil }

func TestOnlyInterruptedRestoreMayBeDiscarded(t *testing.T) {
	restore := &schema.Transfer{Kind: schema.TransferReceive, ID: "1"}
	finishing := &schema.Transfer{Kind: schema.TransferReceive, ID: "1", Finishing: true}
	pass := &schema.Transfer{Kind: schema.TransferReceive, ID: dataset.CopyID}
	for _, tt := range []struct {
		name    string
		info    dataset.Info
		running cause.Transfer
		led     time.Duration
		discard bool
	}{
		{"interrupted", dataset.Info{Transfer: restore}, "", time.Hour, true},
		{"running", dataset.Info{Transfer: restore}, cause.Restore, time.Hour, false},
		{"just after a failover", dataset.Info{Transfer: restore}, "", time.Second, false},
		{"finishing by itself", dataset.Info{Transfer: finishing}, "", time.Hour, false},
		{"finished since the survey", dataset.Info{}, "", time.Hour, false},
		{"a mirror", dataset.Info{Transfer: restore, Mirror: true}, "", time.Hour, false},
		{"an interrupted copy", dataset.Info{Transfer: pass}, "", time.Hour, false},
	} {
		keeper := NewKeeper(Config{
			Volume:    oneDataset{info: tt.info},
			Receiving: func(string) cause.Transfer { return tt.running },
		})
		var summary api.DatasetSummary
		keeper.addUnfinished(&summary, []string{"/data"}, tt.led)

		status := api.Status{Volumes: []api.VolumeStatus{{Name: "main", Serving: true, Datasets: &summary}}}
		alert.Fill(&status)
		if got := fmt.Sprint(status.Alerts); strings.Contains(got, "--delete-data") != tt.discard {
			t.Errorf("%s: the alerts are %s; want advice to discard: %v", tt.name, got, tt.discard)
		}
	}
}

func TestFinishedCloneIsNotReported(t *testing.T) {
	for _, transfer := range []*schema.Transfer{{Kind: schema.TransferClone}, nil} {
		keeper := NewKeeper(Config{Volume: oneDataset{info: dataset.Info{Transfer: transfer}}})
		surveyed := api.DatasetSummary{Stalled: []api.ExportTrouble{{Path: "/data"}}}
		keeper.addUnfinished(&surveyed, nil, time.Hour)

		reported := len(surveyed.Stalled) > 0
		if reported != (transfer != nil) {
			t.Errorf("with the transfer %+v, the troubles are %+v; want some: %v",
				transfer, surveyed.Stalled, transfer != nil)
		}
	}
}
