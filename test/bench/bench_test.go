package bench

import (
	"encoding/xml"
	"maps"
	"slices"
	"strings"
	"testing"

	"holdfast/test/lab/slow"
)

// sampleReport has three rounds of untar for Holdfast, of which the slowest was disturbed.
func sampleReport(t *testing.T) *Report {
	chosen, err := choose("server", servers, []string{"holdfast", "drbd"})
	if err != nil {
		t.Fatal(err)
	}

	report := &Report{Workloads: []string{"untar", "build"}}
	rounds := map[string][]float64{"drbd": {100}, "holdfast-before": {600}, "holdfast": {500, 100, 300}}
	for _, server := range withBuilds(chosen, Options{Against: "old"}) {
		column := newColumn(server)
		column.Delays.FlushMS = 2.5
		report.Servers = append(report.Servers, column)

		for _, ops := range rounds[server.name] {
			round := Measurement{
				Ops:      ops,
				Seconds:  1,
				Disks:    []slow.Counts{{Flushes: 600}},
				Requests: map[string]int{"OPEN": 200, "CLOSE": 100},
			}
			if !server.inGuests {
				round.CPUForeign = 10 / ops
			}
			column.add("untar", round)
		}
	}
	return report
}

func TestPrint(t *testing.T) {
	var out strings.Builder
	if err := sampleReport(t).Print(&out); err != nil {
		t.Fatal(err)
	}

	for _, want := range []string{
		"| per second | holdfast-before | holdfast | drbd |", "| untar, files | 600 | 300 ±67%!† | 100 |",
		"| holdfast to holdfast-before | holdfast to drbd |", "| untar, files | 0.50 | 3.00 |", "| drbd | 2.50 |",
	} {
		if !strings.Contains(out.String(), want) || strings.Contains(out.String(), "build") {
			t.Errorf("want tables with %q and without the empty row for build, got:\n%s", want, &out)
		}
	}
}

func TestCountRequests(t *testing.T) {
	const mount = "device a:/ mounted on /mnt/1 with fstype nfs4\n\tage:\t7\n\tper-op statistics\n" +
		"\t        READ: 3 3 0 1\n\t       WRITE: 1 1 0 1\n\n"
	want := map[string]int{"READ": 6, "WRITE": 2}
	if got := countRequests(mount + mount); !maps.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

func TestUnknownNames(t *testing.T) {
	for _, o := range []Options{{Profiles: []string{"tape"}}, {Servers: []string{"samba"}}, {Workloads: []string{""}}} {
		if _, err := Run(t.Context(), o); err == nil || !strings.Contains(err.Error(), "there is no") {
			t.Errorf("Run(%+v): got %v, want an error with \"there is no\"", o, err)
		}
	}
}

func TestPlot(t *testing.T) {
	var out strings.Builder
	if err := sampleReport(t).Plot(&out); err != nil {
		t.Fatal(err)
	}

	var svg struct {
		Texts []string `xml:"text"`
	}
	err := xml.Unmarshal([]byte(out.String()), &svg)
	if err != nil || !slices.Contains(svg.Texts, plainNames["untar"]) || !slices.Contains(svg.Texts, "3.00×") {
		t.Errorf("want valid SVG with the name of untar and its ratio, got error %v and:\n%s", err, &out)
	}

	if err := new(Report).Plot(&out); err == nil {
		t.Error("plotting an empty report succeeded, want an error")
	}
}

func TestCheckAgainst(t *testing.T) {
	// The sample's build has half the rate of the other.
	report := sampleReport(t)
	for least, wantFailure := range map[float64]bool{0: false, 0.5: false, 0.51: true} {
		err := report.checkAgainst(least)
		if failed := err != nil; failed != wantFailure {
			t.Errorf("at least %v: got %v, want a failure: %t", least, err, wantFailure)
		}
	}
}

func TestTooCloseToCall(t *testing.T) {
	noisy := []float64{156, 157, 134, 187, 118, 135, 131, 150, 162, 194, 206}
	scaled := func(rates []float64, factor float64) (result []float64) {
		for _, rate := range rates {
			result = append(result, rate*factor)
		}
		return result
	}
	steady := []float64{99, 100, 101}

	tests := []struct {
		name         string
		before, ours []float64
		least        float64
		want         bool
	}{
		{"a narrow failure", noisy, scaled(noisy, 0.83), 0.9, true},
		{"a narrow pass", noisy, scaled(noisy, 0.95), 0.9, true},
		{"a clear failure", noisy, scaled(noisy, 0.7), 0.9, false},
		{"a clear pass", noisy, scaled(noisy, 1.2), 0.9, false},
		{"a failure with steady rates", steady, scaled(steady, 0.83), 0.9, false},
		{"a failure after many rounds", slices.Repeat(noisy, 8), slices.Repeat(scaled(noisy, 0.83), 8), 0.9, false},
		{"one round", []float64{100}, []float64{89}, 0.9, false},
		{"no limit", noisy, noisy, 0, false},
		{"no other build", nil, noisy, 0.9, false},
	}
	for _, test := range tests {
		report := new(Report)
		for name, rates := range map[string][]float64{"holdfast": test.ours, "holdfast-before": test.before} {
			column := newColumn(server{name: name})
			for _, rate := range rates {
				column.add("maildir", Measurement{Ops: rate, Seconds: 1})
			}
			report.Servers = append(report.Servers, column)
		}

		if got := report.tooCloseToCall("maildir", test.least); got != test.want {
			t.Errorf("%s: got %t, want %t", test.name, got, test.want)
		}
	}
}

// TestToRepeat checks that a further round runs a workload after the same others as before.
func TestToRepeat(t *testing.T) {
	ours, before := newColumn(server{name: "holdfast"}), newColumn(server{name: "holdfast-before"})
	report := &Report{Servers: []*Column{ours, before}}
	for name, factor := range map[string]float64{"first": 2, "close": 0.9, "last": 2} {
		for _, rate := range []float64{90, 100, 110} {
			before.add(name, Measurement{Ops: rate, Seconds: 1})
			ours.add(name, Measurement{Ops: rate * factor, Seconds: 1})
		}
	}
	chosen := []workload{{name: "first"}, {name: "close"}, {name: "last"}}

	if got, want := names(report.toRepeat(chosen, 0.9)), []string{"first", "close"}; !slices.Equal(got, want) {
		t.Errorf("with a close result: got %v, want %v", got, want)
	}
	if got := names(report.toRepeat(chosen, 0.5)); len(got) != 0 {
		t.Errorf("with clear results: got %v, want none", got)
	}
}

func TestSenselessLimits(t *testing.T) {
	for _, o := range []Options{{LinkMegabits: -1}, {CPUPercent: 5}, {AtLeast: 0.9}} {
		if err := o.check(); err == nil {
			t.Errorf("%+v was accepted", o)
		}
	}
}
