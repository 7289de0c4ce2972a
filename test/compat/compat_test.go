package compat

import (
	"flag"
	"os"
	"path/filepath"
	"testing"
)

var freeze = flag.String("freeze", "", "write the fixtures of this `release`, which must have none")

// forEachRelease runs a test for each release's fixture of the given name. With -freeze, it only
// calls write for the new release.
func forEachRelease(t *testing.T, name string, write, test func(t *testing.T, file string)) {
	if *freeze != "" {
		file := filepath.Join("testdata", *freeze, name)
		if _, err := os.Stat(file); err == nil {
			t.Fatalf("%s exists, and a release's fixtures never change", file)
		}
		check(t, os.MkdirAll(filepath.Dir(file), 0o755))
		write(t, file)
		return
	}

	releases, err := os.ReadDir("testdata")
	check(t, err)
	if len(releases) == 0 {
		t.Fatal("testdata is empty, want the fixtures of at least one release")
	}
	for _, release := range releases {
		t.Run(release.Name(), func(t *testing.T) { test(t, filepath.Join("testdata", release.Name(), name)) })
	}
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
