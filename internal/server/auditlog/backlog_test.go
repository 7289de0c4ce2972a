package auditlog

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"holdfast/client/api"
	"holdfast/internal/volume/schema"
)

func TestOnlyAWorkingWriterHoldsClients(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newReplica(t)
		r.apply(1)

		r.applied += holdingBacklog - 1
		if r.w.Overwhelmed() {
			t.Error("clients are held for a moderate backlog")
		}

		r.applied++
		if !r.w.Overwhelmed() {
			t.Error("clients can increase the backlog until records are dropped")
		}

		time.Sleep(stallTime) // virtual time
		if r.w.Overwhelmed() {
			t.Error("clients are held for a writer that hangs")
		}
	})
}

func TestSkippedRecordsAreALossIfNoCopyHasThem(t *testing.T) {
	for _, lacking := range []bool{false, true} {
		r := newReplica(t)
		r.apply(1)
		r.applied += 3 * keptBacklog
		if err := r.w.Idle(); err != nil {
			t.Fatal(err)
		}
		r.record(666, 1, schema.AuditSetAttr, "/data/noise")
		r.apply(r.applied)

		supply := func(_ context.Context, wanted Range) (Page, error) {
			return Page{Last: wanted.Last, Lacking: lacking}, nil
		}
		if _, err := r.w.Fetch(t.Context(), map[uint64]Peer{1: supply}); err != nil {
			t.Fatal(err)
		}

		want := api.AuditLoss{Records: 2 * keptBacklog, User: "666", Client: "10.0.0.1", Export: "/data"}
		lost := r.w.Loss()
		if lacking && (lost == nil || *lost != want) {
			t.Errorf("the loss is %+v, want %+v", lost, want)
		}
		if !lacking && lost != nil {
			t.Errorf("another copy has kept up, but the loss is %+v", lost)
		}
	}
}
