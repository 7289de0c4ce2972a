package apiserver

import (
	"path/filepath"
	"strings"
	"testing"
)

func TestServeErrors(t *testing.T) {
	long := filepath.Join(t.TempDir(), strings.Repeat("x", maxSocketPath))
	for dir, want := range map[string]string{
		long:                                  "shorter path",
		filepath.Join(t.TempDir(), "missing"): "open admin socket",
	} {
		_, err := Listen(t.Context(), dir)
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("error %v, want %q", err, want)
		}
	}
}
