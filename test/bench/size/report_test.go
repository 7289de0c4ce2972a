package size

import (
	"encoding/xml"
	"math"
	"reflect"
	"slices"
	"strings"
	"testing"

	"holdfast/test/lab/slow"
)

// sampleReport has a check that seeks once for 100 files and once more for an ordinary one, and a
// start that grows with the files. The other steps are missing, as after an interruption.
func sampleReport(t *testing.T) (report Report) {
	shapes, err := parseShapes("2,0.2")
	if err != nil {
		t.Fatal(err)
	}
	for _, volume := range shapes {
		seeks := int64(volume.Files/100 + volume.Ordinary)
		report.add(&result{
			Shape:         volume,
			MetadataBytes: int64(1e6 + 200*volume.Files + 1000*volume.Ordinary),
			Costs: map[step][]cost{
				stepStart: {{Count: 1, Seconds: 9}, {Count: 1}, {Count: 1, Seconds: float64(volume.Files) / 1e6}},
				stepCheck: {{Count: 1, Disk: slow.Counts{Seeks: seeks}}},
			},
		})
	}
	return report
}

func TestPrint(t *testing.T) {
	var out strings.Builder
	report := sampleReport(t)
	report.Print(&out)

	for _, want := range []string{
		"| start | 200 ms | 2 s | 10 | 1.5, missed |",
		"| CPU for a create | - | - | - | 2 |",
		"| metadata | 20 GB | 100 GB | 120 GB |",
		"| check: one hard disk | 2.22 h | 222 h | 224 h |",
		"| full backup: CPU | - | - | - |",
	} {
		if !strings.Contains(out.String(), want) {
			t.Errorf("want the row %q, got:\n%s", want, &out)
		}
	}
}

func TestPlot(t *testing.T) {
	var out strings.Builder
	report := sampleReport(t)
	if err := report.Plot(&out); err != nil {
		t.Fatal(err)
	}

	var svg struct {
		Texts []string `xml:"g>text"`
	}
	err := xml.Unmarshal([]byte(out.String()), &svg)
	if err != nil || !slices.Contains(svg.Texts, "200 ms") || strings.Contains(out.String(), "NaN") {
		t.Errorf("want valid SVG with the text 200 ms and without NaN, got error %v and:\n%s", err, &out)
	}
}

func TestResultIsKept(t *testing.T) {
	options := Options{Keep: t.TempDir()}
	want := sampleReport(t).withData
	if err := options.save(want); err != nil {
		t.Fatal(err)
	}
	if got, err := options.load(want.Shape); err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, %v, want %+v", got, err, want)
	}
}

func TestOrdinaryFilesHaveTheirMeanSize(t *testing.T) {
	volume := shape{Files: maxOrdinary, Ordinary: maxOrdinary}
	mean := 0.0
	for file := range volume.Ordinary {
		mean += float64(volume.fileBytes(file)) / maxOrdinary
	}
	if math.Abs(mean/ordinaryBytes-1) > 0.01 {
		t.Errorf("got a mean of %.0f bytes, want %.0f", mean, ordinaryBytes)
	}
}
