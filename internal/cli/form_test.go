package cli

import (
	"encoding/hex"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"holdfast/test/seed"
)

func TestFormUsage(t *testing.T) {
	dir := t.TempDir()
	public := filepath.Join(dir, "public")
	secret := hex.EncodeToString(seed.Bytes(t, 32))
	if err := errors.Join(os.WriteFile(public, []byte(secret), 0o600), os.Chmod(public, 0o644)); err != nil {
		t.Fatal(err)
	}

	for _, tt := range []struct{ args, variable, want string }{
		{"", "", "--secret-file or $HOLDFAST_SECRET"},
		{"", "hunter2", "too weak"},
		{"--secret-file " + public, "", "chmod 600"},
		{"--name x", "", `has no "x"`},
		{"--replace x", "", `has no "x"`},
		{"b", "", "NAME=HOST"},
	} {
		t.Setenv(secretVariable, tt.variable)
		data := filepath.Join(dir, "data")
		args := append([]string{"node", "form", "--data", data, "a=127.0.0.1:1"}, strings.Fields(tt.args)...)

		code, _, errOut := run(args...)
		if code != ExitUsage || !strings.Contains(errOut, tt.want) || fileExists(data) {
			t.Errorf("%s: got exit code %d, %q, data directory created: %t; want %d, %q, false",
				tt.args, code, errOut, fileExists(data), ExitUsage, tt.want)
		}
	}
}
