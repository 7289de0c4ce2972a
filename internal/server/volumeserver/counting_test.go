package volumeserver

import (
	"testing"

	"holdfast/internal/admin/metrics"
	"holdfast/internal/nfs/gateway"
)

func TestNullIsNotIllegal(t *testing.T) {
	for proc, want := range []string{"NULL", "ILLEGAL"} {
		var req gateway.Request
		req.Call.Proc = uint32(proc)
		if got := OperationName(metrics.NFS4, operation4(&req)); got != want {
			t.Errorf("procedure %d without operations counts as %s, want %s", proc, got, want)
		}
	}
}

// TestOperationNames checks that every operation that clients can request has a name.
func TestOperationNames(t *testing.T) {
	for want, got := range map[string]string{
		"WRITE":       OperationName(metrics.NFS4, 38),
		"ILLEGAL":     OperationName(metrics.NFS4, 10044),
		"READDIRPLUS": OperationName(metrics.NFS3, 17),
		"EXPORT":      OperationName(metrics.Mount3, 5),
		"LOCK":        OperationName(metrics.NLM4, 2),
		"unknown":     OperationName(metrics.NLM4, 99),
	} {
		if got != want {
			t.Errorf("the operation's name is %s, want %s", got, want)
		}
	}
}
