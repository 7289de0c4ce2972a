package main

import (
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
)

func dirsOf(all []*pkg) string {
	var dirs []string
	for _, p := range all {
		dirs = append(dirs, p.dir)
	}
	return strings.Join(dirs, " ")
}

func TestAffected(t *testing.T) {
	const tests = "package x"
	all := []*pkg{
		{dir: "cmd/holdfast", module: ".", isProgram: true, imports: []string{"internal/node"}},
		{dir: "internal/alert", module: ".", testSource: `read("../../docs/alerts.md")`},
		{dir: "internal/node", module: ".", imports: []string{"internal/alert"}, testSource: tests},
		{dir: "internal/wal", module: ".", testImports: []string{"test/seed"}, testSource: tests},
		{dir: "test/docs", module: ".", testSource: `build("cmd/holdfast")`},
		{dir: "test/node/disks", module: ".", testImports: []string{"test/nodetest"}, testSource: tests},
		{dir: "test/nodetest", module: ".", imports: []string{"internal/node"}},
		{dir: "test/policy", module: ".", testSource: tests},
		{dir: "csi/driver", module: "csi", imports: []string{"internal/wal"}, testSource: tests},
	}
	findPrograms(all)

	for _, tt := range []struct{ file, near, far string }{
		{"internal/alert/rules.go", "internal/alert internal/node test/policy", "test/docs test/node/disks"},
		{"internal/alert/rules_test.go", "internal/alert test/policy", ""},
		{"internal/alert/testdata/x.txt", "internal/alert test/policy", ""},
		{"internal/wal/embedded/page.js", "internal/wal test/policy csi/driver", ""},
		{"internal/node/node.go", "internal/node test/node/disks test/policy", "test/docs"},
		{"cmd/holdfast/main.go", "test/docs test/policy", ""},
		{"test/seed/deleted.go", "internal/wal test/policy", ""},
		{"docs/alerts.md", "internal/alert test/docs test/policy", ""},
		{"csi/go.sum", "test/policy csi/driver", ""},
	} {
		near, far := affected(all, []string{tt.file})
		near = slices.DeleteFunc(near, func(p *pkg) bool { return !p.hasTests() })
		if dirsOf(near) != tt.near || dirsOf(far) != tt.far {
			t.Errorf("%s: got near %q and far %q, want %q and %q", tt.file, dirsOf(near), dirsOf(far), tt.near, tt.far)
		}
	}
}

func TestNotCompiled(t *testing.T) {
	inRoot(t)
	all := []*pkg{{dir: "test/tier", files: []string{"tier.go"}}}
	files := []string{"test/tier/tier.go", "test/tier/long.go", "test/tier/deleted.go", "README.md"}

	if got, want := notCompiled(all, files), []string{"test/tier/long.go"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

// TestChangedFiles checks that a change counts whether it is committed, edited or new.
func TestChangedFiles(t *testing.T) {
	t.Chdir(t.TempDir())
	t.Setenv("GIT_CONFIG_GLOBAL", os.DevNull)
	t.Setenv("GIT_CONFIG_SYSTEM", os.DevNull)

	const script = `set -e
git init -b main; git config user.name test; git config user.email test@example.org
echo ignored >.gitignore; echo 1 >same; echo 2 >edited; echo 3 >old; git add .; git commit -m first
git switch -c work; git mv old renamed; git commit -m second
echo 4 >edited; touch "new file" ignored`
	if out, err := exec.Command("sh", "-c", script).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}

	for base, want := range map[string][]string{
		"":     {"edited", "old", "renamed", "new file"},
		"HEAD": {"edited", "new file"},
	} {
		if got, err := changedFiles(t.Context(), base); err != nil || !slices.Equal(got, want) {
			t.Errorf("since %q: got %q, %v, want %q", base, got, err, want)
		}
	}
	if got, err := changedFiles(t.Context(), "nosuch"); err == nil {
		t.Errorf("since an unknown commit: got %q, want an error", got)
	}
}
