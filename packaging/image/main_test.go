package main

import (
	"bytes"
	"io"
	"log"
	"net/http/httptest"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/registry"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	"github.com/google/go-containerregistry/pkg/v1/validate"
)

// TestImage pushes the same program from two directories, and compares the archives.
func TestImage(t *testing.T) {
	server := httptest.NewServer(registry.New(registry.Logger(log.New(io.Discard, "", 0))))
	defer server.Close()
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	tag, err := name.NewTag(server.Listener.Addr().String() + "/holdfast:1")
	check(err)

	var archives [2][]byte
	for i := range archives {
		dir := t.TempDir()
		program := filepath.Join(dir, "holdfast")
		check(os.WriteFile(program, []byte("code"), 0o700))
		check(os.Chtimes(program, time.Time{}, time.Unix(int64(i), 0)))
		check(run([]string{"-push", "-o", dir, tag.String(), "amd64=" + program, "arm64=" + program}))
		archives[i], err = os.ReadFile(program + "_arm64.tar")
		check(err)
	}
	if !bytes.Equal(archives[0], archives[1]) {
		t.Error("two archives of the same program differ, want identical bytes")
	}

	index, err := remote.Index(tag)
	check(err)
	check(validate.Index(index))
	if m, err := index.IndexManifest(); err != nil || len(m.Manifests) != 2 {
		t.Errorf("the index is %+v, %v; want 2 manifests", m, err)
	}
}
