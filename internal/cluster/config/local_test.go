package config

import (
	"errors"
	"io/fs"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/google/go-cmp/cmp"

	"holdfast/examples"
	"holdfast/internal/storage/datadir"
)

func TestInvalidLocals(t *testing.T) {
	compareErrors(t, "testdata/local", 10, func(file string, text []byte) error {
		_, err := ParseLocal(file, text)
		return err
	})
}

func TestParseLocal(t *testing.T) {
	defaults := &Local{
		Data: "/var/lib/holdfast", Listen: ":7420", Metrics: "127.0.0.1:7422", LogSegment: 64 << 20, Cache: 96 << 20,
		Log: Logging{Format: "text", Level: "info"}, Limits: Limits{InflightBytes: 256 << 20},
	}

	limited := *defaults
	limited.Limits.Connections = 4096

	explicit := *defaults
	explicit.setsCache = true
	explicit.setsInflightBytes = true

	example := *defaults
	example.Limits.Connections = 10000
	example.Health = "127.0.0.1:7421"
	example.Web.Listen = ":7423"
	example.Balancers = []Network{
		Network(netip.MustParsePrefix("10.94.0.5/32")), Network(netip.MustParsePrefix("10.94.1.0/28")),
	}

	other := *defaults
	other.Data = "/srv"
	other.Listen = "[fd00::1]:7000"
	other.Health = "localhost:80"
	other.Log.Level = "debug"
	other.Metrics = ""

	for text, want := range map[string]*Local{
		"":                    defaults,
		"# all as it comes\n": defaults,
		"{}":                  defaults,
		"balancers: []\n": {
			Data:       "/var/lib/holdfast",
			Listen:     ":7420",
			Metrics:    "127.0.0.1:7422",
			LogSegment: 64 << 20,
			Cache:      96 << 20,
			Balancers:  []Network{},
			Log:        defaults.Log,
			Limits:     defaults.Limits,
		},
		"---\n":                         defaults,
		"limits: {connections: 4096}\n": &limited,
		examples.Node:                   &example,
		"cache: 96MiB\nlimits: {inflight_bytes: 256MiB}\n":                                                 &explicit,
		"data: /srv\nlisten: '[fd00::1]:7000'\nhealth: localhost:80\nmetrics: none\nlog: {level: debug}\n": &other,
	} {
		got, err := ParseLocal("holdfast.yaml", []byte(text))
		if err != nil {
			t.Errorf("%q: %v", text, err)
			continue
		}

		sameNetwork := cmp.Comparer(func(a, b Network) bool { return a == b })
		if diff := cmp.Diff(want, got, cmp.AllowUnexported(Local{}), sameNetwork); diff != "" {
			t.Errorf("%q (-want +got): %s", text, diff)
		}
	}
}

func TestLoadLocal(t *testing.T) {
	if _, err := LoadLocal(filepath.Join(t.TempDir(), "none.yaml")); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("a missing file: got %v, want fs.ErrNotExist", err)
	}

	if _, err := os.Stat(DefaultLocalPath); errors.Is(err, fs.ErrNotExist) {
		for _, path := range []string{"", DefaultLocalPath} {
			if l, err := LoadLocal(path); err != nil || l.Data != DefaultData {
				t.Errorf("%q: got %+v, %v; want the defaults", path, l, err)
			}
		}
	}

	file := filepath.Join(t.TempDir(), "holdfast.yaml")
	if err := os.WriteFile(file, []byte("data: /srv\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	if l, err := LoadLocal(file); err != nil || l.Data != "/srv" {
		t.Errorf("got %+v, %v; want the data directory /srv", l, err)
	}
}

// FuzzParseLocal checks that no file makes the parser panic, and that every accepted configuration
// is complete.
func FuzzParseLocal(f *testing.F) {
	f.Add(examples.Node)
	addFiles(f, "testdata/local")
	f.Fuzz(func(t *testing.T, text string) {
		if len(text) > 1<<14 {
			return
		}

		local, err := ParseLocal("fuzz.yaml", []byte(text))
		if err != nil {
			var errs Errors
			if !errors.As(err, &errs) || len(errs) == 0 || err.Error() == "" {
				t.Errorf("got %T %q, want Errors with a message", err, err)
			}
			return
		}

		lacksText := slices.Contains([]string{local.Data, local.Listen, local.Log.Format, local.Log.Level}, "")
		if lacksText || local.Limits.Connections < 0 || local.LogSegment == 0 {
			t.Errorf("%+v was accepted, want an error or a complete configuration", local)
		}
	})
}

func TestCheckFile(t *testing.T) {
	for _, tc := range []struct{ name, text, want string }{
		{"a comment is added", "# more\ncache: 1GiB\n", ""},
		{"a setting changes", "cache: 2GiB\n", "restart the node"},
		{"a mistake is made", "cash: 1GiB\n", "could not restart"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			path := filepath.Join(t.TempDir(), "holdfast.yaml")
			if err := os.WriteFile(path, []byte("cache: 1GiB\n"), 0o600); err != nil {
				t.Fatal(err)
			}
			l, err := LoadLocal(path)
			if err != nil {
				t.Fatal(err)
			}

			l.Data = "/as/a/flag/sets/it"
			if err := os.WriteFile(path, []byte(tc.text), 0o600); err != nil {
				t.Fatal(err)
			}

			if err := l.CheckFile(); !errorMatches(err, tc.want) {
				t.Errorf("CheckFile() = %v, want %q", err, tc.want)
			}
		})
	}
}

func TestLocalDisks(t *testing.T) {
	for text, want := range map[string]string{
		"disks: {fast: /a, bulk: /ab}":                       "",
		"disks:\n  fast: /a\n":                               "",
		"disks: {fast: /a}\nfast: {data: /a}":                "",
		"disks: {a: /var/lib/holdfast/trash/a}":              "deletes files",
		"disks: {a: /a}\nfast: {a: /a/restore}":              "deletes files",
		"disks: {fast: /a}\nfast: {fast: /var/lib/holdfast}": "",
		"fast: {bulk: /ssd}":                                 "no disk is named",
		"fast: {data: ssd}":                                  "absolute path",
		"disks: {data: /a}\nfast: {data: /a/}":               "the disk itself",
		"disks: [/a]":                                        "expected a mapping",
		"disks: {fast: a}":                                   "absolute path",
		"disks: {'-x': /a}":                                  "invalid name",
		"disks: {fast: /a, fast: /b}":                        "duplicate key",
		"disks: {fast: /a, bulk: /a/b}":                      "part of disk fast",
		"disks: {fast: /var/lib/holdfast}":                   "is the data directory",
	} {
		l, err := ParseLocal("holdfast.yaml", []byte(text))
		if !errorMatches(err, want) {
			t.Errorf("%q: got %v, want %q", text, err, want)
		} else if want == "" && l.Disks["fast"] != "/a" {
			t.Errorf("%q: got the disks %v, want fast at /a", text, l.Disks)
		}
	}
}

func TestManagedDirs(t *testing.T) {
	want := []string{
		datadir.Volumes, datadir.Trash, datadir.Restored, datadir.Adopted, datadir.Released, datadir.Kept,
		datadir.FastParts,
	}
	if !slices.Equal(managedDirs, want) {
		t.Errorf("got %q, want %q", managedDirs, want)
	}
}
