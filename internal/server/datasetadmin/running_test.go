package datasetadmin

import (
	"testing"

	"holdfast/internal/base/cause"
	"holdfast/internal/volume/dataset"
	"holdfast/internal/volume/schema"
)

func TestRunningRollbackIsReported(t *testing.T) {
	var export dataset.Info
	export.Exported = true
	export.Transfer = &schema.Transfer{Kind: schema.TransferRollback}
	if err := runningTransfer(&export); cause.Of(err).Code != cause.Running {
		t.Errorf("a running rollback: got %v, want the cause %v", err, cause.Running)
	}

	export.Transfer.Stalled = schema.StalledFull
	if err := runningTransfer(&export); err != nil {
		t.Errorf("a stalled rollback is said to be running: %v", err)
	}
}
