package main

import (
	"fmt"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
)

// inRoot makes the repository's root the working directory, as ./dev does, and returns it.
func inRoot(t *testing.T) string {
	t.Helper()
	t.Chdir("../..")
	top, err := repositoryRoot()
	if err != nil {
		t.Fatal(err)
	}
	return top
}

func TestParseArgs(t *testing.T) {
	top := inRoot(t)
	wal := filepath.Join(top, "internal/storage/wal")

	for line, want := range map[string]request{
		"":                              {},
		"--help":                        {help: true},
		"./storage/wal":                 {patterns: []string{wal}},
		"storage/wal/":                  {patterns: []string{wal}},
		"holdfast/internal/storage/wal": {patterns: []string{wal}},
		"../...":                        {patterns: []string{top + "/..."}},
		"-run . -v storage/wal":         {patterns: []string{wal}, flags: []string{"-run=.", "-v"}},
		"storage/wal -count 3 -seed=7":  {patterns: []string{wal}, flags: []string{"-count", "3", "-seed=7"}},
		"-race -tags long,x":            {race: true, tags: []string{"long", "x"}},
		"-changed=HEAD~ -indirect":      {changed: true, base: "HEAD~", indirect: true},
		"-trace t":                      {flags: []string{"-trace=" + top + "/internal/t"}, writesFile: true},
		"-without guests,ipv6":          {without: []string{"guests", "ipv6"}},
		"-args -changed storage":        {flags: []string{"-args", "-changed", "storage"}},
	} {
		got, err := parseArgs(filepath.Join(top, "internal"), strings.Fields(line))
		if err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%q: got %+v, %v, want %+v", line, got, err, want)
		}
	}
}

func TestWrongArgs(t *testing.T) {
	top := inRoot(t)
	for line, want := range map[string]string{
		"TestFairQueue":         "a test with -run",
		"-v ./internal/nosuch":  "./internal/nosuch is not a directory",
		"-v internal/nosuch":    "internal/nosuch is not a directory",
		"-run":                  "-run needs a value",
		"-without network":      "it takes root, guests, ipv6, race",
		"-changed ./internal/":  "name none",
		"-changed HEAD":         "write -changed=HEAD",
		"-indirect ./internal/": "-indirect needs -changed",
	} {
		if _, err := parseArgs(top, strings.Fields(line)); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%q: got %v, want an error with %q", line, err, want)
		}
	}
}
