package config

import (
	"strings"
	"testing"
)

// setFlag applies a flag to a new T, and returns the text that would be stored, or the error.
func setFlag[T any](flag, text string) string {
	for _, setting := range Settings[T]() {
		if setting.Flag != flag {
			continue
		}
		v := new(T)
		if err := setting.Set(v, text); err != nil {
			return "error: " + err.Error()
		}
		return setting.Get(v)
	}
	return "no such flag"
}

func TestUnitsOfFlags(t *testing.T) {
	volume, backup, export := setFlag[VolumeSpec], setFlag[Backup], setFlag[Export]
	for _, c := range []struct {
		set              func(flag, text string) string
		flag, text, want string
	}{
		{volume, "size", "500G", "500GiB"},
		{volume, "size", "500gi", "500GiB"},
		{volume, "size", "1.5TiB", "1536GiB"},
		{volume, "size", "1.1G", "1181116007"},
		{volume, "size", "1.001GB", "1001000000"},
		{volume, "size", "500gb", "error: write 500GiB for bytes in powers of 1024, or 500GB"},
		{volume, "size", "10G/s", "error: is not a size"},
		{volume, "size", "99999999999.5T", "error: too large"},
		{export, "quota", "2T", "2TiB"},
		{export, "limit", "ops=5,bytes=50M/s", "ops=5,bytes=50MiB"},
		{backup, "rate", "10M", "10MiB"},
		{backup, "rate", "10MiB/s", "10MiB"},
		{backup, "rate", "10MB/s", "10000000"},
		{backup, "rate", "10Mb/s", "error: ambiguous"},
		{backup, "every", "30d", "720h"},
		{backup, "every", "1w", "168h"},
		{backup, "every", "1.5d30m", "36h30m"},
		{backup, "every", "weekly", "168h"},
		{backup, "every", "monthly", "error: --day-of-month 1"},
		{backup, "every", "7days", `error: "7days" is not a duration`},
		{backup, "max-age", "daily", "error: is not a duration"},
	} {
		got := c.set(c.flag, c.text)
		problem, fails := strings.CutPrefix(c.want, "error: ")
		if got != c.want && (!fails || !strings.Contains(got, problem)) {
			t.Errorf("--%s %s: got %q, want %q", c.flag, c.text, got, c.want)
		}
	}
}
