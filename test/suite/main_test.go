package main

import (
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// fakeGo puts a go command first in PATH that prints its arguments in place of running tests. It
// fails if they have the text in failOn. It compiles nothing, but lists packages as the real one.
func fakeGo(t *testing.T, failOn string) {
	t.Helper()
	program, err := exec.LookPath("go")
	if err != nil {
		t.Fatal(err)
	}

	const script = `#!/bin/sh
case "$*" in *-export*) exit 0 ;; esac
[ "$1" = test ] || exec "$REAL_GO" "$@"
echo "go $*"
case "$*" in *"$FAIL_ON"*) exit 1 ;; esac
`
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "go"), []byte(script), 0o700); err != nil {
		t.Fatal(err)
	}
	t.Setenv("REAL_GO", program)
	t.Setenv("FAIL_ON", failOn)
	t.Setenv("PATH", dir+":"+os.Getenv("PATH"))
}

// runSuite runs the command, and returns its output.
func runSuite(t *testing.T, top, line string) (string, error) {
	t.Helper()
	req, err := parseArgs(top, strings.Fields(line))
	if err != nil {
		t.Fatal(err)
	}

	var out strings.Builder
	err = test(t.Context(), req, newPrinter(&out))
	return out.String(), err
}

// equipMachine lets all probes succeed.
func equipMachine(t *testing.T) {
	original := abilities
	t.Cleanup(func() { abilities = original })

	abilities = nil
	for _, a := range original {
		a.probe = func(context.Context) error { return nil }
		abilities = append(abilities, a)
	}
}

// TestFallbacks forces each fallback. The command must name it first and last, and leave out only
// what it has named.
func TestFallbacks(t *testing.T) {
	top := inRoot(t)
	fakeGo(t, "never")
	equipMachine(t)

	for _, tt := range []struct {
		without, note string
		has, lacks    []string
	}{
		{"", "", []string{"-tags=invariants,integration ", "./test/node/fulldisks", "-race"}, []string{"note:"}},
		{needsRoot, "real mounts", []string{"-tags=invariants ", "-race"}, []string{"integration", "fulldisks"}},
		{needsGuests, "the Linux NFS client", []string{"-tags=invariants,integration,noguests "}, []string{"noipv6"}},
		{needsIPv6, "IPv6", []string{"-tags=invariants,integration,noipv6 "}, []string{"noguests"}},
		{needsRace, "the race detector", []string{"./internal/driver"}, []string{"-race"}},
	} {
		t.Run("without "+tt.without, func(t *testing.T) {
			line := ""
			if tt.without != "" {
				line = "-without " + tt.without
			}
			out, err := runSuite(t, top, line)
			if err != nil {
				t.Fatal(err)
			}

			for _, text := range tt.has {
				if !strings.Contains(out, text) {
					t.Errorf("want %q in the output, got:\n%s", text, out)
				}
			}
			for _, text := range tt.lacks {
				if strings.Contains(out, text) {
					t.Errorf("want no %q in the output, got:\n%s", text, out)
				}
			}

			lines := strings.Split(strings.TrimSpace(out), "\n")
			first, beforeVerdict := lines[0], lines[len(lines)-2]
			isNoted := strings.Contains(first, tt.note) && first == beforeVerdict
			if tt.note != "" && !isNoted {
				t.Errorf("got %q first and %q last, want the same note about %s", first, beforeVerdict, tt.note)
			}
		})
	}
}

// TestNoGuestBootsWithoutGuests checks that the tag leaves out all tests that would boot one.
func TestNoGuestBootsWithoutGuests(t *testing.T) {
	inRoot(t)
	for tags, want := range map[string]bool{"integration": true, "integration,noguests": false} {
		const format = "{{.TestGoFiles}}"
		out, err := goOutput(t.Context(), ".", "list", "-tags", tags, "-f", format, "./test/lab", "./test/uml")
		if err != nil {
			t.Fatal(err)
		}

		for _, file := range []string{"integration_test.go", "boot_test.go"} {
			if got := strings.Contains(string(out), file); got != want {
				t.Errorf("tags %s: %s is compiled: got %t, want %t", tags, file, got, want)
			}
		}
	}
}

// TestFailureIsReported fails a job that runs beside others. They must end, and no later stage may
// begin.
func TestFailureIsReported(t *testing.T) {
	fakeGo(t, "./second")
	var todo plan
	todo.add("together", job{packages: []string{"./first"}}, job{packages: []string{"./second"}})
	todo.add("later", job{packages: []string{"./third"}})

	var out strings.Builder
	err := todo.run(t.Context(), newPrinter(&out))
	ranBoth := strings.Contains(out.String(), "./first") && strings.Contains(out.String(), "./second")
	if err == nil || !ranBoth || strings.Contains(out.String(), "./third") {
		t.Errorf("got error %v and the output\n%s\nwant a failure after the first stage", err, &out)
	}
}

// TestTestCache checks that chosen packages use the cache, unless they test the whole program.
func TestTestCache(t *testing.T) {
	top := inRoot(t)
	all, err := listPackages(t.Context(), []string{rootTag})
	if err != nil {
		t.Fatal(err)
	}

	for dir, want := range map[string]bool{
		"internal/admin/alert": true,
		"internal/cli/demo":    false,
		"test/docs":            false,
		"test/lab":             false,
		"csi/internal/driver":  false,
	} {
		chosen, err := matching(all, []string{filepath.Join(top, dir)})
		if err != nil {
			t.Fatal(err)
		}

		args := planPackages(job{}, chosen).stages[0].jobs[0].args()
		if got := !slices.Contains(args, "-count=1"); got != want {
			t.Errorf("%s uses the cache: got %t, want %t", dir, got, want)
		}
	}
}

func TestShowsTests(t *testing.T) {
	for output, want := range map[string]bool{
		"ok  \ta\t0.1s\n": true,
		"ok  \ta\t0.1s [no tests to run]\nok  \tb\t(cached)\n":        true,
		"ok  \ta\t0.1s [no tests to run]\n?   \tb\t[no test files]\n": false,
	} {
		out := newPrinter(io.Discard)
		fmt.Fprint(out, output)
		if got := out.showsTests(); got != want {
			t.Errorf("%q: got %t, want %t", output, got, want)
		}
	}
}
