package diagnostics

import (
	"log/slog"
	"strings"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/cluster/event"
)

func TestLogIsBoundedAndRedacted(t *testing.T) {
	const odd = `a "SECRET" \ b`
	redactor := NewRedactor(&cluster.State{
		Nodes:  []cluster.Node{{Fence: config.Fence{With: []string{"ip=10.0.9.1", "community=" + odd, "x=SECRET"}}}},
		Events: []event.Event{{Kind: event.Config, Text: "with: [passwd=oldSECRET, a=b]"}},
	}, "fileSECRET")

	var tail Tail
	log := tail.Attach(slog.New(slog.DiscardHandler))
	for range 1000 {
		log.Info(strings.Repeat("filler", 200))
	}
	for _, text := range []string{
		"login with " + odd + " failed", "x=SECRET", "tried oldSECRET", "fileSECRET", "--Password='b SECRET'",
		`api_key="b SECRET"`,
		"https://u:SECRET@host/", "hf1-SECRET", "$argon2id$v=19$SECRET", "exec /bin/db -pSECRET failed", "ip=10.0.9.1",
	} {
		log.Warn("agent", "err", text)
	}

	all := string(tail.Bytes())
	got := redactor.Text(all[strings.LastIndex(all, "filler"):])
	if len(all) > 2*tailBytes || strings.Contains(got, "SECRET") || !strings.Contains(got, "ip=10.0.9.1") {
		t.Errorf("want at most %d bytes, with ip=10.0.9.1 and without SECRET; got %d bytes, ending with\n%s",
			2*tailBytes, len(all), got)
	}
}

func TestCPUProfile(t *testing.T) {
	for length, valid := range map[time.Duration]bool{0: false, time.Millisecond: true, MaxProfile + 1: false} {
		file, err := new(Source).File(t.Context(), api.DiagnosticRequest{File: CPUFile, Profile: length})
		if (err == nil) != valid || (len(file.Content) > 0) != valid {
			t.Errorf("a profile of %v: got %d bytes, %v; want a profile: %v", length, len(file.Content), err, valid)
		}
	}
}
