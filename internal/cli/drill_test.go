package cli

import (
	"context"
	"strings"
	"testing"

	"holdfast/client"
	"holdfast/client/api"
	"holdfast/internal/admin/drill"
)

func TestPrintDrill(t *testing.T) {
	passed := api.DrillResult{
		Address:    "10.0.0.50:2049",
		Export:     "/data",
		Writes:     1234,
		TypicalMS:  1.25,
		Reconnects: 1,
		Outages:    []api.DrillOutage{{From: "a", To: "b", MoveMS: 31.2, OutageMS: 88.8}},
	}
	failed := passed
	failed.Failures = []string{"a lock was lost: another client could take it"}

	var out strings.Builder
	o := &options{out: &out}
	printDrill(o, passed)
	printDrill(o, failed)
	golden(t, "drill.txt", out.String())
}

// TestMoves moves a volume there and back.
func TestMoves(t *testing.T) {
	fake := newFake(t)
	session := newSession(fake)
	session.run(ExitOK, "volume", "create", "main", "--address", "10.0.0.50/24")

	node := client.Local(session.dir)
	moveTo := func(ctx context.Context, to string) (api.TransferResult, error) {
		return node.MoveVolume(ctx, "main", to)
	}
	var got []string
	for _, move := range drill.Moves(moveTo, "c", true /* back */) {
		from, to, err := move(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		got = append(got, from+to)
	}

	if strings.Join(got, " ") != "ac ca" {
		t.Errorf("moves (from and to): got %v, want [ac ca]", got)
	}
}
