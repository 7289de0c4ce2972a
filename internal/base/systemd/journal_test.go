package systemd

import (
	"bytes"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"syscall"
	"testing"
)

func TestJournal(t *testing.T) {
	var out bytes.Buffer
	options := &slog.HandlerOptions{ReplaceAttr: func(_ []string, a slog.Attr) slog.Attr {
		if a.Key == slog.TimeKey {
			return slog.Attr{}
		}
		return a
	}}

	log := slog.New(slog.NewTextHandler(Journal{&out}, options))
	log.Debug("not wanted")
	log.Info("one")
	log.With("volume", "main").WithGroup("disk").Warn("two", "free", 3)
	log.Error("three")
	slog.New(slog.NewJSONHandler(Journal{&out}, options)).Warn("ERROR")

	const want = "<6>level=INFO msg=one\n<4>level=WARN msg=two volume=main disk.free=3\n<3>level=ERROR msg=three\n" +
		`<4>{"level":"WARN","msg":"ERROR"}` + "\n"
	if out.String() != want {
		t.Errorf("got %q, want %q", out.String(), want)
	}
}

func TestToJournal(t *testing.T) {
	f, err := os.Create(filepath.Join(t.TempDir(), "stream"))
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		t.Fatal(err)
	}

	stat := info.Sys().(*syscall.Stat_t)
	for stream, want := range map[string]bool{"": false, "1:2": false, fmt.Sprintf("%d:%d", stat.Dev, stat.Ino): true} {
		t.Setenv("JOURNAL_STREAM", stream)
		if got := IsJournal(f); got != want {
			t.Errorf("IsJournal with JOURNAL_STREAM=%q: got %t, want %t", stream, got, want)
		}
	}
}
