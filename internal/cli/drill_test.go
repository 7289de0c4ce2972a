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
	res := api.DrillResult{Address: "10.0.0.50:2049", Export: "/data", Writes: 1234, TypicalMS: 1.25, Reconnects: 1, Outages: []api.DrillOutage{{From: "a", To: "b", MoveMS: 31.2, OutageMS: 88.8}}}
	bad := res
	bad.Failures = []string{"a lock was lost: another client could take it"}
	var out strings.Builder
	o := &options{out: &out}
	printDrill(o, res)
	printDrill(o, bad)
	golden(t, "drill.txt", out.String())
}

// TestMoves moves a volume there and back.
func TestMoves(t *testing.T) {
	f := newFake(t)
	s := newSession(f)
	s.run(ExitOK, "volume", "create", "main", "--address", "10.0.0.50/24")
	var got []string
	c := client.Local(s.dir)
	for _, move := range drill.Moves(func(ctx context.Context, to string) (api.TransferResult, error) { return c.MoveVolume(ctx, "main", to) }, "c", true) {
		from, to, err := move(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		got = append(got, from+to)
	}
	if strings.Join(got, " ") != "ac ca" {
		t.Error(got)
	}
}
