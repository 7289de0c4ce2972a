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
			t.Error("with a moderate backlog: Overwhelmed is true, want false")
		}

		r.applied++
		if !r.w.Overwhelmed() {
			t.Error("with a backlog of holdingBacklog: Overwhelmed is false, want true, or records will be dropped")
		}

		time.Sleep(stallTime) // virtual time
		if r.w.Overwhelmed() {
			t.Error("with a writer that hangs: Overwhelmed is true, want false")
		}
	})
}

func TestSkippedRecordsAreALossIfNoCopyHasThem(t *testing.T) {
	for _, lacking := range []bool{false, true} {
		r := newReplica(t)
		r.apply(1)
		r.applied += 3 * keptBacklog
		if err := r.w.SkipWrite(); err != nil {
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
			t.Errorf("another copy has kept up: the loss is %+v, want none", lost)
		}
	}
}
