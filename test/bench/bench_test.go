package bench

import (
	"bytes"
	"strings"
	"testing"

	"holdfast/internal/cli/loadgen"
)

func TestReportPutsServersSideBySide(t *testing.T) {
	r := &Report{CPUs: 2, IdleRSS: map[string]int64{ServerThree: 30 << 20}}
	r.add(ClientLoadgen, "4.1", "write", ServerBaseline, Measurement{Ops: 100, Bytes: 100 << 20, Seconds: 1, Usage: loadgen.Usage{CPUSeconds: 0.1, Switches: 1200}})
	r.add(ClientLoadgen, "4.1", "write", ServerThree, Measurement{Ops: 100, Bytes: 100 << 20, Seconds: 4, Usage: loadgen.Usage{CPUSeconds: 0.4, Switches: 1200}})
	r.add(ClientLoadgen, "4.1", "stat", ServerBaseline, Measurement{Ops: 100, Seconds: 1, P50: 0.5, P99: 2, Usage: loadgen.Usage{CPUSeconds: 0.1, Switches: 1200}})
	r.add(ClientLoadgen, "3", "stat", ServerThree, Measurement{Ops: 300, Seconds: 1})
	if n := len(r.Rows); n != 3 {
		t.Fatalf("%d rows, want one for each client, version and case: 3", n)
	}
	if got := r.Rows[0].Ratio; got != 0.25 {
		t.Errorf("ratio %v, want 0.25: a quarter of the rate", got)
	}
	if got := r.Rows[1].Ratio; got != 0 {
		t.Errorf("ratio %v of a case that only one server ran", got)
	}
	if got := r.Rows[1].Servers[ServerBaseline].CPUPerOp; got != 1000 {
		t.Errorf("%v us of CPU for each operation, want 1000", got)
	}
	var out bytes.Buffer
	if err := r.Print(&out); err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{"105 MB/s", "26 MB/s", "0.25", "0.50/2.00", "1000 us", "client loadgen, NFS 3", "30 MiB"} {
		if !strings.Contains(out.String(), want) {
			t.Errorf("the table lacks %q:\n%s", want, out.String())
		}
	}
}

func TestRoundsAndBuilds(t *testing.T) {
	r := new(Report)
	for _, ops := range []int{100, 900, 300} {
		r.add(ClientLoadgen, "4.1", "write", ServerThree, Measurement{Ops: ops, Seconds: 1, P50: float64(ops), Usage: loadgen.Usage{Switches: int64(ops) * 7}})
		r.add(ClientLoadgen, "4.1", "write", ServerThreeBefore, Measurement{Ops: 200, Seconds: 1})
	}
	if f := r.Rows[0].Servers[ServerThree]; f.PerSec != 300 || f.P50 != 300 || r.Rows[0].Change != 1.5 {
		t.Errorf("of three rounds %+v is shown, %v times the rate before", f, r.Rows[0].Change)
	}
	var out bytes.Buffer
	if err := r.PrintCounts(&out); err != nil || !strings.Contains(out.String(), " 7.0 ") {
		t.Errorf("%v, and seven switches are not in\n%s", err, out.String())
	}
}

func TestChosen(t *testing.T) {
	group := []string{"seq-write", "seq-read"}
	if got := chosen(group, nil); len(got) != 2 {
		t.Errorf("all: %v", got)
	}
	if got := chosen(group, []string{"stat", "seq-read"}); len(got) != 1 || got[0] != "seq-read" {
		t.Errorf("one: %v", got)
	}
}

func TestUnknownNames(t *testing.T) {
	for _, o := range []Options{
		{Clients: []string{"windows"}},
		{Clients: []string{ClientLoadgen}, Servers: []string{"knfsd"}},
	} {
		if _, err := Run(t.Context(), o); err == nil || !strings.Contains(err.Error(), "there is no") {
			t.Errorf("%+v: %v", o, err)
		}
	}
}

func TestSummary(t *testing.T) {
	r := &Report{PeakRSS: map[string]int64{ServerThreeBefore: 400 << 20, ServerThree: 200 << 20}}
	for server, ops := range map[string]int{ServerThreeBefore: 100, ServerThree: 200, ServerOne: 600, ServerBaseline: 800} {
		r.add(ClientLoadgen, "4.1", "write", server, Measurement{Ops: ops, Seconds: 1, Usage: loadgen.Usage{CPUSeconds: 1, Switches: 1000}})
	}
	r.add(ClientLoadgen, "4.1", "alone", ServerThree, Measurement{Ops: 1, Seconds: 1})
	var out bytes.Buffer
	if err := r.PrintSummary(&out); err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{"| write (4.1) | 200/s | 2.00 | 0.50 | 0.25 | 0.75 |", "| alone (4.1) | 1/s | - | - |", "| 400 MiB |"} {
		if !strings.Contains(out.String(), want) {
			t.Errorf("the summary lacks %q:\n%s", want, out.String())
		}
	}
}
